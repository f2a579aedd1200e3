//! The registered kubelet plugins: CSI drivers, DRA drivers and device plugins.
//!
//! The calls that use them are in `kubelet-volumes`, [`crate::dra`] and [`crate::device_manager`].

pub mod device_plugin;
pub(crate) mod dra_health;
pub(crate) mod liveness;
mod registration_socket;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kubelet_common::accessors;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tonic::transport::Channel;

use crate::metrics::Metrics;
use crate::numa;

/// This is long because a CSI driver may have to query its cloud provider.
pub(crate) const NODE_INFO_TIMEOUT: Duration = Duration::from_secs(120);

/// The generated gRPC types.
#[allow(clippy::derive_partial_eq_without_eq, missing_docs)]
pub mod wire {
    pub mod registration {
        tonic::include_proto!("pluginregistration");
    }
    pub mod csi {
        tonic::include_proto!("csi.v1");
    }
    pub mod dra {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1");
    }
    // The generated v1beta1 client finds its messages under this name.
    use dra as v1;
    pub mod dra_v1beta1 {
        tonic::include_proto!("k8s.io.kubelet.pkg.apis.dra.v1beta1");
    }
    pub mod dra_health {
        tonic::include_proto!("v1alpha1");
    }
    pub mod pod_resources {
        tonic::include_proto!("v1");
    }
    pub mod device {
        tonic::include_proto!("v1beta1");
    }
}

pub use wire::csi::node_service_capability::rpc::Type as NodeCapability;

/// A CSI driver, with its node information and capabilities.
#[derive(Debug)]
pub struct CsiDriver {
    pub client: wire::csi::node_client::NodeClient<Channel>,
    pub info: wire::csi::NodeGetInfoResponse,
    pub capabilities: BTreeSet<NodeCapability>,
}

pub(crate) type DraDriver = wire::dra::dra_plugin_client::DraPluginClient<Channel>;
pub(crate) type BetaDraDriver = wire::dra_v1beta1::dra_plugin_client::DraPluginClient<Channel>;

/// Plugins by name, each with its registration socket. During an upgrade a name has two, and the newer one is used.
pub struct Registry<T>(Mutex<Vec<(String, PathBuf, Arc<T>)>>);

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<T> Registry<T> {
    pub fn get(&self, name: &str) -> Option<Arc<T>> {
        self.0.lock().iter().rfind(|(known, ..)| known == name).map(|(.., plugin)| plugin.clone())
    }

    pub fn all(&self) -> BTreeMap<String, Arc<T>> {
        self.0.lock().iter().map(|(name, _, plugin)| (name.clone(), plugin.clone())).collect()
    }

    pub(crate) fn add(&self, name: &str, socket: &std::path::Path, plugin: Arc<T>) {
        self.0.lock().push((name.to_owned(), socket.to_owned(), plugin));
    }

    /// Removes the plugin that registered through `socket`, and returns its name.
    pub(crate) fn remove(&self, socket: &std::path::Path) -> Option<String> {
        let mut all = self.0.lock();
        let at = all.iter().position(|(_, known, _)| known == socket)?;
        Some(all.remove(at).0)
    }
}

#[derive(Default)]
pub struct Plugins {
    pub csi: Registry<CsiDriver>,
    pub dra: Registry<DraDriver>,
    pub devices: device_plugin::Resources,
    pub(crate) dra_v1beta1: Registry<BetaDraDriver>,
    pub(crate) dra_health: Registry<Mutex<dra_health::HealthReports>>,
    /// When each DRA driver unregistered, if that was recently.
    pub(crate) dra_unregistered_at: Mutex<BTreeMap<String, tokio::time::Instant>>,
    pub(crate) health_changes: Notify,
    pub(crate) numa: numa::Machine,
    pub metrics: Metrics,
    /// Incremented whenever a plugin registers or unregisters, or its devices change.
    pub(crate) changes: watch::Sender<u64>,
}

impl Plugins {
    /// Waits until the health of a DRA device changes. Only one task may wait.
    pub async fn health_changed(&self) {
        self.health_changes.notified().await;
    }

    /// Repeats `NodeGetInfo`, so that the CSINode follows a driver's volume limit. Failures are logged.
    pub async fn refresh_csi_info(&self, name: &str) {
        let Some(old) = self.csi.get(name) else { return };
        let mut client = old.client.clone();
        let limit = match call(NODE_INFO_TIMEOUT, client.node_get_info(wire::csi::NodeGetInfoRequest {})).await {
            Ok(info) if info.max_volumes_per_node == old.info.max_volumes_per_node => return,
            Ok(info) => info.max_volumes_per_node,
            Err(error) => return tracing::warn!(error, driver = name, "failed to refresh the CSI volume limit"),
        };
        if let Some((.., driver)) = self.csi.0.lock().iter_mut().find(|(.., driver)| Arc::ptr_eq(driver, &old)) {
            let info = wire::csi::NodeGetInfoResponse { max_volumes_per_node: limit, ..old.info.clone() };
            *driver = Arc::new(CsiDriver { client, info, capabilities: old.capabilities.clone() });
        }
        self.notify_changed();
    }

    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    pub(crate) fn notify_changed(&self) {
        self.changes.send_modify(|count| *count += 1);
    }
}

/// Awaits a gRPC call with a timeout. Errors are formatted as upstream does.
pub async fn call<T>(
    limit: Duration,
    request: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, String> {
    // The request is boxed, because the generated futures are large.
    let response = tokio::time::timeout(limit, Box::pin(request)).await;
    let response = response.unwrap_or_else(|_| Err(tonic::Status::deadline_exceeded("context deadline exceeded")));
    response.map(tonic::Response::into_inner).map_err(|status| cri::rpc_error("plugin", status).to_string())
}

accessors! {
    /// Provides the registered plugins.
    pub trait HasPlugins { fn plugins(&self) -> &Plugins; }
}
