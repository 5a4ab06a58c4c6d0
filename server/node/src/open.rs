//! Starts a member from its data directory.

mod error;
mod force;
mod member_dir;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use quorate_backup::Backlog;
use quorate_driver::Driver;
use quorate_log::{Disk as _, Identity, LogError};
use quorate_member::handshake::{
    Force, ForceFlag, Handshake, OUTDATED_MARKER, Startup, is_outdated, mark_outdated,
};
use quorate_member::{Member, Opened, Settings, Sizes, StateLimits, Upkeep};
use quorate_store::{Alarm, AlarmBy, AlarmKind, Requester};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::audit::AuditLog;
use crate::auth::Identities;
use crate::backup::BACKLOG_ENTRIES;
use crate::backup::thread::BackupThread;
use crate::base::Base;
use crate::budget::MemoryBudget;
use crate::cluster::Cluster;
use crate::config::Config;
use crate::data_dir::WipeAdvice;
use crate::disk::{DirLock, FsDisk, LogQueue, LogThread, ReserveOptions, Segments, stays_alone};
use crate::driver::{CHUNKS, EventLoop, Jobs};
use crate::error::Unavailable;
use crate::inbox::Inbox;
use crate::leader::Leadership;
use crate::member::SharedMember;
use crate::metrics::DiskTimes;
use crate::node::Node;
use crate::peer::Sockets;
use crate::process::Process;
use crate::random;
use crate::shortage::Shortages;
use crate::space::Space;
use crate::state::State;
use crate::unlocked::unlocked;
pub use error::OpenError;
pub use member_dir::{MemberDir, Plan, common_command_bytes};
pub use quorate_member::handshake::ForceError;
use quorate_net::tls::Tls;

/// Applied entries kept in memory for members that lag slightly, in bytes. Older ones are read from
/// the log.
const RECENT_BYTES: usize = 1 << 20;
/// Applied entries that a member can still send after a restart, in bytes.
const REPLAY_BYTES: u64 = 16 << 20;
/// Maximum number of changes purged per turn; more if the turn itself made many.
const PURGE_CHANGES: usize = 500;
/// Maximum number of connected peers that the state does not contain.
const MAX_UNKNOWN_PEERS: usize = 8;

/// A running member with its tasks.
pub struct Running {
    /// The handle for requests.
    pub node: Node,
    stop: oneshot::Sender<()>,
    driver: JoinHandle<()>,
    backup: Option<BackupThread>,
    startup: Startup,
    /// Whether this start turns the member into a cluster of one.
    is_forced: bool,
    /// Held as long as the member runs.
    _lock: DirLock,
}

