//! Events, metrics, checkpoints and API object caches shared by the kubelet layers.
//!
//! Of the kubelet crates, it may depend on `kubelet-config`. See `docs/design/node.md`.

pub mod blocking;
pub mod checkpoint;
pub mod deps;
pub mod events;
pub mod fs;
pub mod interrupt;
pub mod keyed_mutex;
mod log_limiter;
pub mod machine;
pub mod metrics;
pub mod node_cache;
pub mod object_cache;
pub mod spans;
