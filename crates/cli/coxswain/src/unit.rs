//! Units: daemons that outlive the command that starts them. Each has a log file and a PID file.
//!
//! A unit with a PID file but no process has crashed. [`stop`] removes the file.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use host_setup::daemon_flags::Flags;
use nix::sys::signal::Signal;
use nix::unistd::setsid;

use crate::cluster::{Cluster, Node};
use crate::config::{NodeSettings, Protocol};
use crate::node_layout::READY_FILE;
use crate::process::{self, reap, signal, start_time};
use crate::{namespaces, node_cgroup, node_programs};

pub(crate) const SUPERVISOR: &str = "supervisor";
/// The interval at which commands check a condition that they wait for.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a daemon may take to start.
pub(crate) const START_DEADLINE: Duration = Duration::from_secs(120);
/// The number of log lines that are shown when a daemon fails.
const LOG_TAIL_LINES: usize = 15;

#[derive(Clone, Debug)]
pub enum Namespaces {
    Host,
    /// A named network namespace, with the host's filesystem.
    Network(String),
    /// New namespaces, in which the unit is the node's PID 1.
    NodeInit(Node),
    /// All namespaces of a running node.
    Node(Node),
}

/// The command line and environment of a daemon.
#[derive(Clone, Debug)]
pub struct Unit {
    /// Names the log and the PID file, for example `kube-apiserver` or `node-1.kubelet`.
    pub name: String,
    pub program: PathBuf,
    pub args: Vec<OsString>,
    pub env: Vec<(String, String)>,
    pub namespaces: Namespaces,
}

impl Unit {
    /// A unit on the host, without arguments.
    pub fn new(name: impl Into<String>, program: PathBuf) -> Self {
        Self { name: name.into(), program, args: Vec::new(), env: Vec::new(), namespaces: Namespaces::Host }
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<OsString>) -> Self {
        self.args.push(arg.into());
        self
    }

    /// Appends `--flag=value`.
    #[must_use]
    pub fn flag(self, flag: &str, value: impl AsRef<OsStr>) -> Self {
        let mut arg = OsString::from(format!("--{flag}="));
        arg.push(value);
        self.arg(arg)
    }

    #[must_use]
    pub(crate) fn flags(mut self, flags: Flags) -> Self {
        self.args.extend(flags.args());
        self
    }

    #[must_use]
    pub(crate) fn in_namespaces(self, namespaces: Namespaces) -> Self {
        Self { namespaces, ..self }
    }

    /// Starts the daemon unless it is running. Returns true if it was started.
    pub fn ensure_running(&self, cluster: &Cluster) -> anyhow::Result<bool> {
        if running(cluster, &self.name).is_some() {
            return Ok(false);
        }
        let pid = self.spawn(cluster).with_context(|| format!("failed to start {}", self.program.display()))?;
        let record = format!("{pid} {} {}", start_time(pid).unwrap_or_default(), boot_identity(cluster));
        // The PID file needs no fsync, because it is ignored after a reboot.
        let (file, draft) = (cluster.pid_file(&self.name), cluster.pid_file(&self.name).with_extension("new"));
        let written = fs::write(&draft, record).and_then(|()| fs::rename(&draft, &file));
        written
            .inspect_err(|_| signal(pid, Signal::SIGKILL))
            .with_context(|| format!("failed to write {}", file.display()))?;
        if matches!(self.namespaces, Namespaces::NodeInit(_)) {
            self.wait(cluster, START_DEADLINE, || is_rootfs_ready(pid))?;
        }
        if !node_cgroup::is_node_daemon(pid) {
            crate::cleanup::detach_from_session(cluster, pid);
        }
        Ok(true)
    }

