//! Decides which hosts may run their step. Pure.
//!
//! Every control-plane agent makes this decision and stores it by compare-and-swap, so no leader is needed.

#[cfg(test)]
mod simulation;

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::order::{Order, RolloutAction};
use crate::report::Phase;

/// The decisions made for one order. They are never reverted.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Rollout {
    /// The hosts that have been allowed to start their upgrade.
    pub turns: BTreeSet<String>,
    /// The first host that failed.
    pub stopped_by: Option<String>,
}

impl Rollout {
    /// Whether a waiting host may start its step.
    pub fn may_start(&self, node: &str) -> bool {
        self.stopped_by.is_none() && self.turns.contains(node)
    }
}

/// A host that the order names and that is still in the cluster.
#[derive(Clone, Debug)]
pub struct ObservedHost {
    pub name: String,
    pub is_control_plane: bool,
    /// `Idle` until the host has accepted this order.
    pub phase: Phase,
    /// Whether it runs a step, possibly of an earlier order.
    pub is_running: bool,
    pub not_ready_since: Option<Timestamp>,
}

#[derive(Debug, PartialEq)]
pub enum Progress {
    Ongoing,
    Complete,
    StoppedBy(String),
    Cancelled,
    Expired,
}

pub fn progress(order: &Order, hosts: &[ObservedHost], rollout: &Rollout, now: Timestamp) -> Progress {
    let failed = hosts.iter().find(|host| host.phase == Phase::Failed).map(|host| &host.name);
    match rollout.stopped_by.as_ref().or(failed) {
        _ if order.action == RolloutAction::Cancel => Progress::Cancelled,
        Some(name) => Progress::StoppedBy(name.clone()),
        None if hosts.iter().all(|host| host.phase == Phase::Done) => Progress::Complete,
        None if now >= order.expires => Progress::Expired,
        None => Progress::Ongoing,
    }
}

/// Returns the rollout with the next hosts allowed to start, or marked as stopped if a host has failed.
pub fn advance_rollout(order: &Order, hosts: &[ObservedHost], rollout: &Rollout, now: Timestamp) -> Rollout {
    let mut next = rollout.clone();
    match progress(order, hosts, rollout, now) {
        Progress::Ongoing => next.turns.extend(hosts_to_start(order, hosts, rollout, now)),
        Progress::StoppedBy(name) => next.stopped_by = Some(name),
        Progress::Complete | Progress::Cancelled | Progress::Expired => {}
    }
    next
}

