//! Workers that share a lock. Only the lock holder may write to one particular key.
//!
//! They are paused at any time, preferably between checking their lease and writing, for longer
//! than the lease lasts, while leaders change. When a worker resumes, it first does what it was
//! about to do.
//!
//! MUTEX-1: of the workers that are awake and respect their leases, at most one holds the lock.
//!
//! MUTEX-2: each write is by the lock holder at that revision, so fencing tokens never decrease.

use bytes::Bytes;
use quorate_planted::planted;
use quorate_proto::recipes::{Contender, LockGrant, Next, Op, Txn, TxnResponse, below};
use quorate_store::command::{Operation, RequestId};
use quorate_store::{Outcome, Reply, Store};

use super::RenewalRequest;
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::trace::Trace;
use quorate_model::is_below;

const NAME: &[u8] = b"lock";
/// Contains the fencing token of its last writer.
const DATA: &[u8] = b"written by the holder";
const WORKERS: usize = 3;
const TTL_S: i64 = 3;
const TTL_MS: u64 = 3000;
/// Other clients use lower ids.
const FIRST_LEASE: i64 = 1000;
/// With so few workers, every queue has to count as long.
const SHORT_QUEUE_KEYS: usize = 0;

struct Workers {
    cluster: Cluster,
    next_lease: i64,
    writes: Vec<RequestId>,
    /// The revisions at which [`Contender::join`] has put a key.
    joins: Vec<u64>,
}

#[derive(Default)]
struct Worker {
    lease: i64,
    /// When the lease expires, as far as the worker knows.
    ends_ms: u64,
    asleep_ms: u64,
    step: Step,
    /// The pending request and its timeout.
    in_flight: Option<(RequestId, u64)>,
}

#[derive(Default)]
enum Step {
    #[default]
    Out,
    /// Waits in the queue or is about to join it. Contains the next request, and when to send it.
    In(Contender, Txn, u64),
    Holds(LockGrant),
    /// Has checked its lease and is about to write.
    Writes(LockGrant),
}

/// Workers share a lock while faults are injected.
///
/// # Panics
/// If two workers hold the lock at once, or one writes without holding it.
pub fn shared_lock(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut workers = Workers {
        cluster: Cluster::new(plan, trace),
        next_lease: FIRST_LEASE,
        writes: Vec::new(),
        joins: Vec::new(),
    };
    let mut all: Vec<Worker> = (0..WORKERS).map(|_| Worker::default()).collect();
    while workers.cluster.now_ms < workers.cluster.plan.faults_ms {
        workers.cluster.step();
        let now_ms = workers.cluster.now_ms;
        let awake = all.iter_mut().filter(|worker| worker.asleep_ms <= now_ms);
        awake.for_each(|worker| workers.advance(worker));
        let at_work = all.iter().filter(|worker| {
            worker.asleep_ms <= now_ms && matches!(worker.step, Step::Holds(_) | Step::Writes(_))
        });
        assert!(at_work.count() < 2, "MUTEX-1: two hold the lock at {now_ms}");
    }
    workers.cluster.settle();
    workers.check_writes();
    workers.check_joins();
    workers.cluster.end()
}

impl Workers {
    fn advance(&mut self, worker: &mut Worker) {
        let now_ms = self.cluster.now_ms;
        worker.step = match std::mem::take(&mut worker.step) {
            Step::Writes(grant) => {
                self.write(&grant);
                Step::Holds(grant)
            }
            step => step,
        };
        if !matches!(worker.step, Step::Out) && !self.keep_lease(worker) {
            *worker = Worker::default();
        }
        match worker.in_flight {
            None => self.send_next_request(worker),
            Some((request, until_ms)) => match self.cluster.outcome_of(&request) {
                Some(outcome) => self.handle_outcome(worker, outcome),
                // Retrying is safe: every request may be executed twice.
                None if until_ms <= now_ms => worker.in_flight = None,
                None => {}
            },
        }
        let often = match worker.step {
            Step::Writes(_) => 4,
            _ => 300,
        };
        if self.cluster.rng.one_in(often) {
            worker.asleep_ms = now_ms + self.cluster.rng.below(3 * TTL_MS);
        }
    }

    /// Renews the worker's lease when necessary. Returns false if it may have expired.
    fn keep_lease(&mut self, worker: &mut Worker) -> bool {
        let (lease, sent_ms) = (worker.lease, self.cluster.now_ms);
        if worker.ends_ms < sent_ms + TTL_MS / 2
            && let Some(leader) = self.cluster.leader()
            && self.cluster.renew_now(leader, RenewalRequest { lease, sent_ms })
        {
            worker.ends_ms = sent_ms + TTL_MS;
        }
        sent_ms < worker.ends_ms || planted!(IgnoresExpiredLease)
    }

    fn send_next_request(&mut self, worker: &mut Worker) {
        let now_ms = self.cluster.now_ms;
        match &worker.step {
            Step::Out => {
                self.next_lease += 1;
                (worker.lease, worker.ends_ms) = (self.next_lease, now_ms + TTL_MS);
                let (id, ttl_s) = (worker.lease, TTL_S);
                worker.in_flight =
                    self.cluster.propose_anywhere(&Operation::LeaseGrant { id, ttl_s });
            }
            Step::In(_, txn, from_ms) if *from_ms <= now_ms => {
                worker.in_flight = self.cluster.propose_anywhere(&operation(txn));
            }
            Step::In(..) | Step::Writes(_) => {}
            Step::Holds(grant) => match self.cluster.rng.below(40) {
                0 => {
                    self.cluster.propose_anywhere(&operation(&grant.release()));
                    *worker = Worker::default();
                }
                1..=4 => worker.step = Step::Writes(grant.clone()),
                _ => {}
            },
        }
    }

