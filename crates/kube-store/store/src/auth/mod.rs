//! Authorization: users, their roles, and the permissions of the roles.
//!
//! ```text
//! user "ann" --- role "reader" --- read       ["app/", "app0")
//!            \-- role "writer" --- read-write  "app/lock"
//! ```
//!
//! A user's permissions are merged into one set of disjoint ranges for reading and one for writing. A range is
//! therefore permitted if the roles cover it together, even if no single role does.
//!
//! Invariants
//! - This module uses no clock, randomness, hashing or IO. Passwords arrive hashed, and tokens are managed elsewhere.
//!   The same changes in the same order give the same permissions on every member, and permissions are checked when a
//!   command is applied.
//! - Every change increments the auth revision. A user who authenticated at an earlier revision must authenticate again
//!   before accessing a key.
//! - While authentication is enabled, there is a user `root` with the role `root`.
//! - While it is disabled, every request is allowed.

mod change;
mod guard;
mod permissions;
mod store;

pub use change::AuthEffect;
pub use guard::PermissionChecker;
pub use store::Store;

use crate::pb::kvraft;
use crate::pb::kvraft::attributed::By;
use crate::pb::kvraft::command::Op;

/// The name of the superuser, and of the role that grants all permissions.
pub const ROOT: &str = "root";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("etcdserver: root user does not exist")]
    RootUserNotExist,
    #[error("etcdserver: root user does not have root role")]
    RootRoleNotExist,
    #[error("etcdserver: user name already exists")]
    UserExists,
    #[error("etcdserver: user name is empty")]
    UserEmpty,
    #[error("etcdserver: user name not found")]
    UserNotFound,
    #[error("etcdserver: role name already exists")]
    RoleExists,
    #[error("etcdserver: role name is empty")]
    RoleEmpty,
    #[error("etcdserver: role name not found")]
    RoleNotFound,
    #[error("etcdserver: authentication failed, invalid user ID or password")]
    Failed,
    #[error("etcdserver: permission not given")]
    PermissionNotGiven,
    #[error("etcdserver: permission denied")]
    PermissionDenied,
    #[error("etcdserver: role is not granted to the user")]
    RoleNotGranted,
    #[error("etcdserver: permission is not granted to the role")]
    PermissionNotGranted,
    #[error("etcdserver: authentication is not enabled")]
    NotEnabled,
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    #[error("etcdserver: invalid auth management")]
    InvalidManagement,
    #[error("etcdserver: revision of auth store is old")]
    OldRevision,
}

/// The sender of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Principal {
    /// A client without credentials. All clients are anonymous while authentication is disabled.
    Anonymous,
    User(Caller),
    /// A cluster member that acts on its own behalf, for example to expire a lease.
    Member,
}

/// A user, and the auth revision at which the user was authenticated.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub user: String,
    pub revision: u64,
}

impl Principal {
    /// Wraps a command with this principal, for the Raft log.
    pub fn attach_to(self, op: Op) -> Op {
        let by = match self {
            Principal::Anonymous => return op,
            Principal::User(Caller { user, revision }) => By::Caller(kvraft::Caller { user, revision }),
            Principal::Member => By::Member(true),
        };
        let command = Some(Box::new(kvraft::Command { op: Some(op) }));
        Op::Attributed(Box::new(kvraft::Attributed { by: Some(by), command }))
    }
}

/// Splits a command from [`Principal::attach_to`] into its principal and its operation.
pub fn split_principal(op: Op) -> (Principal, Op) {
    let Op::Attributed(attributed) = op else {
        return (Principal::Anonymous, op);
    };
    let principal = match attributed.by {
        Some(By::Caller(kvraft::Caller { user, revision })) => Principal::User(Caller { user, revision }),
        Some(By::Member(_)) => Principal::Member,
        None => Principal::Anonymous,
    };
    let inner = attributed.command.and_then(|command| command.op);
    (principal, inner.expect("decoding rejects a command without an operation"))
}

/// Returns the operation without its principal, or `None` if this version does not know the operation.
pub fn inner_op(op: &Op) -> Option<&Op> {
    match op {
        Op::Attributed(attributed) => attributed.command.as_ref()?.op.as_ref(),
        op => Some(op),
    }
}
