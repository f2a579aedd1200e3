//! Routes a subresource request by its `Sub` in the resource table, never by the kind.

pub mod binding;
mod connect;
mod ephemeral_containers;
mod eviction;
mod finalize;
mod partial_update;
pub mod scale;
mod status;
mod token;

use api::ApiError;
use api::table::Sub;
use apiserver_model::http::reply::Reply;

use crate::call::{Call, no_route};

pub async fn handle(call: &Call<'_>) -> Result<Reply, ApiError> {
    let info = &call.request.info;
    let Some(sub) = call.kind.row.subresource(&info.subresource) else {
        if call.kind.custom.is_some() {
            return Err(ApiError::not_found(call.kind.row.group_resource(), &info.name));
        }
        return no_route(call.api, call.request);
    };
    let streams = matches!(sub, Sub::Exec | Sub::Attach | Sub::PortForward | Sub::Proxy);
    if !streams && !info.rest.is_empty() {
        return no_route(call.api, call.request);
    }
    let is_proxied = sub == Sub::Proxy && (!info.verb.is_empty() || call.request.method == http::Method::OPTIONS);
    if !(sub.verbs().contains(&info.verb.as_str()) || is_proxied || sub == Sub::Status && info.verb == "get") {
        return Err(ApiError::method_not_allowed());
    }
    if sub == Sub::Scale && info.verb == "get" {
        crate::verbs::read::reject_export(&call.request.query)?;
    }
    match sub {
        Sub::Status | Sub::Approval => Box::pin(status::handle(call)).await,
        Sub::Scale => Box::pin(scale::handle(call)).await,
        Sub::Binding => Box::pin(binding::handle(call)).await,
        Sub::Eviction => Box::pin(eviction::handle(call)).await,
        Sub::EphemeralContainers => Box::pin(ephemeral_containers::handle(call)).await,
        Sub::Resize => Box::pin(status::resize(call)).await,
        Sub::Finalize => Box::pin(finalize::handle(call)).await,
        Sub::Token => Box::pin(token::handle(call)).await,
        Sub::Log => Box::pin(connect::log(call)).await,
        Sub::Exec | Sub::Attach => Box::pin(connect::exec(call, sub)).await,
        Sub::PortForward => Box::pin(connect::port_forward(call)).await,
        Sub::Proxy => Box::pin(connect::proxy(call)).await,
    }
}
