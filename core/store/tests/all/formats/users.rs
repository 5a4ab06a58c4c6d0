//! One example of each change of users and roles.

use super::*;

/// Every change of users, which end with some of each.
pub(super) fn user_changes() -> Vec<(&'static str, Change)> {
    let name = || "al".to_owned();
    let role = || "r1".to_owned();
    let both = Access { read: true, write: true };
    let patterns = |read: &[&str], write: &[&str]| Patterns {
        read: read.iter().map(|pattern| (*pattern).to_owned()).collect(),
        write: write.iter().map(|pattern| (*pattern).to_owned()).collect(),
    };
    let range = |start, end| KeyRange::from_parts(text(start), text(end));
    let (user, password) = (name(), "hash".to_owned());
    let login = Login { user: "al".into(), token: "token".into(), revision: 9 };
    let mut all = vec![
        ("add a user", Change::AddUser { name: name(), password: Some(password.clone()) }),
        ("add a user without password", Change::AddUser { name: "cn".to_owned(), password: None }),
        ("set a password", Change::SetPassword { name: name(), password: password.clone() }),
        ("add a role", Change::AddRole { name: role() }),
        ("grant a role", Change::GrantRole { user: user.clone(), role: role() }),
        ("revoke a role", Change::RevokeRole { user, role: role() }),
        (
            "grant a permission",
            Change::GrantPermission { role: role(), range: range("a", "b"), access: both },
        ),
        ("revoke a permission", Change::RevokePermission { role: role(), range: range("a", "b") }),
        ("delete a role", Change::DeleteRole { name: role() }),
        ("delete a user", Change::DeleteUser { name: name() }),
        ("enable users", Change::Enable),
        ("disable users", Change::Disable),
        ("log in", Change::Login(login)),
    ];
    let by_tree = vec![
        (
            "v2 put a user",
            Write::PutUser {
                name: "root".to_owned(),
                password: Some(password),
                roles: vec![role()],
                grant: Vec::new(),
                revoke: Vec::new(),
            },
        ),
        (
            "v2 create a role",
            Write::CreateRole { name: role(), permissions: patterns(&["/a", "*"], &["/b*"]) },
        ),
        (
            "v2 update a role",
            Write::UpdateRole {
                name: role(),
                grant: patterns(&["/c"], &[]),
                revoke: patterns(&[], &["/b*"]),
            },
        ),
        ("v2 enable users", Write::Enable),
        ("v2 disable users", Write::Disable),
        ("v2 delete a role", Write::DeleteRole { name: "guest".to_owned() }),
        ("v2 delete a user", Write::DeleteUser { name: "cn".to_owned() }),
    ];
    all.extend(by_tree.into_iter().map(|(name, write)| (name, Change::Tree(write))));
    all.push(("enable users again", Change::Enable));
    all
}
