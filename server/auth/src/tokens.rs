//! Simple tokens: random letters that identify a login.
//!
//! Every member receives each token through the log, and measures by itself how long the token has
//! been unused. As in etcd, a member loses its tokens when it restarts, and its clients must log in
//! again.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use quorate_planted::test_assert;
use quorate_store::auth::Login;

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
}

struct TokenTable {
    tokens: HashMap<Arc<str>, Token>,
    swept_at: Instant,
}

struct Token {
    user: Arc<str>,
    /// The auth revision of the login.
    revision: u64,
    used_at: Instant,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        let table = TokenTable { tokens: HashMap::new(), swept_at: Instant::now() };
        Self { ttl, table: Mutex::new(table) }
    }

    pub(super) fn add(&self, login: &Login) {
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
        let token = Token { user: login.user.clone(), revision: login.revision, used_at: now };
        table.tokens.insert(login.token.clone(), token);
        test_assert!(table.tokens.len() <= MAX_TOKENS, "eviction makes room for the new token");
    }

    /// The user of a token, and the auth revision of the login. Restarts the token's TTL.
    pub(super) fn user(&self, text: &str) -> Option<(Arc<str>, u64)> {
        let now = Instant::now();
        let mut table = self.table();
        let token = table.tokens.get_mut(text);
        // Expired tokens stay in the map until a later login sweeps them.
        let token = token.filter(|token| now - token.used_at < self.ttl)?;
        token.used_at = now;
        Some((token.user.clone(), token.revision))
    }

    fn table(&self) -> MutexGuard<'_, TokenTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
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

    fn login(token: Arc<str>) -> Login {
        Login { user: "al".into(), token, revision: 7 }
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
