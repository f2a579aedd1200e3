//! Simple tokens, kept in this member's memory. Each use extends a token's lifetime.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::RngExt;

/// The length of the random part. With 52 letters, it has 91 bits.
const RANDOM_PART_LETTERS: usize = 16;
/// Beyond this number, the least recently used token is evicted, and its holder must authenticate again.
const MAX_TOKENS: usize = 100_000;

struct TokenEntry {
    user: String,
    until: Instant,
}

pub struct SimpleTokens {
    ttl: Duration,
    assigned: Mutex<HashMap<String, TokenEntry>>,
}

impl SimpleTokens {
    pub fn new(ttl: Duration) -> SimpleTokens {
        SimpleTokens { ttl, assigned: Mutex::new(HashMap::new()) }
    }

    pub fn random_part() -> String {
        let mut rng = rand::rng();
        (0..RANDOM_PART_LETTERS).map(|_| char::from(rng.sample(rand::distr::Alphabetic))).collect()
    }

    pub fn assign(&self, token: String, user: String, now: Instant) {
        let mut assigned = self.assigned.lock();
        assigned.retain(|_, token| token.until > now);
        if assigned.len() >= MAX_TOKENS {
            let oldest = assigned.iter().min_by_key(|(_, token)| token.until).map(|(name, _)| name.clone());
            oldest.and_then(|oldest| assigned.remove(&oldest));
        }
        assigned.insert(token, TokenEntry { user, until: now + self.ttl });
    }

    /// Returns the token's user, and extends the token's lifetime.
    pub fn user(&self, token: &str, now: Instant) -> Option<String> {
        let mut assigned = self.assigned.lock();
        let found = assigned.get_mut(token).filter(|found| found.until > now)?;
        found.until = now + self.ttl;
        Some(found.user.clone())
    }

    pub fn revoke_user(&self, user: &str) {
        self.assigned.lock().retain(|_, token| token.user != user);
    }

    pub fn revoke_all(&self) {
        self.assigned.lock().clear();
    }

    /// Returns the log index of the token's assignment, which is part of the token.
    pub fn log_index_of(token: &str) -> Option<u64> {
        token.split_once('.')?.1.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_live_while_they_are_used() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let tokens = SimpleTokens::new(Duration::from_secs(10));
        for (token, user) in [("a.1", "ann"), ("b.2", "bob"), ("c.3", "ann")] {
            tokens.assign(token.to_owned(), user.to_owned(), at(0));
        }
        assert_eq!(tokens.user("a.1", at(9)).as_deref(), Some("ann"));
        assert_eq!(tokens.user("a.1", at(18)).as_deref(), Some("ann"));
        assert_eq!(tokens.user("b.2", at(10)), None);
        tokens.assign("d.4".to_owned(), "bob".to_owned(), at(20));
        assert_eq!(tokens.assigned.lock().len(), 2, "what ran out is dropped");
        tokens.revoke_user("ann");
        assert_eq!(tokens.user("a.1", at(20)), None);
        assert_eq!(tokens.user("d.4", at(20)).as_deref(), Some("bob"));
        tokens.revoke_all();
        assert_eq!(tokens.user("d.4", at(20)), None);
    }

    #[test]
    fn a_token_tells_its_index() {
        let token = format!("{}.{}", SimpleTokens::random_part(), 42);
        assert_eq!((SimpleTokens::log_index_of(&token), token.len()), (Some(42), RANDOM_PART_LETTERS + 3));
        assert_eq!(SimpleTokens::log_index_of("nonsense"), None);
        assert_eq!(SimpleTokens::log_index_of("a.b"), None);
    }
}
