//! An in-memory store, the default admission plugins, and requests that need no socket.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::ApiError;
use apiserver_admission::chain::AdmissionContext;
use apiserver_admission::config::AdmissionFlags;
use apiserver_admission::dynamic::{DynamicConfig, DynamicContext};
use apiserver_admission::metrics::AdmissionMetrics;
use apiserver_admission::metrics::pod_security::PodSecurityMetrics;
use apiserver_admission::plugin::PluginRuntime;
use apiserver_admission::resource_quota::evaluator::{Charge, QuotaEvaluator, QuotaStorage};
use apiserver_auth::authz::Authorizer;
use apiserver_model::catalog::{Catalog, Kind};
use apiserver_model::egress::Dialer;
use apiserver_model::http::info::RequestInfo;
use apiserver_model::http::query::Query;
use apiserver_model::options::Deletion;
use apiserver_model::user::User;
use apiserver_model::webhook::{Clients, ServiceAddress, WebhookTransport};
use apiserver_request::connections::ConnectionLimiter;
use apiserver_request::request::{Request, Writer};
use apiserver_storage::cache::Caches;
use apiserver_storage::keyed_mutex::KeyedMutex;
use apiserver_storage::listers::{Listers, StaticListers};
use apiserver_storage::objects::{Current, Objects, Swapped};
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use registry::Draft;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;

use crate::verbs::{mutating, patch};
use crate::write::deps::{AdmissionChain, AdmissionFuture, ConfiguredChain, Write, WriteDeps};
use crate::write::update::Rules;
use crate::write::{self, delete};

pub struct Fixture {
    listers: StaticListers,
    locks: KeyedMutex,
    flags: AdmissionFlags,
    metrics: (AdmissionMetrics, PodSecurityMetrics),
    dynamic: DynamicConfig,
    authorizer: Authorizer,
    quota: QuotaEvaluator,
    clients: Clients,
    /// The object as mutating admission last left it.
    mutated: Mutex<Value>,
    /// The decodings, decodings of the stored object, encodings and partial conversions of the last valid write.
    pub conversions: Mutex<[u32; 4]>,
    /// Whether the last valid write used an abridged object.
    pub was_abridged: Mutex<bool>,
    /// Makes another writer take the name of the next new object.
    pub take_next_name: Mutex<bool>,
}

fn flags<T: clap::Args>(arguments: &[&str]) -> T {
    let command = T::augment_args(clap::Command::new("test").no_binary_name(true));
    T::from_arg_matches(&command.get_matches_from(arguments)).expect("valid flags")
}

impl Fixture {
    /// Stores the default namespace, its ServiceAccount and `objects`.
    pub fn new(objects: &[Value], admission_flags: &[&str]) -> Self {
        let defaults = [
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "default"}}),
            json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default", "namespace": "default"}}),
        ];
        let (listers, metrics) =
            (StaticListers::new(&[&defaults, objects].concat()), daemon::metrics::Metrics::default());
        Self {
            locks: KeyedMutex::default(),
            flags: flags(admission_flags),
            metrics: (metrics.register(AdmissionMetrics::register), metrics.register(PodSecurityMetrics::register)),
            dynamic: DynamicConfig::new(listers.caches(), Arc::default()).expect("built-in kinds"),
            authorizer: Authorizer::new(listers.shared_caches(), &flags(&[]), &metrics, Dialer::default())
                .expect("built-in kinds"),
            quota: QuotaEvaluator::default(),
            clients: Clients::default(),
            mutated: Mutex::default(),
            conversions: Mutex::default(),
            was_abridged: Mutex::default(),
            take_next_name: Mutex::default(),
            listers,
        }
    }

    pub fn objects(&self, kind: &Kind) -> Objects<'_> {
        Objects::new(self.caches().resource(kind), self)
    }

    /// Sends JSON, or for PATCH a strategic merge patch.
    pub async fn send(&self, method: &str, path: &str, body: &Value) -> Result<Value, ApiError> {
        let format = if method == "PATCH" { "application/strategic-merge-patch+json" } else { "application/json" };
        self.serve(&request(method, path, format, body.to_string().as_bytes()).await).await
    }

    /// Runs the verb of a write request, and returns the resulting object.
    pub fn serve<'a>(&'a self, request: &'a Request) -> AdmissionFuture<'a, Value> {
        Box::pin(async move {
            let info = &request.info;
            let (kind, status) = (self.kind(&info.group, &info.version, &info.resource), info.subresource == "status");
            let deps = &WriteDeps {
                objects: self.objects(kind),
                admission: Box::new(CheckedChain(self, ConfiguredChain(self))),
                locks: &self.locks,
                generic_workload: false,
                services: None,
            };
            let object = match &*info.verb {
                "create" => mutating::post(deps, kind, request).await?.1,
                "update" => mutating::put(deps, kind, request, status).await?.1,
                "patch" => patch::patch_object(deps, kind, request, status).await?.1,
                _ => {
                    let options = Deletion::parse(&request.read_body().await?, &request.query)?;
                    let writer = Writer::of(request, options.dry_run);
                    delete::delete(deps, kind, &writer, &info.namespace, &info.name, &options).await?.bytes
                }
            };
            Ok(serde_json::from_slice(&object).expect("JSON"))
        })
    }
}

