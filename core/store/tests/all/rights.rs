//! Compares permission checks with the plain union of a user's roles (USER-2).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{Access, Change, ROOT, Rights};
use quorate_store::command::Operation;
use quorate_store::{Auth, Key, KeyEnd, KeyRange, Lease, Requester};

use crate::support::{Rng, World, rows};

const USERS: [&str; 3] = ["ann", "bob", "cy"];
const ROLES: [&str; 9] = ["a", "b", "c", "d", "e", "f", "g", "h", "guest"];

/// The keys that ranges start and end at, each with its successor. No permission begins or ends
/// between two of them, so checking them covers all keys.
fn keys() -> Vec<Bytes> {
    let mut keys = BTreeSet::from([Bytes::new(), Bytes::from("\0"), Bytes::from("\0\0")]);
    for letter in b'a'..=b'm' {
        keys.extend([vec![letter], vec![letter, 0], vec![letter, 0, 0]].map(Bytes::from));
    }
    keys.into_iter().collect()
}

/// A range that is mostly short, so that permissions touch more often than they overlap.
fn draw_range(rng: &mut Rng) -> KeyRange {
    let letter = b'a' + rng.below(9) as u8;
    let start = match rng.below(12) {
        0 => vec![0],
        1..=3 => vec![letter, 0],
        _ => vec![letter],
    };
    let end = match rng.below(16) {
        0 => vec![0],
        1..=4 => vec![],
        5 => vec![letter + 1, 0],
        6 => vec![letter + 3],
        _ => vec![letter + 1],
    };
    KeyRange::from_parts(start.into(), end.into())
}

fn draw_patterns(rng: &mut Rng) -> Patterns {
    let mut draw = || {
        let count = rng.below(3);
        (0..count).map(|_| rng.pick(&["", "a", "b*", "c*", "d", "d*"]).to_owned()).collect()
    };
    Patterns { read: draw(), write: draw() }
}

fn draw_change(rng: &mut Rng, auth: &Auth, roles: &[&str]) -> Change {
    let user = rng.pick(&USERS).to_owned();
    let role = rng.pick(roles).to_owned();
    match rng.below(40) {
        0 => Change::DeleteRole { name: role },
        1 => Change::Tree(Write::DeleteRole { name: role }),
        2 if rng.one_in(4) => Change::DeleteUser { name: user },
        2 | 3 => Change::AddUser { name: user, password: None },
        4..=6 => Change::AddRole { name: role },
        7 => Change::Tree(Write::CreateRole { name: role, permissions: draw_patterns(rng) }),
        8 | 9 => {
            let grant = draw_patterns(rng);
            Change::Tree(Write::UpdateRole { name: role, grant, revoke: draw_patterns(rng) })
        }
        10..=17 => Change::GrantRole { user, role },
        18 => Change::RevokeRole { user, role },
        19..=24 => {
            let granted = auth
                .roles()
                .get(&role)
                .and_then(|role| role.iter().nth(rng.below(role.len().max(1) as u64) as usize));
            let range = granted.map_or_else(|| draw_range(rng), |(range, _)| range);
            Change::RevokePermission { role, range }
        }
        _ => {
            let (read, write) = rng.pick(&[(true, false), (false, true), (true, true)]);
            Change::GrantPermission { role, range: draw_range(rng), access: Access { read, write } }
        }
    }
}

/// The access to each key that the permissions of `roles` give.
fn union<'a>(auth: &Auth, roles: impl Iterator<Item = &'a str>) -> BTreeMap<Bytes, Access> {
    let mut union: BTreeMap<_, _> =
        keys().into_iter().map(|key| (key, Access::default())).collect();
    let roles = roles.filter_map(|name| auth.roles().get(name));
    for (range, granted) in roles.flat_map(|role| role.iter()) {
        for (_, access) in union.iter_mut().filter(|(key, _)| range.contains(key)) {
            access.read |= granted.read;
            access.write |= granted.write;
        }
    }
    union
}

/// The access to all of these keys.
fn common<'a>(accesses: impl Iterator<Item = &'a Access>) -> Access {
    accesses.fold(Access { read: true, write: true }, |all, one| Access {
        read: all.read && one.read,
        write: all.write && one.write,
    })
}

