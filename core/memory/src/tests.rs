//! Tests of the ledger's indexes. The simulator tests its rules, with clients.

mod cost;
mod plain;
mod random;
