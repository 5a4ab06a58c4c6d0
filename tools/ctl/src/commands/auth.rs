use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use crate::context::Context;

/// Enable or disable authentication.
#[derive(clap::Subcommand)]
pub(crate) enum Auth {
    /// Enable authentication (the root user must exist).
    Enable,
    /// Disable authentication.
    Disable,
    /// Show whether authentication is enabled.
    Status,
}

impl Auth {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Context { client, print } = context;
        match self {
            Self::Enable => {
                enable(context).await?;
                print.line("Authentication Enabled")
            }
            Self::Disable => {
                client.write(AuthDisableRequest {}).await?;
                print.line("Authentication Disabled")
            }
            Self::Status => {
                let status = client.read(AuthStatusRequest {}).await?;
                print.response(&status, |out| {
                    out.line(format_args!("Authentication Status: {}", status.enabled));
                    out.line(format_args!("AuthRevision: {}", status.auth_revision));
                })
            }
        }
    }
}

/// Enables authentication, after granting root its role.
async fn enable(Context { client, .. }: &Context) -> Result<(), Failure> {
    match client.write(AuthEnableRequest {}).await {
        Err(error) if error.reason() == Some(Reason::RootLacksRole) => {}
        done => return Ok(done.map(drop)?),
    }
    let user = "root".to_owned();
    let role = "root".to_owned();
    match client.write(AuthRoleAddRequest { name: role.clone() }).await {
        Err(error) if error.reason() != Some(Reason::RoleExists) => return Err(error.into()),
        _ => {}
    }
    client.write(AuthUserGrantRoleRequest { user, role }).await?;
    client.write(AuthEnableRequest {}).await?;
    Ok(())
}
