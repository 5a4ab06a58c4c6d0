use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::prefix_end;
use quorate_proto::authpb::Permission;
use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGrantPermissionRequest,
    AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};

use crate::arguments::{Keys, named, required};
use crate::context::Context;

/// Manage roles.
#[derive(clap::Subcommand)]
pub(crate) enum Role {
    /// Add a role with no permissions.
    Add { name: Option<String> },
    /// Delete a role and revoke it from all users.
    Delete { name: Option<String> },
    /// Print a role's permissions.
    Get { name: Option<String> },
    /// List all roles.
    List,
    /// Grant a role access to a key or a range.
    GrantPermission {
        role: Option<String>,
        /// read, write or readwrite.
        kind: Option<String>,
        #[command(flatten)]
        keys: Keys,
    },
    /// Revoke a permission (the key or range must match the grant).
    RevokePermission {
        role: Option<String>,
        #[command(flatten)]
        keys: Keys,
    },
}

impl Role {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Add { name } => {
                let name = named("role", name, "add")?;
                let text = format!("Role {name} created");
                context.write(AuthRoleAddRequest { name }, &text).await
            }
            Self::Delete { name } => {
                let role = named("role", name, "delete")?;
                let text = format!("Role {role} deleted");
                context.write(AuthRoleDeleteRequest { role }, &text).await
            }
            Self::Get { name } => show(context, named("role", name, "get")?).await,
            Self::List => {
                let response = context.client.read(AuthRoleListRequest {}).await?;
                context.print.response(&response, |out| {
                    response.roles.iter().for_each(|role| out.line(role));
                })
            }
            Self::GrantPermission { role, kind, keys } => {
                let arguments = if keys.keys.is_empty() { None } else { role.zip(kind) };
                let error = "role grant command requires role name, permission type, and key \
                             [endkey] as its argument";
                let (name, kind) = required(arguments, error)?;
                let text = format!("Role {name} updated");
                let perm = Some(permission(&kind, &keys)?);
                let request = AuthRoleGrantPermissionRequest { name, perm };
                context.write(request, &text).await
            }
            Self::RevokePermission { role, keys } => {
                let role = if keys.keys.is_empty() { None } else { role };
                let error = "role revoke-permission command requires role name and key [endkey] as \
                             its argument";
                let role = required(role, error)?;
                let (key, range_end) = range(&keys)?;
                let noun = if range_end.is_empty() { "key" } else { "range" };
                // The key as typed: in the request, an empty one is a zero byte.
                let range = display(keys.keys[0].as_bytes(), &range_end);
                let start = format!("Permission of {noun} ");
                let end = format!(" is revoked from role {role}");
                let request = AuthRoleRevokePermissionRequest { role, key, range_end };
                let response = context.client.write(request).await?;
                context.print.response(&response, |out| {
                    out.byte_line(&[start.as_bytes(), &range, end.as_bytes()]);
                })
            }
        }
    }
}

fn range(keys: &Keys) -> Result<(Bytes, Bytes), Failure> {
    // The server refuses an empty key, so use the lowest valid one.
    if keys.keys[0].is_empty() && !keys.prefix && !keys.from_key {
        return Ok((Bytes::from_static(b"\0"), Bytes::new()));
    }
    let flag = if keys.prefix { "prefix" } else { "from-key" };
    keys.range_or(
        "--from-key and --prefix flags are mutually exclusive",
        &format!("unexpected endkey argument with --{flag} flag"),
    )
}

fn permission(kind: &str, keys: &Keys) -> Result<Permission, Failure> {
    let perm_type = match &kind.to_lowercase()[..] {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => {
            let text =
                format!("invalid permission type: {kind}: expected read, write or readwrite");
            return Err(Failure::arguments(text));
        }
    };
    let (key, range_end) = range(keys)?;
    Ok(Permission { perm_type: perm_type.into(), key, range_end })
}

/// `a`, `[a, c)` or `[a, <open ended>`.
fn display(key: &[u8], end: &[u8]) -> Vec<u8> {
    match end {
        b"" => key.to_vec(),
        b"\0" => [b"[", key, b", <open ended>"].concat(),
        _ => [b"[", key, b", ", end, b")"].concat(),
    }
}

/// Prints a role's permissions.
pub(super) async fn show(Context { client, print }: &Context, role: String) -> Result<(), Failure> {
    let title = format!("Role {role}");
    let is_root = role == "root";
    let response = client.read(AuthRoleGetRequest { role }).await?;
    print.response(&response, |out| {
        out.line(title);
        for (heading, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
            out.line(heading);
            if is_root && response.perm.is_empty() {
                out.line("\t[, <open ended>");
            }
            let allows = |perm: &&Permission| [kind, Type::Readwrite].contains(&perm.perm_type());
            for Permission { key, range_end, .. } in response.perm.iter().filter(allows) {
                let range = display(key, range_end);
                if !key.is_empty() && prefix_end(key) == *range_end {
                    out.byte_line(&[b"\t", &range, b" (prefix ", key, b")"])
                } else {
                    out.byte_line(&[b"\t", &range])
                }
            }
        }
    })
}
