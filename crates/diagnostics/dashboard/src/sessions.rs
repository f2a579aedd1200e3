//! Browser sessions and the one-time link token. Secrets are looked up by hash, so timing reveals nothing about them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use daemon::CancellationToken;
use http::HeaderValue;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::Semaphore;

pub const LINK_LIFETIME: Duration = Duration::from_secs(15 * 60);
pub const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
const MAX_SESSIONS: usize = 512;
/// Chromium opens at most 255 WebSockets.
const MAX_SESSION_WEBSOCKETS: usize = 256;
/// Request bodies that one session may have in memory. Further requests wait.
const MAX_SESSION_UPLOADS: usize = 6;

type Hash = [u8; 32];

/// A user who signed in with a bearer token.
pub struct User {
    pub name: String,
    pub authorization: Mutex<HeaderValue>,
}

pub struct Session {
    /// `None` in local mode, where the kubeconfig has the credentials.
    pub user: Option<User>,
    pub websockets: Arc<Semaphore>,
    pub uploads: Semaphore,
    key: Hash,
    expires: Option<Instant>,
    closed: CancellationToken,
}

impl Session {
    pub fn user_name(&self) -> &str {
        self.user.as_ref().map_or("", |user| &user.name)
    }

    pub fn authorization(&self) -> Option<HeaderValue> {
        self.user.as_ref().map(|user| user.authorization.lock().clone())
    }

    /// Replaces the user's token with a refreshed one.
    pub fn set_token(&self, token: &str) -> anyhow::Result<()> {
        if let Some(user) = &self.user {
            *user.authorization.lock() = bearer(token)?;
        }
        Ok(())
    }

    /// Completes on sign-out, eviction or expiry.
    pub async fn ended(&self) {
        match self.expires {
            Some(expires) => tokio::time::timeout_at(expires.into(), self.closed.cancelled()).await.unwrap_or(()),
            None => self.closed.cancelled().await,
        }
    }
}

#[derive(Default)]
pub struct Sessions {
    /// The open sessions, oldest first.
    open: Mutex<Vec<Arc<Session>>>,
    /// The unused link token and its expiry.
    link: Mutex<Option<(Hash, Instant)>>,
}

/// Returns the `Authorization` header for a token.
pub fn bearer(token: &str) -> Result<HeaderValue, http::header::InvalidHeaderValue> {
    let mut value = HeaderValue::try_from(format!("Bearer {token}").into_bytes())?;
    value.set_sensitive(true);
    Ok(value)
}

fn hash(secret: &str) -> Hash {
    Sha256::digest(secret).into()
}

fn new_secret() -> String {
    hex::encode(rand::random::<[u8; 32]>())
}

impl Sessions {
    /// Returns a new link token, and invalidates the previous one.
    pub fn issue_link(&self, now: Instant) -> String {
        let token = new_secret();
        *self.link.lock() = Some((hash(&token), now + LINK_LIFETIME));
        token
    }

    /// Uses up the link token, and returns whether it was valid.
    pub fn redeem_link(&self, token: &str, now: Instant) -> bool {
        self.link.lock().take_if(|(key, expires)| *key == hash(token) && now < *expires).is_some()
    }

    /// Starts a session and returns its secret. At the limit, the user with the most sessions loses their oldest.
    pub fn create(&self, user: Option<User>, now: Instant) -> (String, Arc<Session>) {
        let secret = new_secret();
        let session = Arc::new(Session {
            expires: user.is_some().then(|| now + SESSION_LIFETIME),
            user,
            websockets: Arc::new(Semaphore::new(MAX_SESSION_WEBSOCKETS)),
            uploads: Semaphore::new(MAX_SESSION_UPLOADS),
            key: hash(&secret),
            closed: CancellationToken::new(),
        });
        let mut open = self.open.lock();
        open.push(session.clone());
        if open.len() > MAX_SESSIONS {
            let mut counts = HashMap::<&str, usize>::new();
            open.iter().for_each(|session| *counts.entry(session.user_name()).or_default() += 1);
            let victim = (0..open.len()).rev().max_by_key(|&index| counts[open[index].user_name()]);
            open.remove(victim.unwrap_or_default()).closed.cancel();
        }
        (secret, session)
    }

    /// Drops expired sessions, and returns the one with this secret.
    pub fn find(&self, secret: &str, now: Instant) -> Option<Arc<Session>> {
        let (key, mut open) = (hash(secret), self.open.lock());
        open.retain(|session| session.expires.is_none_or(|expires| now < expires));
        open.iter().find(|session| session.key == key).cloned()
    }

    pub fn close(&self, session: &Session) {
        self.open.lock().retain(|other| other.key != session.key);
        session.closed.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_link_works_once_and_in_time() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let (old, new) = (sessions.issue_link(now), sessions.issue_link(now));
        assert!(!sessions.redeem_link(&old, now));
        assert!(!sessions.redeem_link(&new, now + LINK_LIFETIME));
        assert!(sessions.redeem_link(&new, now));
        assert!(!sessions.redeem_link(&new, now));
    }

    #[test]
    fn sessions_expire_and_one_user_cannot_evict_another() {
        let (sessions, now) = (Sessions::default(), Instant::now());
        let create = |name: &str| {
            sessions.create(Some(User { name: name.into(), authorization: HeaderValue::from_static("").into() }), now).0
        };
        let (single, many) = (create("a"), ["b"; MAX_SESSIONS].map(create));
        assert_eq!(
            [&single, &many[0], &many[1]].map(|secret| sessions.find(secret, now).is_some()),
            [true, false, true]
        );
        assert!(sessions.find(&single, now + SESSION_LIFETIME).is_none());
    }
}
