//! The audit events of one request. The last one is written on drop at the latest, so a request is recorded even if its
//! client disconnects or its handler panics.

use std::net::IpAddr;
use std::sync::Arc;

use api::ApiError;
use apiserver_model::authz::Decision;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::parts::ChunkedBody;
use apiserver_model::http::reply::{Payload, Reply};
use apiserver_model::http::{body, yaml};
use apiserver_model::user::{AUTHENTICATED, User, user_info};
use bytes::Bytes;
use jiff::Timestamp;
use schema::Schemas;
use serde_json::{Value, json};

use super::policy::{AuditScope, Level, Stage};
use super::{Auditor, DeliveryReceipt, status};

/// A larger response is omitted, and the event says so.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// The limit in characters on strings that a client controls, so that it cannot flood the log and rotate older events
/// away.
pub(super) const MAX_TEXT_CHARS: usize = 512;
/// Upstream's limit on the user agent, in characters.
const MAX_USER_AGENT: usize = 1024;
/// Limits on the annotations from webhooks and policies: their number, and the characters of each.
const MAX_ANNOTATIONS: usize = 256;
const MAX_ANNOTATION_CHARS: usize = 32 << 10;

/// The parts of a request that every audit event records.
pub(crate) struct RequestHead<'a> {
    pub info: &'a RequestInfo,
    pub uri: &'a http::Uri,
    pub audit_id: &'a http::HeaderValue,
    pub peer: IpAddr,
    pub forwarded_for: &'a str,
    pub real_ip: &'a str,
    pub user_agent: &'a str,
    pub now: Timestamp,
}

pub struct AuditContext {
    auditor: Arc<Auditor>,
    scope: AuditScope,
    event: Value,
    /// Whether the bodies are API objects. Other bodies are not recorded.
    has_objects: bool,
    /// The user has authenticated, so long error messages are recorded.
    is_authenticated: bool,
    /// Authentication failed. As in upstream, such a request has one event, of the stage `ResponseStarted`.
    is_unauthenticated: bool,
    is_complete: bool,
}

fn now() -> String {
    format!("{:.6}", Timestamp::now())
}

fn truncate(text: &str) -> String {
    text.chars().take(MAX_TEXT_CHARS).collect()
}

fn user_agent(header: &str) -> String {
    match header.char_indices().nth(MAX_USER_AGENT) {
        Some((end, _)) => format!("{}...TRUNCATED", &header[..end]),
        None => header.to_owned(),
    }
}

/// Returns the source IPs. Only the last is reliable; the others come from headers that the client or a proxy sets.
fn source_ips(forwarded: &str, real: &str, peer: IpAddr) -> Vec<IpAddr> {
    let mut all: Vec<IpAddr> = forwarded.split(',').filter_map(|hop| hop.trim().parse().ok()).take(16).collect();
    let real = real.parse::<IpAddr>().ok().filter(|real| !all.contains(real));
    all.extend(real);
    if all.last() != Some(&peer) {
        all.push(peer);
    }
    all
}

impl AuditContext {
    /// Starts auditing a request, unless the policy excludes it.
    pub(crate) fn open(
        auditor: &Arc<Auditor>,
        request: &RequestHead<'_>,
        user: Option<&User>,
    ) -> Option<(Self, DeliveryReceipt)> {
        let (info, nobody) = (request.info, User::default());
        let scope = auditor.policy.scope(user.unwrap_or(&nobody), info)?;
        let sources = source_ips(request.forwarded_for, request.real_ip, request.peer);
        // The URI contains the command of an `exec`, which must be recorded in full.
        let (uri, is_authenticated) = (
            request.uri.path_and_query().map_or("", |uri| uri.as_str()),
            user.is_some_and(|user| user.in_group(AUTHENTICATED)),
        );
        let mut event = json!({
            "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": scope.level,
            "auditID": String::from_utf8_lossy(request.audit_id.as_bytes()),
            "requestURI": if is_authenticated { uri.to_owned() } else { truncate(uri) }, "verb": truncate(&info.verb),
            "user": user.map_or_else(|| json!({}), user_info), "sourceIPs": sources,
            "userAgent": user_agent(request.user_agent),
            "requestReceivedTimestamp": format!("{:.6}", request.now),
        });
        let parts = [
            ("resource", &info.resource),
            ("namespace", &info.namespace),
            ("name", &info.name),
            ("apiGroup", &info.group),
            ("apiVersion", &info.version),
            ("subresource", &info.subresource),
        ];
        for (key, value) in parts.into_iter().filter(|(_, value)| info.is_resource && !value.is_empty()) {
            event["objectRef"][key] = truncate(value).into();
        }
        let has_objects = info.is_resource && !info.is_long_running();
        let mut audit_context = Self {
            auditor: auditor.clone(),
            scope,
            event,
            has_objects,
            is_authenticated,
            is_unauthenticated: user.is_none(),
            is_complete: false,
        };
        let receipt = if audit_context.is_unauthenticated {
            DeliveryReceipt::default()
        } else {
            audit_context.write(Stage::RequestReceived)
        };
        Some((audit_context, receipt))
    }

