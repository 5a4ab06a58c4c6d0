//! The scenario `accounts`: hostile tenants and a quiet one use the production [`Accounts`] and
//! [`Lanes`] of one to three members, which share a log.
//!
//! The simulator keeps its own record of what each connection holds, and compares the accounts with
//! it after every step.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_accounts::{
    AccountId, AccountLimits, Accounts, CONNECTION_BYTES, Decision, LOG_BURST_SECONDS, LaneId,
    Lanes, Pace, StepKind, Weight,
};

use crate::rng::Rng;
use crate::tally::Tally;
use crate::trace::Trace;

const STEPS: u64 = 3_000;
/// The tenant that stays far within its share, and must notice nothing.
const QUIET: usize = 0;
const MAX_WRITE_BYTES: u64 = 1 << 20;
const SHORT_STEP: Duration = Duration::from_micros(100);
/// A long step, and the rest that must follow it.
const LONG_STEP: Duration = Duration::from_millis(5);
const REST_MS: u64 = 125;

#[derive(Clone, Copy, Debug)]
struct Write {
    member: usize,
    tenant: usize,
    bytes: u64,
    is_long: bool,
}

struct Member {
    accounts: Accounts,
    lanes: Lanes<Write>,
    /// The account of each tenant.
    ids: Vec<AccountId>,
    /// The tenant and the buffered bytes of each connection.
    connections: BTreeMap<u64, (usize, u64)>,
    /// The number of long steps for each tenant: of its connections, and of its writes.
    long_steps: Vec<[u64; 2]>,
}

struct World {
    rng: Rng,
    trace: Trace,
    now_ms: u64,
    pool_bytes: u64,
    limits: AccountLimits,
    members: Vec<Member>,
    /// The writes that are proposed, but not applied.
    log: VecDeque<Write>,
    logged_bytes: Vec<u64>,
}

/// Runs one seed.
pub(crate) fn run(seed: u64, trace: Trace) -> Tally {
    let mut world = World::new(Rng::new(seed), trace);
    for number in 0..STEPS {
        world.advance();
        let member = world.rng.below(world.members.len() as u64) as usize;
        let tenant = world.rng.below(world.logged_bytes.len() as u64) as usize;
        match world.rng.below(5) {
            0 => world.connect(member, tenant, number),
            1 => world.resize(member),
            2 => world.write(member, tenant),
            3 => world.poll(member, tenant),
            _ => world.apply(),
        }
        world.check(member);
    }
    world.settle();
    let mut tally = Tally::default();
    (tally.ms, tally.operations) = (world.now_ms, STEPS);
    tally
}

impl Write {
    fn weight(self) -> Weight {
        Weight::new(self.bytes, 0, if self.is_long { 10_000 } else { 1 }, 100)
    }
}

impl Member {
    fn lane(&self, tenant: usize) -> LaneId {
        LaneId { account: self.ids[tenant], is_upkeep: false }
    }

    /// The number of connections and their bytes, for each tenant.
    fn holdings(&self) -> Vec<(u64, u64)> {
        let mut holdings = vec![(0, 0); self.ids.len()];
        for &(tenant, bytes) in self.connections.values() {
            holdings[tenant].0 += 1;
            holdings[tenant].1 += CONNECTION_BYTES + bytes;
        }
        holdings
    }
}

impl World {
    fn new(mut rng: Rng, trace: Trace) -> Self {
        let (tenants, pool_bytes) = (*rng.pick(&[2, 3, 9]), 32 << 20);
        let limits = AccountLimits {
            connections: 4 + rng.below(12),
            buffer_bytes: pool_bytes >> (1 + rng.below(3)),
            log_bytes_per_second: 1 << (10 + rng.below(8)),
            is_anonymous: false,
        };
        let member = |_| {
            let mut accounts = Accounts::new(pool_bytes);
            let ids: Vec<_> = (0..tenants).map(|_| accounts.open()).collect();
            ids.iter().for_each(|id| accounts.set_limits(*id, limits));
            Member {
                accounts,
                lanes: Lanes::default(),
                ids,
                connections: BTreeMap::new(),
                long_steps: vec![[0; 2]; tenants],
            }
        };
        let members = (0..=rng.below(3)).map(member).collect();
        Self {
            rng,
            trace,
            now_ms: 0,
            pool_bytes,
            limits,
            members,
            log: VecDeque::new(),
            logged_bytes: vec![0; tenants],
        }
    }

