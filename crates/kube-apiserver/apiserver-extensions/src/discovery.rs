//! Serves `/api` and `/apis`.

use std::net::SocketAddr;
use std::sync::Arc;

use apiserver_model::catalog::Catalog;
use apiserver_model::http::reply::{JSON, Reply};
use apiserver_request::request::Request;
use http::{HeaderValue, header};
use schema::discovery::{self, Aggregated};

use crate::aggregation::AGGREGATED_V2;
use crate::aggregation::discovery_cache::Scope;
use crate::{aggregation, etag};

/// Clients from 1.26 to 1.29 request this version of aggregated discovery, although upstream has removed it.
const AGGREGATED_V2_BETA1: &str = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";

/// Serves `/api` if `legacy` is set, otherwise `/apis`. Uses aggregated discovery if the client accepts it.
pub fn discover(
    aggregated: &aggregation::Aggregator,
    catalog: &Arc<Catalog>,
    advertised: SocketAddr,
    request: &Request,
    legacy: bool,
) -> Reply {
    let known = aggregated.discovery(catalog);
    let accept: String = request.header("accept").split_whitespace().collect();
    let shapes = [("v=v2", Aggregated::V2, AGGREGATED_V2), ("v=v2beta1", Aggregated::V2Beta1, AGGREGATED_V2_BETA1)];
    for clause in accept.split(',') {
        let parts: Vec<&str> = clause.split(';').collect();
        if !(parts.contains(&"as=APIGroupDiscoveryList") && parts.contains(&"g=apidiscovery.k8s.io"))
            || parts[0] != JSON
        {
            continue;
        }
        if let Some(&(_, version, content_type)) = shapes.iter().find(|(name, ..)| parts.contains(name)) {
            let groups = if parts.contains(&"profile=nopeer") { Scope::LocalGroups } else { Scope::AllGroups };
            let document = known.aggregated(&catalog.table, version, if legacy { Scope::Core } else { groups });
            let mut reply = etag::serve_document(request, document, None);
            reply.content_type = HeaderValue::from_static(content_type);
            return reply.with_header(header::VARY, HeaderValue::from_static("Accept"));
        }
    }
    let reply = if legacy {
        Reply::ok(&discovery::core_versions(&advertised.to_string()))
    } else {
        Reply::ok(known.groups(&catalog.table))
    };
    reply.with_header(header::VARY, HeaderValue::from_static("Accept"))
}
