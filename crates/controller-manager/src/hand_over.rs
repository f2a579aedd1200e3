//! From one leader to the next. Nobody may plan from a cache that has not seen the last leader's writes: pods would be made
//! twice. So who leaves in order waits until its own caches show them, and notes how far each has come; a standby whose
//! caches have come as far goes on with them. In every other case it lists anew.

use std::sync::Arc;
use std::time::Duration;

use client::kube::Client;
use client::kube::api::{Api, ListParams};
use k8s_openapi::api::core::v1::Namespace;
use tokio::time::Instant;

use crate::informers::{Caches, Versions};
use crate::work::Runner;

/// Watches are some milliseconds behind.
const PATIENCE: Duration = Duration::from_millis(100);
const LOOK_AGAIN: Duration = Duration::from_millis(2);

/// For the successor, once the controllers have ended.
pub async fn note(runners: &[Arc<Runner>], caches: &Caches) -> Option<String> {
    let is_seen = soon(|| runners.iter().all(|runner| runner.has_seen_its_writes())).await;
    is_seen.then(|| serde_json::json!(caches.versions()).to_string())
}

/// The store's revision. Lists that begin now have all changes up to it, also deletions, whose versions they do not tell.
pub async fn revision(client: &Client) -> u64 {
    let listed = Api::<Namespace>::all(client.clone()).list_metadata(&ListParams::default().limit(1)).await;
    listed.ok().and_then(|list| list.metadata.resource_version?.parse().ok()).unwrap_or_default()
}

/// Of caches that were begun after that [`revision`].
pub async fn is_caught_up(caches: &Caches, begun_after: u64, note: Option<&str>) -> bool {
    let Some(theirs) = note.and_then(|note| serde_json::from_str::<Versions>(note).ok()) else { return false };
    // A leader of another release may have had other caches.
    let covers = |(name, ours): (&String, &Option<u64>)| {
        theirs.get(name).copied().flatten().is_some_and(|needed| ours.unwrap_or(0).max(begun_after) >= needed)
    };
    soon(|| caches.versions().iter().all(covers)).await
}

async fn soon(is_so: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        if Instant::now() >= deadline {
            return false;
        }
        tokio::time::sleep(LOOK_AGAIN).await;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::informers::Informers;

    #[tokio::test(start_paused = true)]
    async fn only_caches_that_have_come_as_far_are_kept() {
        let caches = Informers::default().caches();
        let same = note(&[], &caches).await.expect("nothing was written");
        let further = same.replace("\"pods\":0", "\"pods\":7");
        assert!(is_caught_up(&caches, 0, Some(&same)).await && is_caught_up(&caches, 7, Some(&further)).await);
        for other in [Some(&*further), Some(&same.replace(":0", ":null")), Some("{}"), Some("?"), None] {
            assert!(!is_caught_up(&caches, 6, other).await, "{other:?}");
        }
    }
}
