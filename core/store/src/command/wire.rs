//! Encoding of commands: docs/formats/command.md.
//!
//! COMMAND-1: the time is at a fixed offset, so that the leader can stamp an encoded command in
//! place.
//! COMMAND-2: the bytes of a value are contiguous, after their length and CRC: the index refers to
//! them in the log.

use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};

pub use crate::codec::DecodeError;
use crate::codec::{Read, Write};
use crate::{
    Alarm, AlarmBy, ClusterTime, KeyEnd, KeyRange, MemberChange, Requester, StoreId, UnixMs, auth,
    tenant,
};

use super::check::MAX_DEPTH;
use super::{
    Blob, Command, Compare, DeleteRange, Op, Operand, Operation, Put, Range, Relation, RequestId,
    RequestLimits, Sort, SortTarget, Txn, mirror, tree,
};

/// The newest format that this program reads. A command is written in the oldest format that
/// supports it, and a newer format is used only after all members have announced that they can read
/// it.
pub const FORMAT: u8 = TENANT_FORMAT;
/// The format of commands that change tenants, or are for the store of one.
pub const TENANT_FORMAT: u8 = 5;
/// The format of the membership changes of `--join`.
pub const JOIN_FORMAT: u8 = 4;
/// Versions that read commands of this format also read compressed backups and states.
pub const COMPRESSION_FORMAT: u8 = 4;
/// Offset of the request id, after the format, the kind and the required cluster version.
const ID_AT: usize = 1 + 1 + 2;
const TIME_AT: usize = ID_AT + 24;
/// Offset of the store, after both clocks. Only commands of [`TENANT_FORMAT`] have one.
const STORE_AT: usize = TIME_AT + 16;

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

    /// Encodes a command for the default store.
    pub fn requested_by(
        requester: &Requester,
        id: RequestId,
        wall: UnixMs,
        operation: &Operation,
    ) -> Self {
        Self::for_store(StoreId::DEFAULT, requester, id, wall, operation)
    }

    /// Encodes a command.
    pub fn for_store(
        store: StoreId,
        requester: &Requester,
        id: RequestId,
        wall: UnixMs,
        operation: &Operation,
    ) -> Self {
        let format = match store {
            StoreId::DEFAULT => operation.format(),
            _ => TENANT_FORMAT,
        };
        let mut out = Vec::with_capacity(96 + operation.size_hint());
        out.u8(format);
        out.u8(operation.kind());
        // The required cluster version: always 0 so far.
        out.extend_from_slice(&0u16.to_le_bytes());
        out.u64(id.member);
        out.u64(id.incarnation);
        out.u64(id.counter);
        assert_eq!(out.len(), TIME_AT, "COMMAND-1");
        // A placeholder for the cluster time, which only the leader knows: see `stamp`.
        out.u64(0);
        out.u64(wall.0);
        if format >= TENANT_FORMAT {
            out.u64(store.0);
        }
        requester.encode(&mut out);
        operation.encode(&mut out);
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
        Ok(Self::with(bytes.to_vec(), &command.operation))
    }

    /// The encoded command, without its cluster time.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from(self.bytes)
    }

    /// The command's format version.
    pub fn format(&self) -> u8 {
        self.bytes[0]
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

    /// `Some(true)` if it may stop the time of a tenant's leases, `Some(false)` if it may let that
    /// run again.
    pub fn stops_time(&self) -> Option<bool> {
        if self.bytes[1] != TENANT {
            return None;
        }
        let command = Command::decode(&Bytes::copy_from_slice(&self.bytes)).ok()?;
        command.tenant_change()?.stops_time()
    }

    /// The store that it is for.
    pub fn store(&self) -> StoreId {
        Command::store_of(&self.bytes)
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

    /// The store of an encoded command.
    pub fn store_of(entry: &[u8]) -> StoreId {
        let has_store = entry.first().is_some_and(|format| *format >= TENANT_FORMAT);
        let field = entry.get(STORE_AT..).filter(|_| has_store);
        StoreId(field.and_then(|mut bytes| bytes.try_get_u64_le().ok()).unwrap_or(0))
    }

    /// Whether an encoded command changes the members. The store of a tenant refuses that.
    pub fn changes_members(entry: &[u8]) -> bool {
        Self::kind_of(entry) == Some(MEMBER) && Self::store_of(entry) == StoreId::DEFAULT
    }

    /// Its change of the tenants, unless the store of a tenant will refuse that.
    #[inline]
    pub fn tenant_change(&self) -> Option<&crate::tenant::Change> {
        match &self.operation {
            Operation::Tenant(change) if self.store == StoreId::DEFAULT => Some(change),
            _ => None,
        }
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
        if format == 0 {
            return Err(DecodeError::Bad("command format"));
        }
        let kind = read.u8()?;
        let level = u16::from_le_bytes([read.u8()?, read.u8()?]);
        // A later version may use this field for commands that older members must not apply.
        if level > 0 {
            return Err(DecodeError::Newer(u8::try_from(level).unwrap_or(u8::MAX)));
        }
        let id = RequestId { member: read.u64()?, incarnation: read.u64()?, counter: read.u64()? };
        let time = ClusterTime(read.u64()?);
        let wall = UnixMs(read.u64()?);
        let store = if format >= TENANT_FORMAT { StoreId(read.u64()?) } else { StoreId::DEFAULT };
        let requester = Requester::decode(&mut read)?;
        let operation = Operation::decode(kind, &mut read)?;
        // Trailing bytes are refused: they could be a field whose meaning this version would
        // ignore.
        read.finish()?;
        // Members propose only valid commands, but these bytes may come from elsewhere.
        // The configured limit does not apply: members may differ in it, but must all apply the
        // entry.
        let limits = RequestLimits { max_txn_ops: usize::MAX };
        operation.check(limits).map_err(|_| DecodeError::Bad("request"))?;
        Ok(Self { id, time, wall, store, requester, operation })
    }
}

const PUT: u8 = 1;
const DELETE_RANGE: u8 = 2;
const TXN: u8 = 3;
const COMPACT: u8 = 4;
const LEASE_GRANT: u8 = 5;
const LEASE_REVOKE: u8 = 6;
const TREE: u8 = 7;
const EXPIRE: u8 = 8;
const TICK: u8 = 9;
const MEMBER: u8 = 10;
const RANGE: u8 = 11;
const ALARM: u8 = 12;
const LEASE_RENEW: u8 = 13;
const LEASE_ENDS: u8 = 14;
const AUTH: u8 = 15;
const MIRROR: u8 = 16;
const LEASE_RENEW_BATCH: u8 = 17;
const TENANT: u8 = 18;

impl Operation {
    fn kind(&self) -> u8 {
        match self {
            Self::Put(_) => PUT,
            Self::DeleteRange(_) => DELETE_RANGE,
            Self::Txn(_) => TXN,
            Self::Compact { .. } => COMPACT,
            Self::LeaseGrant { .. } => LEASE_GRANT,
            Self::LeaseRevoke { .. } => LEASE_REVOKE,
            Self::LeaseRenew { .. } => LEASE_RENEW,
            Self::LeaseRenewBatch { .. } => LEASE_RENEW_BATCH,
            Self::LeaseEnds { .. } => LEASE_ENDS,
            Self::Alarm { .. } => ALARM,
            Self::Tree(_) => TREE,
            Self::Expire => EXPIRE,
            Self::Tick => TICK,
            Self::Member { .. } => MEMBER,
            Self::Auth(_) => AUTH,
            Self::Mirror(_) => MIRROR,
            Self::Tenant(_) => TENANT,
        }
    }

    /// The first format that supports it.
    pub fn format(&self) -> u8 {
        match self {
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
            Self::Tenant(_) | Self::Alarm { by: AlarmBy::Quota, .. } => TENANT_FORMAT,
            _ => 1,
        }
    }

    fn size_hint(&self) -> usize {
        match self {
            Self::LeaseEnds { leases } => 4 + 16 * leases.len(),
            Self::LeaseRenewBatch { ids } => 4 + 8 * ids.len(),
            Self::Put(put) => put.key.len() + put.value.bytes.len(),
            Self::Mirror(change) => change.size_hint(),
            _ => 64,
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Put(put) => put.encode(out),
            Self::DeleteRange(delete) => delete.encode(out),
            Self::Txn(txn) => txn.encode(out),
            Self::Compact { revision } => out.i64(*revision),
            Self::LeaseGrant { id, ttl_s } => {
                out.i64(*id);
                out.i64(*ttl_s);
            }
            Self::LeaseRevoke { id } | Self::LeaseRenew { id } => out.i64(*id),
            Self::LeaseRenewBatch { ids } => {
                out.count(ids.len());
                ids.iter().for_each(|id| out.i64(*id));
            }
            Self::LeaseEnds { leases } => {
                out.count(leases.len());
                for (id, ends) in leases {
                    out.i64(*id);
                    out.u64(ends.0);
                }
            }
            Self::Alarm { alarm, raise, by } => {
                alarm.encode(out);
                by.encode(out);
                out.bool(*raise);
            }
            Self::Tree(request) => request.encode(out),
            Self::Expire | Self::Tick => {}
            Self::Member { id, change } => {
                out.u64(*id);
                change.encode(out);
            }
            Self::Auth(change) => change.encode(out),
            Self::Mirror(change) => change.encode(out),
            Self::Tenant(change) => change.encode(out),
        }
    }

    fn decode(kind: u8, read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match kind {
            PUT => Self::Put(Put::decode(read)?),
            DELETE_RANGE => Self::DeleteRange(DeleteRange::decode(read)?),
            TXN => Self::Txn(Box::new(Txn::decode(read, 0)?)),
            COMPACT => Self::Compact { revision: read.i64()? },
            LEASE_GRANT => Self::LeaseGrant { id: read.i64()?, ttl_s: read.i64()? },
            LEASE_REVOKE => Self::LeaseRevoke { id: read.i64()? },
            LEASE_RENEW => Self::LeaseRenew { id: read.i64()? },
            LEASE_RENEW_BATCH => Self::LeaseRenewBatch { ids: read.list(Read::i64)? },
            LEASE_ENDS => Self::LeaseEnds {
                leases: read.list(|read| Ok((read.i64()?, ClusterTime(read.u64()?))))?,
            },
            ALARM => Self::Alarm {
                alarm: Alarm::decode(read)?,
                by: AlarmBy::decode(read)?,
                raise: read.bool()?,
            },
            TREE => Self::Tree(tree::Request::decode(read)?),
            EXPIRE => Self::Expire,
            TICK => Self::Tick,
            MEMBER => Self::Member { id: read.u64()?, change: MemberChange::decode(read)? },
            AUTH => Self::Auth(auth::Change::decode(read)?),
            MIRROR => Self::Mirror(mirror::Change::decode(read)?),
            TENANT => Self::Tenant(tenant::Change::decode(read)?),
            _ => return Err(DecodeError::Bad("command kind")),
        })
    }
}

