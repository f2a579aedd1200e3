//! The data directory: locks it, opens the WAL and the checkpoint, and checks that they match.
//!
//! ```text
//! <data-dir>/member/lock
//! <data-dir>/member/wal/              the WAL, which is the source of truth; `--wal-dir` puts it elsewhere
//! <data-dir>/member/wal/incarnations  the incarnation numbers of this WAL and of the peers' WALs
//! <data-dir>/member/checkpoint/       the state as of one entry of the WAL
//! <data-dir>/member/founding          marks a bootstrap in progress, during which a checkpoint may lack its WAL
//! <data-dir>/member/restoring         marks a restore in progress, during which the directory is unusable
//! ```
//!
//! A lost WAL or checkpoint is not recreated beside the other, because it held acknowledged writes.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use prost::Message;
use raftlog::{Options, Recovered, Wal};

use crate::backup;
use crate::checkpoint::Checkpoint;
use crate::config::Config;
use crate::fileutil::{remove, sync_dir};
use crate::force_new;
use crate::incarnations;
use crate::members;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::{Bootstrap, MembersResponse};
use crate::raft_node;
use crate::state::{BOOTSTRAP_ENTRY, State};

const RESTORE_MARKER_FILE: &str = "restoring";

pub(crate) struct DataDir {
    pub member_id: u64,
    pub state: State,
    pub wal: Wal,
    pub recovered: Recovered,
    pub checkpoint: Checkpoint,
    /// The peers of a joining member, whose state lists no members yet. Empty otherwise.
    pub peers: Vec<pb::Member>,
}

/// Opens the data directory. If it is empty, bootstraps a cluster with the members in the flags, or joins one. `found`
/// returns the members of the existing cluster, or `None` to bootstrap.
pub async fn open<F: Future<Output = Result<Option<MembersResponse>>>>(
    config: &Config,
    _locks: &Locks,
    found: impl FnOnce() -> F,
) -> Result<DataDir> {
    let member = config.data_dir.join("member");
    let wal_dir = config.wal_dir.clone();
    refuse_etcd_data(&member)?;
    ensure!(
        !BootstrapMarker(member.join(RESTORE_MARKER_FILE)).exists()?,
        "{} contains an interrupted restore: remove the directory and restore again",
        member.display()
    );
    let mut checkpoint = Checkpoint::open(&member.join("checkpoint"))?;
    let mut saved = checkpoint.load()?;
    let bootstrapping = BootstrapMarker(member.join("founding"));
    if !Wal::exists(&wal_dir)? {
        ensure!(
            !config.force_new_cluster,
            "--force-new-cluster requires existing data, but there is no WAL in {}",
            wal_dir.display()
        );
        ensure!(
            saved.is_none() || bootstrapping.exists()?,
            "{} contains a checkpoint, but there is no WAL in {}. If the WAL is elsewhere, set --wal-dir. If it is \
             lost, remove the member and add it again with an empty data directory. A single-member cluster must be \
             restored from a snapshot",
            member.display(),
            wal_dir.display()
        );
        incarnations::delete(&wal_dir)?;
        bootstrapping.create_file()?;
        let initial = match found().await? {
            Some(found) => joining_state(config, found)?,
            None => bootstrap_state(config),
        };
        let opened = write_initial_files(config, checkpoint, initial)?;
        bootstrapping.remove_file()?;
        return Ok(opened);
    }
    // A bootstrap may have been interrupted just before it removed its marker.
    bootstrapping.remove_file()?;
    // A bootstrap member whose WAL was never truncated can recover from the WAL alone.
    let applied = saved.as_ref().map_or(BOOTSTRAP_ENTRY, |state| state.applied);
    let mut apply = |entry: &raftlog::Entry, metadata: &Bytes| {
        saved.as_mut().is_some_and(|state| raft_node::replay_entry(state, entry, metadata))
    };
    let (mut wal, mut recovered) = Wal::open(&wal_dir, applied.index, Options::default(), &mut apply)?;
    if wal.last_index() < applied.index {
        // The WAL may end before the checkpoint only after a crash between saving a snapshot and resetting the WAL.
        ensure!(
            checkpoint.is_leader_snapshot()?,
            "the WAL in {} is corrupt: it ends at entry {}, but the checkpoint is at entry {}. To recover, remove the \
             member and add it again with an empty data directory. A single-member cluster must be restored from a \
             snapshot",
            wal_dir.display(),
            wal.last_index(),
            applied.index
        );
        wal.reset(applied)?;
    }
    let bootstrap = Bootstrap::decode(recovered.metadata.clone()).context("the WAL metadata is corrupt")?;
    let (cluster_id, member_id, members) = (bootstrap.cluster_id, bootstrap.member_id, bootstrap.members.clone());
    let state = saved.unwrap_or_else(|| State::bootstrapped(bootstrap));
    ensure!(
        state.cluster_id == cluster_id,
        "the checkpoint belongs to cluster {:x}, but the WAL belongs to cluster {cluster_id:x}: check --data-dir and \
         --wal-dir",
        state.cluster_id
    );
    if config.force_new_cluster {
        force_new::remove_other_members(&mut wal, &mut recovered, &state, member_id)?;
    }
    let peers = if state.members.is_empty() { members } else { Vec::new() };
    Ok(DataDir { member_id, state, wal, recovered, checkpoint, peers })
}

