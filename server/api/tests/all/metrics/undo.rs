//! Undo: restores keys to an earlier state.

use std::collections::BTreeMap;

use quorate_proto::authpb::permission::Type;
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, auth_client::AuthClient,
    kv_client::KvClient, lease_client::LeaseClient, request_op::Request as Op,
};
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{BulkWriteRequest, NamesRequest, UndoRequest, UndoResponse};
use quorate_testkit::grpc::{self, by, log_in, put};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::inspect::add_users;
use crate::metrics::client::HttpClient as _;
use quorate_embedded::{Member, block_on};

struct Session {
    member: Member,
    channel: Channel,
}

impl Session {
    async fn start() -> Self {
        let member = Member::start_with(|config| {
            config.member.logins.bcrypt_cost = 4;
            config.member.max_txn_ops = 1 << 14;
            // An undo is one command, which must fit into a segment.
            config.member.max_segment_bytes = 64 << 20;
        })
        .await;
        let channel = member.channel().await;
        Self { member, channel }
    }

    async fn put(&self, key: &str, value: &str) -> i64 {
        self.txn(vec![Op::RequestPut(put(key, value))]).await
    }

    /// Writes at one revision, and returns it.
    async fn txn(&self, ops: Vec<Op>) -> i64 {
        let done = KvClient::new(self.channel.clone()).txn(grpc::txn(ops)).await;
        done.expect("a txn").into_inner().header.expect("a header").revision
    }

    async fn delete(&self, prefix: &str) -> i64 {
        self.txn(vec![delete(prefix)]).await
    }

    /// All keys, with their values and leases.
    async fn keys(&self) -> BTreeMap<String, (String, i64)> {
        let all = grpc::range_between("\0", "\0");
        let kv = KvClient::new(self.channel.clone());
        let found = kv.max_decoding_message_size(usize::MAX).range(all).await;
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("text");
        let found = found.expect("a range").into_inner().kvs.into_iter();
        found.map(|pair| (text(&pair.key), (text(&pair.value), pair.lease))).collect()
    }

    async fn undo(&self, request: &UndoRequest) -> Result<UndoResponse, Status> {
        let mut inspect = InspectClient::new(self.channel.clone());
        Ok(inspect.undo(request.clone()).await?.into_inner())
    }

    /// Undoes as `quoratectl` does: the difference first.
    async fn preview_and_undo(&self, request: &UndoRequest) -> Result<UndoResponse, Status> {
        let preview = self.undo(request).await?;
        assert!(!preview.is_done);
        let request = UndoRequest { shown_revision: revision(&preview), ..request.clone() };
        let done = self.undo(&request).await?;
        assert_eq!((done.restored, done.deleted), (preview.restored, preview.deleted));
        Ok(done)
    }
}

fn delete(prefix: &str) -> Op {
    Op::RequestDeleteRange(grpc::delete_between(prefix, format!("{prefix}\u{7f}")))
}

fn of(revision: i64) -> UndoRequest {
    UndoRequest { revision, ..UndoRequest::default() }
}

/// All keys that begin with `prefix`, at `to_revision`.
fn to(to_revision: i64, prefix: &str) -> UndoRequest {
    UndoRequest {
        to_revision,
        key: prefix.to_owned().into(),
        range_end: format!("{prefix}\u{7f}").into(),
        ..UndoRequest::default()
    }
}

fn revision(response: &UndoResponse) -> i64 {
    response.header.as_ref().expect("a header").revision
}

#[test]
fn ten_thousand_deleted_keys_are_restored_at_once_and_deleted_again() {
    block_on(async {
        let session = Session::start().await;
        let value = "0123456789".repeat(5);
        for txn in 0..100 {
            let puts = (0..100).map(|key| put(format!("/many/{txn:02}/{key:02}"), &value));
            session.txn(puts.map(Op::RequestPut).collect()).await;
        }
        session.put("other", "1").await;
        let before = session.keys().await;
        let mistake = session.delete("/many/").await;
        session.put("other", "2").await;
        assert_eq!(session.keys().await.len(), 1);

        let done = session.preview_and_undo(&of(mistake)).await.expect("undone");
        assert_eq!((done.is_done, done.restored, done.deleted), (true, 10_000, 0));
        assert_eq!(done.keys.len(), 100);
        let mut expected = before;
        expected.insert("other".to_owned(), ("2".to_owned(), 0));
        assert!(session.keys().await == expected);

        let again = session.undo(&of(mistake)).await.expect("a difference");
        assert_eq!((again.restored, again.deleted, again.keys.len()), (0, 0, 0));

        let undone = of(revision(&done));
        let undone = session.preview_and_undo(&undone).await.expect("undone");
        assert_eq!((undone.restored, undone.deleted), (0, 10_000));
        assert_eq!(session.keys().await.len(), 1);
        session.member.stop().await;
    });
}

