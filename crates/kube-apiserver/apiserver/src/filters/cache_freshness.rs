//! Authorization reads the caches, so a request first waits for them. A permission or ServiceAccount that was revoked
//! before the request began then does not apply to it (docs/design/api-server.md).

use api::ApiError;
use apiserver_auth::authn::impersonation;
use apiserver_model::user::AUTHENTICATED;
use apiserver_request::request::Request;

use crate::state::Api;

/// Waits for the caches, and returns whether they advanced meanwhile.
pub async fn catch_up(api: &Api, request: &mut Request) -> Result<bool, ApiError> {
    if matches!(request.info.path.split('/').nth(1), Some("livez" | "readyz" | "healthz")) {
        return Ok(false);
    }
    let (caches, before) = (&api.caches, api.caches.revision());
    if !depends_on_store(api, request) {
        return Ok(
            before < caches.last_revocation() && Box::pin(caches.reach_soon(caches.last_revocation())).await.is_ok()
        );
    }
    if api.services.has_other_servers() && may_read_store(api, request).await {
        let latest = Box::pin(caches.store_revision()).await;
        // Without `Retry-After`, client-go would discard the Event.
        let is_event = request.info.resource == "events";
        request.latest = Some(latest.map_err(|error| if is_event { error.with_retry_after(1) } else { error })?);
    }
    let wanted = request.latest.unwrap_or_else(|| caches.last_revocation());
    while caches.revision() < wanted && Box::pin(caches.wait_for_committed(wanted)).await.is_err() {
        caches.check_not_stalled().map_err(|why| ApiError::service_unavailable(why).with_retry_after(1))?;
    }
    Ok(caches.revision() != before)
}

/// Returns whether the request may cause a read of the store. An unauthenticated client may only if the request, or its
/// impersonation, would be allowed.
async fn may_read_store(api: &Api, request: &Request) -> bool {
    let Request { info, user, .. } = request;
    user.in_group(AUTHENTICATED)
        || Box::pin(api.authorizer.decide_async(user, &info.into())).await.allowed
        // This check is repeated for the request itself, so metrics count such an impersonation attempt twice.
        || matches!(Box::pin(impersonation::apply(&api.authorizer, &api.metrics.access, request)).await, Ok(Some(_)))
}

/// Returns whether the request must wait for the store. Non-resource requests need not, since metrics matter most while
/// the store is down. Nor need reads with `resourceVersion=0`, whose data is no newer than the cached permissions.
fn depends_on_store(api: &Api, Request { info, query, .. }: &Request) -> bool {
    let takes_any = matches!(&*info.verb, "get" | "list")
        && info.subresource.is_empty()
        && query.get("resourceVersion") == Some("0")
        && query.non_empty("continue").is_none()
        && api.aggregated.find(info).is_none();
    info.is_resource && !takes_any
}
