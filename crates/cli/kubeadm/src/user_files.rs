//! The administrator's own files that a control plane may need to start: those in `/etc/kubernetes` that kubeadm did
//! not create, and those that `extraArgs` name elsewhere.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::config::{Arg, Host, Servers};
use crate::daemons;
use crate::paths::{self, ETC, PKI};

/// Directories with data or logs, which a symlink does not bring into a backup.
const EXCLUDED_DIRS: [&str; 11] = [
    "/dev",
    "/proc",
    "/sys",
    "/var/log",
    local_volumes::DEFAULT_PARENT,
    local_volumes::backups::STORE_DIR,
    paths::BACKUPS,
    paths::KUBELET,
    paths::RELEASES,
    paths::SNAPSHOTS,
    paths::STORE,
];

/// Flags with these words name logs, files of one host, or keys whose replacement could make stored data unreadable.
const UNSHARED_FLAGS: [&str; 6] = ["log-", "cert", "key", "kubeconfig", "encryption", "crl"];

const DAEMONS_WITH_FILES: [&str; 3] = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];

/// Resolves a file's directory, because symlinked directories give our files other names.
fn real(path: &Path) -> Option<PathBuf> {
    Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?))
}

/// Returns the files that flags name and that all control-plane nodes need alike, such as an audit policy.
pub fn shared_files(host: &Host, args: &[Arg]) -> Vec<PathBuf> {
    let ours = BTreeSet::from_iter(managed_files(host).iter().filter_map(|path| real(path)));
    let shared = args.iter().filter(|arg| !UNSHARED_FLAGS.iter().any(|word| arg.name.contains(word)));
    let paths = shared.map(|arg| PathBuf::from(&arg.value)).filter(|path| path.is_absolute() && path.is_file());
    // Releases, packages and the kernel have files of their own.
    let is_installed = |path: &Path| EXCLUDED_DIRS.iter().chain(&["/usr"]).any(|dir| path.starts_with(dir));
    paths.filter(|path| !is_installed(path) && real(path).is_some_and(|path| !ours.contains(&path))).collect()
}

/// Has the control plane's daemons load the files that their flags name. Warns of those that are not shared.
pub fn check_named_files(host: &Host, programs: &Path) -> anyhow::Result<()> {
    for daemon in daemons::of(host).filter(|daemon| DAEMONS_WITH_FILES.contains(&daemon.name)) {
        let (args, shared) = (daemon.extra_args(host), shared_files(host, daemon.extra_args(host)));
        let named = Vec::from_iter(args.iter().filter(|it| it.name.ends_with("-file") || it.name.ends_with("config")));
        if named.is_empty() {
            continue;
        }
        // Units run in the root directory.
        let mut command = Command::new(programs.join(daemon.program()));
        let output = command.current_dir("/").arg("--validate-only").args(daemon.args(host)?).output()?;
        ensure!(output.status.success(), "{}: {}", daemon.name, String::from_utf8_lossy(&output.stderr).trim());
        for Arg { value, .. } in named.into_iter().filter(|arg| !shared.contains(&PathBuf::from(&arg.value))) {
            eprintln!("warning: {value} is not copied, so each control-plane node needs its own");
        }
    }
    Ok(())
}

pub fn list_user_files(host: &Host) -> anyhow::Result<BTreeSet<PathBuf>> {
    let ours = BTreeSet::from_iter(managed_files(host).iter().filter_map(|path| real(path)));
    let logs = Vec::from_iter(paths_in_extra_args(host, true).iter().filter_map(|path| real(path)));
    let is_users = |path: &PathBuf| {
        real(path).is_some_and(|path| !ours.contains(&path) && !logs.iter().any(|log| is_log(&path, log)))
            && host_setup::files::target_of_temp_file(path).is_none()
    };
    let all = files_below(ETC.as_ref(), &[])?.into_iter().chain(paths_in_extra_args(host, false));
    Ok(all.filter(|path| path.is_file()).filter(is_users).collect())
}

/// Whether `path` is the `log`, or was rotated from it as `STEM-TIME.EXTENSION`.
fn is_log(path: &Path, log: &Path) -> bool {
    let rotated = format!("{}-2", log.with_extension("").display());
    path == log || path.to_string_lossy().starts_with(&rotated)
}

