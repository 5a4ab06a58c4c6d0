//! Opens a member's disk, as the server does when it starts.

use std::collections::VecDeque;

use quorate_backup::Backlog;
use quorate_driver::{Chunks, Driver, Turn};
use quorate_log::{Config, Corrupt, DirectoryId, HardState, Identity, Reserve};
use quorate_member::{
    AutoCompaction, Committed, DiskValues, LogWriter, Maintenance, Member, Now, Opened, Settings,
    Sizes, Space, StateLimits, has_no_state, write_genesis,
};
use quorate_store::MemberInfo;

use super::cold::SimLoader;
use super::files::SimFiles;
use super::sockets::Sockets;
use super::{SimMember, StopReason, TICK_MS};
use crate::disk::SimDisk;
use crate::plan::Plan;
use crate::rng::Rng;

/// Size at which a batch of the log is written, in bytes.
const BATCH_BYTES: usize = 8 << 10;
const ELECTION_TICKS: usize = 10;
/// The id of a single member.
pub(crate) const ALONE: u64 = 7;
const CLUSTER: u64 = 9;

/// Identity of a member that starts with an empty directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bootstrap {
    pub(crate) id: u64,
    /// The initial members of its cluster; empty for a member that joins later.
    pub(crate) members: Vec<MemberInfo>,
}

impl Bootstrap {
    pub(crate) fn alone() -> Self {
        Self { id: ALONE, members: vec![first_member(ALONE)] }
    }
}

/// An initial member of a cluster.
pub(crate) fn first_member(id: u64) -> MemberInfo {
    MemberInfo {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        ..MemberInfo::default()
    }
}

/// What a member recovered from its disk.
#[derive(Debug)]
pub(crate) struct RecoveredState {
    /// Index before the first retained log entry.
    pub(crate) start: u64,
    pub(crate) entries: Vec<Committed>,
    pub(crate) applied: u64,
    pub(crate) torn: bool,
    pub(crate) last_index: u64,
    pub(crate) hard: HardState,
    /// The corruption that the server logs.
    pub(crate) rejected: Vec<Corrupt>,
}

fn driver_settings(plan: &Plan, directory: DirectoryId) -> quorate_driver::Settings {
    quorate_driver::Settings {
        directory,
        tick_ms: TICK_MS,
        election_ms: TICK_MS * ELECTION_TICKS as u64,
        chunks: Chunks {
            checkpoint_keys: plan.chunk_keys,
            reclaim_versions: plan.chunk_keys,
            piece_bytes: 1 << 20,
            frame_versions: 64 * plan.chunk_keys,
            frame_bytes: 4 << 10,
            unsynced_bytes: plan.chunk_keys << 11,
        },
    }
}

