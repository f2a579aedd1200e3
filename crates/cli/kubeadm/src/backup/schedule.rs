//! Whether `kube-backup.timer` is enabled, and how its last run went.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use backup_storage::series::BackupSeries;
use backup_storage::settings::{self, Settings};
use host_setup::files::{self, PRIVATE};
use host_setup::rest::Api;
use host_setup::system::{self, systemctl};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster_state::{self, ClusterState};
use crate::config::Host;
use crate::daemons::CERTS_UNIT;
use crate::paths::BACKUPS;

pub const SERVICE: &str = "kube-backup.service";
const TIMER: &str = "kube-backup.timer";
const TIMER_ENABLED_LINK: &str = "/etc/systemd/system/timers.target.wants/kube-backup.timer";
/// Tells control-plane nodes that join or are restored whether to enable the timer. Without it they do.
pub const DEFAULT_CONFIG_MAP: &str = "kubeadm-backups";
/// How long a command waits for kube-certs to cache the cluster's epoch, and then for the first backup.
const EPOCH_TIMEOUT: Duration = Duration::from_secs(30);
const FIRST_BACKUP_TIMEOUT: &str = "2m";

pub fn set_cluster_default(api: &Api, is_enabled: bool) -> anyhow::Result<()> {
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": DEFAULT_CONFIG_MAP, "namespace": "kube-system"},
        "data": {"enabled": is_enabled.to_string()}});
    api.apply(&map).map(drop)
}

fn cluster_default(api: &Api) -> anyhow::Result<Option<bool>> {
    let map = api.find(&format!("/api/v1/namespaces/kube-system/configmaps/{DEFAULT_CONFIG_MAP}"))?;
    Ok(map.map(|map| map["data"]["enabled"] != "false"))
}

pub fn apply_cluster_default(api: &Api) -> anyhow::Result<()> {
    if cluster_default(api)?.unwrap_or(true) { enable() } else { Ok(()) }
}

/// Whether this control-plane node lacks the timer only because its cluster is older than scheduled backups. If the
/// cluster has a default, or the timer has run here, the administrator turned it off or skipped its phase.
pub fn predates_timer(host: &Host) -> bool {
    host.is_control_plane
        && enabled_since().is_none()
        && !backup_series(host).is_ok_and(|series| Status::path(&series).exists())
        && !matches!(host.api().and_then(|api| cluster_default(&api)), Ok(Some(_)))
}

pub fn enable() -> anyhow::Result<()> {
    systemctl("enable --now", &[TIMER]).map(drop)
}

/// Runs the service now, unless the timer is disabled or this epoch already has a backup.
pub fn take_first_backup(host: &Host) -> anyhow::Result<()> {
    if enabled_since().is_none() || systemctl("is-active", &[CERTS_UNIT]).is_err() {
        return Ok(());
    }
    system::retry(EPOCH_TIMEOUT, || {
        ensure!(
            ClusterState::cached()?.epoch == cluster_state::epoch(&host.api()?)?,
            "kube-certs has not synced with the cluster"
        );
        Ok(())
    })?;
    if Status::read(&backup_series(host)?).last_success.is_none() {
        system::run("timeout", &[FIRST_BACKUP_TIMEOUT, "systemctl", "start", SERVICE])
            .context("the first scheduled backup did not finish (check `journalctl -u kube-backup`)")?;
    }
    Ok(())
}

pub fn disable() -> anyhow::Result<()> {
    systemctl("disable --now", &[TIMER])?;
    systemctl("stop", &[SERVICE])?;
    system::reset_start_limit(&[SERVICE]);
    // Forgets the last run, so that a later cluster does not start by catching up. Fails if there was none.
    let _ = systemctl("clean --what=state", &[TIMER]);
    Ok(())
}

pub fn enabled_since() -> Option<Timestamp> {
    Path::new(TIMER_ENABLED_LINK).symlink_metadata().ok()?.modified().ok()?.try_into().ok()
}

