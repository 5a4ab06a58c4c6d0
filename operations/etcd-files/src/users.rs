//! Users and roles in a database. Source: etcd's auth.proto.

use prost::Message;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::convert;
use quorate_store::Auth;
use quorate_store::auth::{Role, User};

use super::bolt::KeyValues;
use super::buckets::{AUTH_ENABLED, AUTH_REVISION, AUTH_V2_GUESTS};

#[derive(Clone, PartialEq, Message)]
struct UserRow {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    password: String,
    #[prost(string, repeated, tag = "3")]
    roles: Vec<String>,
    #[prost(message, optional, tag = "4")]
    options: Option<UserAddOptions>,
}

#[derive(Clone, PartialEq, Message)]
struct RoleRow {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    permissions: Vec<Permission>,
}

/// Keys and values that are encoded one at a time.
pub(crate) type Items<'a> = Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + 'a>;

/// The items of the bucket `auth`.
pub(crate) fn head_items(auth: &Auth) -> KeyValues {
    if *auth == Auth::default() {
        return Vec::new();
    }
    let is_enabled = vec![u8::from(auth.is_enabled())];
    let revision = auth.revision().to_be_bytes().to_vec();
    let mut head =
        vec![(AUTH_ENABLED.to_vec(), is_enabled), (AUTH_REVISION.to_vec(), revision.clone())];
    if auth.has_guests() {
        head.push((AUTH_V2_GUESTS.to_vec(), revision));
    }
    head
}

/// The items of the bucket `authRoles`.
pub(crate) fn role_items(auth: &Auth) -> Items<'_> {
    let roles = auth.roles().iter().map(|(name, role)| {
        let row = RoleRow {
            name: name.into(),
            permissions: role
                .iter()
                .map(|(range, access)| convert::permission(&range, access))
                .collect(),
        };
        (name.into(), row.encode_to_vec())
    });
    Box::new(roles)
}

/// The items of the bucket `authUsers`.
pub(crate) fn user_items(auth: &Auth) -> Items<'_> {
    let users = auth.users().iter().map(|(name, user)| {
        let no_password = UserAddOptions { no_password: true };
        let row = UserRow {
            name: name.into(),
            password: user.password.as_deref().unwrap_or_default().into(),
            roles: user.roles.iter().map(String::from).collect(),
            options: user.password.is_none().then_some(no_password),
        };
        (name.into(), row.encode_to_vec())
    });
    Box::new(users)
}

/// Decodes a value of `authRoles`.
pub(crate) fn role(value: &[u8]) -> Result<(String, Role), prost::DecodeError> {
    let RoleRow { name, permissions } = RoleRow::decode(value)?;
    let permissions = permissions.into_iter().filter_map(convert::access);
    Ok((name, permissions.collect()))
}

/// Decodes a value of `authUsers`.
pub(crate) fn user(value: &[u8]) -> Result<(String, User), prost::DecodeError> {
    let row = UserRow::decode(value)?;
    let has_password = !row.options.is_some_and(|options| options.no_password);
    let password = has_password.then_some(row.password);
    Ok((row.name, User::new(password, row.roles)))
}
