//! The store operations of `kubeadm recover` and `kubeadm restore`, for the members that kubeadm runs. All calls block.
//!
//! - [`quorum`] decides whether a quorum may be forced, [`rebuild`] forces it, and [`fence`] tells the members that
//!   were left out, by it or by a restore.
//! - [`health`] tells whether the store has a quorum.
//! - [`quota`] makes room in a full store.
//! - [`leases`] replaces a lost Lease store.

pub mod fence;
pub mod health;
pub mod leases;
pub(crate) mod quorum;
pub mod quota;
pub(crate) mod rebuild;
