//! The input of a request handler.

use std::sync::Arc;
use std::time::Duration;

use api::ApiError;
use apiserver_admission::dynamic::TransientRequest;
use apiserver_auth::authn::Authenticator;
use apiserver_auth::authn::service_account::{self, Tokens};
use apiserver_model::catalog::Kind;
use apiserver_model::http::reply::Reply;
use apiserver_request::request::Request;
use apiserver_storage::listers::Listers;
use apiserver_storage::objects::Storage;
use daemon::CancellationToken;

use crate::proxy::Backend;
use crate::write::WriteContext;

/// Provides what request handlers need in addition to the write path.
pub trait RestContext: WriteContext {
    fn rest_options(&self) -> RestOptions<'_>;

    /// Returns the authenticator that answers TokenReviews.
    fn authenticator(&self) -> &Authenticator;

    fn tokens(&self) -> &Tokens;

    /// Returns the client for kubelets, pods and Services.
    fn backend(&self) -> &Backend;

    /// Returns the token that ends watches when the server drains.
    fn stop(&self) -> &CancellationToken;

    /// Returns an owned handle for a watch, which outlives its handler.
    fn shared_storage(&self) -> Arc<dyn Storage>;
}

/// The flags that request handlers read.
pub struct RestOptions<'a> {
    pub request_timeout: Duration,
    /// The value of `--min-request-timeout`.
    pub min_watch_timeout: Duration,
    pub kubelet_address_types: &'a [String],
    /// Whether `limit` applies to lists with `resourceVersion=0`. Upstream's watch cache ignores it.
    pub paginates_version_zero: bool,
    /// The flags that limit the lifetime of ServiceAccount tokens.
    pub accounts: &'a service_account::Flags,
}

/// A resource request, with the kind that its path names.
pub struct Call<'a> {
    pub api: &'a dyn RestContext,
    pub kind: &'a Arc<Kind>,
    pub request: &'a Request,
}

impl<'a> Call<'a> {
    /// Describes this call to admission, for an object that is not stored.
    pub(crate) fn transient(&self) -> TransientRequest<'a> {
        TransientRequest { api: self.api, kind: self.kind, request: self.request }
    }
}

/// Returns the 404 for an unknown resource. Under a built-in group, it is a Status.
pub(crate) fn no_route(api: &dyn Listers, request: &Request) -> Result<Reply, ApiError> {
    let (group, catalog) = (&request.info.group, api.catalog());
    let is_built_in = group.is_empty() || catalog.table.rows().iter().any(|r| r.custom.is_none() && r.group == *group);
    if is_built_in { Err(ApiError::no_such_path()) } else { Ok(Reply::not_found()) }
}
