//! The state that all hosts share: the ConfigMap `kube-system/kubeadm-config`. Each host caches it for when no API
//! server is reachable.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_setup::stored_config;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use version_move::stored::replace_documents;

use crate::config::{Host, Servers, stored};
use crate::paths;

pub const PATH: &str = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";
const KINDS: [&str; 3] = ["ClusterConfiguration", "KubeletConfiguration", "KubeProxyConfiguration"];
const SERVER_KEY_PREFIX: &str = "server.";
/// Limits the former servers, because each can cost a worker that has lost its API servers a connection timeout.
const MAX_FORMER: usize = 6;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct ClusterState {
    pub servers: Servers,
    /// The cluster's CA bundle. The first CA signs.
    pub bundle: String,
    /// Changes when the cluster is restored from a backup.
    pub epoch: String,
    /// API servers that were removed, most recent first. A backup may be restored at any of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former: Vec<SocketAddr>,
}

fn cache_path() -> PathBuf {
    paths::etc("cluster.json")
}

impl ClusterState {
    pub fn of(map: &Value) -> anyhow::Result<Self> {
        let text = |key: &str| {
            map["data"][key]
                .as_str()
                .map(str::to_owned)
                .with_context(|| format!("ConfigMap kubeadm-config has no key {key}"))
        };
        let mut servers = Servers::new();
        for (key, address) in map["data"].as_object().into_iter().flatten() {
            if let Some(name) = key.strip_prefix(SERVER_KEY_PREFIX) {
                servers.insert(name.to_owned(), address.as_str().unwrap_or_default().parse().context(key.clone())?);
            }
        }
        // A host that accepted such values could not reach the API to learn of their correction.
        anyhow::ensure!(!servers.is_empty(), "ConfigMap kubeadm-config lists no API server");
        pki::inspect::facts(&text("ca.crt")?).context("invalid ca.crt in ConfigMap kubeadm-config")?;
        Ok(Self { servers, bundle: text("ca.crt")?, epoch: text("epoch")?, former: Vec::new() })
    }

    pub fn fetch(api: &Api) -> anyhow::Result<Self> {
        Self::of(&api.get(PATH)?)
    }

    /// Whether this host has been part of a running cluster since its last reset.
    pub fn is_cached() -> bool {
        cache_path().exists()
    }

    /// Returns the cached state, which is empty on a host that has never reached a cluster.
    pub fn cached() -> anyhow::Result<Self> {
        let read = |text: String| {
            serde_json::from_str(&text)
                .with_context(|| format!("{} is corrupt; the kube-certs service recreates it", cache_path().display()))
        };
        files::read_lossy(&cache_path())?.map_or_else(|| Ok(Self::default()), read)
    }

    /// Treats a corrupt cache as empty. Only kube-certs may use this, because it fetches the state again. Other callers
    /// would act as if there were no servers.
    pub fn cached_or_empty() -> Self {
        Self::cached()
            .inspect_err(|error| {
                tracing::warn!(error = format!("{error:#}"), "cannot read cached cluster state, refetching it")
            })
            .unwrap_or_default()
    }

    /// Adds the servers of `before` that are no longer listed to `former`.
    pub fn with_former_servers(self, before: &Self) -> Self {
        let has_gone = |at: &&SocketAddr| self.servers.values().all(|now| now != *at);
        let former = before.servers.values().chain(&before.former).filter(has_gone).take(MAX_FORMER).copied().collect();
        Self { former, ..self }
    }

    /// Whether this epoch is newer. A removed control-plane node that is still running reports the same epoch or an
    /// older one.
    pub fn is_restored_since(&self, before: &Self) -> bool {
        let epoch_time = |of: &Self| of.epoch.parse::<jiff::Timestamp>().ok();
        epoch_time(self) > epoch_time(before)
    }

    pub fn save_cache(&self) -> anyhow::Result<()> {
        files::write_if_changed(&cache_path(), &format!("{:#}\n", json!(self)), PRIVATE).map(drop)
    }
}

/// Returns the SHA-256 of each CA's public key.
pub fn pins(bundle: &str) -> Vec<String> {
    pki::inspect::each(bundle)
        .filter_map(|pem| Some(format!("sha256:{}", pki::inspect::facts(pem).ok()?.pin)))
        .collect()
}

