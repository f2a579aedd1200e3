//! The heartbeat: this node's Lease in kube-node-lease, renewed four times per duration.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Resource;
use kube::api::{Api, PostParams};
use kubelet_common::dependencies;
use kubelet_common::deps::{HasNode, HasSettings};
use kubelet_common::node_cache::NodeCache;
use kubelet_config::settings::Settings;

dependencies! {
    /// Dependencies of node lease renewal.
    pub trait LeaseDeps: HasNode + HasSettings {}
}

const NAMESPACE: &str = "kube-node-lease";
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_MAX: Duration = Duration::from_secs(7);
/// The timeout of a renewal. The API server's own is one minute, by which time the node would be marked unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(deps: Arc<dyn LeaseDeps>, client: kube::Client) {
    let api: Api<Lease> = Api::namespaced(client, NAMESPACE);
    let seconds = deps.settings().config.node_lease_duration_seconds;
    let period = Duration::from_secs(u64::from(seconds.unsigned_abs())) / 4;
    let mut previous: Option<Lease> = None;
    let mut retry = RETRY_FIRST;
    loop {
        let renewed =
            tokio::time::timeout(REQUEST_TIMEOUT, renew(deps.settings(), deps.node(), &api, previous.take(), seconds))
                .await;
        match renewed.unwrap_or_else(|elapsed| Err(kube::Error::Service(elapsed.into()))) {
            Ok(lease) => {
                previous = Some(lease);
                retry = RETRY_FIRST;
                tokio::time::sleep(period).await;
            }
            Err(error) => {
                tracing::debug!(%error, "failed to renew node lease");
                tokio::time::sleep(client::backoff::jitter(retry)).await;
                retry = (retry * 2).min(RETRY_MAX);
            }
        }
    }
}

async fn renew(
    settings: &Settings,
    node: &NodeCache,
    api: &Api<Lease>,
    previous: Option<Lease>,
    seconds: i32,
) -> kube::Result<Lease> {
    let name = &settings.node_name;
    let found = match previous {
        Some(lease) => Some(lease),
        None => api.get_opt(name).await?,
    };
    let is_new = found.is_none();
    let mut lease = found.unwrap_or_default();
    lease.metadata.name = Some(name.clone());
    lease.metadata.namespace = Some(NAMESPACE.into());
    if lease.metadata.owner_references.is_none() {
        // The owner reference makes the garbage collector delete the Lease with its Node.
        lease.metadata.owner_references = node.get().and_then(|node| Some(vec![node.owner_ref(&())?]));
    }
    let spec = lease.spec.get_or_insert_with(LeaseSpec::default);
    spec.holder_identity = Some(name.clone());
    spec.lease_duration_seconds = Some(seconds);
    spec.renew_time = Some(MicroTime(Timestamp::now()));
    if is_new {
        api.create(&PostParams::default(), &lease).await
    } else {
        api.replace(name, &PostParams::default(), &lease).await
    }
}
