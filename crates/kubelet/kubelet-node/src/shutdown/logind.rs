//! The D-Bus client of systemd-logind.
//! https://systemd.io/INHIBITOR_LOCKS/

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use zbus::proxy::CacheProperties;

/// The file that upstream's kubelet writes.
const DROP_IN: &str = "/etc/systemd/logind.conf.d/99-kubelet.conf";
const CALL_TIMEOUT: Duration = Duration::from_secs(25);
/// logind reloads asynchronously, so the new delay is polled for.
const RELOAD_POLLS: u32 = 15;
const RELOAD_INTERVAL: Duration = Duration::from_millis(200);

#[zbus::proxy(
    interface = "org.freedesktop.login1.Manager",
    default_service = "org.freedesktop.login1",
    default_path = "/org/freedesktop/login1"
)]
pub trait Logind {
    fn inhibit(&self, what: &str, who: &str, why: &str, mode: &str) -> zbus::Result<zbus::OwnedFd>;

    #[zbus(property, name = "InhibitDelayMaxUSec")]
    fn inhibit_delay_max_usec(&self) -> zbus::Result<u64>;

    #[zbus(property)]
    fn preparing_for_shutdown(&self) -> zbus::Result<bool>;

    #[zbus(signal)]
    fn prepare_for_shutdown(&self, start: bool) -> zbus::Result<()>;
}

#[zbus::proxy(
    interface = "org.freedesktop.systemd1.Manager",
    default_service = "org.freedesktop.systemd1",
    default_path = "/org/freedesktop/systemd1"
)]
trait Systemd {
    fn kill_unit(&self, name: &str, whom: &str, signal: i32) -> zbus::Result<()>;
}

pub async fn connect() -> anyhow::Result<LogindProxy<'static>> {
    let connecting = Box::pin(zbus::connection::Builder::system().method_timeout(CALL_TIMEOUT).build());
    let failed = "failed to connect to the system D-Bus";
    let bus = tokio::time::timeout(CALL_TIMEOUT, connecting).await.context(failed)?.context(failed)?;
    // logind does not announce changes of these properties.
    Ok(LogindProxy::builder(&bus).cache_properties(CacheProperties::No).build().await?)
}

/// Delays shutdown until the returned descriptor is closed.
pub async fn take_inhibitor_lock(logind: &LogindProxy<'_>) -> anyhow::Result<zbus::OwnedFd> {
    let lock = logind.inhibit("shutdown", "kubelet", "Kubelet needs time to handle node shutdown", "delay").await;
    let lock = lock.context("failed to take an inhibitor lock from logind")?;
    // A mount helper that inherited the lock would hold up the shutdown.
    nix::fcntl::fcntl(&lock, nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC))?;
    Ok(lock)
}

/// Returns how long logind waits for an inhibitor lock.
pub async fn delay_seconds(logind: &LogindProxy<'_>) -> anyhow::Result<u64> {
    let micros = logind.inhibit_delay_max_usec().await.context("failed to get InhibitDelayMaxUSec from logind")?;
    Ok(Duration::from_micros(micros).as_secs())
}

/// Some SELinux policies give a daemon's new file in `/etc` a label that logind may not read.
async fn restore_selinux_label() {
    if Path::new("/sys/fs/selinux/enforce").exists() {
        let output = tokio::process::Command::new("restorecon").arg(DROP_IN).output().await;
        tracing::debug!(?output, file = DROP_IN, "ran restorecon");
    }
}

/// Raises `InhibitDelayMaxSec` if it is less than `seconds`.
pub async fn raise_inhibit_delay(logind: &LogindProxy<'_>, seconds: u64) -> anyhow::Result<()> {
    if delay_seconds(logind).await? >= seconds {
        return Ok(());
    }
    let text = format!("# Written by the kubelet for graceful node shutdown.\n[Login]\nInhibitDelayMaxSec={seconds}\n");
    let created = Path::new(DROP_IN).parent().map_or(Ok(()), std::fs::create_dir_all);
    created.and_then(|()| std::fs::write(DROP_IN, text)).with_context(|| format!("failed to write {DROP_IN}"))?;
    restore_selinux_label().await;
    let systemd = SystemdProxy::new(logind.inner().connection()).await?;
    systemd.kill_unit("systemd-logind.service", "all", nix::libc::SIGHUP).await.context("failed to reload logind")?;
    for _ in 0..RELOAD_POLLS {
        if delay_seconds(logind).await? >= seconds {
            tracing::info!(seconds, file = DROP_IN, "raised logind's InhibitDelayMaxSec");
            return Ok(());
        }
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
    bail!(
        "InhibitDelayMaxSec is still {}; find the file that overrides {DROP_IN} with `systemd-analyze cat-config \
         systemd/logind.conf`",
        delay_seconds(logind).await?
    )
}