    fn handle_outcome(&mut self, worker: &mut Worker, outcome: Outcome) {
        let now_ms = self.cluster.now_ms;
        worker.in_flight = None;
        worker.step = match (std::mem::take(&mut worker.step), outcome.result) {
            (Step::Out, Ok(_)) => {
                let contender = Contender::lock(NAME, worker.lease);
                let store = self.local_store(worker.lease);
                let join = store.and_then(|store| contender.join(store, SHORT_QUEUE_KEYS));
                let txn = join.unwrap_or_else(|| contender.enter());
                Step::In(contender, txn, now_ms)
            }
            (Step::In(mut contender, txn, _), Ok(Reply::Txn(reply))) => {
                if reply.succeeded && !contender.has_entered() && txn != contender.enter() {
                    self.joins.push(outcome.revision.get());
                }
                let mut next = contender.next(&TxnResponse::new(outcome.revision.to_wire(), reply));
                if next == Next::Send(contender.check()) {
                    next = self.find_predecessor(&contender, worker.lease).unwrap_or(next);
                }
                match next {
                    Next::Send(txn) => Step::In(contender, txn, now_ms),
                    Next::Wait { .. } => {
                        let look = contender.check();
                        Step::In(contender, look, now_ms + self.cluster.rng.below(300))
                    }
                    Next::Acquired(grant) => {
                        self.cluster.stats.locked += 1;
                        Step::Holds(grant)
                    }
                    Next::Lost => Step::Out,
                }
            }
            // Its lease has expired, or an alarm is active.
            _ => Step::Out,
        };
    }

    /// The store, perhaps outdated, of the member whose Lock service runs the contender with this
    /// lease; `None` for a worker that runs it as a client.
    fn local_store(&self, lease: i64) -> Option<&Store> {
        let awake = self.cluster.awake();
        let id = awake.get(lease as usize % (awake.len() + 1))?;
        Some(self.cluster.member(*id)?.state_machine.store())
    }

    /// Also compares the result with a search of the whole queue.
    fn find_predecessor(&mut self, contender: &Contender, lease: i64) -> Option<Next> {
        let store = self.local_store(lease)?;
        let next = contender.find_predecessor(store, SHORT_QUEUE_KEYS)?;
        let created = store.live_version(contender.key()).expect("it is in the queue").create();
        let queue = store.scan(&below(&[NAME, b"/"].concat().into()), store.revision());
        let older = queue.filter(|row| row.version.create() < created);
        let predecessor = older.max_by_key(|row| row.version.create());
        let key = Bytes::copy_from_slice(predecessor.expect("RECIPE-1: the holder waits").key);
        assert_eq!(next, Next::Wait { key, from: store.revision().next().to_wire() });
        self.cluster.stats.found_predecessors += 1;
        Some(next)
    }

    /// Checks that a free lock is always granted by the txn that puts the holder's key.
    fn check_joins(&mut self) {
        for revision in &self.joins {
            let files = self.cluster.ledger.model.files_at(*revision);
            let contenders = files.keys().filter(|key| is_below(key, NAME));
            assert!(contenders.count() > 1, "RECIPE-1: the holder has only joined at {revision}");
        }
        self.cluster.stats.joined = self.joins.len() as u64;
    }

    fn write(&mut self, grant: &LockGrant) {
        let compares = !planted!(WritesWithoutCompare);
        let put = Op::Put {
            key: Bytes::from_static(DATA),
            value: grant.revision.to_string().into(),
            lease: 0,
        };
        let write = Txn {
            when: compares.then(|| grant.guard()).into_iter().collect(),
            then: vec![put],
            otherwise: Vec::new(),
        };
        let request = self.cluster.propose_anywhere(&operation(&write));
        self.writes.extend(request.map(|(request, _)| request));
    }

    /// Checks MUTEX-2.
    fn check_writes(&mut self) {
        let model = &self.cluster.ledger.model;
        let writes = model.file_log.iter().filter(|(_, name, _)| name == DATA);
        let token = |value: &[u8]| -> u64 {
            let text = std::str::from_utf8(value).expect("a number");
            text.parse().expect("a number")
        };
        let writes: Vec<(u64, u64)> = writes
            .map(|(revision, _, file)| {
                let file = file.as_ref().expect("nobody deletes it");
                (*revision, token(&file.value))
            })
            .collect();
        let tokens = writes.iter().map(|(_, token)| *token);
        assert!(tokens.is_sorted(), "MUTEX-2: a write undoes that of a later holder");
        for (revision, token) in &writes {
            let files = model.files_at(*revision);
            let contenders = files.iter().filter(|(key, _)| is_below(key, NAME));
            let holder = contenders.map(|(_, file)| file.create).min();
            assert_eq!(holder, Some(*token), "MUTEX-2: who writes at {revision}");
        }
        self.cluster.stats.written_locked = writes.len() as u64;
        let replies = self.writes.iter();
        let replies = replies.filter_map(|write| self.cluster.outcome_of(write)?.result.ok());
        let refused = replies.filter(|reply| matches!(reply, Reply::Txn(txn) if !txn.succeeded));
        self.cluster.stats.refused_unlocked = refused.count() as u64;
    }
}

pub(super) fn operation(txn: &Txn) -> Operation {
    let command = txn.command().expect("no key is empty");
    Operation::Txn(Box::new(command))
}
