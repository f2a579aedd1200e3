//! Takes a pod from a selected node to a binding: runs `reserve` and `permit`, assumes the pod, and handles the results
//! of the writes for its volumes, its devices and the binding.

use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::resource::v1::ResourceClaim;
use scheduling::devices::{ClaimStep, extended_status};
use scheduling::framework::Permit;
use scheduling::plugins::dynamic_resources;
use scheduling::schedule::still_fits;
use scheduling::{Event, PodInfo};

use super::binder::Binders;
use super::{Binding, Core, Effect};
use crate::devices::{ClaimWriteResult, ClaimWrites};
use crate::queue::{Failure, Popped};
use crate::report::Report;
use crate::volumes::VolumeSelection;
use crate::{devices, volumes};

impl Core {
    /// Assumes the pod on `node` and returns its binding, unless a plugin makes it wait or rejects it.
    pub(super) fn reserve_and_permit(
        &mut self,
        node: Arc<str>,
        popped: Popped,
        started: Instant,
        now: Instant,
    ) -> Effect {
        let pod = popped.pod.clone();
        let binders = self.binders.get(&pod).expect("only pods with a profile are queued").clone();
        self.clear_nomination(&pod, Some(&node), now);
        if let Some(effect) = self.run_reserve(&binders, &pod, &node, now).or_else(|| self.run_permit(&pod, &node, now))
        {
            return effect;
        }
        self.waiting_pods.record_wait(&pod, "Success", &self.profiles, &self.metrics, now);
        self.waiting_pods.remove(&mut self.snapshot, &pod.uid);
        self.cache.assume(&mut self.snapshot, &pod, &node);
        let info = self.snapshot.node(&node).filter(|_| self.profiles.allocates_devices(&pod));
        let extended = info.and_then(|info| Some(extended_status(&self.snapshot.devices, &pod, info)?.map(Box::new)));
        let volumes = volumes::bound_pvs(&self.profiles, &self.snapshot.storage, &pod);
        Effect::Bind(Binding { volumes, pod, node, popped, started, extended, binders })
    }

    /// Runs the `reserve` plugins up to the first that fails or makes the pod wait. Returns `None` if none does.
    fn run_reserve(&mut self, binders: &Binders, pod: &Arc<PodInfo>, node: &Arc<str>, now: Instant) -> Option<Effect> {
        let (started, mut all) = (Instant::now(), binders.reserve.iter());
        let first = all.find_map(|binder| Some((binder.name(), binder.reserve(self, pod, node, now).transpose()?)));
        let status = if matches!(first, Some((_, Err(_)))) { "Error" } else { "Success" };
        self.metrics.record_extension_point("Reserve", status, &pod.scheduler_name, started.elapsed());
        let (name, result) = first?;
        let message = |error| format!("running Reserve plugin {name:?}: {error}");
        Some(result.unwrap_or_else(|error| self.reject(pod.clone(), node, Failure::Error, message(error), now)))
    }

    /// Runs the `permit` plugins. Returns `None` if all allow the binding.
    fn run_permit(&mut self, pod: &Arc<PodInfo>, node: &Arc<str>, now: Instant) -> Option<Effect> {
        let since = self.waiting_pods.permit_since(&pod.uid);
        let waited = since.map_or(Duration::ZERO, |since| now - since);
        let (started, verdict) = (Instant::now(), self.profiles.run_permit(&self.snapshot, pod, node));
        let status = match verdict {
            Some((_, Permit::Wait(_))) => "Wait",
            Some((_, Permit::Deny(_))) => "Unschedulable",
            _ => "Success",
        };
        self.metrics.record_extension_point("Permit", status, &pod.scheduler_name, started.elapsed());
        let (plugin, reason) = match verdict {
            None | Some((_, Permit::Allow)) => {
                since.inspect(|_| self.metrics.record_permit_wait("Success", waited));
                return None;
            }
            Some((plugin, Permit::Wait(timeout))) if waited < timeout => {
                self.waiting_pods.add(&mut self.snapshot, pod, node, now).wait_for_permit(since.unwrap_or(now));
                self.queue.wait_for_plugin(&pod.uid, plugin, timeout - waited, now);
                return Some(Effect::BindVolumes(VolumeSelection::nomination_only(pod.clone(), node.clone())));
            }
            Some((plugin, Permit::Wait(timeout))) => {
                (plugin, format!("rejected due to timeout after waiting {timeout:?} at plugin {plugin}"))
            }
            Some((plugin, Permit::Deny(rejection))) => (plugin, rejection.to_string()),
        };
        since.inspect(|_| self.metrics.record_permit_wait("Unschedulable", waited));
        let message = format!("0/{} nodes are available: 1 {reason}.", self.snapshot.nodes().len());
        Some(self.reject(pod.clone(), node, Failure::Unschedulable(vec![plugin]), message, now))
    }

    /// Ends a cycle that failed at `reserve` or `permit`.
    fn reject(&mut self, pod: Arc<PodInfo>, node: &str, failure: Failure, message: String, now: Instant) -> Effect {
        // For a waiting pod, `release_node` runs `unreserve`.
        if !self.waiting_pods.contains(&pod.uid) {
            self.binders.unreserve(&pod, node, &self.metrics);
        }
        self.release_node(&pod, now);
        let reason = if failure == Failure::Error { "SchedulerError" } else { "Unschedulable" };
        self.queue.requeue_failed(&pod.uid, failure, now);
        Effect::Report(Report::clearing_nomination(pod, reason, message))
    }

