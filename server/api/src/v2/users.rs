//! `/v2/auth`: a view of v3's users and roles.
//!
//! Source: docs/spec/v2-api.md §3.4, one-store.md M12.

use std::collections::BTreeMap;

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode};
use quorate_net::memory::CallMemory;
use quorate_store::auth::tree::{Patterns, Refusal, Write};
use quorate_store::auth::{self, Change, ROOT, Role, User};
use quorate_store::command::Operation;
use quorate_store::{Auth, Reply, Requester};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::request::{check_list, read_body};
use crate::audit::AuditEntry;
use crate::web::json::encode;
use crate::web::login::{self, Credentials};
use crate::web::method_not_allowed;
use crate::web::response::{V2Error, json_message, json_response};
use quorate_node::Node;

/// The memory of an encoded role without its name and patterns, in bytes.
const ROLE_BYTES: u64 = 192;
/// The memory of a name or pattern in lists without its text, in bytes.
const TEXT_BYTES: u64 = 64;
/// How many times a text is in memory while it is encoded, with the spare capacity of buffers.
const TEXT_COPIES: u64 = 5;

type UsersResult = Result<Response<Body>, V2Error>;

/// Answers a request for `path`, which follows `/v2/auth/`.
pub(super) async fn handle(
    node: &Node,
    memory: &CallMemory<'_>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Option<Response<Body>> {
    let path = String::from_utf8_lossy(path).into_owned();
    let (kind, name) = path.split_once('/').unwrap_or((&path, ""));
    let name = name.trim_suffix('/');
    let allowed = match (kind, name) {
        ("enable", "") if path == kind => "GET,PUT,DELETE",
        ("users" | "roles", "") => "GET",
        ("users" | "roles", name) if name.contains('/') => {
            return Some(json_message(StatusCode::BAD_REQUEST, "Invalid path"));
        }
        ("users" | "roles", _) => "GET,PUT,DELETE",
        _ => return None,
    };
    let method = request.method().clone();
    if !allowed.split(',').any(|allowed| allowed == method.as_str()) {
        return Some(method_not_allowed(allowed));
    }
    // This needs no credentials, so that a client can find out whether it must log in.
    if (kind, &method) == ("enable", &Method::GET) {
        let enabled = node.logins().identities().is_enabled();
        return Some(json_response(node, StatusCode::OK, format!("{{\"enabled\":{enabled}}}\n")));
    }
    let credentials = Credentials::of(request);
    if method == Method::GET {
        if let Err(response) = login::root(node, credentials).await {
            return Some(response);
        }
        let auth = node.reader().view(|store| store.auth().clone()).await;
        let body = get(memory, &auth, kind, name).await;
        let found = body.map(|body| json_response(node, StatusCode::OK, body));
        return Some(found.unwrap_or_else(|error| error.into_response(node)));
    }
    let call = match (kind, method == Method::PUT) {
        ("enable", true) => "AuthEnable",
        ("enable", false) => "AuthDisable",
        ("users", true) => "UserPut",
        ("users", false) => "UserDelete",
        (_, true) => "RolePut",
        (_, false) => "RoleDelete",
    };
    // Authenticate before reading the body or hashing a password.
    let (root, mut entry) = match login::root_change(node, credentials, call, name).await {
        Ok(permitted) => permitted,
        Err(response) => return Some(response),
    };
    let result = match call {
        "AuthEnable" => write(node, &root, Write::Enable).await,
        "AuthDisable" => write(node, &root, Write::Disable).await,
        "UserPut" => put_user(node, memory, &root, name, request, &mut entry).await,
        "UserDelete" => delete_user(node, &root, name).await,
        "RolePut" => put_role(node, memory, &root, name, request, &mut entry).await,
        _ => delete_role(node, &root, name).await,
    };
    Some(login::finish(node, entry, result).await)
}

/// Checks the length of a list in a request, and adds it to the log entry.
fn accept_list(entry: &mut AuditEntry, field: &str, list: &[String]) -> Result<(), V2Error> {
    if !list.is_empty() {
        entry.describe(format_args!("{field}={list:?}"));
    }
    check_list(list)
}

