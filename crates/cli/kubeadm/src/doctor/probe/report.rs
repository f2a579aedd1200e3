//! Turns what the probe pods did into findings. No IO.

use std::collections::BTreeMap;

use super::pod::{MAX_NODES, State};
use crate::doctor::finding::{Finding, abbreviate_names};

const NO_POLICY: &str = "pass --namespace with one that has no such policy";

/// The findings of the checks that share the probe pods.
#[derive(Clone, Debug)]
pub struct Report {
    pub create: Vec<Finding>,
    pub start: Vec<Finding>,
    pub streams: Vec<Finding>,
    pub dns: Vec<Finding>,
    pub service: Vec<Finding>,
    pub network: Vec<Finding>,
}

impl Report {
    pub fn skipped(reason: &str) -> Self {
        Self::without_traffic(vec![Finding::skip(reason)], reason)
    }

    pub fn without_traffic(start: Vec<Finding>, reason: &str) -> Self {
        let skip = || vec![Finding::skip(reason)];
        Self { create: skip(), start, streams: skip(), dns: skip(), service: skip(), network: skip() }
    }
}

/// Groups the nodes whose pods ended in the same state. `total` counts all nodes of the cluster. If any pod failed, no
/// `ok` finding is returned.
pub fn startup_findings(pods: &[(&str, &State)], total: usize) -> Vec<Finding> {
    let mut groups: BTreeMap<(u8, &str), Vec<&str>> = BTreeMap::new();
    for (node, state) in pods {
        let key = match state {
            State::Failed(reason) => (0, reason.as_str()),
            State::Starting(reason) => (1, reason.as_str()),
            State::NotRun(reason) => (2, reason.as_str()),
            State::SandboxOnly => (3, ""),
            State::Running => (4, ""),
        };
        groups.entry(key).or_default().push(node);
    }
    if groups.keys().any(|(rank, _)| *rank < 2) {
        groups.remove(&(4, ""));
    }
    let limit = if pods.len() == MAX_NODES && total > MAX_NODES { ", which is the limit" } else { "" };
    let describe = |((rank, reason), nodes): ((u8, &str), Vec<&str>)| match (rank, abbreviate_names(&nodes)) {
        (0, on) => Finding::fail(format!("a pod failed on {on}: {reason}")),
        (1, on) => Finding::fail(format!("a pod did not start in time on {on}: {reason}")),
        (2, on) => Finding::skip(format!("no pod was tried on {on}: {reason}")),
        (3, on) => Finding::skip(format!("a sandbox started on {on}, but no container: the image is not there")),
        _ => Finding::ok(format!("a pod started on {} of {total} nodes{limit}", nodes.len())),
    };
    groups.into_iter().map(describe).collect()
}

/// A failure says nothing about the network if a NetworkPolicy may have caused it.
pub fn traffic_finding(result: Result<String, String>, policy: Option<&str>) -> Finding {
    match (result, policy) {
        (Ok(text), _) => Finding::ok(text),
        (Err(_), Some(policy)) => Finding::skip(format!("NetworkPolicy {policy} isolates the probe pods: {NO_POLICY}")),
        (Err(text), None) => Finding::fail(text),
    }
}

/// Summarizes the attempts to reach the pods of other nodes. Each names a node, and has an error if it failed.
pub fn summarize_cross_node(own: &str, attempts: &[(&str, Option<String>)]) -> Result<String, String> {
    let mut failed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (node, error) in attempts.iter().filter_map(|(node, error)| Some((*node, error.as_deref()?))) {
        failed.entry(error).or_default().push(node);
    }
    let list = |mut nodes: Vec<&str>| {
        nodes.dedup();
        abbreviate_names(&nodes)
    };
    if failed.is_empty() {
        return Ok(format!(
            "a pod on {own} reached pods on {}",
            list(attempts.iter().map(|(node, _)| *node).collect())
        ));
    }
    let faults = Vec::from_iter(failed.into_iter().map(|(error, nodes)| format!("{} ({error})", list(nodes))));
    Err(format!("a pod on {own} cannot reach pods on {}", faults.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_result_share_a_line_and_failures_come_first() {
        let (stuck, refused) = (State::Starting("no IP".into()), State::NotRun("denied".into()));
        let found = startup_findings(&[("a", &State::Running), ("b", &stuck), ("c", &refused), ("d", &stuck)], 5);
        let expected = [
            Finding::fail("a pod did not start in time on b, d: no IP"),
            Finding::skip("no pod was tried on c: denied"),
        ];
        assert_eq!(found, expected);
        assert_eq!(
            startup_findings(&[("a", &State::Running), ("c", &refused)], 5)[1],
            Finding::ok("a pod started on 1 of 5 nodes")
        );
    }

    #[test]
    fn a_policy_excuses_only_a_failure() {
        assert_eq!(traffic_finding(Ok("a".into()), Some("deny")), Finding::ok("a"));
        assert_eq!(traffic_finding(Err("a".into()), None), Finding::fail("a"));
        assert!(!traffic_finding(Err("a".into()), Some("deny")).is_problem());
    }

    #[test]
    fn a_node_fails_if_either_of_its_ip_families_does() {
        assert_eq!(summarize_cross_node("a", &[("b", None), ("b", None)]), Ok("a pod on a reached pods on b".into()));
        let attempts = [("b", None), ("c", None), ("c", Some("IPv6: timed out".into()))];
        assert_eq!(
            summarize_cross_node("a", &attempts),
            Err("a pod on a cannot reach pods on c (IPv6: timed out)".into())
        );
    }
}
