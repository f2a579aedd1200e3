//! Request errors, with the gRPC codes and messages that etcd's clients match.

use tonic::{Code, Status};

use crate::auth;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    #[error("etcdserver: key not found")]
    KeyNotFound,
    #[error("etcdserver: value is provided")]
    ValueProvided,
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    #[error("etcdserver: request is too large")]
    RequestTooLarge,
    #[error("etcdserver: too many requests")]
    TooManyRequests,
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    #[error("etcdserver: no space left on the store's disk")]
    DiskFull,
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    #[error("etcdserver: too large lease TTL")]
    LeaseTtlTooLarge,
    #[error("etcdserver: member not found")]
    MemberNotFound,
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    #[error("etcdserver: given member URLs are invalid")]
    BadMemberUrls,
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStarted,
    /// The leader dropped this membership change because another one was pending. It is retried, so no client sees this
    /// error.
    #[error("etcdserver: another membership change is in progress")]
    ConfChangePending,
    #[error("etcdserver: unhealthy cluster")]
    Unhealthy,
    #[error("etcdserver: not leader")]
    NotLeader,
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    LeaderTransferTimedOut,
    #[error("etcdserver: rpc not supported for learner")]
    NotForLearner,
    #[error("etcdserver: wrong downgrade target version format")]
    BadDowngradeVersion,
    #[error("etcdserver: invalid downgrade target version")]
    BadDowngradeTarget,
    #[error("etcdserver: no inflight downgrade")]
    NoDowngrade,
    #[error("etcdserver: no leader")]
    NoLeader,
    #[error("etcdserver: request timed out")]
    TimedOut,
    #[error("etcdserver: server stopped")]
    Stopped,
    #[error("mutex: session is expired")]
    SessionExpired,
    #[error("election: not leader")]
    NotElected,
    #[error("election: no leader")]
    NobodyElected,
    #[error("\"leader\" field must be provided")]
    NoLeaderKey,
    #[error(transparent)]
    Auth(#[from] auth::Error),
}

impl RequestError {
    fn code(self) -> Code {
        use RequestError::*;
        match self {
            EmptyKey | KeyNotFound | ValueProvided | LeaseProvided | TooManyOps | DuplicateKey | InvalidSortOption
            | RequestTooLarge | BadMemberUrls | BadDowngradeVersion | BadDowngradeTarget => Code::InvalidArgument,
            Compacted | FutureRevision | LeaseTtlTooLarge => Code::OutOfRange,
            NoSpace | DiskFull | TooManyRequests => Code::ResourceExhausted,
            Corrupt => Code::DataLoss,
            LeaseNotFound | MemberNotFound => Code::NotFound,
            LeaseExists | BadLeaderTransferee | MemberExists | PeerUrlExists | MemberNotLearner | LearnerNotReady
            | TooManyLearners | NotEnoughStarted | NotLeader | NoDowngrade => Code::FailedPrecondition,
            NoLeader | TimedOut | Stopped | Unhealthy | LeaderTransferTimedOut | NotForLearner | ConfChangePending => {
                Code::Unavailable
            }
            SessionExpired | NotElected | NobodyElected | NoLeaderKey => Code::Unknown,
            Auth(error) => auth_code(error),
        }
    }
}

fn auth_code(error: auth::Error) -> Code {
    use auth::Error::*;
    match error {
        UserEmpty | RoleEmpty | Failed | PermissionNotGiven | InvalidManagement | OldRevision => Code::InvalidArgument,
        RootUserNotExist | RootRoleNotExist | UserExists | UserNotFound | RoleExists | RoleNotFound
        | RoleNotGranted | PermissionNotGranted | NotEnabled => Code::FailedPrecondition,
        PermissionDenied => Code::PermissionDenied,
        InvalidToken => Code::Unauthenticated,
    }
}

impl From<RequestError> for Status {
    fn from(refusal: RequestError) -> Status {
        Status::new(refusal.code(), refusal.to_string())
    }
}

impl From<auth::Error> for Status {
    fn from(error: auth::Error) -> Status {
        RequestError::from(error).into()
    }
}

impl From<mvcc::Error> for RequestError {
    fn from(error: mvcc::Error) -> RequestError {
        match error {
            mvcc::Error::Compacted { .. } => RequestError::Compacted,
            mvcc::Error::FutureRevision => RequestError::FutureRevision,
            mvcc::Error::KeyNotFound => RequestError::KeyNotFound,
            mvcc::Error::LeaseNotFound => RequestError::LeaseNotFound,
            mvcc::Error::LeaseExists => RequestError::LeaseExists,
            mvcc::Error::LeaseTtlTooLarge => RequestError::LeaseTtlTooLarge,
        }
    }
}
