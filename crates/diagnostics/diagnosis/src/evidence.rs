//! The state of a diagnosis, and the lookups that checks share.

pub(crate) mod config_drift;
pub mod events;
pub(crate) mod intentional;
pub(crate) mod investigation;
pub(crate) mod managed_by;
pub mod missing;
pub(crate) mod pod_set;
pub mod program;
pub mod references;
pub(crate) mod related;
pub mod silence;
