//! Runs code and starts processes in a node's Linux namespaces.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command};

use anyhow::Context as _;
use nix::libc;
use nix::sched::{CloneFlags, setns, unshare};

/// The directory in which iproute2 keeps named network namespaces.
pub(crate) const NETNS_DIR: &str = "/run/netns";

/// Runs `work` on a new thread, so that the caller's namespaces stay as they are.
fn run_on_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Runs `work` in a named network namespace. Sockets and processes that it creates stay in that namespace.
pub(crate) fn in_network<T: Send>(name: &str, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    let failed = || format!("failed to enter network namespace {name}");
    let namespace = File::open(Path::new(NETNS_DIR).join(name)).with_context(failed)?;
    run_on_new_thread(|| setns(namespace, CloneFlags::CLONE_NEWNET).with_context(failed).and_then(|()| work()))
}

/// Starts a command as PID 1 of a new PID namespace, in a named network namespace.
pub(crate) fn spawn_init(netns: &str, command: &mut Command) -> anyhow::Result<Child> {
    in_network(netns, || {
        unshare(CloneFlags::CLONE_NEWPID).context("failed to create a PID namespace")?;
        Ok(command.spawn()?)
    })
}

/// Starts a command as a child of this process, in the namespaces and cgroups of the process `init`.
#[allow(unsafe_code)]
pub fn spawn_inside(init: i32, command: &mut Command) -> anyhow::Result<Child> {
    let open =
        |kind: &str| File::open(format!("/proc/{init}/ns/{kind}")).context("failed to open the node's namespaces");
    let (pid, others) = (open("pid")?, [open("net")?, open("uts")?, open("ipc")?, open("cgroup")?, open("mnt")?]);
    let cgroups = crate::node_cgroup::open_procs_files(init)?;
    // SAFETY: the closure only makes system calls, and does not allocate.
    unsafe {
        command.pre_exec(move || {
            cgroups.iter().try_for_each(|file| nix::unistd::write(file, b"0").map(drop))?;
            Ok(others.iter().try_for_each(|other| setns(other, CloneFlags::empty()))?)
        });
    }
    run_on_new_thread(|| {
        setns(pid, CloneFlags::CLONE_NEWPID).context("failed to enter the node's PID namespace")?;
        Ok(command.spawn()?)
    })
}

/// Starts a daemon as a child of `init`, and returns its PID as the host sees it.
///
/// A PID namespace cannot end until all of its processes are reaped, so their parent must not be on the host.
#[allow(unsafe_code)]
pub(crate) fn daemonize_inside(init: i32, mut command: Command) -> anyhow::Result<i32> {
    let (mut reader, writer) = std::io::pipe()?;
    // SAFETY: the closure runs in a single-threaded child, only makes system calls, and does not allocate. readlink
    // writes at most the length of the buffer.
    unsafe {
        command.pre_exec(move || {
            if nix::unistd::fork()?.is_parent() {
                libc::_exit(0);
            }
            // This is still the host's /proc, because the mount namespace is entered afterwards.
            let mut pid = [0_u8; 16];
            let length = libc::readlink(c"/proc/self".as_ptr(), pid.as_mut_ptr().cast(), pid.len());
            nix::unistd::write(&writer, &pid[..nix::errno::Errno::result(length)?.unsigned_abs()])?;
            Ok(())
        });
    }
    spawn_inside(init, &mut command)?.wait()?;
    drop(command);
    let mut pid = String::new();
    reader.read_to_string(&mut pid)?;
    pid.parse().context("the daemon did not report its PID")
}
