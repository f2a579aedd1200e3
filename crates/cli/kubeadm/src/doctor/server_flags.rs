//! Compares the flags that the API servers run with. If they differ, a response depends on which server gives it.

use std::collections::{BTreeMap, BTreeSet};

use host_setup::system::in_parallel;

use super::REQUEST_TIMEOUT;
use super::finding::Finding;
use crate::cluster_state::ClusterState;
use crate::config::Host;

const PER_HOST_FLAGS: [&str; 4] = ["advertise-address", "bind-address", "external-hostname", "secure-port"];

pub fn check(host: &Host) -> anyhow::Result<String> {
    if !host.is_control_plane {
        return Ok("skipped: not a control-plane node".to_owned());
    }
    let servers = ClusterState::cached()?.servers;
    let pages = in_parallel(&servers, |(name, at)| {
        let page = host.api_at(*at).ok()?.with_timeout(REQUEST_TIMEOUT).get("/flagz").ok()?;
        Some((name.clone(), page.as_str()?.to_owned()))
    });
    let pages = Vec::from_iter(pages.into_iter().flatten());
    let differences = differences(&pages);
    if !differences.is_empty() {
        return Err(Finding::warn(differences.join("; ")).into());
    }
    if pages.len() < servers.len() {
        return Err(Finding::skip("not all API servers show their flags").into());
    }
    Ok("all API servers have the same flags".to_owned())
}

/// Takes each server's name and `/flagz` page. A flag that only some releases have is ignored.
fn differences(pages: &[(String, String)]) -> Vec<String> {
    let mut flags = BTreeMap::<_, BTreeMap<_, BTreeSet<_>>>::new();
    for (server, page) in pages {
        for (flag, value) in page.lines().filter_map(|line| line.split_once('=')) {
            flags.entry(flag).or_default().entry(value).or_default().insert(server.as_str());
        }
    }
    flags.retain(|flag, values| values.len() > 1 && !PER_HOST_FLAGS.contains(flag));
    let describe = |(value, servers): (_, BTreeSet<_>)| format!("{value:?} on {}", Vec::from_iter(servers).join(", "));
    let each = flags.into_iter().map(|(flag, values)| (flag, Vec::from_iter(values.into_iter().map(describe))));
    each.map(|(flag, values)| format!("--{flag} is {}", values.join(" and "))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flags_that_should_be_the_same_are_compared() {
        let pages = [
            ("a", "kube-apiserver flagz\nadvertise-address=1\nevent-ttl=1h\nnew=1\nv=0"),
            ("b", "kube-apiserver flagz\nadvertise-address=2\nevent-ttl=2h\nv=0"),
            ("c", "kube-apiserver flagz\nadvertise-address=3\nevent-ttl=1h\nv=0"),
        ];
        let pages = pages.map(|(name, page)| (name.to_owned(), page.to_owned()));
        assert_eq!(differences(&pages), [r#"--event-ttl is "1h" on a, c and "2h" on b"#]);
    }
}
