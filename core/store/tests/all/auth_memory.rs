//! The memory of users and roles: what the store counts, and what changes and copies allocate.

use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{Access, Change, MAX_GROWTH_FACTOR};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, Command, KeyRange, LogPosition, Store, UnixMs};

use crate::allocator::{held_bytes, measure_peak};
use crate::support::{FakeLog, World};

fn apply(store: &mut Store, change: Change) {
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), &Operation::Auth(change));
    let command = Command::decode(&proposal.stamp(ClusterTime(0))).expect("it was just encoded");
    let outcome = store.apply(command, LogPosition::default(), &FakeLog::default());
    outcome.expect("no value is read").result.expect("a valid change");
}

fn add_user(name: &str) -> Change {
    Change::AddUser { name: name.into(), password: Some("h".repeat(60)) }
}

fn add_role(name: &str) -> Change {
    Change::AddRole { name: name.into() }
}

fn grant_role(user: &str, role: &str) -> Change {
    Change::GrantRole { user: user.into(), role: role.into() }
}

fn grant_prefix(role: &str, path: &str) -> Change {
    let range = KeyRange::from_parts(format!("{path}/").into(), format!("{path}0").into());
    Change::GrantPermission { role: role.into(), range, access: Access { read: true, write: true } }
}

/// The way in which users and roles are many, and the changes that add the item with a name.
struct Shape {
    name: &'static str,
    changes: fn(&str) -> Vec<Change>,
}

const SHAPES: [Shape; 7] = [
    Shape { name: "users", changes: |name| vec![add_user(name)] },
    Shape { name: "roles", changes: |name| vec![add_role(name)] },
    Shape { name: "permissions of a role", changes: |name| vec![grant_prefix("shared", name)] },
    Shape {
        name: "users of a role",
        changes: |name| vec![add_user(name), grant_role(name, "shared")],
    },
    Shape {
        name: "roles of a user",
        changes: |name| vec![add_role(name), grant_role("ann", name)],
    },
    Shape {
        name: "users with their own role",
        changes: |name| {
            vec![add_user(name), add_role(name), grant_prefix(name, name), grant_role(name, name)]
        },
    },
    Shape {
        name: "long names",
        changes: |name| {
            let long = &name.repeat(50);
            vec![add_user(long), add_role(long), grant_prefix(long, long), grant_role(long, long)]
        },
    },
];

fn build(shapes: &[Shape], count: usize) -> Store {
    let mut store = Store::default();
    apply(&mut store, add_user("ann"));
    apply(&mut store, add_role("shared"));
    for number in 0..20 {
        apply(&mut store, grant_prefix("shared", &format!("/shared/{number}")));
    }
    for (position, shape) in shapes.iter().enumerate() {
        for number in 0..count {
            for change in (shape.changes)(&format!("n{position}-{number:07}")) {
                apply(&mut store, change);
            }
        }
    }
    store
}

#[test]
fn the_account_of_users_and_roles_is_within_a_fifth_of_their_memory() {
    for shape in SHAPES.chunks(1) {
        for count in [200, 2_000] {
            let store = build(shape, count);
            let counted_bytes = store.live_memory_bytes();
            let real_bytes = held_bytes(store);
            let row = format!("| {} | {count} | {counted_bytes} | {real_bytes} |", shape[0].name);
            println!("{row}");
            assert!(counted_bytes.abs_diff(real_bytes) <= real_bytes / 5, "{row}");
        }
    }
}

#[test]
fn user_4_neither_a_walk_nor_a_change_during_it_copies_users_and_roles() {
    let mut store = build(&SHAPES, 1_000);
    assert!(store.live_memory_bytes() > 4 << 20);
    let range = KeyRange::from_parts("/shared/7/".into(), "/shared/70".into());
    for change in [
        add_user("bob"),
        grant_prefix("shared", "/new"),
        Change::RevokePermission { role: "shared".into(), range },
        grant_role("ann", "shared"),
        Change::RevokeRole { user: "ann".into(), role: "n4-0000500".into() },
        Change::SetPassword { name: "ann".into(), password: "new".into() },
        Change::DeleteRole { name: "n5-0000500".into() },
        Change::DeleteUser { name: "n3-0000500".into() },
        Change::Tree(Write::UpdateRole {
            name: "shared".into(),
            grant: Patterns { read: vec!["/v2/*".into()], write: Vec::new() },
            revoke: Patterns::default(),
        }),
    ] {
        let (head, peak_bytes) = measure_peak(|| {
            let head = store.head();
            apply(&mut store, change.clone());
            head
        });
        assert!(peak_bytes < 16 << 10, "{change:?} took {peak_bytes} bytes");
        assert_ne!(&head.auth, store.auth());
    }
}

#[test]
fn user_4_deleting_a_role_copies_no_password_and_its_users_only_for_a_walk() {
    let users_of_a_role = &SHAPES[3..4];
    let delete = || Change::DeleteRole { name: "shared".into() };
    let mut store = build(users_of_a_role, 2_000);
    let _baseline = store.auth().baseline();
    let ((), peak_bytes) = measure_peak(|| apply(&mut store, delete()));
    assert!(peak_bytes < 16 << 10, "{peak_bytes} bytes");

    let mut store = build(users_of_a_role, 2_000);
    let _head = store.head();
    let ((), peak_bytes) = measure_peak(|| apply(&mut store, delete()));
    assert!(peak_bytes < 2_000 * 140, "{peak_bytes} bytes");
}

#[test]
fn a_walk_emits_users_and_roles_in_steps() {
    let mut world = World::default();
    for number in 0..500 {
        world.apply(&Operation::Auth(add_user(&number.to_string())));
        world.apply(&Operation::Auth(add_role(&number.to_string())));
    }
    let mut cursor = world.state.begin_walk();
    let mut total_rows = 0;
    let mut has_more = true;
    while has_more {
        let mut rows = 0;
        has_more = world.state.walk(&mut cursor, 10, &mut |_| rows += 1);
        assert!(rows <= 11, "{rows} rows");
        total_rows += rows;
        // The walk does not see later changes.
        world.apply(&Operation::Auth(Change::DeleteUser { name: (total_rows / 3).to_string() }));
    }
    assert_eq!(total_rows, 1_002);
}

#[test]
fn deleting_users_and_roles_frees_all_their_memory() {
    let mut store = build(&SHAPES, 50);
    let auth = store.auth().clone();
    for name in auth.roles().keys() {
        apply(&mut store, Change::DeleteRole { name: name.into() });
    }
    for name in auth.users().keys() {
        apply(&mut store, Change::DeleteUser { name: name.into() });
    }
    assert_eq!((store.live_memory_bytes(), store.live_bytes()), (0, 0));
}

#[test]
fn the_densest_commands_stay_within_the_growth_factor() {
    let names: Vec<String> = ('!'..='~').map(String::from).collect();
    let permissions = Patterns { read: names.clone(), write: Vec::new() };
    for write in [
        Write::CreateRole { name: "r".into(), permissions },
        Write::PutUser {
            name: "u".into(),
            password: Some(String::new()),
            roles: names,
            grant: Vec::new(),
            revoke: Vec::new(),
        },
    ] {
        let operation = Operation::Auth(Change::Tree(write.clone()));
        let command_bytes = Proposal::new(RequestId::default(), UnixMs(0), &operation).len() as u64;
        let mut store = Store::default();
        apply(&mut store, Change::Tree(write));
        assert!(store.live_memory_bytes() <= MAX_GROWTH_FACTOR * command_bytes);
    }
}