    fn spawn(&self, cluster: &Cluster) -> anyhow::Result<i32> {
        ["log", "run"].iter().try_for_each(|dir| fs::create_dir_all(cluster.dir.join(dir)))?;
        let log = fs::File::options().create(true).append(true).mode(0o644).open(cluster.log(&self.name))?;
        let mut command = Command::new(&self.program);
        command.args(&self.args);
        if let Some(node) = self.name.strip_suffix(".kubelet") {
            command.args(NodeSettings::of(&cluster.dir, node)?.kubelet_args);
        }
        command.args(self.extra_args(cluster).into_iter().flatten());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).current_dir("/");
        // A backtrace would push an error message out of the last lines of the log. Panics still print theirs.
        command.env("RUST_LIB_BACKTRACE", "0").env_remove("NOTIFY_SOCKET").envs(self.env.iter().cloned());
        // SAFETY: the closure makes one async-signal-safe system call.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(|| Ok(setsid().map(drop)?));
        }
        let child = match &self.namespaces {
            Namespaces::Host => command.spawn()?,
            Namespaces::Network(netns) => namespaces::in_network(netns, || Ok(command.spawn()?))?,
            Namespaces::NodeInit(node) => {
                // After a crash, the node's v2 cgroup still delegates controllers, so init could not enter it.
                crate::cleanup::remove_cgroups(std::slice::from_ref(node))?;
                node_cgroup::delegate_controllers()?;
                namespaces::spawn_init(&node.netns, &mut command)?
            }
            Namespaces::Node(node) => {
                node_programs::set_environment(node, &mut command);
                return namespaces::daemonize_inside(init_pid(cluster, node)?, command);
            }
        };
        Ok(child.id().try_into()?)
    }

    fn extra_args<'a>(&self, cluster: &'a Cluster) -> Option<&'a Vec<String>> {
        cluster.settings.extra_args.get(Path::file_name(&self.program)?.to_str()?)
    }

    /// Waits until `ready` returns true. Fails as soon as the daemon exits, or after the deadline.
    pub fn wait(&self, cluster: &Cluster, deadline: Duration, ready: impl Fn() -> bool) -> anyhow::Result<()> {
        let started = Instant::now();
        loop {
            crate::interrupt::fail_if_interrupted()?;
            // Another process may answer in place of a daemon that exited, so check before and after.
            let answers = running(cluster, &self.name).is_some() && ready();
            ensure!(running(cluster, &self.name).is_some(), "{} exited", self.name);
            if answers {
                return Ok(());
            }
            ensure!(started.elapsed() <= deadline, "{} was not ready within {} s", self.name, deadline.as_secs());
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Identifies the boot and the directory, so that PID files are ignored after a reboot and in a copy of the cluster.
fn boot_identity(cluster: &Cluster) -> String {
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    format!("{}:{}", boot.trim(), cluster.dir.join("run").metadata().map_or(0, |dir| dir.ino()))
}

/// The PID of a unit, if the process that was recorded for it is still running.
pub fn running(cluster: &Cluster, unit: &str) -> Option<i32> {
    let record = fs::read_to_string(cluster.pid_file(unit)).ok()?;
    let mut fields = record.split_whitespace();
    let (pid, start): (i32, &str) = (fields.next()?.parse().ok()?, fields.next()?);
    reap(pid);
    // PID files of format version 1 do not record the boot.
    let is_current = fields.next().is_none_or(|recorded| recorded == boot_identity(cluster));
    (is_current && start_time(pid).as_deref() == Some(start)).then_some(pid)
}

/// The host PID of a node's init process. Fails if the node is stopped.
pub(crate) fn init_pid(cluster: &Cluster, node: &Node) -> anyhow::Result<i32> {
    let pid = running(cluster, &node.unit_name("init")).filter(|pid| is_rootfs_ready(*pid));
    pid.with_context(|| format!("{} is not running; start it with `{}`", node.name, cluster.command_hint("up")))
}

/// Whether an init process has finished assembling its root.
fn is_rootfs_ready(pid: i32) -> bool {
    Path::new(&format!("/proc/{pid}/root{READY_FILE}")).exists()
}

pub(crate) fn any_running(cluster: &Cluster) -> bool {
    units_with_pid_file(cluster).iter().any(|unit| running(cluster, unit).is_some())
}

/// The units that exited without being stopped.
pub(crate) fn crashed_units(cluster: &Cluster) -> Vec<String> {
    units_with_pid_file(cluster).into_iter().filter(|unit| running(cluster, unit).is_none()).collect()
}

/// Whether a unit, and not another process on the host, listens on a TCP port.
pub fn listens(cluster: &Cluster, unit: &str, port: u16) -> bool {
    listeners(cluster, unit, Protocol::Tcp, port).next().is_some()
}

/// The lines of the kernel's socket tables with which a unit listens on a port.
pub(crate) fn listeners(cluster: &Cluster, unit: &str, protocol: Protocol, port: u16) -> impl Iterator<Item = String> {
    // Listeners come first. A read past them scans the table of all connections, which takes milliseconds.
    const LINE_BYTES: usize = 150;
    // The kernel's codes for a listening and for an unconnected socket.
    let listening = if protocol == Protocol::Tcp { "0A" } else { "07" };
    let pid = running(cluster, unit);
    let own = pid.map(process::socket_inodes).unwrap_or_default();
    let suffix = format!(":{port:04X}");
    let tables = ["", "6"].map(|family| fs::File::open(format!("/proc/{}/net/{protocol}{family}", pid?)).ok());
    let is_listener = move |line: &String| {
        matches!(Vec::from_iter(line.split_whitespace()).as_slice(), [_, local, _, state, _, _, _, _, _, inode, ..]
            if *state == listening && local.ends_with(&suffix) && own.contains(*inode))
    };
    let lines = |table| BufReader::with_capacity(LINE_BYTES, table).lines().map_while(Result::ok);
    tables.into_iter().flatten().flat_map(lines).filter(is_listener)
}

/// Sends SIGTERM to the units, and SIGKILL to those that still run after the deadline.
pub fn stop(cluster: &Cluster, units: &[String], deadline: Duration) {
    let alive = || -> Vec<(&String, i32)> { units.iter().filter_map(|u| Some((u, running(cluster, u)?))).collect() };
    for (_, pid) in alive() {
        signal(pid, Signal::SIGTERM);
    }
    let started = Instant::now();
    while !alive().is_empty() && started.elapsed() < deadline {
        std::thread::sleep(POLL_INTERVAL);
    }
    for (_, pid) in alive() {
        signal(pid, Signal::SIGKILL);
    }
    while !alive().is_empty() {
        std::thread::sleep(POLL_INTERVAL);
    }
    for unit in units {
        let _ = fs::remove_file(cluster.pid_file(unit));
    }
}

/// The units that have a pid file, alive or not.
pub fn units_with_pid_file(cluster: &Cluster) -> Vec<String> {
    let Ok(entries) = fs::read_dir(cluster.dir.join("run")) else { return Vec::new() };
    let name = |entry: fs::DirEntry| entry.file_name().to_string_lossy().strip_suffix(".pid").map(ToOwned::to_owned);
    let mut units: Vec<String> = entries.flatten().filter_map(name).collect();
    units.sort();
    units
}

pub fn log_tail(cluster: &Cluster, unit: &str) -> String {
    let text = fs::read_to_string(cluster.log(unit)).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
}
