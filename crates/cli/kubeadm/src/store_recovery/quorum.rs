//! Decides whether a member may force a quorum, and whether the others keep their quorum if it leaves.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{bail, ensure};
use host_setup::store_client::{self, blocking};
use host_setup::system::in_parallel;

use crate::members::{self, CLIENT_PORT, PEER_PORT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// This is longer than the interval at which each control-plane host connects to its peers to check if it is fenced.
const PEER_LISTEN_TIME: Duration = Duration::from_secs(5);
const MAX_CALLS: usize = 128;

/// The names of members by their addresses. A member that has never started has an empty name.
pub type Members = BTreeMap<IpAddr, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Neither port accepts connections.
    Unreachable,
    /// It runs without a quorum. One that has restarted since then does not report its committed Raft index.
    NoQuorum(Option<u64>),
    Healthy,
}

impl State {
    fn of(ip: IpAddr) -> Self {
        if !is_running(ip) {
            return Self::Unreachable;
        }
        let ask = || {
            let mut client = members::connect(ip)?;
            let index = blocking(client.status())?.raft_index();
            anyhow::Ok(store_client::check_quorum(&mut client).map_or(Self::NoQuorum(Some(index)), |()| Self::Healthy))
        };
        ask().unwrap_or(Self::NoQuorum(None))
    }

    fn describe_raft_index(self) -> String {
        match self {
            Self::NoQuorum(Some(index)) => format!("Raft index {index}"),
            _ => "Raft index unknown".to_owned(),
        }
    }
}

pub fn accepts(at: SocketAddr) -> bool {
    TcpStream::connect_timeout(&at, CONNECT_TIMEOUT).is_ok()
}

fn is_running(ip: IpAddr) -> bool {
    in_parallel([PEER_PORT, CLIENT_PORT], |port| accepts((ip, port).into())).contains(&true)
}

/// Whether too few of these members run to form a quorum. This needs no certificates, which may be damaged.
pub fn is_quorum_unreachable(members: impl IntoIterator<Item = IpAddr>) -> bool {
    is_minority(&in_parallel(members, is_running))
}

fn is_minority(are_running: &[bool]) -> bool {
    are_running.iter().filter(|is_running| **is_running).count() * 2 <= are_running.len()
}

/// Listens on the ports of the stopped member at `own`, and returns the hosts that connect. If a running store has a
/// member at this address, they include its other members.
pub fn connecting_hosts(own: IpAddr) -> BTreeSet<IpAddr> {
    let listen = |port| TcpListener::bind((own, port)).and_then(|it| it.set_nonblocking(true).map(|()| it)).ok();
    let listeners = Vec::from_iter([PEER_PORT, CLIENT_PORT].into_iter().filter_map(listen));
    if !listeners.is_empty() {
        std::thread::sleep(PEER_LISTEN_TIME);
    }
    let waiting = listeners.iter().flat_map(|it| std::iter::from_fn(|| it.accept().ok()).take(MAX_CALLS));
    waiting.map(|(_, from)| from.ip()).collect()
}

/// Returns the current members of the store at `others`, if one of them has a quorum.
pub fn live_members(others: &[IpAddr]) -> Option<Vec<IpAddr>> {
    let list = |ip: &IpAddr| {
        let mut client = is_running(*ip).then(|| members::connect(*ip).ok())??;
        store_client::check_quorum(&mut client).and_then(|()| members::list(&mut client)).ok()
    };
    let members = in_parallel(others, list).into_iter().flatten().next()?;
    Some(members.iter().filter_map(members::address).collect())
}

/// Formats members as `NAME (ADDRESS), ...`.
pub fn describe(members: &Members) -> String {
    let all = Vec::from_iter(members.iter().map(|(ip, name)| member_label(*ip, name)));
    if all.is_empty() { "none".to_owned() } else { all.join(", ") }
}

fn member_label(ip: IpAddr, name: &str) -> String {
    format!("{} ({ip})", if name.is_empty() { "an unstarted member" } else { name })
}

fn probe(members: &Members) -> Vec<(String, State)> {
    in_parallel(members, |(ip, name)| (member_label(*ip, name), State::of(*ip)))
}

