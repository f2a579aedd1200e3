//! A fake API server that serves reads, status patches and deletions of pods.

use std::convert::Infallible;

use http::{Method, Request, Response};
use k8s_openapi::api::core::v1::Pod;
use kube::client::Body;
use serde_json::{Value, json};

use super::faults::Fault;
use super::invariants::{self, condition, phase, statuses};
use super::world::{SharedWorld, World};
use crate::clock;

pub fn client(world: SharedWorld) -> kube::Client {
    let service = tower::service_fn(move |request| serve(world.clone(), request));
    kube::Client::new(service, "ns")
}

async fn serve(world: SharedWorld, request: Request<Body>) -> Result<Response<Body>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect_bytes().await.expect("a body");
    let uid =
        head.uri.path().strip_prefix("/api/v1/namespaces/ns/pods/").unwrap_or("mirror").trim_end_matches("/status");
    let latency = world.lock().latency(uid, 60);
    tokio::time::sleep(latency).await;
    // The kubelet does not read the spec of a response, and encoding it is slow.
    let brief = |pod: &Pod| Pod { metadata: pod.metadata.clone(), spec: None, status: pod.status.clone() };
    let world = &mut *world.lock();
    let outcome = if clock::simulated::true_time() < world.api_down_until {
        world.record(Fault::FailedApiRequest, uid);
        Err(503)
    } else if head.uri.path() == "/api/v1/pods" {
        let items = Vec::from_iter(world.pods.values().map(|pod| brief(pod)));
        Ok(serde_json::to_vec(&json!({"metadata": {}, "items": items})))
    } else {
        handle(world, &head.method, uid, &body).map(|pod| serde_json::to_vec(&brief(&pod)))
    };
    let (code, body) = match outcome {
        Ok(body) => (200, body),
        Err(code) => {
            let reason = if code == 404 { "NotFound" } else { "" };
            (code, serde_json::to_vec(&json!({"kind": "Status", "status": "Failure", "reason": reason, "code": code})))
        }
    };
    Ok(Response::builder().status(code).body(Body::from(body.expect("JSON"))).expect("a response"))
}

fn handle(world: &mut World, method: &Method, uid: &str, body: &[u8]) -> Result<Pod, u16> {
    let old = world.pods.get(uid).cloned().ok_or(404_u16)?;
    if method == Method::GET {
        return Ok(Pod::clone(&old));
    }
    if method == Method::DELETE {
        world.log(&format!("delete {uid}"));
        world.record_violation(uid, invariants::check_deletion_allowed(world, &old));
        world.remove_pod(uid);
        return Ok(Pod::clone(&old));
    }
    let new = patched(&old, body);
    world.log(&format!("status {uid} {}", summary(&new)));
    world.record_violation(uid, invariants::check_status_update(world, &old, &new));
    world.faults.extend(condition(&new, "PodResizePending").map(|pending| match pending.reason.as_deref() {
        Some("Deferred") => Fault::DeferredResize,
        _ => Fault::InfeasibleResize,
    }));
    world.store_pod(new);
    Ok(Pod::clone(&world.pods[uid]))
}

/// The kubelet is the only writer and sends its whole status, so the patch replaces the status.
fn patched(old: &Pod, patch: &[u8]) -> Pod {
    let mut status = serde_json::from_slice::<Value>(patch).expect("JSON")["status"].take();
    for list in status.as_object_mut().expect("a status").values_mut().filter_map(Value::as_array_mut) {
        list.retain(|item| item.get("$patch").is_none());
    }
    Pod {
        metadata: old.metadata.clone(),
        spec: old.spec.clone(),
        status: serde_json::from_value(status).expect("a status"),
    }
}

fn summary(pod: &Pod) -> String {
    let mut words = vec![phase(pod).to_owned()];
    words.extend(pod.status.as_ref().and_then(|status| status.reason.clone()));
    for status in statuses(pod) {
        let state = status.state.clone().unwrap_or_default();
        let state = state.waiting.and_then(|it| it.reason).or(state.terminated.map(|it| it.exit_code.to_string()));
        words.push(format!("{}#{}={}", status.name, status.restart_count, state.as_deref().unwrap_or("running")));
    }
    let conditions = ["Ready", "PodResizePending", "PodResizeInProgress"].into_iter();
    words.extend(conditions.filter(|name| condition(pod, name).is_some()).map(str::to_owned));
    words.join(" ")
}
