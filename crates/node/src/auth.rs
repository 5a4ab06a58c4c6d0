//! Authenticates clients.
//!
//! Supports simple tokens ([`tokens`]), JSON Web Tokens ([`jwt`]), passwords ([`passwords`]) and
//! the common names of client certificates. `quorate_store::auth` decides what a user may do.
//!
//! Costs are bounded:
//! - While authentication is disabled, a call only checks whether it has a token, and reads one
//!   atomic flag.
//! - bcrypt never runs on a connection's thread, and runs once for all requests with the same user
//!   and password.
//! - A flood of wrong passwords delays other clients by a few comparisons at most ([`queue`]).
//!
//! Source: docs/spec/v3-api.md §1.3, §2.10.

mod jwt;
mod passwords;
mod queue;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_store::auth::Login;
use quorate_store::{Auth, Requester};

use crate::config::{Config, TokenKind};
use jwt::Jwt;
pub use jwt::KeyError;
pub use passwords::Passwords;
use quorate_net::tls::ClientCertificate;
use tokens::SimpleTokens;
pub use tokens::random as random_token;

/// Authenticates clients.
pub struct Identities {
    /// Whether authentication is enabled in the state that this member has applied.
    enabled: AtomicBool,
    /// Hashes and compares passwords.
    pub passwords: Passwords,
    pub(crate) tokens: Tokens,
    /// Whether clients without a token are identified by the common name of their certificate.
    takes_certificates: bool,
}

pub(crate) enum Tokens {
    None,
    Simple(SimpleTokens),
    Jwt(Box<Jwt>),
}

/// The credentials of a call.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    token: Option<Arc<str>>,
    common_name: Option<Arc<str>>,
}

impl Caller {
    /// Reads the credentials from a call's metadata and from the certificate of its connection.
    pub fn of(token: Option<&[u8]>, certificate: Option<&ClientCertificate>) -> Self {
        let token = token.map(|text| {
            let text = String::from_utf8_lossy(text);
            Arc::from(text.strip_prefix("Bearer ").unwrap_or(&text))
        });
        let name = certificate.map(|certificate| &certificate.common_name);
        Self {
            token,
            common_name: name.filter(|name| !name.is_empty()).cloned(),
        }
    }

    /// Whether the call has a token. If so, authentication may be enabled although this member does
    /// not know it yet.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }
}

impl Identities {
    /// Reads the key files that the flags name.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn load(config: &Config, auth: &Auth) -> Result<Self, KeyError> {
        let logins = &config.logins;
        let tokens = match &logins.tokens {
            TokenKind::None => Tokens::None,
            TokenKind::Simple => Tokens::Simple(SimpleTokens::new(logins.simple_ttl)),
            TokenKind::Jwt(keys) => Tokens::Jwt(Box::new(Jwt::load(keys)?)),
        };
        Ok(Self {
            enabled: AtomicBool::new(auth.is_enabled()),
            passwords: Passwords::new(logins.bcrypt_cost),
            tokens,
            takes_certificates: config.client_cert_auth,
        })
    }

    /// Whether clients must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// Updates the flag from the applied state. Called before the write lock of that state is
    /// released.
    pub(crate) fn follow(&self, auth: &Auth) {
        if self.is_enabled() != auth.is_enabled() {
            self.enabled.store(auth.is_enabled(), Ordering::Relaxed);
        }
    }

    /// Stores the token of an applied login. Another member may have processed the login.
    pub(crate) fn logged_in(&self, login: &Login) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.add(login);
        }
    }

    /// Identifies a caller from this member's applied state.
    ///
    /// Returns `None` for an invalid or expired token, and if this member has not applied the login
    /// yet.
    pub fn of(&self, caller: &Caller, auth: &Auth) -> Option<Requester> {
        if !auth.is_enabled() {
            return Some(Requester::Anonymous);
        }
        let Some(token) = &caller.token else {
            return Some(match &caller.common_name {
                Some(name) if self.takes_certificates => Requester::User {
                    name: name.clone(),
                    revision: auth.revision(),
                },
                _ => Requester::Anonymous,
            });
        };
        let found = match &self.tokens {
            Tokens::None => None,
            Tokens::Simple(tokens) => tokens
                .user(token)
                .filter(|(name, revision)| auth.is_logged_in(name, *revision)),
            Tokens::Jwt(jwt) => jwt.user(token),
        };
        found.map(|(name, revision)| Requester::User { name, revision })
    }
}
