//! Encoding of commands: docs/formats/command.md.
//!
//! COMMAND-1: the time is at a fixed offset, so that the leader can stamp an encoded command in
//! place.
//! COMMAND-2: the bytes of a value are contiguous, after their length and CRC: the index refers to
//! them in the log.

use alloc::vec::Vec;
use bytes::{Buf, Bytes};

pub use crate::codec::DecodeError;
use crate::codec::{Read, Tagged as _, Wire, Write};
use crate::{ClusterTime, KeyEnd, KeyRange, MemberChange, Requester, UnixMs, auth, wire};

use super::check::MAX_DEPTH;
use super::{
    Blob, Command, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, RequestId,
    RequestLimits, Sort, SortTarget, Txn, UndoMark, UndoTarget,
};
use crate::format::{FIRST_FORMAT, FORMAT, LOGOUT_FORMAT, TOKEN_HASH_FORMAT, UNDO_ID_FORMAT};

/// The format of [`MemberChange::Branch`], and of operations that omit the compared key.
const BRANCH_FORMAT: u8 = 6;
/// The format of the membership changes of `--join`.
const JOIN_FORMAT: u8 = 4;
/// Offset of the request id, after the format, the kind and the required cluster version.
const ID_AT: usize = 1 + 1 + 2;
const TIME_AT: usize = ID_AT + 24;
/// Offset of the requester, after the cluster time and the wall clock.
const REQUESTER_AT: usize = TIME_AT + 16;
/// The unused capacity that the buffer of a command may keep, in bytes.
const MAX_SPARE_BYTES: usize = 16 << 10;

/// An encoded command without its cluster time.
#[derive(Debug)]
pub struct Proposal {
    bytes: Vec<u8>,
    leases: Vec<i64>,
}

impl Proposal {
    /// Encodes a command from [`Requester::Anonymous`].
    pub fn new(id: RequestId, wall: UnixMs, operation: &Operation) -> Self {
        Self::requested_by(&Requester::Anonymous, id, wall, operation)
    }

    /// Encodes a command.
    pub fn requested_by(
        requester: &Requester,
        id: RequestId,
        wall: UnixMs,
        operation: &Operation,
    ) -> Self {
        let mut out = Vec::with_capacity(96 + operation.size_hint());
        out.u8(operation.format());
        out.u8(operation.tag());
        // The required cluster version: always 0 so far.
        out.extend_from_slice(&0u16.to_le_bytes());
        id.encode(&mut out);
        assert_eq!(out.len(), TIME_AT, "COMMAND-1");
        // A placeholder for the cluster time, which only the leader knows: see `stamp`.
        out.u64(0);
        out.u64(wall.0);
        requester.encode(&mut out);
        operation.encode_fields(&mut out);
        if let Operation::Txn(txn) = operation
            && let Some(mark) = &txn.undo
        {
            mark.encode(&mut out);
        }
        // Raft's queues count only its length.
        if out.capacity() - out.len() > MAX_SPARE_BYTES {
            out.shrink_to_fit();
        }
        Self::with(out, operation)
    }

    fn with(bytes: Vec<u8>, operation: &Operation) -> Self {
        // The leader needs these ids for every command, and should not have to decode it again.
        let leases = match operation {
            Operation::LeaseRevoke { id } | Operation::LeaseRenew { id } => Vec::from([*id]),
            Operation::LeaseRenewBatch { ids } => ids.clone(),
            _ => Vec::new(),
        };
        assert!(bytes.len() >= TIME_AT + 8, "COMMAND-1: no cluster time");
        Self { bytes, leases }
    }

    /// Decodes a command from another member, with or without its cluster time.
    ///
    /// # Errors
    /// [`DecodeError`] if the command is invalid.
    pub fn received(bytes: &Bytes) -> Result<Self, DecodeError> {
        // Decode all of it: a command that cannot be decoded would stop every member once
        // committed.
        let command = Command::decode(bytes)?;
        let mut bytes = bytes.to_vec();
        // An earlier leader may have raised the format, and its log may be lost since. A consent
        // keeps its own: the operator of an older build has not agreed to this build's format.
        if command.operation != Operation::UpgradeFormat {
            bytes[0] = command.operation.format();
        }
        Ok(Self::with(bytes, &command.operation))
    }

