//! Builds replies only for those who wait for them (APPLY-2).

use std::borrow::Cow;

use quorate_store::command::RequestId;
use quorate_store::{BytesError, CorruptValue, Reply, ValueAt, Values};

/// The requests whose replies keep their keys and values (APPLY-2).
#[derive(Clone, Copy, Debug)]
pub enum Recipients {
    /// All requests.
    All,
    /// This request, and the later ones of the same incarnation of its member. Nobody waits for
    /// earlier ones: they have timed out, or their process has ended.
    From(RequestId),
    /// None, as in a replay.
    Nobody,
}

impl Recipients {
    pub(crate) fn include(self, id: &RequestId) -> bool {
        match self {
            Self::All => true,
            Self::From(first) => {
                (id.member, id.incarnation) == (first.member, first.incarnation)
                    && id.counter >= first.counter
            }
            Self::Nobody => false,
        }
    }
}

/// Keeps only what the metrics count.
pub(crate) fn drop_rows(reply: &mut Reply) {
    match reply {
        Reply::Put { prev } => *prev = None,
        Reply::Deleted { prev, .. } => *prev = Vec::new(),
        Reply::Range(range) => range.kvs = Vec::new(),
        Reply::Txn(txn) => (txn.responses.iter_mut()).for_each(|(_, reply)| drop_rows(reply)),
        Reply::Compacted
        | Reply::LeaseGranted { .. }
        | Reply::LeaseRevoked
        | Reply::LeaseRenewed { .. }
        | Reply::LeasesRenewed(_)
        | Reply::Alarm(_)
        | Reply::Tree(_)
        | Reply::Auth(_)
        | Reply::Done => {}
    }
}

/// The values for one batch of commands.
pub(crate) struct BatchValues<'a> {
    pub(crate) values: &'a dyn Values,
    pub(crate) recipients: Recipients,
    /// If not, reading a value that is not in memory blocks.
    pub(crate) may_wait: bool,
}

impl Values for BatchValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.values.read(at)
    }

    fn prefetch(&self, at: &ValueAt) {
        if self.may_wait {
            self.values.prefetch(at);
        }
    }

    fn must_wait(&self, needed: &mut dyn Iterator<Item = ValueAt>) -> bool {
        self.may_wait && self.values.must_wait(needed)
    }

    fn reserve_reply(&self, id: &RequestId, bytes: u64) -> bool {
        self.recipients.include(id) && self.values.reserve_reply(id, bytes)
    }

    fn corrupt(&self, value: &CorruptValue) {
        self.values.corrupt(value);
    }
}
