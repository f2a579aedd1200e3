//! The restic repository of one PV in one store, `volumes/PV_NAME`, and its records, `records/PV_NAME/NUMBER`.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use backup_storage::key::BackupKey;
use local_volumes::backups::ResticRequest;
use local_volumes::moves::Progress;

use super::access::{Access, CONFIG, SNAPSHOTS, is_id};
use super::gateway::{Gateway, summarize};
use super::record::{BackupRecord, split_expired};
use super::store::Store;
use crate::kubelets::CopyEndpoint;
use crate::objects::step_finished;

pub const RECORDS_DIR: &str = "records";
/// An empty file among the records, by which a repository is found before it has a backup.
const MARKER: &str = "created";
const MAX_RECORD_BYTES: u64 = 64 << 10;
/// Reading all data back after every backup would cost more than storing it.
const S3_SAMPLE: &str = "--read-data-subset=5%";

#[derive(Clone)]
pub struct Repository {
    pub volume: String,
    pub data: Store,
    records: Store,
    key: BackupKey,
}

impl Repository {
    pub fn new(store: &Store, key: &BackupKey, volume: &str) -> Self {
        let [data, records] = ["volumes", RECORDS_DIR].map(|dir| store.subdirectory(&format!("{dir}/{volume}")));
        Self { volume: volume.to_owned(), data, records, key: key.clone() }
    }

    pub fn request(&self, snapshot: Option<&str>) -> ResticRequest {
        ResticRequest { password: self.key.password(&self.volume), snapshot: snapshot.map(str::to_owned) }
    }

    fn run_restic(&self, access: Access, arguments: &[&str]) -> anyhow::Result<()> {
        Gateway::open(&self.data, access)?.run_restic(&self.key.password(&self.volume), arguments)
    }

    pub fn create_if_missing(&self) -> anyhow::Result<()> {
        let files = self.data.list()?.files;
        if files.contains_key(CONFIG) {
            return Ok(());
        }
        // An interrupted `restic init` leaves only a key.
        ensure!(
            files.keys().all(|name| name.starts_with("keys/")),
            "{}",
            self.describe_damage("its config file is missing")
        );
        self.records.put(MARKER, Default::default())?;
        files.keys().try_for_each(|name| self.data.delete(name))?;
        self.run_restic(Access::Full, &["init"]).map(|()| step_finished("init"))
    }

    fn describe_damage(&self, what: &str) -> String {
        format!(
            "the repository {} is damaged: {what}. Move it aside, and the next backup starts a new one",
            self.data.describe()
        )
    }

    fn snapshots(&self) -> anyhow::Result<BTreeSet<String>> {
        Ok(self.data.subdirectory(SNAPSHOTS).list()?.files.into_keys().filter(|name| is_id(name)).collect())
    }

    /// Returns the number and size of each record.
    fn record_files(&self) -> anyhow::Result<BTreeSet<(u64, u64)>> {
        Ok(self.records.list()?.files.iter().filter_map(|(name, size)| Some((name.parse().ok()?, *size))).collect())
    }

    /// Returns the records whose snapshots exist, oldest first, and the errors of those that cannot be read.
    pub fn records(&self) -> anyhow::Result<(Vec<BackupRecord>, Vec<anyhow::Error>)> {
        let (snapshots, mut records, mut errors) = (self.snapshots()?, Vec::new(), Vec::new());
        for (number, size) in self.record_files()? {
            let bytes = self.records.get(&number.to_string(), 0..size.min(MAX_RECORD_BYTES))?;
            let parse = |plain: Vec<u8>| {
                let record: BackupRecord = serde_json::from_slice(&plain)?;
                ensure!(record.volume == self.volume && record.number == number, "it describes {}", record.name());
                Ok(record)
            };
            match self.key.decrypt(&bytes).and_then(parse) {
                Ok(record) => records.extend(snapshots.contains(&record.snapshot).then_some(record)),
                Err(error) => {
                    errors.push(error.context(format!("cannot read {number} in {}", self.records.describe())))
                }
            }
        }
        Ok((records, errors))
    }

