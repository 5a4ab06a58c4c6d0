//! The account of a member's memory, with honest and hostile clients.
//!
//! A call sends a request, waits for the memory to decode it and then for that of its response, and
//! lets its client read that. Hostile clients ask for as much as they can get, and never read.

use std::collections::BTreeMap;

use quorate_memory::{Claim, Event, HoldId, Ledger, Owner, Purpose, Refusal, STALL_MS, TURN_MS};

use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;

const MIB: u64 = 1 << 20;
const STEP_MS: u64 = 50;
const RUN_MS: u64 = 40_000;
/// The request timeout of a member with default settings.
const TIMEOUT_MS: u64 = 7_000;
/// The longest time for which a call works, or an honest client reads.
const MAX_WORK_MS: u64 = 200;
/// The longest time for which the ledger tolerates a client that does not read.
const MAX_STALL_MS: u64 = 2 * STALL_MS;

/// What the clients of a run do.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Mix {
    /// Users and anonymous clients take all they can, and read nothing. Another user needs little.
    Hostile,
    /// Without authentication, clients that read nothing fill the pool once. Others then need it.
    Stalled,
    /// Honest calls hold so much while they wait that they get in each other's way.
    Crowded,
    /// Some clients read slowly, but there is memory for all.
    Slow,
}

struct Call {
    owner: Owner,
    /// Its connection has no other call.
    client: u64,
    /// The sizes of the claims that it has not made yet, the next one last.
    claims: Vec<u64>,
    /// With their sizes.
    holds: Vec<(HoldId, u64)>,
    phase: Phase,
    /// How long its client takes to read; `None` if it never does.
    read_ms: Option<u64>,
    /// Whether it must not be refused.
    is_protected: bool,
}

#[derive(Clone, Copy)]
enum Phase {
    Waits { id: HoldId, bytes: u64, since_ms: u64 },
    Works { until_ms: u64 },
    IsRead { since_ms: u64 },
}

struct Run {
    mix: Mix,
    ledger: Ledger,
    calls: BTreeMap<u64, Call>,
    last_client: u64,
    now_ms: u64,
    /// When a call last waited, or the pool was overdrawn.
    short_at_ms: Option<u64>,
    rng: Rng,
    trace: Trace,
    tally: Tally,
}

/// Runs one seed.
///
/// # Panics
/// If an invariant of `quorate_memory` is broken; the message names it.
pub(crate) fn run(seed: u64, trace: Trace) -> Tally {
    let mut rng = Rng::new(seed);
    let mut run = Run {
        mix: [Mix::Hostile, Mix::Stalled, Mix::Crowded, Mix::Slow][(seed % 4) as usize],
        ledger: Ledger::new((16 + rng.below(64)) * MIB),
        calls: BTreeMap::new(),
        last_client: 0,
        now_ms: 0,
        short_at_ms: None,
        rng,
        trace,
        tally: Tally::default(),
    };
    while run.now_ms < RUN_MS {
        run.arrive();
        run.step();
    }
    let clients: Vec<_> = run.calls.keys().copied().collect();
    clients.into_iter().for_each(|client| run.end(client));
    assert_eq!((run.ledger.total_bytes(), run.ledger.waiting_count()), (0, 0), "memory has leaked");
    run.tally.ms = run.now_ms;
    run.tally
}

impl Run {
    /// Starts the calls of this step.
    fn arrive(&mut self) {
        let capacity = self.ledger.capacity();
        let size = 1 + self.rng.below(capacity / 8);
        let read_ms = Some(self.rng.below(MAX_WORK_MS));
        match self.mix {
            Mix::Hostile => {
                let owner =
                    self.rng.pick(&[Owner::User("mallory".into()), Owner::Unauthenticated]).clone();
                self.begin(owner, vec![size], None, false);
                if self.now_ms.is_multiple_of(500) {
                    self.begin(Owner::User("alice".into()), vec![size / 2], read_ms, true);
                }
            }
            Mix::Stalled if self.now_ms < 1_000 && self.ledger.waiting_count() == 0 => {
                self.begin(Owner::Anyone, vec![size + capacity / 16], None, false);
            }
            Mix::Stalled if self.now_ms > 2_000 && self.now_ms.is_multiple_of(2_000) => {
                self.begin(Owner::Anyone, vec![capacity / 2], read_ms, true);
            }
            Mix::Crowded if self.now_ms.is_multiple_of(8_000) => {
                for _ in 0..8 {
                    let claims = vec![capacity / 2 + self.rng.below(capacity / 4), capacity / 8];
                    self.begin(Owner::Anyone, claims, read_ms, false);
                }
            }
            Mix::Slow if self.now_ms.is_multiple_of(4_000) => {
                self.begin(Owner::Anyone, vec![size], Some(4 * STALL_MS), true);
            }
            Mix::Stalled | Mix::Crowded | Mix::Slow => {}
        }
    }

    fn begin(&mut self, owner: Owner, claims: Vec<u64>, read_ms: Option<u64>, is_protected: bool) {
        self.last_client += 1;
        let client = self.last_client;
        let phase = Phase::Works { until_ms: self.now_ms };
        let call = Call { owner, client, claims, holds: Vec::new(), phase, read_ms, is_protected };
        self.calls.insert(client, call);
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        let clients: Vec<_> = self.calls.keys().copied().collect();
        for client in clients {
            self.advance(client);
            self.take_events();
        }
        if self.ledger.waiting_count() > 0 {
            self.short_at_ms = Some(self.now_ms);
        }
        // The server ticks only while the ledger asks for it, but a tick must never do harm.
        if self.ledger.needs_ticks(self.now_ms) || self.rng.one_in(10) {
            self.ledger.tick(self.now_ms);
            self.take_events();
        }
        self.check_limits();
    }

