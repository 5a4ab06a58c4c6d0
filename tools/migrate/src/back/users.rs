//! Compares the users and roles of both clusters. etcd's API takes no password hashes, so `--back`
//! cannot copy them.
//!
//! BACK-3: etcd gets no write while it has a user or a role that the new cluster has changed or
//!     deleted before that write, and clients return only if both clusters have the same ones.

use std::cell::Cell;

use quorate_proto::etcdserverpb::AuthStatusRequest;
use quorate_store::Auth;

use crate::pair::Pair;
use crate::stop::Stop;
use crate::users;

/// Number of differences that an error names.
const LISTED_DIFFERENCES: usize = 10;

/// Remembers the last comparison, because each one takes two snapshots.
#[derive(Default)]
pub(super) struct UserCheck {
    /// The new cluster's auth revision, and whether authentication was enabled.
    compared: Cell<Option<(u64, bool)>>,
}

impl UserCheck {
    /// Fails if the users differ, as of a moment after the new cluster's last status (BACK-3).
    pub(super) async fn run(&self, pair: Pair<'_>) -> Result<(), Stop> {
        let (source, target, command) = pair.parts();
        if command.allow_different_users {
            return Ok(());
        }
        let status = target.client.request(AuthStatusRequest {}, true).await?;
        let version = (status.auth_revision, status.enabled);
        if self.compared.get() == Some(version) {
            return Ok(());
        }
        let old = users::read(&source.client, &source.env).await?;
        let new = users::read(&target.client, &target.env).await?;
        let mut differences = stale(&old, &new);
        // An addition gives nobody access to etcd, so it need not end the replication.
        if command.cut_over {
            differences.extend(added(&old, &new));
        }
        if differences.is_empty() {
            self.compared.set(Some(version));
            return Ok(());
        }
        Err(Stop::Fail(refusal(differences)))
    }
}

/// Describes the settings of etcd that the new cluster has changed or deleted.
fn stale(old: &Auth, new: &Auth) -> Vec<String> {
    let mut differences = Vec::new();
    if old.is_enabled() != new.is_enabled() {
        let cluster = if old.is_enabled() { "etcd" } else { "the new cluster" };
        differences.push(format!("only {cluster} has authentication enabled"));
    }
    for (name, user) in old.users().iter() {
        let Some(new_user) = new.users().get(name) else {
            differences.push(format!("only etcd has user {name:?}"));
            continue;
        };
        if user.roles != new_user.roles {
            differences.push(format!("user {name:?} has different roles"));
        }
        if user.password != new_user.password {
            differences.push(format!("the password of user {name:?} was set separately"));
        }
    }
    for (name, role) in old.roles().iter() {
        match new.roles().get(name) {
            Some(new_role) if new_role == role => {}
            Some(_) => differences.push(format!("role {name:?} has different permissions")),
            None => differences.push(format!("only etcd has role {name:?}")),
        }
    }
    differences
}

/// Describes the users and roles that only the new cluster has.
fn added(old: &Auth, new: &Auth) -> Vec<String> {
    let mut differences = Vec::new();
    for name in new.users().keys().filter(|name| !old.users().contains_key(name)) {
        differences.push(format!("only the new cluster has user {name:?}"));
    }
    for name in new.roles().keys().filter(|name| !old.roles().contains_key(name)) {
        differences.push(format!("only the new cluster has role {name:?}"));
    }
    differences
}

fn refusal(mut differences: Vec<String>) -> String {
    if differences.len() > LISTED_DIFFERENCES {
        let more = differences.split_off(LISTED_DIFFERENCES).len();
        differences.push(format!("and {more} more"));
    }
    format!(
        "users and roles are not copied back, and they differ: {}. Make the same changes in etcd, \
         and rerun this command. Passwords that were set separately cannot be compared: to accept \
         them, or any other difference, add --allow-different-users",
        differences.join("; ")
    )
}

#[cfg(test)]
mod tests {
    use quorate_proto::convert::mirror as convert;
    use quorate_proto::mirrorpb::{Role, SetUsersRequest, User};
    use quorate_store::mirror::Change;

    use super::*;

    type Edit = fn(&mut SetUsersRequest);

    fn auth(change: Edit) -> Auth {
        let user = |name: &str| User {
            name: name.to_owned(),
            password: "hash".into(),
            no_password: false,
            roles: vec!["root".to_owned()],
        };
        let mut request = SetUsersRequest {
            is_enabled: true,
            users: vec![user("root"), user("ann")],
            roles: vec![Role { name: "app".to_owned(), permissions: Vec::new() }],
        };
        change(&mut request);
        let Change::Users(auth) = convert::users(request) else { panic!("another change") };
        Auth::clone(&auth)
    }

    /// BACK-3
    #[test]
    fn every_change_of_a_user_or_a_role_is_named() {
        let changes: [(Edit, &str); 6] = [
            (|_| {}, ""),
            (|new| new.is_enabled = false, "only etcd has authentication enabled"),
            (|new| new.users.truncate(1), "only etcd has user \"ann\""),
            (|new| new.users[1].roles.clear(), "user \"ann\" has different roles"),
            (
                |new| new.users[1].password = "other".into(),
                "the password of user \"ann\" was set separately",
            ),
            (|new| new.roles.clear(), "only etcd has role \"app\""),
        ];
        for (change, expected) in changes {
            assert_eq!(stale(&auth(|_| {}), &auth(change)).concat(), expected);
        }
    }

    #[test]
    fn a_new_user_is_no_stale_setting_of_etcd() {
        let old = auth(|old| old.users.truncate(1));
        let new = auth(|_| {});
        assert!(stale(&old, &new).is_empty());
        assert_eq!(added(&old, &new), ["only the new cluster has user \"ann\""]);
    }
}
