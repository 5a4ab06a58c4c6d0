//! Users whose permissions change during the run.

use quorate_store::auth::{Access, Change};
use quorate_store::command::Operation;
use quorate_store::{KeyRange, Requester};

use super::Cluster;

const USERS: [&str; 3] = ["root", "ann", "bob"];
const ROLES: [&str; 3] = ["root", "r", "s"];
/// Boundaries of the permitted ranges, between and outside the keys that clients use.
const EDGES: [&str; 6] = ["/", "0", "k0", "k1", "k3", "p"];

impl Cluster {
    /// Chooses who sends a request: sometimes a user, otherwise a member, which has all
    /// permissions.
    pub(super) fn requester_of(&mut self, operation: &Operation) -> Requester {
        if !self.plan.has_users {
            return Requester::Anonymous;
        }
        let auth = self.ledger.state().store().auth();
        let name = *self.rng.pick(&USERS[1..]);
        let is_theirs = !matches!(
            operation,
            Operation::Tree(_) | Operation::Auth(_) | Operation::Member { .. }
        );
        if !is_theirs || !auth.users().contains_key(name) || self.rng.one_in(3) {
            return Requester::Member;
        }
        Requester::User { name: name.into(), revision: auth.revision() }
    }

    /// Changes users or roles at random. Eventually this enables authentication.
    pub(super) fn change_users(&mut self, at: u64) {
        let rng = &mut self.rng;
        let mut pick = |names: &[&str]| String::from(*rng.pick(names));
        let (user, role) = (pick(&USERS), pick(&ROLES));
        let (start, end) = (pick(&EDGES), pick(&EDGES));
        let range = if start < end {
            KeyRange::from_parts(start.into(), end.into())
        } else {
            KeyRange::point(start.into())
        };
        let change = match self.rng.below(12) {
            0 => Change::Enable,
            1..=2 => Change::AddUser { name: user, password: None },
            3..=4 => Change::AddRole { name: role },
            5..=6 => Change::GrantRole { user, role },
            7 if user != "root" => Change::RevokeRole { user, role },
            8 => Change::RevokePermission { role, range },
            _ => {
                let kinds = [(true, true), (false, true), (true, false)];
                let (read, write) = *self.rng.pick(&kinds);
                let access = Access { read, write };
                Change::GrantPermission { role, range, access }
            }
        };
        self.propose(at, &Operation::Auth(change));
    }
}
