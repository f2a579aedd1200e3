//! What services need from the cluster's network: addresses and node ports that nobody else has, and the `kubernetes`
//! service itself.

pub(crate) mod addresses;
mod allocator;
pub mod kubernetes;
mod service;
mod turn;

pub use service::{Allocated, Services};
