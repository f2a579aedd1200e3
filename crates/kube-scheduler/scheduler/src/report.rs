//! The API writes that follow a failed scheduling attempt.

use std::sync::Arc;

use scheduling::PodInfo;
use scheduling::devices::ClaimStep;
use scheduling::post_filter::Nomination;

/// The PodScheduled condition and FailedScheduling event of a pod, and the preemption to execute for it.
#[derive(Debug)]
pub struct Report {
    pub pod: Arc<PodInfo>,
    pub reason: &'static str,
    pub message: String,
    pub nomination: Nomination,
    /// The pods to evict from the nominated node.
    pub victims: Vec<Arc<PodInfo>>,
    /// Pods of lower priority that lose their nomination to the same node.
    pub demoted: Vec<Arc<PodInfo>>,
    /// A ResourceClaim to deallocate. The result of that write goes to `Core::claims_written`.
    pub release: Option<ClaimStep>,
}

impl Report {
    /// A report that evicts nothing and keeps the pod's nomination.
    pub fn new(pod: Arc<PodInfo>, reason: &'static str, message: String) -> Self {
        let (victims, demoted) = (Vec::new(), Vec::new());
        Report { pod, reason, message, nomination: Nomination::Keep, victims, demoted, release: None }
    }

    /// A report that also clears `status.nominatedNodeName`.
    pub(crate) fn clearing_nomination(pod: Arc<PodInfo>, reason: &'static str, message: String) -> Self {
        Report { nomination: Nomination::Clear, ..Report::new(pod, reason, message) }
    }
}
