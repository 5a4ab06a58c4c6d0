//! Simple tokens: random letters that identify a login.
//!
//! Every member receives the hash of each token through the log, and measures by itself how long
//! the token has been unused. As in etcd, a member loses its tokens when it restarts, and its
//! clients must log in again.
//!
//! TOKEN-1: once a cluster logs only hashes, no token that its log or its backup has is valid.
//! TOKEN-2: a member that has caught up with a logout refuses the token, whether it has applied the
//!     logout or received a later state.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_planted::test_assert;
use quorate_store::auth::{HashedLogin, Login};
use sha2::{Digest as _, Sha256};

/// Maximum number of tokens.
const MAX_TOKENS: usize = if cfg!(test) { 1_000 } else { 100_000 };
/// A full table evicts one in this many tokens, the least recently used. Finding them takes a
/// millisecond on the thread that applies the log, so this must not happen at every login.
const EVICTED_ONE_IN: usize = 100;
/// How often expired tokens are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct SimpleTokens {
    ttl: Duration,
    table: Mutex<TokenTable>,
    /// Whether some token is [`Token::is_exposed`].
    has_exposed: AtomicBool,
}

struct TokenTable {
    /// By [`hash`].
    tokens: HashMap<u128, Token>,
    swept_at: Instant,
}

struct Token {
    user: Arc<str>,
    /// The auth revision of the login.
    revision: u64,
    used_at: Instant,
    /// The log has the token itself.
    is_exposed: bool,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        let table = TokenTable { tokens: HashMap::new(), swept_at: Instant::now() };
        Self { ttl, table: Mutex::new(table), has_exposed: AtomicBool::new(false) }
    }

    pub(super) fn add(&self, login: &HashedLogin) {
        self.insert(login, false);
    }

    pub(super) fn add_exposed(&self, login: &Login) {
        self.insert(&hashed(login), true);
        self.has_exposed.store(true, Ordering::Relaxed);
    }

    /// Ends the logins whose tokens are in the log (TOKEN-1).
    pub(super) fn remove_exposed(&self) {
        if self.has_exposed.load(Ordering::Relaxed) {
            self.has_exposed.store(false, Ordering::Relaxed);
            self.table().tokens.retain(|_, token| !token.is_exposed);
        }
    }

    pub(super) fn remove(&self, token_hash: u128) {
        self.table().tokens.remove(&token_hash);
    }

    pub(super) fn clear(&self) {
        self.table().tokens.clear();
    }

    fn insert(&self, login: &HashedLogin, is_exposed: bool) {
        let now = Instant::now();
        let mut table = self.table();
        if now - table.swept_at > SWEEP_INTERVAL {
            table.swept_at = now;
            table.tokens.retain(|_, token| now - token.used_at < self.ttl);
        }
        if table.tokens.len() >= MAX_TOKENS {
            let evicted = MAX_TOKENS / EVICTED_ONE_IN;
            let mut times: Vec<_> = table.tokens.values().map(|token| token.used_at).collect();
            let (_, last_evicted, _) = times.select_nth_unstable(evicted - 1);
            let oldest = table.tokens.extract_if(|_, token| token.used_at <= *last_evicted);
            // Many tokens can share the cutoff time, so cap the count too.
            oldest.take(evicted).for_each(drop);
        }
        let token =
            Token { user: login.user.clone(), revision: login.revision, used_at: now, is_exposed };
        table.tokens.insert(login.token_hash, token);
        test_assert!(table.tokens.len() <= MAX_TOKENS, "eviction makes room for the new token");
    }

    /// The user of a token, and the auth revision of the login. Restarts the token's TTL.
    pub(super) fn user(&self, text: &str) -> Option<(Arc<str>, u64)> {
        let now = Instant::now();
        let token_hash = hash(text);
        let mut table = self.table();
        let token = table.tokens.get_mut(&token_hash);
        // Expired tokens stay in the map until a later login sweeps them.
        let token = token.filter(|token| now - token.used_at < self.ttl)?;
        token.used_at = now;
        Some((token.user.clone(), token.revision))
    }

    fn table(&self) -> MutexGuard<'_, TokenTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The same login with only the hash of its token.
pub fn hashed(login: &Login) -> HashedLogin {
    HashedLogin {
        user: login.user.clone(),
        token_hash: hash(&login.token),
        revision: login.revision,
    }
}

/// What the log has in place of a token. A token is random, so it needs no salt.
pub fn hash(token: &str) -> u128 {
    let digest = Sha256::digest(token);
    let (half, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
    u128::from_le_bytes(*half)
}

/// A token that cannot be guessed: 32 random letters from an alphabet of 32.
pub(crate) fn random() -> Arc<str> {
    let bytes: [u8; 32] = quorate_os::random();
    // 32 divides 256, so the modulo is unbiased: a token has 160 bits of entropy.
    let letters = bytes.map(|byte| b"abcdefghijkmnpqrstuvwxyzABCDEFGH"[usize::from(byte % 32)]);
    std::str::from_utf8(&letters).expect("ASCII").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn login(token: Arc<str>) -> HashedLogin {
        hashed(&Login { user: "al".into(), token, revision: 7 })
    }

    #[test]
    fn token_1_only_tokens_that_the_log_does_not_have_survive_the_upgrade() {
        let tokens = SimpleTokens::new(Duration::MAX);
        tokens.add_exposed(&Login { user: "al".into(), token: "exposed".into(), revision: 7 });
        tokens.add(&login("hashed".into()));
        assert!(tokens.user("exposed").is_some());
        tokens.remove_exposed();
        assert_eq!(tokens.user("exposed"), None);
        assert!(tokens.user("hashed").is_some());
    }

    #[test]
    fn a_token_names_its_login_until_its_time_is_over() {
        let tokens = SimpleTokens::new(Duration::from_secs(300));
        let one = random();
        let other = random();
        assert_ne!(one, other);
        tokens.add(&login(one.clone()));
        assert_eq!(tokens.user(&one), Some(("al".into(), 7)));
        assert_eq!(tokens.user(&other), None);
        let over = SimpleTokens::new(Duration::ZERO);
        over.add(&login(one.clone()));
        assert_eq!(over.user(&one), None);
    }

    #[test]
    fn least_recently_used_tokens_are_evicted_in_batches() {
        let tokens = SimpleTokens::new(Duration::MAX);
        tokens.add(&login("in use".into()));
        let mut evictions = 0;
        for number in 0..20 * MAX_TOKENS {
            let count = || tokens.table().tokens.len();
            let before = count();
            tokens.add(&login(number.to_string().into()));
            evictions += usize::from(count() <= before);
            assert!(count() <= MAX_TOKENS);
            assert!(tokens.user("in use").is_some());
        }
        assert_eq!(tokens.user("0"), None);
        assert!(evictions <= 20 * EVICTED_ONE_IN);
    }
}