/// Returns the members that forcing a quorum at `own` would remove: the `known` ones, and any others that `own` lists.
/// Fails if the store has a quorum, or if any of them answers.
pub fn lost_members(own: IpAddr, mut known: Members) -> anyhow::Result<Members> {
    let state = State::of(own);
    if matches!(state, State::NoQuorum(Some(_))) {
        for listed in members::list(&mut members::connect(own)?)? {
            if let Some(ip) = members::address(&listed) {
                known.entry(ip).or_insert_with(|| listed.name().to_owned());
            }
        }
    }
    known.remove(&own);
    check_may_force_quorum(state, &probe(&known)).map(|()| known)
}

/// Fails if any of these members answers again.
pub fn check_still_lost(lost: &Members) -> anyhow::Result<()> {
    check_may_force_quorum(State::Unreachable, &probe(lost))
}

fn check_may_force_quorum(own: State, others: &[(String, State)]) -> anyhow::Result<()> {
    ensure!(own != State::Healthy, "the store has a quorum: remove a lost member with `kubeadm remove-node NAME`");
    if let Some((name, _)) = others.iter().find(|(_, state)| *state == State::Healthy) {
        bail!("{name} has a quorum: repair this node, or run `kubeadm reset` here and join it again");
    }
    let running = others.iter().filter(|(_, state)| *state != State::Unreachable);
    let running = Vec::from_iter(running.map(|(name, state)| format!("{name}, {}", state.describe_raft_index())));
    ensure!(
        running.is_empty(),
        "other members still answer: {}; this member: {}. If they cannot regain a quorum, choose the node with the \
         highest index, run `systemctl stop kube-store` on the others, and run this command on the chosen one",
        running.join("; "),
        own.describe_raft_index()
    );
    Ok(())
}

/// Fails unless the store, reached at one of `others`, has a quorum and would keep it without the member at `own`.
pub fn check_leave(own: IpAddr, others: impl IntoIterator<Item = IpAddr>) -> anyhow::Result<()> {
    let mut client = store_client::first_with_quorum(others, |ip| members::connect(*ip))?;
    let all = members::list(&mut client)?;
    let voters = all.iter().filter(|one| !one.is_learner());
    let mut voters = Members::from_iter(voters.filter_map(|one| Some((members::address(one)?, one.name().to_owned()))));
    if voters.remove(&own).is_none() { Ok(()) } else { check_keeps_quorum(&probe(&voters)) }
}

fn check_keeps_quorum(remaining: &[(String, State)]) -> anyhow::Result<()> {
    let down = Vec::from_iter(remaining.iter().filter(|(_, state)| *state != State::Healthy).map(|(name, _)| &**name));
    ensure!(
        down.len() * 2 < remaining.len(),
        "the remaining members would have no quorum: first start or remove {}",
        down.join(", ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::State::{Healthy, NoQuorum, Unreachable};
    use super::*;

    fn named(states: &[State]) -> Vec<(String, State)> {
        (2..).zip(states).map(|(number, state)| (format!("cp-{number}"), *state)).collect()
    }

    #[test]
    fn a_quorum_is_forced_only_if_no_other_member_answers() {
        for own in [Unreachable, NoQuorum(None), NoQuorum(Some(7))] {
            assert!(check_may_force_quorum(own, &named(&[Unreachable, Unreachable])).is_ok(), "{own:?}");
        }
        for (own, others, expected) in [
            (Healthy, &[][..], "the store has a quorum"),
            (Healthy, &[Unreachable, Healthy], "the store has a quorum"),
            (Unreachable, &[NoQuorum(None), Healthy], "cp-3 has a quorum"),
            (NoQuorum(Some(7)), &[Unreachable, NoQuorum(Some(9))], ": cp-3, Raft index 9; this member: Raft index 7"),
            (NoQuorum(Some(7)), &[NoQuorum(None), Unreachable], ": cp-2, Raft index unknown; this"),
        ] {
            let error = check_may_force_quorum(own, &named(others)).expect_err(expected).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn half_of_the_members_are_too_few() {
        assert!(is_minority(&[true, false]) && is_minority(&[true, false, false]) && is_minority(&[false]));
        assert!(!is_minority(&[true]) && !is_minority(&[false, true, true]));
    }

    #[test]
    fn a_member_leaves_only_a_healthy_majority() {
        for (remaining, expected) in [
            (&[Healthy][..], true),
            (&[Healthy, Healthy], true),
            (&[Healthy, Unreachable], false),
            (&[Healthy, Healthy, Unreachable], true),
            (&[Healthy, Healthy, NoQuorum(None), Unreachable], false),
        ] {
            assert_eq!(check_keeps_quorum(&named(remaining)).is_ok(), expected, "{remaining:?}");
        }
    }
}
