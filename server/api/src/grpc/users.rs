//! The Auth service: users, roles, and logins.
//!
//! Source: docs/spec/v3-api.md §2.10.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use prost::encoding::{WireType, encode_key, encode_varint, key_len, message};
use prost::{Message as _, length_delimiter_len};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    AuthEnableResponse, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthenticateRequest, AuthenticateResponse,
};
use quorate_proto::method::AuthMethod;
use quorate_store::auth::{Change, GUEST, ROOT, Refusal};
use quorate_store::{KeyRange, Operation, Requester, Store};
use tonic::Status;

use super::unary::{decode, framed, prefixed};
use super::{Api, status};
use quorate_auth::Caller;
use quorate_net::memory::CallMemory;
use quorate_node::{Linearized, LoginError};

/// The field of the list in a response with users, roles or permissions.
const LIST_FIELD: u32 = 2;
/// The memory of a user's previous version while its role is being deleted, in bytes.
const CHANGED_USER_BYTES: u64 = 200;

fn admits_guests(store: &Store) -> bool {
    let auth = store.auth();
    auth.has_guests() && auth.roles().get(GUEST).is_some_and(|role| !role.is_empty())
}

/// The handlers of the Auth service.
pub(super) struct AuthApi<'a> {
    pub(super) api: &'a Api,
    pub(super) memory: &'a CallMemory<'a>,
}

