//! `/v2/auth`: a view of v3's users and roles.
//!
//! Source: docs/spec/v2-api.md §3.4, one-store.md M12.

use std::collections::BTreeSet;

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode};
use quorate_net::memory::CallMemory;
use quorate_store::auth::tree::{Patterns, Refusal, Write};
use quorate_store::auth::{self, Change, ROOT, User};
use quorate_store::command::Operation;
use quorate_store::{Auth, Reply, Requester, Store};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::request::{check_list, read_body};
use crate::audit::AuditEntry;
use crate::grpc::users::reserve_for_copies;
use crate::web::json::{encode, list};
use crate::web::login::{self, Credentials};
use crate::web::method_not_allowed;
use crate::web::response::{V2Error, json_message, json_response};
use quorate_node::Node;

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
        if let Err(refusal) = reserve_for_copies(node, memory, 8).await {
            return Some(json_message(StatusCode::SERVICE_UNAVAILABLE, &refusal.to_string()));
        }
        let found = |store: &Store| get(node, store.auth(), kind, name);
        let found = node.reader().view(found).await;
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

fn get(node: &Node, auth: &Auth, kind: &str, name: &str) -> UsersResult {
    let body = match (kind, name) {
        // Go writes `null` for a nil slice.
        ("users", "") if auth.users().is_empty() => "{\"users\":null}".to_owned(),
        ("users", "") => {
            let users = auth.users().iter().map(|(name, user)| {
                let exists = |role: &&str| *role == ROOT || auth.roles().contains_key(*role);
                user_with(auth, name, roles_of(name, user).filter(exists))
            });
            format!("{{\"users\":{}}}", list(users))
        }
        ("users", name) => {
            let user = auth.users().get(name);
            let user = user.ok_or_else(|| no_user(name))?;
            // A deleted role is skipped in the list of users, but is an error for a single user.
            let missing = |role: &&str| *role != ROOT && !auth.roles().contains_key(*role);
            if let Some(missing) = roles_of(name, user).find(missing) {
                return Err(no_role(missing));
            }
            user_with(auth, name, roles_of(name, user))
        }
        (_, "") => {
            // In v2, the root role always exists, whether or not it is stored.
            let mut names = BTreeSet::from([ROOT]);
            names.extend(auth.roles().keys().map(String::as_str));
            let roles = names.into_iter().map(|name| role(auth, name));
            format!("{{\"roles\":{}}}", list(roles))
        }
        (_, name) if name == ROOT || auth.roles().contains_key(name) => role(auth, name),
        (_, name) => return Err(no_role(name)),
    };
    Ok(json_response(node, StatusCode::OK, body + "\n"))
}

/// Returns a user's roles. In v2, user root always has role root.
fn roles_of<'a>(name: &str, user: &'a User) -> impl Iterator<Item = &'a str> {
    let is_added = name == ROOT && !user.roles.contains(ROOT);
    let roles = user.roles.iter().map(String::as_str);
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

/// Encodes a user with complete roles. The field is omitted if there are none.
fn user_with<'a>(auth: &Auth, name: &str, roles: impl Iterator<Item = &'a str>) -> String {
    let name = encode(name);
    match list(roles.map(|name| role(auth, name))) {
        none if none == "[]" => format!("{{\"user\":{name}}}"),
        roles => format!("{{\"user\":{name},\"roles\":{roles}}}"),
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
