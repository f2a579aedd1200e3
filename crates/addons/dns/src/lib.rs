//! kube-dns: the cluster's DNS server.
//!
//! [`index`] holds the Services, [`records`] derives the records of one, and [`zone`] answers queries with them, all
//! without IO. [`handler`] serves the responses over UDP and TCP, and passes external names to [`forward`]. Cluster
//! names are answered from memory, so they resolve while the API server is down.

pub mod autopath;
mod cache;
pub mod clients;
pub mod config;
pub mod forward;
pub mod handler;
pub mod index;
pub mod metrics;
pub mod records;
mod resolv_conf;
pub mod run;
pub mod server;
mod service;
mod tcp;
mod udp;
pub mod zone;
