//! Reboots this host, and tells afterwards that it has.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use host_setup::files::{self, PRIVATE};
use host_setup::system::systemctl;

/// A boot empties `/run`. Unlike the kernel's boot ID, that also holds for a host that is a container.
const BOOT_MARKER: &str = "/run/coxswain-fleet-reboot";
/// The files with which Debian, Ubuntu and SUSE ask for a reboot.
const REQUESTS: [&str; 2] = ["/run/reboot-required", "/run/reboot-needed"];

/// Whether the operating system asks for a reboot.
pub fn is_required() -> anyhow::Result<bool> {
    if REQUESTS.iter().any(|path| Path::new(path).exists()) {
        return Ok(true);
    }
    if !Path::new("/usr/bin/dnf").exists() {
        return Ok(false);
    }
    let mut dnf = Command::new("dnf");
    let output = dnf.args(["needs-restarting", "--reboothint"]).env("LC_ALL", "C").stdin(Stdio::null()).output();
    let output = output.context("cannot run dnf")?;
    // dnf also exits with 1 if it fails.
    match (output.status.success(), String::from_utf8_lossy(&output.stdout).contains("Reboot is required")) {
        (false, false) => bail!("dnf needs-restarting failed: {}", String::from_utf8_lossy(&output.stderr).trim()),
        (_, is_required) => Ok(is_required),
    }
}

pub fn mark_this_boot() -> anyhow::Result<()> {
    files::write(BOOT_MARKER.as_ref(), "", PRIVATE)
}

/// Returns at once if the host has booted since [`mark_this_boot`]. Otherwise the shutdown ends this process.
pub fn once(timeout: Duration) -> anyhow::Result<()> {
    if !Path::new(BOOT_MARKER).exists() {
        return Ok(());
    }
    // The request fails if another shutdown is in progress, which must not be reported as this host's failure.
    let requested = systemctl("reboot", &[]);
    std::thread::sleep(timeout);
    requested.context("cannot reboot")?;
    bail!("the host did not shut down within {} s", timeout.as_secs())
}
