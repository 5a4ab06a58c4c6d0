//! The steps of a start, from the replay of the log to a running event loop.
//!
//! [`Running::start`](super::Running::start) gives their order.

use std::sync::Arc;
use std::time::Instant;

use quorate_audit::AuditLog;
use quorate_auth::Identities;
use quorate_backup::Backlog;
use quorate_driver::Driver;
use quorate_log::{Config as JournalConfig, Disk as _, Identity, LogError};
use quorate_member::handshake::{Announcement, Handshake, PeerUrls};
use quorate_member::startup::Obstacle;
use quorate_member::{Maintenance, Member, Opened, RescuedDirectory, Settings, Sizes, StateLimits};
use quorate_net::tls::Tls;
use quorate_os::random;
use quorate_store::{Alarm, AlarmBy, AlarmKind};
use tokio::sync::watch;

use super::error::OpenError;
use crate::base::Base;
use crate::budget::MemoryBudget;
use crate::config::Config;
use crate::data_dir::aside;
use crate::disk::{FsDisk, LogQueue, LogThread, ReserveOptions, Segments, stays_alone};
use crate::driver::{CHUNKS, EventLoop, Jobs};
use crate::metrics::DiskTimes;
use crate::node::Node;
use crate::process::Process;
use crate::published::Published;
use crate::shortage::Shortages;
use crate::space::Space;
use crate::state::State;
use crate::unlocked::unlocked;

/// Applied entries kept in memory for members that lag slightly, in bytes. Older ones are read from
/// the log.
const RECENT_BYTES: usize = 1 << 20;
/// Applied entries that a member can still send after a restart, in bytes.
const REPLAY_BYTES: u64 = 16 << 20;
/// Maximum number of changes purged per turn; more if the turn itself made many.
const PURGE_CHANGES: usize = 500;
/// Maximum number of connected peers that the state does not contain.
const MAX_UNKNOWN_PEERS: usize = 8;

/// A member that has replayed its log, and does not run yet.
pub(super) struct ReplayedMember {
    config: Config,
    budget: MemoryBudget,
    identity: Identity,
    disk: FsDisk,
    /// The same directory, with separate timing for checkpoints.
    checkpoint_disk: FsDisk,
    times: DiskTimes,
    journal_config: JournalConfig,
    opened: Opened<FsDisk>,
    segments: Arc<Segments>,
    /// The applied entries that a backup may still need.
    backlog: Backlog,
}

impl ReplayedMember {
    /// Loads the newest checkpoint, and replays the log after it.
    pub(super) async fn read(
        config: Config,
        identity: Identity,
        disk: FsDisk,
        journal_config: JournalConfig,
    ) -> Result<Self, OpenError> {
        // Map the segments before the replay, because replayed commands may read values.
        let segments = Segments::open(&disk).map_err(LogError::from)?;
        let (log_disk, log_times) = disk.timed();
        let (checkpoint_disk, checkpoint_times) = disk.timed();
        let budget = MemoryBudget::of(&config);
        let backlog = Backlog::new(budget.backlog_entries());
        let opened = unlocked(|unlocked| {
            // The backup may not have received the last entries before the restart.
            let mut seen = |applied: &[_]| {
                if config.backup.is_some() {
                    backlog.add(applied);
                }
            };
            let reader = segments.reader(unlocked);
            Opened::read(
                log_disk,
                identity.directory,
                journal_config,
                RECENT_BYTES,
                &reader,
                &mut seen,
            )
        });
        let opened = opened.await.map_err(|error| match Obstacle::of_start(&error) {
            Some(obstacle) => OpenError::blocked(obstacle, &config.data_dir),
            None => OpenError::Read(error),
        })?;
        // Recovery may have removed or replaced some of the files that were mapped above.
        segments.unmap_removed();
        log_discarded(&opened);
        let times = DiskTimes { log: log_times, checkpoints: checkpoint_times };
        Ok(Self {
            config,
            budget,
            identity,
            disk,
            checkpoint_disk,
            times,
            journal_config,
            opened,
            segments,
            backlog,
        })
    }

