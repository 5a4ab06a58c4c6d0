//! Watch streams and keep-alive streams keep their promises, and the runs reach their rare paths.

use quorate_sim::{Trace, keep_alive_streams, watch_streams};

/// Asserts that each of the counts is above zero in some run.
macro_rules! assert_reached {
    ($runs:expr, $($count:ident),*) => {$(
        assert!($runs.iter().any(|run| run.$count > 0), "no run has {}", stringify!($count));
    )*};
}

/// TREEWATCH-3
#[test]
fn watch_streams_send_the_events_of_the_model() {
    let runs: Vec<_> = (0..40).map(|seed| watch_streams(seed, Trace::Silent)).collect();
    assert_reached!(runs, events, partial_replays, fragments, progress);
    assert_reached!(runs, refused, compacted, denied, memory_waits, too_large);
    assert_reached!(runs, final_progress);
    assert_reached!(runs, tree_events, tree_compacted, tree_denied);
    assert_reached!(runs, keepalives, quarantine_keepalives);
    assert_reached!(runs, cold_reads, quarantines, replacements, second_copies);
}

#[test]
fn a_watch_run_depends_only_on_its_seed() {
    for seed in 0..10 {
        let stats = || format!("{:?}", watch_streams(seed, Trace::Silent));
        assert_eq!(stats(), stats());
    }
}

/// LEASECALL-1, LEASECALL-2, LEASECALL-3
#[test]
fn keep_alive_streams_respond_in_order_and_lose_no_lease() {
    let runs: Vec<_> = (0..40).map(|seed| keep_alive_streams(seed, Trace::Silent)).collect();
    assert_reached!(runs, responses, overtaking, throttled, failed);
    let calls: Vec<_> = runs.iter().map(|run| run.calls).collect();
    assert_reached!(calls, forwarded, retried, logged, caught_up, timed_out);
}