/// Makes a change whose response has no body.
async fn write(node: &Node, requester: &Requester, write: Write) -> UsersResult {
    change(node, requester, write).await?;
    Ok(json_response(node, StatusCode::OK, ""))
}

/// Returns the body of the response to a GET.
async fn get(
    memory: &CallMemory<'_>,
    auth: &Auth,
    kind: &str,
    name: &str,
) -> Result<String, V2Error> {
    // In v2, the root role always exists, whether or not it is stored.
    let exists = |role: &str| role == ROOT || auth.roles().contains_key(role);
    match (kind, name) {
        // Go writes `null` for a nil slice.
        ("users", "") if auth.users().is_empty() => Ok("{\"users\":null}\n".to_owned()),
        ("users", "") => {
            let roles = encode_roles(memory, auth, || granted_roles(auth)).await?;
            build_body(memory, |out| {
                out("{\"users\":[");
                for (position, (name, user)) in auth.users().iter().enumerate() {
                    out(if position == 0 { "" } else { "," });
                    write_user(name, user, &roles, out);
                }
                out("]}\n");
            })
            .await
        }
        ("users", name) => {
            let user = auth.users().get(name).ok_or_else(|| no_user(name))?;
            // A deleted role is skipped in the list of users, but is an error for a single user.
            if let Some(missing) = roles_of(name, user).find(|role| !exists(role)) {
                return Err(no_role(missing));
            }
            let roles = encode_roles(memory, auth, || roles_of(name, user)).await?;
            build_body(memory, |out| {
                write_user(name, user, &roles, out);
                out("\n");
            })
            .await
        }
        (_, "") => {
            let roles = encode_roles(memory, auth, || auth.roles().keys().chain([ROOT])).await?;
            build_body(memory, |out| {
                out("{\"roles\":[");
                write_items(roles.values(), out);
                out("]}\n");
            })
            .await
        }
        (_, name) if exists(name) => {
            reserve(memory, encoding_bytes(name, auth.roles().get(name))).await?;
            Ok(role(auth, name) + "\n")
        }
        (_, name) => Err(no_role(name)),
    }
}

/// The roles that the list of users may show.
fn granted_roles(auth: &Auth) -> impl Iterator<Item = &str> {
    auth.roles().keys().filter(|role| auth.is_granted(role)).chain([ROOT])
}

/// Encodes each of these roles once. A list of users repeats a role for each of its users.
async fn encode_roles<'a, I: Iterator<Item = &'a str>>(
    memory: &CallMemory<'_>,
    auth: &Auth,
    names: impl Fn() -> I,
) -> Result<BTreeMap<&'a str, String>, V2Error> {
    let bytes = names().map(|name| encoding_bytes(name, auth.roles().get(name))).sum();
    reserve(memory, bytes).await?;
    Ok(names().map(|name| (name, role(auth, name))).collect())
}

/// The memory that encoding a role takes, in bytes.
fn encoding_bytes(name: &str, role: Option<&Role>) -> u64 {
    let ranges = role.into_iter().flat_map(Role::iter);
    let patterns = ranges.map(|(range, access)| {
        (u64::from(access.read) + u64::from(access.write)) * text_bytes(&range.start)
    });
    ROLE_BYTES + text_bytes(name.as_bytes()) + patterns.sum::<u64>()
}

/// The memory that encoding a name or a pattern takes, in bytes.
fn text_bytes(text: &[u8]) -> u64 {
    let is_plain = |byte: &&u8| byte.is_ascii_alphanumeric() || b"/-_.:".contains(byte);
    let plain_len = text.iter().filter(is_plain).count();
    // Any other byte may need an escape such as `\u003c`.
    let escaped_len = plain_len + 6 * (text.len() - plain_len);
    TEXT_BYTES + TEXT_COPIES * escaped_len as u64
}

/// Runs `write` once to measure a body and reserve its memory, and again to build it.
async fn build_body(
    memory: &CallMemory<'_>,
    write: impl Fn(&mut dyn FnMut(&str)),
) -> Result<String, V2Error> {
    let mut len = 0;
    write(&mut |part| len += part.len());
    reserve(memory, len as u64).await?;
    let mut body = String::with_capacity(len);
    write(&mut |part| body.push_str(part));
    Ok(body)
}

