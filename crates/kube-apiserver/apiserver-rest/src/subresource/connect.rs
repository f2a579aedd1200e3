//! `log`, `exec`, `attach`, `portforward` and `proxy`: resolves the target, then streams from the kubelet or the pod.

use std::sync::Arc;

use api::field::{Error, Path};
use api::table::Sub;
use api::{ApiError, ErrorList, meta};
use apiserver_admission::dynamic;
use apiserver_admission::operation::Operation;
use apiserver_model::authz::Attributes;
use apiserver_model::http::query::Query;
use apiserver_model::http::reply::{Payload, Reply, TEXT};
use apiserver_storage::cache::Entry;
use apiserver_storage::service_resolver;
use bytes::Bytes;
use http::{Method, StatusCode};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value, json};

use crate::call::{Call, RestContext};
use crate::proxy::{self, Destination, LinkRewriter, Security, address};
use crate::websocket;

const KUBELET_PORT: u16 = 10250;
/// Query parameters of a log that the kubelet knows under the same name.
const LOG_OPTIONS: [&str; 4] = ["sinceSeconds", "sinceTime", "tailLines", "limitBytes"];
const BOOLEAN_LOG_OPTIONS: [&str; 3] = ["follow", "previous", "timestamps"];

async fn find_pod(call: &Call<'_>) -> Result<Value, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    api.caches().wait_until_fresh().await?;
    let found = api.cached("pods").find(&kind.key(&info.namespace, &info.name))?;
    found.map(|entry| entry.value()).ok_or_else(|| ApiError::not_found(kind.row.group_resource(), &info.name))
}

fn container_names(pod: &Value, list: &str) -> Vec<String> {
    let containers = pod["spec"][list].as_array().into_iter().flatten();
    containers.filter_map(|c| c["name"].as_str()).map(str::to_owned).collect()
}

/// Returns the requested container, or the pod's only one.
fn select_container(pod: &Value, asked: Option<&str>) -> Result<String, ApiError> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    let (own, init, ephemeral) = (
        container_names(pod, "containers"),
        container_names(pod, "initContainers"),
        container_names(pod, "ephemeralContainers"),
    );
    if let Some(asked) = asked {
        if own.iter().chain(&init).chain(&ephemeral).any(|c| c == asked) {
            return Ok(asked.to_owned());
        }
        return Err(ApiError::bad_request(format!("container {asked} is not valid for pod {name}")));
    }
    match own.as_slice() {
        [one] => Ok(one.clone()),
        [] => Err(ApiError::bad_request(format!("a container name must be specified for pod {name}"))),
        _ => {
            let all = [&init[..], &own[..], &ephemeral[..]].concat().join(" ");
            Err(ApiError::bad_request(format!(
                "a container name must be specified for pod {name}, choose one of: [{all}]"
            )))
        }
    }
}

fn kubelet_destination(api: &dyn RestContext, node: &str) -> Result<Destination, ApiError> {
    let gr = api::status::GroupResource { group: "", resource: "nodes" };
    let entry: Arc<Entry> = api.cached("minions").get(node).ok_or_else(|| ApiError::not_found(gr, node))?;
    let node = entry.value();
    let addresses: Vec<&Value> = node["status"]["addresses"].as_array().into_iter().flatten().collect();
    let of_type = |wanted: &str| addresses.iter().find(|a| a["type"] == wanted).and_then(|a| a["address"].as_str());
    let host = api.rest_options().kubelet_address_types.iter().find_map(|t| of_type(t));
    let host = host.ok_or_else(|| {
        ApiError::internal(format!("no preferred addresses found; known addresses: []; node {}", entry.name()))
    })?;
    let port =
        node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().and_then(|p| u16::try_from(p).ok());
    Ok(Destination {
        host: host.to_owned(),
        port: port.filter(|p| *p != 0).unwrap_or(KUBELET_PORT),
        security: Security::Kubelet,
    })
}

fn node_of(pod: &Value) -> Option<&str> {
    pod["spec"]["nodeName"].as_str().filter(|n| !n.is_empty())
}

