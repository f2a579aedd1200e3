//! Checks of workload controllers and autoscalers.

pub(crate) mod autoscaler;
pub mod cron;
pub mod job;
pub(crate) mod lost_pods;
pub mod rollout;
pub(crate) mod surge;
pub mod template;
pub mod workload;