impl Blob {
    /// Encodes CRC, length and bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.u32(self.crc);
        out.bytes(&self.bytes);
    }

    /// Decodes them, and records the offset of the bytes.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        // The checksum is not verified here. It is stored with the location, and checked by each
        // read.
        let crc = read.u32()?;
        let bytes = read.bytes()?;
        // With the location of the entry, this gives that of the value in the log (COMMAND-2).
        let at = u32::try_from(read.offset() - bytes.len());
        Ok(Self { bytes, crc, at: at.map_err(|_| DecodeError::Bad("entry length"))? })
    }
}

impl KeyRange {
    /// Encodes start and end.
    pub fn encode(&self, out: &mut Vec<u8>) {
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

    /// Decodes them.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    pub fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self::from_parts(read.bytes()?, read.bytes()?))
    }
}

impl Put {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(&self.key);
        self.value.encode(out);
        out.i64(self.lease);
        out.bool(self.prev_kv);
        out.bool(self.ignore_value);
        out.bool(self.ignore_lease);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self {
            key: read.bytes()?,
            value: Blob::decode(read)?,
            lease: read.i64()?,
            prev_kv: read.bool()?,
            ignore_value: read.bool()?,
            ignore_lease: read.bool()?,
        })
    }
}

impl DeleteRange {
    fn encode(&self, out: &mut Vec<u8>) {
        self.range.encode(out);
        out.bool(self.prev_kv);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self { range: KeyRange::decode(read)?, prev_kv: read.bool()? })
    }
}