    /// The encoded command, without its cluster time.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from(self.bytes)
    }

    /// The command's format version.
    pub fn format(&self) -> u8 {
        self.bytes[0]
    }

    /// Whether it is an [`Operation::UpgradeFormat`].
    pub fn is_upgrade(&self) -> bool {
        Command::kind_of(&self.bytes) == Some(UPGRADE_FORMAT)
    }

    /// Gives the command the rules of a cluster that has this format.
    #[must_use]
    pub fn in_format(mut self, cluster_format: u8) -> Self {
        if cluster_format > FIRST_FORMAT {
            self.bytes[0] = self.bytes[0].max(cluster_format);
        }
        self
    }

    /// The request's id.
    pub fn id(&self) -> RequestId {
        Command::id_of(&self.bytes).expect("COMMAND-1")
    }

    /// The membership change, if it is one.
    pub fn member_change(&self) -> Option<(u64, MemberChange)> {
        // Every command passes here, so look at the kind before decoding anything.
        if !Command::changes_members(&self.bytes) {
            return None;
        }
        let command = Command::decode(&Bytes::copy_from_slice(&self.bytes)).ok()?;
        match command.operation {
            Operation::Member { id, change } => Some((id, change)),
            _ => None,
        }
    }

    /// The leases that it revokes or renews.
    pub fn leases(&self) -> &[i64] {
        &self.leases
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Always false: a command has at least its header.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Sets the cluster time, which completes the entry.
    pub fn stamp(mut self, time: ClusterTime) -> Bytes {
        self.bytes[TIME_AT..TIME_AT + 8].copy_from_slice(&time.0.to_le_bytes());
        Bytes::from(self.bytes)
    }
}

impl Command {
    /// The format of an encoded command, without decoding the rest.
    pub fn format_of(entry: &[u8]) -> Option<u8> {
        entry.first().copied()
    }

    /// The cluster time of an encoded command, without decoding the rest.
    pub fn stamp_of(entry: &[u8]) -> Option<ClusterTime> {
        entry.get(TIME_AT..)?.try_get_u64_le().ok().map(ClusterTime)
    }

    /// The request id of an encoded command, without decoding the rest.
    pub fn id_of(entry: &[u8]) -> Option<RequestId> {
        let mut id = entry.get(ID_AT..TIME_AT)?;
        Some(RequestId {
            member: id.get_u64_le(),
            incarnation: id.get_u64_le(),
            counter: id.get_u64_le(),
        })
    }

    /// The kind of an encoded command, as a number of docs/formats/command.md.
    pub fn kind_of(entry: &[u8]) -> Option<u8> {
        entry.get(1).copied()
    }

    /// The first key that an encoded put, delete or txn names, without decoding the rest. It is
    /// only a hint, because the command is not validated.
    pub fn first_key_of(entry: &[u8]) -> Option<&[u8]> {
        let (_user, rest) = split_bytes(entry.get(REQUESTER_AT..)?)?;
        let mut body = rest.get(size_of::<u64>()..)?;
        let has_key = match Self::kind_of(entry)? {
            PUT | DELETE_RANGE => true,
            // The number of comparisons. Each begins with its key.
            TXN => body.try_get_u32_le().ok()? > 0,
            _ => false,
        };
        if has_key { Some(split_bytes(body)?.0) } else { None }
    }

    /// Whether an encoded command changes the members.
    pub fn changes_members(entry: &[u8]) -> bool {
        Self::kind_of(entry) == Some(MEMBER)
    }

    /// Decodes a command. Strings share the entry's bytes.
    ///
    /// # Errors
    /// [`DecodeError`]. After [`DecodeError::Newer`] this member must be upgraded.
    pub fn decode(entry: &Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(entry.clone());
        // Check the format first: a newer one may have changed everything after it.
        let format = read.u8()?;
        if format > FORMAT {
            return Err(DecodeError::Newer(format));
        }
        let kind = read.u8()?;
        let level = u16::from_le_bytes([read.u8()?, read.u8()?]);
        // A later version may use this field for commands that older members must not apply.
        if level > 0 {
            return Err(DecodeError::Newer(u8::try_from(level).unwrap_or(u8::MAX)));
        }
        let id = RequestId::decode(&mut read)?;
        let time = ClusterTime(read.u64()?);
        let wall = UnixMs(read.u64()?);
        let requester = Requester::decode(&mut read)?;
        let mut operation = Operation::decode_fields(kind, &mut read)?;
        if let Operation::Txn(txn) = &mut operation
            && !read.is_empty()
        {
            txn.undo = Some(UndoMark::decode(&mut read)?);
        }
        // Trailing bytes are refused: they could be a field whose meaning this version would
        // ignore.
        read.finish()?;
        // Members propose only valid commands, but these bytes may come from elsewhere.
        // The configured limit does not apply: members may differ in it, but must all apply the
        // entry.
        let limits = RequestLimits { max_txn_ops: usize::MAX };
        operation.check(limits).map_err(|_| DecodeError::Bad("request"))?;
        Ok(Self { format, id, time, wall, requester, operation })
    }
}

