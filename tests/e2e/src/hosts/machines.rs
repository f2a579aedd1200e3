//! The hosts, which `tests/hosts/host` runs. This process moves into its own network and mount namespaces, so that
//! their bridge is removed when it exits.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, unshare};
use parking_lot::Mutex;

use super::emulator;
use crate::cluster::{Background, Cluster, PATIENCE, eventually};

pub const NAMES: [&str; 5] = ["cp-1", "cp-2", "cp-3", "node-1", "node-2"];
pub const GATEWAY: &str = "172.31.0.1";

/// What IPv6 addresses begin with.
const PREFIX: &str = "fd00:31::";

pub struct Hosts {
    /// The `power-on` process of each host that is on.
    running: Mutex<BTreeMap<&'static str, Child>>,
    emulated: Mutex<BTreeMap<&'static str, Background>>,
    _registry: Background,
    /// For the cases that need kubectl and nothing else.
    pub cluster: Cluster,
    // Not /tmp, which is memory on many machines.
    dir: tempfile::TempDir,
}

/// Runs the command to its end, and returns what it has printed.
fn output(command: &mut Command, description: &str) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output().with_context(|| format!("cannot run {description}"))?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{description}: {}\n{text}", output.status);
    Ok(text)
}

/// A script must succeed in every line; returns what it has printed.
fn shell(mut command: Command, script: &str) -> anyhow::Result<String> {
    output(command.args(["-euo", "pipefail", "-c", &format!("exec 2>&1\n{script}")]), script)
}

pub fn outside(script: &str) -> anyhow::Result<String> {
    shell(Command::new("bash"), script)
}

fn machine_dir() -> anyhow::Result<PathBuf> {
    std::env::var_os("COXSWAIN_MACHINE").map(PathBuf::from).context("run hack/test machine")
}

fn host_command(cluster: &Cluster, dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(cluster.root().join("tests/hosts/host"));
    command.arg(dir).args(args);
    command
}

/// The host's usual address, which [`Hosts::boot_at`] does not change.
pub fn address(host: &str) -> String {
    format!("172.31.0.{}", 11 + NAMES.iter().position(|name| *name == host).expect("one of the hosts"))
}

pub fn address6(host: &str) -> String {
    format!("{PREFIX}{}", &address(host)[9..])
}

