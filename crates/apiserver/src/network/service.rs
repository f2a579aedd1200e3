//! Cluster IPs and node ports of services. Ports are given by allocators in memory, which are filled from the cache at
//! start; addresses are objects of their own ([`addresses`]). What is taken for a write that then fails is given back.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use api::field::{Error, Path};
use api::{ApiError, ErrorList, meta};
use ipnet::IpNet;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::allocator::{self, Allocator};
use super::{addresses, families};
use crate::catalog::Kind;
use crate::state::Api;

pub struct Services {
    range: IpNet,
    ports: Arc<Mutex<Allocator>>,
}

/// What a service has.
#[derive(Debug, Default)]
struct Held {
    address: Option<Ipv4Addr>,
    ports: Vec<u32>,
}

impl Held {
    fn of(service: &Value) -> Held {
        Held { address: addresses::address_of(service), ports: ports_of(service) }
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
}

impl Allocated {
    /// The write went through, or it did not.
    pub async fn settle(mut self, api: &Api, done: bool) {
        self.kept = done && !self.dry_run;
        let unused = if self.kept { self.given_up.address } else { self.taken.address };
        drop(self);
        addresses::release(api, unused.as_slice()).await;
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
    pub fn new(range: IpNet, ports: (u16, u16)) -> Result<Self, String> {
        if range.addr().is_ipv6() {
            return Err("an IPv6 service range is not supported".to_owned());
        }
        let ports = Allocator::new(ports.0.into(), ports.1.into());
        Ok(Self { range, ports: Arc::new(Mutex::new(ports)) })
    }

    /// The address of the `kubernetes` service: the first of the range.
    pub fn kubernetes_ip(&self) -> IpAddr {
        match self.range {
            IpNet::V4(v4) => IpAddr::V4(Ipv4Addr::from(u32::from(v4.network()) + 1)),
            IpNet::V6(v6) => IpAddr::V6(v6.network()),
        }
    }

    /// Takes the ports that existing services have.
    pub fn rebuild(&self, api: &Api) {
        let mut ports = self.ports.lock();
        for entry in api.cached("services/specs").all() {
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
        let Held { address, ports } = Held::of(service);
        ports.into_iter().for_each(|port| self.ports.lock().release(port));
        addresses::release(api, address.as_slice()).await;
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
        let mut allocated = Allocated { pools: self.ports.clone(), taken, given_up, kept: false, dry_run };
        if !kind.is("", "services") || !service.get("spec").is_some_and(Value::is_object) {
            return Ok(allocated);
        }
        let before = old.map(|old| &old["spec"]);
        let released = before.and_then(|old| families::released(&service["spec"], old));
        settle(service);
        if let Some(error) = released.or_else(|| families::unserved(&service["spec"], before)) {
            let errors = ErrorList::from_iter([error]);
            return Err(ApiError::invalid("", "Service", meta::name(service), &errors));
        }
        let had = old.map(Held::of).unwrap_or_default();
        let mut errors = ErrorList::new();
        allocate_ports(&mut self.ports.lock(), service, before, &mut allocated.taken.ports, &mut errors);
        if errors.is_empty() {
            allocate_health_check(&mut self.ports.lock(), &mut service["spec"], before, &mut allocated.taken.ports)
                .map_err(ApiError::internal)?;
            allocated.taken.address = allocate_address(api, service, &had, dry_run, &mut errors).await?;
        }
        if !errors.is_empty() {
            return Err(ApiError::invalid("", "Service", meta::name(service), &errors));
        }
        let has = Held::of(service);
        allocated.given_up.address = had.address.filter(|address| has.address != Some(*address));
        allocated.given_up.ports = had.ports.into_iter().filter(|port| !has.ports.contains(port)).collect();
        Ok(allocated)
    }
}

/// What is taken, to be given back if the service is not written.
async fn allocate_address(
    api: &Api,
    service: &mut Value,
    had: &Held,
    dry_run: bool,
    errors: &mut ErrorList,
) -> Result<Option<Ipv4Addr>, ApiError> {
    if service["spec"]["type"] == "ExternalName" || service["spec"]["clusterIP"] == "None" {
        return Ok(None);
    }
    let path = Path::new("spec").child("clusterIPs");
    let given = service["spec"]["clusterIP"].as_str().unwrap_or_default().to_owned();
    let failed = |why: &str| format!("failed to allocate IP {given}: {why}");
    let taken = if given.is_empty() {
        addresses::next(api, rand::random(), service, dry_run).await
    } else {
        let Ok(address) = given.parse::<Ipv4Addr>() else { return Ok(None) };
        // A change of address, and two fields that disagree, are left for validation to refuse.
        if had.address.is_some() || service["spec"]["clusterIPs"][0] != given {
            return Ok(None);
        }
        addresses::take(api, address, service, dry_run).await.map(|()| address)
    };
    match taken {
        Ok(address) => {
            service["spec"]["clusterIP"] = address.to_string().into();
            service["spec"]["clusterIPs"] = json!([address.to_string()]);
            return Ok(Some(address).filter(|_| !dry_run));
        }
        Err(addresses::Error::Full) => {
            errors.push(Error::internal(&path, "failed to allocate a serviceIP: range is full"));
        }
        Err(addresses::Error::Taken) => {
            errors.push(Error::invalid(&path, vec![given.clone()], &failed("provided IP is already allocated")));
        }
        Err(addresses::Error::OutOfRange) => {
            let why = "the provided network does not match the current range";
            errors.push(Error::invalid(&path, vec![given.clone()], &failed(why)));
        }
        Err(addresses::Error::Api(error)) => return Err(error),
    }
    Ok(None)
}

/// Fields that follow from the type. What an update keeps or gives up, the strategy has seen to.
fn settle(service: &mut Value) {
    let spec = &mut service["spec"];
    if spec["type"] == "ExternalName" {
        if let Some(map) = spec.as_object_mut() {
            // A policy says nothing here; a misspelt one is left for validation to refuse.
            map.retain(|field, policy| field != "internalTrafficPolicy" || (policy != "Cluster" && policy != "Local"));
        }
        return;
    }
    match (spec["clusterIP"].as_str().unwrap_or_default().to_owned(), spec["clusterIPs"][0].as_str().map(str::to_owned))
    {
        (ip, None) if !ip.is_empty() => spec["clusterIPs"] = json!([ip]),
        (ip, Some(first)) if ip.is_empty() => spec["clusterIP"] = first.into(),
        _ => {}
    }
    families::settle(spec);
    if spec["internalTrafficPolicy"].is_null() {
        spec["internalTrafficPolicy"] = "Cluster".into();
    }
    // Nulls were made by looking; they are no fields.
    if let Some(map) = spec.as_object_mut() {
        map.retain(|_, v| !v.is_null());
    }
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
