//! Checks that the runtime can run the plugins of kube-podnet's CNI configuration.
//!
//! containerd reports its network as ready once it has read a configuration, even if no pod could start with it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::Value;

/// The name of kube-podnet's network. Other CNI plugins manage their own readiness.
const NETWORK: &str = "coxswain";
/// The plugins that kube-podnet configures.
const PLUGINS: [&str; 3] = ["bridge", "host-local", "portmap"];
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
enum PluginSupport {
    Versions(Vec<Value>),
    /// The file is not a program for this host.
    NotRunnable,
    /// The plugin did not respond to the probe, but may still work for the runtime.
    Unknown,
}

/// A file's modification time and size.
type FileStamp = (Option<SystemTime>, u64);

/// Caches each plugin's supported versions until its file changes.
#[derive(Default)]
pub struct PluginVersionCache(Mutex<BTreeMap<PathBuf, (FileStamp, PluginSupport)>>);

impl PluginVersionCache {
    /// Describes why pods cannot get a network. `cni_config` is that entry of containerd's verbose status.
    pub async fn find_network_problem(&self, cni_config: &str) -> Option<String> {
        let config: Value = serde_json::from_str(cni_config).ok()?;
        let network = config["Networks"].as_array()?.iter().find(|network| network["Config"]["Name"] == NETWORK)?;
        let version = &network["Config"]["CNIVersion"];
        let dirs = Vec::from_iter(config["PluginDirs"].as_array()?.iter().filter_map(Value::as_str));
        for name in PLUGINS {
            let mut paths = dirs.iter().map(|dir| Path::new(dir).join(name));
            let Some(path) = paths.find(|path| path.try_exists().unwrap_or(true)) else {
                return Some(format!("CNI plugin {name} is missing from {}", dirs.join(", ")));
            };
            match self.supported_versions(&path).await {
                PluginSupport::Versions(versions) if !versions.contains(version) => {
                    return Some(format!("CNI plugin {} does not support cniVersion {version}", path.display()));
                }
                PluginSupport::NotRunnable => return Some(format!("CNI plugin {} cannot be executed", path.display())),
                PluginSupport::Versions(_) | PluginSupport::Unknown => {}
            }
        }
        None
    }

    async fn supported_versions(&self, path: &Path) -> PluginSupport {
        let Ok(file) = path.metadata() else { return PluginSupport::Unknown };
        let stamp = (file.modified().ok(), file.len());
        let known = self.0.lock().get(path).filter(|known| known.0 == stamp).cloned();
        if let Some((_, support)) = known {
            return support;
        }
        let support = probe(path).await;
        self.0.lock().insert(path.to_owned(), (stamp, support.clone()));
        support
    }
}

async fn probe(path: &Path) -> PluginSupport {
    let mut command = tokio::process::Command::new(path);
    command.env("CNI_COMMAND", "VERSION").stdin(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(PROBE_TIMEOUT, Box::pin(command.output())).await {
        Ok(Ok(output)) => {
            let answer: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            answer["supportedVersions"].as_array().cloned().map_or(PluginSupport::Unknown, PluginSupport::Versions)
        }
        Ok(Err(error)) if error.raw_os_error() == Some(nix::libc::ENOEXEC) => PluginSupport::NotRunnable,
        Ok(Err(_)) | Err(_) => PluginSupport::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn only_a_definite_fault_of_our_network_is_a_problem() -> std::io::Result<()> {
        let (dir, plugins) = (tempfile::tempdir()?, PluginVersionCache::default());
        let problem = async |name: &str, version: &str| {
            let networks = json!([{"Config": {"Name": name, "CNIVersion": version}}]);
            let config = json!({"PluginDirs": ["/nonexistent", dir.path()], "Networks": networks});
            plugins.find_network_problem(&config.to_string()).await.unwrap_or_default()
        };
        assert!(problem(NETWORK, "0.4.0").await.contains("bridge is missing"));
        assert_eq!(problem("calico", "0.4.0").await, "");
        assert_eq!(plugins.find_network_problem("null").await, None);
        for name in PLUGINS {
            std::os::unix::fs::symlink("/bin/false", dir.path().join(name))?;
        }
        assert_eq!(problem(NETWORK, "1.0.0").await, "", "no answer is no fault");
        plugins.0.lock().values_mut().for_each(|known| known.1 = PluginSupport::Versions(vec![json!("0.4.0")]));
        assert_eq!(problem(NETWORK, "0.4.0").await, "");
        assert!(problem(NETWORK, "1.0.0").await.contains("does not support cniVersion \"1.0.0\""));
        Ok(())
    }
}