    /// Releases the pod's reserved or nominated node, and requeues the pods that may now fit there.
    pub(super) fn release_node(&mut self, pod: &PodInfo, now: Instant) {
        if let Some(node) = self.waiting_pods.remove(&mut self.snapshot, &pod.uid) {
            self.binders.unreserve(pod, &node, &self.metrics);
            self.requeue(Event::AssignedPodDeleted(pod), now);
        }
        self.clear_nomination(pod, None, now);
    }

    /// Returns the reserved node of a waiting pod if the pod can still use it, and otherwise releases it.
    pub(super) fn revalidate_reservation(&mut self, pod: &PodInfo, now: Instant) -> Option<Arc<str>> {
        let node = self.waiting_pods.node(&pod.uid)?;
        if still_fits(self.profiles.get(pod)?, &self.snapshot, pod, node) {
            return Some(node.clone());
        }
        self.waiting_pods.record_wait(pod, "Error", &self.profiles, &self.metrics, now);
        self.release_node(pod, now);
        None
    }

    /// Handles a failed [`Effect::BindVolumes`] by reverting the assumed PVs and PVCs.
    ///
    /// Returns `None` if the pod was deleted or is already in another scheduling cycle.
    pub fn volume_binding_failed(&mut self, selection: &VolumeSelection, why: &str, now: Instant) -> Option<Report> {
        if !selection.volumes.is_empty() {
            self.volumes_changed(|storage| volumes::revert_pvs(storage, &selection.volumes), now);
        }
        for key in selection.claims.iter().map(|name| (selection.pod.namespace.clone(), name.clone())) {
            if let Some(original) = self.assumed_pvcs.original_pvc(&key) {
                self.claim_changed(key, Some(original), now);
            }
        }
        let popped = self.queue.take(&selection.pod.uid, now)?;
        Some(self.fail_volume_binding(popped.pod, why, now))
    }

    /// Releases the node of a pod in flight, and retries the pod after a back-off.
    pub(super) fn fail_volume_binding(&mut self, pod: Arc<PodInfo>, error: &str, now: Instant) -> Report {
        self.metrics.record_attempt("error", &pod.scheduler_name, self.waiting_pods.waited(&pod.uid, now));
        self.waiting_pods.record_wait(&pod, "Error", &self.profiles, &self.metrics, now);
        self.metrics.record_volume_error();
        self.release_node(&pod, now);
        self.queue.requeue_failed(&pod.uid, Failure::Error, now);
        let message = format!("running PreBind plugin \"VolumeBinding\": binding volumes: {error}");
        Report::clearing_nomination(pod, "SchedulerError", message)
    }

    /// Handles the results of [`Effect::WriteClaims`], one for each step. If all succeeded, the pod is retried at once.
    pub fn claims_written(&mut self, writes: &ClaimWrites, outcomes: Vec<ClaimWriteResult>, now: Instant) {
        let uid = &writes.pod.uid;
        let is_cached = |claim: &Arc<ResourceClaim>| self.snapshot.devices.is_current(&devices::key(claim), claim);
        if writes.awaited_node.is_some() {
            // Nothing was written, and `reserve` has already returned the pod to the queue.
        } else if outcomes.iter().any(|outcome| outcome.error.is_some()) {
            self.release_node(&writes.pod, now);
            self.queue.requeue_failed(uid, Failure::Error, now);
        } else if matches!(&writes.steps[..], [ClaimStep::Discard(claim)] if is_cached(claim)) {
            // The informer's event for the deleted ResourceClaim will requeue the pod.
            self.queue.requeue_failed(uid, Failure::Unschedulable(vec![dynamic_resources::NAME]), now);
        } else {
            self.queue.return_to_active(uid, now);
        }
        for (step, ClaimWriteResult { claim, error }) in writes.steps.iter().zip(outcomes) {
            if step.claim().metadata.uid.is_none() {
                self.metrics.record_claim_creation(error.is_none());
            }
            let key = devices::key(step.claim());
            if let Some(freed) = devices::finish_write(&mut self.snapshot.devices, &key, step, claim) {
                self.requeue(Event::DeviceClaimChanged { namespace: &key.0, name: &key.1, freed }, now);
            }
        }
    }

    /// Handles a successful [`Effect::Bind`]. The pod stays assumed until the informer reports it, however late.
    pub fn binding_succeeded(&mut self, binding: &Binding, now: Instant) {
        self.metrics.record_attempt("scheduled", &binding.pod.scheduler_name, binding.started.elapsed());
        self.metrics.record_scheduled(&binding.popped, now);
        self.queue.remove(&binding.pod.uid);
        if let Some(groups) = &mut self.groups {
            groups.record_bound(&binding.pod, now);
        }
        self.metrics.update_queue_gauges(&mut self.queue);
    }

    /// Handles a failed [`Effect::Bind`] by forgetting the assumed pod. Unless the pod is `gone`, it is retried.
    pub fn binding_failed(&mut self, binding: &Binding, gone: bool, now: Instant) {
        self.metrics.record_attempt("error", &binding.pod.scheduler_name, binding.started.elapsed());
        let uid = &binding.pod.uid;
        if self.cache.assumed_node(uid).is_some() {
            self.cache.remove(&mut self.snapshot, uid);
            self.binders.unreserve(&binding.pod, &binding.node, &self.metrics);
        }
        if gone {
            self.queue.remove(uid);
        } else {
            self.queue.requeue_failed(uid, Failure::Error, now);
        }
        self.requeue(Event::AssignedPodDeleted(&binding.pod), now);
    }
}
