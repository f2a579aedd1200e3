//! Scales a Deployment's ReplicaSets, in a rolling update or proportionally.
//!
//! No step raises the total above replicas + maxSurge, or lowers the available pods below replicas - maxUnavailable.

use k8s_openapi::api::apps::v1::ReplicaSet;

use super::sets::{MAX_REPLICAS, available, replicas, set_scale_annotations};
use super::{Rollout, sets, uses_recreate};
use crate::meta::Meta;
use crate::plan::{Op, normal, reference};

impl Rollout<'_> {
    /// Whether the Deployment was scaled: an active ReplicaSet has another `desired-replicas` annotation.
    pub(super) fn is_scaling(&self) -> bool {
        self.all().any(|set| replicas(set) > 0 && desired(set).is_some_and(|desired| desired != self.replicas))
    }

    /// Returns how many replicas the new ReplicaSet may have now, given that it has `current`.
    pub(super) fn new_set_replicas(&self, current: i32) -> i32 {
        if uses_recreate(self.deployment) {
            return self.replicas;
        }
        let total = self.total_replicas();
        let room = self.replicas + self.max_surge - total;
        if room <= 0 { current } else { current + room.min(self.replicas - current) }
    }

    /// Scales the new ReplicaSet to its allowed size, which is lower after a scale-down. Returns whether the size
    /// changed.
    pub(super) fn grow_new(&mut self) -> bool {
        let Some(current) = self.new.as_ref().map(replicas) else { return false };
        let target = match current.cmp(&self.replicas) {
            std::cmp::Ordering::Equal => current,
            std::cmp::Ordering::Greater => self.replicas,
            std::cmp::Ordering::Less => self.new_set_replicas(current),
        };
        self.scale_new(target)
    }

    pub(super) fn scale_new(&mut self, target: i32) -> bool {
        let Some(set) = self.new.take() else { return false };
        let (set, scaled) = self.scale_set(set, target);
        self.new = Some(set);
        scaled
    }

    /// Writes a ReplicaSet's size and its scale annotations. Returns whether the size changed.
    fn scale_set(&mut self, mut set: ReplicaSet, target: i32) -> (ReplicaSet, bool) {
        let current = replicas(&set);
        // Unlike upstream, `max-replicas` follows a change of the strategy immediately.
        let marked = set_scale_annotations(&mut set, self.replicas, self.replicas + self.max_surge);
        if target == current && !marked {
            return (set, false);
        }
        set.spec.replicas = Some(target);
        // Replace an earlier update of this ReplicaSet in the plan. Both have the same resourceVersion, so the second
        // would conflict.
        self.plan
            .ops
            .retain(|op| !(op.target.name == set.name() && matches!(op.verb, crate::plan::Verb::Update { .. })));
        let mut op = Op::update(&set);
        if target != current {
            let direction = if target > current { "up" } else { "down" };
            let message = format!("Scaled {direction} replica set {} from {current} to {target}", set.name());
            op = op.on_success(normal(&reference(self.deployment), "ScalingReplicaSet", message));
        }
        self.plan.push(op);
        (set, target != current)
    }

    fn scale_old(&mut self, index: usize, target: i32) -> bool {
        let set = std::mem::take(&mut self.old[index]);
        let (set, scaled) = self.scale_set(set, target);
        self.old[index] = set;
        scaled
    }

    pub(super) fn scale_down_all_old(&mut self) -> bool {
        self.active_old_indexes().into_iter().filter(|index| self.scale_old(*index, 0)).count() > 0
    }

    /// Scales down the old ReplicaSets: first their unavailable replicas, then as many others as maxUnavailable allows.
    pub(super) fn shrink_old(&mut self) {
        let Some(new) = &self.new else { return };
        let min_available = self.replicas - self.max_unavailable;
        let new_unavailable = replicas(new) - available(new);
        let max_down = self.total_replicas() - min_available - new_unavailable;
        if max_down > 0 {
            self.scale_down_old(max_down, |set| replicas(set) - available(set));
            self.scale_down_old(self.all().map(available).sum::<i32>() - min_available, replicas);
        }
    }

    fn active_old_indexes(&self) -> Vec<usize> {
        (0..self.old.len()).filter(|index| replicas(&self.old[*index]) > 0).collect()
    }

    /// Removes up to `budget` replicas from the old ReplicaSets, oldest first, and at most `removable` from each.
    fn scale_down_old(&mut self, mut budget: i32, removable: fn(&ReplicaSet) -> i32) {
        let mut order = self.active_old_indexes();
        order.sort_by_key(|index| (self.old[*index].created(), self.old[*index].name().to_owned()));
        for index in order {
            let count = budget.min(removable(&self.old[index]));
            if count > 0 {
                self.scale_old(index, replicas(&self.old[index]) - count);
                budget -= count;
            }
        }
    }

    /// Applies a change of the Deployment's replicas. A single active ReplicaSet gets all of them, and a finished
    /// rollout empties the old ones. During a rolling update, all are scaled proportionally, to spread the risk.
    pub(super) fn scale_all(&mut self) {
        if let Some(single) = self.active_or_latest() {
            self.scale(single, self.replicas);
            return;
        }
        let saturated = self.new.as_ref().is_some_and(|new| {
            replicas(new) == self.replicas && desired(new) == Some(self.replicas) && available(new) == self.replicas
        });
        if saturated {
            self.scale_down_all_old();
        } else if !uses_recreate(self.deployment) {
            self.scale_proportionally();
        }
    }

    fn active_or_latest(&self) -> Option<ReplicaSetRef> {
        let new_active = self.new.as_ref().is_some_and(|new| replicas(new) > 0);
        match (self.active_old_indexes().as_slice(), new_active) {
            ([], _) if self.new.is_some() => Some(ReplicaSetRef::New),
            ([], _) => {
                let latest = (0..self.old.len()).max_by_key(|index| self.old[*index].created())?;
                Some(ReplicaSetRef::Old(latest))
            }
            ([index], false) => Some(ReplicaSetRef::Old(*index)),
            _ => None,
        }
    }

    fn scale_proportionally(&mut self) {
        let mut members = Vec::from_iter(self.active_old_indexes().into_iter().map(ReplicaSetRef::Old));
        if self.new.as_ref().is_some_and(|new| replicas(new) > 0) {
            members.push(ReplicaSetRef::New);
        }
        let total: i32 = members.iter().map(|which| replicas(self.replica_set(*which))).sum();
        // Proportional scaling uses the whole surge, so it is capped: a huge maxSurge only means "no limit".
        let all_full = members.iter().fold(0_i32, |sum, _| sum.saturating_add(self.replicas));
        let allowed = if self.replicas > 0 { (self.replicas + self.max_surge).min(all_full.max(total)) } else { 0 };
        let to_add = allowed - total;
        // Larger ReplicaSets come first. Among equal ones, the newest grows first and the oldest shrinks first.
        members.sort_by(|a, b| {
            let (a, b) = (self.replica_set(*a), self.replica_set(*b));
            let by_age = a.created().cmp(&b.created());
            replicas(b).cmp(&replicas(a)).then(if to_add > 0 { by_age.reverse() } else { by_age })
        });
        let mut added = 0;
        let mut sizes = Vec::with_capacity(members.len());
        for which in &members {
            let share = if to_add == 0 { 0 } else { self.proportional_change(self.replica_set(*which), to_add, added) };
            sizes.push(replicas(self.replica_set(*which)) + share);
            added += share;
        }
        if let Some(first) = sizes.first_mut() {
            *first = (*first + to_add - added).max(0);
        }
        for (which, size) in members.into_iter().zip(sizes) {
            self.scale(which, size);
        }
    }

    fn scale(&mut self, which: ReplicaSetRef, target: i32) {
        match which {
            ReplicaSetRef::New => self.scale_new(target),
            ReplicaSetRef::Old(index) => self.scale_old(index, target),
        };
    }

    fn replica_set(&self, which: ReplicaSetRef) -> &ReplicaSet {
        match which {
            ReplicaSetRef::New => self.new.as_ref().expect("only chosen when there is one"),
            ReplicaSetRef::Old(index) => &self.old[index],
        }
    }

    fn proportional_change(&self, set: &ReplicaSet, to_add: i32, added: i32) -> i32 {
        let size = replicas(set);
        if size == 0 || to_add == added {
            return 0;
        }
        let fraction = self.ideal_replica_change(set, size);
        let allowed = to_add - added;
        if to_add > 0 { fraction.min(allowed) } else { fraction.max(allowed) }
    }

    fn ideal_replica_change(&self, set: &ReplicaSet, size: i32) -> i32 {
        if self.replicas == 0 {
            return -size;
        }
        let before = set
            .annotation(MAX_REPLICAS)
            .and_then(|number| number.parse::<i32>().ok())
            .or(self.status.replicas)
            .filter(|count| *count > 0)
            .unwrap_or(self.replicas);
        let scaled = f64::from(size) * f64::from(self.replicas + self.max_surge) / f64::from(before);
        scaled.round() as i32 - size
    }
}

fn desired(set: &ReplicaSet) -> Option<i32> {
    set.annotation(sets::DESIRED_REPLICAS)?.parse().ok()
}

#[derive(Clone, Copy)]
enum ReplicaSetRef {
    New,
    Old(usize),
}