/// Builds an administrator's request. Only a hyper connection can produce its body.
pub async fn request(method: &str, path: &str, format: &str, body: &[u8]) -> Request {
    let head = format!("{method} {path} HTTP/1.1\r\ncontent-type: {format}\r\ncontent-length: {}\r\n\r\n", body.len());
    let (mut client, server) = tokio::io::duplex(head.len() + body.len());
    client.write_all(&[head.as_bytes(), body].concat()).await.expect("the pipe has room");
    let (sender, mut received) = tokio::sync::mpsc::channel(1);
    let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
        sender.try_send(request).expect("one request");
        std::future::pending::<Result<http::Response<String>, Infallible>>()
    });
    tokio::spawn(
        hyper::server::conn::http1::Builder::new().half_close(true).serve_connection(TokioIo::new(server), service),
    );
    let received = received.recv().await.expect("a request");
    let query = Query::parse(received.uri().query().unwrap_or_default());
    let info = RequestInfo::parse(received.method(), received.uri().path(), &query);
    let (caller, _) = ConnectionLimiter::new(1).admit(Ipv4Addr::LOCALHOST.into()).await.expect("room for one");
    let mut request = Request::new(received, caller, info, query, http::HeaderValue::from_static("test"));
    request.user = User::loopback();
    request
}

/// The real chain. It also compares every valid write with the result of the strategy's standalone functions.
struct CheckedChain<'a>(&'a Fixture, ConfiguredChain<'a>);

