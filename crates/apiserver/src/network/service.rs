//! Cluster IPs and node ports of services. Ports are given by allocators in memory, which are filled from the cache at
//! start, and among several servers for each write, in its [`Turn`]; addresses are objects of their own ([`addresses`]). What is taken for a write that then fails is given back.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::ServiceSpec;
use parking_lot::Mutex;
use registry::kinds::service::families;
use serde::Deserialize as _;
use serde_json::Value;

use super::addresses;
use super::allocator::{self, Allocator};
use super::turn::Turn;
use crate::catalog::Kind;
use crate::state::Api;

pub struct Services {
    /// Of the cluster, the first one first.
    families: Vec<&'static str>,
    ports: Arc<Mutex<Allocator>>,
    /// Another server has been seen, so `ports` does not know all.
    is_shared: AtomicBool,
}

/// What a service has.
#[derive(Debug, Default)]
struct Held {
    addresses: Vec<IpAddr>,
    ports: Vec<u32>,
}

impl Held {
    fn of(service: &Value) -> Held {
        Held { addresses: addresses::of(service), ports: ports_of(service) }
    }
}

/// What a write has taken, given back unless it goes through; what it gives up is only given up if it does.
#[must_use = "addresses are given back by settling"]
pub struct Allocated {
    pools: Arc<Mutex<Allocator>>,
    taken: Held,
    given_up: Held,
    kept: bool,
    dry_run: bool,
    turn: Option<Turn>,
}

impl Allocated {
    /// The write went through, or it did not.
    pub async fn settle(mut self, api: &Api, done: bool) {
        self.kept = done && !self.dry_run;
        let unused = std::mem::take(if self.kept { &mut self.given_up.addresses } else { &mut self.taken.addresses });
        drop(self);
        addresses::release(api, &unused).await;
    }
}

impl Drop for Allocated {
    fn drop(&mut self) {
        let unused = if self.kept { &self.given_up.ports } else { &self.taken.ports };
        let mut ports = self.pools.lock();
        unused.iter().for_each(|port| ports.release(*port));
    }
}

impl Services {
    pub fn new(ranges: &[IpNet], ports: (u16, u16)) -> Self {
        let families = ranges.iter().map(|range| families::of(range.addr())).collect();
        let ports = Arc::new(Mutex::new(Allocator::new(ports.0.into(), ports.1.into())));
        Self { families, ports, is_shared: false.into() }
    }

    pub fn note_servers(&self, running: usize) {
        self.is_shared.fetch_or(running > 1, Ordering::Relaxed);
    }

    /// Learns what the others have given out, and keeps them from giving out more.
    async fn turn(&self, api: &Api) -> Result<Option<Turn>, ApiError> {
        api.cached("services/specs").intact(|_| true, || ())?;
        let servers = api.cached("services/endpoints").get("default/kubernetes").map(|entry| entry.value());
        self.note_servers(servers.and_then(|all| all["subsets"][0]["addresses"].as_array().map(Vec::len)).unwrap_or(0));
        if !self.is_shared.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let turn = Turn::take(&api.store).await?;
        api.caches.fresh().await?;
        self.rebuild(api);
        Ok(Some(turn))
    }

    /// Takes the ports that existing services have.
    pub fn rebuild(&self, api: &Api) {
        let mut ports = self.ports.lock();
        ports.clear();
        for entry in api.cached("services/specs").all().iter().filter(|entry| entry.mentions("odePort")) {
            for number in ports_of(&entry.value()) {
                if let Err(error) = ports.take(number) {
                    tracing::warn!(service = %entry.key, number, ?error, "a service has a port that it should not have");
                }
            }
        }
    }

    /// Gives back what a deleted service had.
    pub async fn release(&self, api: &Api, kind: &Kind, service: &Value, dry_run: bool) {
        if dry_run || !kind.is("", "services") {
            return;
        }
        let Held { addresses, ports } = Held::of(service);
        ports.into_iter().for_each(|port| self.ports.lock().release(port));
        addresses::release(api, &addresses).await;
    }

