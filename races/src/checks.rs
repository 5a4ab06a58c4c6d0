//! The checks. Each starts its threads, and loom runs it once for each schedule.

mod audit;
mod connections;
mod memory;
mod requests;
mod store;
mod watches;

pub(crate) struct Check {
    pub(crate) name: &'static str,
    /// How often a schedule may switch away from a thread that could continue; `None` for no limit.
    pub(crate) max_preemptions: Option<usize>,
    pub(crate) run: fn(),
}

const fn check(name: &'static str, max_preemptions: Option<usize>, run: fn()) -> Check {
    Check { name, max_preemptions, run }
}

pub(crate) const CHECKS: &[Check] = &[
    check("requests", Some(5), requests::driver_answers_concurrent_requests),
    check("stop", None, requests::stop_fails_a_concurrent_write),
    check("throttled-writes", Some(4), requests::throttled_writes_get_free_room),
    check("replies", None, connections::replies_wake_their_connections),
    check("calls", None, connections::call_sees_each_event),
    check("reused-waker", None, connections::late_wake_up_hides_no_event_of_the_next_call),
    check("pacer", None, connections::paced_wake_ups_arrive),
    check("watch", None, watches::watchers_receive_each_event_once),
    check("watch-progress", None, watches::progress_follows_the_events),
    check("v2-watch", None, watches::v2_watcher_receives_each_event_once),
    check("v2-watch-stop", None, watches::stop_ends_a_v2_watch),
    check("store-lock", None, store::readers_and_the_writer_agree_on_the_revision),
    check("quarantine", None, store::quarantine_hides_an_older_state),
    check("memory", None, memory::freed_memory_goes_to_a_waiting_call),
    check("memory-timeout", None, memory::each_waiting_call_times_out),
    check("mapped-segment", None, || store::no_reader_sees_a_reused_segment(true)),
    check("unmapped-segment", Some(5), || store::no_reader_sees_a_reused_segment(false)),
    check("audit-log", None, audit::writer_receives_each_line),
];
