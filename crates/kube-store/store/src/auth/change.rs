//! Applies changes to the users and roles.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::permissions::is_valid;
use super::store::{Role, Store, User};
use super::{Error, ROOT};
use crate::pb::authpb::permission::Type;
use crate::pb::etcdserverpb as pb;
use crate::pb::kvraft::{self, auth_change::Change};

/// The effect of a change on tokens, and on whether credentials are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthEffect {
    None,
    Enabled,
    /// Authentication was disabled, which invalidates all tokens.
    Disabled,
    /// The tokens of this user are invalidated.
    Revoked(String),
    /// The token identifies the user.
    Assigned {
        token: String,
        user: String,
    },
}

impl Store {
    /// Atomically applies the change that is at `index` in the log.
    pub fn apply(&mut self, change: Change, index: u64) -> Result<AuthEffect, Error> {
        let before = self.revision;
        let effect = match change {
            Change::Enable(_) => self.enable(),
            Change::Disable(_) => Ok(self.disable()),
            Change::UserAdd(r) => self.user_add(r),
            Change::UserDelete(r) => self.user_delete(r),
            Change::UserChangePassword(r) => self.user_change_password(r),
            Change::UserGrantRole(r) => self.user_grant_role(r),
            Change::UserRevokeRole(r) => self.user_revoke_role(&r),
            Change::RoleAdd(r) => self.role_add(r),
            Change::RoleDelete(r) => self.role_delete(&r.role),
            Change::RoleGrantPermission(r) => self.role_grant_permission(r),
            Change::RoleRevokePermission(r) => self.role_revoke_permission(r),
            Change::Authenticate(r) => self.authenticate(r, index),
        };
        assert!(effect.is_ok() || self.revision == before, "a change that is refused changes nothing");
        effect
    }

    fn bump_revision(&mut self) -> AuthEffect {
        self.revision += 1;
        AuthEffect::None
    }

    /// Enabling twice is not an error. The auth revision does not change, so existing tokens stay valid.
    fn enable(&mut self) -> Result<AuthEffect, Error> {
        if self.enabled {
            return Ok(AuthEffect::None);
        }
        let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
        if !root.is_root() {
            return Err(Error::RootRoleNotExist);
        }
        self.enabled = true;
        Ok(AuthEffect::Enabled)
    }

    fn disable(&mut self) -> AuthEffect {
        if !self.enabled {
            return AuthEffect::None;
        }
        self.enabled = false;
        self.bump_revision();
        AuthEffect::Disabled
    }

    fn user_add(&mut self, r: pb::AuthUserAddRequest) -> Result<AuthEffect, Error> {
        if r.name.is_empty() {
            return Err(Error::UserEmpty);
        }
        if self.users.contains_key(&r.name) {
            return Err(Error::UserExists);
        }
        let no_password = r.options.is_some_and(|options| options.no_password);
        let password = if no_password { String::new() } else { r.hashed_password };
        self.users.insert(r.name, User { password, no_password, ..User::default() });
        Ok(self.bump_revision())
    }

    fn user_delete(&mut self, r: pb::AuthUserDeleteRequest) -> Result<AuthEffect, Error> {
        if self.enabled && r.name == ROOT {
            return Err(Error::InvalidManagement);
        }
        self.users.remove(&r.name).ok_or(Error::UserNotFound)?;
        self.bump_revision();
        Ok(AuthEffect::Revoked(r.name))
    }

    fn user_change_password(&mut self, r: pb::AuthUserChangePasswordRequest) -> Result<AuthEffect, Error> {
        let user = self.users.get_mut(&r.name).ok_or(Error::UserNotFound)?;
        if !user.no_password {
            user.password = r.hashed_password;
        }
        self.bump_revision();
        Ok(AuthEffect::Revoked(r.name))
    }

