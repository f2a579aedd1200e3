//! Makes room in a store that has reached `--quota-backend-bytes`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use anyhow::{Context as _, bail, ensure};
use etcd_client::{AlarmAction, AlarmOptions, AlarmType, Client, GetOptions};
use host_setup::store_client::{self, blocking};
use host_setup::system::in_parallel;

use crate::members;

/// The threshold of the alert `StoreQuotaNearlyFull`.
const NEARLY_FULL_PERCENT: i128 = 85;
const PAGE_KEYS: i64 = 200;
const MAX_PAGE_BYTES: usize = 512 << 20;
const LARGEST_PREFIX_COUNT: usize = 5;
/// What the quota charges for each key version besides its size.
const OVERHEAD_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Usage {
    used: i64,
    quota: i64,
}

#[derive(Debug, PartialEq, Eq)]
enum FreeSpace {
    Enough,
    /// The store is nearly full, but accepts the writes that deletions need.
    Little,
    None,
}

impl Usage {
    fn of(client: &mut Client) -> anyhow::Result<Self> {
        Ok(Self::from_status(&blocking(client.status())?))
    }

    fn from_status(status: &etcd_client::StatusResponse) -> Self {
        // Some releases do not report their quota.
        let quota = Some(status.db_size_quota()).filter(|quota| *quota > 0).unwrap_or(2 << 30);
        Self { used: status.raft_used_db_size(), quota }
    }

    fn percent(self) -> i128 {
        i128::from(self.used) * 100 / i128::from(self.quota)
    }

    fn free_space(self) -> FreeSpace {
        match self.percent() {
            ..NEARLY_FULL_PERCENT => FreeSpace::Enough,
            NEARLY_FULL_PERCENT..100 => FreeSpace::Little,
            _ => FreeSpace::None,
        }
    }
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} in use, {}% of the quota", mebibytes(self.used as f64), self.percent())
    }
}

fn mebibytes(bytes: f64) -> String {
    format!("{:.1} MiB", bytes / f64::from(1 << 20))
}

/// Describes the usage of the member at `own`. Fails if the NOSPACE alarm is raised.
pub fn check(own: IpAddr) -> anyhow::Result<String> {
    let Ok(status) = members::connect(own).and_then(|mut client| blocking(client.status())) else {
        return Ok("skipped: the store does not answer".to_owned());
    };
    let (usage, is_raised) = (Usage::from_status(&status), status.errors().concat().contains("NOSPACE"));
    ensure!(!is_raised, "the NOSPACE alarm is raised, so the store refuses writes: {usage}");
    Ok(usage.to_string())
}

/// A connection to a store that has a quorum.
pub struct Store {
    client: Client,
    /// The lowest quota of the members that answer, since any of them can raise the alarm.
    quota: i64,
}

impl Store {
    pub fn connect(own: IpAddr) -> anyhow::Result<Self> {
        let mut client = members::connect(own)?;
        store_client::check_quorum(&mut client).context("the store has no quorum, or does not run on this node")?;
        let members = members::list(&mut client)?;
        let quotas = in_parallel(members.iter().filter_map(members::address), |ip| {
            Some(Usage::of(&mut members::connect(ip).ok()?).ok()?.quota)
        });
        let quota = quotas.into_iter().flatten().fold(Usage::of(&mut client)?.quota, i64::min);
        Ok(Self { client, quota })
    }

    fn usage(&mut self) -> anyhow::Result<Usage> {
        Ok(Usage { quota: self.quota, ..Usage::of(&mut self.client)? })
    }

    pub fn describe(&mut self) -> anyhow::Result<String> {
        Ok(self.usage()?.to_string())
    }

