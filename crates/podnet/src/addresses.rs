//! Addresses of services on this node's interface, by netlink. Whatever is out of the pool there is ours.
//!
//! They are leased: the kernel takes away what is not renewed, so a node whose daemon has died does not answer beside the next.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context;
use controllers::balancer::Range;
use futures::TryStreamExt;
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage, CacheInfo};
use netlink_packet_route::link::LinkAttribute;
use rtnetlink::{Handle, new_connection};

use crate::arp;

/// Long enough for the daemon to start again.
const LEASE_SECONDS: u32 = 60;
pub const RENEWAL_SECONDS: u32 = 10;

pub struct Addresses(Handle);

fn address(message: &AddressMessage) -> Option<IpAddr> {
    // Of a link between two, `Address` is the other side.
    let local =
        message.attributes.iter().find_map(|a| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None });
    local.or_else(|| {
        message.attributes.iter().find_map(|a| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None })
    })
}

fn lease(message: &mut AddressMessage) {
    // It is preferred for no time at all, or the node's own connections would come from it.
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_valid = LEASE_SECONDS;
    message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
    // The last node may still have it, and IPv6 never uses what it has once found to be a duplicate.
    let is_ipv6 = address(message).is_some_and(|ip| ip.is_ipv6());
    message.header.flags.set(AddressHeaderFlags::Nodad, is_ipv6);
}

/// The seconds that are left of its lease, if it has one of ours.
fn remaining(message: &AddressMessage) -> Option<u32> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::CacheInfo(left) if left.ifa_preferred == 0 && left.ifa_valid <= LEASE_SECONDS => {
            Some(left.ifa_valid)
        }
        _ => None,
    })
}

fn is_due(message: &AddressMessage) -> bool {
    remaining(message).is_none_or(|left| left <= LEASE_SECONDS - RENEWAL_SECONDS)
}

impl Addresses {
    pub fn connect() -> anyhow::Result<Self> {
        let (connection, handle, _) = new_connection().context("cannot open a netlink socket")?;
        tokio::spawn(connection);
        Ok(Self(handle))
    }

    /// Makes the addresses out of the pool exactly `wanted`. They go where the node has its own.
    pub async fn sync(&self, wanted: &BTreeSet<IpAddr>, pool: &[Range], own: &[IpAddr]) -> anyhow::Result<()> {
        let present = self.list().await?;
        // One that fails must not cost the others their leases.
        let mut outcome = Ok(());
        for ip in wanted.iter().filter(|ip| !own.contains(ip)) {
            let home = own.iter().filter(|own| own.is_ipv4() == ip.is_ipv4()).find_map(|own| present.get(own));
            let held = match present.get(ip) {
                Some(message) if is_due(message) => self.hold(message.header.index, *ip).await,
                Some(_) => Ok(()),
                None => self.take(home, *ip).await,
            };
            outcome = outcome.and(held);
        }
        let pooled = |ip: &IpAddr| pool.iter().any(|range| range.contains(ip)) && !own.contains(ip);
        for (ip, message) in present.iter().filter(|(ip, _)| pooled(ip) && !wanted.contains(ip)) {
            self.0.address().del(message.clone()).execute().await.with_context(|| format!("cannot remove {ip}"))?;
            tracing::info!(address = %ip, "another node answers for the address now, or nobody");
        }
        outcome
    }

    /// Renews what an earlier run has leased.
    pub async fn keep(&self, pool: &[Range]) -> anyhow::Result<()> {
        for (ip, message) in self.list().await? {
            if remaining(&message).is_some() && pool.iter().any(|range| range.contains(&ip)) {
                self.hold(message.header.index, ip).await?;
            }
        }
        Ok(())
    }

    async fn list(&self) -> anyhow::Result<BTreeMap<IpAddr, AddressMessage>> {
        let all: Vec<AddressMessage> =
            self.0.address().get().execute().try_collect().await.context("cannot list addresses")?;
        Ok(all.into_iter().filter_map(|message| Some((address(&message)?, message))).collect())
    }

    async fn take(&self, home: Option<&AddressMessage>, ip: IpAddr) -> anyhow::Result<()> {
        let link = home.with_context(|| format!("{ip}: this node has no address of that family"))?.header.index;
        self.hold(link, ip).await?;
        tracing::info!(address = %ip, "answering for the address of a service");
        self.announce(link, ip).await
    }

    async fn hold(&self, link: u32, ip: IpAddr) -> anyhow::Result<()> {
        let mut request = self.0.address().add(link, ip, if ip.is_ipv4() { 32 } else { 128 }).replace();
        lease(request.message_mut());
        request.execute().await.with_context(|| format!("cannot add {ip}"))
    }

    /// Others may still send to the node that had the address before.
    async fn announce(&self, index: u32, ip: IpAddr) -> anyhow::Result<()> {
        let mut found = self.0.link().get().match_index(index).execute();
        let Some(link) = found.try_next().await.context("cannot read the interface")? else { return Ok(()) };
        let hardware = link.attributes.iter().find_map(|a| match a {
            LinkAttribute::Address(bytes) => <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            _ => None,
        });
        match hardware {
            Some(hardware) => arp::announce(index, hardware, ip).with_context(|| format!("cannot announce {ip}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_of_use_at_once_but_no_source_and_not_for_ever() {
        let mut message = AddressMessage::default();
        message.attributes.push(AddressAttribute::Local("fd00::1".parse().expect("an address")));
        assert!(is_due(&message));
        lease(&mut message);
        assert!(message.header.flags.contains(AddressHeaderFlags::Nodad) && !is_due(&message));
        assert_eq!(remaining(&message), Some(LEASE_SECONDS));
        let AddressAttribute::CacheInfo(left) = &mut message.attributes[1] else { panic!("it has lifetimes") };
        left.ifa_valid -= RENEWAL_SECONDS;
        assert!(is_due(&message));
    }
}
