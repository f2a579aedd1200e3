//! Kubelet flags, KubeletConfiguration and image registry credentials.
//!
//! Of the kubelet crates, it may depend on none. See `docs/design/node.md`.

pub mod credential_provider;
mod feature_gates;
pub mod fields;
pub mod flags;
pub mod keyring;
mod layers;
pub mod memory_qos;
pub mod overrides;
pub mod resource_managers;
pub mod settings;
mod unsupported;
#[cfg(test)]
mod upstream_tests;
