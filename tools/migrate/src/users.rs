//! Copies users, roles and the hashes of passwords. etcd's API returns the hashes only in a
//! snapshot.

use quorate_proto::convert;
use quorate_proto::etcdserverpb::{AuthRoleListRequest, AuthUserListRequest};
use quorate_proto::mirrorpb::{Role, SetUsersRequest, User};
use quorate_store::Auth;

use crate::client::Client;
use crate::env::Env;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;

/// Copies the current users, because a watch does not report their changes.
pub(crate) async fn copy_again(source: &Source, target: &Target) -> Result<(), Stop> {
    copy(&read(&source.client, &source.env).await?, target).await
}

/// The current users and roles of either cluster.
pub(crate) async fn read(client: &Client, env: &Env) -> Result<Auth, Stop> {
    let users = client.request(AuthUserListRequest {}, true).await?;
    let roles = client.request(AuthRoleListRequest {}, true).await?;
    if users.users.is_empty() && roles.roles.is_empty() {
        return Ok(Auth::default());
    }
    env.note("reading users from a snapshot");
    Ok(client.snapshot(&|| env.watchdog.step()).await?.auth)
}

/// A source without users leaves those that the operator has added to the target.
pub(crate) async fn copy(auth: &Auth, target: &Target) -> Result<(), Stop> {
    if auth.is_empty() && !target.status().await?.has_users {
        return Ok(());
    }
    let request = request(auth);
    let users = request.users.len();
    let roles = request.roles.len();
    target.send(request, true).await?;
    // The next connection logs in.
    target.client.disconnect();
    target.env.note(format_args!("copied {users} users and {roles} roles"));
    Ok(())
}

fn request(auth: &Auth) -> SetUsersRequest {
    let users = auth.users().iter().map(|(name, user)| User {
        name: name.into(),
        password: user.password.as_deref().unwrap_or_default().into(),
        no_password: user.password.is_none(),
        roles: user.roles.iter().map(String::from).collect(),
    });
    let roles = auth.roles().iter().map(|(name, role)| Role {
        name: name.into(),
        permissions: role
            .iter()
            .map(|(range, access)| convert::permission(&range, access))
            .collect(),
    });
    SetUsersRequest {
        is_enabled: auth.is_enabled(),
        users: users.collect(),
        roles: roles.collect(),
    }
}