impl Hosts {
    pub fn new() -> anyhow::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("cannot make namespaces")?;
        let (cluster, dir) =
            (Cluster::empty()?, tempfile::Builder::new().prefix("coxswain-hosts.").tempdir_in("/var/tmp")?);
        let (shared, xtask) = (dir.path().join("shared"), cluster.bin().join("xtask"));
        let plugins = host_setup::cni::find_plugin_dir().context("the CNI plugins are not installed")?;
        let init = ["init", &plugins.to_string_lossy(), "--ipv6", "--mirror", &format!("http://{GATEWAY}:5000")];
        output(&mut host_command(&cluster, dir.path(), &init), "host init")?;
        outside(&format!("{xtask:?} images --dir {shared:?}/images"))?;
        let mut registry = Command::new("setpriv");
        registry.args(["--pdeathsig", "KILL"]).arg(xtask);
        registry.args(["registry", "--listen", &format!("{GATEWAY}:5000"), "--dir"]).arg(shared.join("images/oci"));
        Ok(Self {
            running: Mutex::default(),
            emulated: Mutex::default(),
            _registry: Background::start(registry)?,
            cluster,
            dir,
        })
    }

    fn command(&self, args: &[&str]) -> Command {
        host_command(&self.cluster, self.dir.path(), args)
    }

    fn call(&self, args: &[&str]) -> anyhow::Result<()> {
        output(&mut self.command(args), &format!("host {}", args.join(" "))).map(drop)
    }

    /// Hosts have it as `/mnt/shared`.
    pub fn shared(&self) -> PathBuf {
        self.dir.path().join("shared")
    }

    /// Of the programs that are built.
    pub fn package(&self, version: &str) -> anyhow::Result<()> {
        outside(&format!(
            "BUILT=1 {:?}/hack/package --format deb --version {version} --out {:?}",
            self.cluster.root(),
            self.shared()
        ))
        .map(drop)
    }

    pub fn install(&self, host: &str, version: &str) -> anyhow::Result<()> {
        self.sh(host, &format!("dpkg --install /mnt/shared/coxswain_{version}_*.deb")).map(drop)
    }

    /// Call this from the main thread: a host is killed when the thread that started it exits.
    pub fn boot(&self, host: &'static str) -> anyhow::Result<()> {
        self.power_on(host, &address(host))
    }

    /// Like [`Self::boot`], but at 172.31.0.`last_byte` until the host is powered off.
    pub fn boot_at(&self, host: &'static str, last_byte: u8) -> anyhow::Result<()> {
        self.power_on(host, &format!("172.31.0.{last_byte}"))
    }

    /// Like [`Self::boot`] for a new host, which has the files in `root` instead of this machine's until it is wiped.
    pub fn boot_from(&self, host: &'static str, root: &str) -> anyhow::Result<()> {
        self.call(&["root", host, root])?;
        self.boot(host)
    }

    fn power_on(&self, host: &'static str, address: &str) -> anyhow::Result<()> {
        ensure!(!self.running.lock().contains_key(host), "{host} is already on");
        let child = self.command(&["power-on", host, address]).stdin(Stdio::null()).spawn()?;
        let pid = child.id().to_string();
        self.running.lock().insert(host, child);
        self.call(&["wait", host, &pid])
    }

    /// The machine whose disk is in `COXSWAIN_MACHINE`. One that runs loses its power first.
    pub fn boot_emulated(&self) -> anyhow::Result<()> {
        self.boot_machines(&[emulator::NAME], "")
    }

    /// Like [`Self::boot_emulated`], for one or both machines.
    pub fn boot_machines(&self, hosts: &[&'static str], kernel_arguments: &str) -> anyhow::Result<()> {
        for host in hosts {
            self.emulated.lock().remove(host);
            let tap = emulator::tap(host);
            outside(&format!("ip link show {tap} || ip tuntap add {tap} mode tap; ip link set {tap} master hosts up"))?;
            self.emulated.lock().insert(host, emulator::start(&machine_dir()?, host, kernel_arguments)?);
        }
        let is_up = |host: &&str| emulator::sh(host, "systemctl is-active containerd").map(drop);
        eventually(10 * PATIENCE, || hosts.iter().try_for_each(is_up))
    }

    /// Powers off both machines, and discards the changes to their disks.
    pub fn clear_machines(&self) -> anyhow::Result<()> {
        self.emulated.lock().clear();
        [emulator::NAME, emulator::SECOND].into_iter().try_for_each(|host| emulator::wipe(&machine_dir()?, host))
    }

    /// As if none had ever been on.
    pub fn clear(&self) -> anyhow::Result<()> {
        self.running().into_iter().try_for_each(|host| self.power_off(host))?;
        NAMES.into_iter().filter(|host| self.dir.path().join(host).exists()).try_for_each(|host| self.wipe(host))
    }

    /// With the package, and nothing of a cluster.
    pub fn provision(&self, host: &'static str) -> anyhow::Result<()> {
        self.boot(host)?;
        self.install(host, "1")
    }

    /// Cuts the host's link before killing it, so other hosts do not see its connections close.
    pub fn power_off(&self, host: &str) -> anyhow::Result<()> {
        let Some(mut child) = self.running.lock().remove(host) else { return Ok(()) };
        self.call(&["power-off", host])?;
        child.wait()?;
        Ok(())
    }

    /// Whether a host that is on has powered itself off, or has asked for a reboot.
    pub fn has_shut_down(&self, host: &str) -> bool {
        self.running.lock().get_mut(host).is_some_and(|child| matches!(child.try_wait(), Ok(Some(_))))
    }

    /// Deletes the files of a host that is off.
    pub fn wipe(&self, host: &str) -> anyhow::Result<()> {
        self.call(&["wipe", host])
    }

    pub fn running(&self) -> Vec<&'static str> {
        self.running.lock().keys().copied().collect()
    }

    pub fn sh(&self, host: &str, script: &str) -> anyhow::Result<String> {
        if self.emulated.lock().contains_key(host) {
            return emulator::sh(host, script).with_context(|| format!("on the machine {host}"));
        }
        let mut command = self.command(&["run", host, "timeout", "400", "bash"]);
        command.env("KUBECONFIG", "/etc/kubernetes/admin.conf");
        shell(command, script).with_context(|| format!("on {host}"))
    }

    /// Must fail; returns its complaint.
    pub fn refused(&self, host: &str, line: &str) -> anyhow::Result<String> {
        self.sh(host, &format!("! {line}"))
    }

    pub fn awaits(&self, host: &str, script: &str) -> anyhow::Result<String> {
        eventually(2 * PATIENCE, || self.sh(host, script))
    }

    /// As it is renewed there.
    pub fn kubeconfig(&self, host: &str) -> PathBuf {
        self.dir.path().join(host).join("upper/etc/kubernetes/admin.conf")
    }

    /// Cases of the tour, through the API server of that host.
    pub fn tour(&self, host: &str, names: &[&str]) -> anyhow::Result<()> {
        fs::write(self.cluster.dir().join("admin.conf"), self.sh(host, "cat $KUBECONFIG")?)?;
        names.iter().try_for_each(|name| {
            let case =
                crate::cases::ALL.iter().find(|case| case.name.contains(name)).context("there is no such case")?;
            (case.run)(&self.cluster).with_context(|| format!("{}\n{}", self.cluster.state(), case.name))
        })
    }

    pub fn keep_journals(&self) -> PathBuf {
        let kept = std::env::temp_dir().join("coxswain-hosts-logs");
        let _ = fs::remove_dir_all(&kept);
        let _ = fs::create_dir_all(&kept);
        let _ = self.call(&["journals", &format!("{}/", kept.display())]);
        for host in self.emulated.lock().keys() {
            let journal = emulator::sh(host, "journalctl --no-pager").unwrap_or_else(|error| format!("{error:#}"));
            let _ = fs::write(kept.join(format!("{host}.log")), journal);
        }
        kept
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        match self.call(&["remove"]) {
            Ok(()) => self.running.get_mut().values_mut().for_each(|child| drop(child.wait())),
            Err(error) => println!("the hosts could not be removed: {error:#}"),
        }
    }
}
