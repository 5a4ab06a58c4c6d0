//! Random changes of users and roles, through v3 and v2.

use quorate_store::Auth;
use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{Access, Change, HashedLogin, Login, User};

use super::Commands;

impl Commands {
    pub(super) fn user(&mut self) -> String {
        self.pick(&["root", "ann"]).to_owned()
    }

    fn role(&mut self) -> String {
        self.pick(&["root", "guest", "editor"]).to_owned()
    }

    fn password(&mut self) -> Option<String> {
        self.pick(&[None, Some("hash"), Some("other hash")]).map(str::to_owned)
    }

    fn access(&mut self) -> Access {
        let (read, write) = self.pick(&[(true, false), (false, true), (true, true)]);
        Access { read, write }
    }

    pub(super) fn auth_change(&mut self, revision: u64) -> Change {
        let user = self.user();
        let role = self.role();
        match self.below(36) {
            0 | 1 => Change::Enable,
            2 => Change::Disable,
            3 => Change::Login(Login { user: user.into(), token: "token".into(), revision }),
            4 if self.format >= 7 => {
                let token_hash = 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10;
                Change::HashedLogin(HashedLogin { user: user.into(), token_hash, revision })
            }
            5 if self.format >= 8 => {
                Change::Logout { token_hash: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10 }
            }
            4..8 => Change::AddUser { name: user, password: self.password() },
            8 => Change::DeleteUser { name: user },
            9 => Change::SetPassword { name: user, password: "new hash".to_owned() },
            10..14 => Change::GrantRole { user, role },
            14 => Change::RevokeRole { user, role },
            15..17 => Change::AddRole { name: role },
            17 => Change::DeleteRole { name: role },
            18..21 => Change::GrantPermission { role, range: self.range(), access: self.access() },
            21 => Change::RevokePermission { role, range: self.range() },
            _ => Change::Tree(self.v2_auth_change(user, role)),
        }
    }

    fn v2_auth_change(&mut self, user: String, role: String) -> Write {
        match self.below(14) {
            0..4 => Write::Enable,
            4 => Write::Disable,
            5 => Write::DeleteUser { name: user },
            6 => Write::DeleteRole { name: role },
            7 => Write::CreateRole { name: role, permissions: self.patterns() },
            8 | 9 => {
                Write::UpdateRole { name: role, grant: self.patterns(), revoke: self.patterns() }
            }
            _ => Write::PutUser {
                name: user,
                password: self.password(),
                roles: self.list(1, Self::role),
                grant: self.list(1, Self::role),
                revoke: self.list(1, Self::role),
            },
        }
    }

    fn patterns(&mut self) -> Patterns {
        let pattern = |this: &mut Self| this.pick(&["/*", "/a*", "/a/*", "/d"]).to_owned();
        Patterns { read: self.list(1, pattern), write: self.list(1, pattern) }
    }

    /// Users and roles as a mirror copies them.
    pub(super) fn copied_auth(&mut self) -> Auth {
        let role = self.role();
        let permissions = [(self.range(), self.access())].into();
        let user = (self.user(), User::new(self.password(), [role.clone()]));
        Auth::imported(false, 1 + self.below(9), [(role, permissions)], [user])
    }
}
