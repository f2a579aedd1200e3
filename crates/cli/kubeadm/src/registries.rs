//! Registry mirrors, CAs and credentials for containerd.
//!
//! The [`command`] stores validated [`settings`] in a Secret ([`cluster`]), from which each [`node`] configures its
//! containerd.

pub mod cluster;
pub mod command;
mod containerd_config;
pub mod node;
pub mod settings;
