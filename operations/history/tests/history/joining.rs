//! Operations and queues as rows, on pages that the member joins.

use quorate_history::{PageJoiner, Revisions, Source};
use quorate_proto::inspect::{Folded, RevisionSummary, RevisionsRequest};
use quorate_store::auth::Rights;
use quorate_store::command::{Op, Txn, UndoMark, UndoTarget};
use quorate_store::{Operation, Revision};

use crate::{Cluster, put};

/// The summaries of all rows, read as the console does. They must not depend on the page size.
fn summaries(cluster: &Cluster, request: RevisionsRequest) -> Vec<String> {
    let rows = joined_rows(cluster, RevisionsRequest { fold: true, ..request.clone() });
    assert_eq!(joined_rows(cluster, RevisionsRequest { fold: true, limit: 1, ..request }), rows);
    rows.into_iter().map(|row| row.summary).collect()
}

fn joined_rows(cluster: &Cluster, mut request: RevisionsRequest) -> Vec<RevisionSummary> {
    let source = Source::of(&cluster.0, cluster);
    let mut rows: Vec<RevisionSummary> = Vec::new();
    loop {
        let mut revisions = Revisions::new(&request);
        while revisions.add(revisions.read(source, Rights::ALL).expect("values in memory")) {}
        let mut page = revisions.finish();
        PageJoiner::new(&request).expect("the state of a response").join(&mut page);
        for continued in page.continued_rows {
            let position = rows.iter().position(|row| row.revision == continued.revision);
            rows[position.expect("an earlier row")] = continued;
        }
        rows.extend(page.revisions);
        if page.next_revision == 0 {
            return rows;
        }
        request.next_revision = page.next_revision;
        request.fold_state = page.fold_state;
    }
}

#[test]
fn operations_with_the_same_preview_are_separate_rows() {
    let mut cluster = Cluster::default();
    for number in 0..3 {
        for (operation_id, folder) in [(1, "/a/"), (2, "/b/")] {
            let target = UndoTarget::Bulk;
            let mark = UndoMark { target, shown: Revision::FIRST, operation_id, is_for_v2: false };
            let success = vec![Op::Put(put(&format!("{folder}{number}"), ""))];
            let txn = Txn { success, undo: Some(mark), ..Txn::default() };
            cluster.apply(Operation::Txn(Box::new(txn)));
        }
        cluster.put("hot", number);
    }
    let expected =
        ["'1' → '2'", "created 3 keys under /b/", "created 3 keys under /a/", "created '0'"];
    assert_eq!(summaries(&cluster, RevisionsRequest::default()), expected);
}

#[test]
fn the_deletions_of_a_queue_are_one_row_and_hide_no_folder() {
    let mut cluster = Cluster::default();
    for key in ["/config/a", "/config/b", "/queue/stuck-a", "/queue/stuck-b"] {
        cluster.put(key, "");
    }
    cluster.delete("/config/");
    cluster.delete("/queue/");
    for number in 0..300 {
        for key in [format!("/queue/job-{number}"), format!("/jobs/{number}/state")] {
            cluster.put(&key, "");
            cluster.delete(&key);
        }
    }
    let request =
        RevisionsRequest { only_deletions: true, fold_deletions: true, ..Default::default() };
    let expected = [
        "deleted 300 keys under /jobs/",
        "deleted 300 keys under /queue/",
        "deleted 2 keys under /queue/",
        "deleted 2 keys under /config/",
    ];
    assert_eq!(summaries(&cluster, request), expected);
}

#[test]
fn a_fold_state_that_no_member_has_sent_is_refused() {
    use prost::Message as _;
    let folded = Some(Folded { count: i64::MAX, ..Folded::default() });
    let overflowing = RevisionSummary { folded, ..Default::default() };
    for state in [vec![9], vec![0; 1_000], overflowing.encode_length_delimited_to_vec()] {
        let request =
            RevisionsRequest { fold: true, fold_state: state.into(), ..Default::default() };
        assert!(PageJoiner::new(&request).is_err());
    }
}
