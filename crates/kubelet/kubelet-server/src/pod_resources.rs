//! Serves the pod resources API over gRPC on `pod-resources/kubelet.sock`. File permissions control access.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Response;
use kubelet_config::settings::Settings;
use kubelet_devices::pod_resources::handle;
use kubelet_devices::topology_manager::TopologyDeps;
use kubelet_pods::manager::Pods;
use tokio::net::UnixListener;
use tokio::sync::Mutex;
use tonic::Status;

use crate::body::Body;
use crate::grpc;

/// Creates the socket, replacing that of an earlier kubelet.
pub fn bind(settings: &Settings) -> anyhow::Result<UnixListener> {
    grpc::bind(&settings.root_dir.join("pod-resources"), 0o750, "kubelet.sock")
}

struct Service {
    deps: Arc<dyn TopologyDeps>,
    pods: Arc<Pods>,
    /// Limits all clients together to one thread.
    busy: Arc<Mutex<()>>,
}

/// Accepts connections until the future is dropped.
pub async fn run(deps: Arc<dyn TopologyDeps>, pods: Arc<Pods>, listener: UnixListener) {
    grpc::run(Arc::new(Service { deps, pods, busy: Arc::default() }), listener).await;
}

impl grpc::Service for Service {
    fn call(self: Arc<Self>, method: String, message: Bytes) -> BoxFuture<'static, tonic::Result<Response<Body>>> {
        Box::pin(async move {
            let busy = self.busy.clone().lock_owned().await;
            let work = tokio::task::spawn_blocking(move || {
                let _busy = busy;
                handle(&*self.deps, &self.pods.active_except(""), &method, &message)
            });
            work.await.map_err(|error| Status::internal(error.to_string()))?.map(grpc::unary)
        })
    }
}
