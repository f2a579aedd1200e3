//! Kubelet plugin registration, device plugins, DRA, and the CPU, memory and topology managers.
//!
//! Of the kubelet crates, it may depend on `kubelet-runtime` and the layers below it. See `docs/design/node.md`.

pub mod allocation;
pub mod cpu_manager;
pub mod device_manager;
pub mod dra;
pub mod memory_manager;
mod metrics;
mod numa;
pub mod plugin_watcher;
pub mod plugins;
pub mod pod_resources;
pub mod topology_manager;
