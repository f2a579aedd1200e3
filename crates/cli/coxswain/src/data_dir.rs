//! Creates and deletes a cluster's directory without touching files that are not the cluster's.

use std::fs;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

use crate::cluster::{Cluster, MAX_NODES, RECORD_FILE};

/// containerd's limit on the length of a socket path.
const MAX_SOCKET_PATH: usize = 104;
/// Characters that overlay mount options, KUBECONFIG or containerd's configuration cannot represent in a path.
const FORBIDDEN_PATH_CHARS: [char; 6] = [':', ',', '%', '"', '\\', '\n'];
/// The snapshot that `down` takes of a Lease store in `--etcd-servers-overrides`.
pub const LEASE_SNAPSHOT: &str = "lease-store-snapshot.db";
/// The directory of `coxswain snapshot`. Users may keep snapshots of the store in one named `snapshots`.
pub const SNAPSHOTS: &str = "cluster-snapshots";
/// The image cache of a cluster that is on another filesystem than the host's cache.
pub const IMAGE_CACHE: &str = ".image-cache";
/// The files and directories of a cluster, other than kubeconfigs, in the order of deletion. `cluster.json` is last,
/// so that a failed deletion can be repeated.
const ENTRIES: [&str; 29] = [
    IMAGE_CACHE,
    SNAPSHOTS,
    "nodes",
    "volumes",
    "images",
    "store",
    "store-2",
    "store-3",
    "store-4",
    "store-5",
    "etcd",
    LEASE_SNAPSHOT,
    "decisions",
    "pki",
    crate::security::DIR,
    "log",
    "run",
    "kubectl-cache",
    "addons.yaml",
    "kube-controller-manager.identity",
    "kube-scheduler.identity",
    crate::switches::PROXY_DISABLED_FILE,
    crate::switches::DNS_PODS_FILE,
    crate::switches::INGRESS_ENABLED_FILE,
    crate::switches::INGRESS_IMAGE_FILE,
    crate::switches::LOAD_BALANCER_FILE,
    crate::config::NodeSettings::FILE,
    "lock",
    RECORD_FILE,
];

/// Checks that every daemon can use paths below the directory.
pub fn check_path(dir: &Path, has_nodes: bool) -> anyhow::Result<()> {
    let shown = dir.to_str().context("the cluster directory must be valid UTF-8; choose another --dir")?;
    if let Some(character) = shown.chars().find(|c| *c == ':' || has_nodes && FORBIDDEN_PATH_CHARS.contains(c)) {
        bail!("the cluster directory {shown:?} must not contain {character:?}; choose another --dir");
    }
    let longest = dir.join(format!("nodes/node-{MAX_NODES}/containerd/containerd.sock.ttrpc"));
    let over = longest.as_os_str().len().saturating_sub(MAX_SOCKET_PATH);
    ensure!(!has_nodes || over == 0, "{shown} is {over} characters too long for Unix sockets; choose a shorter --dir");
    Ok(())
}

/// Every path in `dir` that a cluster may create.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    let largest = Cluster { nodes: MAX_NODES, ..Cluster::default() };
    let kubeconfigs = pki::layout::kubeconfigs(&largest.pki_layout()).into_iter().map(|config| dir.join(config.file));
    kubeconfigs.chain(ENTRIES.map(|entry| dir.join(entry))).collect()
}

/// Fails if a new cluster would take over, and later delete, a file that is already in the directory.
pub fn check_unused(dir: &Path) -> anyhow::Result<()> {
    // An interrupted `up` may have left its empty lock file.
    let is_used = |path: &PathBuf| path.symlink_metadata().is_ok_and(|file| !path.ends_with("lock") || file.len() > 0);
    match entries(dir).into_iter().find(is_used) {
        Some(path) => bail!("{} exists and is not part of a cluster; choose an empty or new --dir", path.display()),
        None => Ok(()),
    }
}

/// Creates the directory. Returns the directories that did not exist, innermost first.
pub fn create(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let missing = dir.ancestors().take_while(|dir| !dir.exists()).map(Path::to_owned).collect();
    fs::create_dir_all(dir).with_context(|| format!("failed to create {}; choose another --dir", dir.display()))?;
    Ok(missing)
}

/// Creates the directories for the data of workloads, accessible only to their owner.
pub fn create_private_dirs(cluster: &Cluster) -> anyhow::Result<()> {
    let of_nodes = ["nodes", "volumes", "images"].into_iter().filter(|_| cluster.has_nodes());
    for dir in of_nodes.chain(["log", "decisions"]).map(|name| cluster.dir.join(name)) {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir);
        created.with_context(|| format!("failed to create {}", dir.display()))?;
    }
    restrict_permissions(cluster)
}