#[test]
fn a_search_and_a_difference_of_a_hundred_steps_are_complete() {
    const KEYS: i64 = 100 * 2_048;
    block_on(async {
        let session = Session::start().await;
        for keys in (0..KEYS).collect::<Vec<_>>().chunks(1 << 14) {
            let puts = keys.iter().map(|key| put(format!("k{key:05x}"), ""));
            session.txn(puts.map(Op::RequestPut).collect()).await;
        }
        let mut inspect = InspectClient::new(session.channel.clone());
        let search = NamesRequest { contains: "FFFF".into(), ..NamesRequest::default() };
        let first = inspect.names(search.clone()).await.expect("a page").into_inner();
        assert_eq!(first.names, ["k0ffff", "k1ffff"]);
        let last = inspect.names(NamesRequest { from: first.next, ..search }).await;
        let last = last.expect("a page").into_inner();
        assert!(last.names == ["k2ffff"] && last.next.is_empty(), "{last:?}");
        let mistake = session.delete("k").await;
        for request in [of(mistake), to(mistake - 1, "k")] {
            let found = session.undo(&request).await.expect("a difference");
            assert_eq!((found.restored, found.keys.len()), (KEYS, 100));
        }
        session.member.stop().await;
    });
}

/// UNDO-8.
#[test]
fn changes_that_are_too_large_for_a_transaction_are_undone_in_parts() {
    block_on(async {
        let session = Session::start().await;
        let value = "x".repeat(1 << 20);
        for key in 0..2 {
            session.put(&format!("long/{key}"), &value).await;
        }
        let mistake = session.delete("long/").await;
        let refused = session.preview_and_undo(&of(mistake)).await.expect_err("2 MiB");
        assert_eq!(refused.code(), Code::ResourceExhausted);
        assert!(refused.message().contains("set `in_steps`"), "{refused}");
        let preview = session.undo(&of(mistake)).await.expect("a difference");
        assert_eq!(preview.keys.len(), 1, "a response ends after 1 MiB");
        for (key, range_end) in [("long/", "long/1"), ("long/1", "long0")] {
            let part = UndoRequest { key: key.into(), range_end: range_end.into(), ..of(mistake) };
            let done = session.preview_and_undo(&part).await.expect("it fits");
            assert_eq!(done.restored, 1);
        }
        assert_eq!(session.keys().await.len(), 2);
        session.member.stop().await;
    });
}

/// Each step requires that its keys are unchanged (UNDO-1).
#[test]
fn steps_continue_after_a_compaction_and_other_previews_but_stop_at_a_changed_key() {
    block_on(async {
        let session = Session::start().await;
        let value = "x".repeat(1 << 20);
        for key in 0..20 {
            session.put(&format!("long/{key:02}"), &value).await;
        }
        let mistake = session.delete("long/").await;
        let mut request = UndoRequest { shown_revision: mistake, in_steps: true, ..of(mistake) };
        request.next_key = session.undo(&request).await.expect("a step").next_key;
        for _ in 0..20 {
            assert!(session.undo(&of(mistake)).await.expect("a preview").needs_steps);
        }
        let revision = session.put("long/18", "new").await;
        let compaction = CompactionRequest { revision, physical: true };
        KvClient::new(session.channel.clone()).compact(compaction).await.expect("compacted");
        for _ in 1..18 {
            request.next_key = session.undo(&request).await.expect("a step").next_key;
        }
        let refused = session.undo(&request).await.expect_err("it was changed");
        assert!(refused.message().contains("\"long/18\" was changed"), "{refused}");
        let keys = session.keys().await;
        assert_eq!((keys.len(), &keys["long/17"].0, &*keys["long/18"].0), (19, &value, "new"));
        session.member.stop().await;
    });
}

