//! The users and roles, and their form in a checkpoint.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mvcc::KeyRange;

use super::guard::PermissionChecker;
use super::permissions::Permissions;
use super::{Error, Principal, ROOT};
use crate::pb::{authpb, kvraft};

/// The first auth revision. Zero is reserved for "no revision".
const FIRST_REVISION: u64 = 1;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct User {
    /// The bcrypt hash of the password. An empty string matches no password.
    pub password: String,
    /// The user can authenticate only with a client certificate.
    pub no_password: bool,
    pub roles: BTreeSet<String>,
    /// The merged permissions of all roles.
    pub permissions: Permissions,
}

impl User {
    pub fn is_root(&self) -> bool {
        self.roles.contains(ROOT)
    }
}

/// The type of each permission, by the key and range end with which it was granted.
pub(super) type Role = BTreeMap<(Bytes, Bytes), authpb::permission::Type>;

#[derive(Debug, PartialEq, Eq)]
pub struct Store {
    pub(super) enabled: bool,
    pub(super) revision: u64,
    pub(super) users: BTreeMap<String, User>,
    pub(super) roles: BTreeMap<String, Role>,
}

impl Default for Store {
    fn default() -> Store {
        Store { enabled: false, revision: FIRST_REVISION, users: BTreeMap::new(), roles: BTreeMap::new() }
    }
}

impl Store {
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    pub fn permission_checker<'a>(&'a self, principal: &'a Principal) -> PermissionChecker<'a> {
        PermissionChecker { store: self, principal }
    }

    /// Returns the user's password hash. The error does not reveal whether the user is unknown or has no password.
    pub fn password_hash(&self, user: &str) -> Result<String, Error> {
        if !self.enabled {
            return Err(Error::NotEnabled);
        }
        let user = self.users.get(user).filter(|user| !user.no_password);
        user.map(|user| user.password.clone()).ok_or(Error::Failed)
    }

    pub fn users(&self) -> Vec<String> {
        self.users.keys().cloned().collect()
    }

    pub fn roles(&self) -> Vec<String> {
        self.roles.keys().cloned().collect()
    }

    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, Error> {
        let user = self.users.get(user).ok_or(Error::UserNotFound)?;
        Ok(user.roles.iter().cloned().collect())
    }

    /// Returns the permissions of a role. Those of `root` are implicit.
    pub fn permissions_of(&self, role: &str) -> Result<Vec<authpb::Permission>, Error> {
        let permissions = self.roles.get(role).ok_or(Error::RoleNotFound)?;
        if role == ROOT {
            let all = authpb::Permission {
                perm_type: authpb::permission::Type::Readwrite.into(),
                key: Bytes::new(),
                range_end: Bytes::from_static(&[0]),
            };
            return Ok(vec![all]);
        }
        Ok(to_wire(permissions))
    }

    /// Recomputes a user's permissions from their roles.
    pub(super) fn merge_permissions(&mut self, user: &str) {
        let Some(user) = self.users.get_mut(user) else {
            return;
        };
        let permissions: Vec<_> = user
            .roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flatten()
            .map(|((key, end), kind)| (KeyRange::from_wire(key.clone(), end.clone()), *kind))
            .collect();
        user.permissions = Permissions::merge(permissions.iter().map(|(keys, kind)| (keys, *kind)));
    }

    /// Returns the users and roles in the form that a checkpoint's header stores.
    pub fn to_checkpoint(&self) -> kvraft::Auth {
        let user = |(name, user): (&String, &User)| authpb::User {
            name: Bytes::copy_from_slice(name.as_bytes()),
            password: Bytes::copy_from_slice(user.password.as_bytes()),
            roles: user.roles.iter().cloned().collect(),
            options: user.no_password.then_some(authpb::UserAddOptions { no_password: true }),
        };
        let role = |(name, permissions): (&String, &Role)| authpb::Role {
            name: Bytes::copy_from_slice(name.as_bytes()),
            key_permission: to_wire(permissions),
        };
        kvraft::Auth {
            enabled: self.enabled,
            revision: self.revision,
            users: self.users.iter().map(user).collect(),
            roles: self.roles.iter().map(role).collect(),
        }
    }

    /// Restores the users and roles from a checkpoint. `head` is `None` in checkpoints that predate authentication
    /// support.
    pub fn restore(head: Option<kvraft::Auth>) -> Store {
        let Some(head) = head else {
            return Store::default();
        };
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        let user = |user: authpb::User| {
            let restored = User {
                password: text(&user.password),
                no_password: user.options.is_some_and(|options| options.no_password),
                roles: user.roles.into_iter().collect(),
                permissions: Permissions::default(),
            };
            (text(&user.name), restored)
        };
        let role = |role: authpb::Role| {
            let name = text(&role.name);
            let permissions = role.key_permission.into_iter().map(|p| {
                let kind = p.perm_type();
                ((p.key, p.range_end), kind)
            });
            (name, permissions.collect())
        };
        let mut store = Store {
            enabled: head.enabled,
            revision: head.revision,
            users: head.users.into_iter().map(user).collect(),
            roles: head.roles.into_iter().map(role).collect(),
        };
        for name in store.users() {
            store.merge_permissions(&name);
        }
        store
    }
}

fn to_wire(permissions: &Role) -> Vec<authpb::Permission> {
    let permission = |((key, end), kind): (&(Bytes, Bytes), &authpb::permission::Type)| authpb::Permission {
        perm_type: (*kind).into(),
        key: key.clone(),
        range_end: end.clone(),
    };
    permissions.iter().map(permission).collect()
}
