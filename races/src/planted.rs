//! Races that are planted in the product's code, to show that each check can fail.
//!
//! build.rs inserts them when it compiles that code for this crate, so the product has none.

/// A replacement of correct code by code that is wrong in some schedules.
#[allow(dead_code, reason = "build.rs and the checks each read some of the fields")]
pub(crate) struct Race {
    pub(crate) name: &'static str,
    /// The check that must find it.
    pub(crate) check: &'static str,
    pub(crate) file: &'static str,
    /// An expression or statements that occur once in the file.
    pub(crate) correct: &'static str,
    pub(crate) wrong: &'static str,
    /// A part of the message with which the check must fail.
    pub(crate) failure: &'static str,
}

/// Loom's message if no thread can run. A lost wake-up ends like this, too.
const DEADLOCK: &str = "deadlock";

pub(crate) const RACES: &[Race] = &[
    Race {
        name: "finds-first-request-after-unlock",
        check: "requests",
        file: "server/node/src/proposer.rs",
        correct: "if is_first { self.base.inbox.request_turn(); }",
        wrong: "if self.base.inbox.lock().arrived.reads.is_empty() {
                    self.base.inbox.request_turn();
                }",
        failure: DEADLOCK,
    },
    Race {
        name: "wakes-only-a-waiting-driver",
        check: "requests",
        file: "server/node/src/inbox.rs",
        correct: "inbox.wake.notify_one();",
        wrong: "inbox.wake.notify_waiters();",
        failure: DEADLOCK,
    },
    Race {
        name: "fails-waiters-before-closing",
        check: "stop",
        file: "server/node/src/inbox.rs",
        correct: "queue.closed = true; queue.arrived = Arrived::default(); queue.waiters.close();",
        wrong: "queue.waiters.close();
                drop(queue);
                queue = self.lock();
                queue.closed = true;
                queue.arrived = Arrived::default();",
        failure: DEADLOCK,
    },
    Race {
        name: "forgets-room-without-waiter",
        check: "throttled-writes",
        file: "server/node/src/wait_queue.rs",
        correct: "self.room.notify_one();",
        wrong: "self.room.notify_waiters();",
        failure: DEADLOCK,
    },
    Race {
        name: "finds-first-wake-up-before-push",
        check: "replies",
        file: "base/net/src/threads.rs",
        correct: "woken.push(self.task.clone());",
        wrong: "if !woken.is_empty() {
                    drop(woken);
                    return self.home.woken().push(self.task.clone());
                }
                woken.push(self.task.clone());",
        failure: DEADLOCK,
    },
    Race {
        name: "resets-call-without-acquire",
        check: "calls",
        file: "base/net/src/http2/wakers.rs",
        correct: "self.is_woken.swap(false, SeqCst);",
        wrong: "self.is_woken.store(false, SeqCst);",
        failure: DEADLOCK,
    },
    Race {
        name: "resets-call-without-release",
        check: "reused-waker",
        file: "base/net/src/http2/wakers.rs",
        correct: "self.is_woken.swap(false, SeqCst);",
        wrong: "self.is_woken.swap(false, std::sync::atomic::Ordering::Acquire);",
        failure: DEADLOCK,
    },
    Race {
        name: "wakes-only-a-waiting-pacer",
        check: "pacer",
        file: "base/net/src/pacer.rs",
        correct: "self.pacer.notify.notify_one()",
        wrong: "self.pacer.notify.notify_waiters()",
        failure: DEADLOCK,
    },
    Race {
        name: "stores-waker-under-second-lock",
        check: "watch",
        file: "core/stream/src/hub.rs",
        correct: "notifications.append(&mut state.notifications);",
        wrong: "notifications.append(&mut state.notifications);
                drop(state);
                state = self.state();",
        failure: DEADLOCK,
    },
    Race {
        name: "reports-progress-before-notifications",
        check: "watch-progress",
        file: "core/stream/src/watch_stream.rs",
        correct: "if may_report_progress { self.take_notifications(waker); }",
        wrong: "",
        failure: "WATCH-2",
    },
    Race {
        name: "checks-before-storing-waker",
        check: "v2-watch",
        file: "core/stream/src/tree_hub.rs",
        correct: "*self.watcher.waker() = Some(waker.clone());",
        wrong: "let has_change = self.watcher.progress.has_change();
                *self.watcher.waker() = Some(waker.clone());
                if !has_change { return Poll::Pending; }",
        failure: DEADLOCK,
    },
    Race {
        name: "wakes-before-closing",
        check: "v2-watch-stop",
        file: "core/stream/src/tree_hub.rs",
        correct: "self.closed.store(true, Ordering::Release);",
        wrong: "self.lock().all().for_each(|watcher| watcher.wake());
                return self.closed.store(true, Ordering::Release);",
        failure: DEADLOCK,
    },
    Race {
        name: "passes-turnstile-under-read-lock",
        check: "store-lock",
        file: "server/node/src/state.rs",
        correct: "drop(self.writer_waits.lock());",
        wrong: "let guard = self.state_machine.read().expect(NEVER_POISONED);
                drop(self.writer_waits.lock());
                return guard;",
        failure: DEADLOCK,
    },
    Race {
        name: "waits-at-open-gate",
        check: "quarantine",
        file: "server/node/src/quarantine.rs",
        correct: "if !self.is_shut() { return false; }",
        wrong: "if !self.is_shut() { return false; }
                self.state.lock().waiting.push(context.waker().clone());
                return true;",
        failure: DEADLOCK,
    },
    Race {
        name: "checks-gate-only-before-lock",
        check: "quarantine",
        file: "server/node/src/reader/access.rs",
        correct: "if self.base.state.gate.is_shut() { return Ok(None); }",
        wrong: "",
        failure: "an older state",
    },
    Race {
        name: "adds-waiter-after-claim",
        check: "memory",
        file: "base/net/src/pool.rs",
        correct: "let (sender, receiver) = oneshot::channel();
                  self.update(|state, now_ms| {
                      let deadline_ms = now_ms.saturating_add(state.timeout_ms);
                      state.waiters.insert(id, sender);
                      state.ledger.claim(id, Claim { bytes, held_bytes, deadline_ms }, now_ms);
                  });
                  receiver",
        wrong: "let (sender, receiver) = oneshot::channel();
                let claim = Claim { bytes, held_bytes, deadline_ms: u64::MAX };
                self.lock().ledger.claim(id, claim, 0);
                self.update(|state, _| state.waiters.insert(id, sender));
                receiver",
        failure: "only waiting calls are answered",
    },
    Race {
        name: "ends-timer-under-second-lock",
        check: "memory-timeout",
        file: "base/net/src/pool.rs",
        correct: "if !pool.upgrade().is_some_and(|pool| pool.update(tick)) { return; }",
        wrong: "let Some(pool) = pool.upgrade() else { return };
                let needs_ticks = pool.update(|state, now_ms| {
                    state.ledger.tick(now_ms);
                    state.ledger.needs_ticks(now_ms)
                });
                if !needs_ticks { return pool.lock().is_ticking = false; }",
        failure: DEADLOCK,
    },
    Race {
        name: "unmaps-only-without-readers",
        check: "mapped-segment",
        file: "server/node/src/disk/segments.rs",
        correct: "let mut table = self.table_mut();
                  let is_freed = |segment: &mut Segment| freed.contains(&segment.number);
                  let gone: Vec<Segment> = table.segments.extract_if(.., is_freed).collect();
                  drop(table);
                  drop(gone);",
        wrong: "if let Ok(mut table) = self.table.try_write() {
                    table.segments.retain(|segment| !freed.contains(&segment.number));
                }",
        failure: "a reused segment",
    },
    Race {
        name: "trusts-a-successful-read",
        check: "unmapped-segment",
        file: "server/node/src/disk/segments.rs",
        correct: "if self.table().get(cold.segment).is_some() { result } else { Ok(Vec::new()) }",
        wrong: "result.or_else(|_| Ok(Vec::new()))",
        failure: "a reused segment",
    },
    Race {
        name: "waits-under-second-lock",
        check: "audit-log",
        file: "server/audit/src/queue.rs",
        correct: "self.changed.wait_while(self.waiting(), is_idle)",
        wrong: "let must_wait = is_idle(&mut self.waiting());
                if must_wait { self.changed.wait(self.waiting()) } else { Ok(self.waiting()) }",
        failure: DEADLOCK,
    },
];