/// Writes the first checkpoint and then the WAL. With a WAL but no checkpoint, the member would know no peers.
fn write_initial_files(
    config: &Config,
    mut checkpoint: Checkpoint,
    InitialState { bootstrap, state, peers }: InitialState,
) -> Result<DataDir> {
    let Bootstrap { cluster_id, member_id, .. } = bootstrap;
    checkpoint.replace(&state.checkpoint_header(), &[])?;
    let metadata = Bytes::from(bootstrap.encode_to_vec());
    let wal = Wal::create(&config.wal_dir, metadata.clone(), state.applied, Options::default())?;
    sync_dir(&config.data_dir)?;
    tracing::info!(
        cluster_id = format!("{cluster_id:x}"),
        member_id = format!("{member_id:x}"),
        members = state.members.len(),
        joins = config.joins,
        "bootstrapped a new member"
    );
    let recovered = Recovered { metadata, ..Recovered::default() };
    Ok(DataDir { member_id, state, wal, recovered, checkpoint, peers })
}

struct InitialState {
    bootstrap: Bootstrap,
    state: State,
    peers: Vec<pb::Member>,
}

fn bootstrap_state(config: &Config) -> InitialState {
    let bootstrap = bootstrap(config, &[]);
    InitialState { state: State::bootstrapped(bootstrap.clone()), bootstrap, peers: Vec::new() }
}

/// A joining member starts with an empty state, which the leader's snapshot replaces. It needs the list of peers to
/// answer the leader until then.
fn joining_state(config: &Config, found: MembersResponse) -> Result<InitialState> {
    let own = |m: &&pb::Member| m.peer_ur_ls.iter().any(|url| config.advertise_peer_urls.contains(url));
    let member_id =
        found.members.iter().find(own).context("no cluster member matches --initial-advertise-peer-urls")?.id;
    let cluster_id = found.cluster_id;
    Ok(InitialState {
        bootstrap: Bootstrap { cluster_id, member_id, members: found.members.clone() },
        state: State { cluster_id, ..State::default() },
        peers: found.members,
    })
}

/// Bootstraps a cluster from a snapshot. Every member restores the same snapshot with the same flags, except for its
/// name.
///
/// The cluster and its members get new IDs. If the original cluster still runs, it therefore rejects the restored
/// members, which lack the writes that were acknowledged after the snapshot.
pub fn restore(config: &Config, snapshot: &Path, skip_hash_check: bool, bump_revision: i64) -> Result<()> {
    let bytes = Bytes::from(fs::read(snapshot).with_context(|| format!("cannot read {}", snapshot.display()))?);
    let read = backup::read(&bytes, skip_hash_check);
    let (mut state, hash) = read.with_context(|| format!("cannot restore snapshot {}", snapshot.display()))?;
    if bump_revision > 0 {
        state = with_bumped_revision(&state, bump_revision)?;
    }
    let member = config.data_dir.join("member");
    ensure!(!member.exists(), "{} already exists: restore into an empty data directory", member.display());
    let _locks = lock(config)?;
    ensure!(
        !Wal::exists(&config.wal_dir)?,
        "{} already contains a WAL: restore with an empty WAL directory",
        config.wal_dir.display()
    );
    let restoring = BootstrapMarker(member.join(RESTORE_MARKER_FILE));
    restoring.create_file()?;
    let bootstrap = bootstrap(config, &hash);
    let metadata = Bytes::from(bootstrap.encode_to_vec());
    let founded = State::bootstrapped(bootstrap);
    (state.cluster_id, state.members, state.conf) = (founded.cluster_id, founded.members, founded.conf);
    state.removed.clear();
    Checkpoint::open(&member.join("checkpoint"))?.replace(&state.checkpoint_header(), &state.kv.snapshot())?;
    Wal::create(&config.wal_dir, metadata, state.applied, Options::default())?;
    sync_dir(&config.data_dir)?;
    restoring.remove_file()?;
    println!("restored revision {} into {}", state.kv.revision(), config.data_dir.display());
    Ok(())
}

