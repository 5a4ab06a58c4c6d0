//! The Auth service: users, roles, and logins.
//!
//! Source: docs/spec/v3-api.md §2.10.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::{
    AuthEnableResponse, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGetResponse, AuthRoleGrantPermissionRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthStatusResponse, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserGrantRoleRequest, AuthUserListResponse, AuthUserRevokeRoleRequest, AuthenticateRequest,
    AuthenticateResponse,
};
use quorate_store::auth::{Change, ROOT, Refusal};
use quorate_store::{Body, KeyRange, Requester};
use tonic::Status;

use super::unary::{decode, framed};
use super::{Api, status};
use quorate_node::LoginError;
use quorate_node::auth::Caller;

impl Api {
    /// Executes a call of the Auth service.
    pub(super) async fn auth(
        &self,
        method: &str,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        match method {
            "Authenticate" => self.authenticate(decode(message)?).await,
            "AuthStatus" | "UserGet" | "UserList" | "RoleGet" | "RoleList" => {
                self.linearize().await?;
                self.read_auth(method, caller, message).await
            }
            _ => {
                let bytes = message.len();
                let change = self.change_of(method, caller, message).await?;
                let requester = self.requester(caller).await?;
                let (header, _) = self.propose(&requester, bytes, Body::Auth(change)).await?;
                // The responses to all changes have only a header.
                let header = Some(header);
                Ok(framed(&AuthEnableResponse { header }))
            }
        }
    }

    async fn authenticate(&self, request: AuthenticateRequest) -> Result<Bytes, Status> {
        let token = self.node.log_in(&request.name, &request.password).await;
        let token = token.map_err(|error| match error {
            LoginError::Refused(refusal) => status::auth(refusal),
            LoginError::WithoutPassword => Status::unknown(
                "auth: authentication failed, password was given for no password user",
            ),
            LoginError::Unavailable(error) => status::unavailable(error),
        })?;
        Ok(framed(&AuthenticateResponse {
            header: Some(self.header(self.revision())),
            token: token.to_string(),
        }))
    }

