//! The table of all pods on this node.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use k8s_openapi::api::core::v1::Pod;
use kubelet_common::object_cache::Reference;
use kubelet_runtime::ipam::{self, Ipam};
use parking_lot::Mutex;
use podsync::pod as spec;
use podsync::resize::ResizeRequest;

use crate::entry::PodEntry;
use crate::mirror;
use crate::references::references;

#[derive(Default)]
pub(crate) struct Table {
    pub(crate) entries: BTreeMap<String, Arc<PodEntry>>,
    /// Mirror pods by namespace and name.
    pub(crate) mirrors: BTreeMap<(String, String), Arc<Pod>>,
    /// The UIDs of the pods whose volumes need a refresh, because a referenced object changed.
    pub(crate) needs_refresh: BTreeSet<String>,
    /// The static pods in the static pod path, with unique names.
    pub(crate) manifests: Vec<Arc<Pod>>,
    /// The UIDs of the pods that were removed from their source and have no running containers.
    pub(crate) ended: BTreeSet<String>,
    /// Deleted pods that a store restore brought back, by UID. Each starts when its previous worker has finished.
    pub(crate) restored: BTreeMap<String, Arc<Pod>>,
}

/// The UIDs of the node's pods in the API, or why they could not be listed.
pub(crate) type ApiPodUids = Result<Arc<BTreeSet<String>>, String>;

/// The shared state of the checks for stale sandboxes.
#[derive(Default)]
pub(crate) struct StaleSandboxState {
    cni_conf_dir: tokio::sync::OnceCell<PathBuf>,
    /// How many audits have begun. An audit lists the node's pods in the API, to find sandboxes that are unknown there
    /// after a store restore.
    pub(crate) audits: AtomicU64,
    /// The number and outcome of the last audit. It is locked during an audit.
    pub(crate) last_audit: tokio::sync::Mutex<Option<(u64, ApiPodUids)>>,
    /// When each sandbox without a pod was first seen, by ID.
    pub(crate) orphans: Mutex<BTreeMap<String, tokio::time::Instant>>,
}

#[derive(Default)]
pub struct Pods {
    pub(crate) network: StaleSandboxState,
    pub(crate) table: Mutex<Table>,
    /// Held while workers are started.
    pub(crate) start_lock: Mutex<()>,
    /// Held during the admission of a pod or a resize.
    pub(crate) admission_lock: Mutex<AdmissionState>,
    /// Whether every pod source has synced at least once.
    sources_ready: tokio::sync::watch::Sender<bool>,
}

pub(crate) fn key(pod: &Pod) -> (String, String) {
    (spec::namespace(pod).to_owned(), spec::name(pod).to_owned())
}

/// Returns whether a manifest defines the running pod. The hashes are compared too, because a manifest can set a fixed
/// UID.
pub(crate) fn is_same(manifest: &Pod, running: &Pod) -> bool {
    spec::uid(manifest) == spec::uid(running) && mirror::config_hash(manifest) == mirror::config_hash(running)
}

impl Pods {
    /// Returns the kind of IPAM in the node's CNI configuration, if it has one.
    pub(crate) async fn ipam(&self, cri: &cri::Client) -> cri::Result<Option<Ipam>> {
        Ok(ipam::from_conf_dir(self.network.cni_conf_dir.get_or_try_init(|| ipam::conf_dir(cri)).await?))
    }

