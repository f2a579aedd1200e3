//! The scheduler's decisions: which node a pod goes to, why the others were rejected, and which pods to preempt.
//!
//! Everything here is pure: no clock, no randomness, no IO. A decision depends only on the [`Snapshot`], the pod and a
//! seed, so it can be recorded, replayed and explained. A plugin is one file under `plugins/` and one row of
//! [`plugins::TABLE`]. Preemption victims are chosen in [`plugins::default_preemption`].

pub mod devices;
pub mod diagnosis;
pub mod disks;
pub mod event;
pub mod explain;
mod extended_resources;
pub mod extension_point;
pub mod framework;
pub mod key;
pub mod labels;
mod migration;
pub mod node;
pub mod plugins;
pub mod pod;
mod pod_index;
pub mod ports;
pub mod post_filter;
pub mod profile;
pub mod quantity;
pub mod record;
mod rejection;
pub mod resources;
mod result_cache;
pub mod schedule;
mod seed;
pub mod selector;
mod serde_pairs;
pub mod snapshot;
pub mod storage;
pub mod taints;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
mod topology;

pub use diagnosis::Diagnosis;
pub use event::Event;
pub use node::NodeInfo;
pub use pod::PodInfo;
pub use profile::Profile;
pub use rejection::Rejection;
pub use result_cache::ResultCache;
pub use schedule::{Decision, Outcome, find_candidates, schedule};
pub use snapshot::Snapshot;
