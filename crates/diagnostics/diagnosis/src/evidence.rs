//! The state of a diagnosis, and the lookups that checks share.

pub mod config_drift;
pub mod events;
pub mod intentional;
pub mod investigation;
pub mod managed_by;
pub mod missing;
pub mod pod_set;
pub mod program;
pub mod references;
pub mod related;
pub mod silence;
