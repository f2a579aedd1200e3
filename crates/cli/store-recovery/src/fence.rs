//! How a member that was only partitioned finds out that a quorum was forced without it.
//!
//! Two such members still have a quorum of their own, and Raft cannot tell them, because the rebuilt store has another
//! cluster ID. So that store has a key that names the epoch which it replaces, and each host asks its peers for the key
//! of its own epoch. The key is outside the API server's prefix: no API request can set it, and no webhook can refuse it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use etcd_client::{Client, GetOptions};
use host_setup::system::RUNTIME;

use crate::member;

/// An unreachable peer delays the start of a control-plane node by this much.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn key(epoch: &str) -> String {
    format!("/coxswain.io/superseded-epochs/{epoch}")
}

/// A host's connections to the other members.
#[derive(Default)]
pub struct Peers(BTreeMap<IpAddr, Client>);

impl Peers {
    /// Returns a peer whose store has replaced that of `epoch`, and does not have the member at `own`.
    pub fn successor(&mut self, own: IpAddr, epoch: &str, peers: impl IntoIterator<Item = IpAddr>) -> Option<IpAddr> {
        let mut open = std::mem::take(&mut self.0);
        let peers = peers.into_iter().filter(|ip| *ip != own).map(|ip| (ip, open.remove(&ip)));
        let answers = member::in_parallel(peers, |(ip, client)| {
            let mut client = client.or_else(|| member::connect(ip).ok())?;
            let asked = Box::pin(members_if_superseded(&mut client, epoch));
            let members = RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, asked).await }).ok()?.ok()?;
            Some((ip, client, members))
        });
        let mut successor = None;
        for (ip, client, members) in answers.into_iter().flatten() {
            self.0.insert(ip, client);
            successor = successor.or(excludes(members.as_deref(), own).then_some(ip));
        }
        successor
    }
}

/// Returns the addresses of a store's members if it has replaced the store of `epoch`.
async fn members_if_superseded(client: &mut Client, epoch: &str) -> Result<Option<Vec<IpAddr>>, etcd_client::Error> {
    if client.get(key(epoch), Some(GetOptions::new().with_serializable())).await?.kvs().is_empty() {
        return Ok(None);
    }
    Ok(Some(client.member_list().await?.members().iter().filter_map(member::address).collect()))
}

/// A member of the new store still has the old epoch while admission defers the update of `kubeadm-config`.
fn excludes(successor: Option<&[IpAddr]>, own: IpAddr) -> bool {
    successor.is_some_and(|members| !members.contains(&own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_outside_the_new_store_is_fenced() {
        let [own, other] = [1_u8, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        assert!(excludes(Some(&[other]), own));
        assert!(!excludes(Some(&[other, own]), own));
        assert!(!excludes(None, own));
    }

    #[test]
    fn the_stored_key_is_stable() {
        assert_eq!(key("2026-01-01T00:00:00Z"), "/coxswain.io/superseded-epochs/2026-01-01T00:00:00Z");
    }
}
