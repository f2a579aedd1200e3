//! The objects that the API server maintains itself: the system namespaces and PriorityClasses, the default
//! ServiceCIDR, and the `kubernetes` Service with its endpoints.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroUsize;
use std::time::Duration;

use api::ApiError;
use apiserver_storage::store;
use apiserver_storage::store::lease_location::SUPPORT_ANNOTATION;
use daemon::CancellationToken;
use futures::future::BoxFuture;
use ipnet::IpNet;
use serde_json::{Value, json};

use crate::write::allocation::{cluster_ips, shared_ports};
use crate::write::update::Rules;
use crate::write::{WriteContext, loopback};

const NAMESPACES: &[&str] = &["kube-system", "kube-public", "kube-node-lease", "default"];
/// How often a server renews its endpoint lease, and how long the lease lasts.
const LEASE_RENEW_INTERVAL: Duration = Duration::from_secs(5);
const ENDPOINT_LEASE_TTL: Duration = Duration::from_secs(15);
const REMOVE_ENDPOINT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often ClusterIP allocations are repaired. Upstream uses the same interval.
const REPAIR_INTERVAL: Duration = Duration::from_secs(180);

/// How the endpoints of the `kubernetes` Service are maintained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointReconciler {
    /// Lists the servers that hold a lease in the store.
    Lease,
    /// Each server adds itself, and limits the list to this many addresses.
    MasterCount(NonZeroUsize),
    /// Another program writes the endpoints.
    None,
}

/// Provides the addresses that this server publishes in the cluster.
pub trait ControlPlaneContext: WriteContext {
    /// Returns the advertised address and the secure port.
    fn advertised(&self) -> SocketAddr;

    /// Returns the value of `--service-cluster-ip-range`.
    fn service_ranges(&self) -> &[IpNet];

    fn endpoint_reconciler(&self) -> EndpointReconciler;
}

/// Creates the objects that are missing.
pub async fn bootstrap(api: &dyn ControlPlaneContext) -> Result<(), ApiError> {
    for namespace in NAMESPACES {
        let object = json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        ensure(api, ("", "v1", "namespaces"), object, &|old, _| old.clone()).await?;
    }
    let cidrs: Vec<String> = api.service_ranges().iter().map(ToString::to_string).collect();
    check_ranges(api, &cidrs)?;
    let range = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR", "metadata": {"name": cluster_ips::DEFAULT_RANGE},
        "spec": {"cidrs": cidrs},
    });
    ensure(api, ("networking.k8s.io", "v1", "servicecidrs"), range, &with_second_ip_family).await?;
    let ranges = api.kind("networking.k8s.io", "v1", "servicecidrs");
    loopback::change(api, ranges, "", cluster_ips::DEFAULT_RANGE, Rules::Status, &mark_ready).await?;
    cluster_ips::repair(api).await?;
    for (name, value, what) in [
        (
            "system-node-critical",
            2_000_001_000_i64,
            "Used for system critical pods that must not be moved from their current node.",
        ),
        (
            "system-cluster-critical",
            2_000_000_000,
            "Used for system critical pods that must run in the cluster, but can be moved to another node if necessary.",
        ),
    ] {
        let class = json!({
            "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": {"name": name}, "value": value,
            "description": what, "preemptionPolicy": "PreemptLowerPriority",
        });
        ensure(api, ("scheduling.k8s.io", "v1", "priorityclasses"), class, &|old, _| old.clone()).await?;
    }
    Ok(())
}

/// Compares the flag with the stored ServiceCIDR. Services keep their ClusterIPs, so changing the flag later has no
/// effect.
fn check_ranges(api: &dyn ControlPlaneContext, asked: &[String]) -> Result<(), ApiError> {
    let Some(stored) = api.cached("servicecidrs").get(cluster_ips::DEFAULT_RANGE) else { return Ok(()) };
    let stored: Vec<String> = serde_json::from_value(stored.value()["spec"]["cidrs"].take()).unwrap_or_default();
    if stored.first().is_some_and(|first| first.contains(':') != asked[0].contains(':')) {
        let why = format!(
            "the cluster's primary IP family cannot change: set --service-cluster-ip-range={}",
            stored.join(",")
        );
        return Err(ApiError::internal(why));
    }
    if !asked.starts_with(&stored) {
        tracing::warn!(
            ?stored,
            ?asked,
            "--service-cluster-ip-range differs from the ServiceCIDR `kubernetes`; the ServiceCIDR stays in effect"
        );
    }
    Ok(())
}

