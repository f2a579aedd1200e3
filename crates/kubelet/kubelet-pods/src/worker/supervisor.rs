//! Applies changes from the API server and the static pod path, and starts a worker for each pod.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use client::Change;
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use kubelet_volumes::volume_manager;
use podsync::pod as spec;

use super::{Worker, WorkerDeps};
use crate::entry::{PodEntry, notify_change};
use crate::manager::{Pods, is_same, key};
use crate::{admission, mirror, pod_state, status_manager};

const PANIC_RESTART_DELAY: Duration = Duration::from_secs(10);

impl Pods {
    /// Applies a change from the pod informer.
    pub fn apply(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, change: &Change<Pod>) {
        let pod = change.object();
        let deleted = matches!(change, Change::Deleted(_));
        if spec::is_mirror(pod) {
            return self.apply_mirror(deps, pod, deleted);
        }
        let _starting = self.start_lock.lock();
        self.table.lock().restored.remove(spec::uid(pod));
        match self.get(spec::uid(pod)) {
            Some(entry) if entry.desired().removed && !deleted => {
                self.table.lock().restored.insert(entry.uid.clone(), pod.clone());
            }
            Some(entry) => {
                let old = entry.desired().pod;
                status_manager::handle_store_restore(&entry, &old, pod);
                entry.update(|desired| {
                    desired.pod = pod.clone();
                    desired.removed |= deleted;
                });
                if volume_manager::needs_refresh(&old, pod) {
                    self.request_refresh(&entry);
                }
            }
            None if deleted => {}
            None => self.start(deps, pod.clone()),
        }
    }

    /// Applies the current static pods, which must have unique names. Static pods that are not among them are
    /// terminated.
    pub fn apply_static(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, pods: Vec<Pod>) {
        let starting = self.start_lock.lock();
        for entry in self.all() {
            let desired = entry.desired();
            if spec::is_static(&desired.pod) && !desired.removed && !pods.iter().any(|pod| is_same(pod, &desired.pod)) {
                pod_state::save_removal(deps.settings(), &entry);
                entry.update(|desired| desired.removed = true);
            }
        }
        self.table.lock().manifests = pods.into_iter().map(Arc::new).collect();
        drop(starting);
        self.start_static(deps);
    }

    /// Continues to terminate the static pods that the previous kubelet was removing. Call it before reading manifests.
    pub(crate) fn resume_removals(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>) {
        for pod in pod_state::unfinished_removals(deps.settings()) {
            let entry = Arc::new(PodEntry::new(Arc::new(pod)));
            entry.update(|desired| desired.removed = true);
            self.spawn(deps, entry);
        }
    }

    /// Starts each new static pod once its predecessor has no running containers, because both may use the same host
    /// files.
    fn start_static(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>) {
        let _starting = self.start_lock.lock();
        let (manifests, ended) = {
            let table = self.table.lock();
            (table.manifests.clone(), table.ended.clone())
        };
        for pod in manifests.into_iter().filter(|pod| self.get(spec::uid(pod)).is_none()) {
            let is_predecessor = |other: &Pod| spec::is_static(other) && key(other) == key(&pod);
            if !self.all().iter().any(|other| !ended.contains(&other.uid) && is_predecessor(&other.desired().pod)) {
                self.start(deps, pod);
            }
        }
    }

    /// Records that a removed pod has no running containers, and starts its successor. The successor does not wait for
    /// the remaining cleanup, which needs the API server.
    pub fn start_successor(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, entry: &PodEntry) {
        self.table.lock().ended.insert(entry.uid.clone());
        self.start_static(deps);
    }

    fn start(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, pod: Arc<Pod>) {
        let entry = Arc::new(PodEntry::new(pod.clone()));
        if let Some(allocation) = admission::read_allocation(deps.settings(), &entry.uid) {
            *entry.allocation.lock() = allocation;
        }
        pod_state::restore_entry(deps.settings(), &entry);
        if spec::is_static(&pod) {
            let mirror = self.table.lock().mirrors.get(&key(&pod)).cloned();
            entry.update(|desired| desired.mirror = mirror);
            mirror::ensure(deps.clone(), &entry);
        }
        self.spawn(deps, entry);
    }

    fn spawn(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, entry: Arc<PodEntry>) {
        self.table.lock().entries.insert(entry.uid.clone(), entry.clone());
        notify_change();
        tokio::spawn(self.clone().supervise(deps.clone(), entry));
    }

    /// Runs a worker, and restarts it after a panic, because the pod could otherwise never terminate. The new worker
    /// recovers as after a kubelet restart.
    async fn supervise(self: Arc<Self>, deps: Arc<dyn WorkerDeps>, entry: Arc<PodEntry>) {
        let work = || AssertUnwindSafe(Worker::new(deps.clone(), self.clone(), entry.clone()).run()).catch_unwind();
        while work().await.is_err() {
            tracing::error!(pod = entry.uid, "pod worker panicked; restarting it");
            tokio::time::sleep(PANIC_RESTART_DELAY).await;
        }
    }

    fn apply_mirror(&self, deps: &Arc<dyn WorkerDeps>, pod: &Arc<Pod>, deleted: bool) {
        let mirror = (!deleted).then(|| pod.clone());
        {
            let mut table = self.table.lock();
            match &mirror {
                Some(mirror) => drop(table.mirrors.insert(key(pod), mirror.clone())),
                None => drop(table.mirrors.remove(&key(pod))),
            }
        }
        let owner = self.all().into_iter().find(|entry| {
            let desired = entry.desired();
            spec::is_static(&desired.pod) && !desired.removed && key(&desired.pod) == key(pod)
        });
        match owner {
            Some(entry) => {
                entry.desired().mirror.inspect(|old| status_manager::handle_store_restore(&entry, old, pod));
                if pod.metadata.deletion_timestamp.is_some() {
                    entry.sandbox.set_unreported();
                }
                entry.update(|desired| desired.mirror = mirror);
                mirror::ensure(deps.clone(), &entry);
            }
            None if !deleted => mirror::remove(deps.clone(), pod),
            None => {}
        }
    }

    /// Removes a pod from the table. Its worker calls this when the cleanup is complete.
    pub fn forget(self: &Arc<Self>, deps: &Arc<dyn WorkerDeps>, uid: &str) {
        let starting = self.start_lock.lock();
        let mut table = self.table.lock();
        table.entries.remove(uid);
        table.needs_refresh.remove(uid);
        table.ended.remove(uid);
        let restored = table.restored.remove(uid);
        drop(table);
        notify_change();
        if let Some(pod) = restored {
            self.start(deps, pod);
        }
        drop(starting);
        // The pod's manifest may have reappeared meanwhile, and can start now.
        self.start_static(deps);
    }
}
