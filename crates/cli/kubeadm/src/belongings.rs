//! The administrator's own files that a control plane may need to start: what has been put into `/etc/kubernetes`,
//! and what `extraArgs` name elsewhere.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::config::{Host, Servers};
use crate::deferred;
use crate::paths::{self, ETC, PKI};

/// More is no configuration.
const MAX_BYTES: u64 = 4 << 20;

pub fn of(host: &Host) -> anyhow::Result<BTreeSet<PathBuf>> {
    let ours = ours(host);
    let is_theirs = |path: &PathBuf| !ours.contains(path) && host_setup::files::target_of_draft(path).is_none();
    Ok(below(ETC.as_ref())?.into_iter().chain(named(host)).filter(is_theirs).filter(|path| fits(path)).collect())
}

fn fits(path: &Path) -> bool {
    let length = path.metadata().ok().filter(|found| found.is_file()).map(|found| found.len());
    if length > Some(MAX_BYTES) {
        eprintln!("warning: {} is larger than 4 MiB and is not included in the backup", path.display());
    }
    length.is_some_and(|length| length <= MAX_BYTES)
}

/// Static pods are one host's.
fn below(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        if !entry.file_type()?.is_dir() {
            if entry.path().canonicalize().is_ok_and(|target| target.is_dir() && !target.starts_with(ETC)) {
                eprintln!(
                    "warning: your files behind the symlink {} are not included in the backup",
                    entry.path().display()
                );
            }
            all.push(entry.path());
        } else if entry.path() != paths::etc("manifests") {
            all.extend(below(&entry.path())?);
        }
    }
    Ok(all)
}

fn named(host: &Host) -> Vec<PathBuf> {
    let cluster = &host.cluster;
    let all = [&cluster.api_server.extra_args, &cluster.controller_manager.extra_args, &cluster.scheduler.extra_args];
    let read = all.into_iter().flatten().chain(&cluster.etcd.local.extra_args).filter(|arg| !arg.name.contains("log-"));
    read.flat_map(|arg| arg.value.split([',', ':'])).filter(|value| value.starts_with('/')).map(PathBuf::from).collect()
}

/// What a restore makes anew, or has from [`Host::secrets`].
fn ours(host: &Host) -> BTreeSet<PathBuf> {
    let wanted = host.wanted(&Servers::new());
    let pairs =
        wanted.certificates.iter().flat_map(|one| ["crt", "key"].map(|end| format!("{PKI}/{}.{end}", one.path)));
    let kubeconfigs = wanted.kubeconfigs.iter().map(|one| one.file.clone());
    let notes =
        ["cluster.json", paths::STORE_MEMBERS, paths::RESTORING, paths::SUPERSEDED].into_iter().chain(deferred::FILES);
    let notes = notes.map(str::to_owned);
    let all = pairs.chain(kubeconfigs).chain(notes).chain(host.secrets()).map(|name| paths::etc(&name));
    all.flat_map(|path| [host.locate(&path), path]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Arg;

    #[test]
    fn flags_name_files_in_lists_and_no_logs() {
        let mut host = crate::config::tests::host(true);
        let given =
            [("audit-log-path", "/a.log"), ("tls-sni-cert-key", "/b.crt,/b.key:b.example"), ("event-ttl", "1h")];
        host.cluster.api_server.extra_args =
            given.map(|(name, value)| Arg { name: name.into(), value: value.into() }).into();
        assert_eq!(named(&host), ["/b.crt", "/b.key"].map(PathBuf::from));
    }
}
