//! This member's authentication state: whether credentials are checked, its tokens, and password hashing.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tokio::sync::Semaphore;
use tonic::Status;

use crate::auth::{self, AuthEffect, Error};
use crate::error::RequestError;
use crate::token::{Config, Tokens};

/// The limit of concurrent bcrypt operations. Each takes tens of milliseconds of CPU time.
const MAX_CONCURRENT_HASHES: usize = 4;
/// bcrypt would truncate a longer password.
const MAX_PASSWORD_BYTES: usize = 72;

pub struct Authenticator {
    /// A copy of the replicated setting, used only to skip parsing credentials. Authorization uses the replicated
    /// state.
    enabled: AtomicBool,
    pub tokens: Tokens,
    bcrypt_cost: u32,
    hash_permits: Arc<Semaphore>,
}

impl Authenticator {
    pub fn new(tokens: Config, bcrypt_cost: u32) -> Authenticator {
        let hash_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES));
        Authenticator { enabled: AtomicBool::new(false), tokens: tokens.into(), bcrypt_cost, hash_permits }
    }

    pub fn enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// Resets to a state that was loaded from a checkpoint or a snapshot. The skipped entries may have invalidated
    /// tokens, so all simple tokens are dropped and their holders must authenticate again.
    pub fn reset_to(&self, auth: &auth::Store) {
        self.set_enabled(auth.enabled());
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.revoke_all();
        }
    }

    fn set_enabled(&self, enabled: bool) {
        self.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Applies the effect of an auth change. Called in log order, while the state's write lock is held.
    pub fn apply_effect(&self, effect: &AuthEffect) {
        match (effect, &self.tokens) {
            (AuthEffect::Enabled, _) => self.set_enabled(true),
            (AuthEffect::Disabled, Tokens::Jwt(_)) => self.set_enabled(false),
            (AuthEffect::Disabled, Tokens::Simple(tokens)) => {
                self.set_enabled(false);
                tokens.revoke_all();
            }
            (AuthEffect::Revoked(user), Tokens::Simple(tokens)) => tokens.revoke_user(user),
            (AuthEffect::Assigned { token, user }, Tokens::Simple(tokens)) => {
                tokens.assign(token.clone(), user.clone(), Instant::now());
            }
            // A JWT carries its auth revision, which invalidates it.
            (AuthEffect::None, _) | (AuthEffect::Revoked(_) | AuthEffect::Assigned { .. }, Tokens::Jwt(_)) => {}
        }
    }

    pub async fn hash(&self, password: String) -> Result<String, Status> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(Status::unknown("bcrypt: password length exceeds 72 bytes"));
        }
        let cost = self.bcrypt_cost;
        let hashed = self.run_bcrypt(move || bcrypt::hash(password, cost)).await?;
        hashed.map_err(|error| Status::internal(format!("failed to hash the password: {error}")))
    }

    pub async fn verify(&self, password: String, hash: String) -> Result<(), Status> {
        let fits = password.len() <= MAX_PASSWORD_BYTES;
        let verified = self.run_bcrypt(move || bcrypt::verify(password, &hash)).await?;
        if fits && verified.unwrap_or(false) { Ok(()) } else { Err(Error::Failed.into()) }
    }
    /// Runs `hashing` on a blocking thread, at most [`MAX_CONCURRENT_HASHES`] at a time.
    async fn run_bcrypt<T: Send + 'static>(&self, hashing: impl FnOnce() -> T + Send + 'static) -> Result<T, Status> {
        let permit = self.hash_permits.clone().acquire_owned().await.map_err(|_| RequestError::Stopped)?;
        let done = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            hashing()
        });
        done.await.map_err(|_| RequestError::Stopped.into())
    }
}
