//! Registry mirrors, CAs and credentials for containerd.
//!
//! Local and kubeadm clusters share the [`syntax`] of registry names and of containerd's files. In a kubeadm cluster,
//! the [`command`] stores validated [`settings`] in a Secret ([`cluster`]), from which each [`node`] configures its
//! containerd.

pub mod cluster;
pub mod command;
mod containerd_config;
pub mod node;
pub mod settings;
pub mod syntax;
