//! A client for Quorate, and for etcd 3.
//!
//! A [`Client`] tries its endpoints in turn, logs in, and repeats a request if that is safe. Clone
//! it for each task: all clones share one connection. It needs a tokio runtime, and never prints.
//!
//! # Keys and transactions
//!
//! ```
//! use quorate_client::{Client, Compare, Op, Txn};
//!
//! # quorate_embedded::block_on(async {
//! # let member = quorate_embedded::Member::start().await;
//! # let url = member.url.clone();
//! let client = Client::builder([url]).build()?;
//! let revision = client.put("color", "red").await?;
//!
//! // Change the key only if no other client has.
//! let is_unchanged = Compare::Modified("color".into(), revision);
//! let txn = Txn::only_if(is_unchanged, Op::put(&"color".into(), "green".into(), 0));
//! assert!(client.txn(&txn).await?.succeeded);
//! assert!(!client.txn(&txn).await?.succeeded);
//!
//! let row = client.get("color").await?.expect("the key exists");
//! assert_eq!(row.value, "green");
//! # member.stop().await;
//! # Ok::<(), quorate_client::Error>(())
//! # }).unwrap();
//! ```
//!
//! # Watches
//!
//! Read the keys, and watch from the next revision. The watch misses no change, whichever member
//! fails.
//!
//! ```
//! use quorate_client::{Client, Event};
//!
//! # quorate_embedded::block_on(async {
//! # let member = quorate_embedded::Member::start().await;
//! # let client = Client::builder([&member.url]).build()?;
//! let (rows, revision) = client.get_prefix("/app/").await?;
//! assert!(rows.is_empty());
//! let mut events = client.watch_prefix("/app/", revision + 1);
//!
//! client.put("/app/color", "red").await?;
//! client.delete("/app/color").await?;
//! assert!(matches!(events.next().await?, Event::Put(row) if row.value == "red"));
//! assert!(matches!(events.next().await?, Event::Delete { key, .. } if key == "/app/color"));
//! # drop(events);
//! # member.stop().await;
//! # Ok::<(), quorate_client::Error>(())
//! # }).unwrap();
//! ```
//!
//! # Locks
//!
//! A holder can lose its lock at any time, for example in a network partition. Its [`LockGuard`]
//! knows that before another client gets the lock. A process may also pause between a check and a
//! write, so protect each write with the guard's fence.
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_client::{Client, Op, Txn};
//!
//! # quorate_embedded::block_on(async {
//! # let member = quorate_embedded::Member::start().await;
//! # let client = Client::builder([&member.url]).build()?;
//! let lock = client.lock("report", Duration::from_secs(60)).await?;
//! let write = Txn::only_if(lock.fence(), Op::put(&"result".into(), "42".into(), 0));
//! tokio::select! {
//!     response = client.txn(&write) => assert!(response?.succeeded),
//!     loss = lock.lost() => panic!("stop working: {loss:?}"),
//! }
//!
//! lock.release().await?;
//! assert!(!client.txn(&write).await?.succeeded);
//! # drop(lock);
//! # member.stop().await;
//! # Ok::<(), quorate_client::Error>(())
//! # }).unwrap();
//! ```
//!
//! # Errors, and other requests
//!
//! [`Error::kind`] says what the caller may do next, and [`Error::reason`] names the cause. Texts
//! are only for people. [`Client::read`] and [`Client::write`] send any request of
//! [`etcdserverpb`].
//!
//! ```
//! use quorate_client::etcdserverpb::LeaseRevokeRequest;
//! use quorate_client::{Client, ErrorKind, Reason};
//!
//! # quorate_embedded::block_on(async {
//! # let member = quorate_embedded::Member::start().await;
//! # let client = Client::builder([&member.url]).build()?;
//! let error = client.write(LeaseRevokeRequest { id: 7 }).await.unwrap_err();
//! assert_eq!(error.kind(), ErrorKind::Refused);
//! assert_eq!(error.reason(), Some(Reason::LeaseNotFound));
//! # member.stop().await;
//! # Ok::<(), quorate_client::Error>(())
//! # }).unwrap();
//! ```

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod builder;
pub mod cli;
mod client;
mod countdown;
mod error;
mod keys;
mod links;
mod lock;
mod login;
mod proxy;
mod session;
mod settings;
mod transport;
mod unary;
mod watcher;

pub use builder::Builder;
pub use client::Client;
pub use error::{Error, ErrorKind, etcd_reason};
pub use keys::{Event, Events};
pub use lock::{LockGuard, Loss};
pub use login::{Connection, Credentials};
pub use quorate_proto::recipes::{
    Compare, Contender, LockGrant, Op, Row, Txn, TxnResponse, prefix_end,
};
pub use quorate_proto::{Reason, etcdserverpb, mvccpb};
pub use session::Session;
pub use settings::{Notice, NoticeHandler, Settings};
pub use transport::check_endpoint;
pub use watcher::Watcher;
