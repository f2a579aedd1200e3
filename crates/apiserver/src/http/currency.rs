//! Who may do what is read from the caches. So that a right or an account that was taken away before a request began does not
//! count for it, the request waits for them (decision 0224).

use api::ApiError;

use super::request::Request;
use crate::state::Api;

const SOURCES: [&str; 5] = ["roles", "clusterroles", "rolebindings", "clusterrolebindings", "serviceaccounts"];

/// Whether the caches have moved meanwhile.
pub async fn catch_up(api: &Api, request: &mut Request) -> Result<bool, ApiError> {
    if !request.info.is_resource {
        return Ok(false);
    }
    let (caches, before) = (&api.caches, api.caches.revision());
    if api.services.is_shared() && !reads_caches_only(api, request) {
        request.latest = Some(Box::pin(caches.latest()).await?);
    }
    let written = || SOURCES.iter().map(|path| api.cached(path).written()).max().unwrap_or_default();
    let wanted = request.latest.unwrap_or_else(written);
    while caches.revision() < wanted && Box::pin(caches.reach(wanted)).await.is_err() {
        caches.check_following().map_err(|why| ApiError::service_unavailable(why).with_retry_after(1))?;
    }
    Ok(caches.revision() != before)
}

/// What such a one gets is no newer than the rights by which it gets it.
fn reads_caches_only(api: &Api, Request { info, query, .. }: &Request) -> bool {
    matches!(&*info.verb, "get" | "list")
        && info.subresource.is_empty()
        && query.get("resourceVersion") == Some("0")
        && query.filled("continue").is_none()
        && api.aggregated.find(info).is_none()
}
