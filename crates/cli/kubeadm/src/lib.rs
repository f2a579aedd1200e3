//! Creates, joins, upgrades and resets clusters on hosts with systemd, and renews their certificates.
//!
//! A command builds a list of idempotent steps (`plan`), which are printed or run (`step`). The programs and flags that
//! a host runs are in one directory (`release`). The state that all hosts share is stored in the cluster
//! (`cluster_state`).

mod addons;
mod address_change;
mod backup;
mod ca_rotation;
mod cert_dir;
mod certs_daemon;
mod cleanup;
pub mod cli;
mod cluster_state;
mod cni_setup;
mod component_configs;
mod config;
mod daemons;
mod deferred;
mod doctor;
mod explain;
mod fence;
mod firewall;
mod health;
mod host_traits;
mod images;
mod key_check;
mod lease_move;
mod lease_store;
mod members;
mod node_addresses;
mod paths;
mod plan;
mod registries;
mod release;
mod removal;
mod revocation;
mod rollback;
mod runtime;
mod sa_rotation;
mod setup_record;
mod shared_keys;
mod step;
mod store_recovery;
mod subnets;
mod token;
mod upgrade;
mod user_files;
mod users;
mod virtual_ip;
mod volumes;

pub use lease_move::MoveLeases;
