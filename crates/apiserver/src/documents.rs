//! What is served outside of resources: discovery, OpenAPI, version, health, metrics, OIDC discovery. The documents
//! that follow from the resource table are made once and served as bytes, with their hash as ETag.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use api::ApiError;
use api::table::{Resource, Table};
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};
use parking_lot::Mutex;
use schema::discovery::{self, Aggregated};
use schema::{Schemas, openapi};
use serde_json::{Value, json};

use crate::aggregation::{self, Form, Known, Versions};
use crate::busy::apart;
use crate::catalog::Catalog;
use crate::http::reply::{JSON, Payload, Reply};
use crate::http::request::Request;
use crate::state::Api;
use crate::z_pages;

const AGGREGATED_V2: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const AGGREGATED_V2_BETA1: &str = "application/json;g=apidiscovery.k8s.io;v=v2beta1;as=APIGroupDiscoveryList";
/// A document whose URL carries its hash never changes.
const IMMUTABLE: &str = "public, immutable, max-age=31536000";

#[derive(Clone, Debug)]
pub struct Document {
    bytes: Bytes,
    pub hash: String,
}

impl Document {
    pub fn new(bytes: Vec<u8>) -> Self {
        let hash = openapi::hash(&bytes);
        Self { bytes: bytes.into(), hash }
    }

    fn json(value: &Value) -> Self {
        Self::new(serde_json::to_vec(value).expect("a JSON value encodes"))
    }
}

/// Made on first use: a server at rest that nobody has asked holds none.
#[derive(Default)]
pub struct Documents {
    discovery: Mutex<Arc<Discovery>>,
    openapi_v2: Mutex<Arc<V2>>,
    /// By path below `/openapi/v3/`.
    openapi_v3: OnceLock<(Document, HashMap<String, Document>)>,
    made: Arc<Mutex<Made>>,
}

/// Holds for as long as the APIServices, and what is known of their servers, are these.
#[derive(Default)]
struct Discovery {
    versions: Arc<Versions>,
    others: Vec<Arc<Known>>,
    groups: OnceLock<Value>,
    /// In each of its versions: of `/apis`, and of `/api`.
    aggregated: [[OnceLock<Document>; 2]; 2],
}

#[derive(Default)]
struct V2 {
    /// What other API servers add.
    others: Vec<Arc<openapi::Foreign>>,
    json: OnceLock<Document>,
    protobuf: OnceLock<Document>,
}

/// The documents of group versions with the rows that each was made of: when a custom resource comes or goes, all others
/// stay as they are.
type Made = HashMap<String, (Vec<Arc<Resource>>, Document)>;

pub fn handle(api: &Arc<Api>, request: &Request) -> Result<Reply, ApiError> {
    let path = request.info.path.as_str();
    if !matches!(request.method, Method::GET | Method::HEAD) {
        return Ok(Reply::not_found());
    }
    if let Some(reply) = health(api, request, path) {
        return Ok(reply);
    }
    let trimmed = path.trim_end_matches('/');
    let parts: Vec<&str> = trimmed.trim_start_matches('/').split('/').collect();
    if parts[0] == "apis" {
        api.check_customs()?;
    }
    let catalog = api.catalog();
    let table = &catalog.table;
    Ok(match parts[..] {
        ["" | "index.html"] => Reply::ok(&index(api, &catalog)),
        ["version"] => Reply::ok(&version()),
        ["statusz"] => z_pages::statusz(api, request)?,
        ["flagz"] => z_pages::flagz(api, request)?,
        ["api"] => discover(api, &catalog, request, true),
        ["apis"] => discover(api, &catalog, request, false),
        ["api", "v1"] => found(discovery::resources(table, "", "v1")),
        ["apis", group] => found(discovery::group(catalog.documents.discovery(api).groups(table), group)),
        ["apis", group, version] => found(discovery::resources(table, group, version)),
        ["openapi", "v2"] => openapi_v2(api, &catalog, request),
        ["openapi", "v3"] => openapi_v3(api, &catalog, request),
        ["openapi", "v3", ..] => {
            let below = trimmed.trim_start_matches("/openapi/v3/");
            match catalog.documents.openapi_v3(&catalog).1.get(below) {
                Some(found) => document(request, found, request.query.filled("hash")),
                None => Reply::not_found(),
            }
        }
        ["debug", "api_priority_and_fairness", what] => {
            api.flow.dump(what).map_or_else(Reply::not_found, |text| Reply::text(StatusCode::OK, text))
        }
        [".well-known", "openid-configuration"] => Reply::ok(&openid(api)),
        ["openid", "v1", "jwks"] => Reply {
            content_type: HeaderValue::from_static("application/jwk-set+json"),
            ..Reply::ok(&api.tokens.jwks())
        },
        _ => Reply::not_found(),
    })
}