    /// The role `root` can be granted before it was added.
    fn user_grant_role(&mut self, r: pb::AuthUserGrantRoleRequest) -> Result<AuthEffect, Error> {
        let user = self.users.get_mut(&r.user).ok_or(Error::UserNotFound)?;
        if r.role != ROOT && !self.roles.contains_key(&r.role) {
            return Err(Error::RoleNotFound);
        }
        if !user.roles.insert(r.role) {
            return Ok(AuthEffect::None);
        }
        self.merge_permissions(&r.user);
        Ok(self.bump_revision())
    }

    fn user_revoke_role(&mut self, r: &pb::AuthUserRevokeRoleRequest) -> Result<AuthEffect, Error> {
        if self.enabled && r.name == ROOT && r.role == ROOT {
            return Err(Error::InvalidManagement);
        }
        let user = self.users.get_mut(&r.name).ok_or(Error::UserNotFound)?;
        if !user.roles.remove(&r.role) {
            return Err(Error::RoleNotGranted);
        }
        self.merge_permissions(&r.name);
        Ok(self.bump_revision())
    }

    fn role_add(&mut self, r: pb::AuthRoleAddRequest) -> Result<AuthEffect, Error> {
        if r.name.is_empty() {
            return Err(Error::RoleEmpty);
        }
        if self.roles.contains_key(&r.name) {
            return Err(Error::RoleExists);
        }
        self.roles.insert(r.name, Role::new());
        Ok(self.bump_revision())
    }

    fn role_delete(&mut self, role: &str) -> Result<AuthEffect, Error> {
        if self.enabled && role == ROOT {
            return Err(Error::InvalidManagement);
        }
        self.roles.remove(role).ok_or(Error::RoleNotFound)?;
        for user in self.users_with_role(role) {
            self.users.get_mut(&user).expect("just found").roles.remove(role);
            self.merge_permissions(&user);
        }
        Ok(self.bump_revision())
    }

    fn users_with_role(&self, role: &str) -> BTreeSet<String> {
        self.users.iter().filter(|(_, user)| user.roles.contains(role)).map(|(name, _)| name.clone()).collect()
    }

    fn role_grant_permission(&mut self, r: pb::AuthRoleGrantPermissionRequest) -> Result<AuthEffect, Error> {
        let permission = r.perm.ok_or(Error::PermissionNotGiven)?;
        if !is_valid(&permission.key, &permission.range_end) {
            return Err(Error::InvalidManagement);
        }
        let kind = Type::try_from(permission.perm_type).map_err(|_| Error::InvalidManagement)?;
        let role = self.roles.get_mut(&r.name).ok_or(Error::RoleNotFound)?;
        // Copy the keys, so that they do not keep the request's buffer alive.
        role.insert((Bytes::copy_from_slice(&permission.key), Bytes::copy_from_slice(&permission.range_end)), kind);
        self.merge_permissions_of_role(&r.name);
        Ok(self.bump_revision())
    }

    fn role_revoke_permission(&mut self, r: pb::AuthRoleRevokePermissionRequest) -> Result<AuthEffect, Error> {
        let role = self.roles.get_mut(&r.role).ok_or(Error::RoleNotFound)?;
        role.remove(&(r.key, r.range_end)).ok_or(Error::PermissionNotGranted)?;
        self.merge_permissions_of_role(&r.role);
        Ok(self.bump_revision())
    }

    fn merge_permissions_of_role(&mut self, role: &str) {
        for user in self.users_with_role(role) {
            self.merge_permissions(&user);
        }
    }

    /// Assigns a token. The password was verified at the request's auth revision, so the request fails if that is
    /// outdated.
    fn authenticate(&self, r: kvraft::Authenticate, index: u64) -> Result<AuthEffect, Error> {
        self.password_hash(&r.user)?;
        if r.revision != self.revision {
            return Err(Error::OldRevision);
        }
        Ok(AuthEffect::Assigned { token: format!("{}.{index}", r.token), user: r.user })
    }
}

#[cfg(test)]
#[path = "change_tests.rs"]
mod tests;
