//! Finds out with two listings whether the leader must check the repository.
//!
//! A check costs six listings or more, and an object store charges for each. Its urgent purpose is
//! to notice a clone that writes to the same folder, because the log cannot be restored until one
//! side has branched. Such a clone adds chunks to the log, and every new timeline adds a folder. So
//! between two checks, the leader only counts both.
//!
//! BACKUP-21: while only its cluster writes to an object store, and no job ends, a leader sends two
//!     listings per quick check, and all members check at the longest interval. A foreign chunk
//!     after the newest full copy, a missing one, or a new folder causes a check at once.

use std::time::Duration;

use quorate_store::TimelineId;

use crate::catalog::LogChunk;
use crate::error::BackupError;
use crate::object::{AsyncStore, LOG, Request};
use crate::prefix::{execute_in, timeline_of};

/// What the listings show if nobody else has changed the location since the last check.
pub(crate) struct QuickCheck {
    pub(crate) due: Duration,
    /// The number of folders with the name of a timeline.
    pub(crate) folders: usize,
    /// The log index from which the last check has listed the log.
    pub(crate) from_index: u64,
    /// The number of chunks that it has found there, plus those that were uploaded since.
    pub(crate) chunks: usize,
}

impl QuickCheck {
    /// Whether the location, with the log of the timeline `id`, is as expected.
    pub(crate) async fn passes(
        &self,
        store: &mut impl AsyncStore,
        id: TimelineId,
    ) -> Result<bool, BackupError> {
        let log = execute_in(store, id, Request::list(LOG, self.from_index)).await?;
        if LogChunk::listed(log).len() != self.chunks {
            return Ok(false);
        }
        let names = store.execute(Request::ListFolders(String::new())).await?.names();
        Ok(names.iter().filter_map(|name| timeline_of(name)).count() == self.folders)
    }
}