async fn reserve(memory: &CallMemory<'_>, bytes: u64) -> Result<(), V2Error> {
    memory.reserve(bytes).await.map_err(V2Error::unavailable)
}

/// Returns a user's roles. In v2, user root always has role root.
fn roles_of<'a>(name: &str, user: &'a User) -> impl Iterator<Item = &'a str> {
    let is_added = name == ROOT && !user.roles.contains(ROOT);
    let roles = user.roles.iter();
    roles.chain(is_added.then_some(ROOT))
}

/// A request for a user. As in Go, a missing or null field is empty.
#[derive(Deserialize)]
struct UserRequest {
    user: Option<String>,
    password: Option<String>,
    roles: Option<Vec<String>>,
    grant: Option<Vec<String>>,
    revoke: Option<Vec<String>>,
}

async fn put_user(
    node: &Node,
    memory: &CallMemory<'_>,
    requester: &Requester,
    name: &str,
    request: &mut Request<Body>,
    entry: &mut AuditEntry,
) -> UsersResult {
    let fields: UserRequest = body(node, memory, request).await?;
    if fields.user.unwrap_or_default() != name {
        return Err(V2Error::bad_request("User JSON name does not match the name in the URL"));
    }
    crate::check_user_name(name).map_err(V2Error::bad_request)?;
    let are_roles_given = fields.roles.is_some();
    let roles = fields.roles.unwrap_or_default();
    let grant = fields.grant.unwrap_or_default();
    let revoke = fields.revoke.unwrap_or_default();
    for (field, list) in [("roles", &roles), ("grant", &grant), ("revoke", &revoke)] {
        accept_list(entry, field, list)?;
    }
    let gives_roles = !roles.is_empty();
    if gives_roles && !(grant.is_empty() && revoke.is_empty()) {
        return Err(V2Error::bad_request("User JSON contains both roles and grant/revoke"));
    }
    let password = match fields.password.filter(|password| !password.is_empty()) {
        None => None,
        Some(password) => {
            entry.describe(format_args!("sets_password=true"));
            let hash = node.logins().identities().passwords.hash(name, &password);
            Some(hash.await.map_err(V2Error::bad_request)?)
        }
    };
    let write = Write::PutUser { name: name.to_owned(), password, roles, grant, revoke };
    let auth::Reply::User { created, roles } = change(node, requester, write).await? else {
        unreachable!("the reply to a put of a user has the user's roles");
    };
    let roles = roles.names();
    // The change is applied, so the response cannot be refused.
    memory.charge(roles.iter().map(|role| text_bytes(role.as_bytes())).sum());
    // `null` for a new user without a list of roles.
    let roles = (!created || !roles.is_empty() || are_roles_given).then_some(roles);
    let name = encode(name);
    let roles = encode(roles);
    let body = format!("{{\"user\":{name},\"roles\":{roles}}}\n");
    // A request with roles gets 200 even if it created the user.
    let status = if created && !gives_roles { StatusCode::CREATED } else { StatusCode::OK };
    Ok(json_response(node, status, body))
}

async fn delete_user(node: &Node, requester: &Requester, name: &str) -> UsersResult {
    match write(node, requester, Write::DeleteUser { name: name.to_owned() }).await {
        // This text has no full stop in etcd.
        Err(V2Error(404, text)) => Err(V2Error(404, text.trim_end_matches('.').to_owned())),
        other => other,
    }
}

/// A request for a role. As in Go, a missing or null field is empty.
#[derive(Deserialize)]
struct RoleRequest {
    role: Option<String>,
    permissions: Option<Permissions>,
    grant: Option<Permissions>,
    revoke: Option<Permissions>,
}

#[derive(Default, Deserialize)]
struct Permissions {
    kv: Option<Paths>,
}

/// The paths that a role may read and write; `None` for a list that was not given.
#[derive(Clone, Default, Deserialize)]
struct Paths {
    read: Option<Vec<String>>,
    write: Option<Vec<String>>,
}

