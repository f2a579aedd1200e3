//! Delays the response to a CRD update until this server uses the new spec. Otherwise a custom resource that the client
//! sends next could be pruned and validated by the old schema.

use std::time::Duration;

use apiserver_extensions::crd::PATH;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::reply::Reply;
use apiserver_rest::write::crd::{GROUP, PLURAL};
use apiserver_storage::listers::Listers as _;
use http::StatusCode;

use crate::state::Api;

/// Reloading many custom resources can take longer. The update has succeeded either way.
const MAX_WAIT: Duration = Duration::from_secs(2);

/// Returns whether a request has updated a CRD or marked it for deletion.
pub fn is_update(info: &RequestInfo, reply: &Reply) -> bool {
    info.resource == PLURAL
        && info.group == GROUP
        && info.subresource.is_empty()
        && matches!(&*info.verb, "update" | "patch" | "delete")
        && reply.code == StatusCode::OK
}

/// Waits until the catalog reflects all CRDs that this server has written.
pub async fn wait_for_catalog(api: &Api) {
    let served = async {
        let cache = api.cached(PATH);
        if api.caches.wait_for_own_writes(cache).await.is_ok() {
            let wanted = cache.revision();
            drop(api.crds_served.subscribe().wait_for(|served| *served >= wanted).await);
        }
    };
    if tokio::time::timeout(MAX_WAIT, served).await.is_err() {
        tracing::debug!("responding to a CRD update before its spec is served");
    }
}
