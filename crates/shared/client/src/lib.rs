//! The API client of all daemons, built on kube-rs: connections with reloaded certificates, informers, a work queue,
//! leader election and Events.

pub mod accounts;
pub mod backoff;
pub mod connect;
pub mod delegation;
pub mod in_cluster;
pub mod informer;
pub mod kubeconfig;
pub mod leader;
pub mod metrics;
pub mod outbound;
mod pool;
pub mod queue;
pub mod rate;
pub mod recorder;
pub mod secure_port;
pub mod skip_fields;
mod streams;

pub use accounts::Accounts;
pub use connect::{connect, connect_any_host};
pub use informer::{Change, Informer, Key};
pub use kube;
pub use queue::Queue;
pub use recorder::Recorder;

/// Returns whether a patch with a UID was rejected because the object was deleted and recreated.
pub fn is_replaced(status: &kube::core::Status) -> bool {
    let mut causes = status.details.iter().flat_map(|details| &details.causes);
    status.code == 422 && causes.any(|cause| cause.field == "metadata.uid")
}

/// Reads a response body from an untrusted server. Fails if it exceeds `max_bytes`.
pub async fn read_limited_text(body: kube::client::Body, max_bytes: usize) -> kube::Result<String> {
    use http_body_util::{BodyExt as _, Limited};
    let whole = Limited::new(body, max_bytes).collect().await.map_err(kube::Error::Service)?.to_bytes();
    Ok(String::from_utf8_lossy(&whole).into_owned())
}
