//! Backs up the volumes that share pods, at one point in time.

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use host_setup::rest::Api;
use host_setup::system::in_parallel;
use local_volumes::backups::{Capture, Contents, NO_ROOM};
use local_volumes::format_bytes;

use super::access::Access;
use super::catalog::{Catalog, Location};
use super::gateway::Gateway;
use super::record::BackupRecord;
use super::repository::{Repository, check_exit_code};
use super::selection::{Candidate, Protected, choose_store};
use crate::kubelets::CopyEndpoint;
use crate::objects::{print_progress, step_finished, with_elapsed_time};

/// A volume that has not changed for this long is read in place, without a pause. If it changes meanwhile, it is copied.
const IDLE_SECONDS: u64 = 30;
/// restic's exit code for a snapshot that lacks some files.
const INCOMPLETE_SNAPSHOT: i32 = 3;
/// Part of the error if there is no place for a backup other than its own node.
pub const NO_OTHER_NODE: &str = "no other node can store it";

/// A volume with data, and the repository that gets its backup.
struct Member<'a> {
    volume: &'a Protected,
    contents: Contents,
    repository: Repository,
    /// The last consistent backup in that repository.
    last: Option<BackupRecord>,
}

impl Member<'_> {
    fn name(&self) -> &str {
        self.volume.record.name()
    }

    fn last_if_unchanged(&self, fingerprint: Option<u64>) -> Option<&BackupRecord> {
        self.last.as_ref().filter(|last| fingerprint.is_some() && last.fingerprint == fingerprint)
    }
}

/// A snapshot that has not been verified yet.
struct Upload {
    record: BackupRecord,
    /// `None` if the volume has not changed.
    gateway: Option<Arc<Gateway>>,
}

pub struct GroupBackup<'a> {
    pub api: &'a Api,
    pub catalog: &'a Catalog,
    pub run: &'a str,
    pub retention: usize,
    /// The node of all volumes.
    pub node: &'a str,
}

/// The backup of one volume, which exists even if pruning has failed.
pub struct Saved {
    pub record: BackupRecord,
    pub repository: Repository,
    /// Whether the repository has as many backups as are kept.
    pub pruned: anyhow::Result<bool>,
}

impl Catalog {
    /// Returns the stores for the backups of a node: the one in S3 if that is configured, or else those of other nodes.
    pub(super) fn stores_for(&self, node: &str) -> anyhow::Result<Vec<&Location>> {
        let is_eligible =
            |other: Option<&str>| if self.config.s3.is_some() { other.is_none() } else { other != Some(node) };
        let found = Vec::from_iter(self.locations.iter().filter(|it| is_eligible(it.store.node())));
        match self.unavailable.iter().find(|(store, _)| is_eligible(store.node())) {
            _ if !found.is_empty() => Ok(found),
            Some((store, why)) if store.node().is_none() => bail!("{why}"),
            Some((_, why)) => bail!("{NO_OTHER_NODE}: {why}"),
            None => bail!("{NO_OTHER_NODE}; join another node, or configure S3"),
        }
    }
}

/// Returns the best of `stores` for a backup of `bytes`. `last` names the one that has the last backup.
pub fn choose<'a>(
    stores: &[&'a Location],
    bytes: u64,
    last: &str,
    has_earlier: impl Fn(&Location) -> bool,
) -> anyhow::Result<&'a Location> {
    let candidate = |it: &&Location| Candidate {
        free_bytes: it.free_bytes(),
        has_earlier: has_earlier(it),
        has_last: it.store.name() == last,
    };
    let index = choose_store(&Vec::from_iter(stores.iter().map(candidate)), bytes).with_context(|| {
        let most = format_bytes(stores.iter().map(|it| it.free_bytes()).max().unwrap_or(0));
        format!(
            "{NO_ROOM}: it has {}, and other nodes can spare at most {most}; free disk space, delete the backups of \
             deleted volumes, join a node, or configure S3",
            format_bytes(bytes)
        )
    })?;
    Ok(stores[index])
}

