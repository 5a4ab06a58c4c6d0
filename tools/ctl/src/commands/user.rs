use quorate_client::cli::failure::Failure;
use quorate_client::cli::terminal::read_password;
use quorate_proto::authpb::UserAddOptions;
use quorate_proto::etcdserverpb::{
    AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};

use super::role;
use crate::arguments::{named, required};
use crate::context::Context;

/// Manage users.
#[derive(clap::Subcommand)]
pub(crate) enum User {
    /// Add a user.
    Add {
        /// NAME or NAME:PASSWORD (prompts for the password if omitted).
        name: Option<String>,
        /// Password for the new user.
        #[arg(long, value_name = "PASSWORD")]
        new_user_password: Option<String>,
        /// Create the user without a password (certificate auth only).
        #[arg(long)]
        no_password: bool,
        /// Prompt for the password.
        ///
        /// If false, the password is read from standard input.
        #[arg(long, default_value = "true", action = clap::ArgAction::SetTrue)]
        interactive: bool,
    },
    /// Delete a user.
    Delete { name: Option<String> },
    /// Print a user's roles.
    Get {
        name: Option<String>,
        /// Include permissions.
        #[arg(long)]
        detail: bool,
    },
    /// List all users.
    List,
    /// Change a user's password.
    Passwd {
        name: Option<String>,
        /// Prompt for the password.
        ///
        /// If false, the password is read from standard input.
        #[arg(long, default_value = "true", action = clap::ArgAction::SetTrue)]
        interactive: bool,
    },
    /// Grant a role to a user.
    GrantRole { name: Option<String>, role: Option<String> },
    /// Revoke a role from a user.
    RevokeRole { name: Option<String>, role: Option<String> },
}

impl User {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Add { name, new_user_password, no_password, interactive } => {
                let name = named("user", name, "add")?;
                let request = new_user(name, new_user_password, no_password, interactive)?;
                let text = format!("User {} created", request.name);
                context.write(request, &text).await
            }
            Self::Delete { name } => {
                let name = named("user", name, "delete")?;
                let text = format!("User {name} deleted");
                context.write(AuthUserDeleteRequest { name }, &text).await
            }
            Self::Get { name, detail } => get(context, named("user", name, "get")?, detail).await,
            Self::List => {
                let response = context.client.read(AuthUserListRequest {}).await?;
                context.print.response(&response, |out| {
                    response.users.iter().for_each(|user| out.line(user));
                })
            }
            Self::Passwd { name, interactive } => {
                let name = named("user", name, "passwd")?;
                let password = new_password(&name, interactive)?;
                if password.is_empty() {
                    return Err(Failure::arguments("empty password: nothing was changed"));
                }
                let request = AuthUserChangePasswordRequest {
                    password,
                    name,
                    hashed_password: String::new(),
                };
                context.write(request, "Password updated").await
            }
            Self::GrantRole { name, role } => {
                let (user, role) = both(name, role, "grant command")?;
                let text = format!("Role {role} is granted to user {user}");
                let request = AuthUserGrantRoleRequest { user, role };
                context.write(request, &text).await
            }
            Self::RevokeRole { name, role } => {
                let (name, role) = both(name, role, "revoke-role")?;
                let text = format!("Role {role} is revoked from user {name}");
                let request = AuthUserRevokeRoleRequest { name, role };
                context.write(request, &text).await
            }
        }
    }
}

fn both(
    user: Option<String>,
    role: Option<String>,
    command: &str,
) -> Result<(String, String), Failure> {
    let error = format!("user {command} requires user name and role name as its argument");
    required(user.zip(role), &error)
}

fn new_user(
    name: String,
    password: Option<String>,
    no_password: bool,
    interactive: bool,
) -> Result<AuthUserAddRequest, Failure> {
    let password = password.filter(|text| !text.is_empty());
    let (name, password) = match (password, name.split_once(':')) {
        _ if no_password => (name, String::new()),
        (Some(password), _) => (name, password),
        (None, Some(("", _))) => return Err(Failure::arguments("empty user name is not allowed")),
        (None, Some((name, password))) => (name.to_owned(), password.to_owned()),
        (None, None) => {
            let password = new_password(&name, interactive)?;
            (name, password)
        }
    };
    if password.is_empty() && !no_password {
        return Err(Failure::arguments(
            "empty password: to add a user who logs in only with a certificate, use --no-password",
        ));
    }
    Ok(AuthUserAddRequest {
        name,
        password,
        options: Some(UserAddOptions { no_password }),
        hashed_password: String::new(),
    })
}

fn new_password(name: &str, interactive: bool) -> Result<String, Failure> {
    if !interactive {
        return read_password("");
    }
    let password = read_password(&format!("Password of {name}: "))?;
    if password.is_empty() {
        return Err(Failure::arguments("empty password"));
    }
    let repeated = read_password(&format!("Type password of {name} again for confirmation: "))?;
    if repeated != password {
        return Err(Failure::arguments("given passwords are different"));
    }
    Ok(password)
}

async fn get(context: &Context, name: String, detail: bool) -> Result<(), Failure> {
    let Context { client, print } = context;
    let title = format!("User: {name}");
    let response = client.read(AuthUserGetRequest { name }).await?;
    if detail {
        print.line(title)?;
        for role in response.roles {
            print.line("")?;
            role::show(context, role).await?;
        }
        return Ok(());
    }
    print.response(&response, |out| {
        out.line(title);
        let roles = response.roles.iter().map(|role| format!(" {role}"));
        out.line(format_args!("Roles:{}", roles.collect::<String>()));
    })
}