pub fn backup_series(host: &Host) -> anyhow::Result<BackupSeries> {
    let epoch = ClusterState::cached()?.epoch;
    ensure!(!epoch.is_empty(), "this node has not synced with its cluster: check `journalctl -u kube-certs`");
    Ok(BackupSeries::scheduled(host.name(), &epoch))
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    pub last_success: Option<Timestamp>,
    /// Why the last run failed, if it did.
    pub error: Option<String>,
    /// Where the last copy off this host went: `S3` or `node NAME`.
    pub copy: String,
    /// Why the last backup has no such copy.
    pub copy_problem: Option<String>,
    /// Whether a volume that used to get backups got none, although nothing failed.
    pub has_late_volumes: bool,
}

impl Status {
    fn path(series: &BackupSeries) -> PathBuf {
        Path::new(BACKUPS).join(format!(".{}.json", series.prefix()))
    }

    pub fn read(series: &BackupSeries) -> Self {
        files::text(Self::path(series)).ok().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    pub fn write(&self, series: &BackupSeries) -> anyhow::Result<()> {
        files::write(&Self::path(series), &json!(self).to_string(), PRIVATE)
    }

    pub fn remove_file(series: &BackupSeries) -> anyhow::Result<()> {
        files::remove(Self::path(series))
    }

    fn check_freshness(&self, enabled: Timestamp, max_age: Duration, now: Timestamp) -> anyhow::Result<String> {
        if let Some(error) = &self.error {
            bail!("the last scheduled backup failed: {error}");
        }
        let since = self.last_success.unwrap_or(enabled);
        if now.duration_since(since).unsigned_abs() > max_age {
            ensure!(since < now, "the last backup is dated {since:.0}, in the future: the clock is or was wrong");
            bail!("no scheduled backup has succeeded since {since:.0}");
        }
        Ok(match self.last_success {
            Some(time) => format!("the last verified backup was taken at {time:.0}"),
            None => "scheduled; none has been taken yet".to_owned(),
        })
    }
}

/// Returns when the last run succeeded or, before that, when the timer was enabled, and whether the last run left data
/// without its backup. `None` if the timer is disabled.
pub fn last_outcome(host: &Host) -> Option<(Timestamp, bool)> {
    let enabled = enabled_since().filter(|_| host.is_control_plane)?;
    let status = Status::read(&backup_series(host).ok()?);
    Some((status.last_success.unwrap_or(enabled), status.error.is_some() || status.has_late_volumes))
}

/// The `Backups` check of `kubeadm doctor`.
pub fn check(host: &Host) -> anyhow::Result<String> {
    if !host.is_control_plane {
        return Ok("skipped: not a control-plane node".to_owned());
    }
    let Some(enabled) = enabled_since() else {
        return Ok("skipped: not scheduled; to turn them on, run `kubeadm scheduled-backups enable`".to_owned());
    };
    let (settings, series) = (Settings::read(settings::PATH.as_ref())?, backup_series(host)?);
    if let Some(s3) = &settings.s3 {
        backup_storage::s3::Folder::new(s3)?;
        backup_storage::encryption::recipients(&s3.recipients)?;
    }
    let status = Status::read(&series);
    let summary = status.check_freshness(enabled, settings.max_age(), Timestamp::now())?;
    // A run that was killed, or found the disk full, could not record its error.
    ensure!(systemctl("is-failed", &[SERVICE]).is_err(), "{SERVICE} failed");
    systemctl("is-active", &[TIMER]).with_context(|| format!("{TIMER} is not running"))?;
    if let Some(file) = status.last_success.map(|time| Path::new(BACKUPS).join(series.name(time))) {
        ensure!(file.exists(), "{} is missing", file.display());
    }
    Ok(summary)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_missing_and_failed_backups_are_reported() {
        let at = |second| Timestamp::from_second(second).expect("in range");
        for (success, error, now, is_well) in [
            (None, None, 10, true),
            (None, None, 11, false),
            (Some(50), None, 60, true),
            (Some(50), None, 61, false),
            (Some(50), Some("full".to_owned()), 51, false),
        ] {
            let status = Status { last_success: success.map(at), error, ..Status::default() };
            assert_eq!(status.check_freshness(at(0), Duration::from_secs(10), at(now)).is_ok(), is_well, "at {now}");
        }
    }
}
