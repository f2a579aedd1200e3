//! The cluster's version, which is `kubernetesVersion` in the ConfigMap `kubeadm-config`.

use anyhow::Context as _;
use features::Version;
use host_setup::rest::Api;
use host_setup::stored_config::{version_in, with_version};
use serde_json::{Value, json};

const PATH: &str = "/api/v1/namespaces/kube-system/configmaps/kubeadm-config";
const KEY: &str = "ClusterConfiguration";

/// Returns the version that the ConfigMap names. Fails for one that is newer than this release.
pub fn configured_version(map: &Value) -> anyhow::Result<Version> {
    let version = version_in(map["data"][KEY].as_str().unwrap_or_default());
    version.map_err(anyhow::Error::msg).context("invalid kubernetesVersion in ConfigMap kube-system/kubeadm-config")
}

/// Reads the cluster's Kubernetes version from the ConfigMap.
pub fn fetch_cluster_version(api: &Api) -> anyhow::Result<Version> {
    configured_version(&api.get(PATH)?)
}

/// Returns the ConfigMap's `data` with this version.
pub fn data_with_version(mut data: Value, version: Version) -> Value {
    if let Some(Value::String(text)) = data.get_mut(KEY) {
        *text = with_version(text, version);
    }
    data
}

/// Replaces documents in the ConfigMap `map`, but keeps its version. Fails if it has changed since it was read.
pub fn replace_documents(api: &Api, map: &Value, documents: Value) -> anyhow::Result<()> {
    write_config_map(api, map, data_with_version(documents, configured_version(map)?))
}

/// Sets the cluster's version.
pub fn store_cluster_version(api: &Api, version: Version) -> anyhow::Result<()> {
    let map = api.get(PATH)?;
    write_config_map(api, &map, data_with_version(json!({KEY: map["data"][KEY]}), version))
}

fn write_config_map(api: &Api, map: &Value, data: Value) -> anyhow::Result<()> {
    if data.as_object().into_iter().flatten().any(|(key, text)| map["data"][key] != *text) {
        api.merge(PATH, &json!({"metadata": {"resourceVersion": map["metadata"]["resourceVersion"]}, "data": data}))?;
    }
    Ok(())
}
