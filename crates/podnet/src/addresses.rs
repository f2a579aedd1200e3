//! Addresses of services on this node's interface, by netlink. Whatever is out of the pool there is ours.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use anyhow::Context;
use controllers::balancer::Range;
use futures::TryStreamExt;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::LinkAttribute;
use rtnetlink::{Handle, new_connection};

use crate::arp;

pub struct Addresses(Handle);

fn address(message: &AddressMessage) -> Option<IpAddr> {
    // Of a link between two, `Address` is the other side.
    let local =
        message.attributes.iter().find_map(|a| if let AddressAttribute::Local(ip) = a { Some(*ip) } else { None });
    local.or_else(|| {
        message.attributes.iter().find_map(|a| if let AddressAttribute::Address(ip) = a { Some(*ip) } else { None })
    })
}

impl Addresses {
    pub fn connect() -> anyhow::Result<Self> {
        let (connection, handle, _) = new_connection().context("cannot open a netlink socket")?;
        tokio::spawn(connection);
        Ok(Self(handle))
    }

    /// Makes the addresses out of the pool exactly `wanted`. They go where the node has its own.
    pub async fn sync(&self, wanted: &BTreeSet<IpAddr>, pool: &[Range], own: &[IpAddr]) -> anyhow::Result<()> {
        let all: Vec<AddressMessage> =
            self.0.address().get().execute().try_collect().await.context("cannot list addresses")?;
        let all = all.into_iter().filter_map(|message| Some((address(&message)?, message)));
        let present: BTreeMap<IpAddr, AddressMessage> = all.collect();
        let pooled = |ip: &IpAddr| pool.iter().any(|range| range.contains(ip)) && !own.contains(ip);
        for (ip, message) in present.iter().filter(|(ip, _)| pooled(ip) && !wanted.contains(ip)) {
            self.0.address().del(message.clone()).execute().await.with_context(|| format!("cannot remove {ip}"))?;
            tracing::info!(address = %ip, "another node answers for the address now, or nobody");
        }
        for ip in wanted.iter().filter(|ip| !present.contains_key(ip)) {
            let home = own.iter().find(|own| own.is_ipv4() == ip.is_ipv4()).and_then(|own| present.get(own));
            let link = home.with_context(|| format!("{ip}: this node has no address of that family"))?.header.index;
            let prefix = if ip.is_ipv4() { 32 } else { 128 };
            self.0.address().add(link, *ip, prefix).execute().await.with_context(|| format!("cannot add {ip}"))?;
            tracing::info!(address = %ip, "answering for the address of a service");
            self.announce(link, *ip).await?;
        }
        Ok(())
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