/// Marks the default ServiceCIDR as ready, because it is needed before any controller runs.
fn mark_ready(old: &Value) -> Value {
    let mut new = old.clone();
    if old["status"]["conditions"].is_null() && old["metadata"]["deletionTimestamp"].is_null() {
        new["status"]["conditions"] = json!([{
            "type": "Ready", "status": "True", "reason": "", "message": "Kubernetes default Service CIDR is ready",
            "lastTransitionTime": old["metadata"]["creationTimestamp"],
        }]);
    }
    new
}

/// Adds a range of the second IP family. Nothing else in the default ServiceCIDR can change.
fn with_second_ip_family(old: &Value, wanted: &Value) -> Value {
    let grows = old["spec"]["cidrs"] == json!([wanted["spec"]["cidrs"][0]]);
    with_fields(old, wanted, if grows { &["/spec/cidrs"] } else { &[] })
}

/// Periodically repairs the IPAddress objects of Services.
pub async fn repair_addresses(api: &dyn ControlPlaneContext, stop: CancellationToken) {
    while stop.run_until_cancelled(tokio::time::sleep(REPAIR_INTERVAL)).await.is_some() {
        if let Err(error) = cluster_ips::repair(api).await {
            tracing::warn!(%error, "failed to repair the ClusterIP allocations of Services");
        }
    }
}

/// Repairs the node port bitmap that upstream's API servers use, if the store has one, until `stop` is cancelled.
pub async fn repair_node_ports(api: &dyn ControlPlaneContext, stop: CancellationToken) {
    stop.run_until_cancelled(shared_ports::repair(api)).await;
}

/// Reconciles the `kubernetes` Service and its endpoints, and recreates the bootstrap objects if they are deleted.
pub async fn run(api: &dyn ControlPlaneContext, stop: CancellationToken) {
    let kept = async {
        loop {
            tokio::time::sleep(LEASE_RENEW_INTERVAL).await;
            if lacks_bootstrap_object(api)
                && let Err(error) = Box::pin(bootstrap(api)).await
            {
                tracing::warn!(%error, "failed to recreate the system namespaces or the default ServiceCIDR");
            }
            if let Err(error) = reconcile(api).await {
                tracing::warn!(%error, "failed to reconcile Service default/kubernetes and its endpoints");
            }
        }
    };
    stop.run_until_cancelled(Box::pin(kept)).await;
}

/// Returns whether a bootstrap object is missing. Node Leases need their namespace, and Services need the ServiceCIDR.
fn lacks_bootstrap_object(api: &dyn ControlPlaneContext) -> bool {
    NAMESPACES.iter().any(|name| api.cached("namespaces").get(name).is_none())
        || api.cached("servicecidrs").get(cluster_ips::DEFAULT_RANGE).is_none()
}

/// At shutdown, removes this server from the endpoints of the `kubernetes` Service, if there are others.
pub async fn remove_own_endpoint(api: &dyn ControlPlaneContext, shutdown_requested: &CancellationToken) {
    shutdown_requested.cancelled().await;
    let left = async {
        let own = api.advertised().ip().to_string();
        let others = match api.endpoint_reconciler() {
            EndpointReconciler::None => return Ok(()),
            EndpointReconciler::MasterCount(_) => {
                listed_addresses(api).await?.into_iter().filter(|address| *address != own).collect()
            }
            EndpointReconciler::Lease => {
                api.store().delete_key(&format!("{}{own}", endpoint_lease_prefix(api))).await?;
                leased_addresses(api).await?
            }
        };
        let published: BoxFuture<'_, _> = Box::pin(publish_endpoints(api, others));
        published.await
    };
    if !matches!(tokio::time::timeout(REMOVE_ENDPOINT_TIMEOUT, left).await, Ok(Ok(()))) {
        tracing::warn!(
            "failed to remove this API server from the endpoints of Service default/kubernetes at shutdown; it stays \
             listed until its lease expires"
        );
    }
}

/// Returns the key prefix under which each running server has a key named by its address.
fn endpoint_lease_prefix(api: &dyn ControlPlaneContext) -> String {
    format!("{}/masterleases/", api.store().prefix())
}

pub async fn reconcile(api: &dyn ControlPlaneContext) -> Result<(), ApiError> {
    let port = api.advertised().port();
    let (first, _) = cluster_ips::usable_bounds(api.service_ranges()[0]).expect("its size was checked with the flag");
    let labels = json!({"component": "apiserver", "provider": "kubernetes"});
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "kubernetes", "namespace": "default", "labels": labels},
        "spec": {
            "type": "ClusterIP", "sessionAffinity": "None", "clusterIP": first.to_string(),
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": port}],
        },
    });
    ensure(api, ("", "v1", "services"), service, &|old, wanted| with_fields(old, wanted, &["/spec/ports"])).await?;
    let addresses = match api.endpoint_reconciler() {
        EndpointReconciler::None => return Ok(()),
        EndpointReconciler::MasterCount(count) => {
            limit_to_count(listed_addresses(api).await?, api.advertised().ip().to_string(), count)
        }
        EndpointReconciler::Lease => {
            renew_lease(api).await?;
            leased_addresses(api).await?
        }
    };
    publish_endpoints(api, addresses).await
}