/// UNDO-7: after the compaction, only the kept plan can finish the undo.
#[test]
fn requests_of_another_user_do_not_displace_a_running_undo() {
    block_on(async {
        let session = Session::start().await;
        for key in 0..20 {
            session.put(&format!("long/{key:02}"), &"x".repeat(1 << 20)).await;
        }
        let mistake = session.delete("long/").await;
        add_users(session.channel.clone(), Type::Readwrite).await;
        let auth = &mut AuthClient::new(session.channel.clone());
        let root = log_in(auth, "root").await;
        let ann = log_in(auth, "ann").await;
        let mut inspect = InspectClient::new(session.channel.clone());
        let mut kv = KvClient::new(session.channel.clone());
        let mut request = UndoRequest { shown_revision: mistake, in_steps: true, ..of(mistake) };
        for _ in 0..20 {
            let step = inspect.undo(by(&root, request.clone())).await.expect("a step");
            request.next_key = step.into_inner().next_key;
            let written = kv.put(by(&ann, put("a/x", ""))).await.expect("a put").into_inner();
            let revision = written.header.expect("a header").revision;
            let compaction = CompactionRequest { revision, physical: true };
            kv.compact(by(&root, compaction)).await.expect("compacted");
            let other = BulkWriteRequest {
                delete_prefix: "a/".into(),
                next_key: "/".into(),
                shown_revision: revision,
                ..BulkWriteRequest::default()
            };
            inspect.bulk_write(by(&ann, other)).await.expect_err("there is no such step");
        }
        assert!(request.next_key.is_empty(), "the undo has finished");
        session.member.stop().await;
    });
}

/// UNDO-1.
#[test]
fn a_key_that_is_changed_after_the_difference_was_shown_is_not_overwritten() {
    block_on(async {
        let session = Session::start().await;
        let created =
            session.txn(["a", "b", "c"].map(|key| Op::RequestPut(put(key, "1"))).to_vec());
        let created = created.await;
        let mistake = session.txn(vec![delete("a"), Op::RequestPut(put("b", "2"))]).await;
        let preview = session.undo(&of(mistake)).await.expect("a difference");
        assert_eq!((preview.restored, revision(&preview)), (2, mistake));
        for write in [Op::RequestPut(put("a", "3")), Op::RequestPut(put("b", "3")), delete("b")] {
            session.txn(vec![write]).await;
            let before = session.keys().await;
            let request = UndoRequest { shown_revision: mistake, overwrite: true, ..of(mistake) };
            let refused = session.undo(&request).await.expect_err("it was changed");
            assert_eq!(refused.code(), Code::FailedPrecondition);
            assert!(refused.message().contains("\"a\" was changed"), "{refused}");
            assert_eq!(session.keys().await, before);
        }

        // The later changes are shown, and undone only on request.
        let refused = session.preview_and_undo(&of(mistake)).await.expect_err("changed again");
        assert!(refused.message().contains("or `overwrite`"), "{refused}");
        let preview = session.undo(&of(mistake)).await.expect("a difference");
        let again = preview.keys.iter().map(|key| key.changed_again - mistake);
        assert_eq!((preview.changed_again, again.collect::<Vec<_>>()), (2, vec![1, 3]));
        let request = UndoRequest { overwrite: true, ..of(mistake) };
        session.preview_and_undo(&request).await.expect("undone");
        let values = session.keys().await.into_values();
        assert!(values.map(|(value, _)| value).eq(["1", "1", "1"]));

        // Without the keys that did not exist.
        session.put("d", "4").await;
        let all = session.preview_and_undo(&to(created, "d")).await.expect("undone");
        assert_eq!((all.restored, all.deleted), (0, 1));
        session.member.stop().await;
    });
}

