//! The root filesystem of a node, and the init process that assembles it.
//!
//! The root is the directory `nodes/NAME/root`. The host's programs and libraries are mounted into it as overlays, and
//! the node's state directories are mounted at their standard paths. All mounts exist only in the node's mount
//! namespace, so they disappear with its last process.

use std::fs;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use sha2::{Digest as _, Sha256};

use crate::cluster::{Cluster, Node};
use crate::config::NodeSettings;
use crate::node_layout::{CNI_BIN, CONTAINERD_STATE, HOST, READY_FILE, STATE_DIRS, SYSTEM_DIRS};
use crate::node_programs::program_dirs;
use crate::{crun, data_dir, node_cgroup, node_config};

/// The host's configuration that those programs need. The rest of `/etc` is not visible in nodes.
const SHARED_ETC_FILES: [&str; 17] = [
    "/etc/alternatives",
    "/etc/apparmor",
    "/etc/apparmor.d",
    "/etc/ca-certificates",
    "/etc/group",
    "/etc/iproute2",
    "/etc/ld.so.cache",
    "/etc/localtime",
    "/etc/netconfig",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/pki/ca-trust",
    "/etc/pki/tls/certs",
    "/etc/protocols",
    "/etc/services",
    "/etc/ssl/certs",
    "/var/lib/ca-certificates",
];
/// The daemons whose logs appear in the node's `/var/log`, where the kubelet serves them. Nodes have no journal.
const DAEMONS_WITH_LOGS: [&str; 2] = ["containerd", "kubelet"];