impl SimMember {
    /// Starts from the content of the disk, as the server does.
    pub(crate) fn open(
        disk: &SimDisk,
        plan: &Plan,
        now: Now,
        bootstrap: &Bootstrap,
    ) -> Result<(Self, RecoveredState), StopReason> {
        let segment_bytes = plan.segment_bytes;
        let min_segment_bytes = plan.min_segment_bytes.unwrap_or(segment_bytes);
        let config = Config { min_segment_bytes, segment_bytes };
        let identity = match Identity::load(disk)? {
            Some(mut identity) => {
                identity.increase_incarnation(disk)?;
                identity
            }
            None => {
                let mut random = *b"directory is one";
                random[15] = bootstrap.id as u8;
                Identity::create(disk, config, random, CLUSTER, bootstrap.id)?
            }
        };
        let has_state = !has_no_state(disk)?;
        if !bootstrap.members.is_empty() && !has_state {
            write_genesis(disk.clone(), identity.directory, bootstrap.members.iter().cloned())?;
        }
        let values = DiskValues(disk.clone());
        let mut entries = Vec::new();
        let mut note = |applied: &[Committed]| entries.extend_from_slice(applied);
        let directory = identity.directory;
        let mut opened = {
            let (disk, recent) = (disk.clone(), plan.recent_bytes);
            Opened::read(disk, directory, config, recent, &values, &mut note)?
        };
        let may_be_torn = disk.take_damage();
        assert!(may_be_torn || opened.recovered.torn.is_none(), "LOG-8: a clean end looks torn");
        let backlog = plan.backlog_entries.map(Backlog::new).map(std::sync::Arc::new);
        backlog.iter().for_each(|backlog| backlog.add(&entries));
        let recovered = opened.recovered.entries.iter().cloned();
        entries.extend(recovered.map(Committed::from));
        let start =
            entries.first().map_or(opened.state_machine.applied().0, |entry| entry.index - 1);
        let found = RecoveredState {
            start,
            entries,
            applied: opened.state_machine.applied().0,
            torn: opened.recovered.torn.is_some(),
            last_index: opened.recovered.last_index,
            hard: opened.recovered.hard,
            rejected: opened.rejected.clone(),
        };
        let schedule = opened.schedule(plan.checkpoint_growth);
        let settings = Settings {
            member: identity.member,
            incarnation: identity.incarnation,
            max_format: plan.max_format(),
            strict_reconfig: true,
            priority: plan.priorities.get(&identity.member).copied().unwrap_or(1),
            election_ticks: ELECTION_TICKS,
            tick_ms: TICK_MS,
            max_unsynced_bytes: plan.max_unsynced_bytes,
            recent_bytes: plan.recent_bytes,
            replay_bytes: plan.recent_bytes as u64,
            seed: plan.seed,
            now,
            early_election: false,
        };
        let sizes = Sizes {
            segment_bytes: plan.segment_bytes,
            checkpoint_growth: plan.checkpoint_growth,
            // Segments are so short that entries written for checkpoints fill them. A round must
            // free more than that.
            reclaim_bytes: 4 * u64::from(plan.segment_bytes),
            purge_changes: plan.purge_chunk,
        };
        let boot = opened.boot(settings);
        let local_member = Member::new(boot, sizes, schedule)?;
        let compaction = match plan.retention {
            Some(retention) => AutoCompaction::Periodic { retention, keeps_cheap_history: false },
            None => AutoCompaction::Off,
        };
        let limits = StateLimits {
            quota_bytes: plan.quota_bytes,
            compacts_for_quota: plan.compacts_for_quota,
            history_bytes: plan.history_bytes,
            compaction,
        };
        let growth = plan.checkpoint_growth;
        let reserve = Reserve::new(disk.clone(), directory, config, growth, false);
        let vital = vec!["/registry/leases/".into()];
        let policy = quorate_member::KindPolicy { prefix: "/registry/".into(), vital };
        let maintenance = Maintenance::new(identity.member, limits, policy, now.monotonic);
        let kinds = maintenance.kinds();
        let driver = Driver::new(driver_settings(plan, directory), maintenance);
        let cold_rng = (plan.has_cold_values).then(|| Rng::new(plan.seed ^ identity.incarnation));
        let member = Self {
            id: identity.member,
            state_machine: opened.state_machine,
            values,
            backlog,
            uploaded: 0.into(),
            backup_notice: Default::default(),
            member: local_member,
            driver: Some(Box::new(driver)),
            now,
            limits,
            resources: Default::default(),
            kinds,
            memory_use: Default::default(),
            refusals: Space::default(),
            kept_disks: Vec::new(),
            log: LogWriter::new(
                opened.journal,
                SimFiles::new(reserve, disk.clone(), directory),
                BATCH_BYTES,
            ),
            incarnation: identity.incarnation,
            slice_keys: plan.slice_keys,
            loader: SimLoader::new(cold_rng),
            requests: VecDeque::new(),
            turn: Turn::default(),
            sockets: Sockets::default(),
            is_muted: false,
            jobs: Vec::new(),
            hung_work: None,
            new_reads: Vec::new(),
            reads: VecDeque::new(),
            ready_reads: Vec::new(),
            rng: Rng::new(!plan.seed ^ identity.incarnation),
            has_eager_clients: false,
            is_apply_paused: false,
            snapshot: None,
            repairing: None,
            misses_put: false,
            missed: None,
            command_term: 0,
            has_diverged: false,
            is_corrupt: false,
        };
        Ok((member, found))
    }
}
