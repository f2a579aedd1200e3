//! Selects ClusterTrustBundles. One watch serves all pods, and runs only while a pod uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::selector::Selector;
use client::{Change, Informer};
use daemon::CancellationToken;
use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection as Source;
use kube::runtime::watcher;
use parking_lot::Mutex;
use tokio::sync::broadcast;

use crate::volume::Result;

pub(super) struct TrustBundles {
    shared: Arc<Mutex<BundleWatchState>>,
    changes: broadcast::Sender<String>,
}

#[derive(Default)]
struct BundleWatchState {
    /// The sources that have been read, by pod UID.
    users: BTreeMap<String, Vec<Source>>,
    watch: Option<(Informer<ClusterTrustBundle>, CancellationToken)>,
}

impl TrustBundles {
    pub fn new(changes: broadcast::Sender<String>) -> Self {
        Self { shared: Arc::default(), changes }
    }

    /// Subscribes a pod to the bundles that `source` selects, and starts the watch if needed.
    pub fn watch(&self, client: &kube::Client, uid: &str, source: &Source) -> Informer<ClusterTrustBundle> {
        let mut shared = self.shared.lock();
        let sources = shared.users.entry(uid.to_owned()).or_default();
        if !sources.contains(source) {
            sources.push(source.clone());
        }
        shared.watch.get_or_insert_with(|| self.start(client)).0.clone()
    }

    fn start(&self, client: &kube::Client) -> (Informer<ClusterTrustBundle>, CancellationToken) {
        let (shared, changes, token) = (Arc::downgrade(&self.shared), self.changes.clone(), CancellationToken::new());
        let notify = move |change: &Change<ClusterTrustBundle>| {
            let Some(shared) = shared.upgrade() else { return };
            let is_affected = |source: &Source| {
                selects(source, change.object())
                    || matches!(change, Change::Updated { old, .. } if selects(source, old))
            };
            for (uid, _) in shared.lock().users.iter().filter(|(_, sources)| sources.iter().any(is_affected)) {
                drop(changes.send(uid.clone()));
            }
        };
        let informer = Informer::builder(kube::Api::all(client.clone()), watcher::Config::default());
        (informer.on_change(notify).start(token.clone()), token)
    }

    pub fn forget(&self, uid: &str) {
        let mut shared = self.shared.lock();
        shared.users.remove(uid);
        if shared.users.is_empty()
            && let Some((_, token)) = shared.watch.take()
        {
            token.cancel();
        }
    }
}

/// An absent label selector matches nothing, and an empty one matches everything.
fn selects(source: &Source, bundle: &ClusterTrustBundle) -> bool {
    if source.name.is_some() {
        return source.name == bundle.metadata.name;
    }
    let matches = |selector: Selector| selector.matches_opt(bundle.metadata.labels.as_ref());
    source.signer_name.is_some()
        && source.signer_name == bundle.spec.signer_name
        && source.label_selector.is_some()
        && Selector::from_label_selector(source.label_selector.as_ref()).is_ok_and(matches)
}

/// Returns the certificates of the selected bundles, without duplicates or comments. They are sorted, so that the file
/// changes only when the set does.
pub(crate) fn merged_pem(source: &Source, bundles: &[Arc<ClusterTrustBundle>]) -> Result<String> {
    let selected = bundles.iter().filter(|bundle| selects(source, bundle));
    let blocks = selected.flat_map(|bundle| pki::pem::blocks(&bundle.spec.trust_bundle));
    let anchors: BTreeSet<_> = blocks.filter(|block| block.label == "CERTIFICATE").map(|block| block.der).collect();
    match &source.name {
        _ if !anchors.is_empty() || source.optional == Some(true) => {
            Ok(anchors.iter().map(|der| pki::request::certificate_pem(der)).collect())
        }
        Some(name) => Err(format!("while getting ClusterTrustBundle: clustertrustbundle {name:?} not found")),
        None => Err("combination of signerName and labelSelector matched zero ClusterTrustBundles".into()),
    }
}