fn hosts_to_start(order: &Order, hosts: &[ObservedHost], rollout: &Rollout, now: Timestamp) -> Vec<String> {
    // Nodes that are not Ready may be the reason for a rollback.
    let is_healthy =
        |host: &ObservedHost| host.not_ready_since.is_none() || matches!(order.action, RolloutAction::Rollback { .. });
    let has_turn = |host: &ObservedHost| rollout.turns.contains(&host.name);
    let is_pending = |host: &ObservedHost| host.is_control_plane && host.phase != Phase::Done;

    // A host counts against the batch size until it is done and Ready, and again if it stops being Ready.
    let holds_slot =
        |host: &&ObservedHost| host.is_running || (has_turn(host) && !(host.phase == Phase::Done && is_healthy(host)));
    let mut busy = Vec::from_iter(hosts.iter().filter(holds_slot));
    // One lost host does not hold up the rollout. A second one does, because the change may be the cause.
    let is_lost =
        |host: &ObservedHost| host.not_ready_since.is_some_and(|since| now.duration_since(since) >= order.host_timeout);
    if let Some(lost) = busy.iter().position(|host| is_lost(host) && !is_pending(host)) {
        busy.remove(lost);
    }

    let is_control_planes_turn = hosts.iter().any(is_pending);
    let slots = if is_control_planes_turn {
        // All control-plane nodes must be up, for quorum, and have the packages, so that any of them can serve those.
        let is_prepared = |host: &ObservedHost| is_healthy(host) && matches!(host.phase, Phase::Waiting | Phase::Done);
        usize::from(busy.is_empty() && hosts.iter().filter(|host| host.is_control_plane).all(is_prepared))
    } else if busy.iter().any(|host| host.is_control_plane) {
        0
    } else {
        order.batch_size.saturating_sub(busy.len())
    };
    let mut waiting = Vec::from_iter(hosts.iter().filter(|host| {
        host.is_control_plane == is_control_planes_turn
            && host.phase == Phase::Waiting
            && is_healthy(host)
            && !has_turn(host)
    }));
    waiting.sort_by_key(|host| (host.not_ready_since.is_some(), host.name.as_str()));
    waiting.into_iter().take(slots).map(|host| host.name.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::order::tests::order;

    /// Each word is a name, which starts with `c` for a control plane, a colon, and letters: the phase's initial
    /// (`X` for failed), `t` if it has had its turn, and `n` if it is briefly not Ready or `l` if it is lost.
    fn new_turns(order: &Order, words: &str) -> String {
        let (now, mut rollout, mut hosts) = (Timestamp::UNIX_EPOCH, Rollout::default(), Vec::new());
        for (name, letters) in words.split(' ').filter_map(|word| word.split_once(':')) {
            let phases = [Phase::Idle, Phase::Fetching, Phase::Waiting, Phase::Running, Phase::Done, Phase::Failed];
            let phase = phases["IFWRDX".find(&letters[..1]).expect("a phase")];
            let lost = letters.contains('l').then(|| now - order.host_timeout);
            rollout.turns.extend(letters.contains('t').then(|| name.to_owned()));
            hosts.push(ObservedHost {
                name: name.into(),
                is_control_plane: name.starts_with('c'),
                phase,
                is_running: phase == Phase::Running,
                not_ready_since: lost.or(letters.contains('n').then_some(now)),
            });
        }
        Vec::from_iter(advance_rollout(order, &hosts, &rollout, now).turns.difference(&rollout.turns).cloned())
            .join(" ")
    }

    #[test]
    fn control_planes_go_one_at_a_time_and_then_workers_in_batches() {
        let order = Order { batch_size: 2, ..order() };
        for (hosts, expected) in [
            ("c1:W c2:W w1:W", "c1"),
            ("c1:W c2:F w1:W", ""),
            ("c1:W c2:Wl w1:W", ""),
            ("c1:Wtl c2:W w1:W", ""),
            ("c1:Dtn c2:W w1:W", ""),
            ("c1:Dt c2:W w1:I", "c2"),
            ("c1:Dt w1:W w2:Wn w3:W w4:W", "w1 w3"),
            ("c1:Dtn w1:W", ""),
            ("c1:Dtl w1:W", "w1"),
            ("c1:Dt w1:Rt w2:Dtn w3:W", ""),
            ("c1:Dt w1:Rtl w2:Rt w3:W w4:W", "w3"),
            ("c1:Dt w1:Rtl w2:Dtl w3:Rt w4:W", ""),
            ("c1:Dt w1:Xt w2:W", ""),
        ] {
            assert_eq!(new_turns(&order, hosts), expected, "{hosts}");
        }
    }

    #[test]
    fn a_rollback_includes_nodes_that_are_not_ready() {
        let order = Order { action: RolloutAction::Rollback { change: String::new() }, ..order() };
        for (hosts, expected) in [("c1:Wn c2:Wn", "c1"), ("c1:Wtl c2:W", ""), ("c1:Dtn w1:Wn w2:W", "w2")] {
            assert_eq!(new_turns(&order, hosts), expected, "{hosts}");
        }
    }

    #[test]
    fn an_expired_order_gives_no_turn() {
        assert_eq!(new_turns(&Order { expires: Timestamp::UNIX_EPOCH, ..order() }, "c1:W"), "");
    }
}
