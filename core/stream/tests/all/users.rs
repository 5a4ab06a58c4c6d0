//! Which watchers a change of users and roles wakes (HUBS-2).

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Poll, Wake, Waker};

use quorate_store::auth::{Access, Change, tree};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::tree::Path;
use quorate_store::{
    Auth, ClusterTime, Command, KeyRange, LogPosition, Requester, Store, UnixMs, ValueError,
};
use quorate_stream::{
    Content, Create, Event, EventSource, Hubs, Mark, Next, Output, Request, Response, TreeEnd,
    TreeMode, TreeOutput, TreeRequest, TreeTask, TreeWatch, WatchLimits, WatchStream,
};

use crate::cold::ColdLog;

/// The watched key.
const KEY: &str = "/key";

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The connection of a client that has logged in.
struct Connection {
    requester: Requester,
    is_denied: bool,
    /// How often a v3 stream has checked permissions.
    checks: Cell<usize>,
}

impl Output for Connection {
    fn identify(&self, auth: &Auth) -> Option<Requester> {
        self.checks.update(|checks| checks + 1);
        Some(if auth.is_enabled() { self.requester.clone() } else { Requester::Anonymous })
    }

    fn encode(&mut self, _: EventSource<'_>, _: u64) -> Result<Event, ValueError> {
        unreachable!("no key changes")
    }

    fn response_bytes(&self, _: Response<'_>) -> usize {
        0
    }

