//! From a pod's spec to what the runtime is asked to create.

pub mod config;
pub mod dns;
pub mod downward;
pub mod env;
mod env_file;
pub mod hosts;
pub mod isolation;
pub mod log_links;
pub mod ranges;
pub mod sandbox;
pub mod security;
pub mod services;
