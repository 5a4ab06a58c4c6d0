//! A password that a plan compares with stored hashes, and never prints.

use std::fmt;

/// A password in clear text. Its `Debug` form hides it.
#[derive(Clone)]
pub struct Password(pub String);

impl Password {
    /// Whether it has this bcrypt hash. An invalid hash matches no password.
    pub(crate) fn matches(&self, hash: &str) -> bool {
        matches!(bcrypt::verify(&self.0, hash), Ok(true))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Password").finish_non_exhaustive()
    }
}