/// Returns the host with the configuration from the ConfigMap.
pub fn with_config(host: &Host, map: &Value) -> anyhow::Result<Host> {
    let text = |key: &str| map["data"][key].as_str().unwrap_or_default();
    let cluster = daemon::config::yaml(text("ClusterConfiguration"))
        .context("invalid ClusterConfiguration in ConfigMap kubeadm-config")?;
    let kubelet = daemon::config::yaml(text("KubeletConfiguration"))
        .context("invalid KubeletConfiguration in ConfigMap kubeadm-config")?;
    let proxy = map["data"]["KubeProxyConfiguration"].as_str().map(daemon::config::yaml).transpose();
    let proxy = proxy.context("invalid KubeProxyConfiguration in ConfigMap kubeadm-config")?.unwrap_or_default();
    let stored = Host { cluster, kubelet, proxy, lacks_load_balancer_unit: false, ..host.clone() };
    // The host's own settings can be new input, as in `kubeadm join`.
    let migrated = Host { local: host.local.clone(), ..stored.clone().migrated() };
    if migrated != stored {
        eprintln!("warning: ConfigMap kubeadm-config has invalid values, which are converted or left out");
    }
    Ok(migrated)
}

fn configuration(host: &Host) -> Value {
    KINDS
        .into_iter()
        .zip([&json!(host.cluster), &host.kubelet, &host.proxy])
        .filter(|(_, document)| !document.is_null())
        .map(|(kind, document)| (kind, stored_config::render(document)))
        .collect()
}

/// Returns the configuration documents in a ConfigMap's data. A missing one is null, so that a merge patch removes it.
fn documents(data: &Value) -> Value {
    KINDS.into_iter().map(|kind| (kind, data[kind].as_str().map(stored::upgrade))).collect()
}

/// Rewrites the stored documents in this release's format, without changing their settings.
pub fn upgrade_format(api: &Api) -> anyhow::Result<()> {
    let Some(map) = api.find(PATH)? else { return Ok(()) };
    replace_documents(api, &map, documents(&map["data"]))
}

/// Returns the path of the file that records the configuration documents before and after a release's change.
pub fn change_record_path(release: &str) -> PathBuf {
    Path::new(paths::RELEASES).join(release).join("replaced.json")
}

pub fn upload(api: &Api, host: &Host) -> anyhow::Result<()> {
    replace(api, &documents(&api.get(PATH)?["data"]), &documents(&configuration(host)))
}

fn replace(api: &Api, before: &Value, after: &Value) -> anyhow::Result<()> {
    if before == after {
        return Ok(());
    }
    files::write(&change_record_path("current"), &json!([before, after]).to_string(), PRIVATE)?;
    replace_documents(api, &api.get(PATH)?, after.clone())
}

/// Reads the documents before and after the change that was recorded with a release.
fn recorded_change(release: &str) -> anyhow::Result<Option<[Value; 2]>> {
    let change =
        files::read(&change_record_path(release))?.map(|text| serde_json::from_str::<[Value; 2]>(&text)).transpose()?;
    Ok(change.map(|both| both.map(|data| documents(&data))))
}

/// Makes the change that is recorded with the current release, unless the configuration has been changed since.
pub fn finish_upload(api: &Api) -> anyhow::Result<()> {
    let Some([before, after]) = recorded_change("current")? else { return Ok(()) };
    let map = api.get(PATH)?;
    if documents(&map["data"]) == before { replace_documents(api, &map, after) } else { Ok(()) }
}

/// Returns the ConfigMap as [`finish_upload`] would leave it, or `None` if that would change nothing.
pub fn preview_upload(map: &Value) -> anyhow::Result<Option<Value>> {
    let change = recorded_change("current")?.filter(|[before, _]| documents(&map["data"]) == *before);
    Ok(change.map(|[_, after]| json!({"data": after})))
}

/// Returns the stored epoch, which is empty if the ConfigMap is missing.
pub fn epoch(api: &Api) -> anyhow::Result<String> {
    Ok(api.find(PATH)?.unwrap_or_default()["data"]["epoch"].as_str().unwrap_or_default().to_owned())
}

/// Undoes what was uploaded with that release, unless it has been changed since.
pub fn revert(api: &Api, release: &str) -> anyhow::Result<()> {
    let Some([before, after]) = recorded_change(release)? else { return Ok(()) };
    if documents(&api.get(PATH)?["data"]) == after { replace(api, &after, &before) } else { Ok(()) }
}

