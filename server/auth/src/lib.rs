//! Authenticates clients.
//!
//! Supports simple tokens (`tokens`), JSON Web Tokens (`jwt`), passwords (`passwords`) and the
//! common names of client certificates. `quorate_store::auth` decides what a user may do. This
//! crate neither reads nor writes the log: `quorate_node::Logins` catches up with the cluster, and
//! replicates a login.
//!
//! Costs are bounded:
//! - While authentication is disabled, a call only checks whether it has a token, and reads one
//!   atomic flag.
//! - bcrypt never runs on a connection's thread, and runs once for all requests with the same user
//!   and password.
//! - A flood of wrong passwords delays other clients by a few comparisons at most (`queue`).
//!
//! Source: docs/spec/v3-api.md §1.3, §2.10.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod config;
mod jwt;
mod passwords;
mod queue;
mod tokens;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_net::tls::ClientCertificate;
use quorate_store::auth::Reply;
use quorate_store::{Auth, Requester};

pub use config::{JwtKeys, LoginConfig, TokenKind};
use jwt::Jwt;
pub use jwt::KeyError;
pub use passwords::Passwords;
use tokens::SimpleTokens;
pub use tokens::{hash as token_hash, hashed};

/// Authenticates clients.
pub struct Identities {
    /// Whether authentication is enabled in the state that this member has applied.
    enabled: AtomicBool,
    /// Hashes and compares passwords.
    pub passwords: Passwords,
    tokens: Tokens,
    /// Whether clients without a token are identified by the common name of their certificate.
    takes_certificates: bool,
}

enum Tokens {
    None,
    Simple(SimpleTokens),
    Jwt(Box<Jwt>),
}

/// The token for a user who has logged in.
pub enum NewToken {
    /// Every member can verify its signature, so the login needs no log entry.
    Signed(Arc<str>),
    /// It is valid on the members that have applied the login.
    Simple(Arc<str>),
}

/// The credentials of a call.
#[derive(Clone, Debug, Default)]
pub struct Caller {
    token: Option<Arc<str>>,
    certificate: Option<ClientCertificate>,
    /// See [`Self::identified_as`].
    identity: Option<Requester>,
}

impl Caller {
    /// Reads the credentials from a call's metadata and from the certificate of its connection.
    pub fn of(token: Option<&[u8]>, certificate: Option<&ClientCertificate>) -> Self {
        let token = token.map(|text| {
            let text = String::from_utf8_lossy(text);
            Arc::from(text.trim_prefix("Bearer "))
        });
        Self { token, certificate: certificate.cloned(), identity: None }
    }

    /// This member itself, which may do everything.
    pub fn member() -> Self {
        Self { identity: Some(Requester::Member), ..Self::default() }
    }

    /// The same caller, who stays this user when its token expires. For calls that wait. The
    /// user's current rights still apply, and a new password still ends the login.
    #[must_use]
    pub fn identified_as(&self, requester: Requester) -> Self {
        Self {
            identity: matches!(requester, Requester::User { .. }).then_some(requester),
            ..self.clone()
        }
    }

    /// Its token, or whatever else it has sent in that header.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Whether the call has a token. If so, authentication may be enabled although this member does
    /// not know it yet.
    pub fn has_token(&self) -> bool {
        self.token.is_some()
    }
}

impl Identities {
    /// Reads the key files that the flags name. `takes_certificates` is `--client-cert-auth`.
    ///
    /// # Errors
    /// [`KeyError`].
    pub fn load(logins: &LoginConfig, takes_certificates: bool) -> Result<Self, KeyError> {
        let tokens = match &logins.tokens {
            TokenKind::None => Tokens::None,
            TokenKind::Simple => Tokens::Simple(SimpleTokens::new(logins.simple_ttl)),
            TokenKind::Jwt(keys) => Tokens::Jwt(Box::new(Jwt::load(keys)?)),
        };
        Ok(Self {
            enabled: AtomicBool::new(false),
            passwords: Passwords::new(logins.bcrypt_cost),
            tokens,
            takes_certificates,
        })
    }

