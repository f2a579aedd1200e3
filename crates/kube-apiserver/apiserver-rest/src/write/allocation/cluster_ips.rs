//! Allocates ClusterIPs from the ServiceCIDRs. Each allocation is an IPAddress object named by the address. Creating
//! the object claims the address, so any number of API servers can allocate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use api::{ApiError, meta};
use apiserver_model::options::Deletion;
use apiserver_request::request::Writer;
use apiserver_storage::cache::Entry;
use futures::future::BoxFuture;
use ipnet::IpNet;
use jiff::{SignedDuration, Timestamp};
use registry::kinds::service::families;
use serde_json::{Value, json};

use crate::write::{WriteContext, create, delete};

pub(crate) const DEFAULT_RANGE: &str = "kubernetes";
const FAMILY: &str = "ipaddress.kubernetes.io/ip-family";
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const MANAGER: &str = "ipallocator.k8s.io";
/// How long an IPAddress may lack its Service, which is written after it.
const ORPHAN_GRACE_PERIOD: SignedDuration = SignedDuration::from_secs(60);

#[derive(Debug)]
pub enum Error {
    Taken,
    OutOfRange,
    Full,
    Api(ApiError),
}

/// Returns the ranges to allocate from. ServiceCIDRs that are terminating or not ready are skipped.
fn ranges(api: &dyn WriteContext) -> Vec<IpNet> {
    let all = api.cached("servicecidrs").all().into_iter().map(|entry| entry.value());
    let of = |range: Value| -> Vec<IpNet> {
        let cidrs = range.pointer("/spec/cidrs").and_then(Value::as_array).cloned().unwrap_or_default();
        cidrs.iter().filter_map(|cidr| cidr.as_str()?.parse().ok()).collect()
    };
    let unready = |range: &Value| {
        let conditions = range.pointer("/status/conditions").and_then(Value::as_array).into_iter().flatten();
        conditions.into_iter().any(|condition| condition["type"] == "Ready" && condition["status"] != "True")
    };
    let mut found: Vec<IpNet> = all.filter(|range| !meta::is_deleting(range) && !unready(range)).flat_map(of).collect();
    found.sort();
    found.dedup();
    found
}

/// Returns the first and last usable address of a range, if it has any. The network and broadcast addresses are
/// excluded.
pub fn usable_bounds(range: IpNet) -> Option<(IpAddr, IpAddr)> {
    let first = address_to_u128(range.network()).checked_add(1)?;
    let last = address_to_u128(range.broadcast()).checked_sub(range.addr().is_ipv4().into())?;
    (first <= last).then(|| (address_from_u128(range, first), address_from_u128(range, last)))
}

fn contains(range: IpNet, address: IpAddr) -> bool {
    usable_bounds(range).is_some_and(|(first, last)| (first..=last).contains(&address))
}

fn address_to_u128(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn address_from_u128(range: IpNet, number: u128) -> IpAddr {
    match range {
        IpNet::V4(_) => Ipv4Addr::from_bits(u32::try_from(number).expect("it lies in the range")).into(),
        IpNet::V6(_) => Ipv6Addr::from_bits(number).into(),
    }
}

/// Waits until the caches have this server's own writes, such as an added range or a released address.
async fn wait_for_own_writes(api: &dyn WriteContext) -> Result<(), Error> {
    for path in ["servicecidrs", "ipaddresses"] {
        api.caches().wait_for_own_writes(api.cached(path)).await.map_err(Error::Api)?;
    }
    Ok(())
}

pub async fn take(api: &dyn WriteContext, address: IpAddr, service: &Value, dry_run: bool) -> Result<(), Error> {
    wait_for_own_writes(api).await?;
    if !ranges(api).into_iter().any(|range| contains(range, address)) {
        return Err(Error::OutOfRange);
    }
    match dry_run {
        true if api.cached("ipaddresses").get(&address.to_string()).is_some() => Err(Error::Taken),
        true => Ok(()),
        false => create_ip_address(api, address, service).await,
    }
}

/// Allocates a free address of an IP family. `seed` chooses where the search begins.
pub async fn allocate_any(
    api: &dyn WriteContext,
    family: &str,
    seed: u64,
    service: &Value,
    dry_run: bool,
) -> Result<IpAddr, Error> {
    wait_for_own_writes(api).await?;
    let cache = api.cached("ipaddresses").clone();
    for range in ranges(api).into_iter().filter(|range| families::family_of(range.addr()) == family) {
        for address in allocation_order(range, seed) {
            if cache.get(&address.to_string()).is_some() {
                continue;
            }
            if dry_run {
                return Ok(address);
            }
            match create_ip_address(api, address, service).await {
                Err(Error::Taken) => {}
                claimed => return claimed.map(|()| address),
            }
        }
    }
    Err(Error::Full)
}

/// Returns the addresses in allocation order. The lowest min(max(16, size/16), 256) come last, so that addresses that
/// users pick there rarely collide. A small range reserves none (KEP-3070).
fn allocation_order(range: IpNet, seed: u64) -> impl Iterator<Item = IpAddr> {
    let numbers = usable_bounds(range).into_iter().flat_map(move |(first, last)| {
        let (first, last) = (address_to_u128(first), address_to_u128(last));
        let size = last - first + 1;
        let from = first + if size <= 16 { 0 } else { (size / 16).clamp(16, 256) };
        let start = from + u128::from(seed) % (last - from + 1);
        (start..=last).chain(from..start).chain(first..from)
    });
    numbers.map(move |number| address_from_u128(range, number))
}

async fn create_ip_address(api: &dyn WriteContext, address: IpAddr, service: &Value) -> Result<(), Error> {
    let object = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IPAddress",
        "metadata": {"name": address.to_string(), "labels": {FAMILY: families::family_of(address), MANAGED_BY: MANAGER}},
        "spec": {"parentRef": {"resource": "services", "namespace": meta::namespace(service), "name": meta::name(service)}},
    });
    let kind = api.kind("networking.k8s.io", "v1", "ipaddresses");
    match Box::pin(create::new_object(api, kind, &Writer::loopback(), object)).await {
        Ok(_) => Ok(()),
        Err(error) if error.reason() == "AlreadyExists" => Err(Error::Taken),
        Err(error) => Err(Error::Api(error)),
    }
}