    fn advance(&mut self, client: u64) {
        let now_ms = self.now_ms;
        let Some(call) = self.calls.get_mut(&client) else { return };
        match call.phase {
            Phase::Waits { since_ms, .. } => {
                assert!(now_ms <= since_ms + TIMEOUT_MS + STEP_MS, "MEMORY-2: a call is overdue");
                // Eight calls work three times each, one after the other at worst.
                let is_deadlocked = now_ms > since_ms + 8 * (3 * MAX_WORK_MS + TURN_MS) - 1_000;
                assert!(self.mix != Mix::Crowded || !is_deadlocked, "MEMORY-2: a deadlock");
            }
            Phase::Works { until_ms } if now_ms < until_ms => {}
            Phase::Works { .. } => {
                let held_bytes = call.holds.iter().map(|(_, bytes)| bytes).sum();
                let Some(bytes) = call.claims.pop() else { return self.respond(client) };
                let id = self.ledger.open(call.owner.clone(), call.client, Purpose::Work);
                call.phase = Phase::Waits { id, bytes, since_ms: now_ms };
                let deadline_ms = now_ms + TIMEOUT_MS;
                self.ledger.claim(id, Claim { bytes, held_bytes, deadline_ms }, now_ms);
            }
            Phase::IsRead { since_ms } => {
                if call.read_ms.is_some_and(|read_ms| now_ms >= since_ms + read_ms) {
                    self.tally.operations += 1;
                    self.end(client);
                }
            }
        }
    }

    /// Replaces the holds of a call by that of its response. As in the server, that is charged
    /// first.
    fn respond(&mut self, client: u64) {
        let call = self.calls.get_mut(&client).expect("it runs");
        let (_, bytes) = *call.holds.last().expect("it has made a claim");
        let output = self.ledger.open(call.owner.clone(), client, Purpose::Output);
        self.ledger.charge(output, bytes, self.now_ms);
        self.ledger.await_client(output, Some(self.now_ms));
        for (id, _) in std::mem::replace(&mut call.holds, vec![(output, bytes)]) {
            self.ledger.close(id, self.now_ms);
        }
        call.phase = Phase::IsRead { since_ms: self.now_ms };
    }

    fn end(&mut self, client: u64) {
        let Some(call) = self.calls.remove(&client) else { return };
        if let Phase::Waits { id, .. } = call.phase {
            self.ledger.close(id, self.now_ms);
        }
        call.holds.into_iter().for_each(|(id, _)| self.ledger.close(id, self.now_ms));
    }

    fn take_events(&mut self) {
        loop {
            let events = self.ledger.take_events();
            if events.is_empty() {
                return;
            }
            for event in events {
                self.trace.note(format_args!("{}: {event:?}", self.now_ms));
                match event {
                    Event::Granted(id) => self.granted(id),
                    Event::Refused(id, refusal) => self.refused(id, refusal),
                    Event::Revoked(client) => self.revoked(client),
                }
            }
        }
    }

    /// `None` if it has ended since the event.
    fn waiting_call(&mut self, id: HoldId) -> Option<&mut Call> {
        let awaits =
            |call: &&mut Call| matches!(call.phase, Phase::Waits { id: other, .. } if other == id);
        self.calls.values_mut().find(awaits)
    }

    fn granted(&mut self, id: HoldId) {
        let until_ms = self.now_ms + self.rng.below(MAX_WORK_MS);
        if let Some(call) = self.waiting_call(id)
            && let Phase::Waits { bytes, .. } = call.phase
        {
            call.holds.push((id, bytes));
            call.phase = Phase::Works { until_ms };
        }
    }

    fn refused(&mut self, id: HoldId, refusal: Refusal) {
        let Some(call) = self.waiting_call(id) else { return };
        assert!(!call.is_protected, "MEMORY-4: a modest call of {:?}: {refusal}", call.owner);
        let client = call.client;
        self.tally.add(Fault::Overload, 1);
        self.end(client);
    }

    fn revoked(&mut self, client: u64) {
        let Some(call) = self.calls.get(&client) else { return };
        let Phase::IsRead { since_ms } = call.phase else {
            panic!("MEMORY-3: client {client} is disconnected while its call works");
        };
        assert!(self.now_ms >= since_ms + STALL_MS, "MEMORY-3: client {client} is not overdue");
        let is_needed = self.short_at_ms.is_some_and(|at_ms| self.now_ms <= at_ms + MAX_STALL_MS);
        assert!(is_needed, "MEMORY-3: nobody needs the memory of client {client}");
        self.tally.add(Fault::Disconnect, 1);
        self.end(client);
    }

    fn check_limits(&self) {
        let capacity = self.ledger.capacity();
        let mut bytes_by_owner = BTreeMap::<_, u64>::new();
        for call in self.calls.values() {
            let bytes = call.holds.iter().map(|(_, bytes)| bytes).sum::<u64>();
            *bytes_by_owner.entry(&call.owner).or_default() += bytes;
        }
        let total_bytes = bytes_by_owner.values().sum::<u64>();
        assert_eq!(total_bytes, self.ledger.total_bytes(), "the ledger's sum");
        assert!(total_bytes <= capacity, "MEMORY-1: {total_bytes} bytes of {capacity}");
        for (owner, bytes) in bytes_by_owner {
            let max_bytes = match owner {
                Owner::Anyone => capacity,
                Owner::Unauthenticated => capacity / 8,
                Owner::User(_) => capacity * 3 / 4,
            };
            assert!(bytes <= max_bytes, "MEMORY-1, MEMORY-4: {owner:?} holds {bytes} bytes");
        }
    }
}
