//! Estimates the memory of users and roles.

use alloc::collections::BTreeMap;
use alloc::string::String;

use super::{Role, User};
use crate::{KeyEnd, KeyRange};

/// What a name or a permission counts in addition to its length, in bytes.
const ITEM_BYTES: usize = 64;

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

/// The size of the permissions of each role.
fn role_sizes(roles: &BTreeMap<String, Role>) -> BTreeMap<&String, usize> {
    let size = |role: &Role| role.keys().map(range_bytes).sum();
    roles.iter().map(|(name, role)| (name, size(role))).collect()
}

fn range_bytes(range: &KeyRange) -> usize {
    let end_bytes = match &range.end {
        KeyEnd::Before(end) => end.len(),
        KeyEnd::Point | KeyEnd::Open => 0,
    };
    ITEM_BYTES + range.start.len() + end_bytes
}
