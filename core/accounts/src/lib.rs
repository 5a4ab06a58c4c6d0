//! What each tenant uses of one member, and which tenant must wait or give way.
//!
//! A limit for each known attack leaves the unknown ones open. So a member instead measures the
//! four things that tenants share, whatever request uses them:
//!
//! | account | charged for | when it is used up |
//! |---|---|---|
//! | connections | each one, from its TLS handshake or its first request | new ones are refused |
//! | memory | the state; connections, requests, responses, watches | growth is refused |
//! | log | each applied entry, from any member | writes wait, and then are refused |
//! | time | each step on a shared thread | the tenant takes turns, and rests after long steps |
//!
//! The limits of all tenants may exceed the member, and one attacker may own many tenants. So each
//! shared pool follows one rule: tenants take turns ([`Turns`], [`Lanes`]), the largest holder
//! gives way first ([`Accounts::resize`], [`max_holding`]), and a part is left to the operator.
//!
//! This crate has no clocks, threads or sockets. Times count from any fixed start. Its decisions
//! concern only admission: members measure different numbers, so `apply` never sees them.
//!
//! ACCOUNTS-1: an account has at most its limit of connections, and twice its limit of buffers.
//!     All accounts together fit into the pool.
//! ACCOUNTS-2: a connection is closed only if its account exceeds a limit or holds the most.
//!     Accounts without a login pay first.
//! ACCOUNTS-3: a tenant logs at most its rate, its burst, and the writes that were in flight.
//! ACCOUNTS-4: while others wait for it, a tenant's long steps take a small part of the time.
//! ACCOUNTS-5: a closed connection leaves nothing in its account.
//!
//! Source: docs/decisions/024-accounts.md.

mod accounts;
mod bucket;
mod lanes;
mod pool;
mod time;
mod usage;

pub use accounts::{AccountId, AccountLimits, Accounts, CONNECTION_BYTES, Refusal};
pub use bucket::LOG_BURST_SECONDS;
pub use lanes::{Decision, LaneId, Lanes, Weight};
pub use pool::{Turns, max_holding};
pub use time::{ConnectionTime, LONG_STEP, Pace, StepKind};
pub use usage::{Counts, Usage};