impl Txn {
    fn encode(&self, out: &mut Vec<u8>) {
        out.count(self.compare.len());
        self.compare.iter().for_each(|compare| compare.encode(out));
        for branch in [&self.success, &self.failure] {
            out.count(branch.len());
            branch.iter().for_each(|op| op.encode(out));
        }
    }

    fn decode(read: &mut Read, depth: usize) -> Result<Self, DecodeError> {
        // This bounds the recursion before `check` can see the txn.
        if depth > MAX_DEPTH {
            return Err(DecodeError::Bad("depth of nested txns"));
        }
        Ok(Self {
            compare: read.list(Compare::decode)?,
            success: read.list(|read| Op::decode(read, depth + 1))?,
            failure: read.list(|read| Op::decode(read, depth + 1))?,
        })
    }
}

impl Op {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Range(range) => {
                out.u8(RANGE);
                range.encode(out);
            }
            Self::Put(put) => {
                out.u8(PUT);
                put.encode(out);
            }
            Self::DeleteRange(delete) => {
                out.u8(DELETE_RANGE);
                delete.encode(out);
            }
            Self::Txn(txn) => {
                out.u8(TXN);
                txn.encode(out);
            }
        }
    }

    fn decode(read: &mut Read, depth: usize) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            RANGE => Self::Range(Range::decode(read)?),
            PUT => Self::Put(Put::decode(read)?),
            DELETE_RANGE => Self::DeleteRange(DeleteRange::decode(read)?),
            TXN => Self::Txn(Box::new(Txn::decode(read, depth)?)),
            _ => return Err(DecodeError::Bad("operation")),
        })
    }
}

