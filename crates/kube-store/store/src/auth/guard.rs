//! Permission checks for one principal, against one state of the users and roles.

use bytes::Bytes;
use mvcc::{KeyRange, Lease, Leases};

use super::permissions::Permissions;
use super::store::{Store, User};
use super::{Caller, Error, Principal};
use crate::pb::etcdserverpb as pb;
use crate::pb::etcdserverpb::request_op::Request;
use crate::pb::kvraft::auth_change::Change;

#[derive(Clone, Copy)]
pub struct PermissionChecker<'a> {
    pub(super) store: &'a Store,
    pub(super) principal: &'a Principal,
}

impl<'a> PermissionChecker<'a> {
    /// Returns the user to check, or `None` if authentication is disabled or the principal is a member.
    fn caller(&self) -> Result<Option<&'a Caller>, Error> {
        match self.principal {
            _ if !self.store.enabled => Ok(None),
            Principal::Member => Ok(None),
            Principal::Anonymous => Err(Error::UserEmpty),
            Principal::User(caller) => Ok(Some(caller)),
        }
    }

    fn user(&self, caller: &Caller) -> Option<&'a User> {
        self.store.users.get(&caller.user)
    }

    /// Returns the principal's permissions, or `None` if it is unrestricted.
    fn restrictions(&self) -> Result<Option<&'a Permissions>, Error> {
        let Some(caller) = self.caller()? else {
            return Ok(None);
        };
        if caller.revision < self.store.revision {
            return Err(Error::OldRevision);
        }
        let user = self.user(caller).ok_or(Error::PermissionDenied)?;
        Ok((!user.is_root()).then_some(&user.permissions))
    }

    pub fn require_authenticated(&self) -> Result<(), Error> {
        self.caller().map(|_| ())
    }

    /// Requires the role `root`. The caller's auth revision is not checked, because otherwise a JWT would be valid for
    /// only one auth change.
    pub fn require_admin(&self) -> Result<(), Error> {
        let Some(caller) = self.caller()? else {
            return Ok(());
        };
        let user = self.user(caller).ok_or(Error::UserNotFound)?;
        if user.is_root() { Ok(()) } else { Err(Error::PermissionDenied) }
    }

    fn check(&self, may: impl FnOnce(&Permissions) -> bool) -> Result<(), Error> {
        match self.restrictions()? {
            Some(permissions) if !may(permissions) => Err(Error::PermissionDenied),
            _ => Ok(()),
        }
    }

    pub fn check_read(&self, keys: &KeyRange) -> Result<(), Error> {
        self.check(|permissions| permissions.may_read(keys))
    }

    pub fn check_range(&self, r: &pb::RangeRequest) -> Result<(), Error> {
        self.check(|permissions| may_range(permissions, r))
    }

    pub fn check_put(&self, r: &pb::PutRequest, leases: &Leases) -> Result<(), Error> {
        self.check(|permissions| may_put(permissions, r, leases))
    }

    pub fn check_delete(&self, r: &pb::DeleteRangeRequest) -> Result<(), Error> {
        self.check(|permissions| may_delete(permissions, r))
    }

    pub fn check_txn(&self, r: &pb::TxnRequest, leases: &Leases) -> Result<(), Error> {
        self.check(|permissions| may_txn(permissions, r, leases))
    }

    /// Requires write access to all keys of a lease, as attaching to it or revoking it does.
    pub fn check_lease_write(&self, lease: Option<&Lease>) -> Result<(), Error> {
        self.check(|permissions| lease_key_ranges(lease).all(|key| permissions.may_write(&key)))
    }

    /// Requires read access to all keys of a lease, as listing them does.
    pub fn check_lease_read(&self, lease: Option<&Lease>) -> Result<(), Error> {
        self.check(|permissions| lease_key_ranges(lease).all(|key| permissions.may_read(&key)))
    }

    /// Anyone may authenticate. All other auth changes require the role `root`.
    pub fn check_auth_change(&self, change: &Change) -> Result<(), Error> {
        match change {
            Change::Authenticate(_) => Ok(()),
            _ => self.require_admin(),
        }
    }

    /// Users may read their own record. Other records require the role `root`.
    pub fn check_user_get(&self, name: &str) -> Result<(), Error> {
        match self.caller()? {
            Some(caller) if caller.user == name => Ok(()),
            _ => self.require_admin(),
        }
    }

    pub fn check_role_get(&self, role: &str) -> Result<(), Error> {
        let user = self.caller()?.and_then(|caller| self.user(caller));
        if user.is_some_and(|user| user.roles.contains(role)) { Ok(()) } else { self.require_admin() }
    }
}

fn key_range(key: &Bytes, range_end: &Bytes) -> KeyRange {
    KeyRange::from_wire(key.clone(), range_end.clone())
}

fn lease_key_ranges(lease: Option<&Lease>) -> impl Iterator<Item = KeyRange> {
    lease.into_iter().flat_map(|lease| &lease.keys).map(|key| KeyRange::Single(key.clone()))
}

fn may_range(permissions: &Permissions, r: &pb::RangeRequest) -> bool {
    permissions.may_read(&key_range(&r.key, &r.range_end))
}

/// `prev_kv` also requires read access, and a lease requires write access to all keys that are attached to it.
fn may_put(permissions: &Permissions, r: &pb::PutRequest, leases: &Leases) -> bool {
    let key = KeyRange::Single(r.key.clone());
    permissions.may_write(&key)
        && (!r.prev_kv || permissions.may_read(&key))
        && lease_key_ranges(leases.get(r.lease)).all(|key| permissions.may_write(&key))
}

fn may_delete(permissions: &Permissions, r: &pb::DeleteRangeRequest) -> bool {
    let keys = key_range(&r.key, &r.range_end);
    permissions.may_write(&keys) && (!r.prev_kv || permissions.may_read(&keys))
}

/// Checks the comparisons and the operations of both branches.
fn may_txn(permissions: &Permissions, r: &pb::TxnRequest, leases: &Leases) -> bool {
    let may = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestRange(r)) => may_range(permissions, r),
        Some(Request::RequestPut(r)) => may_put(permissions, r, leases),
        Some(Request::RequestDeleteRange(r)) => may_delete(permissions, r),
        Some(Request::RequestTxn(r)) => may_txn(permissions, r, leases),
        None => true,
    };
    r.compare.iter().all(|compare| permissions.may_read(&key_range(&compare.key, &compare.range_end)))
        && r.success.iter().chain(&r.failure).all(may)
}

#[cfg(test)]
#[path = "guard_tests.rs"]
mod tests;
