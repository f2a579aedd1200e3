//! Tells whether the store has a quorum, and which repair applies.

use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use etcd_client::{AlarmAction, AlarmType, Client};
use host_setup::store_client::with_timeout;
use host_setup::system::{RUNTIME, in_parallel};

use super::quorum::Members;
use crate::members::{self, CLIENT_PORT, PEER_PORT};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// This is longer than a Raft leader election takes.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The message for a member of a different store.
pub const OTHER_CLUSTER: &str = "belongs to a different cluster, possibly after a restore: run `kubeadm reset` on the \
    control-plane nodes of the obsolete cluster";

/// A store in which some member does not work.
#[derive(Debug, PartialEq, Eq)]
pub struct Unhealthy {
    /// The state of the quorum, and of each member that does not work.
    pub problem: String,
    /// The suggested repair, which names only commands that can succeed in this state.
    pub fix: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum MemberState {
    /// Neither port accepts connections.
    Unreachable,
    /// It runs, but a read that needs a quorum fails with this error.
    Failing(String),
    /// It has a quorum in the store with this ID.
    Healthy(u64),
}

struct Member {
    name: String,
    is_own: bool,
    is_voter: bool,
    state: MemberState,
}

fn with_short_timeout<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> anyhow::Result<T> {
    let answer = RUNTIME.block_on(async { tokio::time::timeout(REQUEST_TIMEOUT, with_timeout(request)).await });
    answer.unwrap_or_else(|_| anyhow::bail!("a read got no answer in {REQUEST_TIMEOUT:?}"))
}

/// Makes a read that needs a quorum, and returns the ID of the store.
pub fn read_cluster_id(client: &mut Client) -> anyhow::Result<u64> {
    Ok(with_short_timeout(client.get("health", None))?.header().map_or(0, etcd_client::ResponseHeader::cluster_id))
}

/// Returns the names of the alarms that the store has raised.
pub fn alarms(client: &mut Client) -> anyhow::Result<Vec<&'static str>> {
    let raised = with_short_timeout(client.alarm(AlarmAction::Get, AlarmType::None, None))?;
    Ok(raised.alarms().iter().map(|one| one.alarm().as_str_name()).collect())
}

fn state(ip: IpAddr) -> MemberState {
    let accepts = |port| TcpStream::connect_timeout(&(ip, port).into(), CONNECT_TIMEOUT).is_ok();
    if !in_parallel([CLIENT_PORT, PEER_PORT], accepts).contains(&true) {
        return MemberState::Unreachable;
    }
    let id = members::connect(ip).and_then(|mut client| read_cluster_id(&mut client));
    id.map_or_else(|error| MemberState::Failing(error.root_cause().to_string()), MemberState::Healthy)
}

/// Tests every member that the one at `own` lists. If it does not answer, tests the `known` members instead.
pub fn check(own: IpAddr, mut known: Members) -> Result<String, Unhealthy> {
    known.entry(own).or_insert_with(|| "this node".to_owned());
    let all = match members::connect(own).and_then(|mut client| with_short_timeout(client.member_list())) {
        Ok(listed) => Vec::from_iter(listed.members().iter().map(|one| {
            let name = Some(one.name().to_owned()).filter(|name| !name.is_empty());
            let name = name.unwrap_or_else(|| format!("unstarted member at {}", one.peer_urls().concat()));
            (members::address(one), name, !one.is_learner())
        })),
        Err(_) => Vec::from_iter(known.into_iter().map(|(ip, name)| (Some(ip), name, true))),
    };
    summarize_health(&in_parallel(all, |(ip, name, is_voter)| {
        let state = ip.map_or(MemberState::Unreachable, state);
        Member { name, is_own: ip == Some(own), is_voter, state }
    }))
}

