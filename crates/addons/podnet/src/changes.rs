//! Detects kernel changes that affect routes and tunnels, from netlink notifications, so that an idle node need not
//! list them.
//!
//! Our own changes count too, which costs one more sync that finds nothing to do.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;
use futures::StreamExt;
use netlink_packet_route::RouteNetlinkMessage::{self, DelNeighbour, NewNeighbour};
use rtnetlink::MulticastGroup::{Ipv4Route, Ipv4Rule, Ipv6Route, Ipv6Rule, Link, Neigh};
use rtnetlink::new_multicast_connection;
use rtnetlink::packet_core::NetlinkPayload;
use tokio::sync::watch;

use crate::routes::{NextHop, Routes};

pub struct NetlinkChanges {
    seen: Arc<AtomicBool>,
    /// The indices of our devices.
    tunnels: watch::Sender<BTreeSet<u32>>,
}

impl NetlinkChanges {
    /// Subscribes on a separate socket, so that a flood of notifications cannot displace a response. An address change
    /// is seen through its local route.
    pub fn watch() -> anyhow::Result<Self> {
        let groups = [Ipv4Route, Ipv6Route, Ipv4Rule, Ipv6Rule, Link, Neigh];
        let (connection, _, mut messages) =
            new_multicast_connection(&groups).context("failed to open a netlink socket")?;
        let changes = Self { seen: Arc::default(), tunnels: watch::Sender::new(BTreeSet::new()) };
        let (seen, tunnels) = (changes.seen.clone(), changes.tunnels.subscribe());
        tokio::spawn(connection);
        tokio::spawn(async move {
            while let Some(Ok((message, _))) = messages.next().await {
                seen.fetch_or(needs_sync(&message.payload, &tunnels.borrow()), Ordering::Relaxed);
            }
        });
        Ok(changes)
    }

    pub fn track_tunnel_links(&self, routes: &Routes) {
        let tunnel = |hop: &NextHop| if let NextHop::Tunnel(index) = hop { Some(*index) } else { None };
        self.tunnels.send_replace(routes.values().filter_map(tunnel).collect());
    }

    /// Returns whether there were changes since the last call.
    pub fn take_changed(&self) -> bool {
        self.seen.swap(false, Ordering::Relaxed)
    }
}

/// Returns whether a notification needs a sync. Neighbors on other links change all the time and are ignored. An
/// overrun counts, because notifications were lost.
fn needs_sync(notification: &NetlinkPayload<RouteNetlinkMessage>, tunnels: &BTreeSet<u32>) -> bool {
    match notification {
        NetlinkPayload::InnerMessage(NewNeighbour(entry) | DelNeighbour(entry)) => {
            tunnels.contains(&entry.header.ifindex)
        }
        _ => true,
    }
}