/// UNDO-2.
#[test]
fn a_key_that_would_never_expire_is_left_out() {
    block_on(async {
        let session = Session::start().await;
        let mut leases = LeaseClient::new(session.channel.clone());
        for (id, key) in [(7, "lock/gone"), (8, "lock/held")] {
            let grant = LeaseGrantRequest { id, ttl: 600 };
            leases.lease_grant(grant).await.expect("a lease");
            let put = PutRequest { lease: id, ..put(key, "1") };
            session.txn(vec![Op::RequestPut(put)]).await;
        }
        for request in [
            "short/changed?value=1&ttl=600",
            "short/deleted?value=1&ttl=600",
            "dir?dir=true&ttl=600",
            "dir/file?value=1",
            "long/file?value=1",
        ] {
            let request = format!("PUT /v2/keys/{request}");
            let response = session.member.fetch(&request).await;
            assert_eq!(response.status, 201, "{}", response.body);
        }
        let before = session.member.node.reader().revision().to_wire();
        session.txn(vec![delete("lock/"), delete("/long"), delete("/short/deleted")]).await;
        let change = PutRequest { ignore_lease: true, ..put("/short/changed", "2") };
        session.txn(vec![Op::RequestPut(change)]).await;
        let deleted = session.member.fetch("DELETE /v2/keys/dir?recursive=true").await;
        assert_eq!(deleted.status, 200, "{}", deleted.body);
        let revoke = LeaseRevokeRequest { id: 7 };
        leases.lease_revoke(revoke).await.expect("it exists");

        let all = UndoRequest { key: "\0".into(), range_end: "\0".into(), ..to(before, "") };
        let all = UndoRequest { with_leased_keys: true, in_steps: true, ..all };
        let preview = session.undo(&all).await.expect("a difference");
        session.preview_and_undo(&all).await.expect("undone");
        let left_out = preview.keys.iter().filter(|key| !key.left_out.is_empty());
        let left_out = left_out.map(|key| (&key.key[..], &key.left_out[..]));
        let expected: [(&[u8], _); 3] = [
            (b"/dir/file", "the key's directory had a v2 TTL"),
            (b"/short/deleted", "the key had a v2 TTL"),
            (b"lock/gone", "the key's lease 7 no longer exists"),
        ];
        assert_eq!(left_out.collect::<Vec<_>>(), expected);
        let keys = session.keys().await;
        let keys = keys.iter().map(|(key, (value, lease))| (&key[..], &value[..], *lease));
        let expected = [("/long/file", "1", 0), ("/short/changed", "1", 0), ("lock/held", "1", 8)];
        assert_eq!(keys.collect::<Vec<_>>(), expected);
        let changed = session.member.fetch("GET /v2/keys/short/changed").await;
        assert!(changed.body.contains("\"ttl\":"), "{}", changed.body);
        session.member.stop().await;
    });
}

/// UNDO-4.
#[test]
fn a_key_that_may_be_a_lock_is_changed_only_on_request() {
    block_on(async {
        let session = Session::start().await;
        let mut leases = LeaseClient::new(session.channel.clone());
        for id in [1, 2] {
            leases.lease_grant(LeaseGrantRequest { id, ttl: 600 }).await.expect("a lease");
        }
        let leased = |key, lease| Op::RequestPut(PutRequest { lease, ..put(key, "holder") });
        let first = [("/a/config", 0), ("/a/leader", 1), ("/a/released", 1), ("/a/taken", 0)];
        let before = session.txn(first.map(|(key, lease)| leased(key, lease)).to_vec()).await;
        let later = ["/a/leader", "/a/lock", "/a/taken"].map(|key| leased(key, 2));
        let mistake = [delete("/a/config"), delete("/a/released")];
        let mistake = session.txn([&later[..], &mistake].concat()).await;
        session.member.fetch("PUT /v2/keys/a/v2?value=holder&ttl=600").await;

        let preview = session.undo(&of(mistake)).await.expect("a difference");
        assert_eq!((preview.restored, preview.deleted, preview.left_out), (1, 0, 4));
        let mut expected = session.keys().await;
        expected.insert("/a/config".to_owned(), ("holder".to_owned(), 0));
        let done = session.preview_and_undo(&to(before, "/a/")).await.expect("undone");
        assert_eq!((done.left_out, session.keys().await), (5, expected));

        let all = UndoRequest { with_leased_keys: true, in_steps: true, ..to(before, "/a/") };
        let done = session.preview_and_undo(&all).await.expect("undone");
        assert_eq!((done.restored, done.deleted, done.left_out), (3, 2, 0));
        session.member.stop().await;
    });
}

// UNDO-2.
#[test]
fn a_key_is_left_out_if_its_directory_ends_after_the_difference_was_shown() {
    block_on(async {
        let session = Session::start().await;
        let member = &session.member;
        member.fetch("PUT /v2/keys/dir?dir=true&ttl=600").await;
        session.put("/dir/file", "1").await;
        let mistake = session.delete("/dir/").await;
        let preview = session.undo(&of(mistake)).await.expect("a difference");
        assert_eq!(preview.restored, 1);
        member.fetch("DELETE /v2/keys/dir?recursive=true").await;
        let confirmed = UndoRequest { shown_revision: revision(&preview), ..of(mistake) };
        let done = session.undo(&confirmed).await.expect("a response");
        assert_eq!((done.is_done, done.left_out), (false, 1));
        session.member.stop().await;
    });
}

