//! The clients' requests and their results.
//!
//! REQUEST-1: a request is in the log at most once and unchanged; never if it was reported as not
//! executed.
//!
//! REQUEST-2: a response reflects everything that was acknowledged before its request was sent
//! (P2).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, Command, Requester};

use crate::node::{ReadKey, SimNode};

#[derive(Clone, Debug, Default)]
pub(crate) struct Requests {
    sent: BTreeMap<RequestId, SentRequest>,
    reads: BTreeMap<ReadKey, u64>,
    /// The highest index that a response has reflected so far.
    seen_to: u64,
    pub(crate) acknowledged: u64,
    pub(crate) not_done: u64,
    pub(crate) reads_completed: u64,
}

#[derive(Clone, Debug)]
struct SentRequest {
    /// The command with cluster time 0.
    entry: Bytes,
    at_ms: u64,
    floor: u64,
    response: Response,
    index: Option<u64>,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Response {
    Nothing,
    Done,
    NotDone,
    /// It may have been executed.
    Unknown,
}

impl Requests {
    /// Sends a command to a running member.
    pub(crate) fn send(
        &mut self,
        node: &mut SimNode,
        requester: &Requester,
        operation: &Operation,
        at_ms: u64,
    ) -> RequestId {
        let (id, wall) = (node.next_request(), node.now(at_ms).wall);
        let proposal = || Proposal::requested_by(requester, id, wall, operation);
        node.running_mut().propose(proposal());
        let request = SentRequest {
            entry: proposal().stamp(ClusterTime(0)),
            at_ms,
            floor: self.seen_to,
            response: Response::Nothing,
            index: None,
        };
        let before = self.sent.insert(id, request);
        // IDENTITY-2: the incarnation is a part of the id.
        assert!(before.is_none(), "ids are used once");
        id
    }

    /// Checks a command that was committed for the first time. Returns the time of the request.
    pub(crate) fn committed(&mut self, command: &Command, index: u64, now_ms: u64) -> u64 {
        let id = command.id;
        if id.counter == 0 {
            return now_ms;
        }
        let request = self.sent.get_mut(&id);
        let request = request.unwrap_or_else(|| panic!("REQUEST-1: nobody asked for {id:?}"));
        let before = request.index.replace(index);
        assert_eq!(before, None, "REQUEST-1: {id:?} is applied twice, again at {index}");
        // FORWARD-1.
        assert!(
            request.response != Response::NotDone,
            "REQUEST-1: {id:?} was reported as not done, and is entry {index}"
        );
        let (requester, operation) = (&command.requester, &command.operation);
        let entry = Proposal::requested_by(requester, id, command.wall, operation);
        let entry = entry.stamp(ClusterTime(0));
        assert_eq!(entry, request.entry, "REQUEST-1: {id:?} is not as it was asked");
        request.at_ms
    }

    /// Records that the member which received the request has applied it.
    pub(crate) fn applied(&mut self, id: RequestId, index: u64) {
        let Some(request) = self.sent.get_mut(&id) else {
            return;
        };
        if request.response == Response::Nothing {
            request.response = Response::Done;
            // CONSENSUS-1, REQUEST-2.
            assert!(
                index > request.floor,
                "P2, REQUEST-2: {id:?} is entry {index}, but {} was seen before it was asked",
                request.floor
            );
            self.acknowledged += 1;
            self.seen_to = self.seen_to.max(index);
        }
    }

    /// Records that a request to one incarnation of a member was not executed.
    pub(crate) fn not_done(&mut self, start: (u64, u64), counter: u64) {
        for (id, request) in self.sent.range_mut(ids(start, counter, counter)) {
            if request.response == Response::Nothing {
                request.response = Response::NotDone;
                self.not_done += 1;
                let index = request.index;
                assert_eq!(index, None, "REQUEST-1: {id:?} is reported as not done");
            }
        }
    }

    /// Gives up waiting for requests to one incarnation of a member.
    pub(crate) fn give_up(&mut self, start: (u64, u64)) {
        for (_, request) in self.sent.range_mut(ids(start, 0, u64::MAX)) {
            if request.response == Response::Nothing {
                request.response = Response::Unknown;
            }
        }
    }

    /// Gives up waiting for reads from one incarnation of a member. Returns their numbers.
    pub(crate) fn give_up_reads(&mut self, (member, incarnation): (u64, u64)) -> Vec<u64> {
        let all = (member, incarnation, 0)..=(member, incarnation, u64::MAX);
        let reads = self.reads.extract_if(all, |_, _| true);
        reads.map(|((.., number), _)| number).collect()
    }

    pub(crate) fn start_read(&mut self, key: ReadKey) {
        self.reads.insert(key, self.seen_to);
    }

    /// Checks a read that returned the state at `index`.
    pub(crate) fn read(&mut self, key: ReadKey, index: u64) {
        let floor = self.reads.remove(&key);
        let floor = floor.expect("a read is answered once");
        // CONSENSUS-3.
        assert!(
            index >= floor,
            "P2: a read on member {} returns {index}, but {floor} was seen before it was asked",
            key.0
        );
        self.reads_completed += 1;
        self.seen_to = self.seen_to.max(index);
    }

    pub(crate) fn is_reading(&self, key: &ReadKey) -> bool {
        self.reads.contains_key(key)
    }

    /// Whether a request has no response yet, not even an error.
    pub(crate) fn is_pending(&self, id: &RequestId) -> bool {
        self.sent[id].response == Response::Nothing
    }

    pub(crate) fn open_reads(&self) -> usize {
        self.reads.len()
    }

    /// The entry of an answered request, whether it succeeded or was refused.
    pub(crate) fn acknowledged_index(&self, id: &RequestId) -> Option<u64> {
        let request = self.sent.get(id)?;
        request.index.filter(|_| request.response == Response::Done)
    }
}

/// The ids of requests to one incarnation of a member.
fn ids((member, incarnation): (u64, u64), first: u64, last: u64) -> RangeInclusive<RequestId> {
    let id = |counter| RequestId { member, incarnation, counter };
    id(first)..=id(last)
}
