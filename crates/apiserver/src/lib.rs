//! The API server: the REST and watch API of Kubernetes over a store that speaks etcd v3.
//!
//! Invariants: only this crate talks to the store. Objects are kept as bytes; reads come from the watch cache and copy
//! nothing. A write is one compare-and-swap. One place turns errors into a Status, one writes responses, one signs.
//! Nothing is served without authentication and RBAC.

pub mod admission;
pub mod aggregation;
pub mod audit;
pub mod authn;
pub mod authz;
mod busy;
pub mod cache;
pub mod catalog;
pub mod config;
pub mod documents;
mod excerpt;
pub mod extensions;
pub mod flow;
mod followed;
pub mod form;
pub mod http;
pub mod metrics;
pub mod network;
pub mod object;
mod presence;
pub mod proxy;
pub mod rest;
pub mod server;
pub mod state;
pub mod store;
pub mod subresource;
pub mod webhook;
mod wire;
mod z_pages;
