//! gRPC metrics, as grpc-go's middleware reports them. Started and handled calls are counted separately, so their
//! difference is the number in flight.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use ahash::HashMap;
use futures::Stream;
use http::{HeaderMap, HeaderValue};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tonic::{Code, Status};

use super::Gauges;

/// All methods of all services, so that their series exist before the first call.
const METHODS: [(&str, &[&str]); 8] = [
    ("etcdserverpb.KV", &["Range", "Put", "DeleteRange", "Txn", "Compact"]),
    ("etcdserverpb.Watch", &["Watch"]),
    ("etcdserverpb.Lease", &["LeaseGrant", "LeaseRevoke", "LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"]),
    ("etcdserverpb.Cluster", &["MemberAdd", "MemberRemove", "MemberUpdate", "MemberList", "MemberPromote"]),
    (
        "etcdserverpb.Maintenance",
        &["Alarm", "Status", "Defragment", "Hash", "HashKV", "Snapshot", "MoveLeader", "Downgrade"],
    ),
    (
        "etcdserverpb.Auth",
        &[
            "AuthEnable",
            "AuthDisable",
            "AuthStatus",
            "Authenticate",
            "UserAdd",
            "UserGet",
            "UserList",
            "UserDelete",
            "UserChangePassword",
            "UserGrantRole",
            "UserRevokeRole",
            "RoleAdd",
            "RoleGet",
            "RoleList",
            "RoleDelete",
            "RoleGrantPermission",
            "RoleRevokePermission",
        ],
    ),
    ("v3electionpb.Election", &["Campaign", "Proclaim", "Leader", "Observe", "Resign"]),
    ("v3lockpb.Lock", &["Lock", "Unlock"]),
];

/// The `client_api_version` label of clients that send no version.
const UNKNOWN: &str = "unknown";
const MAX_VERSION_BYTES: usize = 16;

