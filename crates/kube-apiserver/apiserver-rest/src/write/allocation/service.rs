//! Allocates the ClusterIPs and node ports of Services, and releases them if the write fails.
//!
//! A port is taken if a Service has it, and one write at a time chooses among the others. Several servers coordinate
//! through the [`NodePortLock`], and with upstream's through [`shared_ports`]. Addresses are objects: [`cluster_ips`].

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use apiserver_model::catalog::Kind;
use apiserver_storage::objects;
use ipnet::IpNet;
use k8s_openapi::api::core::v1::ServiceSpec;
use registry::kinds::service::families;
use serde::Deserialize as _;
use serde_json::Value;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::allocator::{self, Allocator};
use super::cluster_ips;
use super::node_port_lock::NodePortLock;
use super::shared_ports::{self, Snapshot, ports_of};
use crate::write::{WriteContext, loopback};

pub struct ServiceAllocator {
    /// The cluster's IP families, the primary one first.
    families: Vec<&'static str>,
    range: (u16, u16),
    ports: Arc<Mutex<Ports>>,
    /// Whether another API server has been seen.
    is_shared: AtomicBool,
}

#[derive(Default)]
struct Ports {
    /// The last seen revision and node ports of each Service, by key.
    known: HashMap<Box<str>, (u64, Vec<u32>)>,
    /// The ports of writes in flight.
    pending: Vec<Weak<Vec<u32>>>,
}

/// The allocations of one write. New ones are released if the write fails, and those that it drops are released only if
/// it succeeds.
#[must_use = "addresses are given back by settling"]
#[derive(Default)]
pub struct Allocated {
    taken: Vec<IpAddr>,
    dropped_ips: Vec<IpAddr>,
    dry_run: bool,
    ports: Arc<Vec<u32>>,
    dropped_ports: Vec<u32>,
    store_lock: Option<(NodePortLock, OwnedMutexGuard<Ports>)>,
}

impl Allocated {
    /// Releases what the Service no longer uses, depending on whether it was written.
    pub async fn finish(mut self, api: &dyn WriteContext, service: &Value, outcome: Result<bool, &ApiError>) {
        self.store_lock = None;
        if !self.dry_run {
            let unused: &[u32] = if outcome == Ok(true) { &self.dropped_ports } else { &self.ports };
            shared_ports::release(api, unused).await;
        }
        // The write may have succeeded although its response was lost. If that cannot be checked, leave it to the
        // repair.
        if !self.taken.is_empty() && outcome.is_err_and(|error| error.code() >= 500) {
            let live =
                objects::live(api, api.kind("", "v1", "services"), meta::namespace(service), meta::name(service));
            let Ok(live) = Box::pin(live).await else { return };
            self.taken.retain(|taken| live.iter().all(|live| !cluster_ips::addresses_of(&live.value).contains(taken)));
        }
        cluster_ips::release(api, if outcome == Ok(true) && !self.dry_run { &self.dropped_ips } else { &self.taken })
            .await;
    }
}

impl ServiceAllocator {
    pub fn new(ranges: &[IpNet], range: (u16, u16)) -> Self {
        let families = ranges.iter().map(|range| families::family_of(range.addr())).collect();
        Self { families, range, ports: Arc::default(), is_shared: false.into() }
    }

    pub fn set_server_count(&self, running: usize) {
        self.is_shared.fetch_or(running > 1, Ordering::Relaxed);
    }

    pub fn has_other_servers(&self) -> bool {
        self.is_shared.load(Ordering::Relaxed)
    }

    /// Takes the store's lock if other servers are running.
    async fn lock(&self, api: &dyn WriteContext) -> Result<Option<NodePortLock>, ApiError> {
        api.cached("services/specs").read_checked(|_| true, || ())?;
        let servers = api.cached("services/endpoints").get("default/kubernetes").map(|entry| entry.value());
        self.set_server_count(
            servers.and_then(|all| all["subsets"][0]["addresses"].as_array().map(Vec::len)).unwrap_or(0),
        );
        Ok(if self.has_other_servers() { Some(NodePortLock::take(api.store()).await?) } else { None })
    }

