//! The host and cluster setup that `kubeadm` and `coxswain` share.
//!
//! - For the daemons: [`daemon_flags`], and the files of the API server's [`security`] settings.
//! - On the host: [`files`], [`system`], [`certs`], [`cni`] plugins, [`kernel`] modules and containerd's
//!   [`registry_syntax`].
//! - Blocking clients: [`rest`] for the API server and [`store_client`] for the store.
//! - In the cluster: [`built_ins`], [`dns_pods`], [`ingress`], [`monitoring`], the [`stored_config`] and the user's
//!   [`manifests`].
//!
//! Nothing here reads kubeadm's configuration; callers pass the values that a function needs. Log events keep their
//! `kubeadm::` targets, so that `RUST_LOG=kubeadm=debug` selects them.

#![deny(missing_docs)]

pub mod built_ins;
pub mod certs;
pub mod cni;
pub mod daemon_flags;
pub mod dns_pods;
pub mod files;
pub mod ingress;
pub mod kernel;
pub mod lease_override;
pub mod manifests;
pub mod migrate_settings;
pub mod monitoring;
pub mod registry_syntax;
pub mod resource;
pub mod rest;
pub mod security;
pub mod store_client;
pub mod stored_config;
pub mod system;
pub mod table;
pub mod yaml;
