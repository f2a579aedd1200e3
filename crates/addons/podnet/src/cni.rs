//! The CNI configuration: one bridge per node, addresses from the node's pod network, host ports.
//!
//! The plugin masquerades nothing, as that would hide the source of traffic between pods of different nodes: see
//! [`crate::rules`].

use std::io::Write;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::Context;
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::config::Config;

/// The name of the configuration file. The runtime uses the file that sorts first.
pub(crate) const FILE_NAME: &str = "10-coxswain.conflist";
/// A symlink to our file that sorts before digits and letters. See [`crate::precedence`].
pub(crate) const OVERRIDE_NAME: &str = "+coxswain.conflist";
pub(crate) const NETWORK_NAME: &str = "coxswain";
/// The newest version that CNI plugins 0.8 and 0.9 accept. Runtimes convert the cached results of running pods.
const CNI_VERSION: &str = "0.4.0";

/// Returns the text of the configuration list. With a `gate`, pods get no address while that file is missing.
pub(crate) fn render(config: &Config, pod_cidrs: &[IpNet], link_mtu: Option<u32>, gate: Option<&Path>) -> String {
    let ranges: Vec<Value> = pod_cidrs.iter().map(|cidr| json!([{ "subnet": cidr.to_string() }])).collect();
    let default = |cidr: &IpNet| json!({"dst": if cidr.addr().is_ipv4() { "0.0.0.0/0" } else { "::/0" }});
    let mut bridge = json!({
        "type": "bridge",
        "bridge": config.bridge_name,
        "isGateway": true,
        // The plugin would also hide source addresses between nodes, which breaks NetworkPolicy. `rules` masquerades
        // only the traffic that leaves the cluster CIDR.
        "ipMasq": false,
        "hairpinMode": true,
        "ipam": {
            "type": "host-local",
            "dataDir": config.cni_state_dir,
            "ranges": ranges,
            "routes": pod_cidrs.iter().map(default).collect::<Vec<_>>(),
        },
    });
    if let Some(mtu) = Some(config.mtu).filter(|mtu| *mtu > 0).or(link_mtu) {
        bridge["mtu"] = mtu.into();
    }
    if let Some(gate) = gate {
        bridge["ipam"]["resolvConf"] = json!(gate);
    }
    let host_ports = json!({"type": "portmap", "capabilities": {"portMappings": true}});
    let list = json!({"cniVersion": CNI_VERSION, "name": NETWORK_NAME, "plugins": [bridge, host_ports]});
    format!("{list:#}\n")
}

pub(crate) fn is_written(dir: &Path) -> bool {
    dir.join(FILE_NAME).exists()
}

/// Replaces the file atomically, unless it is already up to date.
pub fn write(dir: &Path, text: &str) -> anyhow::Result<()> {
    let path = dir.join(FILE_NAME);
    if std::fs::read_to_string(&path).is_ok_and(|present| present == text)
        && path.metadata().is_ok_and(|found| found.mode() & 0o077 == 0)
    {
        return Ok(());
    }
    let written = || -> std::io::Result<()> {
        std::fs::create_dir_all(dir)?;
        // Runtimes read *.conf, *.conflist and *.json only.
        let temporary = dir.join(format!(".{FILE_NAME}.tmp"));
        let mut file = std::fs::File::create(&temporary)?;
        file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        std::fs::rename(&temporary, &path)?;
        std::fs::File::open(dir)?.sync_all()
    };
    written().with_context(|| format!("cannot write the CNI configuration {}", path.display()))?;
    tracing::info!(path = %path.display(), "wrote the CNI configuration");
    Ok(())
}

pub fn remove(dir: &Path) -> anyhow::Result<()> {
    for path in [OVERRIDE_NAME, FILE_NAME].map(|name| dir.join(name)) {
        remove_if_present(&path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

pub(crate) fn remove_if_present(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Renames a new symlink into place. containerd reloads its CNI configuration on a rename, but not on a creation.
pub(crate) fn replace_symlink(target: &Path, link: &Path) -> std::io::Result<()> {
    let temporary = link.with_extension("tmp");
    remove_if_present(&temporary)?;
    std::os::unix::fs::symlink(target, &temporary)?;
    std::fs::rename(temporary, link)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Flags;
    use clap::Parser;

    #[test]
    fn the_configuration_list() {
        let flags = ["kube-podnet", "--kubeconfig=/k", "--node-name=n", "--cni-state-dir=/run/n/cni", "--mtu=1400"];
        let config = Config::load(Flags::try_parse_from(flags).expect("valid flags")).expect("a valid configuration");
        insta::assert_snapshot!(render(&config, &["10.244.1.0/24".parse().expect("a network")], Some(9000), None));
    }

    #[test]
    fn writing_replaces_the_whole_file_or_leaves_it_alone() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("net.d").join(FILE_NAME);
        let dir = path.parent().expect("a directory");
        write(dir, "one").expect("written");
        let modified = |path: &Path| path.metadata().and_then(|m| m.modified()).expect("a time");
        let first = modified(&path);
        write(dir, "one").expect("nothing to do");
        assert_eq!(modified(&path), first);
        write(dir, "two").expect("written");
        assert_eq!(std::fs::read_to_string(&path).expect("readable"), "two");
        assert_eq!(std::fs::read_dir(dir).expect("a directory").count(), 1, "no temporary file stays");
        remove(dir).expect("removed");
        remove(dir).expect("nothing to do");
        assert!(!path.exists());
    }
}
