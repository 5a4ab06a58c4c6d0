//! On a state that is large in any [`Dimension`], the account has what the member allocates.
//!
//! Each dimension runs on a new member with n items, and on another with 10 n. A run compares the
//! account with the allocator, sends every method, and lets the member copy its state in each way.
//! Unlike `requests`, this counts all threads.

use std::time::Instant;

use anyhow::{Result, ensure};
use quorate_embedded::block_on;
use quorate_testkit::sweep::{self, Case, Client, Dimension, LargeState, Stage, Transport};
use quorate_testkit::wait_until;

use crate::member::{Member, Site};
use crate::report::{Report, Run, Step};
use crate::{allocator, gateway_path};

/// What a call may allocate beyond the account: the buffers of its connection and its thread, and
/// what one step needs for a moment.
const CALL_BYTES: i64 = 512 << 10;
/// What a job may allocate beyond the account. A checkpoint has a buffer for a piece of 1 MiB.
const CHECKPOINT_BYTES: i64 = 4 << 20;
/// A start, a transfer or a backup: an empty member, and buffers for the log or for a part of a
/// backup. `node::budget` leaves 16 MiB for these.
const JOB_BYTES: i64 = 12 << 20;
/// A key's versions are one list, which is copied when it grows or shrinks. Nothing reserves that
/// copy (decision 030), so this bounds it, in bytes for each version.
const VERSION_COPY_BYTES: i64 = 40;

/// The memory of fixed size that a call may be the first to fill, in bytes.
fn shared_buffer_bytes(case: &Case) -> i64 {
    match &case.path[..] {
        // The cache of events.
        "/etcdserverpb.Watch/Watch" | "/v3/watch" => 4 << 20,
        // One text for all callers.
        "/metrics" => 1 << 20,
        // The log's buffer for a batch, which a step of an undo fills.
        "/quorate.Inspect/Undo" => 1 << 20,
        _ => 0,
    }
}

/// n: enough items that the member's fixed buffers do not hide them.
fn item_count(dimension: Dimension, scale: usize) -> usize {
    let count = match dimension {
        Dimension::Versions => 6_000,
        Dimension::KeysOnLease | Dimension::LongRevisions => 2_000,
        Dimension::Users | Dimension::Directories => 1_500,
        Dimension::Watchers => 1_000,
        // Ten times as many are just below the limit of a role.
        Dimension::Permissions => return 950,
        Dimension::Leases | Dimension::SharedRole => 500,
        Dimension::Roles | Dimension::WatchStreams => 500,
        Dimension::LockWaiters | Dimension::ElectionWaiters => 100,
    };
    scale * count
}

/// This includes a deletion that wakes all waiters at once (WAITER-2).
#[test]
fn large_states_are_counted() -> Result<()> {
    sweep_dimensions(1)
}

/// Finds what takes too few bytes for each item to show in a smaller state.
#[test]
fn nightly_states_are_counted() -> Result<()> {
    sweep_dimensions(5)
}

fn sweep_dimensions(scale: usize) -> Result<()> {
    let _turn = allocator::begin_test();
    // The first calls of a process build tables that it keeps.
    Sweep::start(Dimension::Watchers)?.run(0, false)?;
    let mut report = Report::default();
    for dimension in Dimension::selected() {
        let started = Instant::now();
        let len = item_count(dimension, scale);
        // Most of the time of a job is spent waiting, whatever the size of the state.
        let small = Sweep::start(dimension)?.run(len, scale > 1)?;
        let large = Sweep::start(dimension)?.run(10 * len, true)?;
        report.add(dimension, &small, &large);
        println!("{dimension} took {} s", started.elapsed().as_secs());
    }
    report.finish();
    Ok(())
}

/// One member with one state.
struct Sweep {
    member: Member,
    site: Site,
    state: LargeState,
    run: Run,
}

impl Sweep {
    fn start(dimension: Dimension) -> Result<Self> {
        let site = Site::new("first");
        let member = site.start(&[]);
        allocator::count_reservations(&member.node.metrics().network);
        let state = LargeState::new(dimension, member.port)?;
        Ok(Self { member, site, state, run: Run::default() })
    }

    fn run(mut self, len: usize, has_jobs: bool) -> Result<Run> {
        self.build(len)?;
        self.send_stage(Stage::Repeatable)?;
        if has_jobs && self.state.dimension.is_stored() {
            self.transfer()?;
            self = self.restart("restart from the log", &[])?;
            self.checkpoint()?;
            let location = self.site.directory.path().join("backup");
            std::fs::create_dir(&location)?;
            self = self.restart("backup", &[("backup-to", &location.to_string_lossy())])?;
            self.send_stage(Stage::Backup)?;
            // Without the backup, whose uploads would add to the peaks of the remaining calls.
            self = self.restart("restart from a checkpoint", &[])?;
        }
        for stage in [Stage::Revoke, Stage::Delete, Stage::Undo, Stage::End] {
            self.send_stage(stage)?;
        }
        drop(self.state);
        self.member.stop();
        Ok(self.run)
    }

    fn wait_until_idle(&self) {
        self.member.wait_until_idle(self.state.connection_count());
    }

