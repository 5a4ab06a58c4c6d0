//! The commands about users.
//!
//! ```text
//! as NAME|nobody|guest|member [REVISION]          asks for what follows; else at the present one
//! enable | disable | login NAME TOKEN [REVISION]
//! user add NAME [PASSWORD] | user delete NAME | user password NAME PASSWORD
//! user grant NAME ROLE | user revoke NAME ROLE
//! role add NAME | role delete NAME | role revoke NAME RANGE
//! role grant NAME read|write|both RANGE
//! v2 enable | v2 disable | v2 delete_user NAME | v2 delete_role NAME
//! v2 user NAME [password=P] [roles=R,R] [grant=R,R] [revoke=R,R]
//! v2 create_role NAME [read=P,P] [write=P,P]
//! v2 update_role NAME [read=P,P] [write=P,P] [no_read=P,P] [no_write=P,P]
//! users                                           all there is
//! may read RANGE | may write RANGE                whoever asks
//! ```

use std::collections::BTreeSet;
use std::fmt::Write as _;

use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{Access, Change, Login};
use quorate_store::command::Operation;
use quorate_store::{Auth, KeyEnd, KeyRange, Requester};

use super::parse::{Read, Words, key_range, wrong};
use crate::support::print;

/// Who asks from now on, without a revision at the present one.
pub(crate) struct Caller(Requester, Option<u64>);

impl Caller {
    pub(crate) fn parse(words: &mut Words<'_>) -> Read<Self> {
        let requester = match words.next()? {
            "nobody" => Requester::Anonymous,
            "member" => Requester::Member,
            "guest" => Requester::Guest,
            name => Requester::User { name: name.into(), revision: 0 },
        };
        Ok(Self(requester, words.number().ok().map(|at| at as u64)))
    }

    pub(crate) fn requester(&self, auth: &Auth) -> Requester {
        let mut requester = self.0.clone();
        if let Requester::User { revision, .. } = &mut requester {
            *revision = self.1.unwrap_or(auth.revision());
        }
        requester
    }
}

pub(crate) fn login(words: &mut Words<'_>) -> Read<Operation> {
    Ok(Operation::Auth(Change::Login(Login {
        user: words.next()?.into(),
        token: words.next()?.into(),
        revision: words.number().unwrap_or(i64::MAX) as u64,
    })))
}

pub(crate) fn user(words: &mut Words<'_>) -> Read<Operation> {
    let (what, name) = (words.next()?, words.next()?.trim_matches('"').to_owned());
    let mut second = || words.next().map(str::to_owned);
    Ok(Operation::Auth(match what {
        "add" => Change::AddUser { name, password: second().ok() },
        "delete" => Change::DeleteUser { name },
        "password" => Change::SetPassword { name, password: second()? },
        "grant" => Change::GrantRole { user: name, role: second()? },
        "revoke" => Change::RevokeRole { user: name, role: second()? },
        _ => return wrong(format!("what is {what:?}?")),
    }))
}

pub(crate) fn role(words: &mut Words<'_>) -> Read<Operation> {
    let (what, name) = (words.next()?, words.next()?.trim_matches('"').to_owned());
    Ok(Operation::Auth(match what {
        "add" => Change::AddRole { name },
        "delete" => Change::DeleteRole { name },
        "grant" => {
            let access = words.next()?;
            Change::GrantPermission {
                role: name,
                access: Access { read: access != "write", write: access != "read" },
                range: key_range(words.next()?)?,
            }
        }
        "revoke" => Change::RevokePermission { role: name, range: key_range(words.next()?)? },
        _ => return wrong(format!("what is {what:?}?")),
    }))
}

pub(crate) fn tree(words: &mut Words<'_>) -> Read<Operation> {
    let what = words.next()?;
    let name = words.next().unwrap_or_default().to_owned();
    let password = words.option("password").map(str::to_owned);
    let mut list = |name| {
        let list = words.option(name).unwrap_or_default();
        let parts = list.split(',').filter(|part| !part.is_empty());
        parts.map(str::to_owned).collect::<Vec<_>>()
    };
    let granted = Patterns { read: list("read"), write: list("write") };
    Ok(Operation::Auth(Change::Tree(match what {
        "enable" => Write::Enable,
        "disable" => Write::Disable,
        "user" => Write::PutUser {
            name,
            password,
            roles: list("roles"),
            grant: list("grant"),
            revoke: list("revoke"),
        },
        "delete_user" => Write::DeleteUser { name },
        "create_role" => Write::CreateRole { name, permissions: granted },
        "update_role" => Write::UpdateRole {
            name,
            grant: granted,
            revoke: Patterns { read: list("no_read"), write: list("no_write") },
        },
        "delete_role" => Write::DeleteRole { name },
        _ => return wrong(format!("what is {what:?}?")),
    })))
}

/// All users and roles.
pub(crate) fn show(auth: &Auth) -> String {
    let enabled = if auth.is_enabled() { "on" } else { "off" };
    let mut out = format!("users: {enabled}, auth revision {}\n", auth.revision());
    for (name, role) in auth.roles().iter() {
        let _ = write!(out, "role {name}:");
        for (range, access) in role.iter() {
            let read = if access.read { "r" } else { "" };
            let write = if access.write { "w" } else { "" };
            let _ = write!(out, " {read}{write} {}", format_range(&range));
        }
        let _ = writeln!(out, "  (v2 {:?})", Patterns::of(role));
    }
    for (name, user) in auth.users().iter() {
        let password = user.password.as_deref().unwrap_or("without");
        let present: Vec<_> = auth.present_roles(user).collect();
        let roles: BTreeSet<_> = user.roles.iter().collect();
        let _ = writeln!(out, "user {name}: {password}, {present:?} of {roles:?}");
    }
    out
}

fn format_range(range: &KeyRange) -> String {
    let start = print::bytes(&range.start);
    match &range.end {
        KeyEnd::Point => start,
        KeyEnd::Before(end) => format!("{start}..{}", print::bytes(end)),
        KeyEnd::Open => format!("{start}.."),
    }
}
