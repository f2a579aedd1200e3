//! Puts the kubelet's directory on a shared mount, which `mountPropagation` and the pods of CSI drivers require:
//! <https://kubernetes.io/docs/concepts/storage/volumes/#mount-propagation>

use std::io;
use std::path::Path;

use daemon::mount_table::{self, Mount};
use nix::mount::{MsFlags, mount};

/// Makes the kubelet's directory a shared mount, unless it is already on one, as it is under systemd.
pub fn ensure_shared_mount(root: &Path) -> io::Result<()> {
    let (root, table) = (root.canonicalize()?, mount_table::read()?);
    if is_shared(&table, &root) {
        return Ok(());
    }
    if !table.iter().any(|mount| mount.point == root) {
        if table.iter().any(|mount| mount.point.starts_with(&root)) {
            return Err(io::Error::other(
                "a bind mount on --root-dir would hide mounted pod volumes; drain the node and restart the kubelet",
            ));
        }
        mount(Some(&root), &root, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(mount(None::<&str>, &root, None::<&str>, MsFlags::MS_SHARED | MsFlags::MS_REC, None::<&str>)?)
}

/// Checks the innermost mount that contains the path. Of several mounts at one point, the last counts.
fn is_shared(table: &[Mount], path: &Path) -> bool {
    let above = table.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len()).is_some_and(|mount| mount.is_shared)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_innermost_and_last_mount_counts() {
        let table = b"1 0 8:1 / / rw shared:1 - ext4 a rw\n2 1 8:2 / /var rw master:1 - ext4 shared:1 rw\n\
                      3 2 8:2 / /var/a rw - ext4 a rw\n4 3 8:2 / /var/a rw shared:2 - ext4 a rw\n";
        let shared = ["/opt/k", "/var/k", "/var/a", "/var/ab"]
            .map(|path| super::is_shared(&super::mount_table::parse(table), path.as_ref()));
        assert_eq!(shared, [true, false, true, false]);
    }
}
