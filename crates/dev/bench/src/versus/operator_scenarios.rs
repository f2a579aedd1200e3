//! The load of a small cluster with many operators: CRDs, custom resources, Helm releases and leader Leases.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures::future::try_join_all;
use http::Method;
use rand::prelude::*;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::Flags;
use super::api_scenarios::{CRDS, NEW_CRD_DELAY, memory};
use super::crd_set::{Crd, CrdSet};
use super::meter::{Cost, measure, wait_until_quiet};
use super::report::{Figure, Figures, Row};
use crate::api::connection::ApiRequest;
use crate::control_plane::requests::{merge_patch, post};
use crate::control_plane::{ControlPlane, WRITERS};
use crate::measure::median;

/// The CRDs that follow this many are the baseline with which the cost of the last CRDs is compared.
const WARM_UP_CRDS: usize = 100;
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(20);
/// Helm stores a release compressed. This is 100 kB in base64.
const RELEASE_BYTES: usize = 75_000;
pub(crate) const SECRETS: &str = "/api/v1/namespaces/default/secrets";
pub(super) const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
const OPENAPI_READS: usize = 10;
pub(super) const LEADERS: usize = 30;
const RENEWALS: usize = 100;
/// So few clients give the servers little to batch.
const FEW_CLIENTS: usize = 4;
/// 130 kB in base64.
const LARGE_SECRET_BYTES: usize = 97_500;

/// Measures CRDs, custom resources and then Helm releases. Each builds on the one before, so only the last is optional.
pub async fn measure_operator_load(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let set = CrdSet::read(flags.crd_dir.as_deref().context("--crd-dir is not set")?)?;
    let (sizes, settle) = (&flags.sizes, Duration::from_secs(flags.sizes.settle_seconds));
    // kubectl does this before it applies the first CRD, so the built-in documents are not counted as the CRDs'.
    plane.api.send(ApiRequest::get("/openapi/v3")).await?;
    let mut figures = Figures::from([(Row::CrdCreate, create_crds(plane, &set, sizes.crds).await?)]);
    sleep(NEW_CRD_DELAY).await;
    figures.insert(Row::CrdFirstWrite, first_writes(plane, &set, sizes.crds).await?);
    figures.extend(certificates(plane, &set.certificates(sizes.crds), sizes.custom_resources).await?);
    figures.insert(Row::LeaderRenewal, leader_renewals(plane).await?);
    for (row, reads) in [(Row::OpenapiDocument, 1), (Row::OpenapiReread, OPENAPI_READS)] {
        figures.insert(row, openapi(plane, &set, sizes.crds, row, reads).await?);
    }
    sleep(settle).await;
    figures.extend(memory(plane, Row::CrdMemory, Row::CrdAnonymousMemory)?);
    if flags.wants_any(&[Row::SecretCreate, Row::HelmUpgrade, Row::HelmMemory, Row::HelmAnonymousMemory]) {
        figures.extend(helm_releases(plane, sizes.releases).await?);
        sleep(settle).await;
        figures.extend(memory(plane, Row::HelmMemory, Row::HelmAnonymousMemory)?);
    }
    Ok(figures)
}

/// Measures a few clients whose writes are spread over many kinds, which are copies of the Certificate CRD.
pub async fn measure_spread_writes(plane: &ControlPlane, flags: &Flags) -> Result<Figures> {
    let set = CrdSet::read(flags.crd_dir.as_deref().context("--crd-dir is not set")?)?;
    let crds = set.certificates(flags.sizes.crds * set.len());
    plane.api.send_from(FEW_CLIENTS, crds.len(), &|n| post(CRDS, &crds[n].manifest())).await?;
    try_join_all(crds.iter().map(|crd| until_discovered(plane, crd))).await?;
    sleep(NEW_CRD_DELAY).await;
    let [creates, patches] = certificate_writes(&crds, flags.sizes.custom_resources);
    let secret = |n| {
        post(
            SECRETS,
            &json!({"metadata": {"name": format!("s-{n}")}, "data": {"a": random_data(n, LARGE_SECRET_BYTES)}}),
        )
    };
    let mut figures = Figures::new();
    for (row, requests) in [
        (Row::SpreadCreate, creates),
        (Row::SpreadStatus, patches),
        (Row::SpreadSecret, (0..flags.sizes.releases).map(secret).collect()),
    ] {
        figures.extend([send_measured(plane, row, FEW_CLIENTS, requests).await?]);
    }
    Ok(figures)
}

fn cpu_figure(cost: Cost) -> Figure {
    Figure { value: cost.cpu_ms.values().sum(), details: cost.details }
}

/// Divides the CRDs into consecutive ranges. The second and the last have one copy of each of the `originals`.
fn crd_batches(originals: usize, count: usize) -> [Range<usize>; 4] {
    let (early, late) = (WARM_UP_CRDS.min(count - 2 * originals), count - originals);
    [0..early, early..early + originals, early + originals..late, late..count]
}

