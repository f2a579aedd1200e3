//! The pod's own /etc/hosts.

use std::io::{Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use k8s_openapi::api::core::v1::Pod;
use kubelet_common::fs::{nonblocking_options, open_nonblocking};

const LOOPBACK: &str = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\nfe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n";

/// The maximum length of one label of a host name.
const MAX_HOSTNAME: usize = 63;

/// The pod's host name and, with a subdomain, its domain.
pub(crate) fn hostname(pod: &Pod, cluster_domain: &str) -> (String, Option<String>) {
    let spec = pod.spec.as_ref();
    // `hostnameOverride` replaces the whole name (KEP-4762). DNS records still follow `hostname` and `subdomain`.
    if let Some(whole) = spec.and_then(|s| s.hostname_override.clone()) {
        return (whole, None);
    }
    let name = spec.and_then(|s| s.hostname.as_deref()).filter(|h| !h.is_empty());
    let mut name = name.unwrap_or_else(|| podsync::pod::name(pod)).to_owned();
    if name.len() > MAX_HOSTNAME {
        name.truncate(MAX_HOSTNAME);
        name.truncate(name.trim_end_matches(['-', '.']).len());
    }
    let subdomain = spec.and_then(|s| s.subdomain.as_deref()).filter(|s| !s.is_empty());
    let domain = subdomain.map(|sub| format!("{sub}.{}.svc.{cluster_domain}", podsync::pod::namespace(pod)));
    (name, domain)
}

/// Renders the file. `host` is the node's own `/etc/hosts`, which host-network pods get.
pub fn render(pod: &Pod, ips: &[String], cluster_domain: &str, host: &str) -> String {
    let mut text = if podsync::pod::host_network(pod) {
        format!("# Kubernetes-managed hosts file (host network).\n{host}")
    } else {
        let (name, domain) = hostname(pod, cluster_domain);
        let names = domain.map_or(name.clone(), |domain| format!("{name}.{domain}\t{name}"));
        let own: String = ips.iter().map(|ip| format!("{ip}\t{names}\n")).collect();
        format!("# Kubernetes-managed hosts file.\n{LOOPBACK}{own}")
    };
    let aliases = pod.spec.as_ref().and_then(|s| s.host_aliases.as_deref()).unwrap_or_default();
    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
        for alias in aliases {
            text.push_str(&format!("{}\t{}\n", alias.ip, alias.hostnames.as_deref().unwrap_or_default().join("\t")));
        }
    }
    text
}

/// Writes the file world-readable, whatever the umask. It is rewritten only if it differs, because running containers
/// share it and see it empty during a write.
pub fn write(path: &Path, text: &str) -> std::io::Result<()> {
    // The read is bounded, because a container may have made the file arbitrarily large.
    let mut found = Vec::new();
    let _ = open_nonblocking(path).and_then(|file| file.take(text.len() as u64 + 1).read_to_end(&mut found));
    if found != text.as_bytes() {
        match nonblocking_options().write(true).create(true).truncate(true).open(path) {
            // A container holds an `fcntl` lease on the file, so the file keeps its old contents.
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
            file => file?.write_all(text.as_bytes())?,
        }
    }
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn managed_files() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "web-0", "namespace": "ns"},
            "spec": {"containers": [], "hostname": "web-0", "subdomain": "web",
                "hostAliases": [{"ip": "1.2.3.4", "hostnames": ["a", "b"]}]}}))
        .expect("a pod");
        let text = render(&pod, &["10.0.0.5".into()], "cluster.local", "");
        assert!(text.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"));
        assert!(text.contains("\n10.0.0.5\tweb-0.web.ns.svc.cluster.local\tweb-0\n"));
        assert!(text.ends_with("\n# Entries added by HostAliases.\n1.2.3.4\ta\tb\n"));
    }

    #[test]
    fn an_override_is_the_whole_name() {
        let spec = json!({"containers": [], "hostname": "a", "subdomain": "b", "hostnameOverride": "c.example"});
        let pod: Pod = serde_json::from_value(json!({"spec": spec})).expect("a pod");
        assert_eq!(hostname(&pod, "cluster.local"), ("c.example".to_owned(), None));
    }

    #[test]
    fn the_file_is_world_readable_and_written_once() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        write(file.path(), "a").expect("writable");
        file.as_file().set_modified(std::time::UNIX_EPOCH).expect("ours");
        write(file.path(), "a").expect("writable");
        let found = file.path().metadata().expect("there");
        assert_eq!((found.permissions().mode() & 0o777, found.modified().ok()), (0o644, Some(std::time::UNIX_EPOCH)));
    }

    /// Two pods that held such leases once blocked the whole kubelet.
    #[test]
    fn a_containers_lease_is_not_waited_for() {
        let file = tempfile::NamedTempFile::new().expect("a file").into_temp_path();
        let _held = crate::file_lease::hold_file_lease(&file);
        write(&file, "a").expect("no reason to keep a container from starting");
        assert_eq!(file.metadata().expect("there").len(), 0);
    }
}
