//! The `volumes` commands that `kubeadm` and `coxswain` both offer, for the volumes of the built-in StorageClasses.
//!
//! `inventory` compares a host's directories with the cluster's PVs, and `moving` moves PVCs to another node or class.
//! [`deleted`] reaches the deleted volumes that nodes still keep, and `deleted_on_host` those of this host.
//! [`backups`] backs volumes up for kubeadm, and `moving::recovery` restores those of a lost node.
//! `stranded` is the check before a node is removed. The decisions that daemons share are in `local-volumes`.

pub mod backups;
mod command;
pub mod deleted;
mod deleted_on_host;
mod inventory;
mod kubelets;
mod moving;
mod objects;
mod stranded;

pub use self::command::Volumes;
pub use self::inventory::{ORPHANED, Volume, VolumeHost};
pub use self::moving::recovery::RecoverNode;
pub use self::stranded::check_stranded;
