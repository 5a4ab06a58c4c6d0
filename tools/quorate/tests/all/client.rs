//! The client library, with a member in this process.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate_client::{
    Builder, Client, Compare, Contender, Error, ErrorKind, Event, LockGuard, Loss, Notice, Op,
    Reason, Txn,
};
use quorate_embedded::{Member, block_on};
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthUserGrantRoleRequest, CompactionRequest,
    LeaseRevokeRequest,
};
use quorate_proto::mirrorpb::FreezeRequest;
use quorate_testkit::grpc;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A timeout or a TTL that no test reaches.
const LONG: Duration = Duration::from_secs(120);
const PASSWORD: &str = "secret";

fn builder(member: &Member) -> Builder {
    Client::builder([&member.url]).dial_timeout(LONG).request_timeout(LONG)
}

/// Starts a member that requires a login as root.
async fn start_with_root() -> Result<Member, Error> {
    let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
    let (client, root) = (builder(&member).build()?, || "root".to_owned());
    client.write(grpc::new_user("root", PASSWORD)).await?;
    client.write(AuthRoleAddRequest { name: root() }).await?;
    let (user, role) = (root(), root());
    client.write(AuthUserGrantRoleRequest { user, role }).await?;
    client.write(AuthEnableRequest {}).await?;
    Ok(member)
}

/// Setting the password, also the same one, invalidates the user's tokens.
async fn expire_tokens(client: &Client) -> Result<(), Error> {
    client.write(grpc::new_password("root", PASSWORD)).await.map(drop)
}

/// Appends a byte to the key `counter`, and retries after conflicts.
async fn increment(client: Client) -> Result<(), Error> {
    loop {
        let row = client.get("counter").await?;
        let (length, modified) = row.map_or((0, 0), |row| (row.value.len(), row.modified));
        let put = Op::put(&"counter".into(), vec![0; length + 1].into(), 0);
        let txn = Txn::only_if(Compare::Modified("counter".into(), modified), put);
        if client.txn(&txn).await?.succeeded {
            return Ok(());
        }
    }
}

/// Whether a write under the lock's fence takes effect.
async fn can_write(client: &Client, lock: &LockGuard) -> Result<bool, Error> {
    let txn = Txn::only_if(lock.fence(), Op::put(&"k".into(), "v".into(), 0));
    Ok(client.txn(&txn).await?.succeeded)
}

fn cause<T>(result: Result<T, Error>) -> (ErrorKind, Option<Reason>) {
    let error = result.map(drop).expect_err("an error");
    (error.kind(), error.reason())
}

#[test]
fn tasks_share_one_login_and_replace_it_once() -> Result<(), Error> {
    block_on(async {
        let member = start_with_root().await?;
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = connections.clone();
        let client = builder(&member).user("root", PASSWORD).on_notice(move |notice| {
            if matches!(notice, Notice::Debug(text) if text.starts_with("connected")) {
                counter.fetch_add(1, Ordering::Relaxed);
            }
        });
        let client = client.build()?;
        for round in 1..=2 {
            let tasks: JoinSet<_> = (0..8).map(|_| increment(client.clone())).collect();
            for result in tasks.join_all().await {
                result?;
            }
            let row = client.get("counter").await?.expect("the key");
            assert_eq!(row.value.len(), 8 * round);
            assert_eq!(connections.load(Ordering::Relaxed), round, "CLIENT-2");
            expire_tokens(&client).await?;
        }

        // A new watch is the first to use the expired token.
        let event = timeout(LONG, client.watch("counter", 1).next()).await;
        assert!(matches!(event.expect("an event")?, Event::Put(row) if row.version == 1));
        member.stop().await;
        Ok(())
    })
}

#[test]
fn errors_have_a_kind_and_a_reason() -> Result<(), Error> {
    block_on(async {
        let refused = |reason| (ErrorKind::Refused, Some(reason));
        let member = start_with_root().await?;
        let anonymous = builder(&member).build()?;
        assert_eq!(cause(anonymous.get("k").await), refused(Reason::NoUser));
        let guesser = builder(&member).user("root", "wrong").build()?;
        assert_eq!(cause(guesser.put("k", "v").await), refused(Reason::LoginFailed));

        let root = builder(&member).user("root", PASSWORD).build()?;
        let frozen = root.write(FreezeRequest {}).await;
        assert_eq!(cause(frozen), refused(Reason::NotMirror));

        let first = root.put("k", "1").await?;
        let (revision, physical) = (root.put("k", "2").await?, false);
        root.write(CompactionRequest { revision, physical }).await?;
        let mut events = root.watch_prefix("", first);
        for _ in 0..2 {
            assert_eq!(cause(events.next().await), refused(Reason::Compacted));
        }

        let late = builder(&member).request_timeout(Duration::from_millis(1)).build()?;
        member.stop().await;
        assert_eq!(cause(late.put("k", "v").await), (ErrorKind::Unavailable, None));
        Ok(())
    })
}