/// Creates the CRDs one by one, each once the one before is in discovery, so that no server can batch its work.
pub(super) async fn create_crds(plane: &ControlPlane, set: &CrdSet, count: usize) -> Result<Figure> {
    let (mut each, mut total) = (Vec::new(), 0.0);
    for stage in crd_batches(set.len(), count) {
        if stage.is_empty() {
            each.push(0.0);
            continue;
        }
        let crds: Vec<_> = stage.map(|n| set.get(n)).map(|crd| (post(CRDS, &crd.manifest()), crd)).collect();
        let work = async {
            for (request, crd) in &crds {
                plane.api.send(request.clone()).await?;
                until_discovered(plane, crd).await?;
            }
            Ok(())
        };
        let cpu_ms = cpu_figure(measure(plane, Row::CrdCreate, crds.len(), work).await?).value;
        total += cpu_ms * crds.len() as f64;
        each.push(cpu_ms);
    }
    Ok(Figure { value: total / count as f64, details: json!({"early_cpu_ms": each[1], "last_cpu_ms": each[3]}) })
}

async fn until_discovered(plane: &ControlPlane, crd: &Crd<'_>) -> Result<()> {
    loop {
        sleep(DISCOVERY_INTERVAL).await;
        let list = ignore_status(
            "404 Not Found",
            plane.api.read(ApiRequest::get(format!("/apis/{}", crd.api_version()))).await,
        )?;
        let mut resources = list.iter().filter_map(|list| list["resources"].as_array()).flatten();
        if resources.any(|resource| resource["name"] == crd.plural()) {
            return Ok(());
        }
    }
}

/// Turns a response with this status into `None`.
fn ignore_status<T>(status: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if error.to_string().contains(status) => Ok(None),
        result => result.map(Some),
    }
}

/// Sends one object of each kind. A rejected one also makes the server load the schema.
pub(super) async fn first_writes(plane: &ControlPlane, set: &CrdSet, count: usize) -> Result<Figure> {
    wait_until_quiet(plane).await?;
    let (mut times, mut rejected) = (Vec::new(), 0);
    for crd in (0..count).map(|n| set.get(n)) {
        let (request, started) = (post(crd.collection(), &crd.object("first")), Instant::now());
        rejected += usize::from(ignore_status("422 Unprocessable", plane.api.send(request).await)?.is_none());
        times.push(started.elapsed().as_secs_f64() * 1e3);
    }
    let details = json!({"median_ms": median(times.iter().copied()), "rejected": rejected});
    Ok(Figure { value: times.into_iter().fold(0.0, f64::max), details })
}

async fn send_measured(
    plane: &ControlPlane,
    row: Row,
    writers: usize,
    requests: Vec<ApiRequest>,
) -> Result<(Row, Figure)> {
    let work = async { plane.api.send_from(writers, requests.len(), &|n| requests[n].clone()).await };
    Ok((row, cpu_figure(measure(plane, row, requests.len(), work).await?)))
}

