//! Reports the state of the `wireguard` mode to other nodes, to operators, and to the task that admits new pods.

use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams};
use kube::{Api, ResourceExt as _};
use serde_json::json;
use tokio::sync::watch;

use crate::warning::NodeWarning;
use crate::wireguard::Tunnel;
use crate::wireguard::peers::{self, KEY_ANNOTATION};

/// The most nodes that one Event names.
const MAX_NAMED_NODES: usize = 10;

pub struct EncryptionStatus {
    blocked: NodeWarning,
    is_plaintext_blocked: watch::Sender<bool>,
}

impl EncryptionStatus {
    pub fn new(blocked: NodeWarning) -> Self {
        Self { blocked, is_plaintext_blocked: watch::Sender::new(false) }
    }

    /// Reports the outcome of a sync.
    pub fn update(&mut self, tunnel: &Tunnel, error: Option<&anyhow::Error>) {
        self.is_plaintext_blocked.send_replace(tunnel.is_plaintext_blocked);
        let problem = error.map(|error| format!("pod traffic to other nodes may be blocked: {error:#}"));
        self.blocked.set(problem.or_else(|| describe_blocked_nodes(&tunnel.blocked)));
    }
}

fn describe_blocked_nodes(nodes: &[String]) -> Option<String> {
    let named = nodes[..nodes.len().min(MAX_NAMED_NODES)].join(", ");
    let more = if nodes.len() > MAX_NAMED_NODES { " and others" } else { "" };
    (!nodes.is_empty()).then(|| {
        format!(
            "pod traffic to {named}{more} is blocked, because no valid and unique WireGuard key is published for them; \
             run kube-podnet in wireguard mode there"
        )
    })
}

/// Completes when pods can no longer send unencrypted traffic to other nodes, or at once without `encryption`.
pub fn plaintext_blocked(encryption: Option<&EncryptionStatus>) -> impl Future<Output = ()> + use<> {
    let receiver = encryption.map(|encryption| encryption.is_plaintext_blocked.subscribe());
    async move {
        // The sender is dropped only when the daemon stops.
        if let Some(mut receiver) = receiver
            && receiver.wait_for(|is_plaintext_blocked| *is_plaintext_blocked).await.is_err()
        {
            std::future::pending::<()>().await;
        }
    }
}

/// Sets or removes the Node's WireGuard key annotation. Patching `nodes/status` needs no further RBAC permission.
pub async fn publish_key(nodes: &Api<Node>, node: &Node, key: Option<&String>) -> Result<(), kube::Error> {
    if peers::public_key_of(node) == key {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {KEY_ANNOTATION: key}}}));
    nodes.patch_status(&node.name_any(), &PatchParams::default(), &patch).await.map(drop)
}
