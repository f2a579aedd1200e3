//! The Maintenance service: status, alarms, hashes and snapshots.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures::stream::BoxStream;
use prost::Message;
use tonic::{Request, Response, Status};

use super::{Context, snapshot_stream};
use crate::config::ETCD_VERSION;
use crate::convert;
use crate::error::RequestError;
use crate::metrics::CountedStream;
use crate::multiplex::run_in_task;
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::alarm_request::AlarmAction;
use crate::pb::etcdserverpb::downgrade_request::DowngradeAction;
use crate::pb::kvraft::command::Op as Command;
use crate::shared::SharedState;
use crate::state::Outcome;

const SERVICE: &str = "etcdserverpb.Maintenance";
/// The timeout of a leadership transfer, in election timeouts. Raft itself aborts the transfer after one.
const TRANSFER_ELECTION_TIMEOUTS: u32 = 2;
const TRANSFER_POLL: Duration = Duration::from_millis(5);
const STORAGE_VERSION: &str = "3.6.0";

pub struct Maintenance(pub Context);

impl Maintenance {
    fn status(&self) -> pb::StatusResponse {
        let shared = &self.0.shared;
        let state = shared.state.read();
        let in_use = i64::try_from(state.kv.size_bytes()).unwrap_or(i64::MAX);
        let on_disk = i64::try_from(shared.metrics.disk_bytes.load(Ordering::Relaxed)).unwrap_or(i64::MAX);
        let alarm = |(member, alarm): &(u64, i32)| {
            let kind = pb::AlarmType::try_from(*alarm).map_or("", |a| a.as_str_name());
            format!("memberID:{member} alarm:{kind} ")
        };
        let mut errors: Vec<String> = state.alarms.iter().map(alarm).collect();
        if shared.status.leader() == 0 {
            errors.push(RequestError::NoLeader.to_string());
        }
        pb::StatusResponse {
            header: Some(shared.header(state.kv.revision())),
            version: ETCD_VERSION.to_owned(),
            db_size: on_disk.max(in_use),
            db_size_in_use: in_use,
            db_size_quota: i64::try_from(self.0.config.quota_bytes).unwrap_or(i64::MAX),
            leader: shared.status.leader(),
            raft_index: shared.status.committed(),
            raft_term: shared.status.term(),
            raft_applied_index: state.applied.index,
            is_learner: state.members.get(&shared.member_id).is_some_and(|m| m.is_learner),
            storage_version: STORAGE_VERSION.to_owned(),
            errors,
        }
    }

    /// Waits until earlier writes are applied, if possible. On a learner or without a quorum it returns anyway, because
    /// this member's data may be all that is left to save.
    async fn await_earlier_writes(&self) {
        let status = &self.0.shared.status;
        if !status.is_voter() || status.leader() == 0 {
            return;
        }
        if let Err(why) = self.0.read_index().await {
            tracing::warn!(%why, "linearizable read failed; the snapshot uses this member's data, which may be stale");
        }
    }

    /// Transfers the leadership, and returns once `target` is the leader.
    async fn transfer_leadership(&self, target: u64) -> Result<(), RequestError> {
        let shared = &self.0.shared;
        if !shared.is_leader() {
            return Err(RequestError::NotLeader);
        }
        if target == shared.member_id {
            return Ok(());
        }
        let is_voter = shared.state.read().members.get(&target).is_some_and(|m| !m.is_learner);
        if !is_voter {
            return Err(RequestError::BadLeaderTransferee);
        }
        self.0.node.transfer_leader(target)?;
        let deadline = tokio::time::Instant::now() + TRANSFER_ELECTION_TIMEOUTS * self.0.config.election_timeout();
        let mut moved = tokio::time::interval(TRANSFER_POLL);
        while shared.status.leader() != target {
            if tokio::time::Instant::now() > deadline {
                return Err(RequestError::LeaderTransferTimedOut);
            }
            moved.tick().await;
        }
        Ok(())
    }
}

/// Returns a checksum of all records up to `revision`, or the latest for 0. It is equal on members with equal data.
pub async fn hash(shared: &SharedState, revision: i64) -> Result<pb::HashKvResponse, Status> {
    let (records, now, compact_revision) = {
        let state = shared.state.read();
        (state.kv.snapshot(), state.kv.revision(), convert::compact_revision(state.kv.compacted()))
    };
    let hash_revision = if revision == 0 { now } else { revision };
    if hash_revision > now {
        return Err(RequestError::FutureRevision.into());
    }
    // A negative revision selects no records, so it is never rejected as compacted.
    if (0..compact_revision).contains(&hash_revision) {
        return Err(RequestError::Compacted.into());
    }
    let hashed = tokio::task::spawn_blocking(move || {
        let mut hasher = crc32fast::Hasher::new();
        for (at, kv) in records.iter().take_while(|(at, _)| at.main <= hash_revision) {
            hasher.update(&at.main.to_be_bytes());
            hasher.update(&at.sub.to_be_bytes());
            hasher.update(&convert::key_value(&kv.load()).encode_to_vec());
        }
        hasher.finalize()
    });
    let hash = hashed.await.map_err(|_| Status::internal("the hash computation task failed"))?;
    let header = Some(shared.header(now));
    Ok(pb::HashKvResponse { header, hash, compact_revision, hash_revision })
}