/// Returns the `grpc_type` label of a method.
fn kind(method: &str) -> &'static str {
    match method {
        "Watch" | "LeaseKeepAlive" => "bidi_stream",
        "Snapshot" | "Observe" => "server_stream",
        _ => "unary",
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Method {
    grpc_method: &'static str,
    grpc_service: &'static str,
    grpc_type: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandledLabels {
    grpc_code: String,
    grpc_method: &'static str,
    grpc_service: &'static str,
    grpc_type: &'static str,
}

/// The labels of `etcd_server_client_requests`: the client's API version, and whether the call is a stream.
type Client = [(&'static str, String); 2];

fn client(version: &str, kind: &str) -> Client {
    [("client_api_version", version.to_owned()), ("type", kind.to_owned())]
}

#[derive(Debug)]
struct Counters {
    started: Counter,
    /// Counts the request when the call starts. `None` for bidirectional streams, whose messages are counted as they
    /// arrive.
    received: Option<Counter>,
    /// Counts calls from clients that send no version.
    anonymous: Counter,
    kind: &'static str,
    sent: Counter,
    handled_well: Counter,
    /// The counters for error codes are looked up when they occur.
    handled: Family<HandledLabels, Counter>,
    method: Method,
}

/// A call in flight. If it is dropped without a response, it counts as canceled.
pub struct Call {
    counters: Arc<Counters>,
    code: Code,
}

impl Call {
    /// Records the status of the response. An error has its status in the headers.
    pub fn answered(mut self, headers: &HeaderMap) {
        self.code = headers.get(Status::GRPC_STATUS).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let Counters { method, sent, handled_well, handled, .. } = &*self.counters;
        if self.code != Code::Ok {
            handled.get_or_create(&HandledLabels::new(method.grpc_service, method.grpc_method, self.code)).inc();
        } else if method.grpc_type == "unary" {
            // A successful stream is still open, and [`Counted`] records its end.
            sent.inc();
            handled_well.inc();
        }
    }
}

#[derive(Debug)]
pub struct Calls {
    started: Family<Method, Counter>,
    /// The counters of each method, by request path.
    by_path: HashMap<String, Arc<Counters>>,
    received: Family<Method, Counter>,
    sent: Family<Method, Counter>,
    clients: Family<Client, Counter>,
    handled: Family<HandledLabels, Counter>,
}

impl Default for Calls {
    fn default() -> Calls {
        let (started, received, sent) = (Family::default(), Family::default(), Family::default());
        let mut calls = Calls {
            started,
            by_path: HashMap::default(),
            received,
            sent,
            clients: Family::default(),
            handled: Family::default(),
        };
        for (grpc_service, methods) in METHODS {
            for grpc_method in methods {
                let counters = calls.counters(&Method { grpc_method, grpc_service, grpc_type: kind(grpc_method) });
                calls.by_path.insert(format!("/{grpc_service}/{grpc_method}"), Arc::new(counters));
            }
        }
        calls
    }
}

impl Calls {
    fn counters(&self, method: &Method) -> Counters {
        let kind = if method.grpc_type == "unary" { "unary" } else { "stream" };
        let received = self.received.get_or_create(method).clone();
        Counters {
            started: self.started.get_or_create(method).clone(),
            received: (method.grpc_type != "bidi_stream").then_some(received),
            anonymous: self.clients.get_or_create(&client(UNKNOWN, kind)).clone(),
            kind,
            sent: self.sent.get_or_create(method).clone(),
            handled_well: self
                .handled
                .get_or_create(&HandledLabels::new(method.grpc_service, method.grpc_method, Code::Ok))
                .clone(),
            handled: self.handled.clone(),
            method: method.clone(),
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        registry.register("grpc_server_started", "Total number of RPCs started on the server", self.started.clone());
        registry.register(
            "grpc_server_handled",
            "Total number of RPCs completed on the server, regardless of success or failure",
            self.handled.clone(),
        );
        registry.register(
            "grpc_server_msg_received",
            "Total number of RPC stream messages received on the server",
            self.received.clone(),
        );
        registry.register(
            "grpc_server_msg_sent",
            "Total number of gRPC stream messages sent by the server",
            self.sent.clone(),
        );
        registry.register(
            "etcd_server_client_requests",
            "The total number of client requests per client version",
            self.clients.clone(),
        );
    }

    pub fn begin(&self, path: &str, headers: &HeaderMap) -> Option<Call> {
        let counters = self.by_path.get(path)?.clone();
        counters.started.inc();
        counters.received.iter().for_each(|received| _ = received.inc());
        match headers.get("client-api-version").and_then(version) {
            Some(version) => _ = self.clients.get_or_create(&client(version, counters.kind)).inc(),
            None => _ = counters.anonymous.inc(),
        }
        Some(Call { counters, code: Code::Cancelled })
    }

    /// Counts a message that was received on a bidirectional stream.
    pub fn asked(&self, grpc_service: &'static str, grpc_method: &'static str) {
        let labels = Method { grpc_method, grpc_service, grpc_type: kind(grpc_method) };
        self.received.get_or_create(&labels).inc();
    }

    fn answers(&self, grpc_service: &'static str, grpc_method: &'static str) -> Counter {
        let labels = Method { grpc_method, grpc_service, grpc_type: kind(grpc_method) };
        self.sent.get_or_create(&labels).clone()
    }
}

impl HandledLabels {
    fn new(service: &'static str, method: &'static str, code: Code) -> HandledLabels {
        // As grpc-go spells them.
        let grpc_code = match code {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        HandledLabels { grpc_code, grpc_method: method, grpc_service: service, grpc_type: kind(method) }
    }
}

/// Returns the client's version if it is well formed. Each distinct value creates a series that is never removed.
fn version(value: &HeaderValue) -> Option<&str> {
    let version = value.to_str().ok()?;
    let is_version = version.len() <= MAX_VERSION_BYTES && version.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    is_version.then_some(version)
}

/// A response stream that counts its messages, and counts the call as handled when it is dropped.
pub struct Counted<S> {
    answers: S,
    gauges: Arc<Gauges>,
    sent: Counter,
    service: &'static str,
    method: &'static str,
    /// The status to record. It is `Cancelled` until the stream ends or fails.
    code: Code,
}

impl<S> Counted<S> {
    pub fn new(answers: S, gauges: Arc<Gauges>, service: &'static str, method: &'static str) -> Counted<S> {
        let sent = gauges.calls.answers(service, method);
        Counted { answers, gauges, sent, service, method, code: Code::Cancelled }
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for Counted<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let answer = ready!(Pin::new(&mut self.answers).poll_next(cx));
        match &answer {
            Some(Ok(_)) => _ = self.sent.inc(),
            Some(Err(status)) => self.code = status.code(),
            None if self.code == Code::Cancelled => self.code = Code::Ok,
            None => {}
        }
        Poll::Ready(answer)
    }
}

impl<S> Drop for Counted<S> {
    fn drop(&mut self) {
        self.gauges.calls.handled.get_or_create(&HandledLabels::new(self.service, self.method, self.code)).inc();
    }
}