    /// Honours `--unsafe-no-fsync`, or syncs what an earlier process has written with it.
    pub(super) fn choose_syncs(&self) -> Result<(), LogError> {
        // This needs the log, because an unapplied entry may add a member.
        let is_alone = stays_alone(&self.opened, self.identity.member);
        if self.config.unsafe_no_fsync && is_alone {
            tracing::warn!(
                "--unsafe-no-fsync is set, so writes are not synced: a power failure or kernel \
                 crash can destroy all data"
            );
            return Ok(self.disk.skip_syncs()?);
        }
        if self.config.unsafe_no_fsync {
            tracing::warn!("--unsafe-no-fsync is ignored because the cluster has other members");
        }
        Ok(self.disk.resume_syncs()?)
    }

    /// What this member announces to its peers when they connect, and to the cluster through the
    /// log.
    pub(super) fn introduce(&self, others: PeerUrls) -> (Handshake, Announcement) {
        let Self { config, identity, opened, .. } = self;
        let process_id = u64::from_le_bytes(random());
        let moved = aside::moved(&config.data_dir).into_iter();
        let moved = moved.filter_map(|name| FsDisk::open(&config.data_dir.join(name)).ok());
        let rescued = RescuedDirectory::update(&self.disk, identity.cluster, moved);
        let mut handshake =
            Handshake::new(identity, process_id, others, MAX_UNKNOWN_PEERS).after_rescues(rescued);
        let urls = config.advertise_client_urls.iter().map(ToString::to_string);
        let mut announcement = Announcement::new(identity, config.name.clone(), urls.collect());
        if config.join_urls.is_empty() {
            let mut hints = config.peer_hints.clone();
            handshake = handshake.with_flags(hints.remove(&config.name).unwrap_or_default(), hints);
        } else {
            let urls = config.advertise_peer_urls.iter().map(ToString::to_string);
            handshake = handshake.duplex();
            announcement = announcement.announcing(urls.collect());
        }
        if config.is_replica {
            announcement = announcement.becoming_replica();
            if opened.state_machine.membership().voters().any(|id| id == identity.member) {
                tracing::warn!(
                    "--replica is ignored because this member is a voter; remove it from the \
                     cluster first"
                );
            }
        }
        (handshake, announcement)
    }

    pub(super) fn log_opened(&self, began: Instant) {
        let Self { identity, opened, .. } = self;
        tracing::info!(
            member_id = format!("{:x}", identity.member),
            cluster_id = format!("{:x}", identity.cluster),
            incarnation = identity.incarnation,
            revision = opened.state_machine.store().revision().get(),
            applied_index = opened.state_machine.applied().0,
            last_index = opened.recovered.last_index,
            took_ms = began.elapsed().as_millis() as u64,
            "opened the data directory"
        );
    }

    /// Creates the `Member`, and the driver that performs its effects.
    pub(super) fn boot(&mut self) -> Result<(Member, Driver), OpenError> {
        let sizes = self.sizes();
        let opened = &mut self.opened;
        let schedule = opened.schedule(sizes.segment_bytes.into());
        let settings = settings(&self.config, &self.identity, self.budget);
        let boot = opened.boot(settings);
        let member = Member::new(boot, sizes, schedule)?;
        let kinds = self.config.kind_policy();
        let maintenance =
            Maintenance::new(self.identity.member, self.limits(), kinds, settings.now.monotonic);
        let settings = quorate_driver::Settings {
            directory: self.identity.directory,
            tick_ms: settings.tick_ms,
            election_ms: settings.tick_ms * settings.election_ticks as u64,
            chunks: CHUNKS,
        };
        Ok((member, Driver::new(settings, maintenance)))
    }

    /// Creates the parts around `member`, and starts the thread that writes the log.
    pub(super) fn assemble(
        self,
        member: Member,
        handshake: Handshake,
        tls: Arc<Tls>,
        audit_log: Option<Arc<AuditLog>>,
    ) -> Result<(Node, EventLoop), OpenError> {
        let (space, room) = self.space()?;
        let Self { config, segments, opened: Opened { journal, state_machine, .. }, .. } = self;
        let identities = Identities::load(&config.logins, config.client_cert_auth)?;
        let process = Process::new(config, self.identity, self.times, audit_log);
        // The queue is created ahead of its thread, because `State` needs the sending end.
        let (queue, requests) = LogQueue::new();
        let published = Published::new(state_machine.store(), identities);
        let state_bytes = state_machine.store().memory_bytes();
        let state = State::new(state_machine, queue.clone(), segments.clone());
        let base = Base::new(process, state, published, space, member, tls);
        base.resize_pool(state_bytes);
        let node = Node::new(base.clone(), self.backlog, handshake);
        let inbox = base.inbox.clone();
        let log = LogThread::start(queue, requests, journal, segments, room, move |done| {
            inbox.lock().arrived.persisted.push(done);
            inbox.wake();
        });
        // A single voter has elected itself already; its first effects are waiting.
        base.inbox.wake();
        let jobs = Jobs::new(node.reader().clone(), self.disk, self.checkpoint_disk);
        let event_loop = EventLoop::new(&node, log, jobs);
        Ok((node, event_loop))
    }

