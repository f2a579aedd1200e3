//! containerd's task service, for what CRI does not report.

use containerd_client::services::v1::WaitRequest;
use containerd_client::services::v1::tasks_client::TasksClient;

use crate::client::{Client, Result, rpc_error};
use crate::snapshots::in_cri_namespace;

/// Waits, without a deadline, until an exec process has exited.
///
/// # Errors
/// Fails with `NotFound` if the process has not been created yet, or was deleted.
pub async fn wait_for_exec(client: &Client, container_id: &str, exec_id: &str) -> Result<()> {
    let request = in_cri_namespace(WaitRequest { container_id: container_id.to_owned(), exec_id: exec_id.to_owned() });
    let mut service = TasksClient::new(client.channel());
    Box::pin(service.wait(request)).await.map(drop).map_err(|status| rpc_error("wait_for_exec", status))
}