    /// Discards every revision but the current one, and clears the alarm if writes fit again. Fails with a list of
    /// the largest key prefixes if the store is still nearly full.
    pub fn compact_and_clear_alarm(&mut self) -> anyhow::Result<()> {
        let response = blocking(self.client.get("health", None))?;
        let revision = response.header().context("the store's response has no header")?.revision();
        if let Err(error) = blocking(self.client.compact(revision, None))
            && !error.to_string().contains("has been compacted")
        {
            return Err(error.context("cannot compact the store"));
        }
        let usage = self.usage()?;
        if usage.free_space() != FreeSpace::None {
            clear_nospace_alarms(&mut self.client)?;
        }
        if usage.free_space() == FreeSpace::Enough {
            return Ok(());
        }
        let largest =
            self.sizes_by_prefix().map_or_else(|error| format!("  unknown: {error:#}\n"), describe_largest_groups);
        bail!(
            "the store is still too full: {usage}. The largest prefixes are:\n{largest}Delete objects, or raise \
             --quota-backend-bytes on every control-plane node, and run this command again"
        )
    }

    fn sizes_by_prefix(&self) -> anyhow::Result<BTreeMap<String, usize>> {
        let mut kv = self.client.kv_client().max_decoding_message_size(MAX_PAGE_BYTES);
        let (mut sizes, mut start) = (BTreeMap::new(), vec![0]);
        loop {
            let page = blocking(kv.get(start, Some(GetOptions::new().with_from_key().with_limit(PAGE_KEYS))))?;
            let Some(last) = page.kvs().last() else { return Ok(sizes) };
            for one in page.kvs() {
                let size = one.key().len() + one.value().len() + OVERHEAD_BYTES;
                *sizes.entry(key_group(&String::from_utf8_lossy(one.key())).to_owned()).or_default() += size;
            }
            start = [last.key(), &[0]].concat();
        }
    }
}

/// Returns the resource and namespace of an object's key. The object history counts as one group.
fn key_group(key: &str) -> &str {
    match key.split_once(".history/") {
        Some((prefix, _)) if prefix.rfind('/') == Some(0) => &key[..prefix.len() + ".history".len()],
        _ => key.rsplit_once('/').map_or(key, |(directory, _)| directory),
    }
}

fn describe_largest_groups(sizes: BTreeMap<String, usize>) -> String {
    let mut all = Vec::from_iter(sizes);
    all.sort_by_key(|(_, bytes)| std::cmp::Reverse(*bytes));
    let line = |(group, bytes): (String, usize)| format!("{:>12}  {}\n", mebibytes(bytes as f64), group.escape_debug());
    all.into_iter().take(LARGEST_PREFIX_COUNT).map(line).collect()
}

/// Clears every NOSPACE alarm, including those of members that have been removed since.
pub(super) fn clear_nospace_alarms(client: &mut Client) -> anyhow::Result<()> {
    let raised = blocking(client.alarm(AlarmAction::Get, AlarmType::Nospace, None))?;
    for alarm in raised.alarms().iter().filter(|one| one.alarm() == AlarmType::Nospace) {
        let mut options = AlarmOptions::new();
        options.with_member(alarm.member_id());
        blocking(client.alarm(AlarmAction::Deactivate, AlarmType::Nospace, Some(options)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_is_cleared_only_if_writes_fit() {
        for (used, quota, expected) in [
            (849, 1000, FreeSpace::Enough),
            (850, 1000, FreeSpace::Little),
            (999, 1000, FreeSpace::Little),
            (1000, 1000, FreeSpace::None),
            (5000, 1000, FreeSpace::None),
            (i64::MAX / 2, i64::MAX, FreeSpace::Enough),
        ] {
            assert_eq!(Usage { used, quota }.free_space(), expected, "{used} of {quota}");
        }
    }

    #[test]
    fn keys_are_grouped_by_resource_and_namespace() {
        for (key, expected) in [
            ("/registry/configmaps/default/a", "/registry/configmaps/default"),
            ("/registry/minions/a", "/registry/minions"),
            ("/registry/a.history/books/default/b", "/registry/a.history/books/default"),
            ("/registry.history/configmaps/default/a/1", "/registry.history"),
            ("compact_rev_key", "compact_rev_key"),
        ] {
            assert_eq!(key_group(key), expected);
        }
    }

    #[test]
    fn the_largest_groups_come_first() {
        let listed = describe_largest_groups((1..=7_usize).map(|n| (format!("/{n}"), n << 20)).collect());
        assert!(listed.starts_with("     7.0 MiB  /7\n") && listed.ends_with("3.0 MiB  /3\n"), "{listed}");
    }
}
