//! Volumes of the built-in provisioner: the protocol between the PV controller, the kubelet and the `volumes` commands.
//!
//! A node keeps a [`Record`] of each directory, and lists the UIDs of their PVs in its
//! [`HELD`] annotation. It deletes a directory only when [`decide`] says so. The controller keeps
//! [`FINALIZER`] on the PV until the UID leaves that list.
//!
//! [`limited`] describes volumes whose size is enforced, and [`moves`] how a volume changes its node or class.
//! [`deleted`] describes how long a deleted volume is kept, and [`deleted_dir`] stores it. [`backups`] has the
//! requests that back volumes up.

mod adoption;
pub mod backups;
pub mod deleted;
pub mod deleted_dir;
pub mod limited;
pub mod moves;
mod new_volume;
mod reclaim;
mod record;
pub mod switch;
mod volume;

pub use adoption::adoption_manifest;
pub use new_volume::{new_volume, parent_directory};
pub use reclaim::{Decision, decide, owns_legacy_directory};
pub use record::{CLAIM_LINKS, DEFAULT_PARENT, LEGACY_RECORDS, MoveDestination, RECORD_COPIES_DIR, RECORDS, Record};
pub use volume::{
    CREATED, FINALIZER, HELD, VOLUME_TYPE, affinity, bytes, capacity, directory, format_bytes, is_built_in,
    is_no_relationship_error, is_provisioned, is_volume_name, node_name, request,
};
