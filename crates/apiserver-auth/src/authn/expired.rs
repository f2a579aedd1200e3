//! A node whose certificate has expired is somebody else, who may ask for a new one (docs/design/security.md).

use apiserver_model::user::{UNAUTHENTICATED, User};
use apiserver_storage::listers::Listers;
use jiff::Timestamp;

/// `expired_at` is in seconds since 1970. Nobody, unless that certificate was the node's last.
pub fn node(api: &dyn Listers, user: &User, expired_at: u64) -> Option<User> {
    let node = user.node_name()?;
    api.cached("minions").get(node)?;
    let lease = api.cached("leases").get(&format!("kube-node-lease/{node}"))?.outline();
    let heard: Timestamp = lease["spec"]["renewTime"].as_str()?.parse().ok()?;
    // One that has been heard of since had another certificate, so this one is in other hands.
    (heard.as_second() <= expired_at.try_into().ok()?).then(|| User {
        name: format!("coxswain:expired-node:{node}"),
        // In the second it has nothing of what all users have, be it by default or by somebody's binding.
        groups: vec!["coxswain:expired-nodes".to_owned(), UNAUTHENTICATED.to_owned()],
        extra: [("coxswain.io/expired-at".to_owned(), vec![expired_at.to_string()])].into(),
        ..User::default()
    })
}
