//! The API client of `coxswain why` and `coxswain history`, shared with the dashboard.
//!
//! All requests are GETs through a [`Transport`], which supplies the server and the user's credentials.

mod connect;
mod discovery;
pub mod history;
mod overrides;
mod page;
mod ports;
mod remote;
mod target;
#[cfg(test)]
mod tests;
mod transport;
mod why;
mod yaml;

pub use connect::ConnectArgs;
pub use diagnosis::{ClusterFault, Diagnosis, Verdict, escape, json_text};
pub use overrides::Overrides;
pub use target::Target;
pub use transport::{BoxError, Error, Transport};
pub use why::{cluster_faults, explain, scan};
pub use yaml::yaml_text;
