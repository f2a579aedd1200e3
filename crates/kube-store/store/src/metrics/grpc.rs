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

use super::Metrics;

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

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Method {
    grpc_method: &'static str,
    grpc_service: &'static str,
    grpc_type: &'static str,
}

impl Method {
    fn new(grpc_service: &'static str, grpc_method: &'static str) -> Method {
        let grpc_type = match grpc_method {
            "Watch" | "LeaseKeepAlive" => "bidi_stream",
            "Snapshot" | "Observe" => "server_stream",
            _ => "unary",
        };
        Method { grpc_method, grpc_service, grpc_type }
    }

    fn with_code(self, code: Code) -> HandledLabels {
        // The label uses grpc-go's names of the status codes.
        let grpc_code = match code {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        HandledLabels { grpc_code, method: self }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HandledLabels {
    grpc_code: String,
    #[prometheus(flatten)]
    method: Method,
}

/// The labels of `etcd_server_client_requests`: the client's API version, and whether the call is a stream.
type ClientLabels = [(&'static str, String); 2];

fn client_labels(version: &str, kind: &str) -> ClientLabels {
    [("client_api_version", version.to_owned()), ("type", kind.to_owned())]
}

#[derive(Debug)]
struct MethodCounters {
    started: Counter,
    /// Counts the request when the call starts. `None` for bidirectional streams, whose messages are counted as they
    /// arrive.
    received: Option<Counter>,
    /// Counts calls from clients that send no version.
    unversioned: Counter,
    kind: &'static str,
    sent: Counter,
    handled_ok: Counter,
    /// The counters for error codes are looked up when they occur.
    handled: Family<HandledLabels, Counter>,
    method: Method,
}

/// A call in flight. If it is dropped without a response, it counts as canceled.
pub struct Call {
    counters: Arc<MethodCounters>,
    code: Code,
}

impl Call {
    /// Records the status of the response. An error has its status in the headers.
    pub fn record_response(mut self, headers: &HeaderMap) {
        self.code = headers.get(Status::GRPC_STATUS).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let MethodCounters { method, sent, handled_ok, handled, .. } = &*self.counters;
        if self.code != Code::Ok {
            handled.get_or_create(&method.with_code(self.code)).inc();
        } else if method.grpc_type == "unary" {
            // A successful stream is still open, and [`CountedStream`] records its end.
            sent.inc();
            handled_ok.inc();
        }
    }
}

#[derive(Debug)]
pub struct GrpcMetrics {
    /// The counters of each method, by request path.
    by_path: HashMap<String, Arc<MethodCounters>>,
    families: MetricFamilies,
}

#[derive(Debug, Default, Clone)]
struct MetricFamilies {
    started: Family<Method, Counter>,
    received: Family<Method, Counter>,
    sent: Family<Method, Counter>,
    clients: Family<ClientLabels, Counter>,
    handled: Family<HandledLabels, Counter>,
}

impl Default for GrpcMetrics {
    fn default() -> GrpcMetrics {
        let mut calls = GrpcMetrics { by_path: HashMap::default(), families: MetricFamilies::default() };
        for (grpc_service, methods) in METHODS {
            for grpc_method in methods {
                let counters = calls.counters(&Method::new(grpc_service, grpc_method));
                calls.by_path.insert(format!("/{grpc_service}/{grpc_method}"), Arc::new(counters));
            }
        }
        calls
    }
}

impl GrpcMetrics {
    fn counters(&self, method: &Method) -> MethodCounters {
        let kind = if method.grpc_type == "unary" { "unary" } else { "stream" };
        let MetricFamilies { started, received, sent, clients, handled } = &self.families;
        let received = received.get_or_create_owned(method);
        MethodCounters {
            started: started.get_or_create_owned(method),
            received: (method.grpc_type != "bidi_stream").then_some(received),
            unversioned: clients.get_or_create_owned(&client_labels(UNKNOWN, kind)),
            kind,
            sent: sent.get_or_create_owned(method),
            handled_ok: handled.get_or_create_owned(&method.with_code(Code::Ok)),
            handled: handled.clone(),
            method: *method,
        }
    }

    pub fn register(&self, registry: &mut Registry) {
        let MetricFamilies { started, received, sent, clients, handled } = self.families.clone();
        registry.register("grpc_server_started", "Total number of RPCs started on the server", started);
        let help = "Total number of RPCs completed on the server, regardless of success or failure";
        registry.register("grpc_server_handled", help, handled);
        let help = "Total number of RPC stream messages received on the server";
        registry.register("grpc_server_msg_received", help, received);
        registry.register("grpc_server_msg_sent", "Total number of gRPC stream messages sent by the server", sent);
        let help = "The total number of client requests per client version";
        registry.register("etcd_server_client_requests", help, clients);
    }

    pub fn begin_call(&self, path: &str, headers: &HeaderMap) -> Option<Call> {
        let counters = self.by_path.get(path)?.clone();
        counters.started.inc();
        counters.received.iter().for_each(|received| _ = received.inc());
        match headers.get("client-api-version").and_then(client_version) {
            Some(version) => _ = self.families.clients.get_or_create(&client_labels(version, counters.kind)).inc(),
            None => _ = counters.unversioned.inc(),
        }
        Some(Call { counters, code: Code::Cancelled })
    }

    /// Counts a message that was received on a bidirectional stream.
    pub fn count_received(&self, service: &'static str, method: &'static str) {
        self.families.received.get_or_create(&Method::new(service, method)).inc();
    }
}

/// Returns the client's version if it is well formed. Each distinct value creates a series that is never removed.
fn client_version(value: &HeaderValue) -> Option<&str> {
    let version = value.to_str().ok()?;
    let is_version = version.len() <= MAX_VERSION_BYTES && version.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    is_version.then_some(version)
}

/// A response stream that counts its messages, and counts the call as handled when it is dropped.
pub struct CountedStream<S> {
    responses: S,
    metrics: Arc<Metrics>,
    sent: Counter,
    method: Method,
    /// The status to record. It is `Cancelled` until the stream ends or fails.
    code: Code,
}

impl<S> CountedStream<S> {
    pub fn new(responses: S, metrics: Arc<Metrics>, service: &'static str, method: &'static str) -> CountedStream<S> {
        let method = Method::new(service, method);
        let sent = metrics.calls.families.sent.get_or_create_owned(&method);
        CountedStream { responses, metrics, sent, method, code: Code::Cancelled }
    }
}

impl<T, S: Stream<Item = Result<T, Status>> + Unpin> Stream for CountedStream<S> {
    type Item = Result<T, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let answer = ready!(Pin::new(&mut self.responses).poll_next(cx));
        match &answer {
            Some(Ok(_)) => _ = self.sent.inc(),
            Some(Err(status)) => self.code = status.code(),
            None if self.code == Code::Cancelled => self.code = Code::Ok,
            None => {}
        }
        Poll::Ready(answer)
    }
}

impl<S> Drop for CountedStream<S> {
    fn drop(&mut self) {
        self.metrics.calls.families.handled.get_or_create(&self.method.with_code(self.code)).inc();
    }
}
