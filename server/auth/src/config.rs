//! The settings of logins.

use std::path::PathBuf;
use std::time::Duration;

use jsonwebtoken::Algorithm;

/// Authentication of users.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LoginConfig {
    /// The kind of token that a login returns.
    pub tokens: TokenKind,
    /// How long a simple token is valid after its last use; not zero.
    pub simple_ttl: Duration,
    /// bcrypt cost of new passwords, 4 to 31. Each step doubles the time.
    pub bcrypt_cost: u32,
}

/// The kind of token that a login returns.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum TokenKind {
    /// None: clients are identified by their certificates.
    None,
    /// Random text that all members store.
    Simple,
    /// A signed token that all members can verify.
    Jwt(JwtKeys),
}

/// Keys for JSON Web Tokens.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct JwtKeys {
    /// The signature algorithm.
    pub method: Algorithm,
    /// A PEM file with the public key. `None`: it is derived from the private key.
    pub public: Option<PathBuf>,
    /// A PEM file with the private key, or a file with the secret of an HMAC method (HS256 and
    /// others). `None`: no logins on this member.
    pub private: Option<PathBuf>,
    /// How long a token is valid.
    pub ttl: Duration,
}
