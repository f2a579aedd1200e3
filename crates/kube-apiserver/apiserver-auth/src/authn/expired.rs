//! Authenticates a node whose certificate has expired, or is not valid yet, as a separate user, which may only request
//! a new one (docs/design/security.md).

use std::sync::Arc;
use std::time::Duration;

use apiserver_model::user::{UNAUTHENTICATED, User};
use apiserver_storage::cache::ResourceStore;
use apiserver_storage::listers::Listers;

const CACHE_SYNC_TIMEOUT: Duration = Duration::from_secs(3);

fn leases(api: &dyn Listers) -> Arc<ResourceStore> {
    api.caches().resource(&api.cached("leases").kind)
}

/// Like [`expired_node_user`], but only if the Lease cache is current. It can lag even while other caches are current.
pub async fn confirmed_expired_user(api: &dyn Listers, user: &User, expired_at: u64) -> Option<User> {
    // A certificate that the cache already rejects causes no request to the store.
    expired_node_user(api, user, expired_at)?;
    tokio::time::timeout(CACHE_SYNC_TIMEOUT, leases(api).feed().wait_until_fresh()).await.ok()?.ok()?;
    expired_node_user(api, user, expired_at)
}

/// Returns the restricted user, or `None` unless this was the node's last certificate. `expired_at` is in Unix seconds.
pub fn expired_node_user(api: &dyn Listers, user: &User, expired_at: u64) -> Option<User> {
    let node = user.node_name()?;
    api.cached("minions").get(node)?;
    let lease = leases(api).cached("kube-node-lease", node)?.value();
    let renewed_at = api::meta::lease_renewal_time(&lease)?;
    // A node that has renewed its Lease since the expiry had a newer certificate, so someone else holds this one.
    (renewed_at.as_second() <= expired_at.try_into().ok()?).then(|| User {
        name: format!("coxswain:expired-node:{node}"),
        // `system:unauthenticated` keeps it out of `system:authenticated`, and so from all permissions bound to that
        // group.
        groups: vec!["coxswain:expired-nodes".to_owned(), UNAUTHENTICATED.to_owned()],
        extra: [("coxswain.io/expired-at".to_owned(), vec![expired_at.to_string()])].into(),
        ..User::default()
    })
}