    /// Lets time pass, in which the quiet tenant is active and the members release their lanes.
    fn advance(&mut self) {
        self.now_ms += 1 + self.rng.below(4);
        for member in &mut self.members {
            let (accounts, quiet) = (&mut member.accounts, member.ids[QUIET]);
            // It has waited for the steps since its last one.
            accounts.charge_step(quiet, StepKind::Connection, SHORT_STEP, true);
            accounts.advance(Duration::from_millis(self.now_ms));
            assert_eq!(accounts.pace(quiet, StepKind::Connection), Pace::Free, "ACCOUNTS-4");
            while let Some((lane, weight, write, result)) = member.lanes.next(accounts, false) {
                match result {
                    Ok(()) => self.log.push_back(write),
                    Err(_) => member.lanes.end(lane, weight),
                }
            }
        }
    }

    fn connect(&mut self, member: usize, tenant: usize, connection: u64) {
        let member = &mut self.members[member];
        if tenant == QUIET && member.holdings()[QUIET].0 == 4 {
            return;
        }
        let result = member.accounts.connect(member.ids[tenant], connection, [10, 0, 0, 1].into());
        self.trace.note(format_args!("tenant {tenant} opens connection {connection}: {result:?}"));
        assert!(result.is_ok() || tenant != QUIET, "ACCOUNTS-2: {result:?}");
        member.connections.extend(result.ok().map(|()| (connection, (tenant, 0))));
    }

    /// Closes a connection, or changes its buffers. A response is charged without a check.
    fn resize(&mut self, member: usize) {
        let member = &mut self.members[member];
        let position = self.rng.below(member.connections.len() as u64 + 1) as usize;
        let Some((&connection, &(tenant, before))) = member.connections.iter().nth(position) else {
            return;
        };
        if self.rng.one_in(10) {
            assert_eq!(member.accounts.disconnect(connection), before);
            member.connections.remove(&connection);
            return;
        }
        let after = self.rng.below(if tenant == QUIET { 512 << 10 } else { 8 << 20 });
        let has_room = member.accounts.has_room(connection, after.saturating_sub(before));
        assert!(has_room || tenant != QUIET, "ACCOUNTS-2: no room");
        if has_room || self.rng.one_in(2) {
            self.trace.note(format_args!("connection {connection} holds {after} bytes"));
            member.accounts.resize(connection, before, after);
            member.connections.insert(connection, (tenant, after));
        }
    }

    fn write(&mut self, member: usize, tenant: usize) {
        let is_hostile = tenant != QUIET;
        let max_bytes = if is_hostile && self.rng.one_in(2) { MAX_WRITE_BYTES } else { 100 };
        let write = Write {
            member,
            tenant,
            bytes: self.rng.below(max_bytes),
            is_long: is_hostile && self.rng.one_in(3),
        };
        let member = &mut self.members[member];
        let lane = member.lane(tenant);
        for _ in 0..if is_hostile { 8 } else { 1 } {
            let decision = member.lanes.submit(&mut member.accounts, lane, write.weight(), false);
            self.trace.note(format_args!("{write:?}: {decision:?}"));
            assert!(is_hostile || decision == Ok(Decision::Propose), "LANES-1");
            match decision {
                Ok(Decision::Propose) => self.log.push_back(write),
                Ok(Decision::Wait) => member.lanes.push(lane, write.weight(), write),
                Err(_) => {}
            }
        }
    }

