//! Checks of workload controllers and autoscalers.

pub mod autoscaler;
pub mod cron;
pub mod job;
pub mod lost_pods;
pub mod rollout;
pub mod surge;
pub mod template;
pub mod workload;
