//! Limits the size of a tenant's users and roles.

use alloc::string::String;

use crate::Auth;
use crate::auth::Change;
use crate::auth::size::{ITEM_BYTES, range_bytes, role_sizes, size_bytes};
use crate::auth::tree::{Patterns, Write};
use crate::tenant::import::check_hash;
use crate::tenant::{MAX_AUTH_BYTES, Refusal};

/// Refuses a change after which users and roles would exceed [`MAX_AUTH_BYTES`]. A role counts
/// again for each of its users, whose rights are computed anew when it changes.
pub(super) fn check(auth: &Auth, change: &Change) -> Result<(), Refusal> {
    // Logins are frequent.
    if matches!(change, Change::Login(_)) {
        return Ok(());
    }
    // Once for each role: a request may name the same one a thousand times.
    let sizes = role_sizes(auth.roles());
    let role = |name: &String| ITEM_BYTES + name.len() + sizes.get(name).unwrap_or(&0);
    let copies = |role: &String| {
        let users = auth.users().values();
        1 + users.filter(|user| user.roles.contains(role)).count()
    };
    let length = |password: Option<&String>| password.map_or(0, String::len);
    let added_bytes = match change {
        Change::AddUser { name, password } => ITEM_BYTES + name.len() + length(password.as_ref()),
        // Only here may a client send a hash, of any cost and length.
        Change::SetPassword { name, password } => {
            check_hash(name, password)?;
            let old = auth.users().get(name).and_then(|user| user.password.as_ref());
            password.len().saturating_sub(length(old))
        }
        Change::AddRole { name } => ITEM_BYTES + name.len(),
        Change::GrantRole { role: name, .. } => role(name),
        Change::GrantPermission { role, range, .. } => range_bytes(range) * copies(role),
        Change::Tree(Write::PutUser { name, roles, grant, .. }) => {
            name.len() + roles.iter().chain(grant).map(role).sum::<usize>()
        }
        Change::Tree(Write::CreateRole { name, permissions }) => {
            // Users keep the name of a role that v2 has deleted.
            ITEM_BYTES + name.len() + pattern_bytes(permissions) * copies(name)
        }
        Change::Tree(Write::UpdateRole { name, grant, .. }) => pattern_bytes(grant) * copies(name),
        Change::Tree(_)
        | Change::Enable
        | Change::Disable
        | Change::Login(_)
        | Change::DeleteUser { .. }
        | Change::DeleteRole { .. }
        | Change::RevokeRole { .. }
        | Change::RevokePermission { .. } => return Ok(()),
    };
    let bytes = size_bytes(auth.roles(), auth.users());
    if added_bytes > 0 && bytes + added_bytes > MAX_AUTH_BYTES {
        Err(Refusal::TooManyUsers)
    } else {
        Ok(())
    }
}

/// A pattern becomes a range with two keys.
fn pattern_bytes(patterns: &Patterns) -> usize {
    let all = patterns.read.iter().chain(&patterns.write);
    all.map(|pattern| ITEM_BYTES + 2 * pattern.len()).sum()
}