impl Compare {
    fn encode(&self, out: &mut Vec<u8>) {
        self.range.encode(out);
        out.u8(self.relation as u8);
        match &self.operand {
            Operand::Version(number) => numbered(out, 0, *number),
            Operand::Create(number) => numbered(out, 1, *number),
            Operand::Mod(number) => numbered(out, 2, *number),
            Operand::Value(bytes) => {
                out.u8(3);
                out.bytes(bytes);
            }
            Operand::Lease(number) => numbered(out, 4, *number),
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self {
            range: KeyRange::decode(read)?,
            relation: match read.u8()? {
                0 => Relation::Equal,
                1 => Relation::Greater,
                2 => Relation::Less,
                3 => Relation::NotEqual,
                _ => return Err(DecodeError::Bad("relation")),
            },
            operand: match read.u8()? {
                0 => Operand::Version(read.i64()?),
                1 => Operand::Create(read.i64()?),
                2 => Operand::Mod(read.i64()?),
                3 => Operand::Value(read.bytes()?),
                4 => Operand::Lease(read.i64()?),
                _ => return Err(DecodeError::Bad("operand")),
            },
        })
    }
}

fn numbered(out: &mut Vec<u8>, tag: u8, number: i64) {
    out.u8(tag);
    out.i64(number);
}

impl Range {
    fn encode(&self, out: &mut Vec<u8>) {
        self.range.encode(out);
        out.u8(self.sort.target as u8);
        out.bool(self.sort.descending);
        out.bool(self.keys_only);
        out.bool(self.count_only);
        for number in [
            self.limit,
            self.revision,
            self.min_mod,
            self.max_mod,
            self.min_create,
            self.max_create,
        ] {
            out.i64(number);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self {
            range: KeyRange::decode(read)?,
            sort: Sort {
                target: SortTarget::from_number(read.u8()?.into())
                    .ok_or(DecodeError::Bad("sort target"))?,
                descending: read.bool()?,
            },
            keys_only: read.bool()?,
            count_only: read.bool()?,
            limit: read.i64()?,
            revision: read.i64()?,
            min_mod: read.i64()?,
            max_mod: read.i64()?,
            min_create: read.i64()?,
            max_create: read.i64()?,
        })
    }
}
