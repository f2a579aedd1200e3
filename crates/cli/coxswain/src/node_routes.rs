//! The host's routes to the nodes' pod CIDRs, which the API server needs for webhooks and proxying.
//!
//! Commands add them when they start a node. A Node that is deleted and registers again may get other CIDRs later.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde_json::Value;

use crate::cluster::Cluster;
use crate::readiness;

/// Each event of this watch triggers [`NodeRoutes::sync`].
pub const NODE_WATCH_URL: &str = "/api/v1/nodes?watch=true&timeoutSeconds=1800";

/// The UID and the pod CIDRs of each Node when its routes were last added.
#[derive(Default)]
pub struct NodeRoutes(BTreeMap<String, [Value; 2]>);

impl NodeRoutes {
    /// Adds the routes of each Node that is new or has other CIDRs.
    pub fn sync(&mut self, cluster: &Cluster) -> anyhow::Result<()> {
        // Nodes may have been added since the supervisor started.
        let cluster = Cluster::load(&cluster.dir)?.context("the cluster was deleted")?;
        let api = cluster.api()?;
        for node in cluster.nodes() {
            let Some(object) = api.find(&format!("/api/v1/nodes/{}", node.name))? else { continue };
            let state = [object["metadata"]["uid"].clone(), object["spec"]["podCIDRs"].clone()];
            if self.0.get(&node.name) != Some(&state) {
                readiness::route_pods(&cluster, &node, &object)?;
                self.0.insert(node.name, state);
            }
        }
        Ok(())
    }
}
