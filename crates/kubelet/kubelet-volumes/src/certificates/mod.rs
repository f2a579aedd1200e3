//! The `clusterTrustBundle` and `podCertificate` sources of projected volumes.

mod issuance;
mod metrics;
pub(crate) mod trust_bundles;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use features::Gate;
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::{ClusterTrustBundleProjection, Pod, PodCertificateProjection, VolumeProjection};
use kubelet_common::events::Events;
use kubelet_config::settings::Settings;
use parking_lot::Mutex;
use podsync::pod as spec;
use prometheus_client::registry::Registry;
use tokio::sync::broadcast;
use tokio::time::{Instant, timeout_at};

use self::issuance::{Credential, Handle, Issuer};
use self::trust_bundles::TrustBundles;
use crate::volume::Result;

/// How long the setup of a volume waits for the API server or a signer. The pod is woken when the answer arrives later.
const SETUP_WAIT: Duration = Duration::from_secs(3);
/// The capacity of the channel of changed pods. If a receiver lags behind, it refreshes all pods.
const CHANGES_CAPACITY: usize = 256;

/// The running issuers by pod UID, then by volume name and index of the source.
type IssuersByPod = Mutex<BTreeMap<String, BTreeMap<(String, usize), Handle>>>;

/// Watches trust bundles and renews pod certificates for the pods that use them.
pub struct Certificates {
    api: Option<kube::Client>,
    bundles: TrustBundles,
    issuances: Arc<IssuersByPod>,
    changes: broadcast::Sender<String>,
}

impl Certificates {
    pub(crate) fn new(api: Option<kube::Client>) -> Self {
        let changes = broadcast::Sender::new(CHANGES_CAPACITY);
        Self { api, bundles: TrustBundles::new(changes.clone()), issuances: Arc::default(), changes }
    }

    /// Yields the UID of each pod whose trust bundles or certificates have changed.
    pub fn changes(&self) -> broadcast::Receiver<String> {
        self.changes.subscribe()
    }

    /// Registers `kubelet_podcertificate_states`.
    pub fn register(&self, registry: &mut Registry) {
        registry.register_collector(Box::new(metrics::CertificateStateCollector(self.issuances.clone())));
    }

    /// Drops a pod's keys, and stops the requests and watches that only it needed.
    pub(crate) fn forget(&self, uid: &str) {
        self.bundles.forget(uid);
        self.issuances.lock().remove(uid);
    }
}

/// One attempt to set up or refresh a projected volume.
pub(crate) struct VolumeSetup<'a> {
    pub certificates: &'a Certificates,
    pub settings: &'a Settings,
    pub events: &'a Events,
    pub pod: &'a Pod,
    pub volume: &'a str,
    /// The directory of the volume's current files. It does not exist before the first setup.
    pub published: &'a Path,
}

impl VolumeSetup<'_> {
    /// Starts all of the volume's certificate requests, so that they run concurrently. Returns when to stop waiting.
    pub fn start_requests(&self, sources: &[VolumeProjection]) -> Instant {
        for (index, source) in sources.iter().enumerate() {
            // An error is reported when the source is read.
            let _ = source.pod_certificate.as_ref().map(|source| self.subscribe_to_issuer(index, source));
        }
        Instant::now() + SETUP_WAIT
    }

    fn client(&self, field: &str, gate: Gate) -> Result<&kube::Client> {
        if !self.settings.is_gate_enabled(gate) {
            return Err(format!("{field} sources require the kubelet's {} feature gate, which is off", gate.name()));
        }
        self.certificates.api.as_ref().ok_or_else(|| format!("{field} sources are not supported in standalone mode"))
    }

    /// Returns the contents of a `clusterTrustBundle` source.
    pub(crate) async fn trust_bundle(
        &self,
        source: &ClusterTrustBundleProjection,
        deadline: Instant,
    ) -> Result<String> {
        let client = self.client("clusterTrustBundle", Gate::ClusterTrustBundleProjection)?;
        let informer = self.certificates.bundles.watch(client, spec::uid(self.pod), source);
        let _ = timeout_at(deadline, informer.synced()).await;
        if !informer.is_synced() {
            return Err("ClusterTrustBundles are not listed yet; check that the API server serves them in v1".into());
        }
        trust_bundles::merged_pem(source, &informer.list())
    }

    fn subscribe_to_issuer(&self, index: usize, source: &PodCertificateProjection) -> Result<issuance::Receiver> {
        let client = self.client("podCertificate", Gate::PodCertificateRequest)?;
        let start = || {
            let published = self.published_files(source).unwrap_or_default();
            let inherited = published.iter().find_map(|(_, pem)| pki::inspect::facts(pem).ok());
            Handle::spawn(Issuer {
                client: client.clone(),
                events: self.events.clone(),
                changes: self.certificates.changes.clone(),
                node: self.settings.node_name.clone(),
                pod: issuance::pod_identity_fields(self.pod),
                source: source.clone(),
                inherited_expiry: inherited.map(|facts| facts.not_after),
            })
        };
        let mut all = self.certificates.issuances.lock();
        let of_pod = all.entry(spec::uid(self.pod).to_owned()).or_default();
        Ok(of_pod.entry((self.volume.to_owned(), index)).or_insert_with(start).state.clone())
    }

    /// Returns a source's files from the last setup, if there was one.
    fn published_files<'s>(&self, source: &'s PodCertificateProjection) -> Option<Vec<(&'s str, String)>> {
        let read = |path| std::fs::read_to_string(self.published.join(path)).ok();
        output_files(source).map(|(path, _)| Some((path, read(path)?))).collect()
    }

    /// Returns the paths and contents of a `podCertificate` source.
    pub async fn pod_certificate<'s>(
        &self,
        index: usize,
        source: &'s PodCertificateProjection,
        deadline: Instant,
    ) -> Result<Vec<(&'s str, String)>> {
        let mut state = self.subscribe_to_issuer(index, source)?;
        // After a restart of the kubelet, the old files stay until a new certificate is issued. The volume's other
        // sources are refreshed meanwhile.
        if state.borrow().credential.is_none()
            && let Some(files) = self.published_files(source)
        {
            return Ok(files);
        }
        let _ = timeout_at(deadline, state.wait_for(issuance::State::is_issued_or_refused).map(drop)).await;
        let credential = state.borrow().result()?;
        Ok(output_files(source).map(|(path, contents)| (path, contents(&credential))).collect())
    }
}

type RenderCredential = fn(&Credential) -> String;

/// Returns each path that a source sets, with the function that computes its contents.
fn output_files(source: &PodCertificateProjection) -> impl Iterator<Item = (&str, RenderCredential)> {
    let all: [(_, RenderCredential); 3] = [
        (&source.credential_bundle_path, |of| format!("{}{}", of.key, of.chain)),
        (&source.key_path, |of| of.key.clone()),
        (&source.certificate_chain_path, |of| of.chain.clone()),
    ];
    all.into_iter().filter_map(|(path, contents)| Some((path.as_deref().filter(|path| !path.is_empty())?, contents)))
}