    fn build(&mut self, len: usize) -> Result<()> {
        // The first batch makes the member's queues and buffers grow to their size.
        self.state.grow(self.state.batch_len)?;
        self.wait_until_idle();
        let counted_bytes = self.member.counted_bytes();
        let state_bytes = self.member.state_bytes();
        let real_bytes = allocator::allocated_bytes();
        let (refusal, cost) = allocator::measure(|| {
            let refusal = self.state.grow(len);
            self.wait_until_idle();
            refusal
        });
        ensure!(matches!(refusal, Ok(None)), "{}: {refusal:?}", self.state.dimension);
        self.run.len = len;
        self.run.counted_bytes = self.member.counted_bytes() - counted_bytes;
        self.run.real_bytes = allocator::allocated_bytes() - real_bytes;
        self.run.steps.push(Step::new("build", cost, self.member.state_bytes() - state_bytes));
        Ok(())
    }

    fn send_stage(&mut self, stage: Stage) -> Result<()> {
        let cases = sweep::ordinary_cases(&self.state, stage, gateway_path)?;
        self.wait_until_idle();
        for case in &cases {
            self.send(case, "root", &self.state.root.clone());
        }
        if stage == Stage::Repeatable {
            // Root's calls look at no role.
            for case in &cases {
                if case.transport == Transport::Grpc || case.path.starts_with("/v2/keys") {
                    self.send(case, "user", &self.state.user.clone());
                }
            }
        }
        Ok(())
    }

    fn send(&mut self, case: &Case, login: &str, client: &Client) {
        let name = format!("{case} by {login}");
        let allowed_bytes = CALL_BYTES + shared_buffer_bytes(case);
        let state_bytes = self.member.state_bytes();
        let (outcome, cost) = allocator::measure(|| {
            let outcome = block_on(client.send(case));
            self.wait_until_idle();
            outcome
        });
        let is_expected = outcome.as_ref().is_ok_and(|outcome| match &outcome.error {
            _ if case.min_bytes == 0 => true,
            Some(error) => login != "root" && error.contains("permission denied"),
            None => outcome.bytes >= case.min_bytes,
        });
        if !is_expected {
            self.run.faults.push(format!("{name}: {outcome:?}"));
        }
        let growth_bytes = (self.member.state_bytes() - state_bytes).max(0);
        self.note(Step::new(&name, cost, growth_bytes), allowed_bytes);
    }

    fn note(&mut self, step: Step, mut allowed_bytes: i64) {
        if self.state.dimension == Dimension::Versions {
            allowed_bytes += VERSION_COPY_BYTES * self.state.len as i64;
        }
        if !self.state.dimension.is_stored() {
            // A step may wake the open calls, which then use the rest of their reservations.
            allowed_bytes += (self.run.counted_bytes - self.run.real_bytes).max(0);
        }
        if step.excess_bytes > allowed_bytes {
            let kib = step.excess_bytes >> 10;
            self.run.faults.push(format!("{}: {kib} KiB beyond the account", step.name));
        }
        self.run.steps.push(step);
    }

    fn checkpoint(&mut self) -> Result<()> {
        let checkpoints = &self.member.node.metrics().checkpoints;
        let count = checkpoints.get();
        let (result, cost) = allocator::measure(|| {
            self.state.request_checkpoints()?;
            wait_until("two checkpoints", || checkpoints.get() >= count + 2);
            self.wait_until_idle();
            anyhow::Ok(())
        });
        self.note(Step::new("checkpoints", cost, 0), CHECKPOINT_BYTES);
        result
    }

    /// Measures the sender and the receiver together.
    fn transfer(&mut self) -> Result<()> {
        let site = Site::new("learner");
        let members = [&self.site, &site].map(|site| format!("{}={}", site.name, site.peer.url()));
        let id = self.state.add_learner(&site.peer.url())?;
        let (learner, cost) = allocator::measure(|| {
            let flags =
                [("initial-cluster", &*members.join(",")), ("initial-cluster-state", "existing")];
            let learner = site.start(&flags);
            wait_until("the state", || learner.node.state().state_number() > 0);
            learner.wait_until_idle(0);
            self.wait_until_idle();
            learner
        });
        self.note(Step::new("state transfer", cost, learner.state_bytes()), JOB_BYTES);
        learner.stop();
        self.state.remove_member(id)
    }

    /// With `--backup-to`, this includes the first full copy and its trial restore.
    fn restart(self, name: &str, flags: &[(&str, &str)]) -> Result<Self> {
        let Self { member, site, mut state, run } = self;
        member.stop();
        let (member, cost) = allocator::measure(|| {
            let member = site.start(flags);
            allocator::count_reservations(&member.node.metrics().network);
            wait_until("a full copy", || {
                member.node.backups().backup_status().is_none_or(|status| status.copied_at > 0)
            });
            member.wait_until_idle(0);
            member
        });
        state.log_in(member.port)?;
        let mut sweep = Self { member, site, state, run };
        sweep.note(Step::new(name, cost, sweep.member.state_bytes()), JOB_BYTES);
        Ok(sweep)
    }
}