fn summarize_health(members: &[Member]) -> Result<String, Unhealthy> {
    let own = members.iter().find(|member| member.is_own).map_or(&MemberState::Unreachable, |member| &member.state);
    let fault = |member: &Member| match (&member.state, own) {
        (MemberState::Unreachable, _) => Some(format!("{}: unreachable", member.name)),
        (MemberState::Failing(error), _) => Some(format!("{}: {error}", member.name)),
        (MemberState::Healthy(theirs), MemberState::Healthy(ours)) if theirs != ours => {
            Some(format!("{}: {OTHER_CLUSTER}", member.name))
        }
        (MemberState::Healthy(_), _) => None,
    };
    let faults = Vec::from_iter(members.iter().filter_map(fault)).join("; ");
    let voters = members.iter().filter(|member| member.is_voter).count();
    if faults.is_empty() {
        return Ok(format!("{} members, failure tolerance {}", members.len(), voters.saturating_sub(1) / 2));
    }
    let running = members.iter().filter(|member| member.is_voter && member.state != MemberState::Unreachable).count();
    let needed = voters / 2 + 1;
    let too_few = format!("no quorum: it needs {needed} of {voters} members, and this node reaches {running}");
    let (summary, fix) = match own {
        MemberState::Healthy(_) => (
            "the store has a quorum, but not all members".to_owned(),
            "start that member, or repair the network; if its host is lost for good, run `kubeadm remove-node NAME`",
        ),
        _ if members.iter().any(|member| matches!(member.state, MemberState::Healthy(_))) => (
            "other members have a quorum, but this one does not".to_owned(),
            "check `journalctl -u kube-store` here, and that port 2380 is open between the control-plane nodes",
        ),
        _ if running >= needed => (
            "enough members run, but none confirms a quorum".to_owned(),
            "check `journalctl -u kube-store` and the disk on each of them, and that port 2380 is open between them",
        ),
        MemberState::Unreachable => {
            (too_few, "check `journalctl -u kube-store` here, and start the members that are down")
        }
        MemberState::Failing(_) => (
            too_few,
            "start the other members, or repair the network: they may still have a quorum. Only if their hosts are lost \
             for good, run `kubeadm recover quorum`",
        ),
    };
    Err(Unhealthy { problem: format!("{summary} ({faults})"), fix })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One letter for each member, starting with this node's: healthy, foreign, running, down, or a learner that is down.
    fn of(states: &str) -> Result<String, Unhealthy> {
        let member = |(index, letter)| Member {
            name: format!("cp-{}", index + 1),
            is_own: index == 0,
            is_voter: letter != 'l',
            state: match letter {
                'h' => MemberState::Healthy(1),
                'f' => MemberState::Healthy(2),
                'r' => MemberState::Failing("no answer".to_owned()),
                _ => MemberState::Unreachable,
            },
        };
        summarize_health(&Vec::from_iter(states.chars().enumerate().map(member)))
    }

    #[test]
    fn each_state_is_named_and_gets_only_a_command_that_works_in_it() {
        assert_eq!(of("hhh"), Ok("3 members, failure tolerance 1".to_owned()));
        for (states, problem, command) in [
            ("hhd", "has a quorum, but not all members (cp-3: unreachable)", Some("remove-node")),
            ("hl", "has a quorum", Some("remove-node")),
            ("hf", "cp-2: belongs to a different cluster", Some("remove-node")),
            ("dhh", "other members have a quorum", None),
            ("rrd", "none confirms a quorum", None),
            ("rl", "none confirms a quorum", None),
            ("rdd", "no quorum: it needs 2 of 3 members, and this node reaches 1", Some("recover quorum")),
            ("rd", "no quorum: it needs 2 of 2", Some("recover quorum")),
            ("d", "no quorum", None),
            ("ddr", "no quorum", None),
        ] {
            let found = of(states).expect_err(states);
            assert!(found.problem.contains(problem), "{states}: {found:?}");
            let named = ["remove-node", "recover quorum"].into_iter().find(|name| found.fix.contains(name));
            assert_eq!(named, command, "{states}");
        }
    }
}
