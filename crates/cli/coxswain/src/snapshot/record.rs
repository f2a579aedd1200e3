//! `snapshot.json`: the parts of the cluster's record that belong to its data. Pure.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::cluster::{Cluster, MAX_NODES, format};

/// The format of a snapshot's directory and record. A release refuses a higher number.
const FORMAT: u64 = 1;
const TOO_NEW: &str = "it was written by a newer release; upgrade Coxswain";

/// The UIDs of Ready pods, each with the IDs of its containers.
pub type ReadyPods = BTreeMap<String, BTreeSet<String>>;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    format: u64,
    pub created: Timestamp,
    /// The `version` of `cluster.json`, which includes the Kubernetes version.
    cluster_format: u32,
    nodes: u8,
    removed_nodes: BTreeSet<u8>,
    hollow_nodes: u16,
    /// The pods that a reset waits for.
    pub ready_pods: ReadyPods,
}

impl Record {
    pub fn of(cluster: &Cluster, ready_pods: ReadyPods, now: Timestamp) -> Self {
        Self {
            format: FORMAT,
            created: now,
            cluster_format: cluster.version.unwrap_or_default(),
            nodes: cluster.nodes,
            removed_nodes: cluster.removed_nodes.clone(),
            hollow_nodes: cluster.hollow_nodes,
            ready_pods,
        }
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let any: serde_json::Value = serde_json::from_str(text)?;
        ensure!(any["format"].as_u64().is_none_or(|number| number <= FORMAT), TOO_NEW);
        let record: Self = serde_json::from_str(text)?;
        ensure!(format::is_known_format(record.cluster_format.into()), TOO_NEW);
        ensure!(record.nodes <= MAX_NODES, "it has more than {MAX_NODES} nodes");
        Ok(record)
    }

    /// The cluster after a reset. It keeps its settings, except for the ports of nodes that it no longer has.
    pub fn apply_to(&self, cluster: &Cluster) -> Cluster {
        let mut restored = Cluster {
            version: Some(self.cluster_format),
            nodes: self.nodes,
            removed_nodes: self.removed_nodes.clone(),
            hollow_nodes: self.hollow_nodes,
            ..cluster.clone()
        };
        let nodes = restored.nodes();
        restored.settings.ports.retain(|port| nodes.iter().any(|node| node.name == port.node));
        restored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &str = r#"{"format":1,"created":"2027-01-09T12:00:00Z","clusterFormat":2,"nodes":3,"removedNodes":[2],"hollowNodes":0,"readyPods":{"u":["containerd://c"]}}"#;

    #[test]
    fn format_1_opens_and_later_formats_are_refused() -> anyhow::Result<()> {
        assert_eq!(serde_json::to_string(&Record::parse(FORMAT_1)?)?, FORMAT_1);
        let error = |text: &str| Record::parse(text).expect_err("invalid").to_string();
        assert_eq!(error(r#"{"format": 2}"#), TOO_NEW);
        assert_eq!(error(&FORMAT_1.replace("Format\":2", "Format\":99")), TOO_NEW);
        assert!(error("{\n\"nodes\": \"x\"}").contains("line 2"));
        Ok(())
    }

    #[test]
    fn a_reset_restores_the_nodes_and_the_version_and_keeps_the_settings() -> anyhow::Result<()> {
        let mut current = Cluster { nodes: 4, version: Some(5), ..Cluster::default() };
        current.settings = serde_json::from_str(r#"{"ports": ["80:80", "81:80@node-2", "82:80@node-4"]}"#)?;
        let restored = Record::parse(FORMAT_1)?.apply_to(&current);
        assert_eq!(restored.nodes(), [current.node(1), current.node(3)]);
        assert_eq!(restored.kubernetes_version(), features::Version::V1_36);
        assert_eq!(restored.settings.ports, current.settings.ports[..1]);
        Ok(())
    }
}
