//! Resolves NetworkPolicies to the addresses and ports that they allow.
//!
//! This crate is pure. kube-podnet enforces the resulting [`plan::NodePolicyRules`], and `coxswain why` explains it.

pub mod dns;
pub mod handover;
pub mod plan;
pub mod pods;
pub mod rule;
pub mod scope;
pub mod watches;