#[test]
fn an_undo_requires_permission_for_all_its_keys() {
    block_on(async {
        let session = Session::start().await;
        let puts = ["a/1", "b/1"].map(|key| Op::RequestPut(put(key, "1")));
        session.txn(puts.to_vec()).await;
        let mistake = session.txn(vec![delete("a/"), delete("b/")]).await;
        add_users(session.channel.clone(), Type::Readwrite).await;
        let ann = log_in(&mut AuthClient::new(session.channel.clone()), "ann").await;
        let mut inspect = InspectClient::new(session.channel.clone());
        let mut undo = async |request| inspect.undo(by(&ann, request)).await;
        let all = UndoRequest { shown_revision: mistake, ..of(mistake) };
        for denied in [of(mistake), all.clone(), to(mistake - 1, "b/")] {
            let denied = undo(denied).await.expect_err("keys of others");
            assert_eq!(denied.code(), Code::PermissionDenied);
        }
        let permitted_undo = UndoRequest { key: "a/1".into(), ..all };
        let done = undo(permitted_undo).await.expect("her own").into_inner();
        assert_eq!((done.is_done, done.restored), (true, 1));
        session.member.stop().await;
    });
}

#[test]
fn reading_is_not_enough_for_an_undo() {
    block_on(async {
        let session = Session::start().await;
        let created = session.put("a/1", "1").await;
        add_users(session.channel.clone(), Type::Read).await;
        let ann = log_in(&mut AuthClient::new(session.channel.clone()), "ann").await;
        let mut inspect = InspectClient::new(session.channel.clone());
        let denied = inspect.undo(by(&ann, of(created))).await;
        let denied = denied.expect_err("she may not delete it");
        assert_eq!(denied.code(), Code::PermissionDenied);
        session.member.stop().await;
    });
}

#[test]
fn a_revision_that_cannot_be_read_is_refused() {
    block_on(async {
        let session = Session::start().await;
        for value in 2..=9 {
            session.put("k", &value.to_string()).await;
        }
        let compaction = grpc::compaction(6);
        let mut kv = KvClient::new(session.channel.clone());
        kv.compact(compaction).await.expect("a compaction");
        let nothing = "set either `revision`, `revert_revision`, or `to_revision` and `key`";
        for (request, code, text) in [
            (
                of(6),
                Code::OutOfRange,
                "the state before revision 6 has been compacted: \
                 only revisions after 6 can be undone",
            ),
            (of(99), Code::OutOfRange, "revision 99 is in the future; the latest is 9"),
            (to(5, "k"), Code::OutOfRange, "revision 5 is compacted; the oldest available is 6"),
            (to(10, "k"), Code::OutOfRange, "revision 10 is in the future; the latest is 9"),
            (of(0), Code::InvalidArgument, nothing),
            (UndoRequest { revision: 7, ..to(7, "k") }, Code::InvalidArgument, nothing),
            (UndoRequest { to_revision: 7, ..of(0) }, Code::InvalidArgument, nothing),
        ] {
            let refused = session.undo(&request).await.expect_err("refused");
            assert_eq!((refused.code(), refused.message()), (code, text));
        }
        let request = UndoRequest { overwrite: true, ..of(7) };
        session.preview_and_undo(&request).await.expect("undone");
        assert_eq!(session.keys().await["k"].0, "6");
        session.member.stop().await;
    });
}

/// UNDO-3.
#[test]
fn objects_of_kubernetes_are_only_written_or_deleted_with_the_override() {
    block_on(async {
        let session = Session::start().await;
        let json = r#"{"apiVersion":"v1","kind":"ConfigMap"}"#;
        for object in [json, "k8s\0", "k8s:enc:aescbc:v1:key:"] {
            // The undo would delete, overwrite, write back and create the object.
            for (earlier, later) in [("", object), ("a", object), (object, "a"), (object, "")] {
                let mut mistake = 0;
                for (value, other) in [(earlier, "1"), (later, "2")] {
                    let write = match value {
                        "" => delete("/registry/k/"),
                        _ => Op::RequestPut(put("/registry/k/object", value)),
                    };
                    let other = Op::RequestPut(put("other", other));
                    mistake = session.txn(vec![write, other]).await;
                }
                let (keys, mut request) = (session.keys().await, of(mistake));
                let preview = session.undo(&request).await.expect("a preview");
                assert_eq!((preview.kubernetes_objects, preview.keys.len()), (1, 2));
                let refused = session.preview_and_undo(&request).await.unwrap_err();
                assert_eq!(refused.code(), Code::FailedPrecondition);
                assert!(refused.message().contains("quoratectl recover"));
                assert_eq!(session.keys().await, keys);

                request.bypass_kubernetes = true;
                session.preview_and_undo(&request).await.expect("undone");
                let restored = session.keys().await.remove("/registry/k/object");
                assert_eq!(restored.unwrap_or_default().0, earlier);
            }
        }
        session.member.stop().await;
    });
}