impl Running {
    /// Replays the log, and runs the member until [`Self::stop`].
    ///
    /// Must be called within a Tokio runtime, which then drives the member.
    ///
    /// # Errors
    /// [`OpenError`]; its message tells the operator what to do.
    /// # Panics
    /// If the directory has no member: see [`MemberDir::create_member`].
    pub async fn start(config: Config, dir: MemberDir, tls: Arc<Tls>) -> Result<Self, OpenError> {
        let began = Instant::now();
        let MemberDir { disk, lock, journal: config_of_journal, identity, has_state, others } = dir;
        let mut identity = identity.expect("the caller has created a member");
        // Check this before replaying or contacting peers: a member that lost data must not vote.
        if is_outdated(&disk)? {
            let marker = config.data_dir.join(OUTDATED_MARKER).display().to_string();
            return Err(OpenError::Outdated(marker, WipeAdvice::new(&config.data_dir)));
        }
        let audit_log = config.audit.as_ref().map(|audit| {
            let path = audit.path.display().to_string();
            AuditLog::open(audit).map_err(|error| OpenError::AuditLog { path, error })
        });
        let audit_log = audit_log.transpose()?.map(Arc::new);
        // Map the segments before the replay, because replayed commands may read values.
        let segments = Segments::open(&disk).map_err(LogError::from)?;

        let directory = identity.directory;
        let (log_disk, log_times) = disk.timed();
        let (checkpoint_disk, checkpoint_times) = disk.timed();
        let budget = MemoryBudget::of(&config);
        let backlog = Backlog::new(BACKLOG_ENTRIES.min(budget.backlog_entries()));
        let opened = unlocked(|unlocked| {
            // The backup may not have received the last entries before the restart.
            let mut seen = |applied: &[_]| {
                if config.backup.is_some() {
                    backlog.add(applied);
                }
            };
            let reader = segments.reader(unlocked);
            let (config, recent) = (config_of_journal, RECENT_BYTES);
            Opened::read(log_disk, directory, config, recent, &reader, &mut seen)
        });
        let mut opened = opened.await.map_err(|error| match error {
            quorate_member::OpenError::Corrupt(_) => {
                OpenError::Corrupt(error.into(), WipeAdvice::new(&config.data_dir))
            }
            other => OpenError::Read(other),
        })?;
        // Recovery may have removed or replaced some of the files that were mapped above.
        segments.unmap_removed();
        for corrupt in &opened.rejected {
            tracing::warn!(%corrupt, "ignored corrupt data that is not needed for startup");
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
        // After reading the log, because an unapplied entry may add a member.
        choose_syncs(&config, &disk, stays_alone(&opened, identity.member))?;
        let flag = ForceFlag::check(&disk, config.force_new_cluster, has_state)?;
        let is_forced = force::acts(&config, flag);
        if is_forced {
            let force = Force::new(&opened, identity.member, config.force_despite_leader)?;
            // This changes the cluster ID, so it must precede the handshake, which announces that
            // ID.
            force::leave_cluster(&config, &tls, force, &disk, &mut identity).await?;
        }
        let process_id = u64::from_le_bytes(random());
        let mut handshake = Handshake::new(&identity, process_id, others, MAX_UNKNOWN_PEERS);
        let urls = config.advertise_client_urls.iter().map(ToString::to_string);
        let mut startup = Startup::new(&identity, config.name.clone(), urls.collect(), is_forced);
        if !config.join_urls.is_empty() {
            let urls = config.advertise_peer_urls.iter().map(ToString::to_string);
            (handshake, startup) = (handshake.duplex(), startup.announcing(urls.collect()));
        }
        if config.is_replica {
            startup = startup.becoming_replica();
            if opened.state_machine.membership().voters().any(|id| id == identity.member) {
                tracing::warn!(
                    "--replica is ignored because this member is a voter; remove it from the \
                     cluster first"
                );
            }
        }
        tracing::info!(
            member_id = format!("{:x}", identity.member),
            cluster_id = format!("{:x}", identity.cluster),
            incarnation = identity.incarnation,
            revision = opened.state_machine.default_store().revision().get(),
            applied_index = opened.state_machine.applied().0,
            last_index = opened.recovered.last_index,
            took_ms = began.elapsed().as_millis() as u64,
            "opened the data directory"
        );

        let segment_bytes = config_of_journal.segment_bytes;
        let schedule = opened.schedule(segment_bytes.into());
        let settings = settings(&config, &identity, budget);
        let boot = if is_forced { opened.boot_alone(settings) } else { opened.boot(settings) };
        let sizes = Sizes {
            segment_bytes,
            checkpoint_growth: u64::from(segment_bytes / 2),
            reclaim_bytes: segment_bytes.into(),
            purge_changes: PURGE_CHANGES,
        };
        let local_member = Member::new(boot, sizes, schedule)?;
        let Opened { journal, state_machine, .. } = opened;
        let times = DiskTimes { log: log_times, checkpoints: checkpoint_times };
        let local_alarm = Alarm { member: identity.member, kind: AlarmKind::NoSpace };
        let alarms = state_machine.default_store().alarms();
        let (reserve, reserved) = watch::channel(None);
        let (disk_size, measured) = watch::channel(None);
        let room = ReserveOptions {
            checkpoint_bytes: longest_checkpoint(&disk)? + sizes.checkpoint_growth,
            // Only an alarm that the member raised itself says anything about its disk.
            is_low_on_space: alarms.get(&local_alarm) == Some(&AlarmBy::Member),
            reserve_state: reserve,
            disk_size,
        };
        let limits = StateLimits {
            quota_bytes: config.quota_bytes,
            history_bytes: config.history_memory_bytes,
            compaction: config.auto_compaction,
        };
        let shortages = Shortages::new(measured, budget);
        let space = Space::new(disk.clone(), limits, config_of_journal, reserved, shortages);
        let identities = Identities::load(&config)?;
        let (space, inbox) = (Arc::new(space), Arc::new(Inbox::new(budget.queue_bytes())));
        let process = Arc::new(Process::new(config, identity, times, audit_log));
        let network = &process.metrics().network;
        network.limit_buffers(budget.queue_bytes() as u64, budget.unread_bytes());
        network.limit_connections(budget.connections());
        // The queue is created ahead of its thread, because `State` needs the sending end.
        let (queue, requests) = LogQueue::new();
        let state = Arc::new(State::new(
            state_machine,
            identities,
            quorate_net::Ledger::new(budget.tenant_buffer_bytes()),
            queue.clone(),
            segments.clone(),
        ));
        let cluster = Arc::new(Cluster {
            process: process.clone(),
            inbox: inbox.clone(),
            member: SharedMember::new(local_member),
            leadership: Leadership::default(),
        });
        let links = Arc::default();
        let base = Arc::new(Base { process, state, cluster, inbox, space, links, tls });
        let node = Node::new(base.clone(), backlog, handshake);
        let reports = base.inbox.clone();
        let log = LogThread::start((queue, requests), journal, segments, room, move |done| {
            reports.lock().arrived.persisted.push(done);
            reports.wake();
        });
        // A single voter has elected itself already; its first effects are waiting.
        base.inbox.wake();
        let settings = quorate_driver::Settings {
            directory,
            segment_bytes,
            tick_ms: settings.tick_ms,
            election_ms: settings.tick_ms * settings.election_ticks as u64,
            chunks: CHUNKS,
        };
        let upkeep = Upkeep::new(base.process.member_id(), limits, base.process.now().monotonic);
        let event_loop = EventLoop {
            log,
            jobs: Jobs::new(node.reader().clone(), disk, checkpoint_disk),
            sockets: Sockets::new(node.peers().clone()),
            turns: Default::default(),
            base,
            reader: node.reader().clone(),
            proposer: node.proposer().clone(),
            peers: node.peers().clone(),
            backups: node.backups().clone(),
        };
        let (stop, stopping) = oneshot::channel();
        let driver = tokio::spawn(event_loop.run(Driver::new(settings, upkeep), stopping));
        tokio::spawn(node.activity().clone().record(node.closed()));
        Ok(Self {
            backup: BackupThread::start(node.backups()),
            node,
            stop,
            driver,
            startup,
            is_forced,
            _lock: lock,
        })
    }

    /// Publishes this member's name and addresses once there is a leader.
    ///
    /// # Errors
    /// The cluster refuses this member, or the member has stopped.
    pub async fn publish(&self) -> Result<(), OpenError> {
        let node = &self.node;
        let config = node.config();
        let refused = |refusal| {
            node.peers().admission.is_expelled.store(true, Relaxed);
            OpenError::Refused(refusal, WipeAdvice::new(&config.data_dir))
        };
        let (state, mut startup) = (&node.state(), self.startup.clone());
        let mut last_error = None;
        while !startup.is_done() {
            let is_quarantined = state.quarantine().is_some();
            let command =
                state.view(|state_machine| startup.command(state_machine, is_quarantined));
            let Some(body) = command.await else {
                tokio::time::sleep(config.heartbeat_interval).await;
                continue;
            };
            match node.proposer().propose(&Requester::Member, body).await {
                Ok(outcome) => {
                    outcome.result.map_err(refused)?;
                    startup.applied(state.segments.disk())?;
                }
                Err(Unavailable::Stopped) => return Err(Unavailable::Stopped.into()),
                // Expected until a quorum is up, so keep retrying, and log only when the error
                // changes.
                Err(error) => {
                    if last_error.replace(error.to_string()) != Some(error.to_string()) {
                        tracing::warn!(%error, "could not publish this member's name and client \
                        URLs yet; retrying");
                    }
                    tokio::time::sleep(config.heartbeat_interval).await;
                }
            }
        }
        if self.is_forced {
            tracing::warn!(
                cluster_id = format!("{:x}", node.cluster_id()),
                "permanently removed all other members; if you started this server with \
                 --force-new-cluster, remove the flag now"
            );
            if node.has_tenants().await {
                tracing::warn!(
                    "this member may have missed a tenant move or deletion: check `quoratectl \
                     tenant list` and delete any tenants that another cluster now serves"
                );
            }
        }
        tracing::info!(name = config.name, "published local member to cluster through raft");
        Ok(())
    }

    /// Stops the member: waiting requests get an error, and written entries are synced.
    pub async fn stop(self) {
        // The driver has ended already if the member halted by itself.
        let _ = self.stop.send(());
        if let Err(error) = self.driver.await {
            tracing::error!(%error, "the driver task failed");
        }
        // After the driver, so that the final upload includes every applied entry.
        if let Some(backup) = self.backup {
            backup.stop().await;
        }
        let (state, admission) = (self.node.state(), &self.node.peers().admission);
        let disk = state.segments.disk();
        let is_final = state.view(|state_machine| {
            admission.handshake().is_refused_for_good(state_machine.membership())
        });
        // Persist the rejection: at the next start, the members that know about it may be down.
        if self.node.members().is_expelled()
            && is_final.await
            && let Err(error) = mark_outdated(disk)
        {
            tracing::error!(
                %error,
                "could not mark the data directory as outdated; do not start a member from it \
                 again"
            );
        }
        disk.note_if_moved();
    }
}

/// Honours `--unsafe-no-fsync`, or syncs what an earlier process has written with it.
fn choose_syncs(config: &Config, disk: &FsDisk, is_alone: bool) -> Result<(), LogError> {
    if config.unsafe_no_fsync && is_alone {
        tracing::warn!(
            "--unsafe-no-fsync is set, so writes are not synced: a power failure or kernel crash \
             can destroy all data"
        );
        return Ok(disk.skip_syncs()?);
    }
    if config.unsafe_no_fsync {
        tracing::warn!("--unsafe-no-fsync is ignored because the cluster has other members");
    }
    Ok(disk.resume_syncs()?)
}

fn settings(config: &Config, identity: &Identity, budget: MemoryBudget) -> Settings {
    let tick = config.heartbeat_interval.as_millis().max(1);
    // Round up, so that the effective timeout is never shorter than the configured one.
    let ticks = config.election_timeout.as_millis().div_ceil(tick);
    Settings {
        member: identity.member,
        incarnation: identity.incarnation,
        strict_reconfig: config.strict_reconfig_check,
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
