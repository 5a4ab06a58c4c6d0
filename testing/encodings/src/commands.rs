//! Seeded random commands of every kind.
//!
//! The ledger depends on these sequences, so they must never change for an existing format. Add a
//! new kind of command only for its format and later ones, as the hashed login shows.
//!
//! They draw from few keys, names and numbers. So most commands meet the effects of earlier ones,
//! and a shortcut of the encoder for equal or empty fields meets its case.

mod cluster;
mod keys;
mod users;

use std::borrow::Cow;

use bytes::Bytes;
use quorate_store::command::{Operation, Proposal, RequestId, RequestLimits};
use quorate_store::{
    BytesError, ClusterTime, ReplicatedState, Requester, TimelineId, UnixMs, ValueAt, Values,
};

/// How many commands are mostly a mirror's, in a sequence that begins as one.
const MIRROR_COMMANDS: u64 = 40;

/// An endless sequence of valid commands.
pub struct Commands {
    /// The state of SplitMix64. A library's sequence could change with its version.
    random: u64,
    format: u8,
    begins_as_mirror: bool,
    count: u64,
    time: ClusterTime,
    /// These two are of the state to which the next command applies.
    revision: u64,
    timeline: TimelineId,
}

/// Encoded commands, each in a segment of its own.
#[derive(Default)]
pub struct SeededLog(Vec<Bytes>);

impl SeededLog {
    /// Returns the number of the command's segment, in which it has the offset 0.
    pub fn append(&mut self, command: Bytes) -> u32 {
        self.0.push(command);
        u32::try_from(self.0.len()).expect("a short log")
    }
}

impl Values for SeededLog {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let segment = &self.0[at.segment as usize - 1];
        Ok(segment[at.offset as usize..][..at.len as usize].into())
    }
}

impl Commands {
    /// Returns a sequence for a cluster with this data format.
    pub fn new(seed: u64, format: u8) -> Self {
        Self {
            random: seed,
            format,
            begins_as_mirror: seed.is_multiple_of(4),
            count: 0,
            time: ClusterTime(0),
            revision: 1,
            timeline: TimelineId::default(),
        }
    }

    /// Returns the next command for `state`, as a leader logs it.
    pub fn entry(&mut self, state: &ReplicatedState) -> Bytes {
        self.count += 1;
        self.time.0 += self.below(400);
        let id = RequestId { member: 1, incarnation: 2, counter: self.count };
        // The wall clock also goes back.
        let wall = UnixMs(1_800_000_000_000 + self.time.0 - self.below(1000));
        let requester = self.requester(state);
        let operation = self.operation(state);
        let proposal = Proposal::requested_by(&requester, id, wall, &operation);
        proposal.in_format(self.format).stamp(self.time)
    }

    /// Returns the next operation for `state`.
    pub fn operation(&mut self, state: &ReplicatedState) -> Operation {
        self.revision = state.store().revision().get();
        if let Some(timeline) = &state.ancestry().timeline {
            self.timeline = timeline.id;
        }
        loop {
            let operation = self.unchecked_operation(state);
            if operation.check(RequestLimits { max_txn_ops: 128 }).is_ok() {
                return operation;
            }
        }
    }

    fn unchecked_operation(&mut self, state: &ReplicatedState) -> Operation {
        if self.begins_as_mirror && self.count <= MIRROR_COMMANDS {
            return Operation::Mirror(self.mirror_change());
        }
        match self.below(100) {
            0..12 => Operation::Put(self.put()),
            12..15 => Operation::DeleteRange(self.delete()),
            15..30 => Operation::Txn(Box::new(self.marked_txn())),
            30 => Operation::Compact { revision: self.recent_revision() - 8 },
            31..40 => self.lease_operation(),
            40..65 => Operation::Tree(self.v2_write()),
            65..68 => Operation::Expire,
            68 => Operation::Tick,
            69..75 => self.member_operation(),
            75..78 => self.alarm(),
            78 => Operation::Mirror(self.mirror_change()),
            _ => Operation::Auth(self.auth_change(state.store().auth().revision())),
        }
    }

    fn requester(&mut self, state: &ReplicatedState) -> Requester {
        match self.below(8) {
            0 => Requester::Anonymous,
            1 | 2 => Requester::Guest,
            3 | 4 => {
                let name = self.user().into();
                let revision = state.store().auth().revision().saturating_sub(self.below(2));
                Requester::User { name, revision }
            }
            _ => Requester::Member,
        }
    }

    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }

    fn list<T>(&mut self, max_len: u64, mut item: impl FnMut(&mut Self) -> T) -> Vec<T> {
        (0..self.below(max_len + 1)).map(|_| item(self)).collect()
    }

    /// One of the latest revisions, or the next one.
    fn recent_revision(&mut self) -> i64 {
        self.revision.cast_signed() + 1 - self.below(5).cast_signed()
    }
}