fn health(api: &Api, request: &Request, path: &str) -> Option<Reply> {
    let (code, content_type, body) =
        api.health.respond(path.trim_end_matches('/'), request.uri.query().unwrap_or_default())?;
    Some(Reply::new(code, content_type, Payload::Bytes(body.into())))
}

fn index(api: &Api, catalog: &Catalog) -> Value {
    let mut paths = vec![
        "/.well-known/openid-configuration".to_owned(),
        "/api".to_owned(),
        "/api/v1".to_owned(),
        "/apis".to_owned(),
    ];
    for group in catalog.documents.discovery(api).groups(&catalog.table)["groups"].as_array().into_iter().flatten() {
        let text = |value: &Value| format!("/apis/{}", value.as_str().unwrap_or_default());
        paths.push(text(&group["name"]));
        paths.extend(group["versions"].as_array().into_iter().flatten().map(|version| text(&version["groupVersion"])));
    }
    let other =
        ["/healthz", "/livez", "/metrics", "/openapi/v2", "/openapi/v3", "/openid/v1/jwks", "/readyz", "/version"];
    paths.extend(other.into_iter().chain(["/flagz", "/metrics/slis", "/statusz"]).map(str::to_owned));
    paths.sort();
    json!({"paths": paths})
}

fn version() -> Value {
    json!({
        "major": "1",
        "minor": "36",
        "emulationMajor": "1",
        "emulationMinor": "36",
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": "35",
        "gitVersion": daemon::VERSION,
        "gitCommit": "",
        "gitTreeState": "clean",
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", daemon::architecture()),
    })
}

/// `/api` and `/apis`, aggregated when the client takes that.
fn discover(api: &Api, catalog: &Catalog, request: &Request, legacy: bool) -> Reply {
    let known = catalog.documents.discovery(api);
    let accept: String = request.header("accept").split_whitespace().collect();
    let shapes = [("v=v2", Aggregated::V2, AGGREGATED_V2), ("v=v2beta1", Aggregated::V2Beta1, AGGREGATED_V2_BETA1)];
    for clause in accept.split(',') {
        let parts: Vec<&str> = clause.split(';').collect();
        if !(parts.contains(&"as=APIGroupDiscoveryList") && parts.contains(&"g=apidiscovery.k8s.io"))
            || parts[0] != JSON
        {
            continue;
        }
        if let Some(nth) = shapes.iter().position(|(version, ..)| parts.contains(version)) {
            let (_, shape, content_type) = &shapes[nth];
            let document = known.aggregated[nth][usize::from(legacy)].get_or_init(|| {
                let mut groups = discovery::aggregated(&catalog.table, legacy, *shape);
                if !legacy {
                    known.merge(&mut groups["items"], Form::Aggregated);
                }
                Document::json(&groups)
            });
            let mut reply = self::document(request, document, None);
            reply.content_type = HeaderValue::from_static(content_type);
            return reply.with(header::VARY, HeaderValue::from_static("Accept"));
        }
    }
    let reply = if legacy {
        let own = std::net::SocketAddr::new(api.config.advertise, api.config.bind.port());
        Reply::ok(&discovery::core_versions(&own.to_string()))
    } else {
        Reply::ok(known.groups(&catalog.table))
    };
    reply.with(header::VARY, HeaderValue::from_static("Accept"))
}

