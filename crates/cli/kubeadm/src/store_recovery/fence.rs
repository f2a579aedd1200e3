//! How a member that was off or partitioned finds out that a recovery or a restore has continued without it.
//!
//! Two such members still have a quorum of their own, and Raft cannot tell them, because the new store has another
//! cluster ID. So that store has a key that names the epoch which it replaces, and each host asks its peers for these
//! keys. They are outside the API server's prefix: no API request can set them, and no webhook can refuse them.
//!
//! The old members do not ask a host at a new address, so a restored store also writes a notice into theirs. That host
//! may only hold a trial copy, so a notice alone fences only a member whose [`Downtimes`] include the restore.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use etcd_client::{Client, DeleteOptions, GetOptions};
use host_setup::store_client::blocking;
use host_setup::system::{RUNTIME, in_parallel};
use jiff::{SignedDuration, Timestamp};

use super::quorum;
use crate::members;

/// An unreachable peer delays the start of a control-plane node by this much.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A key prefix, followed by an epoch or the time of a restore. A restore's value lists the old members' addresses.
const EPOCHS: &str = "/coxswain.io/superseded-epochs/";
/// A key prefix, followed by the time of a restore. The value is the address of a member of the restored store.
const NOTICES: &str = "/coxswain.io/restore-notices/";
/// For how long after a restore its notice is sent.
const RESTORE_NOTICE_LIFETIME: SignedDuration = SignedDuration::from_hours(90 * 24);
/// A shorter downtime is an election or a restart.
const MIN_DOWNTIME: SignedDuration = SignedDuration::from_secs(5);
const MAX_DOWNTIMES: usize = 64;

/// The values of the keys below a prefix, by the time in their name.
type ValuesByTime = BTreeMap<Timestamp, String>;

pub(crate) fn epoch_key(epoch: &str) -> String {
    format!("{EPOCHS}{epoch}")
}

fn with_short_timeout<T>(request: impl Future<Output = Result<T, etcd_client::Error>>) -> Option<T> {
    let request = Box::pin(request);
    RUNTIME.block_on(async { tokio::time::timeout(TIMEOUT, request).await }).ok()?.ok()
}

/// Reads the keys below a prefix. This needs no quorum.
fn read_prefix(client: &mut Client, prefix: &str) -> Option<ValuesByTime> {
    let found = with_short_timeout(client.get(prefix, Some(GetOptions::new().with_prefix().with_serializable())))?;
    let parse = |one: &etcd_client::KeyValue| {
        Some((one.key_str().ok()?.strip_prefix(prefix)?.parse().ok()?, one.value_str().ok()?.to_owned()))
    };
    Some(found.kvs().iter().filter_map(parse).collect())
}

fn members(client: &mut Client) -> Option<Vec<IpAddr>> {
    Some(with_short_timeout(client.member_list())?.members().iter().filter_map(members::address).collect())
}

/// Makes the restored store at `own` fence the members of the backup's `epoch`, and of any later one up to `now`.
pub fn record_restore(own: IpAddr, epoch: &str, old: &[IpAddr], now: Timestamp) -> anyhow::Result<()> {
    let (mut client, old) = (members::connect(own)?, Vec::from_iter(old.iter().map(IpAddr::to_string)));
    // Members of release 0.2.1 ask only for the key of their own epoch.
    blocking(client.put(epoch_key(epoch), "see kubeadm restore", None))?;
    blocking(client.put(epoch_key(&now.to_string()), old.join(" "), None)).map(drop)
}

/// Deletes the fencing keys that the store at `own` has from its backup.
pub fn clear_fencing_keys(own: IpAddr) -> anyhow::Result<()> {
    blocking(members::connect(own)?.delete(EPOCHS, Some(DeleteOptions::new().with_prefix()))).map(drop)
}

/// Sends the notices of the store at `own` every `period`. Returns when each old member has one or has joined again.
pub fn send_restore_notices(own: IpAddr, period: Duration) {
    let mut delivered = BTreeSet::new();
    loop {
        let client = members::connect(own).ok();
        let state = client.and_then(|mut client| Some((read_prefix(&mut client, EPOCHS)?, members(&mut client)?)));
        if let Some((epochs, members)) = state {
            let due = &pending_restore_notices(&epochs, &members, Timestamp::now()) - &delivered;
            if due.is_empty() {
                return;
            }
            let send = |(time, ip): (Timestamp, IpAddr)| {
                with_short_timeout(members::connect(ip).ok()?.put(format!("{NOTICES}{time}"), own.to_string(), None))?;
                Some((time, ip))
            };
            delivered.extend(in_parallel(due, send).into_iter().flatten());
        }
        std::thread::sleep(period);
    }
}

fn pending_restore_notices(epochs: &ValuesByTime, members: &[IpAddr], now: Timestamp) -> BTreeSet<(Timestamp, IpAddr)> {
    let recent = epochs.iter().filter(|(time, _)| now.duration_since(**time) < RESTORE_NOTICE_LIFETIME);
    let old = recent.flat_map(|(time, old)| old.split(' ').filter_map(|ip| Some((*time, ip.parse().ok()?))));
    old.filter(|(_, ip)| !members.contains(ip)).collect()
}

/// A host's connections to the members.
#[derive(Default)]
pub struct Peers(BTreeMap<IpAddr, Client>);

