//! Manages the LoadBalancer addresses on this node's interface, over netlink. Every address from the pool there is
//! treated as ours.
//!
//! The addresses stay when the daemon stops, because no other node takes them over while this one is ready.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context;
use controllers::balancer::AddressRange;
use futures::TryStreamExt;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::link::LinkAttribute;
use rtnetlink::{AddressMessageBuilder, Handle};

use crate::arp;

const INFINITE_LIFETIME: u32 = u32::MAX;
const MAX_LIST_ATTEMPTS: usize = 20;

pub struct Addresses(Handle);

pub(crate) fn address(message: &AddressMessage) -> Option<IpAddr> {
    // On a point-to-point link, `Address` is the remote end.
    let local =
        message.attributes.iter().find_map(|a| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None });
    local.or_else(|| {
        message.attributes.iter().find_map(|a| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None })
    })
}

/// Lists the addresses of all interfaces.
///
/// The kernel flags a list as incomplete if an address changed while it was read, as happens when a pod starts.
pub(crate) async fn list(handle: &Handle) -> anyhow::Result<Vec<AddressMessage>> {
    for _ in 0..MAX_LIST_ATTEMPTS {
        match handle.address().dump().execute().try_collect().await {
            Err(rtnetlink::Error::IncompleteDump) => {}
            listed => return listed.context("failed to list the node's IP addresses"),
        }
    }
    anyhow::bail!("failed to list the node's IP addresses: they keep changing")
}

fn service_address(link: u32, ip: IpAddr) -> AddressMessage {
    let builder = AddressMessageBuilder::<IpAddr>::new().ifindex(link).address(ip, if ip.is_ipv4() { 32 } else { 128 });
    // The preferred lifetime is zero, or the node would use it as the source of its own connections.
    let mut message = builder.lifetimes(0, INFINITE_LIFETIME).build();
    // Skip duplicate address detection: the previous node may still have the address, and IPv6 never uses one that
    // failed it.
    message.header.flags.set(AddressHeaderFlags::NoDad, ip.is_ipv6());
    message
}

/// Checks the `Deprecated` flag instead of the preferred lifetime, because the kernel reports both lifetimes of a
/// permanent IPv4 address as infinite.
fn is_preferred(message: &AddressMessage) -> bool {
    !message.header.flags.contains(AddressHeaderFlags::Deprecated)
}

impl Addresses {
    pub fn connect() -> anyhow::Result<Self> {
        crate::routes::connect_handle().map(Self)
    }

    /// Makes the node's addresses from the pool exactly `wanted`. They are added to the interface that has the node's
    /// `own` address.
    pub async fn sync(&self, wanted: &BTreeSet<IpAddr>, pool: &[AddressRange], own: &[IpAddr]) -> anyhow::Result<()> {
        let present = self.list().await?;
        // A failure for one address must not block the others.
        let mut outcome = Ok(());
        let pooled = |ip: &IpAddr| pool.iter().any(|range| range.contains(ip)) && !own.contains(ip);
        for (ip, message) in present.iter().filter(|(ip, _)| pooled(ip) && !wanted.contains(ip)) {
            outcome = outcome.and(self.remove(message, *ip).await);
        }
        for ip in wanted.iter().filter(|ip| !own.contains(ip)) {
            let node_address = own.iter().filter(|own| own.is_ipv4() == ip.is_ipv4()).find_map(|own| present.get(own));
            let result = match present.get(ip) {
                Some(message) => self.repair_address(message, *ip).await,
                None => self.assign(node_address, *ip).await,
            };
            outcome = outcome.and(result);
        }
        outcome
    }

    /// Removes the pool's addresses that were added here. The node's own address is not deprecated, so it stays.
    pub(crate) async fn remove_announced(&self, pool: &[AddressRange]) -> anyhow::Result<()> {
        let present = self.list().await?;
        let own = Vec::from_iter(present.iter().filter(|(_, message)| is_preferred(message)).map(|(ip, _)| *ip));
        self.sync(&BTreeSet::new(), pool, &own).await
    }

    /// Repeats the gratuitous ARP or neighbor advertisement for `ip`, if this node has that address.
    pub async fn announce_again(&self, ip: IpAddr) -> anyhow::Result<()> {
        let Some(message) = self.list().await?.remove(&ip) else { return Ok(()) };
        self.announce(message.header.index, ip).await
    }

    /// Updates an address that an earlier release added without the settings of [`service_address`].
    async fn repair_address(&self, message: &AddressMessage, ip: IpAddr) -> anyhow::Result<()> {
        if message.header.flags.contains(AddressHeaderFlags::DadFailed) {
            // Remove the address first, because replacing it would keep the `DadFailed` flag.
            self.remove(message, ip).await?;
            self.assign(Some(message), ip).await?;
        } else if is_preferred(message) {
            self.add_address(message.header.index, ip).await?;
        }
        Ok(())
    }

    async fn remove(&self, message: &AddressMessage, ip: IpAddr) -> anyhow::Result<()> {
        self.0
            .address()
            .del(message.clone())
            .execute()
            .await
            .with_context(|| format!("failed to remove load balancer IP {ip}"))?;
        tracing::info!(address = %ip, "removed load balancer IP from this node");
        Ok(())
    }

    async fn list(&self) -> anyhow::Result<BTreeMap<IpAddr, AddressMessage>> {
        Ok(list(&self.0).await?.into_iter().filter_map(|message| Some((address(&message)?, message))).collect())
    }

    async fn assign(&self, node_address: Option<&AddressMessage>, ip: IpAddr) -> anyhow::Result<()> {
        let link = node_address
            .with_context(|| {
                format!("cannot assign load balancer IP {ip}: this node has no address in that IP family")
            })?
            .header
            .index;
        self.add_address(link, ip).await?;
        tracing::info!(address = %ip, "assigning load balancer IP to this node");
        self.announce(link, ip).await
    }

    async fn add_address(&self, link: u32, ip: IpAddr) -> anyhow::Result<()> {
        let request = self.0.address().replace(service_address(link, ip));
        request.execute().await.with_context(|| format!("failed to add load balancer IP {ip}"))
    }

    /// Announces the address, because neighbors may still send to the node that had it before.
    async fn announce(&self, index: u32, ip: IpAddr) -> anyhow::Result<()> {
        let mut found = self.0.link().dump().match_ifindex(index).execute();
        let Some(link) = found.try_next().await.context("failed to read the node's network interface")? else {
            return Ok(());
        };
        let hardware = link.attributes.iter().find_map(|a| match a {
            LinkAttribute::Address(bytes) => <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            _ => None,
        });
        match hardware {
            Some(hardware) => {
                arp::announce(index, hardware, ip).with_context(|| format!("failed to announce load balancer IP {ip}"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_address_is_permanent_deprecated_and_skips_dad() {
        assert!(is_preferred(&AddressMessage::default()));
        let message = service_address(2, "fd00::1".parse().expect("an address"));
        assert!(message.header.flags.contains(AddressHeaderFlags::NoDad));
        let Some(AddressAttribute::CacheInfo(left)) = message.attributes.last() else { panic!("it has lifetimes") };
        assert_eq!((left.ifa_preferred, left.ifa_valid), (0, u32::MAX));
        let mut reported = AddressMessage::default();
        reported.header.flags = AddressHeaderFlags::Deprecated;
        assert!(!is_preferred(&reported));
    }
}
