//! Mounts the files of an image without a container, through containerd's snapshot service. CRI can mount images and
//! their subpaths only from containerd 2.2 on, but snapshots have existed since 1.0.

use std::collections::HashMap;

use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{MountsRequest, RemoveSnapshotRequest, ViewSnapshotRequest};
use containerd_client::types::Mount;
use tonic::Request;

use crate::client::{CALL_TIMEOUT, Client, Error, Result};
use crate::subscription::CRI_NAMESPACE;

/// The label that protects a snapshot from containerd's garbage collection.
const GC_ROOT_LABEL: &str = "containerd.io/gc.root";

/// Makes a request in the namespace that CRI uses.
pub(crate) fn in_cri_namespace<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("containerd-namespace", tonic::metadata::MetadataValue::from_static(CRI_NAMESPACE));
    request
}

/// Creates a read-only view of `parent`, the chain ID of an image's layers, and returns its mounts. The view exists
/// until [`remove`] is called.
pub async fn create_view(client: &Client, snapshotter: &str, key: &str, parent: &str) -> Result<Vec<Mount>> {
    let mut service = SnapshotsClient::new(client.channel());
    let request = ViewSnapshotRequest {
        snapshotter: snapshotter.to_owned(),
        key: key.to_owned(),
        parent: parent.to_owned(),
        labels: HashMap::from([(GC_ROOT_LABEL.to_owned(), "true".to_owned())]),
    };
    let viewed = client.call("view_snapshot", CALL_TIMEOUT, Box::pin(service.view(in_cri_namespace(request)))).await;
    match viewed {
        Ok(response) => Ok(response.mounts),
        Err(Error::Rpc { code: tonic::Code::AlreadyExists, .. }) => {
            let request = MountsRequest { snapshotter: snapshotter.to_owned(), key: key.to_owned() };
            let response = client
                .call("snapshot_mounts", CALL_TIMEOUT, Box::pin(service.mounts(in_cri_namespace(request))))
                .await?;
            Ok(response.mounts)
        }
        Err(error) => Err(error),
    }
}

/// Removes a snapshot. A missing one is not an error.
pub async fn remove(client: &Client, snapshotter: &str, key: &str) -> Result<()> {
    let request = RemoveSnapshotRequest { snapshotter: snapshotter.to_owned(), key: key.to_owned() };
    let mut service = SnapshotsClient::new(client.channel());
    match client.call("remove_snapshot", CALL_TIMEOUT, Box::pin(service.remove(in_cri_namespace(request)))).await {
        Err(error) if !error.is_not_found() => Err(error),
        _ => Ok(()),
    }
}
