//! The host's files, which `kubeadm reset` deletes, and its two units.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::Context as _;
use host_setup::files::{self, PRIVATE};
use host_setup::kernel::{self, Feature};
use host_setup::system::systemctl;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::order::{PackageFormat, Signed, TrustAnchor};
use crate::report::{Applied, Installation, ORDER_VERSION, Phase};

pub(crate) const AGENT_UNIT: &str = "kube-fleet";
pub(crate) const STEP_UNIT: &str = "kube-fleet-step";
/// The systemd units of the agent and of the step that it starts.
pub const UNITS: [&str; 2] = [AGENT_UNIT, STEP_UNIT];

pub const RELEASES: &str = "/opt/coxswain";
pub const DIR: &str = "/opt/coxswain/fleet";
/// Holds the trusted key. Neither the agent nor `kube-certs`, which both act on data from the API, can write here.
const TRUST_FILE: &str = "/opt/coxswain/fleet/trust.json";
const STATE_FILE: &str = "/opt/coxswain/fleet/agent/state.json";
/// The directory of downloaded packages, which are named by their SHA-256.
pub(crate) const PACKAGES: &str = "/opt/coxswain/fleet/agent/packages";

static LACKS_WIREGUARD: LazyLock<bool> =
    LazyLock::new(|| kernel::problems(&[Feature::Wireguard]).iter().any(|problem| problem.contains("wireguard")));

fn read<T: DeserializeOwned>(path: &str) -> anyhow::Result<T> {
    let text = files::read(path.as_ref())?
        .context("this host has not opted in: run `kubeadm fleet init` or `kubeadm fleet enable`")?;
    serde_json::from_str(&text).with_context(|| format!("{path} is corrupt: run `kubeadm fleet enable` again"))
}

/// The settings that root saved when the host opted in.
#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TrustConfig {
    pub pin: TrustAnchor,
    /// The directory of the installed package's programs.
    pub package_dir: PathBuf,
}

impl TrustConfig {
    pub fn read() -> anyhow::Result<Self> {
        read(TRUST_FILE)
    }

    pub fn write(&self) -> anyhow::Result<()> {
        files::write(TRUST_FILE.as_ref(), &format!("{:#}\n", json!(self)), PRIVATE)
    }

    pub(crate) fn installation(&self, state: &State) -> Installation {
        let format = if self.package_dir.join("SHA256SUMS").exists() {
            PackageFormat::Tarball
        } else if Path::new("/var/lib/dpkg/info/coxswain.list").exists() {
            PackageFormat::Deb
        } else {
            PackageFormat::Rpm
        };
        let (release, previous) = (linked_release("current").unwrap_or_default(), linked_release("previous"));
        let is_interrupted = self::linked_release("left").is_some_and(|left| left != release);
        let is_last =
            |applied: &Applied| previous.as_ref() == Some(&applied.from) && (release == applied.to || is_interrupted);
        Installation {
            format,
            architecture: daemon::architecture().to_owned(),
            package_version: files::text(self.package_dir.join("version")).unwrap_or_default().trim().to_owned(),
            last_change: state.last_change.clone().filter(is_last),
            release,
            is_interrupted,
            order_version: ORDER_VERSION,
            lacks_wireguard: *LACKS_WIREGUARD,
            kubernetes: version_move::host_state(),
        }
    }
}

/// Returns the name of the release behind one of kubeadm's links.
pub fn linked_release(link: &str) -> Option<String> {
    Some(std::fs::read_link(Path::new(RELEASES).join(link)).ok()?.to_str()?.to_owned())
}

/// The host's progress. The step writes it while its unit is active, and the agent at all other times.
#[derive(Clone, Default, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct State {
    /// The host's random ID. It is lost together with `sequence`, so earlier orders can never be replayed to this host.
    pub id: String,
    /// The highest sequence number that the host has seen, and that order.
    pub sequence: u64,
    pub order: Option<Signed>,
    pub phase: Phase,
    pub message: String,
    /// How often the step has started, and the release that was active before the first time.
    pub attempts: u32,
    pub release_before: String,
    /// Whether the step cordoned the Node, and so must uncordon it.
    pub has_cordoned: bool,
    /// Whether the step has asked systemd to reboot.
    pub is_rebooting: bool,
    /// The ID of the last change that was ordered, and the last change that took effect on this host.
    pub ordered_change: Option<String>,
    pub last_change: Option<Applied>,
}

impl State {
    pub fn read() -> anyhow::Result<Self> {
        read(STATE_FILE)
    }

    /// Sets the phase and the message, and saves the whole state.
    pub fn set_phase(&mut self, phase: Phase, message: &str) -> anyhow::Result<()> {
        (self.phase, self.message) = (phase, message.to_owned());
        files::write_if_changed(STATE_FILE.as_ref(), &format!("{:#}\n", json!(self)), PRIVATE).map(drop)
    }
}

pub(crate) fn is_step_active() -> anyhow::Result<bool> {
    Ok(!matches!(systemctl("show --value --property=ActiveState", &[STEP_UNIT])?.trim(), "inactive" | "failed"))
}