/// One entry of the node's filesystem.
#[derive(Debug)]
enum MountEntry {
    Dir(u32),
    File(String),
    Link(PathBuf),
    /// A new filesystem: its type and options.
    Filesystem(&'static str, String),
    /// A path of the host. The flags may contain `MS_REC` and `MS_RDONLY`.
    Bind(PathBuf, MsFlags),
}

/// Assembles the node's root, then replaces this process with `pause`, which reaps orphans.
pub(crate) fn run_init(cluster: &Cluster, name: &str) -> anyhow::Result<()> {
    ensure!(std::process::id() == 1, "this command is internal; use `coxswain node start`");
    let node = cluster.find_node(name)?;
    prepare_directories(cluster, &node)?;
    node_cgroup::create_namespace(&node.cgroup)?;
    let entries = [system_entries(&node)?, cgroup_entries(&node)?, node_entries(cluster, &node)?].into_iter().flatten();

    let namespaces = CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC;
    unshare(namespaces).context("failed to create the node's namespaces")?;
    nix::unistd::sethostname(name)?;
    // Changing the root first keeps absolute links in the node's files from resolving to files of the host.
    change_root(&node.dir.join("root")).context("failed to change the root directory; nodes cannot run in a chroot")?;
    for (path, entry) in entries {
        create_entry(&path, &entry).with_context(|| format!("failed to set up {} in the node", path.display()))?;
    }
    umount2(HOST, MntFlags::MNT_DETACH)?;
    fs::remove_dir(HOST)?;
    // Pods with mountPropagation need shared mounts. They have no peers on the host.
    remount("/".as_ref(), MsFlags::MS_SHARED | MsFlags::MS_REC)?;
    fs::write(READY_FILE, "")?;
    Err(Command::new(cluster.bin.join("pause")).arg0("init").env_clear().exec()).context("failed to run pause")
}

fn prepare_directories(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let state = node.dir.join(CONTAINERD_STATE.on_host);
    // containerd's state directory is in /run on a real node, so it must start empty.
    data_dir::remove(&state)?;
    [node.dir.join("root/.host"), state, cluster.dir.join("volumes")].iter().try_for_each(fs::create_dir_all)?;
    for daemon in DAEMONS_WITH_LOGS {
        fs::File::options().create(true).append(true).mode(0o644).open(cluster.log(&node.unit_name(daemon)))?;
    }
    host_setup::files::remove(node.containerd_socket())?;
    Ok(symlink("state/containerd.sock", node.containerd_socket())?)
}

fn bind(source: impl AsRef<Path>, flags: MsFlags) -> anyhow::Result<MountEntry> {
    let source = source.as_ref();
    Ok(MountEntry::Bind(
        source.canonicalize().with_context(|| format!("failed to resolve {}", source.display()))?,
        flags,
    ))
}

/// A directory of the host that the node can write to, as add-ons do. The changes are stored in `overlays/NAME`.
fn overlay(node: &Node, name: &str, source: &Path) -> anyhow::Result<MountEntry> {
    let [upper, work] = ["upper", "work"].map(|part| node.dir.join("overlays").join(name).join(part));
    fs::create_dir_all(&upper).and(fs::create_dir_all(&work))?;
    let [lower, upper, work] = [source.canonicalize()?, upper, work].map(|dir| format!("{HOST}{}", dir.display()));
    // With overlayfs's `index=on`, a restored copy of the cluster could not be mounted.
    Ok(MountEntry::Filesystem("overlay", format!("lowerdir={lower},upperdir={upper},workdir={work},index=off")))
}

fn tmpfs(mode: &str) -> MountEntry {
    MountEntry::Filesystem("tmpfs", format!("mode={mode}"))
}

/// The entries that come from the kernel and the host's operating system.
fn system_entries(node: &Node) -> anyhow::Result<Vec<(PathBuf, MountEntry)>> {
    let mut all = vec![
        ("/proc", MountEntry::Filesystem("proc", String::new())),
        ("/sys", MountEntry::Filesystem("sysfs", String::new())),
        ("/dev", bind("/dev", MsFlags::MS_REC)?),
        ("/dev/shm", tmpfs("1777")),
        ("/run", tmpfs("755")),
        ("/var/run", MountEntry::Link("../run".into())),
        ("/etc/mtab", MountEntry::Link("../proc/self/mounts".into())),
        ("/tmp", MountEntry::Dir(0o1777)),
        ("/var/tmp", MountEntry::Dir(0o1777)),
        ("/root", MountEntry::Dir(0o700)),
        ("/mnt", MountEntry::Dir(0o755)),
    ];
    all.extend(bind("/sys/kernel/security", MsFlags::MS_REC).map(|entry| ("/sys/kernel/security", entry)));
    let mut all = Vec::from_iter(all.into_iter().map(|(path, entry)| (PathBuf::from(path), entry)));
    let mut read_only = Vec::from(SHARED_ETC_FILES.map(PathBuf::from));
    for dir in SYSTEM_DIRS.into_iter().filter(|dir| Path::new(dir).exists()) {
        all.push((
            dir.into(),
            fs::read_link(dir).map(MountEntry::Link).or_else(|_| overlay(node, &dir[1..], dir.as_ref()))?,
        ));
        // An overlay does not show the mounts below its source.
        read_only.extend(host_setup::system::mounts_below(dir.as_ref())?);
    }
    for path in read_only.into_iter().filter(|path| path.exists()) {
        all.push((path.clone(), bind(path, MsFlags::MS_REC | MsFlags::MS_RDONLY)?));
    }
    Ok(all)
}

/// The host's cgroup hierarchies, each with the node's cgroup as its root.
fn cgroup_entries(node: &Node) -> anyhow::Result<Vec<(PathBuf, MountEntry)>> {
    let (top, mut all) = (Path::new(node_cgroup::MOUNT_POINT), Vec::new());
    let hierarchies = node_cgroup::hierarchies(top);
    if hierarchies != [top] {
        all.push((top.to_owned(), tmpfs("755")));
        let paths = fs::read_dir(top)?.flatten().map(|entry| entry.path());
        all.extend(paths.filter_map(|path| Some((path.clone(), MountEntry::Link(fs::read_link(path).ok()?)))));
    }
    for hierarchy in hierarchies {
        // The node has no cgroup in a read-only hierarchy.
        let own = Some(hierarchy.join(&node.cgroup)).filter(|own| own.exists());
        // crun refuses hybrid cgroups, which it recognizes by this path.
        let is_moved = hierarchy.ends_with("unified") && crun::is_selected(node);
        let target = if is_moved { top.join("v2") } else { hierarchy.clone() };
        all.push((target, bind(own.unwrap_or(hierarchy), MsFlags::empty())?));
    }
    Ok(all)
}

fn node_entries(cluster: &Cluster, node: &Node) -> anyhow::Result<Vec<(PathBuf, MountEntry)>> {
    let read = |path: &Path| daemon::text::read_lossy(path).unwrap_or_default();
    let machine_id = hex::encode(&Sha256::digest(read(&cluster.pki().join("sa.pub")) + &node.name)[..16]);
    let hosts = format!("127.0.0.1 localhost\n{} {}\n{}", node.address, node.name, read("/etc/hosts".as_ref()));
    let resolv_conf = node_config::resolv_conf(&read("/etc/resolv.conf".as_ref()), cluster.address());
    let plugins = host_setup::cni::find_plugin_dir().context("the CNI plugins are not installed")?;
    let mut all: Vec<(PathBuf, MountEntry)> = vec![
        ("/etc/hostname".into(), MountEntry::File(format!("{}\n", node.name))),
        ("/etc/machine-id".into(), MountEntry::File(machine_id + "\n")),
        ("/etc/hosts".into(), MountEntry::File(hosts)),
        ("/etc/nsswitch.conf".into(), MountEntry::File("hosts: files dns\n".to_owned())),
        ("/etc/resolv.conf".into(), MountEntry::File(resolv_conf)),
        // The kubelet reports the free space of this link's target as the capacity for size-limited volumes.
        ("/run/coxswain-volumes".into(), MountEntry::Link(cluster.volumes())),
    ];
    let mut mounts = vec![
        (PathBuf::from(CNI_BIN), overlay(node, "cni", &plugins)?),
        // The node's daemons read their configuration and credentials from the cluster's directory.
        (cluster.dir.clone(), bind(&cluster.dir, MsFlags::empty())?),
        (cluster.dir.join("nodes"), tmpfs("755")),
        (node.dir.clone(), bind(&node.dir, MsFlags::empty())?),
        (cluster.volumes(), bind(cluster.dir.join("volumes"), MsFlags::MS_REC)?),
    ];
    for dir in STATE_DIRS {
        mounts.push((dir.path.into(), bind(node.dir.join(dir.on_host), MsFlags::MS_REC)?));
    }
    for daemon in DAEMONS_WITH_LOGS {
        let log = bind(cluster.log(&node.unit_name(daemon)), MsFlags::MS_RDONLY)?;
        mounts.push((format!("/var/log/{daemon}.log").into(), log));
    }
    let is_visible = |dir: &PathBuf| SYSTEM_DIRS.iter().any(|system| dir.starts_with(system)) || *dir == cluster.dir;
    for dir in program_dirs(node).into_iter().chain([cluster.bin.clone()]).filter(|dir| !is_visible(dir)) {
        mounts.push((dir.clone(), bind(dir, MsFlags::MS_RDONLY)?));
    }
    for path in cluster.legacy_host_paths.iter().filter(|path| path.exists()) {
        mounts.push((path.clone(), bind(path, MsFlags::MS_REC)?));
    }
    for mount in cluster.settings.mounts.iter().chain(&NodeSettings::of(&cluster.dir, &node.name)?.mounts) {
        let access = if mount.is_read_only { MsFlags::MS_RDONLY } else { MsFlags::empty() };
        mounts.push((mount.target.clone(), bind(&mount.source, MsFlags::MS_REC | access)?));
    }
    // Mount parent directories first, so that no mount hides another.
    mounts.sort_by(|(a, _), (b, _)| a.cmp(b));
    all.extend(mounts);
    Ok(all)
}

fn change_root(root: &Path) -> nix::Result<()> {
    remount("/".as_ref(), MsFlags::MS_PRIVATE | MsFlags::MS_REC)?;
    mount(Some(root), root, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    nix::unistd::pivot_root(root, &root.join(HOST.trim_start_matches('/')))?;
    nix::unistd::chdir("/")
}

fn remount(path: &Path, flags: MsFlags) -> nix::Result<()> {
    mount(None::<&str>, path, None::<&str>, flags, None::<&str>)
}

fn create_entry(path: &Path, entry: &MountEntry) -> anyhow::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    if matches!(entry, MountEntry::File(_) | MountEntry::Link(_)) {
        let _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
    }
    match entry {
        MountEntry::File(text) => fs::write(path, text)?,
        MountEntry::Link(target) => symlink(target, path)?,
        MountEntry::Dir(mode) => {
            fs::create_dir_all(path)?;
            fs::set_permissions(path, fs::Permissions::from_mode(*mode))?;
        }
        MountEntry::Filesystem(kind, options) => {
            fs::create_dir_all(path)?;
            mount(Some(*kind), path, Some(*kind), MsFlags::empty(), Some(options.as_str()))
                .with_context(|| format!("failed to mount a filesystem of type {kind}"))?;
        }
        MountEntry::Bind(source, flags) => create_bind(&Path::new(HOST).join(source.strip_prefix("/")?), path, *flags)?,
    }
    Ok(())
}

fn create_bind(source: &Path, target: &Path, flags: MsFlags) -> anyhow::Result<()> {
    if source.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        fs::write(target, "")?;
    }
    mount(Some(source), target, None::<&str>, MsFlags::MS_BIND | flags, None::<&str>)?;
    if !flags.contains(MsFlags::MS_RDONLY) {
        return Ok(());
    }
    let below = host_setup::system::mounts_below(&target.canonicalize()?)?;
    for point in below.iter().map(PathBuf::as_path).filter(|point| point.exists()).chain([target]) {
        // A remount clears the restrictions that it does not repeat. Their statvfs bits equal their mount flags.
        let current = MsFlags::from_bits_truncate(nix::sys::statvfs::statvfs(point)?.flags().bits());
        let kept = current & (MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC);
        remount(point, MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY | kept)?;
    }
    Ok(())
}