#[test]
fn each_holder_has_a_greater_token_and_fences_the_earlier_ones() -> Result<(), Error> {
    block_on(async {
        let member = Member::start().await;
        let client = builder(&member).build()?;
        let first = client.lock("l", LONG).await?;
        let mut queue = client.watch_prefix("l/", first.token() + 1);
        let session = client.session(LONG).await?;
        let (waiter, contender) = (session.clone(), Contender::lock(b"l", session.lease()));
        let second = tokio::spawn(async move { waiter.acquire(contender).await });
        queue.next().await?;
        assert!(first.is_held() && can_write(&client, &first).await?);
        assert!(!second.is_finished());

        first.release().await?;
        let second = second.await.expect("no panic")?;
        assert!(second.token() > first.token());
        assert!(!first.is_held() && !can_write(&client, &first).await?);
        // Releasing again must not affect the next holder.
        first.release().await?;
        assert!(second.is_held() && can_write(&client, &second).await?);

        client.write(LeaseRevokeRequest { id: session.lease() }).await?;
        assert_eq!(second.lost().await, Loss::Deleted);
        assert!(!second.is_held() && !can_write(&client, &second).await?);
        member.stop().await;
        Ok(())
    })
}

#[test]
fn only_an_unfinished_acquire_or_release_ends_the_session() -> Result<(), Error> {
    block_on(async {
        let member = Member::start().await;
        let client = builder(&member).build()?;
        let (holder, waiter) = (client.session(LONG).await?, client.session(LONG).await?);
        let contender = |lease| Contender::lock(b"l", lease);
        let first = holder.acquire(contender(holder.lease())).await?;
        first.release().await?;
        let lock = holder.acquire(contender(holder.lease())).await?;

        let mut queue = client.watch_prefix("l/", lock.token() + 1);
        tokio::select! {
            result = waiter.acquire(contender(waiter.lease())) => panic!("{result:?}"),
            event = queue.next() => assert!(matches!(event?, Event::Put(_))),
        }
        assert_eq!(waiter.remaining(), Duration::ZERO);

        drop(queue);
        member.stop().await;
        assert!(!holder.remaining().is_zero());
        let result = timeout(Duration::ZERO, lock.release()).await;
        assert!(!matches!(result, Ok(Ok(()))));
        assert_eq!(holder.remaining(), Duration::ZERO);
        Ok(())
    })
}

#[test]
fn closing_a_session_deletes_its_keys() -> Result<(), Error> {
    block_on(async {
        let member = Member::start().await;
        let client = builder(&member).build()?;
        let session = client.session(LONG).await?;
        let revision = session.put("k", "v").await?;
        let (rows, listed_at) = client.get_prefix("").await?;
        assert_eq!((rows[0].lease, listed_at), (session.lease(), revision));

        session.clone().close().await?;
        assert_eq!(session.remaining(), Duration::ZERO);
        let (key, revision) = ("k".into(), revision + 1);
        let event = client.watch("k", revision).next().await?;
        assert_eq!(event, Event::Delete { key, revision });
        assert!(!client.delete("k").await?);
        member.stop().await;
        Ok(())
    })
}

#[test]
fn a_guard_loses_its_lock_although_no_member_says_so() -> Result<(), Error> {
    block_on(async {
        let member = Member::start().await;
        let client = builder(&member).build()?;
        let lock = loop {
            match client.lock("l", Duration::from_secs(2)).await {
                // On a slow machine.
                Err(error) if error.kind() == ErrorKind::SessionExpired => {}
                Err(error) if error.reason() == Some(Reason::LeaseNotFound) => {}
                result => break result?,
            }
        };
        member.stop().await;
        timeout(LONG, lock.lost()).await.expect("CLIENT-3");
        assert!(!lock.is_held());
        Ok(())
    })
}
