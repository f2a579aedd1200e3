//! The cgroup namespace of a node.
//!
//! Its root is the node's cgroup, so eBPF programs that a CNI plugin attaches there affect neither the host nor other
//! nodes. The node's own processes run in a child, because a v2 cgroup with processes cannot delegate controllers.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::sched::{CloneFlags, unshare};

pub const MOUNT_POINT: &str = "/sys/fs/cgroup";
/// The child cgroup of all processes of a node that are not in a pod.
pub const DAEMONS: &str = "node-daemons";
/// On cgroups v1, a cgroup competes with single processes of the host. This is the CPU weight of four.
const CPU_SHARES: &str = "4096";

/// The hierarchies at a mount point: itself on cgroups v2, and its directories on v1.
pub fn hierarchies(mount_point: &Path) -> Vec<PathBuf> {
    let is_hierarchy = |dir: &Path| !dir.is_symlink() && dir.join("cgroup.procs").exists();
    if is_hierarchy(mount_point) {
        return vec![mount_point.to_owned()];
    }
    let entries = fs::read_dir(mount_point).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|dir| is_hierarchy(dir)).collect()
}

/// Moves this process into a new cgroup namespace, whose root is the cgroup `name` in every writable hierarchy.
pub fn create_namespace(name: &str) -> anyhow::Result<()> {
    let mut all = hierarchies(MOUNT_POINT.as_ref());
    all.retain(|hierarchy| nix::unistd::access(hierarchy, nix::unistd::AccessFlags::W_OK).is_ok());
    for hierarchy in &all {
        for controller in ["+cpu", "+memory", "+pids", "+cpuset", "+io", "+hugetlb"] {
            // This fails on cgroups v1, and for controllers that the kernel lacks.
            let _ = fs::write(hierarchy.join("cgroup.subtree_control"), controller);
        }
        enter(hierarchy, name)?;
    }
    unshare(CloneFlags::CLONE_NEWCGROUP).context("failed to create the node's cgroup namespace")?;
    all.iter().try_for_each(|hierarchy| enter(&hierarchy.join(name), DAEMONS))
}

/// Creates a child cgroup and moves this process into it.
fn enter(parent: &Path, name: &str) -> anyhow::Result<()> {
    let cgroup = parent.join(name);
    let failed = || format!("failed to enter cgroup {}", cgroup.display());
    fs::create_dir_all(&cgroup).with_context(failed)?;
    // A new v1 cpuset has no CPUs and no memory, and accepts no process.
    if cgroup.join("cpuset.effective_cpus").exists() {
        for file in ["cpuset.cpus", "cpuset.mems"] {
            fs::read(parent.join(file)).and_then(|all| fs::write(cgroup.join(file), all)).with_context(failed)?;
        }
    }
    if cgroup.join("cpu.shares").exists() {
        fs::write(cgroup.join("cpu.shares"), CPU_SHARES).with_context(failed)?;
    }
    fs::write(cgroup.join("cgroup.procs"), "0").with_context(failed)
}

/// Opens the files to which a process writes `0` to join the daemons of the node whose PID 1 is `init`.
///
/// A node that an earlier release started has none.
pub fn membership_files(init: i32) -> anyhow::Result<Vec<File>> {
    let all = hierarchies(format!("/proc/{init}/root{MOUNT_POINT}").as_ref());
    let files = all.iter().map(|root| root.join(DAEMONS).join("cgroup.procs")).filter(|file| file.exists());
    files.map(|file| File::options().write(true).open(file).context("failed to open the node's cgroup")).collect()
}

/// Whether a process is in the [`DAEMONS`] cgroup of a node.
pub fn contains(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|all| all.lines().any(|line| line.ends_with(DAEMONS)))
}
