//! Gang scheduling: either `minCount` pods of a PodGroup get a node, or none does.
//! <https://kubernetes.io/docs/concepts/scheduling-eviction/gang-scheduling/>
//!
//! Members are gated until their PodGroup exists and has `minCount` members. All pending members are then placed
//! together in a [`simulation`]. Once `minCount` are assumed or bound, the rest are scheduled individually. A PodGroup
//! without a gang policy has a `minCount` of one.

pub(crate) mod extender_rounds;
pub(crate) mod simulation;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::workloads::PodGroup;
use scheduling::PodInfo;
use scheduling::key::Key;

use crate::cache::PodCache;
use crate::queue::Queue;
use extender_rounds::ExtenderRounds;

/// The type of the PodGroup's status condition.
pub const SCHEDULED: &str = "PodGroupScheduled";
const STATUS_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The known PodGroups and their members.
#[derive(Default)]
pub struct Groups {
    /// Whether `minCount` is enforced.
    gangs: bool,
    by_name: HashMap<Key, Group>,
    /// The UIDs of members whose `status.nominatedNodeName` may have to be cleared.
    nominations_to_check: BTreeSet<Box<str>>,
    /// The groups that may be due for a true [`SCHEDULED`] condition, and when to check each.
    status_checks: BTreeMap<Key, Instant>,
}

#[derive(Default)]
struct Group {
    /// `None` while pods name a PodGroup that does not exist.
    object: Option<Arc<PodGroup>>,
    /// The scheduler name of each member, by UID. Terminating and finished pods are not members.
    members: BTreeMap<Box<str>, Box<str>>,
    /// The extender responses for the next simulation.
    extender_rounds: ExtenderRounds,
    /// Whether PodGroupScheduled=True was sent since `object` last changed.
    status_sent: bool,
    /// The UIDs of the pods that this scheduler bound before the condition became true. They may have finished since.
    bound: BTreeSet<Box<str>>,
}

/// A group that needs more members placed before any of them may be bound.
pub(crate) struct PendingGroup {
    pub object: Arc<PodGroup>,
    /// How many more members must get a node together.
    pub needed: usize,
    /// The UIDs of the members that are neither assumed nor bound.
    pub unplaced: Vec<Box<str>>,
    pub has_mixed_schedulers: bool,
}

impl Groups {
    /// Without `gangs`, every group has a `minCount` of one.
    pub fn new(gangs: bool) -> Self {
        Self { gangs, ..Self::default() }
    }

    /// Stores or deletes a PodGroup. Returns the queued members whose gating must be evaluated again.
    pub(crate) fn set_pod_group(
        &mut self,
        key: Key,
        object: Option<Arc<PodGroup>>,
        queue: &Queue,
        now: Instant,
    ) -> Vec<Arc<PodInfo>> {
        let affected = self.update_group(&key, queue, |group| {
            let old = std::mem::replace(&mut group.object, object);
            let is_same = old.zip(group.object.as_ref()).is_some_and(|(old, new)| old.metadata.uid == new.metadata.uid);
            group.bound.retain(|_| is_same);
            group.status_sent = false;
        });
        self.check_status_at(key, now);
        affected
    }

    /// Adds a pod to its group or removes it. Returns the queued members whose gating must be evaluated again.
    pub(crate) fn set_member(&mut self, pod: &PodInfo, is_member: bool, queue: &Queue) -> Vec<Arc<PodInfo>> {
        let Some(key) = key_of(pod) else { return Vec::new() };
        self.update_group(&key, queue, |group| {
            if is_member {
                group.members.insert(pod.uid.clone(), pod.scheduler_name.clone());
            } else {
                group.members.remove(&pod.uid);
            }
        })
    }

    fn update_group(&mut self, key: &Key, queue: &Queue, change: impl FnOnce(&mut Group)) -> Vec<Arc<PodInfo>> {
        let before = self.min_count_if_complete(key);
        change(self.by_name.entry(key.clone()).or_default());
        let group = &self.by_name[key];
        let queued = group.members.keys().filter_map(|uid| queue.get(uid).cloned());
        let affected = if self.min_count_if_complete(key) == before { Vec::new() } else { queued.collect() };
        if group.object.is_none() && group.members.is_empty() {
            self.by_name.remove(key);
        }
        affected
    }

    /// Returns the UIDs of the members of the pod's group.
    pub(crate) fn members(&self, pod: &PodInfo) -> impl Iterator<Item = &str> {
        let group = key_of(pod).and_then(|key| self.by_name.get(&key));
        group.into_iter().flat_map(|group| group.members.keys()).map(|uid| &**uid)
    }

    /// Whether the pod is gated because its PodGroup is missing or has fewer than `minCount` members.
    pub(crate) fn is_incomplete(&self, pod: &PodInfo) -> bool {
        key_of(pod).is_some_and(|key| self.min_count_if_complete(&key).is_none())
    }

