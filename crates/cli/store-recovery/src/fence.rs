//! How a member that was off or partitioned finds out that a recovery or a restore has continued without it.
//!
//! Two such members still have a quorum of their own, and Raft cannot tell them, because the new store has another
//! cluster ID. So that store has a key that names the epoch which it replaces, and each host asks its peers for these
//! keys. They are outside the API server's prefix: no API request can set them, and no webhook can refuse them.
//!
//! The old members do not ask a host at a new address, so a restored store also writes a notice into theirs. That host
//! may only hold a trial copy, so a member obeys a notice only if it was stopped at the time of the restore.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use etcd_client::{Client, DeleteOptions, GetOptions};
use host_setup::store_client::within;
use host_setup::system::RUNTIME;
use jiff::{SignedDuration, Timestamp};

use crate::member;

/// An unreachable peer delays the start of a control-plane node by this much.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Followed by an epoch, or by the time of a restore, whose value lists the addresses of the old members.
const EPOCHS: &str = "/coxswain.io/superseded-epochs/";
/// Followed by the time of a restore. The value is the address of a member of the restored store.
const NOTICES: &str = "/coxswain.io/restore-notices/";
/// For how long after a restore its notice is sent.
const NOTICE_PERIOD: SignedDuration = SignedDuration::from_hours(90 * 24);

/// The values of the keys below a prefix, by the time in their name.
type Dated = BTreeMap<Timestamp, String>;

pub(crate) fn key(epoch: &str) -> String {
    format!("{EPOCHS}{epoch}")
}

fn briefly<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> Option<T> {
    let request = Box::pin(request);
    RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, request).await }).ok()?.ok()
}

/// Needs no quorum.
fn read(client: &mut Client, prefix: &str) -> Option<Dated> {
    let found = briefly(client.get(prefix, Some(GetOptions::new().with_prefix().with_serializable())))?;
    let parse = |one: &etcd_client::KeyValue| {
        Some((one.key_str().ok()?.strip_prefix(prefix)?.parse().ok()?, one.value_str().ok()?.to_owned()))
    };
    Some(found.kvs().iter().filter_map(parse).collect())
}

fn members(client: &mut Client) -> Option<Vec<IpAddr>> {
    Some(briefly(client.member_list())?.members().iter().filter_map(member::address).collect())
}

/// Makes the restored store at `own` fence the members of the backup's `epoch`, and of any later one up to `now`.
pub fn record_restore(own: IpAddr, epoch: &str, old: &[IpAddr], now: Timestamp) -> anyhow::Result<()> {
    let (mut client, old) = (member::connect(own)?, Vec::from_iter(old.iter().map(IpAddr::to_string)));
    // Members of release edc004fe ask only for the key of their own epoch.
    within(client.put(key(epoch), "see kubeadm restore", None))?;
    within(client.put(key(&now.to_string()), old.join(" "), None)).map(drop)
}

/// Makes the store at `own` fence nobody, whatever keys its backup had.
pub fn clear(own: IpAddr) -> anyhow::Result<()> {
    within(member::connect(own)?.delete(EPOCHS, Some(DeleteOptions::new().with_prefix()))).map(drop)
}

/// Sends the notices of the store at `own` every `period`. Returns when each old member has one or has joined again.
pub fn send_notices(own: IpAddr, period: Duration) {
    let mut delivered = BTreeSet::new();
    loop {
        let client = member::connect(own).ok();
        let state = client.and_then(|mut client| Some((read(&mut client, EPOCHS)?, members(&mut client)?)));
        if let Some((epochs, members)) = state {
            let due = &notices_due(&epochs, &members, Timestamp::now()) - &delivered;
            if due.is_empty() {
                return;
            }
            let send = |(time, ip): (Timestamp, IpAddr)| {
                briefly(member::connect(ip).ok()?.put(format!("{NOTICES}{time}"), own.to_string(), None))?;
                Some((time, ip))
            };
            delivered.extend(member::in_parallel(due, send).into_iter().flatten());
        }
        std::thread::sleep(period);
    }
}