/// Lists the files below `dir`, following symlinks. `entered` has the real paths of the directories that led to it.
fn files_below(dir: &Path, entered: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    let context = || format!("cannot read {}", dir.display());
    let real = dir.canonicalize().with_context(context)?;
    let is_data = |data: &str| {
        let data = Path::new(data).canonicalize().unwrap_or_else(|_| data.into());
        real.starts_with(&data) || data.starts_with(&real)
    };
    let is_loop = entered.iter().any(|outer| outer.starts_with(&real));
    if is_loop || (!entered.is_empty() && dir.is_symlink() && EXCLUDED_DIRS.into_iter().any(is_data)) {
        eprintln!("warning: the backup does not follow {}, which leads to data, logs or its parent", dir.display());
        return Ok(Vec::new());
    }
    let (mut all, entered) = (Vec::new(), [entered, &[real]].concat());
    for entry in std::fs::read_dir(dir).with_context(context)? {
        match entry?.path() {
            path if path.is_dir() => all.extend(files_below(&path, &entered)?),
            path => all.push(path),
        }
    }
    Ok(all)
}

/// Returns the paths in `extraArgs`: either those of `logs`, or all others.
fn paths_in_extra_args(host: &Host, logs: bool) -> Vec<PathBuf> {
    let cluster = &host.cluster;
    let all = [&cluster.api_server.extra_args, &cluster.controller_manager.extra_args, &cluster.scheduler.extra_args];
    let args = all.into_iter().flatten().chain(&cluster.etcd.local.extra_args);
    let values = args.filter(|arg| arg.name.contains("log-") == logs).flat_map(|arg| arg.value.split([',', ':']));
    values.filter(|value| value.starts_with('/')).map(PathBuf::from).collect()
}

/// The files that a restore regenerates, or takes from [`Host::secrets`].
fn managed_files(host: &Host) -> BTreeSet<PathBuf> {
    let wanted = host.wanted(&Servers::new());
    let pairs =
        wanted.certificates.iter().flat_map(|one| ["crt", "key"].map(|end| format!("{PKI}/{}.{end}", one.path)));
    let kubeconfigs = wanted.kubeconfigs.iter().map(|one| one.file.clone());
    let records =
        ["cluster.json", paths::STORE_MEMBERS, paths::RESTORE_MARKER, paths::FENCED_MARKER, paths::STORE_DOWNTIMES];
    let records = records.into_iter().chain(paths::DEFERRED_WRITES).map(str::to_owned);
    let all = pairs.chain(kubeconfigs).chain(records).chain(host.secrets()).map(|name| paths::etc(&name));
    all.flat_map(|path| [host.resolve_pki_path(&path), path]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_name_files_in_lists_and_no_logs() {
        let mut host = crate::config::tests::host(true);
        let given =
            [("audit-log-path", "/a.log"), ("tls-sni-cert-key", "/b.crt,/b.key:b.example"), ("event-ttl", "1h")];
        host.cluster.api_server.extra_args =
            given.map(|(name, value)| Arg { name: name.into(), value: value.into() }).into();
        assert_eq!(paths_in_extra_args(&host, false), ["/b.crt", "/b.key"].map(PathBuf::from));
        let is_log = |path: &str| is_log(path.as_ref(), &paths_in_extra_args(&host, true)[0]);
        assert_eq!(["/a.log", "/a-2026-01-01T00-00-00.000.log", "/a-policy.yaml"].map(is_log), [true, true, false]);
    }

    #[test]
    fn symlinks_are_followed_except_into_loops_and_data() -> anyhow::Result<()> {
        let root = tempfile::tempdir()?;
        let etc = root.path().join("etc");
        for name in ["etc/manifests/pod.yaml", "elsewhere/own", "unrelated"] {
            host_setup::files::write(&root.path().join(name), "", host_setup::files::PUBLIC_MODE)?;
        }
        for (link, target) in [("linked", "../elsewhere"), ("linked/back", "../etc"), ("up", ".."), ("proc", "/proc")] {
            std::os::unix::fs::symlink(target, etc.join(link))?;
        }
        let found = BTreeSet::from_iter(files_below(&etc, &[])?);
        assert_eq!(found, ["linked/own", "manifests/pod.yaml"].map(|name| etc.join(name)).into());
        Ok(())
    }

    #[test]
    fn policies_are_shared_but_keys_logs_and_missing_files_are_not() -> anyhow::Result<()> {
        let (file, host) = (tempfile::NamedTempFile::new()?, crate::config::tests::host(true));
        let is_shared = |name: &str, path: &Path| {
            !shared_files(&host, &[Arg { name: name.into(), value: path.display().to_string() }]).is_empty()
        };
        for name in ["audit-policy-file", "config", "oidc-ca-file", "authentication-config"] {
            assert!(is_shared(name, file.path()) && !is_shared(name, "/missing".as_ref()), "{name}");
        }
        for name in ["audit-log-path", "tls-cert-file", "tls-private-key-file", "encryption-provider-config"] {
            assert!(!is_shared(name, file.path()), "{name}");
        }
        Ok(())
    }
}
