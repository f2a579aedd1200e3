//! One scheduled backup: take it, verify it, prune older ones, and copy it to S3.

use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use backup_storage::encryption;
use backup_storage::s3::Folder;
use backup_storage::series::BackupSeries;
use backup_storage::settings::{self, S3, Settings};
use host_setup::files::{self, PRIVATE};
use host_setup::system;
use jiff::Timestamp;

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

pub fn run(host: &Host) -> anyhow::Result<()> {
    daemon::core_dump::omit_memory();
    let series = schedule::backup_series(host)?;
    files::private_dir(BACKUPS.as_ref())?;
    let lock = File::create(path(".lock")).with_context(|| format!("cannot write to {BACKUPS}"))?;
    lock.lock().context("cannot lock the backup directory")?;
    files::remove(path(INCOMPLETE_DIR))?;
    let now = Timestamp::now();
    let outcome = take_backup(host, &series, now).and(files::remove(path(INCOMPLETE_DIR)));
    let status = match &outcome {
        Ok(()) => Status { last_success: Some(now), error: None },
        Err(error) => Status { error: Some(format!("{error:#}")), ..Status::read(&series) },
    };
    outcome.and(status.write(&series))?;
    system::reset_start_limit(&[schedule::SERVICE]);
    Ok(())
}

fn take_backup(host: &Host, series: &BackupSeries, now: Timestamp) -> anyhow::Result<()> {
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
    let Some(s3) = &settings.s3 else { return Ok(()) };
    upload(s3, &file, &series.encrypted(), now, s3.retention.map_or(settings.retention(), NonZeroUsize::get))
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