#[tonic::async_trait]
impl pb::maintenance_server::Maintenance for Maintenance {
    type SnapshotStream = CountedStream<BoxStream<'static, Result<pb::SnapshotResponse, Status>>>;

    async fn alarm(&self, r: Request<pb::AlarmRequest>) -> Result<Response<pb::AlarmResponse>, Status> {
        let (principal, r) = self.0.authenticate(r).await?;
        if r.action() == AlarmAction::Get {
            let alarms = self.0.shared.state.read().alarms.clone();
            let alarms = alarms
                .into_iter()
                .filter(|(_, alarm)| r.alarm == 0 || r.alarm == *alarm)
                .map(|(member_id, alarm)| pb::AlarmMember { member_id, alarm });
            return Ok(Response::new(pb::AlarmResponse {
                header: self.0.shared.current_header(),
                alarms: alarms.collect(),
            }));
        }
        let Outcome::Alarm(mut response) = self.0.propose(principal, Command::Alarm(r)).await? else {
            unreachable!("unexpected result type for an alarm")
        };
        self.0.shared.fill_header(&mut response.header);
        Ok(Response::new(response))
    }

    /// As in etcd, this needs no credentials, because tools use it to find the leader before they authenticate.
    async fn status(&self, _: Request<pb::StatusRequest>) -> Result<Response<pb::StatusResponse>, Status> {
        Ok(Response::new(self.status()))
    }

    /// Saves a checkpoint and truncates the log. A sparse file is then rewritten in the background.
    async fn defragment(&self, r: Request<pb::DefragmentRequest>) -> Result<Response<pb::DefragmentResponse>, Status> {
        self.0.authenticate_admin(r).await?;
        let start = Instant::now();
        self.0.shared.metrics.defragmentation_pending.store(true, Ordering::Relaxed);
        self.0.node.checkpoint().await?;
        self.0.shared.metrics.defragmentations.observe(start.elapsed());
        Ok(Response::new(pb::DefragmentResponse { header: self.0.shared.current_header() }))
    }

    async fn hash(&self, r: Request<pb::HashRequest>) -> Result<Response<pb::HashResponse>, Status> {
        self.0.authenticate_admin(r).await?;
        let start = Instant::now();
        let pb::HashKvResponse { header, hash, .. } = hash(&self.0.shared, 0).await?;
        self.0.shared.metrics.hashes.observe(start.elapsed());
        // Include the bucket's name, so that an empty store also has a non-zero hash.
        let hash = crc32fast::hash(&[&b"key"[..], &hash.to_be_bytes()].concat());
        Ok(Response::new(pb::HashResponse { header, hash }))
    }

    async fn hash_kv(&self, r: Request<pb::HashKvRequest>) -> Result<Response<pb::HashKvResponse>, Status> {
        let (_, r) = self.0.authenticate_admin(r).await?;
        let start = Instant::now();
        let hashed = hash(&self.0.shared, r.revision).await?;
        self.0.shared.metrics.revision_hashes.observe(start.elapsed());
        Ok(Response::new(hashed))
    }

    async fn snapshot(&self, r: Request<pb::SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let (principal, _) = self.0.authenticate_on_learner(r).await?;
        self.0.shared.state.read().auth.permission_checker(&principal).require_admin()?;
        self.await_earlier_writes().await;
        let shared = self.0.shared.clone();
        let stream = run_in_task(move || Ok(snapshot_stream::stream(&shared))).await?;
        Ok(self.0.stream_response(SERVICE, "Snapshot", stream))
    }

    async fn move_leader(&self, r: Request<pb::MoveLeaderRequest>) -> Result<Response<pb::MoveLeaderResponse>, Status> {
        let (_, r) = self.0.authenticate_admin(r).await?;
        self.transfer_leadership(r.target_id).await?;
        Ok(Response::new(pb::MoveLeaderResponse { header: self.0.shared.current_header() }))
    }

    async fn downgrade(&self, r: Request<pb::DowngradeRequest>) -> Result<Response<pb::DowngradeResponse>, Status> {
        let (_, r) = self.0.authenticate_admin(r).await?;
        Err(downgrade_error(r.action(), &r.version).into())
    }
}

/// Rejects a downgrade. An older etcd cannot take over a running member, and must restore a snapshot instead.
fn downgrade_error(action: DowngradeAction, version: &str) -> RequestError {
    let numbers: Vec<_> = version.split('.').map(str::parse::<u32>).collect();
    match action {
        DowngradeAction::Cancel => RequestError::NoDowngrade,
        _ if matches!(numbers[..], [Ok(_), Ok(_)] | [Ok(_), Ok(_), Ok(_)]) => RequestError::BadDowngradeTarget,
        _ => RequestError::BadDowngradeVersion,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrades_are_rejected() {
        let check = |action, version, expected| assert_eq!(downgrade_error(action, version), expected, "{version}");
        check(DowngradeAction::Validate, "3.5", RequestError::BadDowngradeTarget);
        check(DowngradeAction::Enable, "3.5.0", RequestError::BadDowngradeTarget);
        check(DowngradeAction::Enable, "three", RequestError::BadDowngradeVersion);
        check(DowngradeAction::Cancel, "", RequestError::NoDowngrade);
    }
}