fn with_query(path: String, pairs: &[(&str, &str)]) -> String {
    if pairs.is_empty() {
        return path;
    }
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
    format!("{path}?{query}")
}

pub async fn log(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, request, .. } = *call;
    let (info, query) = (&request.info, &request.query);
    check_log_options(&info.name, query)?;
    let pod = find_pod(call).await?;
    let container = select_container(&pod, query.non_empty("container"))?;
    let Some(node) = node_of(&pod) else {
        return websocket::upgrade_log(
            request,
            Reply { code: StatusCode::NO_CONTENT, ..Reply::stream(TEXT, futures::stream::empty()) },
        );
    };
    let to = kubelet_destination(api, node)?;
    let switches = BOOLEAN_LOG_OPTIONS.into_iter().filter(|name| query.boolean(name)).map(|name| (name, "true"));
    let pairs: Vec<_> =
        switches.chain(LOG_OPTIONS.into_iter().filter_map(|name| Some((name, query.non_empty(name)?)))).collect();
    let path = with_query(format!("/containerLogs/{}/{}/{container}", info.namespace, info.name), &pairs);
    let response = proxy::get(api.backend(), &to, &path).await?;
    if !response.status().is_success() {
        return Err(proxy::kubelet_error(response).await);
    }
    let reply = proxy::to_reply(response);
    let Payload::Stream(body) = reply.payload else {
        return Err(ApiError::internal("the log response is not a stream"));
    };
    websocket::upgrade_log(request, Reply::new(StatusCode::OK, TEXT, Payload::Stream(body)))
}

fn check_log_options(pod: &str, query: &Query) -> Result<(), ApiError> {
    if let Some(time) = query.non_empty("sinceTime").filter(|time| meta::time(time).is_none()) {
        return Err(ApiError::bad_request(format!("parsing time {time:?}: not in RFC 3339 format")));
    }
    let mut errors = ErrorList::new();
    let mut at_least = |least: i64, name: &str, why: &str| {
        let low = query.integer(name)?.filter(|number| *number < least);
        low.into_iter().for_each(|number| errors.push(Error::invalid(&Path::new(name), number, why)));
        Ok::<_, ApiError>(())
    };
    at_least(0, "tailLines", "must be greater than or equal to 0")?;
    at_least(1, "limitBytes", "must be greater than 0")?;
    if query.non_empty("sinceSeconds").is_some() && query.non_empty("sinceTime").is_some() {
        let why = "at most one of `sinceTime` or `sinceSeconds` may be specified";
        errors.push(Error::forbidden(&Path::new("[]"), why));
    } else {
        at_least(1, "sinceSeconds", "must be greater than 0")?;
    }
    if query.get("stream").is_some() {
        errors.push(Error::forbidden(&Path::new("stream"), "may not be specified"));
    }
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid("", "PodLogOptions", pod, &errors)) }
}

pub async fn exec(call: &Call<'_>, sub: Sub) -> Result<Reply, ApiError> {
    let Call { api, request, .. } = *call;
    let (info, query) = (&request.info, &request.query);
    authorize_create(call)?;
    let mut asked = Map::new();
    asked.extend(["stdin", "stdout", "stderr", "tty"].map(|stream| (stream.to_owned(), query.boolean(stream).into())));
    asked.extend(query.non_empty("container").map(|name| ("container".to_owned(), name.into())));
    asked.insert("command".to_owned(), query.all("command").collect());
    admit(call, sub, asked).await?;
    let pod = find_pod(call).await?;
    let container = select_container(&pod, query.non_empty("container"))?;
    let node = assigned_node(&pod)?;
    // The kubelet uses different names for the streams. Only for attach, `stdout` and `stderr` default to on.
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    for (ours, theirs) in [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")] {
        if query.boolean(ours) {
            pairs.push((theirs, "1"));
        }
    }
    pairs.extend(query.all("command").map(|c| ("command", c)));
    if sub == Sub::Exec && query.all("command").next().is_none() {
        return Err(ApiError::bad_request("you must specify at least 1 command for the container"));
    }
    if !pairs.iter().any(|(k, _)| matches!(*k, "input" | "output" | "error")) {
        return Err(ApiError::bad_request("you must specify at least one of stdin, stdout, stderr"));
    }
    let verb = if sub == Sub::Exec { "exec" } else { "attach" };
    let path = with_query(format!("/{verb}/{}/{}/{container}", info.namespace, info.name), &pairs);
    proxy::tunnel(api.backend(), &kubelet_destination(api, node)?, &path, request).await
}