    /// Records impersonation. `constraint` is the constrained impersonation mode that allowed it, if any.
    pub fn record_impersonation(&mut self, user: &User, constraint: Option<&str>) {
        self.event["impersonatedUser"] = user_info(user);
        if let Some(mode) = constraint {
            self.event["authenticationMetadata"] = json!({"impersonationConstraint": format!("impersonate:{mode}")});
        }
    }

    pub fn record_decision(&mut self, decision: &Decision) {
        let annotations = &mut self.event["annotations"];
        annotations["authorization.k8s.io/decision"] = if decision.allowed { "allow" } else { "forbid" }.into();
        annotations["authorization.k8s.io/reason"] = decision.reason.as_str().into();
    }

    /// Adds an annotation from admission. A retry of the write overwrites it.
    pub fn annotate(&mut self, key: String, value: String) {
        let annotations = &mut self.event["annotations"];
        // A webhook can have any name, so its annotation keys may collide with those of the authorizer.
        if annotations.as_object().is_none_or(|all| all.len() < MAX_ANNOTATIONS)
            && !key.starts_with("authorization.k8s.io/")
        {
            annotations[truncate(&key)] = value.chars().take(MAX_ANNOTATION_CHARS).collect::<String>().into();
        }
    }

    /// Returns whether the audit level allows recording parts of the request object.
    pub fn records_request_body(&self) -> bool {
        self.scope.level >= Level::Request
    }

    fn needs_name(&self) -> bool {
        self.event["verb"] == "create" && self.event["objectRef"]["name"].is_null()
    }

    /// Records a request body that is not an object, or was not decoded as one. A body that cannot be parsed here is
    /// recorded as text, because the server may still accept it, for example with an out-of-range number in an unknown
    /// field.
    pub fn record_raw_body(&mut self, media_type: &str, body: &Bytes) {
        if self.has_objects && (self.needs_name() || self.records_request_body()) && !body.is_empty() {
            let object = parse_body(&media_type.to_ascii_lowercase(), body);
            self.record_request(&object.unwrap_or_else(|| json!({"raw": String::from_utf8_lossy(body)})));
        }
    }

    /// Records the decoded object of a create or update, and completes `objectRef` from its metadata.
    pub fn record_decoded_object(&mut self, object: &Value) {
        for field in ["namespace", "uid", "resourceVersion"] {
            let value = object["metadata"][field].as_str().unwrap_or_default();
            if self.has_objects && !value.is_empty() && self.event["objectRef"][field].is_null() {
                self.event["objectRef"][field] = truncate(value).into();
            }
        }
        self.record_request(object);
    }

    fn record_request(&mut self, object: &Value) {
        if let Some(name) = object["metadata"]["name"].as_str().filter(|_| self.has_objects && self.needs_name()) {
            self.event["objectRef"]["name"] = truncate(name).into();
        }
        if self.has_objects && self.records_request_body() {
            self.event["requestObject"] = self.omit_managed_fields(object.clone());
        }
    }

    fn record_error(&mut self, error: &ApiError) {
        let resource = &self.event["objectRef"]["resource"];
        let has_credentials = resource == "secrets" || resource == "tokenreviews";
        let may_quote = self.records_request_body() || !has_credentials;
        let mut status = status::error_status(
            error,
            may_quote,
            if self.is_authenticated { MAX_ANNOTATION_CHARS } else { MAX_TEXT_CHARS },
        );
        self.event["responseStatus"] = status.clone();
        if self.scope.level == Level::RequestResponse {
            (status["kind"], status["apiVersion"]) = ("Status".into(), "v1".into());
            self.event["responseObject"] = status;
        }
    }

    /// Records the status of the response, and its object at level `RequestResponse`.
    pub fn record_response(&mut self, result: &mut Result<Reply, ApiError>) {
        let reply = match result {
            Ok(reply) => reply,
            Err(error) => return self.record_error(error),
        };
        self.event["responseStatus"] = status::success_status(reply, self.event["verb"].as_str().unwrap_or_default());
        if self.has_objects && self.scope.level == Level::RequestResponse {
            let content_type = reply.content_type.to_str().unwrap_or_default();
            match buffer_response(&mut reply.payload).and_then(|body| parse_body(content_type, &body)) {
                Some(object) => self.event["responseObject"] = self.omit_managed_fields(object),
                None => self.event["annotations"]["audit.k8s.io/truncated"] = "true".into(),
            }
        }
    }

