//! The list of revisions, with its filters and folding.

use quorate_history::{Rows, Source, UnknownTime, add_hidden};
use quorate_proto::inspect::{HiddenWrites, RevisionSummary, RevisionsRequest};
use quorate_store::command::{Op, Put, Txn, UndoMark, UndoTarget};
use quorate_store::{Operation, Revision, UnixMs};
use serde_json::json;

use crate::{Cluster, object, put, revision, time};

/// The rows of all pages, joined as a client does.
fn rows(cluster: &Cluster, request: RevisionsRequest) -> Vec<RevisionSummary> {
    let mut rows = Rows::default();
    for row in cluster.revision_pages(request.clone()).into_iter().flat_map(|page| page.revisions) {
        if !(request.fold && rows.fold(&row)) {
            rows.push(row);
        }
    }
    rows.into_vec()
}

fn write_count(row: &RevisionSummary) -> i64 {
    row.folded.map_or(1, |folded| folded.count)
}

/// Each row as its revision, the number of its revisions, and its summary.
fn lines(cluster: &Cluster, request: RevisionsRequest) -> Vec<String> {
    let rows = rows(cluster, request).into_iter();
    rows.map(|row| format!("{} ×{} {}", row.revision, write_count(&row), row.summary)).collect()
}

fn folded() -> RevisionsRequest {
    RevisionsRequest { fold: true, ..RevisionsRequest::default() }
}

#[test]
fn a_period_is_given_by_revisions_or_times_and_includes_both_ends() {
    let mut cluster = Cluster::default();
    (2..=9).for_each(|number| _ = cluster.put("k", number));
    for (since, until, expected) in [
        (None, None, 2..10),
        (revision(1), revision(3), 2..4),
        (revision(4), revision(99), 4..10),
        (time(40), time(60), 4..7),
        (time(41), time(59), 5..6),
        (time(1), time(19), 0..0),
        (time(91), None, 0..0),
        (revision(7), time(50), 0..0),
    ] {
        let pages = cluster.revision_pages(RevisionsRequest { since, until, ..Default::default() });
        assert!(pages[0].revisions.iter().map(|row| row.revision).eq(expected.rev()));
        assert_eq!((pages.len(), pages[0].gaps.len()), (1, 0));
    }
}

#[test]
fn a_page_ends_after_bounded_work_even_if_it_is_empty() {
    let mut cluster = Cluster::default();
    let mut lease = object("Lease", json!({"padding": "a".repeat(600_000)}));
    for number in 0..40 {
        lease["spec"]["renewTime"] = number.into();
        cluster.put("/registry/leases/a/b", &lease);
    }
    let pages = cluster.revision_pages(RevisionsRequest::default());
    assert!(pages[0].revisions.is_empty());
    let renewals = pages.iter().map(|page| page.hidden.unwrap_or_default().renewals);
    assert_eq!(renewals.collect::<Vec<_>>(), [32, 7]);
    assert_eq!(rows(&cluster, RevisionsRequest { with_renewals: true, ..folded() }).len(), 40);
}

