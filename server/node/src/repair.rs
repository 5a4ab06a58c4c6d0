//! Repairs corrupt values with copies from other members.
//!
//! Every read verifies the value's checksum. If that fails, this member asks each connected member
//! for the value by key and revision, verifies the response with the same checksum, and appends it
//! to the log. The corrupt bytes are never read again.
//!
//! VALUE-1: a replacement is byte for byte the value that was written (P6).
//! VALUE-2: a read repairs each value at most once. It fails if the replacement is corrupt, too.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use quorate_log::segment_name;
use quorate_member::{LiveValue, StateMachine};
use quorate_store::codec::Write as _;
use quorate_store::{CorruptValue, Value};

use crate::base::Base;
use crate::links::RequestKind;
use crate::unlocked::{Unlocked, spawn_blocking};

/// Repairs one value at a time.
pub(crate) struct Repairer {
    base: Arc<Base>,
    /// Held while a corrupt value is fetched from other members.
    repairing: tokio::sync::Mutex<()>,
}

impl Repairer {
    pub(crate) fn new(base: &Arc<Base>) -> Arc<Self> {
        Arc::new(Self { base: base.clone(), repairing: Default::default() })
    }

    /// Replaces a corrupt value with another member's copy. Returns whether to read it again.
    pub(crate) async fn repair_value(self: &Arc<Self>, corrupt: &CorruptValue) -> bool {
        // Another task may have repaired it in the meantime.
        let _turn = self.repairing.lock().await;
        let is_referenced = |state_machine: &StateMachine| {
            let version = state_machine.store().version_written_at(&corrupt.key, corrupt.revision);
            version.is_some_and(|version| version.location() == Some(corrupt.at))
        };
        if !self.base.state.view(is_referenced).await {
            // The value was relocated or purged, so a retry will not read the corrupt bytes.
            return true;
        }
        let CorruptValue { key, revision, at } = corrupt;
        let file = segment_name(at.segment);
        let offset = at.offset;
        let key = key.escape_ascii().to_string();
        let revision = revision.get();
        let Some(data) = self.fetch_intact(corrupt).await else {
            self.base.unrepaired.add(corrupt);
            let hint = "if an earlier line says `cannot read a value`, remove that cause, and read \
                        the key again. Otherwise, restore the key from a backup, or write it again";
            tracing::error!(
                key,
                revision,
                file,
                offset,
                hint,
                "a value is corrupt, and no other member has an intact copy"
            );
            return false;
        };
        let repairer = self.clone();
        let corrupt = corrupt.clone();
        // Storing the copy blocks until the log is synced.
        let put = spawn_blocking(move |thread| repairer.store_copy(thread, &corrupt, data)).await;
        let is_repaired = put.is_ok_and(|put| put.is_some());
        if is_repaired {
            self.base.process.metrics().values_repaired.increment();
            *self.base.last_repair.lock() = Some(Instant::now());
            tracing::warn!(
                key,
                revision,
                file,
                offset,
                "replaced a corrupt value with another member's copy"
            );
        }
        is_repaired
    }

    /// Fetches an intact copy of the value from another member (VALUE-1).
    async fn fetch_intact(&self, corrupt: &CorruptValue) -> Option<Bytes> {
        let mut request = Vec::new();
        request.u64(corrupt.revision.get());
        request.bytes(&corrupt.key);
        for link in self.base.links.states().iter().filter(|link| link.is_up) {
            let deadline = Instant::now() + self.base.process.config().election_timeout;
            // An empty response means that the member has no such value.
            let data =
                self.base.links.request(link.member, RequestKind::Value, &request, deadline).await;
            if let Some(data) = data.filter(|data| Value::verifies(&corrupt.at, data)) {
                return Some(data);
            }
        }
        None
    }

    fn store_copy(&self, thread: &mut Unlocked, corrupt: &CorruptValue, data: Bytes) -> Option<()> {
        let CorruptValue { key, revision, at } = corrupt.clone();
        assert!(Value::verifies(&at, &data), "VALUE-1");
        let live = LiveValue { key, revision, at };
        self.base.state.relocate(thread, live, data)
    }
}
