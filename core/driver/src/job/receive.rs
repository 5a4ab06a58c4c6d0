//! Receives a peer's state: appends its values to the log, and builds its index beside the old one.
//!
//! FORK-3: a member keeps a copy of its files before it installs a state that nothing shows to have
//!     its writes. It does not stop: usually it has only been down for a long time.

use std::collections::VecDeque;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use bytes::Bytes;
use quorate_log::{EntryAt, LogError};
use quorate_member::transfer::Receiving;
use quorate_member::{LogRequest, Quarantine, StateMachine};
use quorate_planted::planted;
use quorate_store::{Ancestry, Comparison, MemberInfo};

use crate::worker::{TransferError, Worker};

/// The state, unless this member does not need it.
type ReceivedState = Option<Box<StateMachine>>;
/// The log's response with the locations of a frame's values.
type Locations = Receiver<Result<Vec<EntryAt>, LogError>>;

/// The copy of this member's files that FORK-3 may require. It is made as early as possible,
/// because it also pins the values that were received before.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum FileCopy {
    /// The ancestry of the state has not arrived yet.
    Undecided,
    /// It is made once the log has written all frames so far.
    Due,
    /// It was made, or is not needed.
    Settled,
}

#[derive(Debug)]
pub(crate) struct ReceiveJob {
    /// `None` before the head of the stream.
    receiving: Option<Receiving>,
    /// Frames whose values, if they have any, are on their way to the log.
    unsynced: VecDeque<(Bytes, Option<Locations>)>,
    unsynced_bytes: usize,
    max_unsynced_bytes: usize,
    has_last_frame: bool,
    copy: FileCopy,
    /// Bytes received so far.
    pub(crate) bytes: u64,
}

impl ReceiveJob {
    pub(crate) fn new(max_unsynced_bytes: usize) -> Self {
        Self {
            receiving: None,
            unsynced: VecDeque::new(),
            unsynced_bytes: 0,
            max_unsynced_bytes,
            has_last_frame: false,
            copy: FileCopy::Undecided,
            bytes: 0,
        }
    }

    pub(crate) fn step(
        &mut self,
        worker: &mut impl Worker,
        is_cancelled: bool,
    ) -> ControlFlow<Result<ReceivedState, TransferError>, bool> {
        let result = if is_cancelled {
            Err(TransferError::Cancelled)
        } else if self.has_last_frame
            || self.copy == FileCopy::Due
            || self.unsynced_bytes > self.max_unsynced_bytes
        {
            self.load_frame(worker)
        } else {
            self.read_frame(worker)
        };
        if planted!(InstallsIncomplete) && result.is_err() && self.receiving.is_some() {
            return Break(self.finish());
        }
        match result {
            Ok(flow) => flow.map_break(Ok),
            Err(error) => Break(Err(error)),
        }
    }

    /// Takes a frame from the connection, and passes its values to the log.
    fn read_frame(
        &mut self,
        worker: &mut impl Worker,
    ) -> Result<ControlFlow<ReceivedState, bool>, TransferError> {
        let Some(frame) = worker.receive()? else {
            return Ok(Continue(false));
        };
        if self.receiving.is_none() {
            let receiving = Receiving::begin(frame)?;
            let (index, term) = receiving.applied();
            if !worker.member(|member, _| member.wants_state(index, term)) {
                return Ok(Break(None));
            }
            if worker.member(|member, _| member.consensus().must_keep_files()) {
                worker.keep_files()?;
                worker.member(|member, _| member.note_files_kept());
            }
            worker.report_receiving(index);
            self.receiving = Some(receiving);
            return Ok(Continue(true));
        }
        let (values, is_last) = Receiving::values(&frame)?;
        let locations = (!values.is_empty()).then(|| {
            let (response, locations) = channel();
            let values = values.into_iter().map(|value| value.data).collect();
            worker.log(LogRequest::Receive(values, response));
            locations
        });
        self.bytes += frame.len() as u64;
        self.unsynced_bytes += frame.len();
        self.has_last_frame = is_last;
        self.unsynced.push_back((frame, locations));
        Ok(Continue(true))
    }

    /// Adds the oldest frame to the state, once its values are durable.
    fn load_frame(
        &mut self,
        worker: &mut impl Worker,
    ) -> Result<ControlFlow<ReceivedState, bool>, TransferError> {
        let Some((_, locations)) = self.unsynced.front() else {
            if self.copy == FileCopy::Due {
                worker.keep_files()?;
                worker.member(|member, _| member.note_current_copy());
                self.copy = FileCopy::Settled;
                return Ok(Continue(true));
            }
            return self.finish().map(Break);
        };
        let locations = match locations.as_ref().map(|receiver| worker.response(receiver)) {
            None => Vec::new(),
            Some(Ok(locations)) => locations?,
            Some(Err(TryRecvError::Empty)) => return Ok(Continue(false)),
            Some(Err(TryRecvError::Disconnected)) => return Err(LogError::Poisoned.into()),
        };
        let (frame, _) = self.unsynced.pop_front().expect("it is the front");
        self.unsynced_bytes -= frame.len();
        let receiving = self.receiving.as_mut().expect("the head comes first");
        receiving.take(frame, &locations)?;
        // A state without a timeline has no row for its ancestry.
        let has_ancestry = receiving.ancestry().timeline.is_some() || receiving.is_complete();
        if self.copy == FileCopy::Undecided && has_ancestry {
            let is_due = may_lose_writes(worker, receiving.ancestry());
            self.copy = if is_due { FileCopy::Due } else { FileCopy::Settled };
        }
        Ok(Continue(true))
    }

    fn finish(&mut self) -> Result<ReceivedState, TransferError> {
        let receiving = self.receiving.take().expect("the head comes first");
        let state = receiving.finish().map_err(|halt| TransferError::Invalid(halt.to_string()))?;
        Ok(Some(Box::new(state)))
    }
}

/// Whether this member's files may be the last copy of a write, which a state with the ancestry
/// `received` would replace (FORK-3). If the pasts are known to diverge, the driver stops instead.
fn may_lose_writes(worker: &mut impl Worker, received: &Ancestry) -> bool {
    if planted!(ReplacesUnprovenPast) {
        return false;
    }
    let quarantine = worker.member(|member, _| member.consensus().quarantine());
    if matches!(quarantine, Some(Quarantine::Lost { .. })) {
        // The files were kept when the transfer began, unless the leader has this log (REPAIR-5).
        return false;
    }
    if worker.member(|member, _| member.has_current_copy()) {
        return false;
    }
    worker.read(|local| {
        has_own_writes(local) && local.ancestry().compare(received) == Comparison::Unknown
    })
}

/// Whether a state may have more than the imported data with which all members have begun.
fn has_own_writes(state: &StateMachine) -> bool {
    let has_started_member = state.membership().members().values().any(MemberInfo::has_started);
    !state.store().is_unused() && (state.ancestry().timeline.is_some() || has_started_member)
}