    /// Whether the pod must be scheduled together with its group instead of individually.
    pub(crate) fn needs_group_cycle(&self, pod: &PodInfo, cache: &PodCache) -> bool {
        self.members_needed(pod, cache).is_some_and(|(_, needed)| needed > 0 && !cache.contains(&pod.uid))
    }

    pub(crate) fn pending_group(&self, pod: &PodInfo, cache: &PodCache) -> Option<PendingGroup> {
        let (group, needed) = self.members_needed(pod, cache)?;
        Some(PendingGroup {
            object: group.object.clone()?,
            needed,
            unplaced: group.members.keys().filter(|uid| !cache.contains(uid)).cloned().collect(),
            has_mixed_schedulers: group.members.values().any(|scheduler| *scheduler != pod.scheduler_name),
        })
    }

    /// Returns the pod's group, and how many more of its members must get a node.
    fn members_needed(&self, pod: &PodInfo, cache: &PodCache) -> Option<(&Group, usize)> {
        let key = key_of(pod)?;
        let group = self.by_name.get(&key).filter(|group| group.object.is_some())?;
        // Members may have been deleted since the pod passed `preEnqueue`.
        let quorum = self.min_count_if_complete(&key).unwrap_or(usize::MAX);
        Some((group, quorum - group.members.keys().filter(|uid| cache.contains(uid)).take(quorum).count()))
    }

    /// Returns `minCount` if the PodGroup exists and has that many members.
    fn min_count_if_complete(&self, key: &Key) -> Option<usize> {
        self.min_count(key).filter(|count| self.by_name[key].members.len() >= *count)
    }

    fn min_count(&self, key: &Key) -> Option<usize> {
        let gang = self.by_name.get(key)?.object.as_ref()?.spec.scheduling_policy.gang.as_ref().filter(|_| self.gangs);
        Some(gang.map_or(1, |gang| usize::try_from(gang.min_count).unwrap_or(1)))
    }

    /// Returns the extender responses that are kept for the next simulation of the pod's group.
    pub(crate) fn extender_rounds(&mut self, pod: &PodInfo) -> Option<&mut ExtenderRounds> {
        self.group_mut(pod).map(|group| &mut group.extender_rounds)
    }

    /// Queues a check of the pod's `status.nominatedNodeName`, or cancels it.
    ///
    /// The check is deferred to the scheduling loop, because every gang is incomplete while pods are being listed.
    pub(crate) fn check_nomination_later(&mut self, pod: &PodInfo, is_member: bool) {
        if is_member && !pod.nominated_node.is_empty() {
            self.nominations_to_check.insert(pod.uid.clone());
        } else {
            self.nominations_to_check.remove(&pod.uid);
        }
    }

    /// Returns the next member of an incomplete group whose status still names a node.
    pub(crate) fn pop_stale_nomination(&mut self, queue: &Queue, cache: &PodCache) -> Option<Arc<PodInfo>> {
        loop {
            let uid = self.nominations_to_check.pop_first()?;
            if let Some(pod) = queue.get(&uid).filter(|pod| self.is_incomplete(pod) && !cache.contains(&uid)) {
                return Some(pod.clone());
            }
        }
    }

    /// Counts a successful binding toward the group's [`SCHEDULED`] condition.
    pub(crate) fn record_bound(&mut self, pod: &PodInfo, now: Instant) {
        let Some(key) = key_of(pod) else { return };
        if let Some(group) = self.by_name.get_mut(&key).filter(|group| group.needs_status()) {
            group.bound.insert(pod.uid.clone());
            self.check_status_at(key, now);
        }
    }

    /// Stops counting bound pods that have left the group, because newly placed members may reuse their resources.
    pub(crate) fn forget_former_members(&mut self, pod: &PodInfo) {
        if let Some(group) = self.group_mut(pod) {
            group.bound.retain(|uid| group.members.contains_key(uid));
        }
    }

    /// Returns the next group whose condition must become true. Pods that an earlier leader bound count too.
    pub(crate) fn pop_scheduled(&mut self, queue: &Queue, cache: &PodCache, now: Instant) -> Option<Arc<PodGroup>> {
        loop {
            let (key, _) = self.status_checks.extract_if(.., |_, at| *at <= now).next()?;
            let Some((count, group)) = self.min_count(&key).zip(self.by_name.get_mut(&key)) else { continue };
            let is_bound = |uid: &str| cache.contains(uid) && queue.state(uid).is_none();
            let by_others = group.members.keys().filter(|uid| is_bound(uid) && !group.bound.contains(*uid));
            if group.bound.len() + by_others.count() >= count {
                group.status_sent = true;
                return group.object.clone();
            }
        }
    }