    /// Returns the change that a request asks for.
    async fn change_of(
        &self,
        method: &str,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Change, Status> {
        Ok(match method {
            "AuthEnable" => Change::Enable,
            "AuthDisable" => Change::Disable,
            "UserAdd" => {
                // Only root may make this member hash passwords.
                self.permit_root(caller).await?;
                let asked: AuthUserAddRequest = decode(message)?;
                let password = match asked.options.is_some_and(|options| options.no_password) {
                    true => None,
                    false => Some(self.hash_password(&asked.name, &asked.password).await?),
                };
                let name = asked.name;
                Change::AddUser { name, password }
            }
            "UserDelete" => {
                let AuthUserDeleteRequest { name } = decode(message)?;
                Change::DeleteUser { name }
            }
            "UserChangePassword" => {
                self.permit_root(caller).await?;
                let asked: AuthUserChangePasswordRequest = decode(message)?;
                let password = if asked.password.is_empty() {
                    // The client sends the hash instead. If that is empty too, no password will match.
                    let hash = STANDARD.decode(&asked.hashed_password).ok();
                    let hash = hash.and_then(|hash| String::from_utf8(hash).ok());
                    hash.ok_or_else(|| status::auth(Refusal::Invalid))?
                } else {
                    self.hash_password(&asked.name, &asked.password).await?
                };
                let name = asked.name;
                Change::SetPassword { name, password }
            }
            "UserGrantRole" => {
                let AuthUserGrantRoleRequest { user, role } = decode(message)?;
                Change::GrantRole { user, role }
            }
            "UserRevokeRole" => {
                let AuthUserRevokeRoleRequest { name: user, role } = decode(message)?;
                Change::RevokeRole { user, role }
            }
            "RoleAdd" => {
                let AuthRoleAddRequest { name } = decode(message)?;
                Change::AddRole { name }
            }
            "RoleDelete" => {
                let AuthRoleDeleteRequest { role: name } = decode(message)?;
                Change::DeleteRole { name }
            }
            "RoleGrantPermission" => {
                self.permit_root(caller).await?;
                let AuthRoleGrantPermissionRequest { name: role, perm } = decode(message)?;
                let missing = || Status::invalid_argument("etcdserver: permission not given");
                let granted = convert::access(perm.ok_or_else(missing)?);
                let (range, access) = granted.ok_or_else(|| status::auth(Refusal::Invalid))?;
                Change::GrantPermission {
                    role,
                    range,
                    access,
                }
            }
            _ => {
                let asked: AuthRoleRevokePermissionRequest = decode(message)?;
                let range = KeyRange::from_parts(asked.key, asked.range_end);
                let role = asked.role;
                Change::RevokePermission { role, range }
            }
        })
    }

    async fn read_auth(
        &self,
        method: &str,
        caller: &Caller,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        Ok(match method {
            // Allowed for every client: otherwise it could not find out that it must log in.
            "AuthStatus" => {
                let header = Some(self.header(self.revision()));
                let machine = self.node.machine();
                let auth = machine.store().auth();
                framed(&AuthStatusResponse {
                    header,
                    enabled: auth.is_enabled(),
                    auth_revision: auth.revision(),
                })
            }
            "UserList" => {
                self.permit_root(caller).await?;
                let header = Some(self.header(self.revision()));
                let machine = self.node.machine();
                let users = machine.store().auth().users().keys().cloned().collect();
                framed(&AuthUserListResponse { header, users })
            }
            "RoleList" => {
                self.permit_root(caller).await?;
                let header = Some(self.header(self.revision()));
                let machine = self.node.machine();
                let roles = machine.store().auth().roles().keys().cloned().collect();
                framed(&AuthRoleListResponse { header, roles })
            }
            "UserGet" => {
                let AuthUserGetRequest { name } = decode(message)?;
                let requester = self.requester(caller).await?;
                let is_own =
                    matches!(&requester, Requester::User { name: own, .. } if **own == name);
                self.permit(&requester, |_, rights| is_own || rights.is_root())
                    .await?;
                let header = Some(self.header(self.revision()));
                let machine = self.node.machine();
                let auth = machine.store().auth();
                let user = auth.users().get(&name);
                let user = user.ok_or_else(|| status::auth(Refusal::UserNotFound(name)))?;
                let roles = auth.present_roles(user).cloned().collect();
                framed(&AuthUserGetResponse { header, roles })
            }
            _ => {
                let AuthRoleGetRequest { role } = decode(message)?;
                self.role(caller, role).await?
            }
        })
    }

    async fn role(&self, caller: &Caller, name: String) -> Result<Bytes, Status> {
        let requester = self.requester(caller).await?;
        self.permit(&requester, |store, rights| {
            let Requester::User { name: own, .. } = &requester else {
                return rights.is_root();
            };
            let own = store.auth().users().get(&**own);
            rights.is_root() || own.is_some_and(|own| own.roles.contains(&name))
        })
        .await?;
        let header = Some(self.header(self.revision()));
        let machine = self.node.machine();
        let Some(role) = machine.store().auth().roles().get(&name) else {
            return Err(status::auth(Refusal::RoleNotFound(name)));
        };
        let perm = if name == ROOT {
            vec![Permission {
                perm_type: Type::Readwrite.into(),
                range_end: b"\0"[..].into(),
                ..Permission::default()
            }]
        } else {
            role.iter().map(convert::permission).collect()
        };
        Ok(framed(&AuthRoleGetResponse { header, perm }))
    }

    async fn hash_password(&self, user: &str, password: &str) -> Result<String, Status> {
        let passwords = &self.node.identities().passwords;
        let hash = passwords.hash(user, password).await;
        hash.map_err(|error| Status::invalid_argument(error.to_string()))
    }
}