/// Closes the cluster's existing directories to other users.
///
/// The files inside keep their modes: volumes must be writable for pods of any user, and may contain setuid programs.
pub fn restrict_permissions(cluster: &Cluster) -> anyhow::Result<()> {
    // Certificates and PIDs are public, and private keys have their own mode.
    for dir in ENTRIES.into_iter().filter(|name| !matches!(*name, "pki" | "run")).map(|name| cluster.dir.join(name)) {
        if dir.metadata().is_ok_and(|found| found.is_dir() && found.permissions().mode() & 0o077 != 0) {
            fs::set_permissions(&dir, fs::Permissions::from_mode(0o700))
                .with_context(|| format!("failed to close {} to other users", dir.display()))?;
        }
    }
    Ok(())
}

/// Whether the store has data, or may have it outside the cluster's directory.
pub fn has_store(cluster: &Cluster) -> bool {
    let mut stores = ENTRIES.into_iter().filter(|name| name.starts_with("store") || *name == "etcd");
    let mut flags = cluster.settings.extra_args.values().flatten();
    let is_elsewhere = flags.any(|flag| flag.starts_with("--data-dir") || flag.starts_with("--config-file"));
    is_elsewhere || stores.any(|name| !host_setup::files::is_empty(cluster.dir.join(name)))
}

/// Fails if the nodes have data but the store has none. With a blank store, kubelets would delete every pod's files.
pub fn check_store(cluster: &Cluster) -> anyhow::Result<()> {
    ensure!(
        has_store(cluster) || host_setup::files::is_empty(cluster.dir.join("nodes")),
        "the store in {0} is missing or empty; mount or restore it, or move {0}/nodes away to start without objects",
        cluster.dir.display()
    );
    Ok(())
}

/// Fails if anything is mounted at or below one of the paths.
pub fn check_unmounted(paths: &[PathBuf]) -> anyhow::Result<()> {
    let mounts = host_setup::system::mounts_below("/".as_ref())?;
    match mounts.iter().find(|point| paths.iter().any(|path| point.starts_with(path))) {
        Some(point) => bail!("{} is a mount point, so nothing was deleted; unmount it and try again", point.display()),
        None => Ok(()),
    }
}

/// Deletes a file or tree. Does not follow links, and refuses a tree that contains a mount point.
pub fn remove(path: &Path) -> anyhow::Result<()> {
    check_unmounted(&[path.to_owned()])?;
    host_setup::files::remove(path)
}

/// Deletes the cluster's files, and the directory itself if `up` created it and nothing else is in it.
pub fn wipe(cluster: &Cluster) -> anyhow::Result<()> {
    let entries = entries(&cluster.dir);
    check_unmounted(&entries)?;
    entries.iter().try_for_each(host_setup::files::remove)?;
    if cluster.created_dir {
        let _ = fs::remove_dir(&cluster.dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_leaves_room_for_sockets() {
        let check = |dir: &str| check_path(dir.as_ref(), true);
        assert!(check("/var/lib/coxswain").is_ok() && check("/tmp/a b'#é").is_ok());
        let long = format!("/tmp/{}", "x".repeat(80));
        assert!(check(&long).is_err() && check_path(long.as_ref(), false).is_ok());
        for odd in ["/tmp/a:b", "/tmp/a,b", "/tmp/a%b", "/tmp/a\\b", "/tmp/a\"b"] {
            assert!(check(odd).is_err_and(|e| e.to_string().contains("must not contain")), "{odd}");
        }
    }

    #[test]
    fn only_the_clusters_files_are_deleted() -> anyhow::Result<()> {
        let dir = tempfile::tempdir()?;
        let cluster = Cluster { dir: dir.path().into(), created_dir: true, ..Cluster::default() };
        fs::create_dir(dir.path().join("mine"))?;
        fs::write(dir.path().join("mine/notes"), "kept")?;
        check_unused(dir.path())?;
        std::os::unix::fs::symlink("mine", dir.path().join("volumes"))?;
        assert!(check_unused(dir.path()).is_err());
        cluster.save()?;
        wipe(&cluster)?;
        assert_eq!(fs::read_dir(dir.path())?.count(), 1);
        assert_eq!(fs::read_to_string(dir.path().join("mine/notes"))?, "kept");
        Ok(())
    }
}