    /// Writes the `ResponseStarted` event of a watch or a stream.
    pub fn write_response_started(&mut self) -> DeliveryReceipt {
        self.write(Stage::ResponseStarted)
    }

    pub fn write_response_complete(mut self) -> DeliveryReceipt {
        self.is_complete = true;
        self.write(if self.is_unauthenticated { Stage::ResponseStarted } else { Stage::ResponseComplete })
    }

    fn omit_managed_fields(&self, mut object: Value) -> Value {
        if self.scope.omits_managed_fields {
            let forget = |of: &mut Value| {
                drop(of.get_mut("metadata").and_then(Value::as_object_mut).map(|all| all.remove("managedFields")))
            };
            forget(&mut object);
            object.get_mut("items").and_then(Value::as_array_mut).into_iter().flatten().for_each(forget);
            let rows = object.get_mut("rows").and_then(Value::as_array_mut).into_iter().flatten();
            rows.filter_map(|row| row.get_mut("object")).for_each(forget);
        }
        object
    }

    fn write(&mut self, stage: Stage) -> DeliveryReceipt {
        if self.scope.omitted.contains(&stage) {
            return DeliveryReceipt::default();
        }
        self.event["stage"] = json!(stage);
        self.event["stageTimestamp"] = now().into();
        self.auditor.record(&self.event)
    }
}

impl Drop for AuditContext {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        if self.event["responseStatus"].is_null() {
            let message = "the request ended without a response; it may have taken effect";
            self.event["responseStatus"] =
                json!({"metadata": {}, "status": "Failure", "message": message, "code": 500});
        }
        self.write(if std::thread::panicking() { Stage::Panic } else { Stage::ResponseComplete });
    }
}

fn parse_body(content_type: &str, body: &Bytes) -> Option<Value> {
    if content_type.starts_with(protobuf::MEDIA_TYPE) {
        from_protobuf(body)
    } else if content_type.contains("yaml") {
        yaml::read(body).ok().map(|(object, _)| object)
    } else {
        serde_json::from_slice(&body::replace_invalid_utf8(body.clone())).ok()
    }
}

/// A protobuf list, declared here because list kinds have no schemas of their own.
#[derive(prost::Message)]
struct List {
    #[prost(bytes, repeated, tag = 2)]
    items: Vec<Vec<u8>>,
}

fn from_protobuf(body: &[u8]) -> Option<Value> {
    let unknown = protobuf::envelope(body).ok()?;
    let (group, version) = unknown.api_version.split_once('/').unwrap_or(("", unknown.api_version));
    let mut object = match unknown.kind.strip_suffix("List") {
        Some(kind) => {
            let list: List = prost::Message::decode(unknown.raw).ok()?;
            let item = |raw: &Vec<u8>| protobuf::decode(raw, Schemas::builtin().kind(group, version, kind)?).ok();
            [("items".to_owned(), list.items.iter().map(item).collect::<Option<_>>()?)].into_iter().collect()
        }
        None => protobuf::decode(unknown.raw, Schemas::builtin().kind(group, version, unknown.kind)?).ok()?,
    };
    object.extend([("kind".to_owned(), unknown.kind.into()), ("apiVersion".to_owned(), unknown.api_version.into())]);
    Some(Value::Object(object))
}

/// Buffers and returns the whole response, unless it is too long. The client receives it either way.
fn buffer_response(payload: &mut Payload) -> Option<Bytes> {
    if let Payload::Parts(_) = payload {
        let Payload::Parts(mut rest) = std::mem::replace(payload, Payload::Bytes(Bytes::new())) else { return None };
        let mut begin = Vec::new();
        while let Some(piece) = rest.next() {
            begin.extend_from_slice(&piece);
            if begin.len() > MAX_RESPONSE_BYTES {
                *payload = ChunkedBody::unsized_payload(std::iter::once(begin.into()).chain(rest));
                return None;
            }
        }
        *payload = Payload::Bytes(begin.into());
    }
    if let Payload::Bytes(bytes) = payload { Some(bytes.clone()) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_user_agent_is_marked_as_truncated() {
        let longest = "é".repeat(MAX_USER_AGENT);
        assert_eq!(user_agent(&longest), longest);
        assert_eq!(user_agent(&format!("{longest}x")), format!("{longest}...TRUNCATED"));
    }

    #[test]
    fn sources_end_with_the_peer() {
        let of = |forwarded, real| json!(source_ips(forwarded, real, [1, 1, 1, 1].into()));
        assert_eq!(of("::2", "::3"), json!(["::2", "::3", "1.1.1.1"]));
        assert_eq!(of("::2, 1.1.1.1", "::2"), json!(["::2", "1.1.1.1"]));
    }
}