    /// Completes a service with addresses and ports.
    pub async fn allocate(
        &self,
        api: &Api,
        kind: &Kind,
        old: Option<&Value>,
        service: &mut Value,
        dry_run: bool,
    ) -> Result<Allocated, ApiError> {
        let (taken, given_up) = (Held::default(), Held::default());
        let mut allocated = Allocated { pools: self.ports.clone(), taken, given_up, kept: false, dry_run, turn: None };
        if !kind.is("", "services") || !service.get("spec").is_some_and(Value::is_object) {
            return Ok(allocated);
        }
        if let Err(error) = self.take(api, old, service, &mut allocated).await {
            allocated.settle(api, false).await;
            return Err(error);
        }
        let (had, has) = (old.map(Held::of).unwrap_or_default(), Held::of(service));
        allocated.given_up = Held {
            addresses: had.addresses.into_iter().filter(|address| !has.addresses.contains(address)).collect(),
            ports: had.ports.into_iter().filter(|port| !has.ports.contains(port)).collect(),
        };
        Ok(allocated)
    }

    async fn take(
        &self,
        api: &Api,
        old: Option<&Value>,
        service: &mut Value,
        allocated: &mut Allocated,
    ) -> Result<(), ApiError> {
        let (before, mut errors) = (old.map(|old| &old["spec"]), ErrorList::new());
        settle(service, before, &self.families)?;
        allocate_addresses(api, old, service, allocated).await?;
        let is_unchanged = before.is_some_and(|before| *before == service["spec"]);
        if !is_unchanged && matches!(service["spec"]["type"].as_str(), Some("NodePort" | "LoadBalancer")) {
            allocated.turn = Box::pin(self.turn(api)).await?;
        }
        allocate_ports(&mut self.ports.lock(), service, before, &mut allocated.taken.ports, &mut errors);
        if !errors.is_empty() {
            return Err(refused(service, &errors));
        }
        allocate_health_check(&mut self.ports.lock(), &mut service["spec"], before, &mut allocated.taken.ports)
            .map_err(ApiError::internal)
    }
}

fn refused(service: &Value, errors: &ErrorList) -> ApiError {
    ApiError::invalid("", "Service", meta::name(service), errors)
}

/// One for each family that has none yet.
async fn allocate_addresses(
    api: &Api,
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
    // A change of address is left for validation to refuse.
    if !all.starts_with(had) {
        return Ok(());
    }
    for (at, family) in spec["ipFamilies"].as_array().into_iter().flatten().enumerate().skip(had.len()) {
        let given = all.get(at).and_then(|given| given.as_str()?.parse().ok());
        let taken = match given {
            Some(address) => addresses::take(api, address, service, dry_run).await.map(|()| address),
            None => addresses::next(api, family.as_str().unwrap_or_default(), rand::random(), service, dry_run).await,
        };
        let address = taken.map_err(|error| unallocated(service, given, error))?;
        allocated.taken.addresses.extend((!dry_run).then_some(address));
        all.extend(given.is_none().then(|| address.to_string().into()));
    }
    if let Some(first) = all.first() {
        service["spec"]["clusterIP"] = first.clone();
        service["spec"]["clusterIPs"] = all.into();
    }
    Ok(())
}

fn unallocated(service: &Value, given: Option<IpAddr>, error: addresses::Error) -> ApiError {
    let why = match error {
        addresses::Error::Api(error) => return error,
        addresses::Error::Full => return ApiError::internal("failed to allocate a serviceIP: range is full"),
        addresses::Error::Taken => "provided IP is already allocated",
        addresses::Error::OutOfRange => "the provided network does not match the current range",
    };
    let why = format!("failed to allocate IP {}: {why}", given.map(|given| given.to_string()).unwrap_or_default());
    let error = Error::invalid(&Path::new("spec.clusterIPs"), service["spec"]["clusterIPs"].clone(), &why);
    refused(service, &ErrorList::from_iter([error]))
}

