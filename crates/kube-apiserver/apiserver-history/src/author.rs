//! Attributes changes to users. Watch events name no user, so the server that made a write remembers who requested it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use apiserver_model::catalog::Kind;
use apiserver_request::request::Request;
use serde::{Deserialize, Serialize};

const MAX_AUTHORS: usize = 30_000;
/// How long a write's user is remembered. This is longer than a change can stay in the buffer.
pub(crate) const MAX_AGE: Duration = Duration::from_secs(40);
const MAX_NAME_BYTES: usize = 256;
const API_SERVER: &str = "system:apiserver";
/// The ServiceAccounts of built-in controllers whose names do not end in `-controller`.
const CONTROLLER_ACCOUNTS: [&str; 8] = [
    "bootstrap-signer",
    "generic-garbage-collector",
    "horizontal-pod-autoscaler",
    "legacy-service-account-token-cleaner",
    "persistent-volume-binder",
    "pod-garbage-collector",
    "root-ca-cert-publisher",
    "token-cleaner",
];

tokio::task_local! {
    /// The user and the resource of the write request that this task serves.
    static REQUEST: Option<(Arc<str>, String)>;
}

/// Runs the handler of a request, and attributes its writes to the request's user.
pub fn with_request_author<F: Future>(request: &Request, handler: F) -> impl Future<Output = F::Output> + use<F> {
    let name = &request.user.name;
    let scope = || (name[..name.floor_char_boundary(MAX_NAME_BYTES)].into(), request.info.resource.clone());
    REQUEST.scope((!request.method.is_safe()).then(scope), handler)
}

/// Returns the user of the current task's write. Side effects, such as a Service's IPAddress, are the server's own.
pub fn current_user(kind: &Kind) -> Arc<str> {
    let user = REQUEST.try_with(|scope| {
        scope.as_ref().filter(|(_, resource)| kind.row.plural == resource.as_str()).map(|(user, _)| user.clone())
    });
    user.ok().flatten().unwrap_or_else(|| API_SERVER.into())
}

/// Returns whether a user is a node or a part of the control plane.
pub(crate) fn is_component(user: &str) -> bool {
    match user.strip_prefix("system:serviceaccount:kube-system:") {
        Some(account) => account.ends_with("-controller") || CONTROLLER_ACCOUNTS.contains(&account),
        None => user == API_SERVER || user.starts_with("system:node:") || user.starts_with("system:kube-"),
    }
}

/// The body of an author record, which reads join to its change by revision. This is part of the storage format.
#[derive(Deserialize, Serialize)]
pub(crate) struct Author {
    pub user: String,
    /// The object's UID, if the change created it. A creation has no other record, because the object's first update or
    /// its deletion stores the created state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
}

/// The users of this server's recent writes, by revision.
#[derive(Default)]
pub(crate) struct RecentAuthors(BTreeMap<u64, (Arc<str>, Instant)>);

impl RecentAuthors {
    pub fn insert(&mut self, revision: u64, user: Arc<str>, now: Instant) {
        self.0.insert(revision, (user, now));
        self.expire(now);
    }

    pub fn expire(&mut self, now: Instant) {
        while self.0.len() > MAX_AUTHORS || self.0.values().next().is_some_and(|(_, at)| now - *at > MAX_AGE) {
            self.0.pop_first();
        }
    }

    pub fn get(&self, revision: u64) -> Option<Arc<str>> {
        self.0.get(&revision).map(|(user, _)| user.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_authors_are_bounded_by_count_and_age() {
        let (mut authors, now, last) = (RecentAuthors::default(), Instant::now(), MAX_AUTHORS as u64);
        (0..=last).for_each(|revision| authors.insert(revision, "ann".into(), now));
        assert_eq!((authors.get(0), authors.get(1)), (None, Some("ann".into())));
        authors.insert(last + 1, "bob".into(), now + 2 * MAX_AGE);
        assert_eq!(authors.0.len(), 1);
    }
}
