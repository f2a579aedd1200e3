//! A custom `certificatesDir`. The units and the daemons' flags reach it through a symlink at `/etc/kubernetes/pki`.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use host_setup::files;

use crate::config::{Host, Servers};
use crate::paths::{self, PKI};

const DIRS_HIDDEN_FROM_UNITS: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];

/// Checks that the daemons could use the host's `certificatesDir`.
pub fn check(host: &Host) -> anyhow::Result<()> {
    let Some(dir) = &host.cluster.certificates_dir else { return Ok(()) };
    ensure!(!dir.starts_with(PKI), "certificatesDir cannot be inside {PKI}");
    ensure!(
        !DIRS_HIDDEN_FROM_UNITS.iter().any(|hidden| dir.starts_with(hidden)),
        "certificatesDir cannot be in {}, which the systemd units cannot read",
        DIRS_HIDDEN_FROM_UNITS.join(", ")
    );
    Ok(())
}

/// Creates the host's `certificatesDir` and the link to it, unless it is the default.
pub fn link(host: &Host) -> anyhow::Result<()> {
    let Some(dir) = &host.cluster.certificates_dir else { return Ok(()) };
    check(host)?;
    link_at(PKI.as_ref(), dir).with_context(|| format!("cannot use certificatesDir {}", dir.display()))
}

/// Whether both paths lead to the same existing directory.
pub fn is_same_directory(one: &Path, other: &Path) -> bool {
    one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|other| one == other))
}

fn link_at(link: &Path, dir: &Path) -> anyhow::Result<()> {
    ensure!(!dir.starts_with(link), "it must be outside {}", link.display());
    fs::create_dir_all(dir)?;
    if is_same_directory(link, dir) {
        return Ok(());
    }
    if link.symlink_metadata().is_ok() {
        fs::remove_dir(link).with_context(|| format!("move the files of {} there, and remove it", link.display()))?;
    }
    fs::create_dir_all(link.parent().unwrap_or(link))?;
    Ok(std::os::unix::fs::symlink(dir, link)?)
}

/// Deletes the cluster's certificates and keys by name, so that none stays in a custom `certificatesDir` or behind a
/// symlink. Other files there are kept.
pub fn clear(host: &Host) -> anyhow::Result<()> {
    let control_plane = Host { is_control_plane: true, ..host.clone() };
    if let Some(dir) = &host.cluster.certificates_dir {
        remove_keys(dir, &control_plane, true)?;
    }
    // An interrupted `join` or `restore` has written the keys, but not the host's configuration.
    let has_keys = host.is_control_plane || Path::new(paths::ENCRYPTION).exists();
    if !has_keys && host.name().is_empty() {
        return Ok(());
    }
    remove_keys(PKI.as_ref(), if has_keys { &control_plane } else { host }, host.has_store())
}

/// Unless the host is known to have `our_store`, a symlink at `etcd` may lead to the keys of an external etcd.
fn remove_keys(dir: &Path, host: &Host, our_store: bool) -> anyhow::Result<()> {
    let leaves = host.wanted(&Servers::new()).certificates.into_iter().map(|one| one.path);
    let cas = host.authorities().into_iter().map(|ca| ca.path().to_owned());
    let pairs = leaves.chain(cas.filter(|_| host.is_control_plane));
    let names = pairs.flat_map(|name| ["crt", "key"].map(|end| format!("{name}.{end}")));
    let others: &[&str] = if host.is_control_plane { &["sa.key", "sa.pub"] } else { &["ca.crt"] };
    let is_ours = |name: &String| our_store || !name.starts_with("etcd/") || !dir.join("etcd").is_symlink();
    let mut ours = names.chain(others.iter().map(|name| (*name).to_owned())).filter(is_ours);
    ours.try_for_each(|name| files::remove(dir.join(name)))
}

/// Checks the `caCertPath` of a `JoinConfiguration` against the cluster's configuration.
pub fn check_ca_path(host: &Host, given: &Path) -> anyhow::Result<()> {
    let expected = host.resolve_pki_path(paths::CA.as_ref());
    ensure!(host.resolve_pki_path(given) == expected, "caCertPath must be {}, in certificatesDir", expected.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_link_replaces_only_an_empty_directory() {
        let root = tempfile::tempdir().expect("a directory");
        let [link, dir, other] = ["pki", "ssl", "other"].map(|name| root.path().join(name));
        files::write(&link.join("ca.key"), "key", files::PRIVATE).expect("writable");
        assert!(link_at(&link, &dir).is_err());
        fs::rename(link.join("ca.key"), dir.join("ca.key")).expect("the key is kept");
        link_at(&link, &dir).and_then(|()| link_at(&link, &dir)).expect("repeatable");
        assert!(link_at(&link, &other).is_err() && link_at(&link, &link.join("inner")).is_err());
        assert_eq!(files::text(link.join("ca.key")).expect("linked"), "key");
    }

    #[test]
    fn unusable_directories_are_refused() {
        let mut host = crate::config::tests::host(true);
        for (dir, is_valid) in [("/root/pki", false), ("/etc/kubernetes/pki/a", false), ("/etc/kubernetes/ssl", true)] {
            host.cluster.certificates_dir = Some(dir.into());
            assert_eq!(check(&host).is_ok(), is_valid, "{dir}");
        }
    }

    #[test]
    fn reset_deletes_only_our_keys_behind_symlinks() -> anyhow::Result<()> {
        for (is_control_plane, our_store, expected) in [
            (true, true, "mail.key"),
            (true, false, "etcd/peer.key mail.key"),
            (false, false, "ca.key sa.key etcd/peer.key mail.key"),
        ] {
            let root = tempfile::tempdir()?;
            let [link, dir, etcd] = ["pki", "ssl", "etcd"].map(|name| root.path().join(name));
            link_at(&link, &dir).and_then(|()| link_at(&dir.join("etcd"), &etcd))?;
            let mut names = vec!["ca.crt", "ca.key", "sa.key", "kubelet.key", "etcd/peer.key", "mail.key"];
            names.iter().try_for_each(|name| files::write(&dir.join(name), "", files::PRIVATE))?;
            remove_keys(&link, &crate::config::tests::host(is_control_plane), our_store)?;
            names.retain(|name| dir.join(name).exists());
            assert_eq!(names.join(" "), expected);
        }
        Ok(())
    }
}