/// Fields that follow from the type and from the cluster's families. What an update keeps or gives up, the strategy has seen to.
fn settle(service: &mut Value, old: Option<&Value>, served: &[&str]) -> Result<(), ApiError> {
    let read = |spec: &Value| ServiceSpec::deserialize(spec).map_err(ApiError::internal);
    let mut spec = read(&service["spec"])?;
    families::settle(&mut spec, old.map(read).transpose()?.as_ref(), served).map_err(|all| refused(service, &all))?;
    if spec.type_.as_deref() == Some("ExternalName") {
        // A policy says nothing here; a misspelt one is left for validation to refuse.
        spec.internal_traffic_policy.take_if(|policy| policy == "Cluster" || policy == "Local");
    }
    service["spec"] = serde_json::to_value(spec).map_err(ApiError::internal)?;
    Ok(())
}

fn wants_ports(spec: &Value) -> bool {
    spec["type"] == "NodePort"
        || (spec["type"] == "LoadBalancer" && spec["allocateLoadBalancerNodePorts"] != Value::Bool(false))
}

/// Whether load balancers ask the nodes on a port of its own which of them have endpoints.
fn wants_health_check(spec: &Value) -> bool {
    spec["type"] == "LoadBalancer" && spec["externalTrafficPolicy"] == "Local"
}

/// The error is in upstream's words.
fn allocate_health_check(
    pool: &mut Allocator,
    spec: &mut Value,
    old: Option<&Value>,
    taken: &mut Vec<u32>,
) -> Result<(), String> {
    if !wants_health_check(spec) {
        return Ok(());
    }
    // What is no port is left for validation to refuse.
    let Ok(given) = u16::try_from(spec["healthCheckNodePort"].as_i64().unwrap_or(0)).map(u32::from) else {
        return Ok(());
    };
    if given != 0 && old.is_some_and(|old| old["healthCheckNodePort"] == given) {
        return Ok(());
    }
    let number = take(pool, (given != 0).then_some(given)).map_err(|why| {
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
    // Validation refuses any that it names.
    if service["spec"]["type"] == "ClusterIP" {
        return;
    }
    let wanted = wants_ports(&service["spec"]);
    let Some(ports) = service.pointer_mut("/spec/ports").and_then(Value::as_array_mut) else { return };
    let number = |port: &Value| port["nodePort"].as_u64().and_then(|n| u32::try_from(n).ok()).filter(|n| *n != 0);
    let had: Vec<u32> = old.and_then(|old| old["ports"].as_array()).into_iter().flatten().filter_map(number).collect();
    for at in 0..ports.len() {
        // The protocols of one port of a new service share their node port.
        let shared = || ports.iter().filter(|other| other["port"] == ports[at]["port"]).find_map(number);
        let given = number(&ports[at]).or_else(|| (wanted && old.is_none()).then(shared).flatten());
        let allocated = match given {
            None if !wanted => continue,
            Some(own) if had.contains(&own) || taken.contains(&own) => Ok(own),
            _ => take(pool, given).inspect(|number| taken.push(*number)),
        };
        let path = Path::new("spec").child("ports").index(at).child("nodePort");
        match (allocated, given) {
            (Ok(number), _) => ports[at]["nodePort"] = number.into(),
            (Err(why), Some(given)) => errors.push(Error::invalid(&path, given, &why)),
            (Err(why), None) => {
                return errors.push(Error::internal(&path, &format!("failed to allocate a nodePort: {why}")));
            }
        }
    }
}

/// That one or any.
fn take(pool: &mut Allocator, given: Option<u32>) -> Result<u32, String> {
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

/// Each once.
fn ports_of(service: &Value) -> Vec<u32> {
    let ports = service.pointer("/spec/ports").and_then(Value::as_array).into_iter().flatten();
    let numbers = ports.filter_map(|p| p.get("nodePort")).chain(service.pointer("/spec/healthCheckNodePort"));
    let numbers = numbers.filter_map(Value::as_u64).filter(|n| *n > 0).filter_map(|n| u32::try_from(n).ok());
    numbers.collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests;
