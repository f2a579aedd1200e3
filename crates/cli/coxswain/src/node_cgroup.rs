//! The cgroup namespace of a node.
//!
//! Its root is the node's cgroup, so eBPF programs that a CNI plugin attaches there affect neither the host nor other
//! nodes. The node's own processes run in a child, because a v2 cgroup with processes cannot delegate controllers.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use host_setup::files::text;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

pub const MOUNT_POINT: &str = "/sys/fs/cgroup";
/// The child cgroup of all processes of a node that are not in a pod.
pub const DAEMONS: &str = "node-daemons";
/// On cgroups v1, a cgroup competes for CPU with single processes of the host. This is the weight of four processes.
const CPU_SHARES: &str = "4096";
/// The v2 controllers that pods need. `memory` is first, because it keeps new processes out of the parent cgroup.
const REQUIRED_CONTROLLERS: [&str; 3] = ["memory", "cpu", "pids"];
const OPTIONAL_CONTROLLERS: [&str; 3] = ["cpuset", "io", "hugetlb"];
/// The cgroup to which a container's processes move, so that its root cgroup can delegate controllers.
const INIT_CGROUP: &str = "init";
/// `docker exec` may add a process to the root cgroup while it is being emptied.
const MAX_RETRIES: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The hierarchies at a mount point: itself on cgroups v2, and its directories on v1.
pub fn hierarchies(mount_point: &Path) -> Vec<PathBuf> {
    let is_hierarchy = |dir: &Path| !dir.is_symlink() && dir.join("cgroup.procs").exists();
    if is_hierarchy(mount_point) {
        return vec![mount_point.to_owned()];
    }
    let entries = fs::read_dir(mount_point).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).filter(|dir| is_hierarchy(dir)).collect()
}

/// The mounted hierarchies in which this process may create cgroups.
pub fn writable_hierarchies() -> Vec<PathBuf> {
    let mut all = hierarchies(MOUNT_POINT.as_ref());
    all.retain(|hierarchy| nix::unistd::access(hierarchy, nix::unistd::AccessFlags::W_OK).is_ok());
    all
}

/// Mounts this process's cgroup over each hierarchy that shows more, as in a container without a cgroup namespace.
///
/// Otherwise nodes would escape the container's limits, and share their cgroups with the nodes of other containers.
pub fn confine_to_own_cgroup() -> anyhow::Result<()> {
    let (memberships, pid) = (text("/proc/self/cgroup")?, std::process::id().to_string());
    let is_own = |dir: &PathBuf| text(dir.join("cgroup.procs")).is_ok_and(|all| all.lines().any(|line| line == pid));
    for hierarchy in writable_hierarchies().into_iter().filter(|hierarchy| !is_own(hierarchy)) {
        let mut candidates = memberships.lines().filter_map(|line| Some(hierarchy.join(line.split_once(":/")?.1)));
        let own = candidates.find(is_own).with_context(|| format!("no own cgroup in {}", hierarchy.display()))?;
        mount(None::<&str>, &hierarchy, None::<&str>, MsFlags::MS_PRIVATE, None::<&str>)?;
        mount(Some(&own), &hierarchy, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

/// Makes the controllers of cgroups v2 available to nodes. The caller must be outside the node's PID namespace.
pub fn delegate_controllers() -> anyhow::Result<()> {
    for root in writable_hierarchies().into_iter().filter(|root| root.join("cgroup.controllers").exists()) {
        let (available, enabled) = (text(root.join("cgroup.controllers"))?, text(root.join("cgroup.subtree_control"))?);
        for controller in REQUIRED_CONTROLLERS.into_iter().chain(OPTIONAL_CONTROLLERS) {
            let is_in = |list: &str| list.split_whitespace().any(|name| name == controller);
            let is_required = REQUIRED_CONTROLLERS.contains(&controller) && root == Path::new(MOUNT_POINT);
            if is_in(&available) && !is_in(&enabled) {
                let failed = || format!("failed to enable the {controller} controller in {}", root.display());
                match enable_controller(&root, controller).with_context(failed) {
                    Err(error) if !is_required => eprintln!("warning: {error:#}"),
                    result => result?,
                }
            } else if is_required && !is_in(&available) {
                eprintln!(
                    "warning: the {controller} cgroup controller is missing, so pods may not start; enable it in the \
                     kernel, or delegate it to this container"
                );
            }
        }
    }
    Ok(())
}

/// Enables a controller for the children of a v2 cgroup.
fn enable_controller(root: &Path, controller: &str) -> std::io::Result<()> {
    let attempt = || {
        // Only the host's root cgroup, which has no type, can have both processes and controllers.
        if root.join("cgroup.type").exists() {
            move_processes(root, &root.join(INIT_CGROUP))?;
        }
        fs::write(root.join("cgroup.subtree_control"), format!("+{controller}"))
    };
    for _ in 0..MAX_RETRIES {
        match attempt() {
            Err(error) if error.kind() == ErrorKind::ResourceBusy => std::thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
    attempt()
}

fn move_processes(from: &Path, to: &Path) -> std::io::Result<()> {
    for pid in fs::read_to_string(from.join("cgroup.procs"))?.lines() {
        fs::create_dir_all(to)?;
        match fs::write(to.join("cgroup.procs"), pid) {
            Err(error) if error.raw_os_error() == Some(nix::libc::ESRCH) => {}
            result => result?,
        }
    }
    Ok(())
}

/// Moves this process into a new cgroup namespace, whose root is the cgroup `name` in every writable hierarchy.
pub fn create_namespace(name: &str) -> anyhow::Result<()> {
    let all = writable_hierarchies();
    all.iter().try_for_each(|hierarchy| enter_child_cgroup(hierarchy, name))?;
    unshare(CloneFlags::CLONE_NEWCGROUP).context("failed to create the node's cgroup namespace")?;
    all.iter().try_for_each(|hierarchy| enter_child_cgroup(&hierarchy.join(name), DAEMONS))
}

/// Creates a child cgroup and moves this process into it.
fn enter_child_cgroup(parent: &Path, name: &str) -> anyhow::Result<()> {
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
pub fn open_procs_files(init: i32) -> anyhow::Result<Vec<File>> {
    let all = hierarchies(format!("/proc/{init}/root{MOUNT_POINT}").as_ref());
    let files = all.iter().map(|root| root.join(DAEMONS).join("cgroup.procs")).filter(|file| file.exists());
    files.map(|file| File::options().write(true).open(file).context("failed to open the node's cgroup")).collect()
}

/// Whether a process is in the [`DAEMONS`] cgroup of a node.
pub fn is_node_daemon(pid: i32) -> bool {
    fs::read_to_string(format!("/proc/{pid}/cgroup")).is_ok_and(|all| all.lines().any(|line| line.ends_with(DAEMONS)))
}