async fn put_role(
    node: &Node,
    memory: &CallMemory<'_>,
    requester: &Requester,
    name: &str,
    request: &mut Request<Body>,
    entry: &mut AuditEntry,
) -> UsersResult {
    let fields: RoleRequest = body(node, memory, request).await?;
    if fields.role.unwrap_or_default() != name {
        return Err(V2Error::bad_request("Role JSON name does not match the name in the URL"));
    }
    let paths = |fields: Option<Permissions>| fields.unwrap_or_default().kv.unwrap_or_default();
    let patterns = |paths: Paths| Patterns {
        read: paths.read.unwrap_or_default(),
        write: paths.write.unwrap_or_default(),
    };
    // The response echoes the request, so keep the difference between `null` and `[]`.
    let given = paths(fields.permissions);
    let permissions = patterns(given.clone());
    let grant = patterns(paths(fields.grant));
    let revoke = patterns(paths(fields.revoke));
    for (field, patterns) in [("permissions", &permissions), ("grant", &grant), ("revoke", &revoke)]
    {
        accept_list(entry, &format!("{field}.read"), &patterns.read)?;
        accept_list(entry, &format!("{field}.write"), &patterns.write)?;
    }
    let none = Patterns::default();
    let name = name.to_owned();
    // The same PUT creates or updates a role, depending on which fields it has.
    if grant == none && revoke == none {
        let body = role_with(&name, &given) + "\n";
        change(node, requester, Write::CreateRole { name, permissions }).await?;
        return Ok(json_response(node, StatusCode::CREATED, body));
    }
    if permissions != none {
        return Err(V2Error::bad_request("Role JSON contains both permissions and grant/revoke"));
    }
    let write = Write::UpdateRole { name: name.clone(), grant, revoke };
    let auth::Reply::Role(updated) = change(node, requester, write).await? else {
        unreachable!("the reply to an update of a role has the role");
    };
    // The change is applied, so the response cannot be refused.
    memory.charge(encoding_bytes(&name, Some(&updated)));
    let body = role_of(&name, Patterns::of(&updated)) + "\n";
    Ok(json_response(node, StatusCode::OK, body))
}

async fn delete_role(node: &Node, requester: &Requester, name: &str) -> UsersResult {
    let name = name.to_owned();
    match write(node, requester, Write::DeleteRole { name: name.clone() }).await {
        // etcd words this differently from its other errors for a missing role.
        Err(V2Error(404, _)) => Err(V2Error(404, format!("auth: Role {name} doesn't exist."))),
        other => other,
    }
}

async fn change(node: &Node, requester: &Requester, write: Write) -> Result<auth::Reply, V2Error> {
    let operation = Operation::Auth(Change::Tree(write));
    node.cluster().check_writable().map_err(V2Error::not_changed)?;
    let done = node.proposer().propose(requester, operation).await;
    match done.map_err(V2Error::not_changed)?.result {
        Ok(Reply::Auth(reply)) => Ok(reply),
        Err(quorate_store::Refusal::Auth(auth::Refusal::Tree(refusal))) => Err(refused(refusal)),
        Err(quorate_store::Refusal::Auth(_)) => {
            Err(V2Error(401, "Insufficient credentials".to_owned()))
        }
        Err(refusal @ quorate_store::Refusal::AuthMemoryFull) => {
            Err(V2Error(507, refusal.to_string()))
        }
        Err(refusal) => Err(V2Error(400, refusal.to_string())),
        Ok(other) => unreachable!("a change of users is answered by {other:?}"),
    }
}

fn no_user(name: &str) -> V2Error {
    V2Error(404, format!("auth: User {name} does not exist."))
}

fn no_role(name: &str) -> V2Error {
    V2Error(404, format!("auth: Role {name} does not exist."))
}

