//! The bounds on data that is copied into a tenant, and the errors beyond them.
//!
//! A customer's snapshot or etcd is untrusted, and mirror commands bypass the checks of the API.
//! [`Store::admit`](crate::Store::admit) applies these bounds to them instead.
//!
//! IMPORT-1: a copy gives a tenant nothing that costs its neighbours more than [`HEADROOM`] times
//!     what its clients could have written.
//! IMPORT-2: data that a tenant's clients have written within its limits is never refused.
//!
//! Rules: docs/formats/command.md.

use alloc::format;
use alloc::string::String;

use super::limits::Limit;
use crate::Revision;

/// The factor by which a copy may exceed a limit. Clients can overshoot some limits with one
/// command, and a repeated copy has old and new keys for a while.
pub const HEADROOM: u64 = 2;

/// Leases that a copy may have beyond its limit, because the history of its keys names them.
pub const HISTORY_LEASES: u64 = 1_000_000;

/// The highest bcrypt cost of a tenant's password: about a quarter of a second. All tenants wait
/// for the same threads to compare passwords, and a comparison cannot be interrupted.
pub const MAX_HASH_COST: u32 = 12;

/// Maximum length of a copied value, in bytes: the largest `--max-request-bytes`.
pub const MAX_VALUE_BYTES: usize = 32 << 20;

/// The highest revision of a copy. Restores use the rest up to [`Revision::MAX_ASSIGNED`].
pub const MAX_REVISION: Revision = Revision::new(1 << 61);

/// Bytes of a key or a name that an error shows.
const QUOTED_BYTES: usize = 80;

/// Why a tenant cannot have some data. Keys and names are quoted and shortened.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// This revision or v2 index exceeds [`MAX_REVISION`].
    #[error(
        "revision {0} leaves no room for later restores: copy only the keys, with `quoratectl \
         make-mirror`"
    )]
    Revision(u64),
    /// This key has a length above [`super::MAX_KEY_BYTES`].
    #[error("key {0} is too long ({1} bytes): delete it in the source, then compact")]
    LongKey(String, usize),
    /// The value of this key exceeds [`MAX_VALUE_BYTES`].
    #[error(
        "the value of key {} is larger than {} MiB: delete it in the source, then compact",
        .0, MAX_VALUE_BYTES >> 20
    )]
    LongValue(String),
    /// This lease has a TTL that the API refuses.
    #[error("lease {0:x} has a longer TTL than the API allows: revoke it in the source")]
    LeaseTtl(i64),
    /// The hash of this user exceeds [`MAX_HASH_COST`].
    #[error(
        "the password hash of user {0} has a bcrypt cost above {MAX_HASH_COST}, which would delay \
         other tenants' logins: reset that password with a lower --bcrypt-cost"
    )]
    ExpensiveHash(String),
    /// Users and roles have this size in bytes, far above [`super::MAX_AUTH_BYTES`].
    #[error(
        "users and roles are too large ({0} bytes): delete users, roles or permissions in the \
         source"
    )]
    TooManyUsers(usize),
    /// A command cannot name such a user as its requester.
    #[error("a user or a role has an empty name: delete it in the source")]
    EmptyName,
    /// This role has a range that ends before it starts.
    #[error("role {0} has a permission for an empty range: revoke it in the source")]
    EmptyRange(String),
    /// Nobody in the tenant could change its users.
    #[error(
        "authentication is enabled, but there is no root user with the root role: add that user in \
         the source"
    )]
    NoRoot,
    /// Something exceeds a limit by more than [`HEADROOM`].
    #[error(
        "{item} exceeds the --{} limit with a count of {count}: raise the limit, or delete that \
         data in the source and compact",
        .limit.name()
    )]
    Exceeded {
        /// What is too large.
        item: String,
        /// The limit.
        limit: Limit,
        /// The value that the limit would need.
        count: u64,
    },
}

/// Checks the cost in `$2b$COST$...`. A text that is not a hash matches no password, at no cost.
pub(crate) fn check_hash(user: &str, hash: &str) -> Result<(), Refusal> {
    let cost = hash.get(4..6).and_then(|cost| cost.parse::<u32>().ok());
    if hash.starts_with("$2") && cost > Some(MAX_HASH_COST) {
        return Err(Refusal::ExpensiveHash(quote(user.as_bytes())));
    }
    Ok(())
}

/// Formats an untrusted key or name for an error.
pub(crate) fn quote(name: &[u8]) -> String {
    let (start, rest) = name.split_at(name.len().min(QUOTED_BYTES));
    let ellipsis = if rest.is_empty() { "" } else { "..." };
    format!("\"{}{ellipsis}\"", start.escape_ascii())
}
