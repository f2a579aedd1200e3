//! All pods of this node, and the one place where sources meet workers.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use client::Change;
use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use podsync::pod as spec;
use podsync::resize::Wish;

use crate::context::Context;
use crate::objects::Reference;
use crate::pods::worker::Worker;
use crate::pods::{Entry, housekeeping, mirror};
use crate::volumes;

const AFTER_PANIC: Duration = Duration::from_secs(10);

#[derive(Default)]
struct Table {
    entries: BTreeMap<String, Arc<Entry>>,
    /// Mirror pods by namespace and name.
    mirrors: BTreeMap<(String, String), Arc<Pod>>,
    /// Pods whose volumes are made of something that changed.
    stale: BTreeSet<String>,
    /// The static pods in the directory, one of each name.
    manifests: Vec<Arc<Pod>>,
    /// Pods that their source has no more, and of which nothing runs.
    ended: BTreeSet<String>,
}

#[derive(Default)]
pub struct Pods {
    table: Mutex<Table>,
    /// Held while static pods are started.
    starting: Mutex<()>,
    /// Held while one is admitted or refused.
    pub(super) admitting: Mutex<super::admission::Turn>,
    /// Every source has said once which pods there are.
    sources_ready: tokio::sync::watch::Sender<bool>,
}

fn key(pod: &Pod) -> (String, String) {
    (spec::namespace(pod).to_owned(), spec::name(pod).to_owned())
}

/// A manifest may name its uid, and keep it when it changes.
fn is_same(manifest: &Pod, running: &Pod) -> bool {
    spec::uid(manifest) == spec::uid(running) && mirror::hash(manifest) == mirror::hash(running)
}

impl Pods {
    /// A change at the API server.
    pub fn apply(self: &Arc<Self>, ctx: &Arc<Context>, change: &Change<Pod>) {
        let pod = change.object();
        let deleted = matches!(change, Change::Deleted(_));
        if spec::is_mirror(pod) {
            return self.apply_mirror(ctx, pod, deleted);
        }
        match self.get(spec::uid(pod)) {
            Some(entry) => {
                let old = entry.desired().pod;
                entry.update(|desired| {
                    desired.pod = pod.clone();
                    desired.removed |= deleted;
                });
                if volumes::follow(&old, pod) {
                    self.mark(&entry);
                }
            }
            None if deleted => {}
            None => self.start(ctx, pod.clone()),
        }
    }

    /// The static pods now in the directory, one of each name. What is not among them any more ends.
    pub fn apply_static(self: &Arc<Self>, ctx: &Arc<Context>, pods: Vec<Pod>) {
        let starting = self.starting.lock();
        for entry in self.all() {
            let desired = entry.desired();
            if spec::is_static(&desired.pod) && !desired.removed && !pods.iter().any(|pod| is_same(pod, &desired.pod)) {
                entry.update(|desired| desired.removed = true);
            }
        }
        self.table.lock().manifests = pods.into_iter().map(Arc::new).collect();
        drop(starting);
        self.start_static(ctx);
    }

    /// Each once nothing of its predecessor runs: they may have the same files on the host.
    fn start_static(self: &Arc<Self>, ctx: &Arc<Context>) {
        let _starting = self.starting.lock();
        let (manifests, ended) = {
            let table = self.table.lock();
            (table.manifests.clone(), table.ended.clone())
        };
        for pod in manifests.into_iter().filter(|pod| self.get(spec::uid(pod)).is_none()) {
            let is_in_the_way = |other: &Pod| spec::is_static(other) && key(other) == key(&pod);
            if !self.all().iter().any(|other| !ended.contains(&other.uid) && is_in_the_way(&other.desired().pod)) {
                self.start(ctx, pod);
            }
        }
    }

