//! Serves the Pods API (KEP-4188) on `pods-api/pods-api.sock`, to root only. `proto/plugins/pods.proto` describes it.
//!
//! A watch sends the difference between what its client has and the current pods, so a slow client needs no queue.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{Stream, StreamExt as _, stream};
use http::Response;
use k8s_openapi::api::core::v1::Pod;
use kubelet_config::settings::Settings;
use kubelet_pods::entry::changes;
use kubelet_pods::manager::Pods;
use prost::Message as _;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use crate::body::Body;
use crate::grpc;

/// The number of watches is limited because each keeps a copy of the node's pods.
const MAX_WATCHES: usize = 64;
/// A watch reports the changes of this period together.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

const ADDED: i32 = 1;
const MODIFIED: i32 = 2;
const DELETED: i32 = 3;
const INITIAL_SYNC_COMPLETE: i32 = 4;

#[derive(PartialEq, prost::Message)]
struct WatchPodsEvent {
    #[prost(int32, tag = "1")]
    event_type: i32,
    #[prost(bytes = "vec", tag = "2")]
    pod: Vec<u8>,
}

#[derive(prost::Message)]
struct GetPodRequest {
    #[prost(string, tag = "1")]
    pod_uid: String,
}

/// Pods by UID.
type Snapshot = BTreeMap<String, Pod>;

/// Creates the socket, replacing that of an earlier kubelet.
pub fn bind(settings: &Settings) -> anyhow::Result<UnixListener> {
    grpc::bind(&settings.root_dir.join("pods-api"), 0o700, "pods-api.sock")
}

/// Accepts connections until the future is dropped.
pub async fn run(pods: Arc<Pods>, listener: UnixListener) {
    let service = Service { pods, watches: Arc::new(Semaphore::new(MAX_WATCHES)), busy: Arc::default() };
    grpc::run(Arc::new(service), listener).await;
}

struct Service {
    pods: Arc<Pods>,
    watches: Arc<Semaphore>,
    /// Limits all clients together to one thread.
    busy: Arc<Mutex<()>>,
}

impl grpc::Service for Service {
    fn call(self: Arc<Self>, method: String, message: Bytes) -> BoxFuture<'static, tonic::Result<Response<Body>>> {
        Box::pin(async move {
            // Until all sources have synced, a client would mistake a missing pod for a deleted one.
            if !self.pods.sources_are_ready() {
                return Err(Status::failed_precondition("the kubelet has not yet synced all pods on this node"));
            }
            match method.strip_prefix("/v1alpha1.Pods/") {
                Some("ListPods") => {
                    let list = self.compute(|pods| pods.values().flat_map(encode_response_field).collect());
                    Ok(grpc::unary(list.await?))
                }
                Some("GetPod") => {
                    let request =
                        GetPodRequest::decode(message).map_err(|e| Status::invalid_argument(e.to_string()))?;
                    let missing = || Status::not_found(format!("pod with UID {} not found", request.pod_uid));
                    Ok(grpc::unary(encode_response_field(&self.pods.get(&request.pod_uid).ok_or_else(missing)?.pod())))
                }
                Some("WatchPods") => {
                    let slot = self.watches.clone().try_acquire_owned();
                    Ok(grpc::streaming(self.watch(slot.map_err(|_| Status::resource_exhausted("too many watches"))?)))
                }
                _ => Err(Status::unimplemented(format!("unknown method {method}"))),
            }
        })
    }
}

impl Service {
    /// Runs `work` on the current pods, outside the threads that run pod workers.
    async fn compute<T: Send + 'static>(&self, work: impl FnOnce(Snapshot) -> T + Send + 'static) -> tonic::Result<T> {
        let (busy, pods) = (self.busy.clone().lock_owned().await, self.pods.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _busy = busy;
            work(pods.all().iter().map(|entry| (entry.uid.clone(), entry.pod())).collect())
        });
        task.await.map_err(|error| Status::internal(error.to_string()))
    }

    fn watch(self: Arc<Self>, slot: OwnedSemaphorePermit) -> impl Stream<Item = Vec<u8>> {
        let state = (self, changes(), slot, None::<Snapshot>);
        let batches = stream::unfold(state, |(service, mut changes, slot, sent)| async move {
            if sent.is_some() {
                changes.changed().await.ok()?;
                tokio::time::sleep(WATCH_INTERVAL).await;
                changes.mark_unchanged();
            }
            let (batch, current) = service.compute(move |now| (diff_events(sent.as_ref(), &now), now)).await.ok()?;
            Some((stream::iter(batch), (service, changes, slot, Some(current))))
        });
        batches.flatten().map(|event| event.encode_to_vec())
    }
}

fn encode(pod: &Pod) -> Vec<u8> {
    protobuf::encode_pod(&codec::to_value(pod).unwrap_or_default())
}

/// Encodes a pod as field 1, where both `GetPodResponse` and `ListPodsResponse` have it.
fn encode_response_field(pod: &Pod) -> Vec<u8> {
    protobuf::field(1, &encode(pod))
}

/// Returns the events that take a client from `sent` to `current`. `sent` is `None` at the start of a watch.
fn diff_events(sent: Option<&Snapshot>, current: &Snapshot) -> Vec<WatchPodsEvent> {
    let event = |event_type, pod| WatchPodsEvent { event_type, pod: encode(pod) };
    let gone = sent.into_iter().flatten().filter(|(uid, _)| !current.contains_key(*uid));
    let changed = current.iter().filter_map(|(uid, pod)| match sent.and_then(|sent| sent.get(uid)) {
        None => Some(event(ADDED, pod)),
        Some(old) => (old != pod).then(|| event(MODIFIED, pod)),
    });
    let synced = sent.is_none().then(|| WatchPodsEvent { event_type: INITIAL_SYNC_COMPLETE, pod: Vec::new() });
    gone.map(|(_, pod)| event(DELETED, pod)).chain(changed).chain(synced).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_lists_the_pods_and_then_reports_only_differences() {
        let snapshot = |pods: [(&str, i64); 3]| {
            Snapshot::from_iter(pods.map(|(uid, generation)| {
                let pod = serde_json::json!({"metadata": {"uid": uid, "generation": generation}});
                (uid.to_owned(), serde_json::from_value(pod).expect("a pod"))
            }))
        };
        let (first, second) = (snapshot([("a", 1), ("b", 1), ("c", 1)]), snapshot([("b", 1), ("c", 2), ("d", 1)]));
        let types = Vec::from_iter(diff_events(None, &first).iter().map(|event| event.event_type));
        assert_eq!(types, [ADDED, ADDED, ADDED, INITIAL_SYNC_COMPLETE]);
        let expected = [(DELETED, &first["a"]), (MODIFIED, &second["c"]), (ADDED, &second["d"])];
        let expected = expected.map(|(event_type, pod)| WatchPodsEvent { event_type, pod: encode(pod) });
        assert_eq!(diff_events(Some(&first), &second), expected);
        assert_eq!(diff_events(Some(&second), &second), []);
    }
}
