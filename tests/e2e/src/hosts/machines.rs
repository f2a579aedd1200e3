//! The hosts. This process moves into a network and a mount table of its own, so that their bridge goes with it.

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
const GATEWAY: &str = "172.31.0.1";

/// What IPv6 addresses begin with.
const PREFIX: &str = "fd00:31::";

const CONTAINERD: &str = r#"version = 2
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "coxswain.test/pause:3.10"
  restrict_oom_score_adj = true
  cni = { bin_dir = "/usr/lib/cni", conf_dir = "/etc/cni/net.d" }
  registry = { config_path = "/mnt/shared/certs.d" }
"#;

pub struct Hosts {
    /// With the first process of each.
    running: Mutex<BTreeMap<&'static str, (Child, String)>>,
    emulated: Mutex<Option<Background>>,
    _registry: Background,
    /// For the cases that need kubectl and nothing else.
    pub cluster: Cluster,
    // Not /tmp, which is memory on many machines.
    dir: tempfile::TempDir,
}

/// A script must succeed in every line; returns what it has printed.
fn shell(mut command: Command, script: &str) -> anyhow::Result<String> {
    let output =
        command.args(["-euo", "pipefail", "-c", &format!("exec 2>&1\n{script}")]).stdin(Stdio::null()).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{script}: {}\n{text}", output.status);
    Ok(text)
}

fn outside(script: &str) -> anyhow::Result<String> {
    shell(Command::new("bash"), script)
}

pub fn address(host: &str) -> String {
    format!("172.31.0.{}", 11 + NAMES.iter().position(|name| *name == host).expect("one of the hosts"))
}

pub fn address6(host: &str) -> String {
    format!("{PREFIX}{}", &address(host)[9..])
}

fn cgroup(host: &str) -> String {
    format!("coxswain-{}-{host}", std::process::id())
}

impl Hosts {
    pub fn new() -> anyhow::Result<Self> {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).context("cannot make namespaces")?;
        let (cluster, dir) =
            (Cluster::empty()?, tempfile::Builder::new().prefix("coxswain-hosts.").tempdir_in("/var/tmp")?);
        let (shared, xtask) = (dir.path().join("shared"), cluster.bin().join("xtask"));
        fs::create_dir_all(shared.join("certs.d/_default"))?;
        let plugins = kubeadm::cni::find().context("the CNI plugins are not installed")?;
        fs::write(shared.join("containerd.toml"), CONTAINERD.replace("/usr/lib/cni", &plugins.to_string_lossy()))?;
        fs::write(shared.join("certs.d/_default/hosts.toml"), format!("[host.\"http://{GATEWAY}:5000\"]\n"))?;
        outside(&format!(
            "mount --make-rprivate /; mkdir -p /run/netns; mount -t tmpfs netns /run/netns
            ip link set lo up; ip link add hosts up type bridge forward_delay 0; ip address add {GATEWAY}/24 dev hosts
            {xtask:?} images --dir {shared:?}/images"
        ))?;
        let mut registry = Command::new(xtask);
        registry.args(["registry", "--listen", &format!("{GATEWAY}:5000"), "--dir"]).arg(shared.join("images/oci"));
        Ok(Self {
            running: Mutex::default(),
            emulated: Mutex::default(),
            _registry: Background::start(registry)?,
            cluster,
            dir,
        })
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

    pub fn boot(&self, host: &'static str) -> anyhow::Result<()> {
        outside(&format!(
            "ip netns add {host}; ip link add {host} master hosts up type veth peer name eth0 netns {host}
            ip -n {host} link set lo up; ip -n {host} link set eth0 address 02:00:00:00:00:{} up; ip -n {host} address add {}/24 dev eth0
            ip -n {host} route add default via {GATEWAY}
            ip -n {host} address add {}/64 dev eth0 nodad; ip -n {host} route add default via {PREFIX}1",
            &address(host)[9..],
            address(host),
            address6(host)
        ))?;
        let script = self.cluster.root().join("tests/e2e/src/hosts/boot.sh");
        let child = Command::new("bash")
            .arg(script)
            .arg(self.dir.path())
            .args([host, &cgroup(host), host])
            .stdin(Stdio::null())
            .spawn()?;
        let pid = child.id();
        self.running.lock().insert(host, (child, String::new()));
        eventually(PATIENCE, || {
            let first = outside(&format!("pgrep --parent {pid} --exact systemd"))?;
            self.running.lock().entry(host).and_modify(|(_, pid)| first.trim().clone_into(pid));
            self.sh(host, "systemctl is-active containerd").map(drop)
        })
    }

    /// The machine whose disk is in `COXSWAIN_MACHINE`. One that runs loses its power first.
    pub fn boot_emulated(&self) -> anyhow::Result<()> {
        let dir = std::env::var_os("COXSWAIN_MACHINE").context("run hack/test machine")?;
        if self.emulated.lock().take().is_none() {
            outside(&format!("ip tuntap add {0} mode tap; ip link set {0} master hosts up", emulator::TAP))?;
        }
        *self.emulated.lock() = Some(emulator::start(dir.as_ref())?);
        eventually(5 * PATIENCE, || emulator::sh("systemctl is-active containerd").map(drop))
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

    /// Nobody hears of it: its link is cut before its processes end.
    pub fn power_off(&self, host: &str) -> anyhow::Result<()> {
        let Some((mut child, first)) = self.running.lock().remove(host) else { return Ok(()) };
        outside(&format!("ip link delete {host}; ip netns delete {host}"))?;
        if outside(&format!("kill -9 {first}")).is_err() {
            child.kill()?;
        }
        child.wait()?;
        let cgroups =
            format!("find /sys/fs/cgroup -depth -type d '(' -name {0} -o -path '*/{0}/*' ')' -delete", cgroup(host));
        eventually(PATIENCE, || outside(&cgroups).map(drop))
    }

    pub fn wipe(&self, host: &str) -> anyhow::Result<()> {
        Ok(fs::remove_dir_all(self.dir.path().join(host))?)
    }

    pub fn running(&self) -> Vec<&'static str> {
        self.running.lock().keys().copied().collect()
    }

    pub fn sh(&self, host: &str, script: &str) -> anyhow::Result<String> {
        if host == emulator::NAME && self.emulated.lock().is_some() {
            return emulator::sh(script).context("on the machine");
        }
        let first = self.running.lock().get(host).with_context(|| format!("{host} is off"))?.1.clone();
        let mut command = Command::new("nsenter");
        command
            .args(["--all", "--target", &first, "timeout", "400", "bash"])
            .env("KUBECONFIG", "/etc/kubernetes/admin.conf");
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
        let keep = |dir: &Path, host| anyhow::Ok(fs::write(dir.join(host), self.sh(host, "journalctl --no-pager")?)?);
        if fs::create_dir_all(&kept).is_ok() {
            NAMES.into_iter().for_each(|host| drop(keep(&kept, host)));
        }
        kept
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for host in self.running() {
            if let Err(error) = self.power_off(host) {
                println!("{host} could not be taken down: {error:#}");
            }
        }
    }
}