    fn send(&mut self, response: Response<'_>) {
        match response.content {
            Content::Created => {}
            Content::Denied => self.is_denied = true,
            other => panic!("{other:?}"),
        }
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

impl TreeOutput for Connection {
    fn may_read(&self, store: &Store, requester: &Requester) -> bool {
        store.permit_read(requester, &KeyRange::point(KEY.into())).is_ok()
    }

    fn send(&mut self, _: &quorate_store::tree::Event, _: impl Iterator) {
        unreachable!("no key changes")
    }

    fn buffered_bytes(&self) -> usize {
        0
    }
}

enum Watch {
    V3(WatchStream),
    V2(TreeWatch),
}

struct Client {
    label: String,
    watch: Watch,
    connection: Connection,
    flag: Arc<WakeFlag>,
}

impl Client {
    /// Works until it has to wait.
    fn run(&mut self, store: &Store) {
        let waker = Waker::from(self.flag.clone());
        let values = ColdLog::default();
        let connection = &mut self.connection;
        match &mut self.watch {
            Watch::V3(stream) => {
                while stream.poll(&waker) == Next::Step {
                    stream.step(store, &values, &waker, connection).expect("no value is read");
                }
            }
            Watch::V2(watch) => {
                while watch.poll(&waker) == Poll::Ready(TreeTask::Step) {
                    watch.step(store, &values, connection).expect("no value is read");
                }
                connection.is_denied = watch.end() == Some(TreeEnd::Denied);
            }
        }
    }
}

#[derive(Default)]
struct Member {
    store: Store,
    hubs: Arc<Hubs>,
    clients: Vec<Client>,
}

impl Member {
    /// ann and bob have the role `shared`, and cy the role `own`. They watch through both APIs.
    /// Then v2 enables authentication, and a guest watches, too.
    fn new() -> Self {
        let mut member = Self::default();
        let mut changes = vec![add_user("root")];
        for role in ["shared", "own", "guest"] {
            changes.push(Change::AddRole { name: role.into() });
            changes.extend([grant(role, KEY), grant(role, "/other")]);
        }
        for (user, role) in [("ann", "shared"), ("bob", "shared"), ("cy", "own")] {
            changes.push(add_user(user));
            changes.push(Change::GrantRole { user: user.into(), role: role.into() });
        }
        member.apply(changes);
        for name in ["ann", "bob", "cy"] {
            let revision = member.store.auth().revision();
            let requester = Requester::User { name: name.into(), revision };
            member.watch_v3(name, requester.clone());
            member.watch_v2(name, requester);
        }
        let all = "ann3 ann2 bob3 bob2 cy3 cy2";
        assert_eq!(member.apply([Change::Tree(tree::Write::Enable)]), all);
        member.watch_v2("guest", Requester::Guest);
        member
    }

    fn watch_v3(&mut self, name: &str, requester: Requester) {
        let mut stream = WatchStream::new(self.hubs.clone(), WatchLimits::new(1 << 20), 0);
        stream.request(Request::Create(Create::new(KeyRange::point(KEY.into()))));
        self.add_client(format!("{name}3"), Watch::V3(stream), requester);
    }

    fn watch_v2(&mut self, name: &str, requester: Requester) {
        let request = TreeRequest {
            path: Path::parse(KEY.into()).expect("a path"),
            recursive: false,
            wait_index: 0,
            mode: TreeMode::Stream,
            requester: requester.clone(),
            client: 0,
        };
        let watch = TreeWatch::new(self.hubs.clone(), WatchLimits::TREE, &self.store, request);
        self.add_client(format!("{name}2"), Watch::V2(watch.expect("a watch")), requester);
    }

    fn add_client(&mut self, label: String, watch: Watch, requester: Requester) {
        let connection = Connection { requester, is_denied: false, checks: Cell::new(0) };
        let mut client = Client { label, watch, connection, flag: Arc::default() };
        client.run(&self.store);
        self.clients.push(client);
    }

    /// Applies a batch. No client runs.
    fn publish(&mut self, changes: impl IntoIterator<Item = Change>) {
        let before = Mark::of(&self.store);
        for change in changes {
            let id = RequestId::default();
            let operation = Operation::Auth(change);
            let proposal = Proposal::requested_by(&Requester::Member, id, UnixMs(0), &operation);
            let command = Command::decode(&proposal.stamp(ClusterTime(0))).expect("a command");
            let outcome = self.store.apply(command, LogPosition::default(), &ColdLog::default());
            outcome.expect("no value is read").result.expect("a valid change");
        }
        self.hubs.publish(&self.store, before, false);
    }

    /// Applies a batch, and lists the clients that it wakes. `!` marks those that are cancelled.
    fn apply(&mut self, changes: impl IntoIterator<Item = Change>) -> String {
        self.publish(changes);
        let mut woken = Vec::new();
        for client in &mut self.clients {
            if client.flag.0.swap(false, Ordering::Relaxed) {
                client.run(&self.store);
                let mark = if client.connection.is_denied { "!" } else { "" };
                woken.push(format!("{}{mark}", client.label));
            }
        }
        woken.join(" ")
    }
}

fn add_user(name: &str) -> Change {
    Change::AddUser { name: name.into(), password: Some("hash".into()) }
}

fn grant(role: &str, key: &'static str) -> Change {
    let access = Access { read: true, write: false };
    Change::GrantPermission { role: role.into(), range: KeyRange::point(key.into()), access }
}

fn revoke(role: &str, key: &'static str) -> Change {
    Change::RevokePermission { role: role.into(), range: KeyRange::point(key.into()) }
}

#[test]
fn hubs_2_a_change_wakes_only_the_watchers_that_may_have_lost_a_permission() {
    let only_write = Change::GrantPermission {
        role: "own".into(),
        range: KeyRange::point(KEY.into()),
        access: Access { read: false, write: true },
    };
    let also_write = Change::GrantPermission {
        role: "own".into(),
        range: KeyRange::point(KEY.into()),
        access: Access { read: true, write: true },
    };
    for (change, woken) in [
        (also_write, ""),
        (Change::GrantRole { user: "ann".into(), role: "own".into() }, ""),
        (add_user("new"), ""),
        (Change::AddRole { name: "new".into() }, ""),
        (grant("shared", "/new"), ""),
        (revoke("shared", "/other"), "ann3 ann2 bob3 bob2"),
        (revoke("shared", KEY), "ann3! ann2! bob3! bob2!"),
        (revoke("guest", KEY), "guest2!"),
        (only_write, "cy3! cy2!"),
        (Change::DeleteRole { name: "own".into() }, "cy3! cy2!"),
        (Change::Tree(tree::Write::DeleteRole { name: "own".into() }), "cy3! cy2!"),
        (Change::RevokeRole { user: "bob".into(), role: "shared".into() }, "bob3! bob2!"),
        (Change::SetPassword { name: "ann".into(), password: "new".into() }, "ann3! ann2!"),
        (Change::DeleteUser { name: "ann".into() }, "ann3! ann2!"),
        (Change::Disable, "ann3 ann2 bob3 bob2 cy3 cy2 guest2"),
    ] {
        assert_eq!(Member::new().apply([change.clone()]), woken, "{change:?}");
    }
}

#[test]
fn hubs_2_a_login_ends_even_if_the_same_batch_restores_its_permissions() {
    let recreate = [
        Change::DeleteUser { name: "cy".into() },
        add_user("cy"),
        Change::GrantRole { user: "cy".into(), role: "own".into() },
    ];
    assert_eq!(Member::new().apply(recreate), "cy3! cy2!");
    let restart = [Change::Disable, Change::Tree(tree::Write::Enable)];
    assert_eq!(Member::new().apply(restart), "ann3! ann2! bob3! bob2! cy3! cy2! guest2");
}

#[test]
fn a_watch_that_has_ended_leaves_the_index_of_users() {
    let mut member = Member::new();
    let flags: Vec<_> = member.clients.drain(..).map(|client| client.flag).collect();
    // The index would keep the watchers, and they their wakers.
    assert!(flags.iter().all(|flag| Arc::strong_count(flag) == 1));
}

#[test]
fn hubs_2_a_stream_checks_nothing_after_a_change_of_other_users() {
    let mut member = Member::new();
    let checks = member.clients[0].connection.checks.get();
    member.publish([add_user("new"), revoke("own", KEY)]);
    // Queues all watchers, as an event would.
    member.hubs.publish(&member.store, Mark::of(&member.store), true);
    assert_eq!(member.apply([]), "ann3 ann2 bob3 bob2 cy3! cy2! guest2");
    assert_eq!(member.clients[0].connection.checks.get(), checks);
}

#[test]
fn watch_1_a_restriction_between_a_poll_and_its_step_counts() {
    let restart = vec![Change::Disable, Change::Enable];
    for changes in [vec![revoke("shared", KEY)], restart] {
        let mut member = Member::new();
        let Client { watch: Watch::V3(mut stream), mut connection, .. } = member.clients.remove(0)
        else {
            panic!("the first client uses v3");
        };
        member.hubs.publish(&member.store, Mark::of(&member.store), true);
        assert_eq!(stream.poll(Waker::noop()), Next::Step);
        member.publish(changes);
        stream.step(&member.store, &ColdLog::default(), Waker::noop(), &mut connection).unwrap();
        assert!(connection.is_denied);
    }
}