impl Discovery {
    fn merge(&self, groups: &mut Value, form: Form) {
        if let Some(groups) = groups.as_array_mut() {
            aggregation::merge(groups, form, &self.versions);
        }
    }

    fn groups(&self, table: &Table) -> &Value {
        self.groups.get_or_init(|| {
            let mut list = discovery::groups(table);
            self.merge(&mut list["groups"], Form::Plain);
            list
        })
    }
}

/// The index of the documents; most of the time this server's own is all there is.
fn openapi_v3(api: &Api, catalog: &Catalog, request: &Request) -> Reply {
    let (own, versions) = (&catalog.documents.openapi_v3(catalog).0, api.aggregated.versions());
    if versions.remotes().next().is_none() {
        return document(request, own, None);
    }
    let mut index = serde_json::from_slice(&own.bytes).expect("the index was made here, as JSON");
    aggregation::merge_index(&mut index, &versions);
    document(request, &Document::json(&index), None)
}

fn found(value: Option<Value>) -> Reply {
    value.map_or_else(Reply::not_found, |value| Reply::ok(&value))
}

/// kubectl asks for protobuf, under a name with `@` or, in newer versions, without.
fn openapi_v2(api: &Api, catalog: &Catalog, request: &Request) -> Reply {
    const PROTOBUF: &str = "application/com.github.proto-openapi.spec.v2.v1.0+protobuf";
    let accept = request.header("accept");
    let protobuf = accept.contains("proto-openapi.spec.v2@v1.0+protobuf")
        || accept.contains("proto-openapi.spec.v2.v1.0+protobuf");
    let others = api.aggregated.versions().remotes().filter_map(|remote| remote.known().openapi_v2.clone()).collect();
    let v2 = catalog.documents.openapi_v2(others);
    let make = if protobuf { openapi::v2_protobuf } else { openapi::v2 };
    let made = once(if protobuf { &v2.protobuf } else { &v2.json }, || {
        Document::new(make(Schemas::builtin(), &catalog.table, &v2.others))
    });
    let mut reply = document(request, made, None);
    if protobuf {
        reply.content_type = HeaderValue::from_static(PROTOBUF);
    }
    reply.with(header::VARY, HeaderValue::from_static("Accept"))
}

/// A document; 304 for a client that has it, 301 for one that names an older one.
pub fn document(request: &Request, document: &Document, hash: Option<&str>) -> Reply {
    if hash.is_some_and(|hash| hash != document.hash) {
        let current = format!("{}?hash={}", request.uri.path(), document.hash).parse().expect("a URI fits a header");
        return Reply::text(StatusCode::MOVED_PERMANENTLY, "").with(header::LOCATION, current);
    }
    let etag = HeaderValue::from_str(&format!("{:?}", document.hash)).expect("a hash is a valid header value");
    let mut reply = if request.headers.get(header::IF_NONE_MATCH) == Some(&etag) {
        Reply::new(StatusCode::NOT_MODIFIED, JSON, Payload::Bytes(Bytes::new()))
    } else {
        Reply::bytes(StatusCode::OK, document.bytes.clone())
    };
    if hash.is_some() {
        reply.headers.push((header::CACHE_CONTROL, HeaderValue::from_static(IMMUTABLE)));
    }
    reply.with(header::ETAG, etag)
}

fn openid(api: &Api) -> Value {
    let issuer = &api.tokens.issuers()[0];
    let here = || format!("https://{}/openid/v1/jwks", api.config.external);
    let jwks = api.config.accounts.jwks_uri.clone().unwrap_or_else(here);
    json!({
        "issuer": issuer,
        "jwks_uri": jwks,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": api.tokens.algorithms(),
    })
}

