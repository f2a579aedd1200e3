//! The cached Node object of this node.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use tokio::sync::{Notify, watch};

#[derive(Default)]
pub struct NodeCache {
    cached: watch::Sender<Option<Arc<Node>>>,
    status_sync: Notify,
}

fn resource_version(node: &Node) -> u64 {
    node.metadata.resource_version.as_deref().and_then(|text| text.parse().ok()).unwrap_or_default()
}

impl NodeCache {
    pub fn get(&self) -> Option<Arc<Node>> {
        self.cached.borrow().clone()
    }

    /// Stores the Node unless the cached one is newer. Watch events and responses to writes can arrive in any order.
    pub fn update(&self, node: Arc<Node>) {
        self.cached.send_if_modified(|cached| {
            let is_newer = cached.as_ref().is_none_or(|cached| resource_version(cached) < resource_version(&node));
            if is_newer {
                *cached = Some(node);
            }
            is_newer
        });
    }

    /// Applies a watch event. If the resource version decreased, the store was restored, and the cached Node is
    /// replaced.
    pub fn apply_watch_event(&self, old: &Node, new: Arc<Node>) {
        if resource_version(&new) < resource_version(old) {
            self.cached.send_replace(Some(new));
        } else {
            self.update(new);
        }
    }

    pub fn clear(&self) {
        self.cached.send_replace(None);
    }

    pub async fn wait_for(&self, condition: impl Fn(&Node) -> bool) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.cached.subscribe().wait_for(|cached| cached.as_deref().is_some_and(&condition)).await;
    }

    /// Requests an immediate sync of the node's status.
    pub fn request_status_sync(&self) {
        self.status_sync.notify_one();
    }

    pub async fn status_sync_requested(&self) {
        self.status_sync.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_response_does_not_replace_a_newer_watch_event() {
        let own = NodeCache::default();
        for version in ["9", "10", "8"] {
            let mut node = Node::default();
            node.metadata.resource_version = Some(version.into());
            own.update(Arc::new(node));
        }
        assert_eq!(own.get().as_deref().map(resource_version), Some(10));
    }

    #[test]
    fn an_older_version_after_a_restore_replaces_the_cache() {
        let at = |version: &str| {
            let mut node = Node::default();
            node.metadata.resource_version = Some(version.into());
            Arc::new(node)
        };
        let own = NodeCache::default();
        own.update(at("10"));
        own.apply_watch_event(&at("8"), at("9"));
        assert_eq!(own.get(), Some(at("10")));
        own.apply_watch_event(&at("9"), at("3"));
        assert_eq!(own.get(), Some(at("3")));
    }
}
