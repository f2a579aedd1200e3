//! The store operations of `kubeadm recover`, for the members that kubeadm runs.
//!
//! - [`quorum`] decides whether a quorum may be forced, [`rebuild`] forces it, and [`fence`] tells the members that
//!   were left out, by it or by a restore.
//! - [`health`] tells whether the store has a quorum.
//! - [`quota`] makes room in a full store.
//! - [`leases`] replaces a lost Lease store.
//!
//! All calls block. Nothing here reads kubeadm's configuration; callers pass the values that a function needs.

#![deny(missing_docs)]

pub mod fence;
pub mod health;
pub mod leases;
mod member;
pub mod quorum;
pub mod quota;
pub mod rebuild;