impl AdmissionChain for CheckedChain<'_> {
    fn mutate<'a>(&'a self, write: Write<'a>, new: &'a mut Draft) -> AdmissionFuture<'a> {
        Box::pin(async move {
            self.1.mutate(write, new).await?;
            *self.0.mutated.lock() = Value::clone(new);
            Ok(())
        })
    }

    fn validate<'a>(&'a self, write: Write<'a>, new: &'a Draft) -> AdmissionFuture<'a> {
        let Write { kind, writer, subresource, old, is_abridged } = write;
        *self.0.was_abridged.lock() = is_abridged;
        let rules = if subresource.is_empty() { Rules::Main } else { Rules::Status };
        let (mut expected, ctx) =
            (self.0.mutated.lock().clone(), write::strategy_context(new, writer, rules, subresource));
        for field in ["name", "uid", "creationTimestamp", "generation", "resourceVersion"] {
            api::meta::copy_field(&mut expected["metadata"], &new["metadata"], field);
        }
        write::drop_gated(false, kind, &mut expected, old);
        match old {
            Some(old) => kind.strategy.prepare_update(&mut expected, old, &ctx, &mut registry::Decoded::default()),
            None => kind.strategy.prepare_create(&mut expected, &ctx, &mut registry::Decoded::default()),
        }
        .expect("it fits its type");
        assert_eq!(**new, expected);
        let warnings = write::validate(kind, new, old, &ctx).expect("it is valid");
        assert_eq!(writer.request.map(Request::warnings), Some(warnings));
        let made = new.conversions();
        *self.0.conversions.lock() = [made.decoded, made.decoded_old, made.encoded, made.partial];
        self.1.validate(write, new)
    }

    fn charge_quota<'a>(&'a self, write: Write<'a>, new: &'a Value) -> AdmissionFuture<'a, Charge> {
        let take_name = std::mem::take(&mut *self.0.take_next_name.lock());
        Box::pin(async move {
            if take_name {
                let objects = self.0.objects(write.kind);
                objects.write(write.kind, &objects.encode(write.kind, new).await?, 0.into(), false).await?;
            }
            self.1.charge_quota(write, new).await
        })
    }

    fn has_status_rules<'a>(&'a self, kind: &'a Kind, writer: &'a Writer<'a>) -> AdmissionFuture<'a, bool> {
        self.1.has_status_rules(kind, writer)
    }

    fn authorize_create(&self, request: &Request) -> Result<(), ApiError> {
        self.1.authorize_create(request)
    }

    fn authorize_fields(&self, write: Write<'_>, new: &Value) -> Result<(), ApiError> {
        self.1.authorize_fields(write, new)
    }

    fn type_check(&self, kind: &Kind, new: &mut Draft) {
        self.1.type_check(kind, new);
    }

    fn refund_quota(&self, charge: Charge) -> BoxFuture<'_, ()> {
        self.1.refund_quota(charge)
    }

    fn active_namespace<'a>(
        &'a self,
        write: Write<'a>,
        new: &'a Value,
        fresh: bool,
    ) -> AdmissionFuture<'a, Option<(String, u64)>> {
        self.1.active_namespace(write, new, fresh)
    }

    fn delete<'a>(
        &'a self,
        kind: &'a Kind,
        writer: &'a Writer<'a>,
        old: &'a Value,
        options: &'a Deletion,
    ) -> AdmissionFuture<'a> {
        self.1.delete(kind, writer, old, options)
    }
}

impl Listers for Fixture {
    fn caches(&self) -> &Caches {
        self.listers.caches()
    }

    fn builtin(&self) -> &Arc<Catalog> {
        self.listers.builtin()
    }

    fn catalog(&self) -> Arc<Catalog> {
        self.listers.catalog()
    }
}

impl WebhookTransport for Fixture {
    fn webhook_clients(&self) -> &Clients {
        &self.clients
    }

    fn sync_services(&self) -> AdmissionFuture<'_> {
        Box::pin(std::future::ready(Ok(())))
    }

    fn resolve_service(&self, _namespace: &str, name: &str, _port: u16) -> Result<ServiceAddress, ApiError> {
        Err(ApiError::service_unavailable(format!("{name} has no endpoints")))
    }
}

impl PluginRuntime for Fixture {
    fn admission_flags(&self) -> &AdmissionFlags {
        &self.flags
    }

    fn admission_metrics(&self) -> &AdmissionMetrics {
        &self.metrics.0
    }
}

impl DynamicContext for Fixture {
    fn dynamic_config(&self) -> &DynamicConfig {
        &self.dynamic
    }

    fn authorizer(&self) -> &Authorizer {
        &self.authorizer
    }
}

impl QuotaStorage for Fixture {
    fn get_quota<'a>(&'a self, _namespace: &'a str, _name: &'a str) -> AdmissionFuture<'a, Option<Current>> {
        unreachable!("these tests have no quotas")
    }

    fn update_quota<'a>(&'a self, _quota: &'a Value, _revision: u64) -> AdmissionFuture<'a, Swapped> {
        unreachable!("these tests have no quotas")
    }
}

impl AdmissionContext for Fixture {
    fn quota_evaluator(&self) -> &QuotaEvaluator {
        &self.quota
    }

    fn allow_privileged(&self) -> bool {
        false
    }

    fn pod_security_metrics(&self) -> &PodSecurityMetrics {
        &self.metrics.1
    }

    fn create_namespace(&self, _name: String) -> AdmissionFuture<'_> {
        unreachable!("these tests do not enable NamespaceAutoProvision")
    }

    fn aggregated_resource(&self, _kind: &schema::Gvk) -> Option<(String, bool)> {
        None
    }
}
