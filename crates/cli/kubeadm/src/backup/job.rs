//! One scheduled run: back up the cluster, verify that, prune older backups, copy the new one off the host, and back up the
//! volumes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use backup_storage::encryption;
use backup_storage::s3::Folder;
use backup_storage::series::BackupSeries;
use backup_storage::settings::{self, S3, Settings};
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use host_volumes::backups::{Job, is_limitation};
use jiff::Timestamp;

use super::copies;
use super::schedule::{self, Status};
use crate::config::Host;
use crate::members::StoreMembership;
use crate::paths::BACKUPS;

/// How long to wait for the store, which may still be starting at boot.
const STORE_TIMEOUT: Duration = Duration::from_secs(300);
const UPLOAD_RETRY_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(5)];
/// The directory of unfinished files.
const INCOMPLETE_DIR: &str = ".incomplete";

fn path(name: &str) -> PathBuf {
    Path::new(BACKUPS).join(name)
}

/// With `skips_recent`, volumes are left out that another control-plane node has just backed up.
pub fn run(host: &Host, skips_recent: bool) -> anyhow::Result<()> {
    daemon::core_dump::omit_memory();
    let series = schedule::backup_series(host)?;
    files::private_dir(BACKUPS.as_ref())?;
    let lock = File::create(path(".lock")).with_context(|| format!("cannot write to {BACKUPS}"))?;
    lock.lock().context("cannot lock the backup directory")?;
    files::remove(path(INCOMPLETE_DIR))?;
    let (now, mut status) = (Timestamp::now(), Status::read(&series));
    let cluster = back_up_cluster(host, &series, now, &mut status).and(files::remove(path(INCOMPLETE_DIR)));
    status.last_success = cluster.is_ok().then_some(now).or(status.last_success);
    // This can take hours, after which the file of the previous success may have been pruned.
    let noted = cluster.as_ref().map_or(Ok(()), |()| status.write(&series));
    let volumes = with_job(host, now, |job| job.back_up_volumes(skips_recent)).context("cannot back up all volumes");
    status.has_late_volumes = volumes.as_ref().is_ok_and(|is_late| *is_late);
    let outcome = cluster.and(volumes).and(noted);
    status.error = outcome.as_ref().err().map(|error| format!("{error:#}"));
    outcome.and(status.write(&series))?;
    system::reset_start_limit(&[schedule::SERVICE]);
    Ok(())
}

fn with_job<T>(host: &Host, began: Timestamp, work: impl FnOnce(Job<'_>) -> anyhow::Result<T>) -> anyhow::Result<T> {
    let (settings, api) = (Settings::read(settings::PATH.as_ref())?, host.api()?);
    // The API server may still be starting at boot.
    system::retry(STORE_TIMEOUT, || api.server_time())?;
    let (config, retention) = (copies::config(&settings)?, settings.copy_retention());
    work(Job { api: &api, config: &config, node: host.name(), retention, began })
}

fn back_up_cluster(host: &Host, series: &BackupSeries, now: Timestamp, status: &mut Status) -> anyhow::Result<()> {
    system::retry(STORE_TIMEOUT, || StoreMembership::of(host)?.require_quorum())?;
    let (draft, name) = (path(INCOMPLETE_DIR).join("backup.tar"), series.name(now));
    super::save_using_scratch(host, &draft, &path(INCOMPLETE_DIR).join("snapshot.db"))?;
    let verified = super::verify(&draft);
    // A backup that fails verification is kept too: with one damaged Secret, it still has all other data.
    let file = if verified.is_ok() { path(&name) } else { path(&format!("unverified-{}.tar", series.prefix())) };
    fs::rename(&draft, &file).with_context(|| format!("cannot create {}", file.display()))?;
    File::open(BACKUPS)?.sync_all()?;
    let secrets = verified.with_context(|| format!("{} failed verification, so nothing was pruned", file.display()))?;
    println!("[backup] saved {} and decrypted its {secrets} Secrets", file.display());
    // The settings are read last, so that a mistake in them does not prevent the local backup.
    let settings = Settings::read(settings::PATH.as_ref())?;
    super::delete(BACKUPS, &series.names_to_prune(super::list(BACKUPS), &name, settings.retention()))?;
    let copied = match &settings.s3 {
        Some(s3) => upload(s3, &file, &series.encrypted(), now, settings.copy_retention()).map(|()| "S3".to_owned()),
        None => with_job(host, now, |job| job.copy_cluster_backup(&file, &series.encrypted(), &status.copy)),
    };
    status.copy_problem = copied.as_ref().err().map(|error| format!("{error:#}"));
    match copied {
        Ok(location) => status.copy = location,
        Err(error) if is_limitation(&format!("{error:#}")) => println!("[backup] this is the only copy: {error:#}"),
        Err(error) => return Err(error),
    }
    Ok(())
}

fn upload(s3: &S3, file: &Path, series: &BackupSeries, now: Timestamp, retention: usize) -> anyhow::Result<()> {
    let (folder, recipients, name) = (Folder::new(s3)?, encryption::recipients(&s3.recipients)?, series.name(now));
    let copy = path(INCOMPLETE_DIR).join("backup.tar.age");
    files::write_with(&copy, PRIVATE, |to| encryption::encrypt(&recipients, &mut File::open(file)?, to))?;
    let mut delays = UPLOAD_RETRY_DELAYS.into_iter();
    while let Err(error) = folder.put(&name, &copy) {
        std::thread::sleep(delays.next().ok_or(error)?);
    }
    println!("[backup] uploaded {name} to bucket {}", s3.bucket);
    for old in series.names_to_prune(folder.list(series.prefix())?, &name, retention) {
        println!("[backup] {}", folder.prune(&old)?);
    }
    Ok(())
}