/// Returns the byte string at the start of `bytes`, and what follows it.
fn split_bytes(mut bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let len = bytes.try_get_u32_le().ok()?;
    bytes.split_at_checked(len as usize)
}

const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const MEMBER: u8 = 10;
const UPGRADE_FORMAT: u8 = 19;

// The tag is the command's kind, which is in its header. 11 is a range, which only txns contain.
// 18 is retired (020).
wire! {
    enum Operation {
        PUT => Put(put),
        DELETE_RANGE => DeleteRange(delete),
        TXN => Txn(txn),
        4 => Compact { revision },
        5 => LeaseGrant { id, ttl_s },
        6 => LeaseRevoke { id },
        7 => Tree(request),
        8 => Expire,
        9 => Tick,
        MEMBER => Member { id, change },
        12 => Alarm { alarm, by, raise },
        13 => LeaseRenew { id },
        14 => LeaseEnds { leases },
        15 => Auth(change),
        16 => Mirror(change),
        17 => LeaseRenewBatch { ids },
        UPGRADE_FORMAT => UpgradeFormat,
    } else "command kind"
}

impl Operation {
    /// The first format that supports it.
    pub fn format(&self) -> u8 {
        match self {
            Self::UpgradeFormat => FORMAT,
            Self::Auth(auth::Change::HashedLogin(_)) => TOKEN_HASH_FORMAT,
            Self::Auth(auth::Change::Logout { .. }) => LOGOUT_FORMAT,
            Self::LeaseRenew { .. } | Self::LeaseEnds { .. } | Self::Auth(_) => 2,
            Self::Mirror(_) | Self::LeaseRenewBatch { .. } => 3,
            Self::Member {
                change:
                    MemberChange::Announce { .. }
                    | MemberChange::Join { .. }
                    | MemberChange::BecomeReplica
                    | MemberChange::Resize { .. },
                ..
            } => JOIN_FORMAT,
            Self::Member { change: MemberChange::Branch { .. }, .. } => BRANCH_FORMAT,
            Self::Txn(txn) if txn.undo.is_some_and(|mark| mark.operation_id != 0) => UNDO_ID_FORMAT,
            Self::Txn(txn) if txn.omits_keys() => BRANCH_FORMAT,
            _ => 1,
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Self::LeaseEnds { leases } => 4 + 16 * leases.len(),
            Self::LeaseRenewBatch { ids } => 4 + 8 * ids.len(),
            Self::Put(put) => put.key.len() + put.value.bytes.len(),
            Self::Txn(txn) => txn.size_hint(),
            Self::Mirror(change) => change.size_hint(),
            _ => 64,
        }
    }
}

wire! { struct RequestId { member, incarnation, counter } }
wire! { struct Put { key, value, lease, prev_kv, ignore_value, ignore_lease } }
wire! { struct DeleteRange { range, prev_kv } }

wire! {
    struct Range {
        range, sort, keys_only, count_only, limit, revision,
        min_mod, max_mod, min_create, max_create,
    }
}
wire! { struct Sort { target, descending } }
wire! { enum SortTarget as u8 { Key, Version, Create, Mod, Value } else "sort target" }

wire! { struct Compare { range, relation, operand } }
wire! { enum Relation as u8 { Equal, Greater, Less, NotEqual } else "relation" }
wire! {
    enum Operand {
        0 => Version(version),
        1 => Create(revision),
        2 => Mod(revision),
        3 => Value(value),
        4 => Lease(id),
    } else "operand"
}

wire! {
    enum Op {
        1 => Put(put),
        2 => DeleteRange(delete),
        3 => Txn(txn),
        11 => Range(range),
    } else "operation"
}

/// Must be the last field of a command or a row, because an operation ID of 0 is omitted.
impl Wire for UndoMark {
    fn encode(&self, out: &mut Vec<u8>) {
        self.target.encode(out);
        self.shown.encode(out);
        self.is_for_v2.encode(out);
        if self.operation_id != 0 {
            out.u32(self.operation_id);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let target = UndoTarget::decode(read)?;
        let shown = read.revision()?;
        let is_for_v2 = read.bool()?;
        if read.is_empty() {
            return Ok(Self { target, shown, operation_id: 0, is_for_v2 });
        }
        let operation_id = read.u32()?;
        if operation_id == 0 {
            return Err(DecodeError::Bad("operation ID"));
        }
        Ok(Self { target, shown, operation_id, is_for_v2 })
    }
}

wire! {
    enum UndoTarget {
        1 => Before(revision),
        2 => At(revision),
        3 => Bulk,
    } else "undo target"
}

/// Without its [`UndoMark`], which ends the command.
impl Wire for Txn {
    fn encode(&self, out: &mut Vec<u8>) {
        self.compare.encode(out);
        encode_branch(&self.success, self.compared_key(), out);
        encode_branch(&self.failure, self.compared_key(), out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        // This bounds the recursion before `check` can see the txn.
        if read.depth > MAX_DEPTH {
            return Err(DecodeError::Bad("depth of nested txns"));
        }
        read.depth += 1;
        let mut txn = Self { compare: Vec::decode(read)?, ..Self::default() };
        txn.success = decode_branch(txn.compared_key(), read)?;
        txn.failure = decode_branch(txn.compared_key(), read)?;
        read.depth -= 1;
        Ok(txn)
    }
}

/// A compare-and-swap names its key three times. So the first operation of a branch has one of
/// these tags, and omits the key, if it puts or just reads the key of the first comparison.
const PUT_COMPARED: u8 = 12;
const GET_COMPARED: u8 = 13;

impl Txn {
    fn compared_key(&self) -> Option<&Bytes> {
        Some(&self.compare.first()?.range.start)
    }

