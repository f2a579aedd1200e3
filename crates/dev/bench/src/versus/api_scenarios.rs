//! Scenarios for idle cost, API writes, lists and watches.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::meter::{Snapshot, measure, wait_until_quiet};
use super::report::{Figure, Figures, Row};
use super::{Flags, NO_HEARTBEATS};
use crate::api::connection::{ApiRequest, JSON};
use crate::api::pods::{NAMESPACES, Pods, manifest, namespace};
use crate::api::requests::{PROTOBUF, TABLE};
use crate::api::server::PER_CONNECTION;
use crate::api::watchers::{self, WatchScope};
use crate::control_plane::requests::post;
use crate::control_plane::{ControlPlane, HEARTBEAT_SECONDS, NodeMode, PodShape, WRITERS};
use crate::measure::median;

const PODS_PER_NODE: usize = 100;
const APPS: usize = 100;
const LISTS: usize = 7;
const FAN_OUTS: usize = 51;
/// Upstream delays each create by two seconds during the first five seconds of a CRD.
pub const NEW_CRD_DELAY: Duration = Duration::from_secs(6);
pub const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ROUTES: &str = "/apis/gateway.networking.k8s.io/v1/namespaces/default/httproutes";

pub async fn measure_idle(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let start = Figure { value: plane.start_time.as_secs_f64(), details: json!({}) };
    if !flags.wants_any(&[Row::IdleCpu, Row::IdleMemory, Row::IdleAnonymousMemory]) {
        return Ok([(Row::Start, start)].into());
    }
    plane.start_nodes(1, HEARTBEAT_SECONDS).await?;
    wait_until_quiet(plane).await?;
    sleep(Duration::from_secs(flags.sizes.settle_seconds)).await;
    let profile = plane.record_profile(&Row::IdleCpu.name()).await?;
    let before = Snapshot::take(plane).await?;
    sleep(Duration::from_secs(flags.sizes.idle_seconds)).await;
    let after = Snapshot::take(plane).await?;
    profile.finish().await?;
    let seconds = after.seconds_since(&before);
    let mut cpu = Figure::total(&after.cpu_since(&before, 100.0 / seconds));
    cpu.details["store_writes_per_second"] = ((after.revision - before.revision) as f64 / seconds).into();
    let [resident, anonymous] = memory(plane, Row::IdleMemory, Row::IdleAnonymousMemory)?;
    Ok([(Row::Start, start), (Row::IdleCpu, cpu), resident, anonymous].into())
}

pub fn memory(plane: &ControlPlane, resident: Row, anonymous: Row) -> Result<[(Row, Figure); 2]> {
    Ok([(resident, Figure::total(&plane.resident_mib()?)), (anonymous, Figure::total(&plane.anonymous_mib()?))])
}

pub async fn measure_pod_requests(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let (count, nodes) = (flags.sizes.pods, flags.sizes.pods.div_ceil(PODS_PER_NODE));
    // Pods on nodes that do not exist would be garbage collected.
    plane.start_nodes_in(NodeMode::Shared, nodes, NO_HEARTBEATS).await?;
    plane.stop_kubelets();
    plane.create_namespaces(0..NAMESPACES).await?;
    let create = |n: usize| {
        let name = format!("pod-{n}");
        let mut pod = match flags.options.pod_shape {
            PodShape::Chart => PodShape::Chart.pod(&format!("app-{}", n % APPS), &name),
            PodShape::Minimal => manifest(&name, n),
        };
        pod["spec"]["nodeName"] = format!("node-{}", n % nodes).into();
        post(namespace(n) + "/pods", &pod)
    };
    let requests: Vec<ApiRequest> = (0..count).map(create).collect();
    let cost = measure(plane, Row::PodCreate, count, plane.api.send_all(count, &|n| requests[n].clone())).await?;
    let mut figures =
        Figures::from([(Row::PodCreate, Figure { value: cost.cpu_ms.values().sum(), details: cost.details })]);
    // Measure memory before the list requests, because their uncollected garbage would inflate upstream's figure.
    if flags.wants_any(&[Row::Memory, Row::AnonymousMemory]) {
        sleep(Duration::from_secs(flags.sizes.settle_seconds)).await;
        figures.extend(memory(plane, Row::Memory, Row::AnonymousMemory)?);
    }
    for (row, accept) in [(Row::ListJson, JSON), (Row::ListProtobuf, PROTOBUF), (Row::ListTable, TABLE)] {
        if flags.wants(row) {
            let list = async || plane.api.send(ApiRequest { accept, ..ApiRequest::get("/api/v1/pods") }).await;
            figures.insert(row, latency(plane, row, LISTS, list).await?);
        }
    }
    if flags.wants(Row::WatchFanOut) {
        let connections = plane.api.connections(flags.sizes.watchers.div_ceil(PER_CONNECTION)).await?;
        let mut writer =
            watchers::open_watchers(WatchScope::Same, &Pods { count }, &connections, flags.sizes.watchers).await?;
        let deliver = async || writer[0].request().await.map(drop);
        figures.insert(Row::WatchFanOut, latency(plane, Row::WatchFanOut, FAN_OUTS, deliver).await?);
    }
    let found = plane.api.count("/api/v1/pods").await?;
    ensure!(found == count, "created {count} pods, but {found} exist");
    Ok(figures)
}