pub async fn port_forward(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, request, .. } = *call;
    let info = &request.info;
    authorize_create(call)?;
    let ports = request.query.all("ports").flat_map(|list| list.split(',')).map(str::parse);
    let ports: Vec<u16> =
        ports.collect::<Result<_, _>>().map_err(|e| ApiError::bad_request(format!("invalid ports: {e}")))?;
    admit(call, Sub::PortForward, Map::from_iter([("ports".to_owned(), ports.into())])).await?;
    let pod = find_pod(call).await?;
    let node = assigned_node(&pod)?;
    let pairs: Vec<(&str, &str)> = request.query.all("ports").map(|p| ("port", p)).collect();
    let path = with_query(format!("/portForward/{}/{}", info.namespace, info.name), &pairs);
    proxy::tunnel(api.backend(), &kubelet_destination(api, node)?, &path, request).await
}

fn assigned_node(pod: &Value) -> Result<&str, ApiError> {
    let name = pod["metadata"]["name"].as_str().unwrap_or_default();
    node_of(pod).ok_or_else(|| ApiError::bad_request(format!("pod {name} does not have a host assigned")))
}

/// Runs admission on the options of a stream. False, empty and null options are omitted, as in Go.
async fn admit(call: &Call<'_>, sub: Sub, asked: Map<String, Value>) -> Result<(), ApiError> {
    if call.request.query.get("dryRun").is_some() {
        return Err(ApiError::bad_request("dryRun is not supported"));
    }
    let (group, version, kind) = sub.kind(&call.kind.row);
    let api_version = if group.is_empty() { version.to_string() } else { format!("{group}/{version}") };
    let mut options = json!({"kind": kind, "apiVersion": api_version});
    let nothing = [json!(false), json!([]), json!("")];
    for (field, value) in asked.into_iter().filter(|(_, value)| !nothing.contains(value)) {
        options[field] = value;
    }
    dynamic::admit_transient(&call.transient(), Operation::Connect, options, false).await.map(drop)
}

/// Requires the verb `create`. A WebSocket is opened with GET, which must not grant what a POST would need `create`
/// for.
fn authorize_create(call: &Call<'_>) -> Result<(), ApiError> {
    let Call { api, request, .. } = *call;
    if request.info.verb == "create" {
        return Ok(());
    }
    let asked = Attributes { verb: "create".to_owned(), ..Attributes::from(&request.info) };
    api.authorizer().authorize(&request.user, &asked)
}

/// `[https:]name[:port]`, as proxied pods and services are named.
#[derive(Debug, PartialEq, Eq)]
struct ProxyTarget<'a> {
    https: bool,
    name: &'a str,
    port: &'a str,
}

fn parse_proxy_target(text: &str) -> Option<ProxyTarget<'_>> {
    match text.split(':').collect::<Vec<_>>()[..] {
        [name] => Some(ProxyTarget { https: false, name, port: "" }),
        [name, port] => Some(ProxyTarget { https: false, name, port }),
        [scheme @ ("" | "http" | "https"), name, port] => Some(ProxyTarget { https: scheme == "https", name, port }),
        _ => None,
    }
}

