//! The metadata that identifies the sender and the receiver of every peer request, and its validation.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use tonic::metadata::MetadataMap;
use tonic::{Code, Request, Status};

use crate::incarnations::WalIncarnations;

/// A larger clock difference is logged. It does not harm the data, but it confuses logs and certificate validity.
const MAX_CLOCK_SKEW_MS: u64 = 1_000;
const CLUSTER_ID_HEADER: &str = "cluster-id";
const SENDER_HEADER: &str = "member-from";
const RECEIVER_HEADER: &str = "member-to";
const CLOCK_HEADER: &str = "clock-ms";
/// The sender's incarnation number, and the one that the sender first saw from the receiver.
const SENDER_INCARNATION_HEADER: &str = "incarnation-from";
const RECEIVER_INCARNATION_HEADER: &str = "incarnation-to";
/// The minimum interval between warnings about clock skew.
const WARN_INTERVAL_MS: u64 = 10_000;
/// etcd's error messages, which operators search for.
const CLUSTER_MISMATCH: &str = "cluster ID mismatch";
pub const REMOVED: &str = "the member has been permanently removed from the cluster";
const DATA_DIR_REPLACED: &str = "the member's data directory is not the one that it had, so it has forgotten what it \
                                 acknowledged: remove the member, and add it again";

/// This member's identity in peer requests.
#[derive(Debug, Clone, Default)]
pub struct Identity {
    pub cluster_id: u64,
    pub from: u64,
    pub incarnations: Arc<WalIncarnations>,
}

/// Returns whether the error means that the sender is permanently rejected.
pub(crate) fn is_permanent_rejection(refusal: &Status) -> bool {
    refusal.code() == Code::PermissionDenied && [REMOVED, DATA_DIR_REPLACED].contains(&refusal.message())
}

pub fn clock_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_millis()).unwrap_or(u64::MAX)
}

impl Identity {
    pub fn request<T>(&self, message: T, to: u64) -> Request<T> {
        let mut request = Request::new(message);
        let text = |value: String| value.parse().expect("digits are valid metadata");
        let metadata = request.metadata_mut();
        metadata.insert(CLUSTER_ID_HEADER, text(format!("{:x}", self.cluster_id)));
        metadata.insert(SENDER_HEADER, text(format!("{:x}", self.from)));
        metadata.insert(RECEIVER_HEADER, text(format!("{to:x}")));
        metadata.insert(CLOCK_HEADER, text(clock_ms().to_string()));
        let (own, known) = (self.incarnations.own_number(), self.incarnations.peer_number(to));
        for (key, number) in [(SENDER_INCARNATION_HEADER, own), (RECEIVER_INCARNATION_HEADER, known)] {
            if let Some(number) = number {
                metadata.insert(key, text(format!("{number:x}")));
            }
        }
        request
    }

    /// Returns the sender's ID, if the sender belongs to this cluster and addressed this member.
    pub fn check(&self, metadata: &MetadataMap, removed: impl Fn(u64) -> bool) -> Result<u64, Status> {
        let (Some(cluster), Some(from), Some(to)) = (
            metadata_number(metadata, CLUSTER_ID_HEADER),
            metadata_number(metadata, SENDER_HEADER),
            metadata_number(metadata, RECEIVER_HEADER),
        ) else {
            return Err(Status::invalid_argument("the peer request has no valid cluster ID or member IDs"));
        };
        if cluster != self.cluster_id {
            let text = format!(
                "{CLUSTER_MISMATCH}: the sender is in cluster {cluster:x}, the receiver in {:x}",
                self.cluster_id
            );
            return Err(Status::failed_precondition(text));
        }
        if to != self.from {
            let text = format!("member ID mismatch: the request is for {to:x}, but reached {:x}", self.from);
            return Err(Status::failed_precondition(text));
        }
        if removed(from) {
            return Err(Status::permission_denied(REMOVED));
        }
        self.check_incarnations(from, metadata)?;
        self.compare_clocks(from, metadata);
        Ok(from)
    }