    /// Returns the range with the ports of all Services and of this server's writes in flight marked as taken.
    async fn pool(&self, api: &dyn WriteContext, Ports { known, pending }: &mut Ports) -> Result<Allocator, ApiError> {
        // Do this first, so that a write that has finished by now is in the cache when that is read.
        pending.retain(|ports| ports.strong_count() > 0);
        let under_way = Vec::from_iter(pending.iter().filter_map(Weak::upgrade));
        api.caches().wait_until_fresh().await?;
        let (mut before, mut pool) = (std::mem::take(known), Allocator::new(self.range.0.into(), self.range.1.into()));
        for entry in api.cached("services/specs").all() {
            let read = || if entry.body_contains("odePort") { ports_of(&entry.value()) } else { Vec::new() };
            let same = before.remove_entry(&entry.key).filter(|(_, (revision, _))| *revision == entry.revision);
            let (key, held) = same.unwrap_or_else(|| (entry.key.clone(), (entry.revision, read())));
            for (number, error) in held.1.iter().filter_map(|number| Some((number, pool.take(*number).err()?))) {
                tracing::warn!(
                    service = %key,
                    number,
                    ?error,
                    "NodePort of Service is already allocated or outside --service-node-port-range"
                );
            }
            known.insert(key, held);
        }
        for number in under_way.iter().flat_map(|ports| ports.iter()) {
            let _ = pool.take(*number);
        }
        Ok(pool)
    }

    /// Fills in the node ports of a Service, and returns those that it newly holds.
    async fn reserve_ports(
        &self,
        api: &dyn WriteContext,
        ports: &mut Ports,
        before: Option<&Value>,
        service: &mut Value,
        dry_run: bool,
    ) -> Result<Vec<u32>, ApiError> {
        let requested = service["spec"].clone();
        for _ in 0..shared_ports::MAX_ATTEMPTS {
            let shared = Snapshot::read(api).await?;
            let (mut pool, mut taken, mut errors) = (self.pool(api, ports).await?, Vec::new(), ErrorList::new());
            for number in shared.iter().flat_map(|shared| shared.bitmap.ports()) {
                let _ = pool.take(*number);
            }
            allocate_ports(&mut pool, service, before, &mut taken, &mut errors);
            if !errors.is_empty() {
                return Err(invalid_service(service, &errors));
            }
            allocate_health_check(&mut pool, &mut service["spec"], before, &mut taken).map_err(ApiError::internal)?;
            if dry_run {
                return Ok(Vec::new());
            }
            let Some(shared) = shared else { return Ok(taken) };
            if shared.update(api, &taken, &[]).await? {
                return Ok(taken);
            }
            service["spec"] = requested.clone();
        }
        Err(shared_ports::contention_error())
    }

    /// Releases the allocations of a deleted Service. It also deletes the Endpoints, so that a new Service of the same
    /// name does not inherit manually written ones.
    pub async fn release(&self, api: &dyn WriteContext, kind: &Kind, service: &Value, dry_run: bool) {
        if dry_run || !kind.is("", "services") {
            return;
        }
        cluster_ips::release(api, &cluster_ips::addresses_of(service)).await;
        shared_ports::release(api, &ports_of(service)).await;
        let (namespace, name) = (meta::namespace(service), meta::name(service));
        if let Err(error) = loopback::remove(api, api.kind("", "v1", "endpoints"), namespace, name).await {
            tracing::warn!(namespace, name, %error, "failed to delete the Endpoints of a deleted Service");
        }
    }

    /// Fills in the ClusterIPs and node ports of a Service.
    pub async fn allocate(
        &self,
        api: &dyn WriteContext,
        kind: &Kind,
        old: Option<&Value>,
        service: &mut Value,
        dry_run: bool,
    ) -> Result<Allocated, ApiError> {
        let mut allocated = Allocated { dry_run, ..Allocated::default() };
        if !kind.is("", "services") || !service.get("spec").is_some_and(Value::is_object) {
            return Ok(allocated);
        }
        if let Err(error) = self.allocate_ips_and_ports(api, old, service, &mut allocated).await {
            allocated.finish(api, service, Ok(false)).await;
            return Err(error);
        }
        allocated.dropped_ips = old.map(cluster_ips::addresses_of).unwrap_or_default();
        allocated.dropped_ips.retain(|address| !cluster_ips::addresses_of(service).contains(address));
        let kept = ports_of(service);
        allocated.dropped_ports = old.into_iter().flat_map(ports_of).filter(|port| !kept.contains(port)).collect();
        Ok(allocated)
    }

