//! Founds, joins, upgrades and leaves clusters on hosts with systemd, and keeps their certificates.
//!
//! A command makes a list of steps (`plan`), which is printed or carried out (`step`); every step may be done again. All
//! that a host runs, programs and flags, is one directory (`release`). What hosts have in common is in the cluster (`shared`).

mod addons;
mod address_change;
mod backup;
mod belongings;
mod cert_dir;
mod certs_daemon;
mod cleanup;
pub mod cli;
mod component_configs;
mod config;
mod daemons;
mod deferred;
mod doctor;
mod explain;
mod fence;
mod firewall;
mod fleet_host;
mod health;
mod host_volumes;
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
mod rotation;
mod sa_rotation;
mod sealed;
mod shared;
mod step;
mod token;
mod upgrade;
mod version_host;
mod virtual_ip;

pub use lease_move::MoveLeases;