    /// Static pods that have not been refused, though their workers may be yet to look.
    pub fn count_as_admitted<'a>(&self, uids: impl Iterator<Item = &'a String>) {
        let _all_have_entries = self.starting.lock();
        for entry in uids.filter_map(|uid| self.get(uid)) {
            entry.is_admitted.lock().get_or_insert(true);
        }
    }

    /// Nothing runs of a pod that was removed. Its successor does not wait for the rest, which takes an API server.
    pub fn make_way(self: &Arc<Self>, ctx: &Arc<Context>, entry: &Entry) {
        self.table.lock().ended.insert(entry.uid.clone());
        self.start_static(ctx);
    }

    /// Whether a manifest has the uid of this pod that was removed, and so cannot start before it is forgotten.
    pub fn is_awaited(&self, entry: &Entry) -> bool {
        entry.desired().removed && self.table.lock().manifests.iter().any(|pod| spec::uid(pod) == entry.uid)
    }

    fn start(self: &Arc<Self>, ctx: &Arc<Context>, pod: Arc<Pod>) {
        let entry = Arc::new(Entry::new(pod.clone()));
        if let Some(allocation) = super::admission::recalled(ctx, &entry.uid) {
            *entry.allocation.lock() = allocation;
        }
        super::checkpoint::resume(ctx, &entry);
        if spec::is_static(&pod) {
            let mirror = self.table.lock().mirrors.get(&key(&pod)).cloned();
            entry.update(|desired| desired.mirror = mirror);
            mirror::ensure(ctx, &entry);
        }
        self.table.lock().entries.insert(entry.uid.clone(), entry.clone());
        tokio::spawn(self.clone().supervise(ctx.clone(), entry));
    }

    /// After a panic a new worker finds the pod as a new kubelet would. Else the pod could never end.
    async fn supervise(self: Arc<Self>, ctx: Arc<Context>, entry: Arc<Entry>) {
        let work = || AssertUnwindSafe(Worker::new(ctx.clone(), self.clone(), entry.clone()).run()).catch_unwind();
        while work().await.is_err() {
            tracing::error!(pod = entry.uid, "pod worker panicked; restarting it");
            tokio::time::sleep(AFTER_PANIC).await;
        }
    }

    fn apply_mirror(&self, ctx: &Arc<Context>, pod: &Arc<Pod>, deleted: bool) {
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
                entry.update(|desired| desired.mirror = mirror);
                mirror::ensure(ctx, &entry);
            }
            None if !deleted => mirror::remove(ctx, pod),
            None => {}
        }
    }

    pub fn sources_are_ready(&self) -> bool {
        *self.sources_ready.borrow()
    }

    pub async fn sources_become_ready(&self) {
        // The sender is `self`: it cannot be gone.
        let _ = self.sources_ready.subscribe().wait_for(|ready| *ready).await;
    }

    pub fn set_sources_ready(&self) {
        self.sources_ready.send_replace(true);
    }

    pub fn get(&self, uid: &str) -> Option<Arc<Entry>> {
        self.table.lock().entries.get(uid).cloned()
    }

    /// By the name clients use; of two by that name, the one that is to stay.
    pub fn find(&self, namespace: &str, name: &str, uid: Option<&str>) -> Option<Arc<Entry>> {
        let mut found: Vec<Arc<Entry>> = self.all();
        found.retain(|entry| {
            let desired = entry.desired();
            // A client knows a static pod by its mirror's uid.
            let known =
                |wanted: &str| entry.uid == wanted || desired.mirror.as_ref().is_some_and(|m| spec::uid(m) == wanted);
            key(&desired.pod) == (namespace.to_owned(), name.to_owned()) && uid.is_none_or(known)
        });
        found.sort_by_key(|entry| entry.desired().removed);
        found.into_iter().next()
    }

    pub fn all(&self) -> Vec<Arc<Entry>> {
        self.table.lock().entries.values().cloned().collect()
    }

    /// Pods that take up room on the node, but for one.
    pub fn active_except(&self, uid: &str) -> Vec<Arc<Pod>> {
        self.active(|entry| entry.uid != uid && *entry.is_admitted.lock() == Some(true))
    }

    /// Those that a pod must fit beside to grow. Who is yet to be admitted comes first: it would fail, where a resize waits.
    pub fn wanting_room_beside(&self, uid: &str) -> Vec<Wish> {
        let kept = self.active(|entry| entry.uid != uid && *entry.is_admitted.lock() != Some(false));
        let wish = |kept: Arc<Pod>| {
            let kept = Arc::unwrap_or_clone(kept);
            Wish { asked: self.get(spec::uid(&kept)).map_or_else(|| kept.clone(), |entry| entry.pod()), kept }
        };
        kept.into_iter().map(wish).collect()
    }

    /// Those that a newcomer must fit beside. One that was deleted by force is still being stopped, but the scheduler has
    /// given its room away, and a pod that is refused has failed for good.
    /// First those that were admitted, then those that are yet to be.
    pub fn staying_beside(&self, pod: &Pod) -> [Vec<Arc<Pod>>; 2] {
        let stays = |entry: &Entry| entry.uid != spec::uid(pod) && !entry.desired().removed;
        [Some(true), None].map(|verdict| self.active(|entry| stays(entry) && *entry.is_admitted.lock() == verdict))
    }

    fn active(&self, counts: impl Fn(&Arc<Entry>) -> bool) -> Vec<Arc<Pod>> {
        let others = self.all().into_iter().filter(counts);
        let ended = |pod: &Pod| {
            let phase = pod.status.as_ref().and_then(|s| s.phase.as_deref());
            matches!(phase, Some("Succeeded" | "Failed"))
        };
        others.map(|entry| Arc::new(entry.sized())).filter(|pod| !ended(pod)).collect()
    }

    pub fn wake(&self, uid: &str) {
        if let Some(entry) = self.get(uid) {
            entry.wake();
        }
    }

    pub fn wake_all(&self) {
        self.all().iter().for_each(|entry| entry.wake());
    }

    /// Called by the worker when nothing of the pod is left.
    pub fn forget(self: &Arc<Self>, ctx: &Arc<Context>, uid: &str) {
        let mut table = self.table.lock();
        table.entries.remove(uid);
        table.stale.remove(uid);
        table.ended.remove(uid);
        drop(table);
        // Its manifest may have come back meanwhile.
        self.start_static(ctx);
    }

    /// An API object changed: the pods made of it bring their volumes up to date, and what failed for its lack is tried
    /// again.
    pub fn mark_stale(&self, changed: &Reference) {
        for entry in self.all() {
            if housekeeping::references(&entry.desired().pod).contains(changed) {
                self.mark(&entry);
            }
        }
    }

    pub(super) fn mark(&self, entry: &Entry) {
        self.table.lock().stale.insert(entry.uid.clone());
        entry.wake();
    }

    /// A driver has come, or a volume: pods that could not start, or not end, try again.
    pub fn mark_waiting(&self) {
        let is_running =
            |entry: &Entry| entry.view().status.is_some_and(|status| status.phase.as_deref() == Some("Running"));
        self.all().iter().filter(|entry| !is_running(entry)).for_each(|entry| self.mark(entry));
    }

    /// Changes were missed: every pod looks.
    pub fn mark_all_stale(&self) {
        let all = self.all();
        self.table.lock().stale.extend(all.iter().map(|entry| entry.uid.clone()));
        all.iter().for_each(|entry| entry.wake());
    }

    pub fn take_stale(&self, uid: &str) -> bool {
        self.table.lock().stale.remove(uid)
    }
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
    fn a_manifest_that_is_back_awaits_its_pod() {
        let (pods, entry) = (Pods::default(), Entry::new(manifest("a")));
        entry.update(|desired| desired.removed = true);
        assert!(!pods.is_awaited(&entry));
        pods.table.lock().manifests.push(manifest("a"));
        assert!(pods.is_awaited(&entry));
    }

    #[test]
    fn a_changed_manifest_is_another_pod_whatever_its_uid() {
        assert!(is_same(&manifest("a"), &manifest("a")) && !is_same(&manifest("a"), &manifest("b")));
    }
}