fn assert_ranges(rights: Rights<'_>, union: &BTreeMap<Bytes, Access>) {
    for (start, access) in union {
        assert_eq!(rights.may_read_key(start), access.read, "{start:?}");
        let next = union.range(start.clone()..).find(|(_, access)| access.read);
        assert_eq!(rights.next_readable(start), next.map(|(key, _)| &key[..]), "{start:?}");
        let ends = union.keys().cloned().map(KeyEnd::Before);
        for end in ends.chain([KeyEnd::Point, KeyEnd::Open]) {
            let range = KeyRange { start: start.clone(), end };
            // An empty range still needs the permission for its start.
            let later = union.range(start.clone()..).skip(1);
            let within = later.take_while(|(key, _)| range.contains(key)).map(|(_, access)| access);
            let actual = Access { read: rights.may_read(&range), write: rights.may_write(&range) };
            assert_eq!(actual, common(within.chain([access])), "USER-2: {range:?}");
        }
    }
}

fn assert_leases(
    rights: Rights<'_>,
    union: &BTreeMap<Bytes, Access>,
    rng: &mut Rng,
    empty: &Lease,
) {
    for _ in 0..20 {
        let attached: Vec<_> = union.iter().filter(|_| rng.one_in(12)).collect();
        let mut lease = empty.clone();
        lease.keys.extend(attached.iter().map(|(key, _)| Key::from(&key[..])));
        let read = rights.may_read_lease(&lease);
        let write = rights.may_write_lease(&lease);
        let expected = common(attached.iter().map(|(_, access)| *access));
        assert_eq!(Access { read, write }, expected, "USER-2: {attached:?}");
    }
}

fn with_auth_enabled() -> World {
    let mut world = World::default();
    world.requester = Requester::Member;
    for operation in [
        Operation::LeaseGrant { id: 1, ttl_s: 60 },
        Operation::Auth(Change::AddUser { name: ROOT.into(), password: None }),
        Operation::Auth(Change::GrantRole { user: ROOT.into(), role: ROOT.into() }),
        Operation::Auth(Change::Enable),
    ] {
        world.apply(&operation).result.expect("a valid command");
    }
    world
}

#[test]
fn user_2_rights_are_the_union_of_the_roles() {
    let mut role_counts = BTreeSet::new();
    for seed in 0..18 {
        let rng = &mut Rng(seed);
        let roles = &ROLES[seed as usize % 3 * 4..];
        let mut world = with_auth_enabled();
        for step in 1..=300 {
            let operation = Operation::Auth(draw_change(rng, world.store().auth(), roles));
            let before = world.store().auth().clone();
            world.apply(&operation);
            let auth = world.store().auth();
            let max_bytes =
                before.memory_bytes() + operation.auth_growth_bytes(&before).unwrap_or(0);
            assert!(auth.memory_bytes() <= max_bytes, "{operation:?}");
            if step % 30 != 0 {
                continue;
            }
            let guest = auth.rights(&Requester::Guest).expect("guests need no login");
            assert_ranges(guest, &union(auth, ["guest"].into_iter()));
            for (name, user) in auth.users().iter().filter(|(name, _)| *name != ROOT) {
                let requester = Requester::User { name: name.into(), revision: auth.revision() };
                let rights = auth.rights(&requester).expect("a current login").into_owned();
                let union = union(auth, user.roles.iter());
                assert_ranges(rights.get(), &union);
                assert_leases(rights.get(), &union, rng, &world.store().leases()[&1]);
                role_counts.insert(user.roles.len());
            }
            // A loaded state builds the indexes, the digest and the sizes from nothing.
            assert_eq!(world.reloaded(2).store().auth(), auth);
            assert_eq!(rows(&world.state, 1), rows(&world.state, usize::MAX));
        }
    }
    assert!(role_counts.is_superset(&(0..=7).collect()), "{role_counts:?}");
}

/// The index gives up here, because many roles of other users permit the same keys.
#[test]
fn user_2_permissions_of_other_roles_hide_none_of_a_user() {
    let mut world = with_auth_enabled();
    let access = Access { read: true, write: false };
    let mut changes = vec![Change::AddUser { name: "ann".into(), password: None }];
    for number in 0..40_u8 {
        let role = format!("role-{number:02}");
        let letter = b'a' + number.min(6);
        let start = if number < 6 { vec![letter] } else { vec![b'a', 0] };
        let range = KeyRange::from_parts(start.into(), vec![letter + 1].into());
        changes.push(Change::AddRole { name: role.clone() });
        changes.push(Change::GrantPermission { role: role.clone(), range, access });
        if [0, 1, 2, 4, 5].contains(&number) {
            changes.push(Change::GrantRole { user: "ann".into(), role });
        }
    }
    for change in changes {
        world.apply(&Operation::Auth(change)).result.expect("a valid change");
    }
    let auth = world.store().auth();
    let ann = Requester::User { name: "ann".into(), revision: auth.revision() };
    let roles = auth.users().get("ann").expect("it was added").roles.iter();
    assert_ranges(auth.rights(&ann).expect("a current login"), &union(auth, roles));
}
