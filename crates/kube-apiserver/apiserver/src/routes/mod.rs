//! Routes non-resource paths: discovery, OpenAPI, version, health, metrics and OIDC discovery.

mod resource_list;
mod z_pages;

use std::sync::Arc;

use api::ApiError;
use apiserver_extensions::discovery::discover;
use apiserver_extensions::openapi::{openapi_v2, openapi_v3, openapi_v3_document};
use apiserver_model::catalog::Catalog;
use apiserver_model::http::reply::{Payload, Reply};
use apiserver_request::request::Request;
use apiserver_rest::bootstrap::control_plane::ControlPlaneContext as _;
use apiserver_storage::listers::Listers as _;
use features::Version;
use http::{HeaderValue, Method, StatusCode, header};
use schema::discovery;
use serde_json::{Value, json};

use crate::state::Api;

const CACHE_FOR_AN_HOUR: &str = "public, max-age=3600";

pub fn handle(api: &Api, request: &Request) -> Result<Reply, ApiError> {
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
        api.check_crds_loaded()?;
    }
    let catalog = api.catalog();
    let table = &catalog.table;
    let resources = |group: &str, version: &str| match discovery::resources(table, group, version) {
        Some(list) => Reply::ok(&resource_list::in_upstream_field_order(&list)),
        None => ok_or_not_found(None),
    };
    Ok(match parts[..] {
        ["" | "index.html"] => Reply::ok(&root_paths(api, &catalog)),
        ["version"] => Reply::ok(&version(catalog.features.version())),
        ["statusz"] => z_pages::statusz(api, request)?,
        ["flagz"] => z_pages::flagz(api, request)?,
        ["api"] => discover(&api.aggregated, &catalog, api.advertised(), request, true),
        ["apis"] => discover(&api.aggregated, &catalog, api.advertised(), request, false),
        ["api", "v1"] => resources("", "v1"),
        ["apis", group] => ok_or_not_found(discovery::group(api.aggregated.discovery(&catalog).groups(table), group)),
        ["apis", group, version] => resources(group, version),
        ["openapi", "v2"] => openapi_v2(&api.aggregated, &catalog, request),
        ["openapi", "v3"] => openapi_v3(&api.aggregated, &catalog, request),
        ["openapi", "v3", ..] => openapi_v3_document(&catalog, request, trimmed.trim_start_matches("/openapi/v3/")),
        ["debug", "api_priority_and_fairness", what] => {
            api.flow.dump(what).map_or_else(Reply::not_found, |text| Reply::text(StatusCode::OK, text))
        }
        [".well-known", "openid-configuration"] => {
            Reply::ok(&openid(api)).with_header(header::CACHE_CONTROL, HeaderValue::from_static(CACHE_FOR_AN_HOUR))
        }
        ["openid", "v1", "jwks"] => Reply {
            content_type: HeaderValue::from_static("application/jwk-set+json"),
            ..Reply::ok(&api.tokens.jwks())
                .with_header(header::CACHE_CONTROL, HeaderValue::from_static(CACHE_FOR_AN_HOUR))
        },
        _ => Reply::not_found(),
    })
}

fn health(api: &Api, request: &Request, path: &str) -> Option<Reply> {
    let answer = api.health.respond(path.trim_end_matches('/'), request.uri.query().unwrap_or_default())?;
    let (code, content_type, body) = daemon::exposition::negotiate(&request.headers, answer);
    Some(Reply::new(code, content_type, Payload::Bytes(body.into())))
}

fn root_paths(api: &Api, catalog: &Arc<Catalog>) -> Value {
    let mut paths = vec![
        "/.well-known/openid-configuration".to_owned(),
        "/api".to_owned(),
        "/api/v1".to_owned(),
        "/apis".to_owned(),
    ];
    for group in api.aggregated.discovery(catalog).groups(&catalog.table)["groups"].as_array().into_iter().flatten() {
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

fn version(emulated: Version) -> Value {
    let commit = daemon::build_info::commit().unwrap_or_default();
    json!({
        "major": "1",
        "minor": emulated.minor().to_string(),
        "emulationMajor": "1",
        "emulationMinor": emulated.minor().to_string(),
        "minCompatibilityMajor": "1",
        "minCompatibilityMinor": (emulated.minor() - 1).to_string(),
        "gitVersion": emulated.git_version(),
        "gitCommit": commit.trim_end_matches("-dirty"),
        "gitTreeState": if commit.ends_with("-dirty") { "dirty" } else { "clean" },
        "buildDate": "1970-01-01T00:00:00Z",
        "goVersion": "none",
        "compiler": "rustc",
        "platform": format!("linux/{}", daemon::architecture()),
    })
}

fn ok_or_not_found(value: Option<Value>) -> Reply {
    value.map_or_else(Reply::not_found, |value| Reply::ok(&value))
}

fn openid(api: &Api) -> Value {
    let issuer = &api.tokens.issuers()[0];
    let here = || format!("https://{}/openid/v1/jwks", api.config.external);
    let jwks = api.config.flags.accounts.jwks_uri.clone().unwrap_or_else(here);
    json!({
        "issuer": issuer,
        "jwks_uri": jwks,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": api.tokens.algorithms(),
    })
}
