//! Estimates how long the command of a tenant keeps others waiting, and limits its users and roles.

use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{self, Change, Role};
use quorate_store::command::{Op, Txn};
use quorate_store::{Auth, KeyEnd, KeyRange, Operation, Store, tree};

use crate::error::{MAX_TENANT_AUTH_BYTES, Unavailable};

/// What a name or a permission counts in addition to its length, in bytes.
const ITEM_BYTES: usize = 64;

/// The number of keys that a command deletes or examines; `u64::MAX` if it may take long for
/// another reason.
pub(crate) fn keys(store: &Store, operation: &Operation) -> u64 {
    match operation {
        Operation::DeleteRange(delete) => keys_in(store, &delete.range),
        Operation::Txn(txn) => keys_of_txn(store, txn),
        Operation::LeaseRevoke { id } => {
            let lease = store.leases().get(id);
            lease.map_or(0, |lease| lease.keys.len() as u64)
        }
        Operation::Tree(request) if matches!(request.op, tree::Op::Delete { .. }) => {
            keys_in(store, &auth::tree::below(request.path.as_bytes()))
        }
        Operation::Auth(Change::Login(_)) => 0,
        Operation::Auth(_) => u64::MAX,
        Operation::Put(_)
        | Operation::Tree(_)
        | Operation::Compact { .. }
        | Operation::LeaseGrant { .. }
        | Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Alarm { .. }
        | Operation::Expire
        | Operation::Tick
        | Operation::Mirror(_)
        | Operation::Member { .. }
        | Operation::Tenant(_) => 0,
    }
}

fn keys_in(store: &Store, range: &KeyRange) -> u64 {
    match range.end == KeyEnd::Point {
        true => 1,
        false => store.count_keys(range, store.revision(), usize::MAX).0,
    }
}

fn keys_of_txn(store: &Store, txn: &Txn) -> u64 {
    let compared = txn.compare.iter().map(|it| keys_in(store, &it.range));
    let visited = txn.success.iter().chain(&txn.failure).map(|op| match op {
        Op::Put(_) => 1,
        Op::Range(range) => keys_in(store, &range.range),
        Op::DeleteRange(delete) => keys_in(store, &delete.range),
        Op::Txn(inner) => keys_of_txn(store, inner),
    });
    compared.chain(visited).sum()
}

/// Refuses to add to users and roles that have [`MAX_TENANT_AUTH_BYTES`]. A role counts again for
/// each of its users, whose rights are computed anew when it changes.
pub(crate) fn check_auth(auth: &Auth, change: &Change) -> Result<(), Unavailable> {
    let role =
        |name: &String| ITEM_BYTES + name.len() + auth.roles().get(name).map_or(0, role_bytes);
    let copies = |role: &String| {
        let users = auth.users().values();
        1 + users.filter(|user| user.roles.contains(role)).count()
    };
    let added_bytes = match change {
        Change::AddUser { name, .. } | Change::AddRole { name } => ITEM_BYTES + name.len(),
        Change::GrantRole { role: name, .. } => role(name),
        Change::GrantPermission { role, range, .. } => range_bytes(range) * copies(role),
        Change::Tree(Write::PutUser {
            name, roles, grant, ..
        }) => name.len() + roles.iter().chain(grant).map(role).sum::<usize>(),
        Change::Tree(Write::CreateRole { name, permissions }) => {
            ITEM_BYTES + name.len() + pattern_bytes(permissions)
        }
        Change::Tree(Write::UpdateRole { name, grant, .. }) => pattern_bytes(grant) * copies(name),
        Change::Tree(_)
        | Change::Enable
        | Change::Disable
        | Change::Login(_)
        | Change::SetPassword { .. }
        | Change::DeleteUser { .. }
        | Change::DeleteRole { .. }
        | Change::RevokeRole { .. }
        | Change::RevokePermission { .. } => return Ok(()),
    };
    let users = auth.users().iter().map(|(name, user)| {
        let password_bytes = user.password.as_ref().map_or(0, String::len);
        ITEM_BYTES + name.len() + password_bytes + user.roles.iter().map(role).sum::<usize>()
    });
    let bytes: usize = users.chain(auth.roles().keys().map(role)).sum();
    match added_bytes > 0 && bytes + added_bytes > MAX_TENANT_AUTH_BYTES {
        true => Err(Unavailable::TooManyUsers),
        false => Ok(()),
    }
}

/// A pattern becomes a range with two keys.
fn pattern_bytes(patterns: &Patterns) -> usize {
    let all = patterns.read.iter().chain(&patterns.write);
    all.map(|pattern| ITEM_BYTES + 2 * pattern.len()).sum()
}

fn role_bytes(role: &Role) -> usize {
    role.keys().map(range_bytes).sum()
}

fn range_bytes(range: &KeyRange) -> usize {
    let end_bytes = match &range.end {
        KeyEnd::Before(end) => end.len(),
        KeyEnd::Point | KeyEnd::Open => 0,
    };
    ITEM_BYTES + range.start.len() + end_bytes
}
