//! Checks of one container and the program in it.

pub mod container;
pub(crate) mod container_log;
pub mod dependency;
pub mod dns;
pub mod environment;
pub(crate) mod log_cause;
pub(crate) mod log_subject;
pub(crate) mod peer_dns;
pub mod rbac;
pub(crate) mod resource_limits;
pub mod running;
