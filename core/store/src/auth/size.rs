//! Estimates the memory of users and roles.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::{Role, User};
use crate::tenant::MAX_AUTH_BYTES;
use crate::tenant::import::{HEADROOM, Refusal};
use crate::{KeyEnd, KeyRange};

/// What a name or a permission counts in addition to its length, in bytes.
pub(crate) const ITEM_BYTES: usize = 64;

/// The size of users and roles in bytes. A role counts again for each of its users, who have a copy
/// of its permissions. So check the size of untrusted ones before [`super::Auth::imported`].
pub fn size_bytes(roles: &BTreeMap<String, Role>, users: &BTreeMap<String, User>) -> usize {
    let sizes = role_sizes(roles);
    let role = |name: &String| ITEM_BYTES + name.len() + sizes.get(name).unwrap_or(&0);
    let users = users.iter().map(|(name, user)| {
        let password_bytes = user.password.as_ref().map_or(0, String::len);
        ITEM_BYTES + name.len() + password_bytes + user.roles.iter().map(role).sum::<usize>()
    });
    users.chain(roles.keys().map(role)).sum()
}

/// Checks the size of users and roles that are copied into a tenant.
///
/// # Errors
/// [`Refusal::TooManyUsers`].
pub fn check_copied_size(
    roles: &BTreeMap<String, Role>,
    users: &BTreeMap<String, User>,
) -> Result<(), Refusal> {
    let bytes = size_bytes(roles, users);
    if bytes as u64 > HEADROOM * MAX_AUTH_BYTES as u64 {
        return Err(Refusal::TooManyUsers(bytes));
    }
    Ok(())
}

/// The size of the permissions of each role.
pub(crate) fn role_sizes(roles: &BTreeMap<String, Role>) -> BTreeMap<&String, usize> {
    let size = |role: &Role| role.keys().map(range_bytes).sum();
    roles.iter().map(|(name, role)| (name, size(role))).collect()
}

pub(crate) fn range_bytes(range: &KeyRange) -> usize {
    let end_bytes = match &range.end {
        KeyEnd::Before(end) => end.len(),
        KeyEnd::Point | KeyEnd::Open => 0,
    };
    ITEM_BYTES + range.start.len() + end_bytes
}