#[test]
fn any_value_gets_a_summary_and_a_secret_is_never_quoted() {
    let mut cluster = Cluster::default();
    let long = |middle| format!("{0}{middle}{0}", "é".repeat(10_000));
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"a": "hunter2"}});
    let values = ["1", "{\"a\":\x1b}", &long("è"), &long("ê"), &long("ê"), &secret.to_string()];
    let key = "/registry/secrets/a/b";
    values.iter().for_each(|value| _ = cluster.put(key, value));
    cluster.put(key, "text");
    cluster.put(key, "k8s:enc:kms:v2:vault:");
    cluster.delete(key);
    let summaries = rows(&cluster, RevisionsRequest::default()).into_iter().rev();
    let summaries: Vec<_> = summaries.map(|row| row.summary).collect();
    assert_eq!(summaries[..2], ["created '1'", r#"'1' → '{"a":\u{1b}}'"#]);
    let part = |middle| format!("…'{}{middle}{}'…", "é".repeat(16), "é".repeat(23));
    assert_eq!(summaries[3], format!("{} → {}", part("è"), part("ê")));
    let encrypted = r#"replaced (encrypted by provider "kms" with key "vault")"#;
    let expected = ["value unchanged", "replaced", "replaced", encrypted, "deleted"];
    assert_eq!(summaries[4..], expected);
}

#[test]
fn a_revision_far_beyond_a_page_is_one_row_with_a_bounded_list_of_keys() {
    let mut cluster = Cluster::default();
    let first = cluster.put("/other", "1");
    (0..300_000).for_each(|number| _ = cluster.put(&format!("/a/k{number}"), number));
    cluster.delete("/a/");
    let request =
        RevisionsRequest { only_deletions: true, key_limit: u32::MAX, ..Default::default() };
    let row = &cluster.revision_pages(request)[0].revisions[0];
    assert_eq!(row.summary, "deleted 300000 keys under /a/");
    assert!((5_000..10_000).contains(&row.keys.len()), "{}", row.keys.len());
    assert!(row.keys.iter().all(|one| one.key[4..] == one.before.as_ref().unwrap().value));

    let pages =
        cluster.revision_pages(RevisionsRequest { prefix: "/o".into(), ..Default::default() });
    let rows: Vec<_> = pages.iter().flat_map(|page| &page.revisions).collect();
    assert!(pages.len() > 2 && rows.len() == 1 && rows[0].revision == first, "{pages:?}");
}

/// FOLD-1.
#[test]
fn only_successive_updates_of_one_key_are_folded() {
    let mut cluster = Cluster::default();
    (0..4).for_each(|number| _ = cluster.put("hot", number));
    cluster.put("other", "a");
    cluster.put("hot", 4);
    cluster.delete("hot");
    (5..8).for_each(|number| _ = cluster.put("hot", number));
    cluster.apply_at(UnixMs(100_000), Operation::Put(put("hot", "later")));
    let expected = [
        "12 ×1 '7' → 'later'",
        "11 ×2 '6' → '7'",
        "9 ×1 created '5'",
        "8 ×1 deleted",
        "7 ×4 '3' → '4'",
        "6 ×1 created 'a'",
        "2 ×1 created '0'",
    ];
    for limit in 1..8 {
        assert_eq!(lines(&cluster, RevisionsRequest { limit, ..folded() }), expected);
    }
}

/// REVISIONS-1.
#[test]
fn each_write_is_in_one_row_or_one_count_whatever_the_length_of_a_page() {
    let mut cluster = Cluster::default();
    cluster.apply(Operation::LeaseGrant { id: 7, ttl_s: 60 });
    for number in 0..20_000 {
        match number % 5 {
            0 => cluster.apply(Operation::Put(Put { lease: 7, ..put("lock", number) })),
            // Every second write changes the value.
            1 => cluster.put("slow", number / 10),
            2 if number % 1_000 == 2 => cluster.put(&format!("new{number}"), ""),
            _ => cluster.put(&format!("hot{}", number % 3), number),
        };
    }
    for limit in [3, 10, 100] {
        let request = RevisionsRequest { without_routine: true, limit, ..folded() };
        let mut hidden = HiddenWrites::default();
        for page in cluster.revision_pages(request.clone()) {
            add_hidden(&mut hidden, page.hidden.unwrap_or_default());
        }
        assert_eq!((hidden.leased, hidden.unchanged), (4_000, 2_000));
        let rows = rows(&cluster, request);
        assert_eq!(rows.iter().map(write_count).sum::<i64>(), 14_000);
        // Four keys have a creation and a folded row.
        assert_eq!(rows.len(), 20 + 2 * 4);
    }
}

#[test]
fn the_steps_of_an_undo_are_one_row() {
    let mut cluster = Cluster::default();
    let undo = |cluster: &mut Cluster, target, shown, keys: &[&str]| {
        let mark =
            UndoMark { target, shown: Revision::new(shown), operation_id: 0, is_for_v2: false };
        let success = keys.iter().map(|key| Op::Put(put(key, "old"))).collect();
        cluster.apply(Operation::Txn(Box::new(Txn { success, undo: Some(mark), ..Txn::default() })))
    };
    let before = UndoTarget::Before(Revision::new(223));
    undo(&mut cluster, before, 1, &["/app/a/1", "/app/a/2"]);
    cluster.put("other", "");
    undo(&mut cluster, before, 1, &["/app/b"]);
    undo(&mut cluster, before, 4, &["/x"]);
    // A transaction that writes nothing must not mark the next revision.
    undo(&mut cluster, UndoTarget::At(Revision::new(3)), 5, &[]);
    cluster.put("last", "");
    let expected = [
        "6 ×1 created ''",
        "5 ×1 undo of 223: created 'old'",
        "4 ×2 undo of 223: restored 3 keys under /app/",
        "3 ×1 created ''",
    ];
    assert_eq!(lines(&cluster, folded()), expected);
}

#[test]
fn a_single_key_has_its_own_versions_and_the_one_at_the_compaction() {
    let mut cluster = Cluster::default();
    cluster.put("k", 1);
    cluster.put("k2", "");
    cluster.put("k", 2);
    cluster.delete("k");
    cluster.put("k", 3);
    let request =
        RevisionsRequest { prefix: "k".into(), is_single_key: true, ..Default::default() };
    let all = ["6 ×1 created '3'", "5 ×1 deleted", "4 ×1 '1' → '2'", "2 ×1 created '1'"];
    assert_eq!(lines(&cluster, RevisionsRequest { limit: 1, ..request.clone() }), all);
    cluster.compact(3);
    assert_eq!(lines(&cluster, request.clone()), all[..3]);
    let page = cluster.revision_pages(request).remove(0);
    assert_eq!(page.compacted_version.map(|version| version.revision), Some(2));
    assert_eq!(page.gaps[0].last_revision, 2);
}

#[test]
fn a_time_before_the_first_write_after_an_import_is_unknown() {
    let mut cluster = Cluster::default();
    for value in ["good", "bad"] {
        cluster.apply_at(UnixMs(0), Operation::Put(put("k", value)));
    }
    let resolve = |cluster: &Cluster, ms| {
        Source::of(&cluster.0, cluster)
            .resolve(quorate_history::Moment::Time(UnixMs(ms)), UnixMs(1_000))
    };
    let unknown = Err(UnknownTime::Imported(Revision::new(3)));
    assert_eq!(resolve(&cluster, 1_000), unknown);
    cluster.put("k", "here");
    assert_eq!(resolve(&cluster, 39), unknown);
    assert_eq!(resolve(&cluster, 40), Ok(Revision::new(4)));
}

/// TIME-1.
#[test]
fn a_member_refuses_the_future_and_a_time_on_which_its_clocks_disagree() {
    const HOUR: u64 = 3_600_000;
    let mut cluster = Cluster::default();
    for wall in [10, 20, 30 + HOUR, 40, 50, 60] {
        cluster.apply_at(UnixMs(wall), Operation::Put(put("k", wall)));
    }
    let source = Source::of(&cluster.0, &cluster);
    let resolve = |ms| source.resolve(quorate_history::Moment::Time(UnixMs(ms)), UnixMs(100));
    assert_eq!(resolve(15), Ok(Revision::new(2)));
    assert!(matches!(resolve(55), Err(UnknownTime::ClockJump { .. })));
    assert!(matches!(resolve(HOUR), Err(UnknownTime::Future { .. })));
}