impl GroupBackup<'_> {
    /// Returns the result for each volume. One that no pod has used yet has neither a backup nor an error.
    pub fn run(&self, volumes: &[Protected]) -> Vec<anyhow::Result<Option<Saved>>> {
        let prepared = Vec::from_iter(volumes.iter().map(|volume| self.prepare(volume)));
        let members = Vec::from_iter(prepared.iter().flatten().flatten());
        let mut saved = match if members.is_empty() { Ok(Vec::new()) } else { self.back_up(&members) } {
            Ok(saved) => saved,
            Err(error) => members.iter().map(|_| Err(anyhow::anyhow!("{error:#}"))).collect(),
        };
        // Older backups stay until there is a newer one of all volumes, so that a set which fits together remains.
        let is_complete = prepared.iter().all(Result::is_ok)
            && saved.iter().all(|it| it.as_ref().is_ok_and(BackupRecord::is_consistent));
        saved.reverse();
        let finish = |member: anyhow::Result<Option<Member<'_>>>| {
            let Some(Member { repository, .. }) = member? else { return Ok(None) };
            let record = saved.pop().context("internal error: a result is missing")??;
            let retention = if is_complete { self.retention } else { usize::MAX };
            let pruned = with_elapsed_time(&format!("{}: pruning", record.claim), || repository.prune(retention));
            Ok(Some(Saved { record, repository, pruned }))
        };
        prepared.into_iter().map(finish).collect()
    }

    fn prepare<'a>(&self, volume: &'a Protected) -> anyhow::Result<Option<Member<'a>>> {
        let (name, stores) = (volume.record.name(), self.catalog.stores_for(self.node)?);
        if let Some((_, why)) = self.catalog.unavailable.iter().find(|(store, _)| store.node() == Some(self.node)) {
            bail!("{why}");
        }
        let Some(contents) = self.catalog.kubelets.call::<Option<Contents>>(self.node, name, "inspect")? else {
            ensure!(
                !volume.was_created,
                "its data is missing; if it is lost, run `kubeadm recover node {}`",
                self.node
            );
            return Ok(None);
        };
        let location = choose(&stores, contents.bytes, &volume.status.location, |it| it.volumes.contains(name))?;
        if !location.volumes.contains(name) {
            location.reserve(contents.bytes);
        }
        let repository = Repository::new(&location.store, &self.catalog.config.key, name);
        let last = repository.records()?.0.into_iter().rfind(BackupRecord::is_consistent);
        Ok(Some(Member { volume, contents, repository, last }))
    }

    /// Takes, verifies and records the snapshots.
    fn back_up(&self, members: &[&Member<'_>]) -> anyhow::Result<Vec<anyhow::Result<BackupRecord>>> {
        let is_busy = |it: &Member<'_>| {
            it.contents.idle_seconds < IDLE_SECONDS && it.last_if_unchanged(Some(it.contents.fingerprint)).is_none()
        };
        let (mut uploads, may_retry) = self.capture_and_upload(members, is_busy)?;
        if may_retry {
            print_progress(&format!(
                "{}: it changed while it was read; copying it first",
                members[0].volume.record.claim
            ));
            uploads.iter().flatten().filter_map(|upload| upload.gateway.as_ref()).try_for_each(|it| it.undo())?;
            uploads = self.capture_and_upload(members, |_| true)?.0;
        }
        let inconsistency = uploads.iter().flatten().find_map(|upload| upload.record.inconsistency.clone());
        let record = |(member, upload): (&&Member<'_>, anyhow::Result<Upload>)| {
            let Upload { mut record, gateway } = upload?;
            record.inconsistency.clone_from(&inconsistency);
            let verified = with_elapsed_time(&format!("{}: verifying", record.claim), || member.repository.verify());
            verified.inspect_err(|_| drop(gateway.as_ref().map(|it| it.undo())))?;
            step_finished("verify");
            member.repository.add_record(&mut record)?;
            let sent = gateway
                .map_or_else(|| "unchanged".to_owned(), |it| format_bytes(it.transferred_bytes()) + " transferred");
            let place = member.repository.data.name();
            print_progress(&format!("{}: saved and verified {} ({sent}, {place})", record.claim, record.name()));
            Ok(record)
        };
        Ok(members.iter().zip(uploads).map(record).collect())
    }

    /// Also returns whether a volume changed while it was read in place, although it could have been copied.
    fn capture_and_upload(
        &self,
        members: &[&Member<'_>],
        is_busy: impl Fn(&Member<'_>) -> bool,
    ) -> anyhow::Result<(Vec<anyhow::Result<Upload>>, bool)> {
        let (kubelets, time) = (&self.catalog.kubelets, self.api.server_time()?);
        let busy = members.iter().filter(|it| is_busy(it)).map(|it| format!("busy={}", it.name()));
        let query = Vec::from_iter(members[1..].iter().map(|it| format!("with={}", it.name())).chain(busy)).join("&");
        let claims = Vec::from_iter(members.iter().map(|it| &*it.volume.record.claim)).join(", ");
        let bytes = format_bytes(members.iter().map(|it| it.contents.bytes).sum());
        print_progress(&format!("{claims}: backing up {bytes} on node {}", self.node));
        let (capture, connections, created) = std::thread::scope(|scope| {
            let created = scope.spawn(|| Vec::from_iter(members.iter().map(|it| it.repository.create_if_missing())));
            let capture = || kubelets.call::<Capture>(self.node, members[0].name(), &format!("capture?{query}"));
            let capture = with_elapsed_time(&format!("{claims}: copying"), capture)?;
            // A connection holds its volume's capture for as long as it is open.
            let connections = in_parallel(members, |it| {
                let end = CopyEndpoint { node: self.node, volume: it.name(), operation: "backup".to_owned() };
                kubelets.block_on(kubelets.open_stream(&end))
            });
            anyhow::Ok((capture, connections, created.join().unwrap_or_else(|it| std::panic::resume_unwind(it))))
        })?;
        step_finished("capture");
        if capture.pause_milliseconds > 0 {
            print_progress(&format!(
                "{claims}: its pods were paused for {:.2} s",
                capture.pause_milliseconds as f64 / 1000.0
            ));
        }
        let mut may_retry = false;
        let mut upload = |member: &Member<'_>, connection| {
            let (source, fingerprint) = (&member.volume.record, capture.fingerprints.get(member.name()).copied());
            let mut record = BackupRecord {
                volume: member.name().to_owned(),
                claim: source.claim.clone(),
                node: self.node.to_owned(),
                is_local: source.is_local,
                time,
                run: self.run.to_owned(),
                bytes: member.contents.bytes,
                hole_bytes: member.contents.hole_bytes,
                files: member.contents.files,
                fingerprint,
                inconsistency: capture
                    .inconsistency
                    .as_ref()
                    .map(|why| format!("{why:.500}").replace(char::is_control, "?")),
                ..BackupRecord::default()
            };
            if let Some(last) = member.last_if_unchanged(fingerprint) {
                record.snapshot.clone_from(&last.snapshot);
                return Ok(Upload { record, gateway: None });
            }
            let gateway = Gateway::open(&member.repository.data, Access::Append)?;
            let request = member.repository.request(member.last.as_ref().map(|last| &*last.snapshot));
            let sent = gateway.serve_node(connection, &request, &source.claim).and_then(|progress| {
                let has_changed = progress.changes > 0;
                check_exit_code(&progress, if has_changed { &[INCOMPLETE_SNAPSHOT] } else { &[] })?;
                Ok((gateway.added_snapshot().context("restic saved no snapshot")?, has_changed))
            });
            let has_changed;
            (record.snapshot, has_changed) = sent.inspect_err(|_| drop(gateway.undo()))?;
            step_finished("upload");
            if has_changed {
                may_retry |= !is_busy(member) && capture.not_copied.is_none();
                let why = capture.not_copied.as_deref().unwrap_or("it was not copied first");
                record.inconsistency.get_or_insert(format!("{} changed while it was read; {why:.500}", source.claim));
            }
            anyhow::Ok(Upload { record, gateway: Some(gateway) })
        };
        let steps = members.iter().zip(connections).zip(created);
        let uploads =
            steps.map(|((member, connection), created)| created.and_then(|()| upload(member, connection?))).collect();
        Ok((uploads, may_retry))
    }
}