/// Returns the stored documents as one YAML file, as [`revert`] would leave them if a `release` is given.
pub fn preview_revert(api: &Api, release: Option<&str>) -> anyhow::Result<String> {
    let stored = documents(&api.get(PATH)?["data"]);
    let change = release.map(recorded_change).transpose()?.flatten().filter(|[_, after]| stored == *after);
    let data = change.map_or(stored, |[before, _]| before);
    Ok(Vec::from_iter(KINDS.iter().filter_map(|kind| data[kind].as_str())).join("\n---\n"))
}

/// Writes the ConfigMap with a new epoch, and with this host as the only control-plane node.
pub fn initialize(api: &Api, host: &Host) -> anyhow::Result<()> {
    let mut data = version_move::stored::data_with_version(configuration(host), host.kubernetes_versions.api_server);
    data["ca.crt"] = files::text(paths::CA)?.into();
    // Workers follow only a later epoch, even if the clock was ahead when the last one began.
    let next = epoch(api)?.parse::<jiff::Timestamp>().ok().map(|last| last + jiff::SignedDuration::from_secs(1));
    data["epoch"] = jiff::Timestamp::now().max(next.unwrap_or_default()).to_string().into();
    data[format!("{SERVER_KEY_PREFIX}{}", host.name())] = host.address().to_string().into();
    let map = json!({"metadata": {"name": "kubeadm-config"}, "data": data});
    match api.find(PATH)? {
        Some(_) => api.put(PATH, &map).map(drop),
        None => api.post("/api/v1/namespaces/kube-system/configmaps", &map).map(drop),
    }
}

/// Sets the address of a node's API server, or removes it if `address` is `None`.
pub fn set_server(api: &Api, name: &str, address: Option<SocketAddr>) -> anyhow::Result<()> {
    api.merge(PATH, &json!({"data": {format!("{SERVER_KEY_PREFIX}{name}"): address}})).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(last: u8) -> SocketAddr {
        ([192, 0, 2, last], 6443).into()
    }

    #[test]
    fn removed_servers_are_remembered_until_they_rejoin() {
        let with = |all: &[u8]| ClusterState {
            servers: all.iter().map(|last| (last.to_string(), at(*last))).collect(),
            ..ClusterState::default()
        };
        let shrunk = with(&[3]).with_former_servers(&with(&[2, 3]).with_former_servers(&with(&[1, 2, 3])));
        assert_eq!(shrunk.former, [at(2), at(1)]);
        assert_eq!(with(&[1]).with_former_servers(&shrunk).former, [at(3), at(2)]);
    }

    #[test]
    fn only_a_later_epoch_is_a_restore() {
        let [old, new] = ["2026-01-01T00:00:00Z", "2026-01-01T00:00:00.5Z"]
            .map(|epoch| ClusterState { epoch: epoch.into(), ..ClusterState::default() });
        assert!(new.is_restored_since(&old) && !old.is_restored_since(&new) && !new.is_restored_since(&new));
    }

    #[test]
    fn stored_values_of_earlier_releases_are_migrated_but_new_input_is_refused() -> anyhow::Result<()> {
        let mut old = crate::config::tests::host(true);
        old.cluster.certificate_validity_period = "PT48H".into();
        old.kubelet["tracing"] = 1.into();
        old.proxy = json!({"apiVersion": "kubeproxy.config.k8s.io/v1alpha1", "iptables": {"syncPeriod": "1 min"}});
        assert!(old.validate().is_err() && crate::component_configs::check(&old).is_err());

        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("host.json"), json!(old).to_string())?;
        let map = json!({"data": {
            "ClusterConfiguration": json!(old.cluster).to_string(),
            "KubeletConfiguration": old.kubelet.to_string(),
            "KubeProxyConfiguration": old.proxy.to_string(),
        }});
        for host in [Host::of_release(dir.path())?.expect("written above"), with_config(&old, &map)?] {
            host.validate().and_then(|()| crate::component_configs::check(&host))?;
            assert_eq!(
                (host.certificate_validity().as_hours(), &host.proxy["iptables"]["syncPeriod"]),
                (48, &json!("1m"))
            );
        }
        Ok(())
    }
}