async fn renew_lease(api: &dyn ControlPlaneContext) -> Result<(), ApiError> {
    let key = format!("{}{}", endpoint_lease_prefix(api), api.advertised().ip());
    // Upstream's servers read the address from the value, not from the key.
    let own = json!({
        "kind": "Endpoints", "apiVersion": "v1", "metadata": {"annotations": {SUPPORT_ANNOTATION: "true"}},
        "subsets": [{"addresses": [{"ip": api.advertised().ip()}]}],
    });
    let own = own.to_string();
    let announced = api.store().put_with_ttl(&key, &own, ENDPOINT_LEASE_TTL);
    tokio::time::timeout(LEASE_RENEW_INTERVAL, announced).await.map_err(|_| store::Error::Timeout)??;
    Ok(())
}

async fn leased_addresses(api: &dyn ControlPlaneContext) -> Result<Vec<String>, ApiError> {
    let (prefix, mut all) = (endpoint_lease_prefix(api), Vec::new());
    api.store().scan(&prefix, |server| all.extend(server.key.strip_prefix(&prefix).map(str::to_owned))).await?;
    api.services().set_server_count(all.len());
    Ok(all)
}

/// Returns the addresses in the current Endpoints object.
async fn listed_addresses(api: &dyn ControlPlaneContext) -> Result<Vec<String>, ApiError> {
    api.caches().wait_until_fresh().await?;
    let endpoints = api.cached("services/endpoints").get("default/kubernetes").map(|entry| entry.value());
    let addresses = endpoints.iter().filter_map(|endpoints| endpoints["subsets"][0]["addresses"].as_array()).flatten();
    Ok(addresses.filter_map(|address| address["ip"].as_str()).map(str::to_owned).collect())
}

/// Adds `own`, then drops the addresses that sort after it, wrapping around, until `count` remain.
/// Running servers add themselves again, so only stale addresses stay out.
fn limit_to_count(mut all: Vec<String>, own: String, count: NonZeroUsize) -> Vec<String> {
    all.retain(|address| *address != own);
    all.sort_by_key(|address| (*address < own, address.clone()));
    all.push(own);
    let mut kept = all.split_off(all.len().saturating_sub(count.get()));
    kept.sort();
    kept
}

/// Writes the Endpoints and the EndpointSlice. They are never emptied.
async fn publish_endpoints(api: &dyn ControlPlaneContext, mut all: Vec<String>) -> Result<(), ApiError> {
    let port = api.advertised().port();
    // Pods cannot reach a server on a loopback address.
    all.retain(|address| !address.parse().is_ok_and(|address: IpAddr| address.is_loopback()));
    if all.is_empty() {
        return Ok(());
    }
    let each = |make: fn(&String) -> Value| Vec::from_iter(all.iter().map(make));
    let endpoints = json!({
        "apiVersion": "v1", "kind": "Endpoints",
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
        },
        "subsets": [{"addresses": each(|ip| json!({"ip": ip})), "ports": [{"name": "https", "port": port, "protocol": "TCP"}]}],
    });
    ensure(api, ("", "v1", "endpoints"), endpoints, &|old, wanted| with_fields(old, wanted, &["/subsets"])).await?;
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": "kubernetes", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"},
        },
        "addressType": if api.advertised().ip().is_ipv4() { "IPv4" } else { "IPv6" },
        "endpoints": each(|ip| json!({"addresses": [ip], "conditions": {"ready": true}})),
        "ports": [{"name": "https", "port": port, "protocol": "TCP"}],
    });
    let fields = ["/endpoints", "/ports"];
    ensure(api, ("discovery.k8s.io", "v1", "endpointslices"), slice, &|old, wanted| with_fields(old, wanted, &fields))
        .await
}

/// Returns `old` with the fields at `pointers` taken from `wanted`.
fn with_fields(old: &Value, wanted: &Value, pointers: &[&str]) -> Value {
    let mut new = old.clone();
    for pointer in pointers {
        let (parent, field) = pointer.rsplit_once('/').unwrap_or_default();
        if let (Some(wanted), Some(parent)) = (wanted.pointer(pointer), new.pointer_mut(parent)) {
            parent[field] = wanted.clone();
        }
    }
    new
}

async fn ensure(
    api: &dyn ControlPlaneContext,
    (group, version, plural): (&str, &str, &str),
    wanted: Value,
    change: &(dyn Fn(&Value, &Value) -> Value + Send + Sync),
) -> Result<(), ApiError> {
    loopback::ensure(api, api.kind(group, version, plural), wanted, change).await
}