    async fn allocate_ips_and_ports(
        &self,
        api: &dyn WriteContext,
        old: Option<&Value>,
        service: &mut Value,
        allocated: &mut Allocated,
    ) -> Result<(), ApiError> {
        let before = old.map(|old| &old["spec"]);
        apply_defaults(service, before, &self.families)?;
        allocate_addresses(api, old, service, allocated).await?;
        let is_unchanged = before.is_some_and(|before| *before == service["spec"]);
        let may_get = matches!(service["spec"]["type"].as_str(), Some("NodePort" | "LoadBalancer"));
        // An ExternalName Service may list node ports too. They are reserved, as it keeps them if its type changes.
        if is_unchanged || (!may_get && ports_of(service).is_empty()) {
            return Ok(());
        }
        let mut ports = self.ports.clone().lock_owned().await;
        let store_lock = Box::pin(self.lock(api)).await?;
        let taken = Box::pin(self.reserve_ports(api, &mut ports, before, service, allocated.dry_run)).await?;
        allocated.ports = Arc::new(taken);
        let is_needed = !allocated.ports.is_empty();
        ports.pending.push(Arc::downgrade(&allocated.ports));
        // Hold the locks until the write ends only if there are other servers, which cannot see the pending ports.
        // Otherwise no request should wait for this write's webhooks.
        allocated.store_lock = store_lock.filter(|_| is_needed).map(|store_lock| (store_lock, ports));
        Ok(())
    }
}

fn invalid_service(service: &Value, errors: &ErrorList) -> ApiError {
    ApiError::invalid("", "Service", meta::name(service), errors)
}

/// Allocates a ClusterIP for each IP family that has none yet.
async fn allocate_addresses(
    api: &dyn WriteContext,
    old: Option<&Value>,
    service: &mut Value,
    allocated: &mut Allocated,
) -> Result<(), ApiError> {
    let (spec, dry_run) = (&service["spec"], allocated.dry_run);
    if spec["type"] == "ExternalName" || spec["clusterIP"] == "None" {
        return Ok(());
    }
    let had = old.and_then(|old| old["spec"]["clusterIPs"].as_array()).map_or(&[][..], Vec::as_slice);
    let mut all = spec["clusterIPs"].as_array().cloned().unwrap_or_default();
    // A changed address is left for validation to reject.
    if !all.starts_with(had) {
        return Ok(());
    }
    for (at, family) in spec["ipFamilies"].as_array().into_iter().flatten().enumerate().skip(had.len()) {
        let given = all.get(at).and_then(|given| given.as_str()?.parse().ok());
        let taken = match given {
            Some(address) => cluster_ips::take(api, address, service, dry_run).await.map(|()| address),
            None => {
                cluster_ips::allocate_any(api, family.as_str().unwrap_or_default(), rand::random(), service, dry_run)
                    .await
            }
        };
        let address = taken.map_err(|error| allocation_error(service, given, error))?;
        allocated.taken.extend((!dry_run).then_some(address));
        all.extend(given.is_none().then(|| address.to_string().into()));
    }
    if let Some(first) = all.first() {
        service["spec"]["clusterIP"] = first.clone();
        service["spec"]["clusterIPs"] = all.into();
    }
    Ok(())
}

fn allocation_error(service: &Value, given: Option<IpAddr>, error: cluster_ips::Error) -> ApiError {
    let why = match error {
        cluster_ips::Error::Api(error) => return error,
        cluster_ips::Error::Full => return ApiError::internal("failed to allocate a serviceIP: range is full"),
        cluster_ips::Error::Taken => "provided IP is already allocated",
        cluster_ips::Error::OutOfRange => "the provided network does not match the current range",
    };
    let why = format!("failed to allocate IP {}: {why}", given.map(|given| given.to_string()).unwrap_or_default());
    let error = Error::invalid(&Path::new("spec.clusterIPs"), service["spec"]["clusterIPs"].clone(), &why);
    invalid_service(service, &ErrorList::from_iter([error]))
}