/// Returns the median time of consecutive requests. The first one, which may fill caches, is reported separately.
async fn latency(
    plane: &ControlPlane,
    row: Row,
    count: usize,
    mut request: impl AsyncFnMut() -> Result<()>,
) -> Result<Figure> {
    wait_until_quiet(plane).await?;
    let profile = plane.record_profile(&row.name()).await?;
    let (before, mut times) = (Snapshot::take(plane).await?, Vec::new());
    for _ in 0..=count {
        let started = Instant::now();
        request().await?;
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let details = json!({"first_ms": times[0], "load": Snapshot::take(plane).await?.load_since(&before)});
    profile.finish().await?;
    Ok(Figure { value: median(times.into_iter().skip(1)), details })
}

/// Measures writes per second, after two warm-up requests per writer.
async fn throughput(
    plane: &ControlPlane,
    row: Row,
    count: usize,
    request: &dyn Fn(usize) -> ApiRequest,
) -> Result<Figure> {
    let warm_up = 2 * WRITERS;
    plane.api.send_all(warm_up, request).await?;
    let requests: Vec<ApiRequest> = (warm_up..warm_up + count).map(request).collect();
    let cost = measure(plane, row, count, plane.api.send_all(count, &|n| requests[n].clone())).await?;
    Ok(Figure { value: cost.per_second, details: cost.details })
}

/// Each writer applies its own Deployment. A new label causes one store write and no rollout.
pub async fn measure_apply(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let request = |n: usize| {
        let name = format!("web-{}", n % WRITERS);
        let containers = &manifest(&name, n % WRITERS)["spec"]["containers"];
        let deployment = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name, "labels": {"turn": n.to_string()}},
            "spec": {"replicas": 0, "selector": {"matchLabels": {"app": name}},
                "template": {"metadata": {"labels": {"app": name}}, "spec": {"containers": containers}}},
        });
        let path = format!("/apis/apps/v1/namespaces/default/deployments/{name}?fieldManager=bench");
        ApiRequest {
            content_type: "application/apply-patch+yaml",
            ..ApiRequest::json(Method::PATCH, path, deployment.to_string())
        }
    };
    Ok([(Row::Apply, throughput(plane, Row::Apply, flags.sizes.writes, &request).await?)].into())
}

pub async fn http_routes(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let crd = std::fs::read(flags.crd()).with_context(|| format!("cannot read {}", flags.crd().display()))?;
    plane
        .api
        .send(ApiRequest { content_type: "application/yaml", ..ApiRequest::json(Method::POST, CRDS, crd) })
        .await?;
    plane.api.until(CRDS, 1, |crd| crd.has_condition("Established")).await?;
    sleep(NEW_CRD_DELAY).await;
    match plane.api.send(post(ROUTES, &http_route(0, "/a//b"))).await {
        Ok(()) => bail!("an invalid HTTPRoute was accepted, so the CRD's CEL rules are not enforced"),
        Err(error) if error.to_string().contains("422 Unprocessable") => {}
        Err(error) => return Err(error),
    }
    let create = |n| post(ROUTES, &http_route(n, "/api"));
    Ok([(Row::Httproute, throughput(plane, Row::Httproute, flags.sizes.writes, &create).await?)].into())
}

fn http_route(n: usize, prefix: &str) -> Value {
    let header = json!({"name": "x-release", "value": "canary"});
    let rule = json!({
        "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
        "filters": [{"type": "RequestHeaderModifier", "requestHeaderModifier": {"set": [header]}}],
        "backendRefs": [{"name": "web", "port": 8080, "weight": 9}, {"name": "canary", "port": 8080, "weight": 1}],
    });
    json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "HTTPRoute", "metadata": {"name": format!("route-{n}")},
        "spec": {"parentRefs": [{"name": "gateway"}], "hostnames": [format!("web-{n}.example.com")], "rules": [rule]},
    })
}
