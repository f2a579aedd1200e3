//! Pods that have reserved a node and wait for their volumes, their devices or a `permit` plugin.
//!
//! Upstream blocks a goroutine in `WaitOnPermit` or `PreBind` for such a pod. Here the pod returns to the scheduling
//! queue, and counts on its node in the snapshot meanwhile. It keeps that node in later cycles unless the node becomes
//! unusable, because a volume that is being provisioned in one zone cannot follow the pod to another.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use scheduling::storage::{PvcBindingState, Storage};
use scheduling::{PodInfo, Snapshot};

use crate::metrics::Metrics;
use crate::profiles::Profiles;
use crate::volumes;

/// Every waiting pod is also on its node in the snapshot that the methods receive.
#[derive(Default)]
pub(crate) struct WaitingPods {
    by_uid: HashMap<Box<str>, WaitingPod>,
}

pub(crate) struct WaitingPod {
    node: Arc<str>,
    since: Instant,
    /// The PVC whose provisioner rejected the node.
    failed_pvc: Option<Box<str>>,
    /// The DRA drivers whose binding conditions the pod waits for.
    drivers: BTreeSet<String>,
    /// When the wait at `permit` began.
    permit_since: Option<Instant>,
}

impl WaitingPod {
    pub fn wait_for_drivers(&mut self, drivers: impl Iterator<Item = String>) {
        self.drivers.extend(drivers);
    }

    pub fn wait_for_permit(&mut self, since: Instant) {
        self.permit_since = Some(since);
    }
}

impl WaitingPods {
    /// Reserves `node` for the pod and removes its nomination. Reserving the same node again does not restart timeouts.
    pub fn add(&mut self, snapshot: &mut Snapshot, pod: &Arc<PodInfo>, node: &str, now: Instant) -> &mut WaitingPod {
        let before = self.take(snapshot, &pod.uid).filter(|before| *before.node == *node);
        let (since, permit_since) = before.map_or((now, None), |before| (before.since, before.permit_since));
        snapshot.remove_nomination(&pod.uid);
        snapshot.add_pod(node, pod.clone());
        let waiting = WaitingPod { node: node.into(), since, failed_pvc: None, drivers: BTreeSet::new(), permit_since };
        self.by_uid.entry(pod.uid.clone()).insert_entry(waiting).into_mut()
    }

    /// Removes the pod from its reserved node, and returns that node. Running `unreserve` is left to the caller.
    pub fn remove(&mut self, snapshot: &mut Snapshot, uid: &str) -> Option<Arc<str>> {
        self.take(snapshot, uid).map(|waiting| waiting.node)
    }

    fn take(&mut self, snapshot: &mut Snapshot, uid: &str) -> Option<WaitingPod> {
        let waiting = self.by_uid.remove(uid)?;
        snapshot.remove_pod(&waiting.node, uid);
        Some(waiting)
    }

    pub fn contains(&self, uid: &str) -> bool {
        self.by_uid.contains_key(uid)
    }

    pub fn node(&self, uid: &str) -> Option<&Arc<str>> {
        self.by_uid.get(uid).map(|waiting| &waiting.node)
    }

    pub fn uids_on(&self, node: &str) -> Vec<Box<str>> {
        self.by_uid.iter().filter(|(_, waiting)| *waiting.node == *node).map(|(uid, _)| uid.clone()).collect()
    }

    /// How long the pod has had its node reserved. Zero if it has none.
    pub fn waited(&self, uid: &str, now: Instant) -> Duration {
        self.by_uid.get(uid).map(|waiting| now - waiting.since).unwrap_or_default()
    }

    pub fn permit_since(&self, uid: &str) -> Option<Instant> {
        self.by_uid.get(uid)?.permit_since
    }

    /// Records that the provisioner of `pvc` rejected the node, for each pod whose UID satisfies `uses_pvc`.
    pub fn fail_provisioning(&mut self, pvc: &str, uses_pvc: impl Fn(&str) -> bool) {
        let users = self.by_uid.iter_mut().filter(|(uid, _)| uses_pvc(uid));
        users.for_each(|(_, waiting)| waiting.failed_pvc = Some(pvc.into()));
    }

    /// Whether the pod has a provisioning failure, which its next scheduling cycle reports.
    pub fn provisioning_failed(&self, uid: &str) -> bool {
        self.by_uid.get(uid).is_some_and(|waiting| waiting.failed_pvc.is_some())
    }

    /// Returns the error message if provisioning has failed, or if a PVC is still unbound at the bind timeout.
    pub fn volume_error(&self, pod: &PodInfo, profiles: &Profiles, storage: &Storage, now: Instant) -> Option<String> {
        let waiting = self.by_uid.get(&pod.uid)?;
        let timed_out = now >= waiting.since + profiles.get(pod)?.bind_timeout;
        match &waiting.failed_pvc {
            Some(pvc) => Some(format!("provisioning failed for PVC {pvc:?}")),
            None if timed_out && volumes::pvc_status(profiles, storage, pod) != PvcBindingState::Bound => {
                Some("context deadline exceeded".to_owned())
            }
            None => None,
        }
    }

    /// Records a finished wait as `PreBind` latency, because upstream waits for volumes and devices at that point.
    pub fn record_wait(&self, pod: &PodInfo, status: &str, profiles: &Profiles, metrics: &Metrics, now: Instant) {
        let Some(waiting) = self.by_uid.get(&pod.uid) else { return };
        let waited = now - waiting.since;
        metrics.record_extension_point("PreBind", status, &pod.scheduler_name, waited);
        let outcome = match status {
            "Success" => "success",
            _ if waited >= profiles.device_timeout(pod) => "timeout",
            _ => "failure",
        };
        waiting
            .drivers
            .iter()
            .for_each(|driver| metrics.record_device_wait(&pod.scheduler_name, driver, outcome, waited));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{cluster, milli_cpu, pod, profiles};

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_a_different_node_restarts_the_wait() {
        let (mut waiting, mut snapshot) = (WaitingPods::default(), cluster(&["a", "b"]));
        let (pod, start) = (pod("p", 600, 0), Instant::now());
        let later = start + SECOND;
        waiting.add(&mut snapshot, &pod, "a", start).wait_for_permit(start);
        waiting.add(&mut snapshot, &pod, "a", later);
        assert_eq!((waiting.waited("p", later), waiting.permit_since("p")), (SECOND, Some(start)));
        waiting.add(&mut snapshot, &pod, "b", later);
        assert_eq!((waiting.waited("p", later), waiting.permit_since("p")), (Duration::ZERO, None));
        assert_eq!((milli_cpu(&snapshot, "a"), milli_cpu(&snapshot, "b")), (0, 600));
        assert_eq!(waiting.remove(&mut snapshot, "p").as_deref(), Some("b"));
        assert_eq!(milli_cpu(&snapshot, "b"), 0);
    }

    #[test]
    fn a_provisioning_failure_affects_only_the_users_of_the_pvc() {
        let (mut waiting, mut snapshot, now) = (WaitingPods::default(), cluster(&["a"]), Instant::now());
        let pods = [pod("user", 0, 0), pod("other", 0, 0)];
        for pod in &pods {
            waiting.add(&mut snapshot, pod, "a", now);
        }
        waiting.fail_provisioning("data", |uid| uid == "user");
        let errors = pods.map(|pod| waiting.volume_error(&pod, &profiles(), &snapshot.storage, now));
        assert_eq!(errors, [Some(r#"provisioning failed for PVC "data""#.to_owned()), None]);
    }
}
