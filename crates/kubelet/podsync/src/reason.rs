//! The `reason` and `message` pair of statuses and events.

/// Why a container is waiting or a pod has failed. The texts match upstream's.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Reason {
    pub reason: String,
    pub message: String,
}

impl Reason {
    pub fn new(reason: impl Into<String>, message: impl Into<String>) -> Reason {
        Reason { reason: reason.into(), message: message.into() }
    }
}