fn notices_due(epochs: &Dated, members: &[IpAddr], now: Timestamp) -> BTreeSet<(Timestamp, IpAddr)> {
    let recent = epochs.iter().filter(|(time, _)| now.duration_since(**time) < NOTICE_PERIOD);
    let old = recent.flat_map(|(time, old)| old.split(' ').filter_map(|ip| Some((*time, ip.parse().ok()?))));
    old.filter(|(_, ip)| !members.contains(ip)).collect()
}

/// A host's connections to the members.
#[derive(Default)]
pub struct Peers(BTreeMap<IpAddr, Client>);

impl Peers {
    /// Returns a member of a store that has replaced that of `epoch`, and does not have the member at `own`.
    /// Notices count only with a `downtime`, which is when that member was last stopped.
    pub fn successor(
        &mut self,
        own: IpAddr,
        epoch: Timestamp,
        peers: impl IntoIterator<Item = IpAddr>,
        downtime: Option<&Range<Timestamp>>,
    ) -> Option<IpAddr> {
        let mut open = std::mem::take(&mut self.0);
        let peers = peers.into_iter().filter(|ip| *ip != own).chain(downtime.map(|_| own));
        let answers = member::in_parallel(peers.map(|ip| (ip, open.remove(&ip))), |(ip, client)| {
            let mut client = client.or_else(|| member::connect(ip).ok())?;
            let successor = match downtime {
                Some(downtime) if ip == own => notifier(&read(&mut client, NOTICES)?, epoch, downtime),
                _ => {
                    let members = supersedes(&read(&mut client, EPOCHS)?, epoch).then(|| members(&mut client));
                    excludes(members.flatten().as_deref(), own).then_some(ip)
                }
            };
            Some((ip, client, successor))
        });
        let mut found = None;
        for (ip, client, successor) in answers.into_iter().flatten() {
            self.0.insert(ip, client);
            found = found.or(successor);
        }
        found
    }
}

/// A key also covers earlier epochs, since a backup may be older than the last restore or recovery.
fn supersedes(epochs: &Dated, own: Timestamp) -> bool {
    epochs.range(own..).next().is_some()
}

/// Returns the sender of a notice that applies to a member of `epoch`.
fn notifier(notices: &Dated, epoch: Timestamp, downtime: &Range<Timestamp>) -> Option<IpAddr> {
    notices.range(epoch..).filter(|(time, _)| downtime.contains(*time)).find_map(|(_, sender)| sender.parse().ok())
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

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn a_restore_supersedes_every_earlier_epoch() {
        let epochs = Dated::from([(at(10), "see kubeadm restore".to_owned()), (at(30), String::new())]);
        assert_eq!([10, 20, 31].map(|epoch| supersedes(&epochs, at(epoch))), [true, true, false]);
    }

    #[test]
    fn a_member_that_ran_during_a_restore_ignores_its_notice() {
        let notices = Dated::from([(at(30), "192.0.2.9".to_owned())]);
        for (epoch, stopped, started, expected) in
            [(10, 20, 40, true), (10, 20, 25, false), (10, 35, 40, false), (31, 20, 40, false)]
        {
            let found = notifier(&notices, at(epoch), &(at(stopped)..at(started)));
            assert_eq!(found.is_some(), expected, "{epoch} {stopped} {started}");
        }
    }

    #[test]
    fn notices_go_to_old_members_that_have_not_joined_again() {
        let [joined, off] = [1_u8, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let epochs = Dated::from([(at(10), "see kubeadm restore".to_owned()), (at(30), format!("{joined} {off}"))]);
        assert_eq!(notices_due(&epochs, &[joined], at(40)), [(at(30), off)].into());
        assert_eq!(notices_due(&epochs, &[joined], at(30) + NOTICE_PERIOD), [].into());
    }

    #[test]
    fn the_stored_key_is_stable() {
        assert_eq!(key("2026-01-01T00:00:00Z"), "/coxswain.io/superseded-epochs/2026-01-01T00:00:00Z");
    }
}