    /// Schedules another attempt after the write of PodGroupScheduled=True has failed.
    pub(crate) fn retry_status(&mut self, object: &PodGroup, now: Instant) {
        let [namespace, name] =
            [&object.metadata.namespace, &object.metadata.name].map(|field| field.as_deref().unwrap_or_default());
        let key: Key = (namespace.into(), name.into());
        if let Some(group) = self.by_name.get_mut(&key) {
            group.status_sent = false;
            self.check_status_at(key, now + STATUS_RETRY_DELAY);
        }
    }

    /// When [`Groups::pop_scheduled`] next has a group to check.
    pub(crate) fn next_status_check(&self) -> Option<Instant> {
        self.status_checks.values().min().copied()
    }

    fn check_status_at(&mut self, key: Key, at: Instant) {
        if self.by_name.get(&key).is_some_and(Group::needs_status) {
            self.status_checks.insert(key, at);
        } else {
            self.status_checks.remove(&key);
        }
    }

    fn group_mut(&mut self, pod: &PodInfo) -> Option<&mut Group> {
        self.by_name.get_mut(&key_of(pod)?)
    }
}

impl Group {
    /// Whether the PodGroup exists, and PodGroupScheduled=True is neither in its status nor sent.
    fn needs_status(&self) -> bool {
        let Some(object) = self.object.as_ref().filter(|_| !self.status_sent) else { return false };
        let mut conditions = object.status.iter().flat_map(|status| status.conditions.iter().flatten());
        !conditions.any(|condition| condition.type_ == SCHEDULED && condition.status == "True")
    }
}

/// Returns the namespace and name of the pod's PodGroup.
pub(crate) fn key_of(pod: &PodInfo) -> Option<Key> {
    let name = pod.group.clone()?;
    Some((pod.namespace.clone(), name))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{cluster, pod};

    fn member(name: &str) -> Arc<PodInfo> {
        Arc::new(PodInfo { group: Some("g".into()), ..(*pod(name, 100, 0)).clone() })
    }

    /// A PodGroup with a `minCount` of two, and these members.
    fn gang(gangs: bool, members: &[&str], now: Instant) -> Groups {
        let spec = json!({"schedulingPolicy": {"gang": {"minCount": 2}}});
        let object = json!({"metadata": {"namespace": "default", "name": "g"}, "spec": spec});
        let object = Arc::new(serde_json::from_value(object).expect("a PodGroup"));
        let (mut groups, queue) = (Groups::new(gangs), Queue::default());
        groups.set_pod_group(("default".into(), "g".into()), Some(object), &queue, now);
        for name in members {
            groups.set_member(&member(name), true, &queue);
        }
        groups
    }

    #[test]
    fn members_are_gated_until_min_count_exist() {
        let (now, mut queue, first) = (Instant::now(), Queue::default(), member("x"));
        assert!(!gang(false, &["x"], now).is_incomplete(&first), "minCount is ignored without gang scheduling");
        let mut groups = gang(true, &["x"], now);
        assert!(groups.is_incomplete(&first));
        queue.add_or_update(first.clone(), true, now);
        assert_eq!(groups.set_member(&member("y"), true, &queue).len(), 1);
        assert!(!groups.is_incomplete(&first));
        assert!(groups.set_member(&member("z"), true, &queue).is_empty());
    }

    #[test]
    fn members_beyond_min_count_are_scheduled_individually() {
        let groups = gang(true, &["x", "y", "z"], Instant::now());
        let (mut cache, mut snapshot) = (PodCache::default(), cluster(&["a"]));
        cache.assume(&mut snapshot, &member("x"), "a");
        let pending = groups.pending_group(&member("z"), &cache).expect("a group");
        assert_eq!((pending.needed, pending.unplaced), (1, vec!["y".into(), "z".into()]));
        assert!(groups.needs_group_cycle(&member("z"), &cache));
        cache.assume(&mut snapshot, &member("y"), "a");
        assert!(!groups.needs_group_cycle(&member("z"), &cache));
    }

    #[test]
    fn the_condition_is_sent_once_at_min_count_and_retried_after_a_failure() {
        let (now, queue, cache) = (Instant::now(), Queue::default(), PodCache::default());
        let mut groups = gang(true, &["x", "y"], now);
        groups.record_bound(&member("x"), now);
        assert!(groups.pop_scheduled(&queue, &cache, now).is_none());
        groups.record_bound(&member("y"), now);
        let object = groups.pop_scheduled(&queue, &cache, now).expect("two members are bound");
        assert_eq!(groups.next_status_check(), None);
        groups.retry_status(&object, now);
        assert!(groups.pop_scheduled(&queue, &cache, now).is_none());
        assert!(groups.pop_scheduled(&queue, &cache, now + STATUS_RETRY_DELAY).is_some());
    }
}