    /// Whether it, or a nested txn, is encoded with [`PUT_COMPARED`] or [`GET_COMPARED`].
    fn omits_keys(&self) -> bool {
        let mut first_ops = self.success.first().into_iter().chain(self.failure.first());
        let mut ops = self.success.iter().chain(&self.failure);
        first_ops.any(|op| op.omits(self.compared_key()))
            || ops.any(|op| matches!(op, Op::Txn(inner) if inner.omits_keys()))
    }

    /// About the length of its encoding, in bytes.
    fn size_hint(&self) -> usize {
        let compares = self.compare.iter().map(|compare| 24 + compare.range.start.len());
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Put(put) => 24 + put.key.len() + put.value.bytes.len(),
            Op::Txn(inner) => inner.size_hint(),
            Op::Range(_) | Op::DeleteRange(_) => 32,
        });
        compares.chain(ops).sum()
    }
}

impl Op {
    /// Whether it needs no key of its own as the first operation of a branch.
    fn omits(&self, compared_key: Option<&Bytes>) -> bool {
        match self {
            Self::Put(put) => Some(&put.key) == compared_key,
            Self::Range(get) => {
                Some(&get.range.start) == compared_key
                    && *get == Range::all(KeyRange::point(get.range.start.clone()))
            }
            Self::DeleteRange(_) | Self::Txn(_) => false,
        }
    }
}

fn encode_branch(ops: &[Op], compared_key: Option<&Bytes>, out: &mut Vec<u8>) {
    out.count(ops.len());
    for (position, op) in ops.iter().enumerate() {
        let omits_key = position == 0 && op.omits(compared_key);
        match op {
            Op::Put(put) if omits_key => {
                out.u8(PUT_COMPARED);
                Put { key: Bytes::new(), ..put.clone() }.encode(out);
            }
            Op::Range(_) if omits_key => out.u8(GET_COMPARED),
            _ => op.encode(out),
        }
    }
}

fn decode_branch(
    mut compared_key: Option<&Bytes>,
    read: &mut Read,
) -> Result<Vec<Op>, DecodeError> {
    let count = read.count()?;
    // A forged count must cost no memory.
    let mut ops = Vec::with_capacity(count.min(1));
    for _ in 0..count {
        let tag = read.u8()?;
        ops.push(match (tag, compared_key.take()) {
            (PUT_COMPARED, Some(key)) => {
                let put = Put::decode(read)?;
                if !put.key.is_empty() {
                    return Err(DecodeError::Bad("put of the compared key"));
                }
                Op::Put(Put { key: key.clone(), ..put })
            }
            (GET_COMPARED, Some(key)) => Op::Range(Range::all(KeyRange::point(key.clone()))),
            _ => Op::decode_fields(tag, read)?,
        });
    }
    Ok(ops)
}

/// CRC, length and bytes. Decoding records the offset of the bytes.
impl Wire for Blob {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u32(self.crc);
        out.bytes(&self.bytes);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        // The checksum is not verified here. It is stored with the location, and checked by each
        // read.
        let crc = read.u32()?;
        let bytes = read.bytes()?;
        // With the location of the entry, this gives that of the value in the log (COMMAND-2).
        let at = u32::try_from(read.offset() - bytes.len());
        Ok(Self { bytes, crc, at: at.map_err(|_| DecodeError::Bad("entry length"))? })
    }
}

/// Start and end.
impl Wire for KeyRange {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(&self.start);
        match &self.end {
            KeyEnd::Point => out.bytes(b""),
            KeyEnd::Before(end) => {
                // These two byte strings encode the other kinds of ends.
                assert!(!matches!(&end[..], [] | [0]), "another kind of end");
                out.bytes(end);
            }
            KeyEnd::Open => out.bytes(b"\0"),
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self::from_parts(read.bytes()?, read.bytes()?))
    }
}