    /// Marks running static pods as admitted before their workers have run admission, unless they were rejected.
    pub(crate) fn count_as_admitted<'a>(&self, uids: impl Iterator<Item = &'a String>) {
        let _guard = self.start_lock.lock();
        for entry in uids.filter_map(|uid| self.get(uid)) {
            entry.is_admitted.lock().get_or_insert(true);
        }
    }

    /// Returns whether this removed pod blocks a manifest with the same UID, which cannot start until the entry is
    /// forgotten.
    pub(crate) fn blocks_successor(&self, entry: &PodEntry) -> bool {
        entry.desired().removed && self.table.lock().manifests.iter().any(|pod| spec::uid(pod) == entry.uid)
    }

    pub fn sources_are_ready(&self) -> bool {
        *self.sources_ready.borrow()
    }

    pub async fn wait_for_sources(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.sources_ready.subscribe().wait_for(|ready| *ready).await;
    }

    pub fn set_sources_ready(&self) {
        self.sources_ready.send_replace(true);
    }

    pub fn get(&self, uid: &str) -> Option<Arc<PodEntry>> {
        self.table.lock().entries.get(uid).cloned()
    }

    /// Finds a pod by name. If two have the name, prefers the one that was not removed.
    pub fn find(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<Arc<PodEntry>> {
        let mut found: Vec<Arc<PodEntry>> = self.all();
        found.retain(|entry| {
            let desired = entry.desired();
            // Clients know a static pod by the UID of its mirror pod.
            let known =
                |wanted: &str| entry.uid == wanted || desired.mirror.as_ref().is_some_and(|m| spec::uid(m) == wanted);
            key(&desired.pod) == (namespace.to_owned(), name.to_owned()) && uid.is_none_or(known)
        });
        found.into_iter().min_by_key(|entry| entry.desired().removed)
    }

    pub fn all(&self) -> Vec<Arc<PodEntry>> {
        self.table.lock().entries.values().cloned().collect()
    }

    /// Returns the admitted, active pods except `uid`.
    pub fn active_except(&self, uid: &str) -> Vec<Arc<Pod>> {
        self.active_matching(|entry| entry.uid != uid && *entry.is_admitted.lock() == Some(true))
    }

    /// Returns the other pods whose resources count against a resize. That includes pods that await admission, because
    /// they would fail for lack of room, while a resize only waits.
    pub(crate) fn competing_with_resize(&self, uid: &str) -> Vec<ResizeRequest> {
        let allocated = self.active_matching(|entry| entry.uid != uid && *entry.is_admitted.lock() != Some(false));
        let resize_request = |allocated: Arc<Pod>| {
            let allocated = Arc::unwrap_or_clone(allocated);
            ResizeRequest {
                desired: self.get(spec::uid(&allocated)).map_or_else(|| allocated.clone(), |entry| entry.pod()),
                allocated,
            }
        };
        allocated.into_iter().map(resize_request).collect()
    }

    /// Returns the other pods whose resources count against a new pod: the admitted ones, and those that await
    /// admission.
    ///
    /// Force-deleted pods are left out even while they stop, because the scheduler has already reused their resources,
    /// and a rejection is final.
    pub(crate) fn competing_with_admission(&self, pod: &Pod) -> [Vec<Arc<Pod>>; 2] {
        let stays = |entry: &PodEntry| entry.uid != spec::uid(pod) && !entry.desired().removed;
        [Some(true), None].map(|state| self.active_specs(|entry| stays(entry) && *entry.is_admitted.lock() == state))
    }

    /// Like [`Self::active_except`] for all pods, but their statuses may be outdated.
    pub fn admitted_specs(&self) -> Vec<Arc<Pod>> {
        self.active_specs(|entry| *entry.is_admitted.lock() == Some(true))
    }

    fn active_specs(&self, counts: impl Fn(&PodEntry) -> bool) -> Vec<Arc<Pod>> {
        self.all().iter().filter(|entry| counts(entry)).filter_map(|entry| entry.active_spec()).collect()
    }

    fn active_matching(&self, counts: impl Fn(&Arc<PodEntry>) -> bool) -> Vec<Arc<Pod>> {
        let others = self.all().into_iter().filter(counts);
        others.map(|entry| Arc::new(entry.allocated_pod())).filter(|pod| !spec::is_terminal(pod)).collect()
    }

    pub fn wake(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            entry.wake();
        }
    }

    pub fn wake_all(&self) {
        self.all().iter().for_each(|entry| entry.wake());
    }

    /// Makes the pods that reference a changed object refresh their volumes, and retry starts that failed without it.
    pub fn refresh_users_of(&self, changed: &Reference) {
        for entry in self.all() {
            if references(&entry.desired().pod).contains(changed) {
                self.request_refresh(&entry);
            }
        }
    }

    /// Makes one pod refresh its volumes.
    pub fn refresh_pod(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            self.request_refresh(&entry);
        }
    }

    pub(crate) fn request_refresh(&self, entry: &PodEntry) {
        self.table.lock().needs_refresh.insert(entry.uid.clone());
        entry.wake();
    }

    /// Makes all pods that are not running retry their start or cleanup, for example after a driver has registered.
    pub fn retry_non_running(&self) {
        let is_running = |entry: &PodEntry| {
            entry.view().status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Running"))
        };
        self.all().iter().filter(|entry| !is_running(entry)).for_each(|entry| self.request_refresh(entry));
    }

    /// Makes every pod refresh its volumes. Used when object changes were missed.
    pub fn refresh_all(&self) {
        self.all().iter().for_each(|entry| self.request_refresh(entry));
    }

    pub(crate) fn take_refresh_request(&self, uid: &str) -> bool {
        self.table.lock().needs_refresh.remove(uid)
    }
}

/// The state behind the admission lock.
#[derive(Default)]
pub(crate) struct AdmissionState {
    /// Whether pods have been preempted for the static pods since startup.
    pub(crate) has_preempted_for_static: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest(hash: &str) -> Arc<Pod> {
        let mut pod = Pod::default();
        pod.metadata.uid = Some("u".into());
        pod.metadata.annotations = Some([(podsync::labels::CONFIG_HASH.into(), hash.into())].into());
        Arc::new(pod)
    }

    #[test]
    fn a_restored_manifest_waits_for_its_removed_pod() {
        let (pods, entry) = (Pods::default(), PodEntry::new(manifest("a")));
        entry.update(|desired| desired.removed = true);
        assert!(!pods.blocks_successor(&entry));
        pods.table.lock().manifests.push(manifest("a"));
        assert!(pods.blocks_successor(&entry));
    }

    #[test]
    fn a_changed_manifest_is_another_pod_whatever_its_uid() {
        assert!(is_same(&manifest("a"), &manifest("a")) && !is_same(&manifest("a"), &manifest("b")));
    }
}
