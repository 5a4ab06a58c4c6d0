//! Starts a member from its data directory.

mod error;
mod member_dir;
mod replayed;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use quorate_audit::AuditLog;
use quorate_member::Advice;
use quorate_member::handshake::{Announcement, mark_outdated};
use quorate_member::startup::prepare_member;
use quorate_net::tls::Tls;
use quorate_store::Requester;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::backup::thread::BackupThread;
use crate::config::Config;
use crate::data_dir::advise;
use crate::disk::DirLock;
use crate::error::Unavailable;
use crate::node::Node;
pub use error::OpenError;
pub use member_dir::{MemberDir, SEGMENTS_NEEDED, journal_config};
pub use quorate_member::startup::Plan;
use replayed::ReplayedMember;

/// A running member with its tasks.
pub struct Running {
    /// The handle for requests.
    pub node: Node,
    stop: oneshot::Sender<()>,
    driver: JoinHandle<()>,
    backup: Option<BackupThread>,
    announcement: Announcement,
    /// Held as long as the member runs.
    _lock: DirLock,
}

impl Running {
    /// Replays the log, and runs the member until [`Self::stop`]. This is the last step of
    /// [`quorate_member::startup::Startup`].
    ///
    /// Must be called within a Tokio runtime, which then drives the member.
    ///
    /// # Errors
    /// [`OpenError`]; its message tells the operator what to do.
    /// # Panics
    /// If the directory has no member: see [`MemberDir::create_member`].
    pub async fn start(config: Config, dir: MemberDir, tls: Arc<Tls>) -> Result<Self, OpenError> {
        let began = Instant::now();
        let MemberDir { disk, lock, journal, identity, others, .. } = dir;
        let identity = identity.expect("the caller has created a member");
        let audit_log = open_audit_log(&config)?;
        prepare_member(&disk, config.force_new_cluster)?;
        let mut replayed = ReplayedMember::read(config, identity, disk, journal).await?;
        replayed.choose_syncs()?;
        let (handshake, announcement) = replayed.introduce(others);
        replayed.log_opened(began);
        let (member, driver) = replayed.boot()?;
        let (node, event_loop) = replayed.assemble(member, handshake, tls, audit_log)?;
        let (stop, stopping) = oneshot::channel();
        let driver = tokio::spawn(event_loop.run(driver, stopping));
        quorate_net::task::spawn(node.activity().clone().record(node.closed()));
        Ok(Self {
            backup: BackupThread::start(node.backups()),
            node,
            stop,
            driver,
            announcement,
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
        let admission = &node.peers().admission;
        let refused = |refusal| {
            admission.is_expelled.store(true, Relaxed);
            OpenError::Refused(refusal, advise(Advice::Rejoin, &config.data_dir))
        };
        let state = node.state();
        let mut announcement = self.announcement.clone();
        let mut last_error = None;
        while !announcement.is_done() {
            let is_quarantined = state.quarantine().is_some();
            let command =
                state.view(|state_machine| announcement.command(state_machine, is_quarantined));
            let Some(operation) = command.await else {
                tokio::time::sleep(config.heartbeat_interval).await;
                continue;
            };
            match node.proposer().propose(&Requester::Member, operation).await {
                Ok(outcome) => match outcome.result {
                    Ok(_) => announcement.applied(&admission.handshake()),
                    Err(refusal) if announcement.refused() => return Err(refused(refusal)),
                    Err(error) => tracing::warn!(
                        %error,
                        "could not record this member's new peer URL, so `member list` shows the \
                         old one; correct it with `quoratectl member update`"
                    ),
                },
                Err(Unavailable::Stopped) => return Err(Unavailable::Stopped.into()),
                // Expected until a quorum is up, so keep retrying, and log only when the error
                // changes.
                Err(error) => {
                    if last_error.replace(error.to_string()) != Some(error.to_string()) {
                        tracing::warn!(%error, "could not publish this member's name and client \
                        URLs yet; retrying");
                    }
                    tokio::time::sleep(config.heartbeat_interval).await;
                    state
                        .view(|machine| announcement.timed_out(machine, &admission.handshake()))
                        .await;
                }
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
        let state = self.node.state();
        let admission = &self.node.peers().admission;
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

fn open_audit_log(config: &Config) -> Result<Option<Arc<AuditLog>>, OpenError> {
    let Some(audit) = &config.audit else {
        return Ok(None);
    };
    match AuditLog::open(audit, &config.data_dir) {
        Ok(log) => Ok(Some(Arc::new(log))),
        Err(error) => Err(OpenError::AuditLog { path: audit.path.display().to_string(), error }),
    }
}
