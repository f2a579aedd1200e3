//! Checks of the host's certificates and keys, and of who can read them.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use host_setup::certs;
use jiff::Timestamp;

use super::fail_on_any;
use crate::config::{self, Host};
use crate::key_check::{damaged_keys, key_mismatch};
use crate::paths;

pub fn check_certificates(_: &Host) -> anyhow::Result<String> {
    let (all, now) = (certs::expirations(&config::dirs())?, Timestamp::now());
    let is_late = |facts: &pki::CertificateInfo| {
        now > facts.not_before + facts.not_after.duration_since(facts.not_before) * 2 / 3
    };
    let late = all.iter().filter(|one| is_late(&one.facts) || now < one.facts.not_before);
    let first = all.iter().min_by_key(|one| one.facts.not_after).context("no certificates found")?;
    let describe = |one: &certs::Expiration| {
        let (name, from, to) = (&one.name, one.facts.not_before, one.facts.not_after);
        match (now < from, now < to) {
            (true, _) => format!("{name} is not valid before {from}"),
            (_, true) => format!("{name} is overdue for renewal and expires at {to}"),
            _ => format!("{name} expired at {to}"),
        }
    };
    fail_on_any(
        late.map(describe),
        format!("{} valid; the next to expire is {}, at {}", all.len(), first.name, first.facts.not_after),
    )
}

pub fn check_keys(host: &Host) -> anyhow::Result<String> {
    let leaves =
        host.wanted(&config::Servers::new()).certificates.into_iter().filter_map(|one| key_mismatch(&one.path));
    let of_cluster = if host.is_control_plane { damaged_keys(host) } else { Vec::new() };
    fail_on_any(of_cluster.into_iter().chain(leaves), "all certificates match their private keys")
}

pub fn check_file_modes(_: &Host) -> anyhow::Result<String> {
    let dirs = ["", "pki", "pki/etcd", "manifests"].map(paths::etc).into_iter().chain([paths::CURRENT.into()]);
    let within = dirs.clone().flat_map(std::fs::read_dir).flatten().flatten().map(|entry| entry.path());
    let fault = |path: PathBuf| {
        let found = path.metadata().ok()?;
        let has_secrets =
            path.extension().is_some_and(|end| ["key", "conf", "yaml", "env"].iter().any(|it| end == *it));
        let is_private = path == Path::new(paths::STORE) || has_secrets && !path.starts_with(paths::etc("manifests"));
        let may = if is_private && found.mode() & 0o077 != 0 { "read" } else { "change" };
        (may == "read" || found.mode() & 0o022 != 0 || found.uid() != 0)
            .then(|| format!("non-root users can {may} {}", path.display()))
    };
    let all = BTreeSet::from_iter(dirs.chain(within).chain([paths::STORE.into()]));
    fail_on_any(all.into_iter().filter_map(fault), "ownership and permissions are correct")
}
