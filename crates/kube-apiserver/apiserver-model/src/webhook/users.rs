//! The credentials that the API server presents to admission webhooks: the users of a kubeconfig, each named by a host
//! pattern.
//! https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/#authenticate-apiservers

use std::collections::HashMap;
use std::path::Path;

use anyhow::ensure;

use ::client::kubeconfig;
use ::client::outbound::User;
use uuid::Uuid;

/// Users by host pattern. Each has a unique ID, because different users must not share connections.
#[derive(Default)]
pub struct Users(HashMap<String, (Uuid, User)>);

impl std::fmt::Debug for Users {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Users {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let users = kubeconfig::read_webhook_users(path)?;
        for (name, user) in &users {
            ensure!(!user.is_anonymous(), "kubeconfig user {name:?} has no credentials");
        }
        Ok(Self(users.into_iter().map(|(name, user)| (name, (Uuid::new_v4(), user))).collect()))
    }

    /// Returns the user for the host and port of a URL. Port 443 is implied in both the URL and the pattern.
    pub(super) fn for_authority(&self, authority: &str) -> Option<&(Uuid, User)> {
        if self.0.is_empty() {
            return None;
        }
        let nearest = |host: &str| {
            let around = || host.match_indices('.').find_map(|(dot, _)| self.0.get(&format!("*{}", &host[dot..])));
            self.0.get(host).or_else(around)
        };
        let short = authority.strip_suffix(":443").unwrap_or(authority);
        nearest(&format!("{short}:443")).or_else(|| nearest(short)).or_else(|| self.0.get("*"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_host_pattern_wins() {
        let user = |name: &str| (name.to_owned(), (Uuid::new_v4(), User::default()));
        let users = Users(["a.n.svc", "*.n.svc", "*.svc:8443", "b.io:443", "*"].map(user).into());
        for (authority, expected) in [
            ("a.n.svc:443", "a.n.svc"),
            ("b.n.svc", "*.n.svc"),
            ("a.n.svc:8443", "*.svc:8443"),
            ("b.io", "b.io:443"),
            ("b.io:444", "*"),
            ("an.svc", "*"),
        ] {
            assert_eq!(users.for_authority(authority).map(|user| user.0), Some(users.0[expected].0));
        }
    }
}
