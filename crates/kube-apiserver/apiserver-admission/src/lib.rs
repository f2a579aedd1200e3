//! Admission control for the API server: built-in plugins, webhooks, policies and quota.
//!
//! It may depend on the model, request, storage and auth layers.

pub mod chain;
pub mod config;
pub mod dynamic;
pub mod metrics;
pub mod operation;
pub mod plugin;
mod plugins;
pub mod resource_quota;
