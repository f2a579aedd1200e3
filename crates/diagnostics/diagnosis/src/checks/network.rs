//! Checks of Services, connections and NetworkPolicies.

pub mod connection;
pub(crate) mod isolation;
pub mod policy;
pub mod port;
pub mod selectors;
pub mod service;
pub mod traffic;