impl Documents {
    /// For a catalog that has most rows in common with this one's.
    pub fn successor(&self) -> Self {
        Self { made: self.made.clone(), ..Self::default() }
    }

    fn discovery(&self, api: &Api) -> Arc<Discovery> {
        let versions = api.aggregated.versions();
        let others: Vec<_> = versions.remotes().map(|remote| remote.known()).collect();
        let mut known = self.discovery.lock();
        if !Arc::ptr_eq(&known.versions, &versions) || !are_the_same(&known.others, &others) {
            *known = Arc::new(Discovery { versions, others, ..Discovery::default() });
        }
        known.clone()
    }

    fn openapi_v2(&self, others: Vec<Arc<openapi::Foreign>>) -> Arc<V2> {
        let mut known = self.openapi_v2.lock();
        if !are_the_same(&known.others, &others) {
            *known = Arc::new(V2 { others, ..V2::default() });
        }
        known.clone()
    }

    fn openapi_v3(&self, catalog: &Catalog) -> &(Document, HashMap<String, Document>) {
        once(&self.openapi_v3, || {
            let versions = catalog.table.group_versions();
            let all: Vec<(&str, &str, Document)> = versions
                .into_iter()
                .map(|(group, version)| (group, version, self.of(catalog, group, version)))
                .collect();
            let listed: Vec<(&str, &str, &str)> = all.iter().map(|(g, v, d)| (*g, *v, d.hash.as_str())).collect();
            let index = Document::new(openapi::v3_index(&listed));
            (index, all.into_iter().map(|(g, v, d)| (openapi::document_path(g, v), d)).collect())
        })
    }

    fn of(&self, catalog: &Catalog, group: &str, version: &str) -> Document {
        let rows: Vec<Arc<Resource>> = catalog.table.of(group, version).cloned().collect();
        let path = openapi::document_path(group, version);
        if let Some((before, document)) = self.made.lock().get(&path)
            && are_the_same(before, &rows)
        {
            return document.clone();
        }
        let document = Document::new(openapi::v3(Schemas::builtin(), &catalog.table, group, version));
        self.made.lock().insert(path, (rows, document.clone()));
        document
    }
}

fn are_the_same<T>(some: &[Arc<T>], others: &[Arc<T>]) -> bool {
    some.iter().map(Arc::as_ptr).eq(others.iter().map(Arc::as_ptr))
}

/// Making one takes long, and so does waiting for whoever makes it: other requests go on meanwhile.
fn once<T>(document: &OnceLock<T>, make: impl FnOnce() -> T) -> &T {
    document.get().unwrap_or_else(|| apart(|| document.get_or_init(make)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::extensions::Defined;

    #[test]
    fn a_custom_resource_has_only_its_own_document_made() {
        let schema = json!({"openAPIV3Schema": {"type": "object"}});
        let definition = json!({
            "metadata": {"name": "tides.sea.example.com"},
            "spec": {
                "group": "sea.example.com", "scope": "Namespaced", "names": {"plural": "tides", "kind": "Tide"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            },
        });
        let definition = serde_json::from_value(definition).expect("a definition");
        let defined = Defined::new(&definition).expect("it can be served");
        let before = Catalog::builtin();
        let (_, old) = before.documents.openapi_v3(&before);
        let after = before.with(&defined.served, &defined.unserved);
        let (_, new) = after.documents.openapi_v3(&after);
        assert_eq!(new.len(), old.len() + 1);
        for (path, document) in new {
            let made_anew = old.get(path).is_none_or(|old| old.bytes.as_ptr() != document.bytes.as_ptr());
            assert_eq!(made_anew, path == "apis/sea.example.com/v1", "{path}");
        }
    }
}
