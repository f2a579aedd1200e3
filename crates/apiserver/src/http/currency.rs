//! Who may do what is read from the caches. So that a right or an account that was taken away before a request began does not
//! count for it, the request waits for them (decision 0224).

use std::time::Duration;

use super::request::Request;
use crate::state::Api;

/// Then the caches are the best that there is.
const PATIENCE: Duration = Duration::from_secs(3);
const SOURCES: [&str; 5] = ["roles", "clusterroles", "rolebindings", "clusterrolebindings", "serviceaccounts"];

/// Whether the caches have moved meanwhile.
pub async fn catch_up(api: &Api, request: &mut Request) -> bool {
    let (caches, before) = (&api.caches, api.caches.revision());
    // What it gets is no newer than the rights by which it gets it.
    let takes_any = matches!(&*request.info.verb, "get" | "list") && request.query.get("resourceVersion") == Some("0");
    let asks_store = api.services.is_shared() && request.info.is_resource && !takes_any;
    let written = SOURCES.iter().map(|path| api.cached(path).written()).max().unwrap_or_default();
    if !asks_store && written <= before {
        return false;
    }
    let waited = async {
        request.latest = if asks_store { caches.latest().await.ok() } else { None };
        caches.reach_soon(request.latest.unwrap_or(written)).await
    };
    let _ = Box::pin(tokio::time::timeout(PATIENCE, waited)).await;
    caches.revision() != before
}