pub async fn proxy(call: &Call<'_>) -> Result<Reply, ApiError> {
    let Call { api, kind, request } = *call;
    let info = &request.info;
    let invalid = || ApiError::bad_request(format!("invalid {} request {:?}", kind.row.singular, info.name));
    let asked = parse_proxy_target(&info.name).filter(|asked| !asked.name.is_empty()).ok_or_else(invalid)?;
    let (shown, path) = clean_path(proxied_path(request.uri.path(), info.rest.len()));
    admit(call, Sub::Proxy, Map::from_iter([("path".to_owned(), shown.into())])).await?;
    api.caches().wait_until_fresh().await?;
    let to = match &*kind.row.plural {
        "nodes" => node_destination(api, &asked)?,
        "services" => service_destination(call, &asked)?,
        _ => pod_destination(call, &asked)?,
    };
    address::check_proxy_target(&to.host).await?;
    let path = request.uri.query().map_or_else(|| path.clone(), |query| format!("{path}?{query}"));
    if request.headers.contains_key(http::header::UPGRADE) {
        return proxy::tunnel(api.backend(), &to, &path, request).await;
    }
    let own = request.uri.path();
    if info.rest.is_empty() && !own.ends_with('/') && matches!(request.method, Method::GET | Method::HEAD) {
        // Relative links in the page resolve correctly only if its path ends with a slash.
        return redirect_with_slash(own, request.uri.query());
    }
    let body = request.take_body();
    let prefix = own[..own.len() - proxied_path(own, info.rest.len()).len()].trim_end_matches('/').to_owned();
    let place = LinkRewriter { prefix, hosts: [to.authority(), request.host().to_owned()] };
    let response = proxy::stream(api.backend(), &to, request.method.clone(), &path, request, body).await;
    Ok(proxy::reply_with_proxied_links(response.map_err(proxy::to_unavailable)?, place))
}

fn redirect_with_slash(path: &str, query: Option<&str>) -> Result<Reply, ApiError> {
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let location =
        format!("{path}/{query}").parse().map_err(|_| ApiError::bad_request("the path cannot be redirected"))?;
    let moved = Reply::new(StatusCode::MOVED_PERMANENTLY, "", Payload::Bytes(Bytes::new()));
    Ok(moved.with_header(http::header::LOCATION, location))
}

/// Returns the path after `proxy` as the client sent it, with its escapes and slashes. It has `segments` segments,
/// counting empty ones.
fn proxied_path(path: &str, segments: usize) -> &str {
    let whole = path.trim_end_matches('/');
    let from = whole.rmatch_indices('/').take(segments).last().map_or(whole.len(), |(at, _)| at);
    if path[from..].is_empty() { "/" } else { &path[from..] }
}

/// Removes empty segments, `.` and `..`, so that a rule about `/admin/` also covers `//admin/` and `/x/../admin/`.
/// Returns the path for admission and the one to forward. A path that was already clean keeps its escapes.
fn clean_path(written: &str) -> (String, String) {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    let decoded = percent_decode_str(written).decode_utf8_lossy();
    let mut segments = vec![""];
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => segments.truncate((segments.len() - 1).max(1)),
            _ => segments.push(segment),
        }
    }
    if decoded.ends_with('/') || segments.len() == 1 {
        segments.push("");
    }
    let clean = segments.join("/");
    let sent = if clean == decoded { written.to_owned() } else { utf8_percent_encode(&clean, ESCAPED).to_string() };
    (clean, sent)
}

fn node_destination(api: &dyn RestContext, asked: &ProxyTarget<'_>) -> Result<Destination, ApiError> {
    let kubelet = kubelet_destination(api, asked.name)?;
    match asked.port.parse::<u16>() {
        Ok(port) if port != kubelet.port => {
            let security = if asked.https { Security::Unverified } else { Security::Plain };
            Ok(Destination { port, security, ..kubelet })
        }
        _ => Ok(kubelet),
    }
}

