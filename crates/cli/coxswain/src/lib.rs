//! The `coxswain` command, which runs local Kubernetes clusters.
//!
//! A cluster is a directory with a record ([`cluster`]) from which every daemon's command line is derived ([`units`]).
//! The control plane runs on the host. Each node is a set of Linux namespaces with its own root filesystem
//! ([`node_root`]). Commands hold the directory's lock while they change the cluster, and a [`supervisor`] restarts
//! daemons between commands.
//!
//! Modules import only downwards: commands, then the steps that start and stop a cluster, units, host resources, the
//! record, and settings. `tidy` refuses import cycles.

mod addons;
mod api_commands;
pub mod catalog;
pub mod cleanup;
pub mod cli;
pub mod cluster;
mod cni_results;
pub mod config;
mod container;
mod container_nat;
mod crun;
mod data_dir;
mod deferred;
pub mod down;
mod forward;
pub mod host;
mod image_archive;
mod image_cache;
mod image_list;
pub mod images;
mod interrupt;
mod kubeconfig;
mod log_export;
mod migrate;
mod names;
pub mod namespaces;
pub mod network;
mod node_cgroup;
mod node_config;
mod node_data;
mod node_layout;
mod node_programs;
mod node_root;
mod node_routes;
mod nodes;
pub mod oci;
mod pod_routes;
pub mod ports;
mod preflight;
mod process;
mod publish;
mod readiness;
mod redact;
mod registries;
mod reservation;
mod security;
mod shutdown;
mod snapshot;
mod snapshot_commands;
mod start;
mod status;
pub mod steps;
mod subnets;
mod supervisor;
mod switches;
mod topology;
pub mod unit;
pub mod units;
pub mod up;
mod upgrade;
mod volumes;
