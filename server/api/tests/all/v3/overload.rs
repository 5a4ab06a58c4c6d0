//! P8: the limits of the requests that wait for the driver.

use futures_util::FutureExt as _;
use quorate_node::{MAX_WAITING, Node, Unavailable};
use quorate_store::command::{Blob, Op, Put, Range, Txn};
use quorate_store::{KeyRange, Operation, Requester};

use quorate_embedded::{Member, block_on};

fn put(value_bytes: usize) -> Operation {
    Operation::Put(Put {
        key: "key".into(),
        value: Blob::new(vec![0; value_bytes].into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// Proposes a command `count` times while the driver, which runs on this thread, has no turn.
/// Returns how many were accepted.
fn flood(node: &Node, operation: &Operation, count: usize) -> usize {
    let proposals =
        (0..count).map(|_| node.proposer().propose(&Requester::Member, operation.clone()));
    let refusals = proposals.filter_map(|proposal| proposal.now_or_never());
    let refusals =
        refusals.inspect(|result| assert_eq!(*result, Err(Unavailable::TooManyRequests)));
    count - refusals.count()
}

#[test]
fn requests_beyond_the_waiting_limits_are_refused_and_the_member_recovers() {
    block_on(async {
        // A batch of the log must reach its own limit before the segment ends.
        let member = Member::start_with(|config| config.member.max_segment_bytes = 64 << 20).await;
        let node = &member.node;
        let floods = [(put(1 << 20), 6_400, 64), (Operation::Tick, 5 * MAX_WAITING, MAX_WAITING)];
        for (operation, count, accepted) in floods {
            assert_eq!(flood(node, &operation, count), accepted);
            while node.proposer().waiting().requests > 0 {
                tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            }
        }
        assert!(node.proposer().propose(&Requester::Member, put(1)).await.is_ok());
        member.stop().await;
    });
}

#[test]
fn transaction_with_a_response_of_gigabytes_is_refused_before_the_log() {
    block_on(async {
        let member = Member::start().await;
        let propose = |operation| member.node.proposer().propose(&Requester::Member, operation);
        propose(put(1 << 20)).await.expect("a put");
        let txn = Txn {
            success: vec![Op::Range(Range::all(KeyRange::point("key".into()))); 25_600],
            ..Txn::default()
        };
        let result = propose(Operation::Txn(Box::new(txn))).await;
        assert_eq!(result, Err(Unavailable::ResponseTooLong(256 << 20)));
        member.stop().await;
    });
}