impl AuthApi<'_> {
    /// Executes a call of the Auth service.
    pub(super) async fn auth(
        self,
        method: AuthMethod,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let bytes = message.len();
        let change = match method {
            AuthMethod::Authenticate => return self.authenticate(decode(message)?).await,
            AuthMethod::AuthStatus => return self.auth_status().await,
            AuthMethod::UserList | AuthMethod::RoleList => return self.list(caller, method).await,
            AuthMethod::UserGet => return self.user(caller, decode(message)?).await,
            AuthMethod::RoleGet => return self.role(caller, decode(message)?).await,
            AuthMethod::AuthEnable => Change::Enable,
            AuthMethod::AuthDisable => Change::Disable,
            AuthMethod::UserAdd => self.add_user(decode(message)?).await?,
            AuthMethod::UserChangePassword => self.set_password(decode(message)?).await?,
            AuthMethod::UserDelete => {
                let AuthUserDeleteRequest { name } = decode(message)?;
                Change::DeleteUser { name }
            }
            AuthMethod::UserGrantRole => {
                let AuthUserGrantRoleRequest { user, role } = decode(message)?;
                Change::GrantRole { user, role }
            }
            AuthMethod::UserRevokeRole => {
                let AuthUserRevokeRoleRequest { name: user, role } = decode(message)?;
                Change::RevokeRole { user, role }
            }
            AuthMethod::RoleAdd => {
                let AuthRoleAddRequest { name } = decode(message)?;
                Change::AddRole { name }
            }
            AuthMethod::RoleDelete => {
                let AuthRoleDeleteRequest { role: name } = decode(message)?;
                // A deletion is never refused for memory.
                let user_count = self.api.view(|store| store.auth().user_count_of(&name)).await;
                self.memory.charge(CHANGED_USER_BYTES * user_count as u64);
                Change::DeleteRole { name }
            }
            AuthMethod::RoleGrantPermission => grant_permission(decode(message)?)?,
            AuthMethod::RoleRevokePermission => {
                let request: AuthRoleRevokePermissionRequest = decode(message)?;
                let range = KeyRange::from_parts(request.key, request.range_end);
                Change::RevokePermission { role: request.role, range }
            }
        };
        // Identify the caller again: the token may have been revoked while a password was hashed.
        let requester = self.api.requester(caller).await?;
        let operation = Operation::Auth(change);
        let (header, _) = self.api.propose(self.memory, &requester, bytes, operation).await?;
        if method == AuthMethod::AuthEnable && self.api.view(admits_guests).await {
            return Err(Status::failed_precondition(
                "v2 clients without a login still have the guest role, because the cluster uses its \
                 old data format: run `quoratectl upgrade finish`, and repeat this command. Or end \
                 their access with `quoratectl role delete guest`",
            ));
        }
        // The responses to all changes have only a header.
        Ok(framed(&AuthEnableResponse { header: Some(header) }))
    }

    async fn authenticate(&self, request: AuthenticateRequest) -> Result<Bytes, Status> {
        let AuthenticateRequest { name, password } = request;
        let token = self.api.node.logins().log_in(&name, &password).await;
        let token = token.map_err(|error| match error {
            LoginError::Refused(refusal) => status::auth(refusal),
            LoginError::WithoutPassword => Status::unknown(
                "auth: authentication failed, password was given for no password user",
            ),
            LoginError::Unavailable(error) => status::unavailable(error),
        })?;
        Ok(framed(&AuthenticateResponse {
            header: self.api.latest_header(),
            token: token.to_string(),
        }))
    }

    async fn add_user(&self, request: AuthUserAddRequest) -> Result<Change, Status> {
        crate::check_user_name(&request.name).map_err(Status::invalid_argument)?;
        // Hash before proposing: the log must not contain the password, and all members must store
        // the same salt.
        let password = if request.options.is_some_and(|options| options.no_password) {
            None
        } else {
            Some(self.hash_password(&request.name, &request.password).await?)
        };
        Ok(Change::AddUser { name: request.name, password })
    }

    async fn set_password(&self, request: AuthUserChangePasswordRequest) -> Result<Change, Status> {
        let password = if request.password.is_empty() {
            // The client sends the hash instead. If that is empty too, no password will match.
            let hash = STANDARD.decode(&request.hashed_password).ok();
            let hash = hash.and_then(|hash| String::from_utf8(hash).ok());
            hash.ok_or_else(|| status::auth(Refusal::Invalid))?
        } else {
            self.hash_password(&request.name, &request.password).await?
        };
        Ok(Change::SetPassword { name: request.name, password })
    }

    /// Catches up with the leader, and then identifies the caller. The admission may have checked
    /// the permission against an older state than the call reads, so the handler checks it again.
    async fn catch_up(&self, caller: &Caller) -> Result<(Linearized<'_>, Requester), Status> {
        let linearized = self.api.linearize().await?;
        Ok((linearized, self.api.requester(caller).await?))
    }

    async fn auth_status(&self) -> Result<Bytes, Status> {
        let linearized = self.api.linearize().await?;
        let header = self.api.latest_header();
        let status = linearized.view(|store| AuthStatusResponse {
            header,
            enabled: store.auth().is_enabled(),
            auth_revision: store.auth().revision(),
        });
        Ok(framed(&status.await.map_err(status::unavailable)?))
    }

    /// Lists the users or the roles. Both responses have the same fields.
    async fn list(&self, caller: &Caller, method: AuthMethod) -> Result<Bytes, Status> {
        let (linearized, requester) = self.catch_up(caller).await?;
        self.api.permit_root(&requester).await?;
        let auth =
            linearized.view(|store| store.auth().clone()).await.map_err(status::unavailable)?;
        if method == AuthMethod::UserList {
            return self.names(|| auth.users().keys()).await;
        }
        self.names(|| auth.roles().keys()).await
    }

    /// The response with a list of names. Encoding them from the store needs no copy, so a member
    /// whose users have filled its memory can list them.
    async fn names<'a, I: Iterator<Item = &'a str>>(
        &self,
        names: impl Fn() -> I,
    ) -> Result<Bytes, Status> {
        let head = AuthUserListResponse { header: self.api.latest_header(), users: Vec::new() };
        let field_len =
            |name: &str| key_len(LIST_FIELD) + length_delimiter_len(name.len()) + name.len();
        let len = head.encoded_len() + names().map(field_len).sum::<usize>();
        self.memory.reserve(len as u64).await.map_err(status::no_memory)?;
        let mut buffer = prefixed(len);
        head.encode(&mut buffer).expect("the buffer has room for it");
        for name in names() {
            encode_key(LIST_FIELD, WireType::LengthDelimited, &mut buffer);
            encode_varint(name.len() as u64, &mut buffer);
            buffer.extend_from_slice(name.as_bytes());
        }
        Ok(buffer.freeze())
    }

    async fn user(&self, caller: &Caller, request: AuthUserGetRequest) -> Result<Bytes, Status> {
        let (linearized, requester) = self.catch_up(caller).await?;
        let name = request.name;
        let is_caller = matches!(&requester, Requester::User { name: user, .. } if **user == name);
        // Check before the lookup, so that other users cannot probe which names exist.
        self.api.permit(&requester, |_, rights| is_caller || rights.is_root()).await?;
        let auth =
            linearized.view(|store| store.auth().clone()).await.map_err(status::unavailable)?;
        let Some(user) = auth.users().get(&name) else {
            return Err(status::auth(Refusal::UserNotFound(name)));
        };
        self.names(|| auth.present_roles(user)).await
    }

    async fn role(&self, caller: &Caller, request: AuthRoleGetRequest) -> Result<Bytes, Status> {
        let (linearized, requester) = self.catch_up(caller).await?;
        let name = request.role;
        self.api
            .permit(&requester, |store, rights| {
                let Requester::User { name: caller_name, .. } = &requester else {
                    return rights.is_root();
                };
                let user = store.auth().users().get(caller_name);
                rights.is_root() || user.is_some_and(|user| user.roles.contains(&name))
            })
            .await?;
        let auth =
            linearized.view(|store| store.auth().clone()).await.map_err(status::unavailable)?;
        let Some(role) = auth.roles().get(&name) else {
            return Err(status::auth(Refusal::RoleNotFound(name)));
        };
        let mut head = AuthRoleGetResponse { header: self.api.latest_header(), perm: Vec::new() };
        // The root role needs no stored permissions. Like etcd, report access to all keys.
        if name == ROOT {
            head.perm.push(Permission {
                perm_type: Type::Readwrite.into(),
                range_end: b"\0"[..].into(),
                ..Permission::default()
            });
            return Ok(framed(&head));
        }
        // One permission at a time, so that only the response takes memory.
        let permissions = || role.iter().map(|(range, access)| convert::permission(&range, access));
        let lens = permissions().map(|permission| message::encoded_len(LIST_FIELD, &permission));
        let len = head.encoded_len() + lens.sum::<usize>();
        self.memory.reserve(len as u64).await.map_err(status::no_memory)?;
        let mut buffer = prefixed(len);
        head.encode(&mut buffer).expect("the buffer has room for it");
        for permission in permissions() {
            message::encode(LIST_FIELD, &permission, &mut buffer);
        }
        Ok(buffer.freeze())
    }

    async fn hash_password(&self, user: &str, password: &str) -> Result<String, Status> {
        let passwords = &self.api.node.logins().identities().passwords;
        let hash = passwords.hash(user, password).await;
        hash.map_err(|error| Status::invalid_argument(error.to_string()))
    }
}

fn grant_permission(request: AuthRoleGrantPermissionRequest) -> Result<Change, Status> {
    let missing = || Status::invalid_argument("etcdserver: permission not given");
    let granted = convert::access(request.perm.ok_or_else(missing)?);
    let (range, access) = granted.ok_or_else(|| status::auth(Refusal::Invalid))?;
    Ok(Change::GrantPermission { role: request.name, range, access })
}