    /// Requests without incarnation numbers, which older versions send, are accepted.
    fn check_incarnations(&self, from: u64, metadata: &MetadataMap) -> Result<(), Status> {
        let (own, expected) = (self.incarnations.own_number(), metadata_number(metadata, RECEIVER_INCARNATION_HEADER));
        if expected.is_some() && expected != own {
            // This member lost its data, not the sender. A different error code keeps the sender from stopping.
            return Err(Status::failed_precondition(DATA_DIR_REPLACED));
        }
        let Some(theirs) = metadata_number(metadata, SENDER_INCARNATION_HEADER) else { return Ok(()) };
        match self.incarnations.matches_or_record(from, theirs) {
            Ok(true) => Ok(()),
            Ok(false) => Err(Status::permission_denied(DATA_DIR_REPLACED)),
            Err(error) => Err(Status::internal(format!("{error:#}"))),
        }
    }

    fn compare_clocks(&self, from: u64, metadata: &MetadataMap) {
        let theirs = metadata.get(CLOCK_HEADER).and_then(|v| v.to_str().ok()?.parse::<u64>().ok());
        let Some(skew) = theirs.map(|theirs| theirs.abs_diff(clock_ms())) else { return };
        if skew > MAX_CLOCK_SKEW_MS && is_skew_warning_due() {
            let peer = format!("{from:x}");
            tracing::warn!(
                peer,
                skew_ms = skew,
                "the clock difference against a peer is too high; synchronize the clocks"
            );
        }
    }
}

fn metadata_number(metadata: &MetadataMap, key: &str) -> Option<u64> {
    u64::from_str_radix(metadata.get(key)?.to_str().ok()?, 16).ok()
}

fn is_skew_warning_due() -> bool {
    static LAST_WARNING_MS: AtomicU64 = AtomicU64::new(0);
    let (now, last_warning) = (clock_ms(), LAST_WARNING_MS.load(Ordering::Relaxed));
    let due = now.abs_diff(last_warning) >= WARN_INTERVAL_MS;
    due && LAST_WARNING_MS.compare_exchange(last_warning, now, Ordering::Relaxed, Ordering::Relaxed).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::incarnations;

    #[test]
    fn only_members_of_the_same_cluster_are_accepted() {
        let member = |cluster_id, from| Identity { cluster_id, from, ..Identity::default() };
        let me = member(0xabc, 1);
        let check = |caller: Identity, to: u64, expected: Result<u64, Code>| {
            let request = caller.request((), to);
            assert_eq!(me.check(request.metadata(), |id| id == 9).map_err(|s| s.code()), expected);
        };
        check(member(0xabc, 2), 1, Ok(2));
        check(member(0xabd, 2), 1, Err(Code::FailedPrecondition));
        check(member(0xabc, 2), 3, Err(Code::FailedPrecondition));
        check(member(0xabc, 9), 1, Err(Code::PermissionDenied));
        assert_eq!(me.check(&MetadataMap::new(), |_| false).map_err(|s| s.code()), Err(Code::InvalidArgument));
    }

    #[test]
    fn a_member_that_lost_its_data_is_rejected_in_both_directions() {
        let dirs = [(); 3].map(|()| tempfile::tempdir().expect("a temporary directory"));
        let member = |from, dir: usize| {
            let incarnations = Arc::new(incarnations::open(dirs[dir].path()).expect("writable"));
            Identity { cluster_id: 0xabc, from, incarnations }
        };
        let (one, two, two_anew) = (member(1, 0), member(2, 1), member(2, 2));
        let check = |caller: &Identity,
                     called: &Identity,
                     expected: Result<u64, Code>,
                     is_permanent_rejection: bool| {
            let answer = called.check(caller.request((), called.from).metadata(), |_| false);
            assert_eq!(answer.as_ref().is_err_and(super::is_permanent_rejection), is_permanent_rejection, "{answer:?}");
            assert_eq!(answer.map_err(|s| s.code()), expected);
        };
        check(&two, &one, Ok(2), false);
        check(&two_anew, &one, Err(Code::PermissionDenied), true);
        check(&one, &two_anew, Err(Code::FailedPrecondition), false);
        check(&one, &two, Ok(1), false);
        let older_version = Identity { incarnations: Arc::default(), ..two };
        check(&older_version, &one, Ok(2), false);
    }
}