    fn poll(&mut self, member: usize, tenant: usize) {
        let member = &mut self.members[member];
        let id = member.ids[tenant];
        if tenant != QUIET
            && !matches!(member.accounts.pace(id, StepKind::Connection), Pace::Resting(_))
        {
            member.accounts.charge_step(id, StepKind::Connection, LONG_STEP, true);
            member.long_steps[tenant][0] += 1;
        }
    }

    fn apply(&mut self) {
        for write in std::mem::take(&mut self.log) {
            self.logged_bytes[write.tenant] += write.bytes;
            for member in &mut self.members {
                let lane = member.lane(write.tenant);
                let time = if write.is_long { LONG_STEP } else { SHORT_STEP };
                member.lanes.applied(&mut member.accounts, lane.account, write.bytes, time);
            }
            let member = &mut self.members[write.member];
            member.lanes.end(member.lane(write.tenant), write.weight());
            member.long_steps[write.tenant][1] += u64::from(write.is_long);
        }
    }

    fn check(&mut self, member: usize) {
        let max_logged_bytes = self.limits.log_bytes_per_second
            * (LOG_BURST_SECONDS + self.now_ms.div_ceil(1_000))
            + self.members.len() as u64 * MAX_WRITE_BYTES;
        let (member, max_bytes) = (&mut self.members[member], 2 * self.limits.buffer_bytes + 1);
        for connection in member.accounts.take_evicted() {
            let holdings = member.holdings();
            let (tenant, _) = member.connections.remove(&connection).expect("it was open");
            let bytes = holdings[tenant].1;
            let is_largest = holdings.iter().all(|(_, other)| *other <= bytes);
            assert!(
                tenant != QUIET && (is_largest || bytes > max_bytes),
                "ACCOUNTS-2: tenant {tenant} has lost a connection"
            );
        }
        let holdings = member.holdings();
        assert!(
            holdings.iter().map(|(_, bytes)| bytes).sum::<u64>() <= self.pool_bytes,
            "ACCOUNTS-1"
        );
        for (tenant, (connections, bytes)) in holdings.into_iter().enumerate() {
            let (usage, logged_bytes) =
                (member.accounts.usage(member.ids[tenant]), self.logged_bytes[tenant]);
            assert_eq!(
                (usage.connections, usage.buffer_bytes, usage.total.logged_bytes),
                (connections, bytes, logged_bytes),
                "ACCOUNTS-5"
            );
            assert!(connections <= self.limits.connections && bytes <= max_bytes, "ACCOUNTS-1");
            assert!(logged_bytes <= max_logged_bytes, "ACCOUNTS-3: {logged_bytes} bytes");
            // The rests of one second are skipped, and so are those before anybody has waited.
            let (steps, max_steps) =
                (member.long_steps[tenant], 9 + (1_000 + self.now_ms) / REST_MS);
            assert!(
                steps.iter().all(|steps| *steps <= max_steps),
                "ACCOUNTS-4: {steps:?} long steps in {} ms",
                self.now_ms
            );
        }
    }

    /// The day after: all writes have ended, and no tenant holds or owes anything.
    fn settle(&mut self) {
        while !self.log.is_empty() || self.members.iter().any(|member| member.lanes.has_ready()) {
            assert!(self.now_ms < 86_400_000, "LANES-2: the writes do not end");
            self.apply();
            self.now_ms += 1_000;
            self.advance();
        }
        for member in &mut self.members {
            member.accounts.advance(Duration::from_millis(self.now_ms + 86_400_000));
            for connection in member.connections.keys() {
                member.accounts.disconnect(*connection);
            }
            for tenant in 0..member.ids.len() {
                let lane = member.lane(tenant);
                assert_eq!(member.accounts.usage(lane.account).buffer_bytes, 0, "ACCOUNTS-5");
                assert_eq!(member.lanes.growth_bytes(lane), 0, "LANES-2");
                let decision =
                    member.lanes.submit(&mut member.accounts, lane, Weight::new(0, 0, 0, 0), true);
                assert_eq!(
                    (decision, member.accounts.pace(lane.account, StepKind::Connection)),
                    (Ok(Decision::Propose), Pace::Free)
                );
            }
        }
    }
}
