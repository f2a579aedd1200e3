//! The states of a pod worker. They are kept in memory only: a new worker derives them again from the pod, the runtime
//! and the pod's checkpoints.

use std::time::Duration;

use podsync::Reason;

/// Whether the pod's containers should run. No transition leads back to an earlier state.
///
/// | From | To | When |
/// |---|---|---|
/// | `New` | `Admitted` or `Rejected` | Admission runs |
/// | `Admitted` | `Rejected` | The start job fails with a reason for which `is_rejection` holds |
/// | `Admitted` | `Terminating(Failed)` | The pod is evicted or exceeds its deadline |
/// | `Admitted` | `Terminating(Ended)` | The pod is deleted or has a terminal phase |
/// | `Rejected` | `Terminating(Rejected)` | The next sync |
/// | `Terminating(Ended)` | `Terminating(Failed)` | A store restore undoes the deletion |
/// | `Terminating` | `Terminating(Rejected)` | A start job that was still running fails in that way |
pub(super) enum Lifecycle {
    /// Admission has not run. It runs once, as soon as the runtime has reported the pod's state.
    New,
    /// The containers are kept running according to the pod's restart policy.
    Admitted,
    /// Admission rejected the pod, or its start job could not get CPUs, memory, devices or a volume attachment slot.
    /// The next sync starts its termination.
    Rejected(Reason),
    /// The containers are stopping or have stopped, and none starts again.
    Terminating(Cause),
}

/// The cause of a termination.
pub(super) enum Cause {
    /// The pod was deleted, or its phase is `Succeeded` or `Failed`. Becomes `Failed` if a store restore undoes that.
    Ended,
    /// The kubelet fails the pod, for example because it was evicted or exceeded `activeDeadlineSeconds`.
    Failed(Reason),
    /// The node rejected the pod. This replaces any other cause.
    Rejected(Reason),
}

impl Lifecycle {
    /// Records a rejection. A start job can report one after the termination has begun.
    pub fn reject(&mut self, reason: Reason) {
        *self = if self.is_terminating() { Self::Terminating(Cause::Rejected(reason)) } else { Self::Rejected(reason) };
    }

    pub fn is_terminating(&self) -> bool {
        matches!(self, Self::Terminating(_))
    }

    pub fn rejection(&self) -> Option<&Reason> {
        match self {
            Self::Rejected(reason) | Self::Terminating(Cause::Rejected(reason)) => Some(reason),
            _ => None,
        }
    }
}

impl Cause {
    /// Returns the reason for the pod's status if the kubelet fails the pod.
    pub fn failure(&self) -> Option<&Reason> {
        match self {
            Self::Ended => None,
            Self::Failed(reason) | Self::Rejected(reason) => Some(reason),
        }
    }
}

/// The progress of the cleanup after the last container has stopped. The variants are passed in order.
///
/// It is separate from [`Lifecycle`] because a pod that completes by itself can be cleaned up while `Admitted`.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Cleanup {
    /// The pod may still hold volumes and devices. A failed release is retried after `backoff`.
    Pending { backoff: Duration },
    /// Its volumes and devices are released. A pod that is not being deleted stays in this state.
    Released,
    /// Its deletion is also complete in the API server. Only containers, sandboxes and files remain to be removed.
    Deleted,
}

impl Cleanup {
    pub fn is_released(self) -> bool {
        !matches!(self, Self::Pending { .. })
    }
}
