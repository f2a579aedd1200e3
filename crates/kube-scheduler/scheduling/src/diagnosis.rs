//! Why no node fits a pod, in upstream's wording.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::rejection::Rejection;

/// The rejections of one scheduling attempt.
#[derive(Clone, Debug, Default)]
pub struct Diagnosis {
    pub all_nodes: usize,
    /// The plugin whose error failed the whole attempt, and its message.
    pub error: Option<(&'static str, String)>,
    /// The rejection of the pod in `preFilter`, before any node was evaluated.
    pub pre_filter: Option<Rejection>,
    /// The indexes of the rejected nodes, in the order of their rejection.
    nodes: Vec<u32>,
    /// The plugin, reason and number of consecutive `nodes` with the same rejection. There can be thousands.
    runs: Vec<(&'static str, Arc<Rejection>, usize)>,
    /// The rejection that applies to the nodes that were not evaluated.
    pub unevaluated: Option<Rejection>,
    /// The plugins whose queueing hints decide when the pod is retried.
    pub plugins: BTreeSet<&'static str>,
}

#[derive(Clone, Copy, Debug)]
pub struct NodeDiagnosis<'a> {
    /// The node's index in the snapshot.
    pub at: usize,
    pub plugin: &'static str,
    pub rejection: &'a Rejection,
}

impl Diagnosis {
    pub fn new(all_nodes: usize) -> Self {
        Self { all_nodes, ..Self::default() }
    }

    /// Returns text such as `0/3 nodes are available: 1 node(s) were unschedulable, 2 Insufficient cpu.`
    pub fn message(&self) -> String {
        if let Some((plugin, error)) = &self.error {
            return format!("running {plugin:?} filter plugin: {error}");
        }
        let mut text = format!("0/{} nodes are available:", self.all_nodes);
        match &self.pre_filter {
            Some(rejection) => text += &format!(" {rejection}."),
            None => {
                let entries = self.reason_counts();
                if !entries.is_empty() {
                    text += &format!(" {}.", entries.join(", "));
                }
            }
        }
        text
    }

    /// Lines such as `2 Insufficient cpu`, ordered as text, like upstream's.
    fn reason_counts(&self) -> Vec<String> {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        for (_, rejection, nodes) in &self.runs {
            for reason in &rejection.reasons {
                *counts.entry(reason).or_default() += nodes;
            }
        }
        let unevaluated_count = self.all_nodes.saturating_sub(self.nodes.len());
        for reason in self.unevaluated.iter().flat_map(|r| &r.reasons).filter(|_| unevaluated_count > 0) {
            *counts.entry(reason).or_default() += unevaluated_count;
        }
        let mut entries: Vec<String> = counts.into_iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        entries.sort();
        entries
    }

    /// Returns the rejection of the node at this index, if there is one.
    pub fn for_node(&self, at: usize) -> Option<NodeDiagnosis<'_>> {
        self.rejected().find(|n| n.at == at)
    }

    pub fn rejected(&self) -> impl Iterator<Item = NodeDiagnosis<'_>> {
        self.rejection_groups().flat_map(|(plugin, rejection, nodes)| {
            nodes.iter().map(move |at| NodeDiagnosis { at: *at as usize, plugin, rejection })
        })
    }

    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    /// Returns the indexes of the rejected nodes on which preemption might help.
    pub fn resolvable_nodes(&self) -> Vec<u32> {
        self.rejection_groups()
            .filter(|(_, rejection, _)| rejection.resolvable)
            .map(|(.., nodes)| nodes)
            .collect::<Vec<_>>()
            .concat()
    }

    fn rejection_groups(&self) -> impl Iterator<Item = (&'static str, &Rejection, &[u32])> {
        let mut rest = &self.nodes[..];
        self.runs.iter().map(move |(plugin, rejection, count)| {
            (*plugin, &**rejection, rest.split_off(..*count).expect("the runs count the nodes"))
        })
    }

    #[inline]
    pub fn reject(&mut self, at: usize, plugin: &'static str, rejection: &Arc<Rejection>) {
        self.reject_all(&[at as u32], plugin, rejection);
    }

    #[inline]
    pub(crate) fn reject_all(&mut self, places: &[u32], plugin: &'static str, rejection: &Arc<Rejection>) {
        self.nodes.extend_from_slice(places);
        match self.runs.last_mut() {
            Some((by, last, count)) if Arc::ptr_eq(last, rejection) && std::ptr::eq(*by, plugin) => {
                *count += places.len()
            }
            _ => {
                self.plugins.insert(plugin);
                self.runs.push((plugin, rejection.clone(), places.len()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(diagnosis: Diagnosis, expected: &str) {
        assert_eq!(diagnosis.message(), expected);
    }

    fn nodes(reasons: &[&'static [&'static str]]) -> Diagnosis {
        let mut diagnosis = Diagnosis { all_nodes: reasons.len(), ..Diagnosis::default() };
        for (i, reasons) in reasons.iter().enumerate() {
            let reasons = reasons.iter().map(|r| (*r).into()).collect();
            diagnosis.reject(i, "P", &Rejection { reasons, resolvable: true }.into());
        }
        diagnosis
    }

    #[test]
    fn messages() {
        check(
            nodes(&[&["Insufficient cpu"], &["node(s) had untolerated taint(s)"], &["Insufficient cpu"]]),
            "0/3 nodes are available: 1 node(s) had untolerated taint(s), 2 Insufficient cpu.",
        );
        check(
            nodes(&[&["Insufficient cpu", "Insufficient memory"], &["Insufficient memory"]]),
            "0/2 nodes are available: 1 Insufficient cpu, 2 Insufficient memory.",
        );
        let mut some = nodes(&[&["Insufficient cpu"]]);
        some.all_nodes = 3;
        some.unevaluated = Some(Rejection::unresolvable("node(s) didn't satisfy plugin(s) [NodeAffinity]"));
        check(some, "0/3 nodes are available: 1 Insufficient cpu, 2 node(s) didn't satisfy plugin(s) [NodeAffinity].");
        let pre_filter = Some(Rejection::unresolvable("pod affinity terms conflict"));
        check(
            Diagnosis { all_nodes: 3, pre_filter, ..Diagnosis::default() },
            "0/3 nodes are available: pod affinity terms conflict.",
        );
    }
}