fn pod_destination(call: &Call<'_>, asked: &ProxyTarget<'_>) -> Result<Destination, ApiError> {
    let key = call.kind.key(&call.request.info.namespace, asked.name);
    let gr = call.kind.row.group_resource();
    let pod = call.api.cached("pods").get(&key).ok_or_else(|| ApiError::not_found(gr, asked.name))?.value();
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    let mut ports = containers.flat_map(|c| c["ports"].as_array().into_iter().flatten());
    let port = match asked.port {
        "" => ports.next().and_then(|p| p["containerPort"].as_u64()).unwrap_or(80),
        text => match text.parse() {
            Ok(port) => port,
            Err(_) => ports.find(|p| p["name"] == text).and_then(|p| p["containerPort"].as_u64()).unwrap_or(0),
        },
    };
    let host = pod["status"]["podIP"].as_str().unwrap_or_default();
    if host.is_empty() {
        return Err(ApiError::bad_request("address not allowed"));
    }
    destination(host, port, asked.https)
}

fn service_destination(call: &Call<'_>, asked: &ProxyTarget<'_>) -> Result<Destination, ApiError> {
    let ready = service_resolver::ready(call.api, &call.request.info.namespace, asked.name, asked.port)?;
    let info = &call.request.info;
    let is_pod = |host: &str| address::is_pod_ip(call.api, &info.namespace, host);
    let none =
        || ApiError::new(503, "ServiceUnavailable", format!("no endpoints available for service {:?}", info.name));
    let (host, port) = service_resolver::random_endpoint(ready, is_pod).ok_or_else(none)?;
    destination(&host, port, asked.https)
}

fn destination(host: &str, port: u64, https: bool) -> Result<Destination, ApiError> {
    let port = u16::try_from(port).ok().filter(|p| *p > 0).ok_or_else(|| ApiError::bad_request("invalid port"))?;
    let security = if https { Security::Unverified } else { Security::Plain };
    Ok(Destination { host: host.to_owned(), port, security })
}

#[cfg(test)]
mod tests {
    use apiserver_model::http::{info, query};

    use super::*;

    #[test]
    fn the_proxied_path_keeps_its_escapes() {
        let check = |behind: &str, expected: &str| {
            let path = format!("/api/v1/nodes/n/proxy{behind}");
            let segments = info::RequestInfo::parse(&Method::GET, &path, &query::Query::parse("")).rest.len();
            assert_eq!(proxied_path(&path, segments), expected, "{path}");
        };
        check("", "/");
        check("/", "/");
        check("/logs/", "/logs/");
        check("/a%2Fb/proxy//c/", "/a%2Fb/proxy//c/");
        check("//x", "//x");
    }

    #[test]
    fn admission_sees_the_path_that_is_sent() {
        for (written, shown, sent) in [
            ("/", "/", "/"),
            ("/a%2Fb/c:d", "/a/b/c:d", "/a%2Fb/c:d"),
            ("//admin//", "/admin/", "/admin/"),
            ("/x/%2e%2e/./admin/a%3F", "/admin/a?", "/admin/a%3F"),
            ("/admin/../..", "/", "/"),
        ] {
            assert_eq!(clean_path(written), (shown.to_owned(), sent.to_owned()));
        }
    }

    #[test]
    fn which_container() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}, {"name": "b"}],
            "initContainers": [{"name": "i"}]}});
        let check = |pod: &Value, asked: Option<&str>, expected: Result<&str, &str>| {
            let got = select_container(pod, asked).map_err(|e| e.to_string());
            assert_eq!(got, expected.map(str::to_owned).map_err(str::to_owned));
        };
        check(&pod, Some("i"), Ok("i"));
        check(&pod, Some("x"), Err("container x is not valid for pod p"));
        let choose = "a container name must be specified for pod p, choose one of: [i a b]";
        check(&pod, None, Err(choose));
        check(&json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a"}]}}), None, Ok("a"));
    }

    #[test]
    fn proxied_names() {
        assert_eq!(parse_proxy_target("web"), Some(ProxyTarget { https: false, name: "web", port: "" }));
        assert_eq!(parse_proxy_target("web:80"), Some(ProxyTarget { https: false, name: "web", port: "80" }));
        assert_eq!(parse_proxy_target("https:web:"), Some(ProxyTarget { https: true, name: "web", port: "" }));
        assert_eq!(parse_proxy_target("ftp:web:1"), None);
    }
}
