//! Lists and verifies the backups for clients, which need neither the credentials of the repository
//! nor its key.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_api::grpc::status;
use quorate_backup::{BackupError, Download, Point};
use quorate_backup_io::{Location, ReserveMemory};
use quorate_node::{MemoryBudget, Node};
use quorate_proto::inspect::{
    BackupCopy, BackupPeriod, BackupPeriodsResponse, BackupProgress, BackupsRequest,
    BackupsResponse,
};
use quorate_store::{Ancestry, Store};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::backup_search::object_memory;
use crate::handlers::InspectApi;

/// A trial restore needs as much memory as the member's own state, so requests take turns.
static TURN: Semaphore = Semaphore::const_new(1);
/// How far the request that has the turn is, if it verifies the backup.
static PROGRESS: Mutex<Option<Download>> = Mutex::new(None);

/// The buffers of a trial restore for a frame and for a batch of its log, in bytes.
const TRIAL_BUFFER_BYTES: u64 = 2 << 20;

/// Shorter than the console's own timeout, after which it would blame this member.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

impl InspectApi<'_> {
    /// Answers `BackupPeriods`.
    pub(crate) async fn backup_periods(&self) -> Result<BackupPeriodsResponse, Status> {
        let listing = self.backups(BackupsRequest::default());
        let Ok(listing) = tokio::time::timeout(LISTING_TIMEOUT, listing).await else {
            return Err(Status::failed_precondition(format!(
                "the backup location was not listed within {} s: `quoratectl backup list` waits \
                 longer",
                LISTING_TIMEOUT.as_secs()
            )));
        };
        let listing = listing?;
        Ok(BackupPeriodsResponse {
            header: listing.header,
            periods: listing.periods,
            copies: listing.copies,
        })
    }

    /// Answers `Backups`.
    pub(crate) async fn backups(&self, request: BackupsRequest) -> Result<BackupsResponse, Status> {
        let Some(config) = self.api.node.config().backup.clone() else {
            let reason =
                "continuous backup is off on this member: start all members with --backup-to";
            return Err(Status::failed_precondition(reason));
        };
        if request.progress {
            let progress = progress().map(|download| BackupProgress {
                action: download.action().to_owned(),
                bytes: download.bytes,
                total_bytes: download.total_bytes,
            });
            let header = self.api.latest_header();
            return Ok(BackupsResponse { header, progress, ..BackupsResponse::default() });
        }
        // That would also accept future gaps.
        let last_index = self.api.node.cluster().status().committed;
        if request.acknowledge.is_some_and(|gap| gap.first_index > last_index + 1) {
            return Err(Status::failed_precondition(
                "the gap is beyond the end of this member's log",
            ));
        }
        let turn = TURN.acquire().await;
        if request.verify {
            self.memory.reserve(TRIAL_BUFFER_BYTES).await.map_err(status::no_memory)?;
        }
        let node = self.api.node.clone();
        let ancestry = node.backups().ancestry().await;
        let state_bytes = if request.verify { self.api.view(Store::memory_bytes).await } else { 0 };
        // The memory limit has room for a second state, but one user's share does not.
        let trial_state = self.memory.client().reserve_beyond_share(state_bytes).await;
        let trial_state = trial_state.map_err(status::no_memory)?;
        let reservations = self.memory.keep();
        let mut reserve = object_memory(self.memory);
        if request.verify && node.metrics().network.has_guard() {
            reserve = within_limit(reserve, MemoryBudget::of(node.config()));
        }
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // Not a thread of the runtime, which would delay a shutdown.
        std::thread::spawn(move || {
            // The client may have disconnected.
            let _ = sender.send(read(&node, &config.location, &ancestry, request, reserve));
            // The thread holds these, because it keeps running if the call is canceled.
            drop((turn, reservations, trial_state));
        });
        let response = receiver.await;
        let response = response.map_err(|_| Status::internal("the backup thread panicked"))?;
        let failed = |error: BackupError| Status::failed_precondition(error.to_string());
        Ok(BackupsResponse { header: self.api.latest_header(), ..response.map_err(failed)? })
    }
}

/// A trial restore passes through earlier states, which may be larger than the one that it has
/// reserved. This ends it before the guard closes the connections of other clients.
fn within_limit(reserve: ReserveMemory, budget: MemoryBudget) -> ReserveMemory {
    Arc::new(move |bytes| {
        if quorate_os::anonymous_bytes() > Some(budget.planned_bytes()) {
            return None;
        }
        reserve(bytes)
    })
}

fn read(
    node: &Node,
    location: &Location,
    ancestry: &Ancestry,
    request: BackupsRequest,
    reserve: ReserveMemory,
) -> Result<BackupsResponse, BackupError> {
    if let Some(gap) = request.acknowledge {
        node.backups().acknowledge_gap(location, ancestry, gap)?;
    }
    let (catalog, restored_revision, problems) = if request.verify {
        let verified =
            node.backups().verify_backup(location, ancestry, reserve.clone(), |download| {
                *progress() = Some(download);
                Ok(())
            });
        *progress() = None;
        let verified = verified?;
        (verified.catalog, verified.revision, verified.problems)
    } else {
        (location.open_reserving(reserve.clone())?.of_cluster(ancestry)?.catalog()?, 0, Vec::new())
    };
    let copies = catalog.copies.iter().map(|copy| BackupCopy {
        revision: copy.point.revision,
        taken_at: copy.point.time.0,
        bytes: copy.bytes,
    });
    let period = |(first, last): (Point, Point)| BackupPeriod {
        first_revision: first.revision,
        first_at: first.time.0,
        last_revision: last.revision,
        last_at: last.time.0,
        history_revision: 0,
    };
    let mut periods: Vec<_> = catalog.periods().into_iter().map(period).collect();
    if let Some(timeline) = &ancestry.timeline
        && request.with_history
    {
        let repository = location.open_reserving(reserve)?.timeline(timeline.id);
        for (period, read) in periods.iter_mut().zip(repository.periods(&catalog)) {
            period.history_revision = read.history.ok().and_then(Iterator::min).unwrap_or(0);
        }
    }
    Ok(BackupsResponse {
        header: None,
        copies: copies.collect(),
        periods,
        restored_revision,
        problems,
        progress: None,
    })
}

fn progress() -> MutexGuard<'static, Option<Download>> {
    PROGRESS.lock().unwrap_or_else(PoisonError::into_inner)
}