/// Returns the same keys with the revision increased, and compacted to that revision.
fn with_bumped_revision(state: &State, by: i64) -> Result<State> {
    let mut head = state.checkpoint_header();
    head.revision = head.revision.checked_add(by).context("--bump-revision is too large")?;
    head.compact_revision = head.revision;
    Ok(State::restore(head, state.kv.records().into_iter().map(|(at, kv)| (at, (*kv).clone())))?)
}

fn create(member: &Path) -> Result<()> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(member);
    created.with_context(|| format!("cannot create the data directory {}", member.display()))
}

/// The lock files of the data directory, and of the WAL directory if that is elsewhere.
pub(crate) type Locks = (File, Option<File>);

/// Locks the directories against other processes until the result is dropped.
pub fn lock(config: &Config) -> Result<Locks> {
    let member = config.data_dir.join("member");
    create(&member)?;
    let own = lock_dir(&member)?;
    if config.wal_dir.starts_with(&member) {
        return Ok((own, None));
    }
    create(&config.wal_dir)?;
    Ok((own, Some(lock_dir(&config.wal_dir)?)))
}

fn lock_dir(dir: &Path) -> Result<File> {
    let path = dir.join("lock");
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!("another process uses the data directory ({} is locked)", path.display())
        }
        Err(TryLockError::Error(error)) => Err(error).with_context(|| format!("cannot lock {}", path.display())),
    }
}

/// A marker file that exists while the WAL and the checkpoint are being created.
struct BootstrapMarker(PathBuf);

impl BootstrapMarker {
    fn exists(&self) -> Result<bool> {
        self.0.try_exists().with_context(|| format!("cannot check whether {} exists", self.0.display()))
    }

    fn create_file(&self) -> Result<()> {
        File::create(&self.0).with_context(|| format!("cannot create {}", self.0.display()))?;
        sync_dir(self.0.parent().expect("it lies in the data directory"))
    }

    /// The removal is not synced. A marker that reappears after a power failure is harmless, because both files exist.
    fn remove_file(&self) -> Result<()> {
        remove(&self.0)
    }
}

/// Fails if the directory holds etcd's data. etcd uses other file names, so an empty cluster would be bootstrapped
/// beside it.
fn refuse_etcd_data(member: &Path) -> Result<()> {
    let snap = member.join("snap");
    let exists = snap.try_exists().with_context(|| format!("cannot check whether {} exists", snap.display()))?;
    ensure!(
        !exists,
        "{} contains etcd data, whose format is not supported: take a snapshot with `etcdctl snapshot save` and \
         restore it into another --data-dir",
        member.display()
    );
    Ok(())
}

/// Derives the IDs from the peer URLs, so that members with the same `--initial-cluster` agree on them without
/// communicating. `origin` is the hash of the restored snapshot, or empty.
fn bootstrap(config: &Config, origin: &[u8]) -> Bootstrap {
    let member = |(name, urls): &(String, Vec<String>)| {
        let mut peer_ur_ls = urls.clone();
        peer_ur_ls.sort();
        let id = members::derive_id(&[peer_ur_ls.concat().as_bytes(), config.cluster_token.as_bytes(), origin]);
        // A member's name is normally recorded when it starts and publishes it. A sole member is named at once.
        let alone = config.initial_cluster.len() == 1;
        let name = if alone { name.clone() } else { String::new() };
        let client_ur_ls = if alone { config.advertise_client_urls.clone() } else { Vec::new() };
        pb::Member { id, name, peer_ur_ls, client_ur_ls, is_learner: false }
    };
    let mut members: Vec<pb::Member> = config.initial_cluster.iter().map(member).collect();
    let mut own = config.advertise_peer_urls.clone();
    own.sort();
    let member_id = members.iter().find(|m| m.peer_ur_ls == own).map_or(0, |m| m.id);
    members.sort_by_key(|m| m.id);
    let ids: Vec<u8> = members.iter().flat_map(|m| m.id.to_be_bytes()).collect();
    Bootstrap { cluster_id: members::derive_id(&[&ids]), member_id, members }
}
