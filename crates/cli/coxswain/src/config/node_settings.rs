//! The settings of single nodes, which a kind config can have.
//!
//! They have their own file, because earlier releases refuse unknown settings in `cluster.json`.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context as _;
use host_setup::{files, migrate_settings};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Mount;

/// The additions to the cluster's settings on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeOverrides {
    pub labels: BTreeMap<String, String>,
    pub mounts: Vec<Mount>,
    pub kubelet_args: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSettings {
    pub nodes: BTreeMap<String, NodeOverrides>,
    /// The fields that replace those of every node's generated KubeletConfiguration.
    pub kubelet_config: Map<String, Value>,
}

impl NodeSettings {
    pub const FILE: &str = "node-settings.json";

    pub fn load(dir: &Path) -> anyhow::Result<Self> {
        let path = dir.join(Self::FILE);
        let Some(text) = files::read(&path)? else { return Ok(Self::default()) };
        let mut settings: Self = serde_json::from_str(&text)
            .with_context(|| format!("{} is corrupt; delete it, and pass --config to `up` again", path.display()))?;
        migrate_settings::migrate_kubelet_config(&mut settings.kubelet_config);
        settings.nodes.values_mut().for_each(|node| migrate_settings::arguments("kubelet", &mut node.kubelet_args));
        Ok(settings)
    }

    /// Reads the settings of one node.
    pub fn of(dir: &Path, node: &str) -> anyhow::Result<NodeOverrides> {
        Ok(Self::load(dir)?.nodes.remove(node).unwrap_or_default())
    }

    pub fn save(&self, dir: &Path) -> anyhow::Result<()> {
        if *self == Self::default() {
            return files::remove(dir.join(Self::FILE));
        }
        files::write(&dir.join(Self::FILE), &serde_json::to_string_pretty(self)?, files::PRIVATE)
    }
}
