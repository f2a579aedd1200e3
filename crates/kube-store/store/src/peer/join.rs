//! Joining an existing cluster: fetches its member list, and finds this member in it.
//!
//! A member that has started before and lost its data has forgotten its votes and acknowledgements. It must not rejoin
//! with the same ID, because its vote could elect a leader that lacks acknowledged writes.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use futures::future::join_all;
use tokio::time::timeout;

use super::Peers;
use super::client::PeerClient;
use super::connect::Connector;
use super::identity::{Identity, clock_ms};
use crate::pb::etcdserverpb::Member;
use crate::pb::kvraft::MembersResponse;

/// What a joining member knows from its flags.
pub struct JoiningMember<'a> {
    pub name: &'a str,
    pub own_urls: &'a [String],
    /// The names and peer URLs of all members.
    pub initial_cluster: &'a [(String, Vec<String>)],
}

/// Asks the peers in turn for the member list. The first response is used, and must match the flags.
pub async fn join(connector: &Connector, joining: &JoiningMember<'_>) -> Result<MembersResponse> {
    let mut failures = Vec::new();
    for (name, urls) in joining.initial_cluster.iter().filter(|(name, _)| name != joining.name) {
        match PeerClient::new(connector.channel(urls), Identity::default(), 0).members().await {
            Ok(found) => {
                check_clock(clock_ms(), &found)?;
                check_initial_cluster(joining, &found)?;
                return Ok(found);
            }
            Err(status) => failures.push(format!("{name} ({}): {}", urls.join(","), status.message())),
        }
    }
    bail!("cannot fetch the cluster's members from any peer: {}", failures.join("; "))
}

/// The largest clock difference with which a new member starts. Synchronized clocks differ by far less.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(10);
/// The timeout for each peer's response in the checks before and after a bootstrap.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Before a bootstrap, fails if a reachable peer reports that this member has already started. Peers that are down now
/// detect the lost data later, by the incarnation number.
pub async fn check_new_member(connector: &Connector, joining: &JoiningMember<'_>) -> Result<()> {
    let others = joining.initial_cluster.iter().filter(|(name, _)| name != joining.name);
    let asked = others.map(|(_, urls)| async {
        let mut peer = PeerClient::new(connector.channel(urls), Identity::default(), 0);
        let found = timeout(PROBE_TIMEOUT, peer.members()).await.ok()?.ok()?;
        Some(check_clock(clock_ms(), &found).and_then(|()| check_not_started(joining, &found)))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Compares clocks once there is a quorum, because members that bootstrap at the same time cannot reach each other
/// earlier.
pub async fn check_peer_clocks(peers: &Peers, members: &[Member]) -> Result<()> {
    let others = members.iter().filter_map(|member| peers.client(member.id));
    let asked = others.map(|mut peer| async move {
        let found = timeout(PROBE_TIMEOUT, peer.members()).await.ok()?.ok()?;
        Some(check_clock(clock_ms(), &found))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Fails if the clocks differ too much. Existing members only log that, but a new member is stopped, because leases,
/// tokens and certificates would expire at unexpected times.
fn check_clock(now_ms: u64, found: &MembersResponse) -> Result<()> {
    let apart = Duration::from_millis(found.clock_ms.abs_diff(now_ms));
    ensure!(
        found.clock_ms == 0 || apart <= MAX_CLOCK_SKEW,
        "clock mismatch: the clocks of this machine and a cluster member are {} s apart; synchronize them and restart",
        apart.as_secs()
    );
    Ok(())
}

/// Fails if this member has started before, which is so if it has published its name.
fn check_not_started(joining: &JoiningMember<'_>, found: &MembersResponse) -> Result<()> {
    let own = found.members.iter().find(|m| m.peer_ur_ls.iter().any(|url| joining.own_urls.contains(url)));
    let Some(own) = own.filter(|m| !m.name.is_empty()) else { return Ok(()) };
    let (id, data) = (own.id, "its data directory is empty");
    bail!("member {id:x} has already been bootstrapped, but {data}: remove the member and add it again")
}

/// As in etcd, `--initial-cluster` must list exactly the cluster's members.
fn check_initial_cluster(joining: &JoiningMember, found: &MembersResponse) -> Result<()> {
    let own = |urls: &[String]| urls.iter().any(|url| joining.own_urls.contains(url));
    ensure!(
        found.members.iter().any(|m| own(&m.peer_ur_ls)),
        "this member's peer URLs ({}) are not in the cluster's member list: add it first with `etcdctl member add`",
        joining.own_urls.join(",")
    );
    check_not_started(joining, found)?;
    ensure!(
        found.members.len() == joining.initial_cluster.len(),
        "error validating peerURLs: the cluster has {} members, but --initial-cluster lists {}",
        found.members.len(),
        joining.initial_cluster.len()
    );
    for (name, urls) in joining.initial_cluster {
        ensure!(
            found.members.iter().any(|m| m.peer_ur_ls.iter().any(|url| urls.contains(url))),
            "error validating peerURLs: no member has {name}'s URLs ({})",
            urls.join(",")
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_started_member_cannot_bootstrap_again() {
        let check = |name: &str, url: &str, may: bool| {
            let member = Member { id: 7, name: name.to_owned(), peer_ur_ls: vec![url.to_owned()], ..Member::default() };
            let found = MembersResponse { cluster_id: 1, members: vec![member], clock_ms: 0 };
            let joining = JoiningMember { name: "m0", own_urls: &["http://a:2380".to_owned()], initial_cluster: &[] };
            assert_eq!(check_not_started(&joining, &found).is_ok(), may, "{name:?} at {url}");
        };
        check("m0", "http://a:2380", false);
        check("", "http://a:2380", true);
        check("m1", "http://b:2380", true);
    }

    #[test]
    fn a_joining_member_needs_a_synchronized_clock() {
        let check = |clock_ms: u64, may: bool| {
            let found = MembersResponse { clock_ms, ..MembersResponse::default() };
            assert_eq!(check_clock(1_000_000, &found).is_ok(), may, "{clock_ms}");
        };
        for clock_ms in [0, 990_000, 1_000_000, 1_010_000] {
            check(clock_ms, true);
        }
        for clock_ms in [1, 989_999, 1_010_001, u64::MAX] {
            check(clock_ms, false);
        }
    }
}