pub(super) async fn certificates(plane: &ControlPlane, crds: &[Crd<'_>], count: usize) -> Result<[(Row, Figure); 2]> {
    let [creates, patches] = certificate_writes(crds, count);
    let created = send_measured(plane, Row::CustomCreate, WRITERS, creates).await?;
    Ok([created, send_measured(plane, Row::CustomStatus, WRITERS, patches).await?])
}

/// Returns the requests that create Certificates, and those that patch their status.
fn certificate_writes(crds: &[Crd<'_>], count: usize) -> [Vec<ApiRequest>; 2] {
    let create = |n: usize| {
        let (crd, name) = (&crds[n % crds.len()], format!("web-{n}"));
        let mut certificate = crd.object(&name);
        certificate["spec"] = json!({
            "secretName": name, "dnsNames": [format!("{name}.example.com"), format!("www.{name}.example.com")],
            "issuerRef": {"group": "cert-manager.io", "kind": "ClusterIssuer", "name": "letsencrypt"},
            "privateKey": {"algorithm": "ECDSA", "size": 256}, "usages": ["digital signature", "server auth"],
        });
        post(crd.collection(), &certificate)
    };
    let ready = json!({"type": "Ready", "status": "True", "reason": "Ready", "observedGeneration": 1,
        "message": "Certificate is up to date and has not expired", "lastTransitionTime": "2026-01-01T00:00:00Z"});
    let status = json!({"status": {"conditions": [ready], "notAfter": "2026-04-01T00:00:00Z", "revision": 1}});
    let patch = |n: usize| merge_patch(format!("{}/web-{n}/status", crds[n % crds.len()].collection()), &status);
    [(0..count).map(create).collect(), (0..count).map(patch).collect()]
}

/// Creates the Lease of operator `n`.
pub(super) async fn create_lease(plane: &ControlPlane, n: usize) -> Result<Value> {
    let name = format!("operator-{n}");
    let lease = json!({"metadata": {"name": name}, "spec": {"holderIdentity": name, "leaseDurationSeconds": 15}});
    plane.api.read(post(LEASES, &lease)).await
}

pub(super) async fn renew(plane: &ControlPlane, mut lease: Value) -> Result<Value> {
    lease["spec"]["renewTime"] = format!("{:.6}", jiff::Timestamp::now()).into();
    let path = format!("{LEASES}/{}", lease["metadata"]["name"].as_str().context("a Lease has no name")?);
    plane.api.read(ApiRequest::json(Method::PUT, path, lease.to_string())).await
}

/// Renews without pauses, because background writes would count towards the other rows.
async fn leader_renewals(plane: &ControlPlane) -> Result<Figure> {
    let lead = async |n: usize| {
        let mut lease = create_lease(plane, n).await?;
        for _ in 1..RENEWALS {
            lease = renew(plane, lease).await?;
        }
        anyhow::Ok(())
    };
    let work = async { try_join_all((0..LEADERS).map(&lead)).await.map(drop) };
    Ok(cpu_figure(measure(plane, Row::LeaderRenewal, LEADERS * RENEWALS, work).await?))
}

/// Reads the index, and then the OpenAPI v3 document of each group so many times, with gzip.
async fn openapi(plane: &ControlPlane, set: &CrdSet, count: usize, row: Row, reads: usize) -> Result<Figure> {
    let connection = plane.api.connection().await?.with_gzip();
    let versions: BTreeSet<String> = (0..count).map(|n| set.get(n).api_version()).collect();
    let work = async {
        let index = plane.api.read(ApiRequest::get("/openapi/v3")).await?;
        for version in std::iter::repeat_n(&versions, reads).flatten() {
            let url = index["paths"][format!("apis/{version}")]["serverRelativeURL"].as_str();
            let url = url.with_context(|| format!("{version} is not in /openapi/v3"))?;
            // The hash in the index may be a placeholder, which would lead to a redirect.
            connection.send(ApiRequest::get(url.split_once('?').map_or(url, |(path, _)| path))).await?;
        }
        Ok(())
    };
    Ok(cpu_figure(measure(plane, row, versions.len() * reads, work).await?))
}

fn release_name(n: usize, version: usize) -> String {
    format!("sh.helm.release.v1.app-{n}.v{version}")
}

fn random_data(seed: usize, bytes: usize) -> String {
    let mut data = vec![0; bytes];
    StdRng::seed_from_u64(seed as u64).fill_bytes(&mut data);
    BASE64_STANDARD.encode(data)
}

pub(crate) fn release_secret(n: usize, version: usize, status: &str) -> Value {
    let labels = json!({"owner": "helm", "name": format!("app-{n}"), "status": status, "version": version.to_string()});
    json!({"metadata": {"name": release_name(n, version), "labels": labels}, "type": "helm.sh/release.v1",
        "data": {"release": random_data(2 * n + version, RELEASE_BYTES)}})
}

/// Adds the version after `from`, marks that as superseded, and deletes it as if the history were full.
pub(crate) fn upgrade(n: usize, from: usize) -> [ApiRequest; 3] {
    let old = format!("{SECRETS}/{}", release_name(n, from));
    let superseded = ApiRequest::json(Method::PUT, &old, release_secret(n, from, "superseded").to_string());
    [post(SECRETS, &release_secret(n, from + 1, "deployed")), superseded, ApiRequest::json(Method::DELETE, old, "")]
}

async fn helm_releases(plane: &ControlPlane, count: usize) -> Result<[(Row, Figure); 2]> {
    let installs = (0..count).map(|n| post(SECRETS, &release_secret(n, 1, "deployed"))).collect();
    let created = send_measured(plane, Row::SecretCreate, WRITERS, installs).await?;
    let mut steps = [Vec::new(), Vec::new(), Vec::new()];
    for requests in (0..count).map(|n| upgrade(n, 1)) {
        steps.iter_mut().zip(requests).for_each(|(step, request)| step.push(request));
    }
    let work = async {
        for step in &steps {
            plane.api.send_all(count, &|n| step[n].clone()).await?;
        }
        Ok(())
    };
    let upgraded = cpu_figure(measure(plane, Row::HelmUpgrade, count, work).await?);
    let found = plane.api.count(SECRETS).await?;
    ensure!(found == count, "expected {count} Secrets after the upgrades, but {found} exist");
    Ok([created, (Row::HelmUpgrade, upgraded)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_early_and_the_last_stage_have_one_copy_each() {
        assert_eq!(crd_batches(21, 1000), [0..100, 100..121, 121..979, 979..1000]);
        assert_eq!(crd_batches(21, 42), [0..0, 0..21, 21..21, 21..42]);
    }
}
