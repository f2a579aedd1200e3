//! Converts a pod's spec to the CRI configuration of its containers.

pub mod config;
pub mod env;
mod env_file;
pub mod services;
