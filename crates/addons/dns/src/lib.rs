//! kube-dns: the cluster's DNS server.
//!
//! [`records`] derives the names of one Service, [`index`] holds all names, and [`zone`] answers queries from them, all
//! without IO. [`handler`] serves the responses over UDP and TCP, and passes external names to [`forward`]. Cluster
//! names are answered from memory, so they resolve while the API server is down.

pub mod autopath;
mod cache;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod forward;
pub mod handler;
pub mod index;
pub mod metrics;
pub mod records;
mod resolv_conf;
pub mod run;
pub mod server;
mod tcp;
mod udp;
pub mod zone;