/// Releases addresses. Failures are left to the next repair.
pub async fn release(api: &dyn WriteContext, addresses: &[IpAddr]) {
    for address in addresses {
        Box::pin(release_one(api, &address.to_string(), None)).await;
    }
}

async fn release_one(api: &dyn WriteContext, address: &str, uid: Option<String>) {
    let kind = api.kind("networking.k8s.io", "v1", "ipaddresses");
    let gone = delete::one(api, kind, &Writer::loopback(), "", address, &Deletion { uid, ..Deletion::default() }).await;
    if let Some(error) = gone.err().filter(|error| !matches!(error.code(), 404 | 409)) {
        tracing::warn!(address, %error, "failed to release ClusterIP: cannot delete its IPAddress object");
    }
}

/// Creates the missing IPAddresses of Services, and deletes those without a Service. Both occur after a crash between
/// two writes, and Services that predate IPAddress objects have none.
pub fn repair(api: &dyn WriteContext) -> BoxFuture<'_, Result<(), ApiError>> {
    Box::pin(async move {
        api.caches().wait_until_fresh().await?;
        // Objects are decoded one at a time, because a decoded one is many times its cached size.
        let mut held: BTreeMap<IpAddr, Arc<Entry>> = BTreeMap::new();
        // Skip the repair while a Service is unreadable, so that it keeps its address.
        let Ok(services) = api.cached("services/specs").in_namespace_checked("") else { return Ok(()) };
        for service in services {
            held.extend(addresses_of(&service.value()).into_iter().map(|address| (address, service.clone())));
        }
        let known = api.cached("ipaddresses").all();
        let named: BTreeSet<IpAddr> = known.iter().filter_map(|entry| entry.name().parse().ok()).collect();
        for (address, service) in held.iter().filter(|(address, _)| !named.contains(address)) {
            if let Err(Error::Api(error)) = create_ip_address(api, *address, &service.value()).await {
                return Err(error);
            }
        }
        let now = Timestamp::now();
        let old = |object: &Value| {
            let made = meta::time(meta::text(object, "creationTimestamp"));
            made.is_none_or(|made| now.duration_since(made) > ORPHAN_GRACE_PERIOD)
        };
        let ours =
            |object: &Value| object.pointer("/metadata/labels").is_some_and(|labels| labels[MANAGED_BY] == MANAGER);
        let is_unused = |entry: &Entry| entry.name().parse().is_ok_and(|address| !held.contains_key(&address));
        for entry in &known {
            if !is_unused(entry) {
                continue;
            }
            let object = &entry.value();
            if ours(object) && old(object) {
                tracing::warn!(address = meta::name(object), "releasing leaked ClusterIP that no Service uses");
                // Check the UID, because another server may have released the address and allocated it again.
                Box::pin(release_one(api, meta::name(object), Some(meta::uid(object).to_owned()))).await;
            }
        }
        Ok(())
    })
}

/// Returns the ClusterIPs of a Service.
pub fn addresses_of(service: &Value) -> Vec<IpAddr> {
    let named = service["spec"]["clusterIPs"].as_array().into_iter().flatten();
    named.filter_map(|address| address.as_str()?.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn given(range: &str, seed: u64) -> impl Iterator<Item = String> {
        allocation_order(range.parse().expect("a range"), seed).map(|address| address.to_string())
    }

    #[test]
    fn addresses_for_users_come_from_the_upper_part() {
        let all: Vec<String> = given("10.0.0.0/24", 7).collect();
        assert_eq!((&*all[0], &*all[237], &*all[238], &*all[253]), ("10.0.0.24", "10.0.0.23", "10.0.0.1", "10.0.0.16"));
        assert_eq!((all.len(), all.iter().collect::<BTreeSet<_>>().len()), (254, 254));
        assert_eq!(given("10.0.0.0/30", 1).collect::<Vec<_>>(), ["10.0.0.2", "10.0.0.1"]);
        assert_eq!(given("fd00::/126", 0).collect::<Vec<_>>(), ["fd00::1", "fd00::2", "fd00::3"]);
        assert_eq!(given("fd00::/64", 0).next().as_deref(), Some("fd00::101"));
    }

    /// A user who can create ServiceCIDRs can create these extreme ones too.
    #[test]
    fn ranges_at_the_ends() {
        let top = "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff/128";
        for range in ["255.255.255.255/32", "0.0.0.0/32", "10.0.0.0/31", "::/128", top] {
            assert_eq!(given(range, u64::MAX).next(), None, "{range}");
        }
        for range in ["0.0.0.0/0", "::/0"] {
            assert_eq!(given(range, u64::MAX).take(100).count(), 100, "{range}");
        }
        assert!(!contains("::/0".parse().expect("a range"), Ipv4Addr::LOCALHOST.into()));
    }
}
