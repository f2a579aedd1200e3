//! Checks of one container and the program in it.

pub mod container;
pub mod container_log;
pub mod dependency;
pub mod dns;
pub mod environment;
pub mod log_cause;
pub mod log_subject;
pub mod peer_dns;
pub mod rbac;
pub mod resource_limits;
pub mod running;
