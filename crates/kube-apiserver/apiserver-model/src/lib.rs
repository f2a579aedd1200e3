//! The API server's data model: users, request attributes, the kind catalog, encodings and the webhook client.
//!
//! This is the lowest layer. It may not depend on any other `apiserver-*` crate.

pub mod authz;
pub mod blocking;
pub mod catalog;
pub mod config_file;
pub mod egress;
pub mod http;
pub mod identity;
pub mod match_conditions;
pub mod metrics;
pub mod object;
pub mod object_schema;
pub mod options;
pub mod patch_operations;
pub mod scale;
pub mod unix_socket;
pub mod user;
pub mod validation;
pub mod webhook;
