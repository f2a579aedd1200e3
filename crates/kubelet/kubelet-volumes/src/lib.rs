//! Kubelet volume manager and volume plugins.
//!
//! Of the kubelet crates, it may depend on `kubelet-devices` and the layers below it. See `docs/design/node.md`.

mod atomic_writer;
pub mod backup_store;
mod certificates;
pub mod csi;
pub mod directory;
pub mod disk;
mod fs_group;
pub mod image;
mod layout;
mod local_device;
pub mod mounts;
mod nfs;
pub mod projection;
pub mod propagation;
mod provisioned;
pub mod pvc;
#[cfg(test)]
mod scratch;
mod selinux;
pub mod sub_path;
pub mod token;
pub mod transfer;
pub mod usage_cache;
pub mod volume;
pub mod volume_manager;
mod wiped;

pub use local_device::is_block_device;
pub use provisioned::deleted::reclaimable as space_of_deleted_volumes;
pub use provisioned::purger::{find_deleted_volumes, purge_deleted_volumes};
pub use provisioned::undelete::{list_deleted_volumes, undelete_volume};
pub use provisioned::usage::{Evictor, Monitor};

#[cfg(test)]
mod certificates_tests;
#[cfg(test)]
#[path = "../../kubelet-runtime/src/file_lease.rs"]
mod file_lease;
#[cfg(test)]
mod mounted_update_tests;