impl Peers {
    /// Returns a member of a store that has replaced that of `epoch`, and does not have the member at `own`.
    pub fn find_replacement_store(
        &mut self,
        own: IpAddr,
        epoch: Timestamp,
        peers: impl IntoIterator<Item = IpAddr>,
    ) -> Option<IpAddr> {
        let mut open = std::mem::take(&mut self.0);
        let peers = peers.into_iter().filter(|ip| *ip != own);
        let answers = in_parallel(peers.map(|ip| (ip, open.remove(&ip))), |(ip, client)| {
            let mut client = client.or_else(|| members::connect(ip).ok())?;
            let members = is_epoch_superseded(&read_prefix(&mut client, EPOCHS)?, epoch).then(|| members(&mut client));
            Some((ip, client, new_store_excludes(members.flatten().as_deref(), own).then_some(ip)))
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
fn is_epoch_superseded(epochs: &ValuesByTime, own: Timestamp) -> bool {
    epochs.range(own..).next().is_some()
}

/// A host's connection to its own member.
#[derive(Default)]
pub struct OwnMember(Option<Client>);

impl OwnMember {
    /// Whether the member at `own` runs and has a quorum.
    pub fn has_quorum(&mut self, own: IpAddr) -> bool {
        let connect = || quorum::accepts((own, members::CLIENT_PORT).into()).then(|| members::connect(own).ok())?;
        let client = self.0.take().or_else(connect);
        self.0 = client.and_then(|mut client| with_short_timeout(client.get(NOTICES, None)).map(|_| client));
        self.0.is_some()
    }

    /// Returns the time and the sender of each notice of a restore since `epoch`, if the member last had a quorum.
    pub fn restore_notices(&mut self, epoch: Timestamp) -> Vec<(Timestamp, IpAddr)> {
        let all = self.0.as_mut().and_then(|client| read_prefix(client, NOTICES)).unwrap_or_default();
        all.range(epoch..).filter_map(|(time, sender)| Some((*time, sender.parse().ok()?))).collect()
    }
}

/// When a member was stopped or had no quorum. As text, each is a line with its start and end.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Downtimes(Vec<Range<Timestamp>>);

impl Downtimes {
    /// Skips damaged lines.
    pub fn parse(text: &str) -> Self {
        let parse =
            |line: &str| line.split_once(' ').and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
        Self(text.lines().filter_map(parse).collect())
    }

    /// Adds or extends a downtime that lasts until now. The shortest are forgotten first.
    pub fn record(&mut self, new: Range<Timestamp>) {
        let length = |it: &Range<Timestamp>| it.end.duration_since(it.start);
        let is_extended = |old: &Range<Timestamp>| new.start <= old.start && old.end <= new.end;
        self.0.retain(|old| !is_extended(old) && new.end.duration_since(old.end) < RESTORE_NOTICE_LIFETIME);
        self.0.extend((length(&new) >= MIN_DOWNTIME).then_some(new));
        self.0.sort_by_key(|it| -length(it));
        self.0.truncate(MAX_DOWNTIMES);
    }

    pub fn was_down_at(&self, time: Timestamp) -> bool {
        self.0.iter().any(|it| it.contains(&time))
    }
}

impl std::fmt::Display for Downtimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.iter().try_for_each(|it| writeln!(f, "{} {}", it.start, it.end))
    }
}

/// Whether the new store lacks the member at `own`. The epoch alone does not tell: a member of the new store keeps the
/// old one while admission defers the update of `kubeadm-config`.
fn new_store_excludes(successor: Option<&[IpAddr]>, own: IpAddr) -> bool {
    successor.is_some_and(|members| !members.contains(&own))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_outside_the_new_store_is_fenced() {
        let [own, other] = [1_u8, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        assert!(new_store_excludes(Some(&[other]), own));
        assert!(!new_store_excludes(Some(&[other, own]), own));
        assert!(!new_store_excludes(None, own));
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    #[test]
    fn a_restore_supersedes_every_earlier_epoch() {
        let epochs = ValuesByTime::from([(at(10), "see kubeadm restore".to_owned()), (at(30), String::new())]);
        assert_eq!([10, 20, 31].map(|epoch| is_epoch_superseded(&epochs, at(epoch))), [true, true, false]);
    }

    #[test]
    fn a_downtime_outlasts_restarts() {
        let mut downtimes = Downtimes::parse("1970-01-01T00:00:20Z 1970-01-01T00:00:30Z\ndamaged\n");
        downtimes.record(at(20)..at(40));
        assert_eq!(downtimes.to_string(), "1970-01-01T00:00:20Z 1970-01-01T00:00:40Z\n");
        for boot in 1..200 {
            downtimes = Downtimes::parse(&downtimes.to_string());
            downtimes.record(at(boot * 100)..at(boot * 100 + 10));
        }
        downtimes.record(at(50_000)..at(50_002));
        assert_eq!([15, 35, 45, 50_001].map(|time| downtimes.was_down_at(at(time))), [false, true, false, false]);
        assert_eq!(downtimes.0.len(), MAX_DOWNTIMES);
        downtimes.record(at(41) + RESTORE_NOTICE_LIFETIME..at(42) + RESTORE_NOTICE_LIFETIME);
        assert!(!downtimes.was_down_at(at(35)));
    }

    #[test]
    fn notices_go_to_old_members_that_have_not_joined_again() {
        let [joined, off] = [1_u8, 2].map(|last| IpAddr::from([192, 0, 2, last]));
        let epochs =
            ValuesByTime::from([(at(10), "see kubeadm restore".to_owned()), (at(30), format!("{joined} {off}"))]);
        assert_eq!(pending_restore_notices(&epochs, &[joined], at(40)), [(at(30), off)].into());
        assert_eq!(pending_restore_notices(&epochs, &[joined], at(30) + RESTORE_NOTICE_LIFETIME), [].into());
    }

    #[test]
    fn the_stored_key_is_stable() {
        assert_eq!(epoch_key("2026-01-01T00:00:00Z"), "/coxswain.io/superseded-epochs/2026-01-01T00:00:00Z");
    }
}
