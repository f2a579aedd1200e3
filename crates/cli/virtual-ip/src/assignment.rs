//! Adds, announces and removes the virtual IP as the [`OwnershipPolicy`] decides.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Context as _;
use daemon::CancellationToken;
use podnet::addresses::Addresses;
use tokio::sync::watch;

use crate::link::Link;
use crate::node::{LOG, Node};
use crate::policy::{IngressHealth, OwnershipPolicy, Received, TICK, TickActions, TickInput};

/// How often the list of peers is read, an address that something else removed is restored, and a failure is retried.
const REFRESH_TICKS: u32 = 10;

pub struct AddressAssignment<'a> {
    node: &'a dyn Node,
    ip: IpAddr,
    addresses: Addresses,
    netlink: rtnetlink::Handle,
    /// The link is closed (`None`) after a failure and then reopened, because the interface may have been recreated.
    link: Option<Link>,
    /// The last failure of the link that was logged.
    link_error: String,
}

impl<'a> AddressAssignment<'a> {
    /// Removes the address, which a process that was killed may have left behind.
    pub async fn new(node: &'a dyn Node, ip: IpAddr) -> anyhow::Result<Self> {
        let (connection, netlink, _) = rtnetlink::new_connection().context("failed to open a netlink socket")?;
        tokio::spawn(connection);
        let new = Self { node, ip, addresses: Addresses::connect()?, netlink, link: None, link_error: String::new() };
        new.assign(TickActions::default()).await?;
        Ok(new)
    }

    /// Runs until `shutdown`, and then removes the address. Clears `is_leader` if the address cannot be assigned.
    pub async fn run(
        mut self,
        is_leader: &watch::Sender<bool>,
        ingress: &watch::Receiver<IngressHealth>,
        shutdown: &CancellationToken,
    ) -> anyhow::Result<()> {
        let (mut policy, mut peers, mut before) = (OwnershipPolicy::new(), Vec::new(), (false, false));
        for tick in (0..REFRESH_TICKS).cycle().take_while(|_| !shutdown.is_cancelled()) {
            if tick == 0 {
                peers = self.node.peers();
            }
            if tick == 0 && self.link.is_none() {
                self.link = self.close_link_on_error(Link::open(self.node.address()));
            }
            let received = self.link.as_ref().map_or(Ok(Received::Nothing), |link| link.receive(self.ip));
            let input = TickInput {
                is_leader: *is_leader.borrow(),
                received: self.close_link_on_error(received).unwrap_or(Received::Nothing),
                ingress: *ingress.borrow(),
                peers: peers.len(),
                rank: peers.iter().filter(|peer| **peer < self.node.address()).count(),
            };
            let actions = policy.tick(input);
            let now = (actions.has_address, input.is_leader);
            if now != before && now == (true, false) {
                tracing::warn!(target: LOG, ip = %self.ip, "holding the virtual IP without the Lease");
            }
            if (now != before || actions.announce || tick == 0)
                && let Err(error) = self.assign(actions).await
            {
                tracing::warn!(target: LOG, error = format!("{error:#}"), "failed to update the virtual IP");
                is_leader.send_replace(false);
            }
            before = now;
            let probed = self.probe(actions, &peers).await;
            self.close_link_on_error(probed);
            shutdown.run_until_cancelled(tokio::time::sleep(TICK)).await;
        }
        self.assign(TickActions::default()).await
    }

    async fn assign(&self, actions: TickActions) -> anyhow::Result<()> {
        let wanted = BTreeSet::from_iter(actions.has_address.then_some(self.ip));
        self.addresses.sync(&wanted, &[self.ip.to_string().parse()?], &[self.node.address()]).await?;
        if actions.announce { self.addresses.announce_again(self.ip).await } else { Ok(()) }
    }

    async fn probe(&self, actions: TickActions, peers: &[IpAddr]) -> anyhow::Result<()> {
        let Some(link) = &self.link else { return Ok(()) };
        let mut targets = BTreeSet::from_iter(actions.probe_address.then_some(self.ip));
        if actions.probe_neighbors {
            targets.extend(link.gateways(&self.netlink).await?);
            targets.extend(link.neighbors(&self.netlink).await?.iter().chain(peers));
        }
        targets.into_iter().try_for_each(|target| link.probe(target))
    }

    /// Closes the link after a failure, and logs each new kind of failure.
    fn close_link_on_error<T>(&mut self, result: anyhow::Result<T>) -> Option<T> {
        if let Err(error) = &result {
            let error = format!("{error:#}");
            if error != self.link_error {
                tracing::warn!(target: LOG, %error, "failed to probe for other holders of the virtual IP, will retry");
            }
            (self.link, self.link_error) = (None, error);
        }
        result.ok()
    }
}
