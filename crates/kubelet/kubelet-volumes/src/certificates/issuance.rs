//! Obtains and renews the certificate of one `podCertificate` source. Keys are kept only in memory and in the volume.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::time::Duration;

use client::recorder::Type;
use client::{Change, Informer};
use daemon::CancellationToken;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::PodCertificateRequest;
use k8s_openapi::api::certificates::v1::PodCertificateRequestSpec;
use k8s_openapi::api::core::v1::{Node, Pod, PodCertificateProjection, PodSpec, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{Api, PostParams};
use kube::runtime::watcher;
use kubelet_common::blocking;
use kubelet_common::events::Events;
use pki::pod_key::{GeneratedKey, KeyType};
use podsync::pod as spec;
use tokio::sync::{Semaphore, broadcast, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::volume::Result;

const FIRST_RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// A request that the watch has not shown after this time counts as deleted.
const ASSUME_DELETED_AFTER: Duration = Duration::from_secs(600);
/// Spreads the renewals of certificates that were issued together.
const MAX_JITTER_SECONDS: u64 = 300;
const OVERDUE_AFTER: SignedDuration = SignedDuration::from_mins(10);
/// How often a wait checks the wall clock. It is also the minimum time between renewals, even if that clock jumps.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Limits RSA key generation to one CPU.
static RSA_GENERATION: Semaphore = Semaphore::const_new(1);

/// A key and its certificate chain. It does not implement `Debug`, so that the key cannot be logged.
pub(super) struct Credential {
    pub key: String,
    pub chain: String,
    refresh_at: Timestamp,
    expires: Timestamp,
}

impl Credential {
    fn overdue_at(&self) -> Timestamp {
        self.refresh_at.checked_add(OVERDUE_AFTER).unwrap_or(Timestamp::MAX)
    }
}

/// A signer's final refusal. No further request is made for the source until the kubelet restarts.
#[derive(Clone)]
pub(super) struct Refusal {
    is_denied: bool,
    detail: String,
}

#[derive(Default)]
pub(super) struct State {
    /// The latest certificate. It stays if its renewal is refused.
    pub credential: Option<Arc<Credential>>,
    refusal: Option<Refusal>,
    /// What the request in progress is waiting for.
    progress: String,
}

impl State {
    pub fn is_issued_or_refused(&self) -> bool {
        self.credential.is_some() || self.refusal.is_some()
    }

    pub fn result(&self) -> Result<Arc<Credential>> {
        self.credential.clone().ok_or_else(|| match &self.refusal {
            Some(Refusal { detail, .. }) => {
                format!("PodCertificateRequest was permanently {}: {detail}", self.metric_label())
            }
            None => format!("credential bundle is not issued yet: {}", self.progress),
        })
    }

    /// Returns the `state` label of `kubelet_podcertificate_states`.
    pub fn metric_label(&self) -> &'static str {
        match (&self.refusal, &self.credential, Timestamp::now()) {
            (Some(Refusal { is_denied: true, .. }), ..) => "denied",
            (Some(_), ..) => "failed",
            (None, None, _) => "not_yet_issued",
            (None, Some(credential), now) if now > credential.expires => "expired",
            (None, Some(credential), now) if now > credential.overdue_at() => "overdue_for_refresh",
            (None, Some(_), _) => "fresh",
        }
    }
}

pub(super) type Receiver = watch::Receiver<State>;

/// A running [`Issuer`]. Dropping it ends the task.
pub(super) struct Handle {
    pub signer_name: String,
    pub state: Receiver,
    task: JoinHandle<()>,
}

impl Handle {
    pub fn spawn(issuer: Issuer) -> Self {
        let (sender, state) = watch::channel(State { progress: "generating the key".into(), ..State::default() });
        Self { signer_name: issuer.source.signer_name.clone(), state, task: tokio::spawn(issuer.run(sender)) }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns the fields of a pod that an [`Issuer`] needs.
pub(super) fn pod_identity_fields(pod: &Pod) -> Pod {
    let ObjectMeta { name, namespace, uid, .. } = pod.metadata.clone();
    let service_account_name = pod.spec.as_ref().and_then(|spec| spec.service_account_name.clone());
    let spec = Some(PodSpec { service_account_name, ..PodSpec::default() });
    Pod { metadata: ObjectMeta { name, namespace, uid, ..ObjectMeta::default() }, spec, status: None }
}

/// The result of a PodCertificateRequest.
#[derive(Clone)]
enum Outcome {
    Issued { chain: String, refresh_at: Timestamp, expires: Timestamp },
    Refused(Refusal),
    Deleted,
}

/// Returns `None` while the request is pending.
fn outcome(request: &PodCertificateRequest) -> Option<Outcome> {
    let status = request.status.as_ref()?;
    let mut conditions = status.conditions.iter().flatten().filter(|condition| condition.status == "True");
    let condition = conditions.find(|condition| matches!(&*condition.type_, "Issued" | "Denied" | "Failed"))?;
    let refused = |detail| Outcome::Refused(Refusal { is_denied: condition.type_ == "Denied", detail });
    if condition.type_ != "Issued" {
        return Some(refused(format!("reason={:?}, message={:?}", condition.reason, condition.message)));
    }
    let blocks = pki::pem::blocks(status.certificate_chain.as_deref().unwrap_or_default());
    let chain: String = blocks.iter().map(|block| pki::request::certificate_pem(&block.der)).collect();
    Some(match (&status.begin_refresh_at, &status.not_after) {
        (Some(refresh), Some(end)) if !chain.is_empty() => {
            Outcome::Issued { chain, refresh_at: refresh.0, expires: end.0 }
        }
        _ => refused("the status lacks certificateChain, beginRefreshAt or notAfter".into()),
    })
}

async fn sleep_until(time: Timestamp) {
    while let Ok(left) = Duration::try_from(time.duration_since(Timestamp::now()))
        && !left.is_zero()
    {
        sleep(left.min(CLOCK_CHECK_INTERVAL)).await;
    }
}

pub(super) struct Issuer {
    pub client: kube::Client,
    pub events: Events,
    pub changes: broadcast::Sender<String>,
    pub node: String,
    pub pod: Pod,
    pub source: PodCertificateProjection,
    /// The expiry of the certificate that a previous kubelet process wrote to the volume.
    pub inherited_expiry: Option<Timestamp>,
}

impl Issuer {
    async fn run(self, state: watch::Sender<State>) {
        let mut current = self.inherited_expiry.map(|expires| (Timestamp::now() + OVERDUE_AFTER, expires));
        loop {
            let obtained = Box::pin(self.obtain_certificate(&state));
            let warnings = async {
                self.warn_when_late(current).await;
                std::future::pending().await
            };
            let credential = match tokio::select! { biased; never = warnings => never, result = obtained => result } {
                Ok(credential) => Arc::new(credential),
                Err(refusal) => {
                    state.send_modify(|state| state.refusal = Some(refusal));
                    drop(self.changes.send(spec::uid(&self.pod).to_owned()));
                    return self.warn_when_late(current).await;
                }
            };
            current = Some((credential.overdue_at(), credential.expires));
            state.send_modify(|state| state.credential = Some(credential.clone()));
            drop(self.changes.send(spec::uid(&self.pod).to_owned()));
            sleep(CLOCK_CHECK_INTERVAL).await;
            sleep_until(credential.refresh_at).await;
        }
    }

    /// Records events when the pod's certificate becomes overdue for renewal and when it expires. `current` holds both
    /// times.
    async fn warn_when_late(&self, current: Option<(Timestamp, Timestamp)>) {
        let Some((overdue_at, expires)) = current else { return };
        sleep_until(overdue_at.min(expires)).await;
        self.events.pod(&self.pod, Type::Warning, "CertificateOverdueForRefresh", "PodCertificate refresh overdue");
        sleep_until(expires).await;
        self.events.pod(&self.pod, Type::Warning, "CertificateExpired", "PodCertificate expired");
    }

    /// Generates a key, and requests a certificate for it until a signer answers.
    async fn obtain_certificate(&self, state: &watch::Sender<State>) -> Result<Credential, Refusal> {
        let key = self.generate_key().await.map_err(|detail| Refusal { is_denied: false, detail })?;
        let mut pause = FIRST_RETRY;
        loop {
            let created = timeout(REQUEST_TIMEOUT, self.create_request(&key.stub_request)).await;
            let error = match created.unwrap_or_else(|_| Err("the API server did not answer in time".into())) {
                Ok(name) => {
                    let subject = format!("PodCertificateRequest {}/{name}", spec::namespace(&self.pod));
                    let waiting = format!("{subject} is waiting for signer {:?}", self.source.signer_name);
                    state.send_modify(|state| state.progress = waiting);
                    match self.await_outcome(&name).await {
                        Outcome::Issued { chain, refresh_at, expires } => {
                            let jitter = Duration::from_secs(RandomState::new().hash_one(name) % MAX_JITTER_SECONDS);
                            let refresh_at = refresh_at.checked_add(jitter).unwrap_or(refresh_at);
                            return Ok(Credential { key: key.key_pem, chain, refresh_at, expires });
                        }
                        Outcome::Refused(refusal) => {
                            let (reason, verb) =
                                if refusal.is_denied { ("Denied", "was denied") } else { ("Failed", "failed") };
                            let message = format!("{subject} {verb}, {}", refusal.detail);
                            self.events.pod(&self.pod, Type::Warning, reason, &message);
                            return Err(refusal);
                        }
                        Outcome::Deleted => format!("{subject} was deleted before a signer answered"),
                    }
                }
                Err(error) => error,
            };
            tracing::warn!(pod = spec::uid(&self.pod), error, "failed to obtain a pod certificate; retrying");
            state.send_modify(|state| state.progress = error);
            sleep(pause).await;
            pause = (pause * 2).min(MAX_RETRY);
        }
    }

    async fn generate_key(&self) -> Result<GeneratedKey> {
        let name = &self.source.key_type;
        let key_type = KeyType::from_name(name).ok_or_else(|| format!("unknown key type {name:?}"))?;
        let permit = if key_type.is_rsa() { RSA_GENERATION.acquire().await.ok() } else { None };
        let generated = blocking::spawn(move || (key_type.generate(), permit).0).await;
        generated.map_err(|error| error.to_string())?.map_err(|error| format!("failed to generate the key: {error}"))
    }

    /// Creates a PodCertificateRequest and returns its name.
    async fn create_request(&self, stub: &[u8]) -> Result<String> {
        let (client, pod, namespace) = (&self.client, &self.pod, spec::namespace(&self.pod));
        let account = pod.spec.as_ref().and_then(|spec| spec.service_account_name.as_deref()).unwrap_or("default");
        let account_uid = Api::<ServiceAccount>::namespaced(client.clone(), namespace).get(account).await;
        let account_uid =
            account_uid.map_err(|error| format!("failed to get the ServiceAccount: {error}"))?.metadata.uid;
        let node = Api::<Node>::all(client.clone()).get(&self.node).await;
        let node_uid = node.map_err(|error| format!("failed to get the Node: {error}"))?.metadata.uid;
        let (name, uid) = (pod.metadata.name.clone().unwrap_or_default(), spec::uid(pod).to_owned());
        let spec = PodCertificateRequestSpec {
            signer_name: self.source.signer_name.clone(),
            pod_name: name.clone(),
            pod_uid: uid.clone(),
            service_account_name: account.to_owned(),
            service_account_uid: account_uid.unwrap_or_default(),
            node_name: self.node.clone(),
            node_uid: node_uid.unwrap_or_default(),
            max_expiration_seconds: self.source.max_expiration_seconds,
            stub_pkc_s10_request: ByteString(stub.to_vec()),
            unverified_user_annotations: self.source.user_annotations.clone(),
        };
        let owner =
            OwnerReference { api_version: "v1".into(), kind: "Pod".into(), name, uid, ..OwnerReference::default() };
        let metadata = ObjectMeta {
            generate_name: Some("req-".into()),
            owner_references: Some(vec![owner]),
            ..ObjectMeta::default()
        };
        let created = self
            .request_api()
            .create(&PostParams::default(), &PodCertificateRequest { metadata, spec, status: None })
            .await;
        let created = created.map_err(|error| format!("failed to create a PodCertificateRequest: {error}"))?;
        Ok(created.metadata.name.unwrap_or_default())
    }

    fn request_api(&self) -> Api<PodCertificateRequest> {
        Api::namespaced(self.client.clone(), spec::namespace(&self.pod))
    }

    async fn await_outcome(&self, name: &str) -> Outcome {
        let ((sender, mut receiver), token) = (watch::channel(None), CancellationToken::new());
        let _stop = token.clone().drop_guard();
        // The node authorizer requires the selector on the node.
        let config = watcher::Config::default().fields(&format!("spec.nodeName={},metadata.name={name}", self.node));
        let notify = move |change: &Change<PodCertificateRequest>| {
            let deleted = matches!(change, Change::Deleted(_)).then_some(Outcome::Deleted);
            sender.send_replace(outcome(change.object()).or(deleted));
        };
        let informer = Informer::builder(self.request_api(), config).on_change(notify).start(token);
        loop {
            let has_ended = match timeout(ASSUME_DELETED_AFTER, receiver.changed()).await {
                Ok(changed) => changed.is_err(),
                Err(_) => informer.is_empty(),
            };
            if let Some(outcome) = receiver.borrow_and_update().clone().or(has_ended.then_some(Outcome::Deleted)) {
                return outcome;
            }
        }
    }
}