/// Returns etcd's status and text.
fn refused(refusal: Refusal) -> V2Error {
    use Refusal as R;
    let error = |status, text: &str| V2Error(status, format!("auth: {text}"));
    let unchanged = |kind, how| error(400, &format!("{kind} not updated. Use {how}."));
    let conflict = |what, role, user| error(409, &format!("{what} role {role} for user {user}"));
    match refusal {
        R::Enabled => error(409, "already enabled"),
        R::Disabled => error(409, "already disabled"),
        R::RootMissing => error(409, "No root user available, please create one"),
        R::RootNeeded => error(403, "Cannot delete root user while auth is enabled."),
        R::RootRole => error(403, "Cannot modify role root: is root role."),
        R::NoPassword(name) => {
            error(400, &format!("Cannot create user {name} with an empty password"))
        }
        R::UserExists(name) => error(409, &format!("User {name} already exists.")),
        R::UserNotFound(name) => no_user(&name),
        R::UserUnchanged => unchanged("User", "grant/revoke/password to update the user"),
        R::RoleExists(name) => error(409, &format!("Role {name} already exists.")),
        R::RoleNotFound(name) => no_role(&name),
        R::RoleUnchanged => unchanged("Role", "grant/revoke to update the role"),
        R::RoleGranted { user, role } => conflict("Granting duplicate", role, user),
        R::RoleNotGranted { user, role } => conflict("Revoking ungranted", role, user),
        R::PermissionGranted { pattern, write } => {
            let kind = if write { "write" } else { "read" };
            error(409, &format!("Granting duplicate {kind} permission {pattern}"))
        }
    }
}

/// Reads the first JSON value of a request's body, whatever its content type. As in Go, the case of
/// field names is ignored: they are converted to lower case.
async fn body<T: DeserializeOwned>(
    node: &Node,
    memory: &CallMemory<'_>,
    request: &mut Request<Body>,
) -> Result<T, V2Error> {
    let body = read_body(node, memory, request).await?;
    let mut values = serde_json::Deserializer::from_slice(&body).into_iter();
    let invalid = || V2Error::bad_request("Invalid JSON in request body.");
    let fields = match values.next() {
        Some(Ok(Value::Null)) => Value::Object(Map::new()),
        Some(Ok(value @ Value::Object(_))) => in_lower_case(value),
        _ => return Err(invalid()),
    };
    serde_json::from_value(fields).map_err(|_| invalid())
}

fn in_lower_case(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let lower = fields.map(|(name, value)| (name.to_lowercase(), in_lower_case(value)));
            Value::Object(lower.collect())
        }
        other => other,
    }
}

/// Writes a user with those of its roles that are among the encoded `roles`. The field is omitted
/// if there are none.
fn write_user(name: &str, user: &User, roles: &BTreeMap<&str, String>, out: &mut dyn FnMut(&str)) {
    out("{\"user\":");
    out(&encode(name));
    let mut roles = roles_of(name, user).filter_map(|role| roles.get(role)).peekable();
    if roles.peek().is_some() {
        out(",\"roles\":[");
        write_items(roles, out);
        out("]");
    }
    out("}");
}

/// Writes the items of a JSON array.
fn write_items<'a>(items: impl Iterator<Item = &'a String>, out: &mut dyn FnMut(&str)) {
    for (position, item) in items.enumerate() {
        out(if position == 0 { "" } else { "," });
        out(item);
    }
}

fn role(auth: &Auth, name: &str) -> String {
    match auth.roles().get(name) {
        Some(role) if name != ROOT => role_of(name, Patterns::of(role)),
        _ => role_of(name, Patterns::of_root()),
    }
}

fn role_of(name: &str, Patterns { read, write }: Patterns) -> String {
    let read = Some(read);
    let write = Some(write);
    role_with(name, &Paths { read, write })
}

fn role_with(name: &str, Paths { read, write }: &Paths) -> String {
    let name = encode(name);
    let read = encode(read);
    let write = encode(write);
    format!(r#"{{"role":{name},"permissions":{{"kv":{{"read":{read},"write":{write}}}}}}}"#)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_users_encodes_only_roles_that_a_user_has() {
        let roles = ["granted", "unused"].map(|name| (name.to_owned(), Role::new()));
        let ann = User::new(None, ["deleted".to_owned(), "granted".to_owned()]);
        let auth = Auth::imported(false, 1, roles, [("ann".to_owned(), ann)]);
        assert_eq!(granted_roles(&auth).collect::<Vec<_>>(), ["granted", ROOT]);
    }
}
