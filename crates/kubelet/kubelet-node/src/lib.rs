//! Kubelet node registration, status, certificates, eviction and image garbage collection.
//!
//! Of the kubelet crates, it may depend on `kubelet-pods` and the layers below it. See `docs/design/node.md`.

pub mod capacity;
pub mod certificates;
mod cni_plugins;
pub mod csi_limits;
mod csi_node;
pub mod eviction;
mod host_addresses;
pub mod image_gc;
pub mod kernel;
pub mod lease;
mod pinned_images;
pub mod pressure;
pub mod register;
pub mod shutdown;
mod status;