    /// The kind of tokens and their key, which must be the same on all members.
    pub fn describe_tokens(&self) -> String {
        match &self.tokens {
            Tokens::None => "none".to_owned(),
            Tokens::Simple(_) => "simple".to_owned(),
            Tokens::Jwt(jwt) => jwt.describe(),
        }
    }

    /// Whether clients must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.enabled.load(Ordering::Relaxed)
    }

    /// The user that a certificate names, with `--client-cert-auth`.
    pub fn user_of<'a>(&self, certificate: &'a ClientCertificate) -> Option<&'a Arc<str>> {
        let name = &certificate.common_name;
        (self.takes_certificates && !name.is_empty()).then_some(name)
    }

    /// Updates the flag from the applied state. Called before the write lock of that state is
    /// released.
    pub fn follow(&self, auth: &Auth) {
        // Every request reads this flag, so avoid invalidating its cache line needlessly.
        if self.is_enabled() != auth.is_enabled() {
            self.enabled.store(auth.is_enabled(), Ordering::Relaxed);
        }
    }

    /// A token for a user who was authenticated at this auth revision; `None` if this member issues
    /// no tokens.
    pub fn new_token(&self, name: &str, revision: u64) -> Option<NewToken> {
        match &self.tokens {
            Tokens::None => None,
            Tokens::Jwt(jwt) => jwt.make(name, revision).map(NewToken::Signed),
            Tokens::Simple(_) => Some(NewToken::Simple(tokens::random())),
        }
    }

    /// Stores or removes the token if this is the reply to a login or a logout. Another member may
    /// have processed that.
    pub fn note_applied(&self, reply: &Reply) {
        let Tokens::Simple(tokens) = &self.tokens else { return };
        match reply {
            Reply::HashedLogin(login) => tokens.add(login),
            Reply::Login(login) => tokens.add_exposed(login),
            Reply::Logout { token_hash } => tokens.remove(*token_hash),
            Reply::Done | Reply::User { .. } | Reply::Role(_) => {}
        }
    }

    /// Ends the logins whose tokens are in the log. Their clients log in again.
    pub fn end_exposed_logins(&self) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.remove_exposed();
        }
    }

    /// Ends the login of a simple token on this member. Returns false if it has no simple tokens.
    pub fn end_login(&self, token: &str) -> bool {
        let Tokens::Simple(tokens) = &self.tokens else { return false };
        tokens.remove(token_hash(token));
        true
    }

    /// Ends the logins of all simple tokens on this member. Their clients log in again.
    pub fn end_all_logins(&self) {
        if let Tokens::Simple(tokens) = &self.tokens {
            tokens.clear();
        }
    }

    /// When a valid JWT expires, in seconds since 1970; `None` for any other token.
    pub fn jwt_expiry_s(&self, token: &str) -> Option<u64> {
        let Tokens::Jwt(jwt) = &self.tokens else { return None };
        jwt.expiry_s(token)
    }

    /// Identifies a caller from this member's applied state.
    ///
    /// Returns `None` for an invalid or expired token, and if this member has not applied the login
    /// yet.
    pub fn of(&self, caller: &Caller, auth: &Auth) -> Option<Requester> {
        if !auth.is_enabled() {
            return Some(Requester::Anonymous);
        }
        if caller.identity.is_some() {
            return caller.identity.clone();
        }
        // As in etcd, a token takes precedence over the certificate, even if the token is invalid.
        let Some(token) = &caller.token else {
            let certificate = caller.certificate.as_ref();
            return Some(match certificate.and_then(|certificate| self.user_of(certificate)) {
                Some(name) => Requester::User { name: name.clone(), revision: auth.revision() },
                None => Requester::Anonymous,
            });
        };
        let found = match &self.tokens {
            Tokens::None => None,
            Tokens::Simple(tokens) => {
                tokens.user(token).filter(|(name, revision)| auth.is_logged_in(name, *revision))
            }
            Tokens::Jwt(jwt) => jwt.user(token),
        };
        found.map(|(name, revision)| Requester::User { name, revision })
    }
}