    /// Gives the record the next number, and saves it.
    pub fn add_record(&self, record: &mut BackupRecord) -> anyhow::Result<()> {
        record.number = self.record_files()?.last().map_or(1, |(last, _)| last.saturating_add(1));
        let encrypted = self.key.encrypt(&mut &*serde_json::to_vec(record)?)?;
        self.records.put(&record.number.to_string(), encrypted.into()).map(|()| step_finished("record"))
    }

    /// Checks that every snapshot is complete. A node also reads all its files; of those in S3, restic reads a sample.
    pub fn verify(&self) -> anyhow::Result<()> {
        let arguments: &[&str] = if self.data.node().is_some() { &["check"] } else { &["check", S3_SAMPLE] };
        let (checked, damaged) = std::thread::scope(|scope| {
            let damaged = scope.spawn(|| self.data.damaged_files());
            (
                self.run_restic(Access::Read, arguments),
                damaged.join().unwrap_or_else(|it| std::panic::resume_unwind(it)),
            )
        });
        if let Some(name) = damaged?.unwrap_or_default().first() {
            anyhow::bail!(self.describe_damage(&format!("{name:?} has the wrong checksum")));
        }
        checked.map_err(|error| match error.to_string() {
            text if text.starts_with("restic check") || text.contains("truncated") => {
                anyhow::anyhow!(self.describe_damage(&text))
            }
            _ => error,
        })
    }

    /// Deletes expired backups. Call it only after [`Self::verify`]. Returns whether `retention` consistent ones remain.
    pub fn prune(&self, retention: usize) -> anyhow::Result<bool> {
        let (records, errors) = self.records()?;
        // The snapshot of a record that cannot be read would look unused.
        errors
            .into_iter()
            .next()
            .map_or(Ok(()), |error| Err(error.context("a damaged record must be deleted first")))?;
        let (kept, expired) = split_expired(&records, retention);
        let is_full = kept.iter().filter(|record| record.is_consistent()).count() >= retention;
        // An interrupted run leaves a snapshot without a record, but so does the loss of a record.
        let mut unused = self.snapshots()?;
        unused.retain(|id| is_full || expired.iter().any(|record| record.snapshot == *id));
        unused.retain(|id| kept.iter().all(|record| record.snapshot != *id));
        expired.iter().try_for_each(|record| self.records.delete(&record.number.to_string()))?;
        step_finished("forget");
        unused.iter().try_for_each(|id| self.data.delete(&format!("{SNAPSHOTS}/{id}")))?;
        if !unused.is_empty() {
            self.run_restic(Access::Full, &["prune"])?;
        }
        Ok(is_full)
    }

    /// Deletes the repository with all its backups. The records go last, so that a repeated call finds the rest.
    pub fn delete(&self) -> anyhow::Result<()> {
        self.data.subdirectory(SNAPSHOTS).delete_all()?;
        self.data.delete_all().and_then(|()| self.records.delete_all())
    }

    /// Fills the new PV `target` on a node with a backup, and writes it to disk.
    pub fn restore(&self, record: &BackupRecord, node: &str, target: &str) -> anyhow::Result<()> {
        let (kubelets, gateway) = (&self.data.kubelets, Gateway::open(&self.data, Access::Read)?);
        let own = if self.data.node() == Some(node) { &*self.data.dir } else { "" };
        let operation = format!("restore?bytes={}&repository={own}", record.bytes.saturating_add(record.hole_bytes));
        let end = CopyEndpoint { node, volume: target, operation };
        let connection = kubelets.block_on(kubelets.open_stream(&end))?;
        let result = gateway.serve_node(connection, &self.request(Some(&record.snapshot)), &record.claim);
        let context = || format!("cannot restore {} from {}", record.name(), self.data.describe());
        result.and_then(|progress| check_exit_code(&progress, &[])).with_context(context)?;
        step_finished("restore");
        kubelets.call::<u64>(node, target, "finish").map(drop)
    }
}

pub fn check_exit_code(progress: &Progress, tolerated: &[i32]) -> anyhow::Result<()> {
    let code = progress.exit_code.unwrap_or(-1);
    let messages = summarize(progress.messages.iter().map(String::as_str));
    ensure!(code == 0 || tolerated.contains(&code), "restic failed with exit code {code}: {messages}");
    Ok(())
}