    /// The disk's reserve: as requests see it, and for the log's thread, which maintains it.
    fn space(&self) -> Result<(Space, ReserveOptions), LogError> {
        let local_alarm = Alarm { member: self.identity.member, kind: AlarmKind::NoSpace };
        let alarms = self.opened.state_machine.store().alarms();
        let (reserve, reserved) = watch::channel(None);
        let (disk_size, measured) = watch::channel(None);
        let growth_bytes = u64::from(self.journal_config.current_bytes(&self.disk)? / 2);
        let room = ReserveOptions {
            checkpoint_bytes: longest_checkpoint(&self.disk)? + growth_bytes,
            // Only an alarm that the member raised itself says anything about its disk.
            is_low_on_space: alarms.get(&local_alarm) == Some(&AlarmBy::Member),
            reserve_state: reserve,
            disk_size,
        };
        let disk = self.disk.clone();
        let shortages = Shortages::new(measured, self.budget, self.config.kind_policy());
        Ok((Space::new(disk, self.limits(), self.journal_config, reserved, shortages), room))
    }

    fn sizes(&self) -> Sizes {
        let segment_bytes = self.journal_config.segment_bytes;
        Sizes {
            segment_bytes,
            checkpoint_growth: u64::from(segment_bytes / 2),
            reclaim_bytes: segment_bytes.into(),
            purge_changes: PURGE_CHANGES,
        }
    }

    fn limits(&self) -> StateLimits {
        StateLimits {
            quota_bytes: self.config.quota_bytes,
            compacts_for_quota: self.config.compacts_for_quota,
            history_bytes: self.config.history_memory_bytes,
            compaction: self.config.auto_compaction,
        }
    }
}

/// Logs the data that the replay could not use.
fn log_discarded(opened: &Opened<FsDisk>) {
    for corrupt in &opened.rejected {
        if opened.quarantine.is_some() {
            tracing::error!(%corrupt, "found corrupt data; waiting for the leader's state");
        } else {
            tracing::warn!(%corrupt, "ignored corrupt data that is not needed for startup");
        }
    }
    if let Some(torn) = &opened.recovered.torn {
        tracing::warn!(
            file = torn.file,
            offset = torn.offset,
            last_index = torn.last_index,
            "discarded an incomplete batch at the end of the log. If the member was killed or \
             lost power, the batch was never acknowledged; otherwise, the disk lost a write"
        );
    }
}

fn settings(config: &Config, identity: &Identity, budget: MemoryBudget) -> Settings {
    let tick = config.heartbeat_interval.as_millis().max(1);
    // Round up, so that the effective timeout is never shorter than the configured one.
    let ticks = config.election_timeout.as_millis().div_ceil(tick);
    Settings {
        max_format: quorate_store::command::FORMAT,
        member: identity.member,
        incarnation: identity.incarnation,
        strict_reconfig: config.strict_reconfig_check,
        priority: config.leader_priority,
        election_ticks: usize::try_from(ticks).unwrap_or(usize::MAX).max(2),
        tick_ms: tick as u64,
        max_unsynced_bytes: budget.unsynced_bytes(),
        recent_bytes: RECENT_BYTES,
        replay_bytes: REPLAY_BYTES,
        seed: u64::from_le_bytes(random()),
        now: quorate_member::Now::default(),
        early_election: config.initial_election_tick_advance,
    }
}

fn longest_checkpoint(disk: &FsDisk) -> Result<u64, LogError> {
    let mut longest = 0;
    for name in disk.list()? {
        if name.ends_with(".checkpoint") {
            longest = disk.len(&name)?.max(longest);
        }
    }
    Ok(longest)
}