/// Sets the fields that depend on the Service's type and the cluster's IP families. The strategy has already handled
/// what an update keeps or drops.
fn apply_defaults(service: &mut Value, old: Option<&Value>, served: &[&str]) -> Result<(), ApiError> {
    let read = |spec: &Value| ServiceSpec::deserialize(spec).map_err(ApiError::internal);
    let mut spec = read(&service["spec"])?;
    families::assign_ip_families(&mut spec, old.map(read).transpose()?.as_ref(), served)
        .map_err(|all| invalid_service(service, &all))?;
    if spec.type_.as_deref() == Some("ExternalName") {
        // An ExternalName has no traffic policy. An invalid value is left for validation to reject.
        spec.internal_traffic_policy.take_if(|policy| policy == "Cluster" || policy == "Local");
    }
    service["spec"] = serde_json::to_value(spec).map_err(ApiError::internal)?;
    Ok(())
}

fn wants_ports(spec: &Value) -> bool {
    spec["type"] == "NodePort"
        || (spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != Value::Bool(false))
}

/// Returns whether the Service needs a `healthCheckNodePort`, on which load balancers check which nodes have endpoints.
fn wants_health_check(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local"
}

/// Allocates the health check node port. Errors have upstream's messages.
fn allocate_health_check(
    pool: &mut Allocator,
    spec: &mut Value,
    old: Option<&Value>,
    taken: &mut Vec<u32>,
) -> Result<(), String> {
    if !wants_health_check(spec) {
        return Ok(());
    }
    // An invalid or changed port is left for validation to reject.
    let Ok(given) = u16::try_from(spec["healthCheckNodePort"].as_i64().unwrap_or(0)).map(u32::from) else {
        return Ok(());
    };
    if given != 0 && old.is_some_and(|old| old["healthCheckNodePort"].as_u64() > Some(0)) {
        return Ok(());
    }
    let number = allocate_node_port(pool, (given != 0).then_some(given)).map_err(|why| {
        let what = if given == 0 { "a" } else { "requested" };
        format!("failed to allocate {what} HealthCheck NodePort {given}: {why}")
    })?;
    taken.push(number);
    spec["healthCheckNodePort"] = number.into();
    Ok(())
}

fn allocate_ports(
    pool: &mut Allocator,
    service: &mut Value,
    old: Option<&Value>,
    taken: &mut Vec<u32>,
    errors: &mut ErrorList,
) {
    // Validation rejects any node port on this type.
    if service["spec"]["type"] == "ClusterIP" {
        return;
    }
    let wanted = wants_ports(&service["spec"]);
    let Some(ports) = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return };
    let mut held =
        BTreeSet::from_iter(old.and_then(|old| old["ports"].as_array()).into_iter().flatten().filter_map(node_port));
    // In a new Service, ports that differ only in their protocol share one node port.
    let mut shared: HashMap<_, _> =
        ports.iter().rev().filter_map(|port| Some((port["port"].as_i64(), node_port(port)?))).collect();
    for (at, port) in ports.iter_mut().enumerate() {
        let (key, path) = (port["port"].as_i64(), Path::new("spec.ports").index(at).child("nodePort"));
        let given = node_port(port).or(shared.get(&key).copied().filter(|_| wanted && old.is_none()));
        // A negative port is outside every range.
        let asked = given.map(|number| u32::try_from(number).unwrap_or(u32::MAX));
        let allocated = match given {
            None if !wanted => continue,
            Some(own) if held.contains(&own) => Ok(own),
            _ => allocate_node_port(pool, asked).inspect(|number| taken.push(*number)).map(i64::from),
        };
        match (allocated, given) {
            (Ok(number), _) => {
                held.insert(number);
                shared.entry(key).or_insert(number);
                port["nodePort"] = number.into();
            }
            (Err(why), Some(given)) => errors.push(Error::invalid(&path, given, &why)),
            (Err(why), None) => {
                return errors.push(Error::internal(&path, &format!("failed to allocate a nodePort: {why}")));
            }
        }
    }
}

fn node_port(port: &Value) -> Option<i64> {
    port["nodePort"].as_i64().filter(|number| *number != 0)
}

/// Allocates the given port, or any free one.
fn allocate_node_port(pool: &mut Allocator, given: Option<u32>) -> Result<u32, String> {
    let allocated = match given {
        Some(given) => pool.take(given).map(|()| given),
        None => pool.next(rand::random()),
    };
    allocated.map_err(|error| match error {
        allocator::Error::Taken => "provided port is already allocated".to_owned(),
        allocator::Error::Full => "range is full".to_owned(),
        allocator::Error::OutOfRange => {
            format!("provided port is not in the valid range. The range of valid ports is {}", pool.range())
        }
    })
}

#[cfg(test)]
mod tests;
