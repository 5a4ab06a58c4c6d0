//! A page of the writes that a recovery needs, for a client that runs the recovery itself.

use bytes::Bytes;
use quorate_proto::inspect::{Gap, RawPosition, RawWrite, RecoverResponse};

use crate::scan::{Batch, MIN_KEY_BYTES};

#[derive(Debug, Default)]
pub(super) struct RawPage {
    writes: Vec<RawWrite>,
    gaps: Vec<Gap>,
    /// The size of `writes`.
    pub(super) bytes: usize,
    /// Where the page ends so far.
    pub(super) next: RawPosition,
}

impl RawPage {
    /// A page that continues at `next`.
    pub(super) fn new(next: RawPosition) -> Self {
        Self { next, ..Self::default() }
    }

    pub(super) fn add(&mut self, batch: Batch) {
        self.gaps.extend(batch.gap);
        if let Some(position) = batch.next {
            self.next.revision = position.revision.to_wire();
            self.next.sub = position.sub;
        }
        if let Some(key) = batch.last_key {
            self.next.key = Bytes::copy_from_slice(&key);
        }
        for write in batch.writes {
            let values = write.before.iter().chain(&write.after);
            self.bytes += MIN_KEY_BYTES + write.key.len() + values.map(Bytes::len).sum::<usize>();
            self.writes.push(write.into());
        }
    }

    pub(super) fn finish(self, more: bool) -> RecoverResponse {
        let Self { writes, gaps, next, bytes: _ } = self;
        RecoverResponse { writes, gaps, next: Some(next), more, ..RecoverResponse::default() }
    }
}
