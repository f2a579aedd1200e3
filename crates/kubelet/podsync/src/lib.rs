//! The kubelet's decisions about one pod, as pure functions.
//!
//! `(pod, runtime state, probe results, sync state, now) -> plan and status`. Nothing here reads a clock, a file or a
//! socket. The kubelet's pod worker supplies the input and executes the plan.

mod actions;
pub mod admit;
pub mod backoff;
pub mod conditions;
pub mod cpus;
pub mod devices;
pub mod disk_limits;
pub mod duration;
pub mod eviction;
pub mod expand;
pub mod gated_fields;
pub mod image_gc;
pub mod image_name;
pub mod labels;
mod lost_containers;
pub mod memory_qos;
mod phase;
pub mod plan;
pub mod pod;
pub mod probe;
pub mod qos;
pub mod quantity;
mod reason;
pub mod resize;
pub mod resources;
pub mod restart;
pub mod restore;
mod runtime;
pub mod shutdown;
pub mod status;
pub mod swap;
mod sync_state;
pub mod sysctl;
pub mod transitions;
pub mod victim;
pub mod volume_pressure;

pub use actions::{ContainerKill, ContainerStart, KillSteps, Plan, StartJob};
pub use backoff::Backoff;
pub use plan::{PlanInput, PodLifecycle, plan_pod_actions};
pub use probe::{Outcome, ProbeResults};
pub use reason::Reason;
pub use resize::{PodCgroup, Resize};
pub use runtime::{Container, Exit, PodRuntime, Sandbox, State};
pub use status::status;
pub use sync_state::SyncState;

#[cfg(test)]
pub(crate) mod testing;
