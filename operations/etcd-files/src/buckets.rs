//! The buckets of a database: their names, keys and values.
//!
//! Format: docs/formats/snapshot.md.

use bytes::{BufMut, Bytes};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use quorate_proto::convert;
use quorate_proto::etcdserverpb::AlarmMember;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::{
    Action, Alarm, ClusterTime, Deadline, KeyVersion, LeaseTime, MemberInfo, Revision, UnixMs,
    V2Event, ValueError, Values,
};

pub(crate) const ALARM: &[u8] = b"alarm";
pub(crate) const AUTH: &[u8] = b"auth";
pub(crate) const AUTH_ROLES: &[u8] = b"authRoles";
pub(crate) const AUTH_USERS: &[u8] = b"authUsers";
pub(crate) const CLUSTER: &[u8] = b"cluster";
pub(crate) const KEY: &[u8] = b"key";
pub(crate) const LEASE: &[u8] = b"lease";
pub(crate) const MEMBERS: &[u8] = b"members";
pub(crate) const MEMBERS_REMOVED: &[u8] = b"members_removed";
pub(crate) const META: &[u8] = b"meta";
/// What etcd does not have.
pub(crate) const QUORATE: &[u8] = b"quorate";

pub(crate) const ALL: [&[u8]; 11] = [
    ALARM,
    AUTH,
    AUTH_ROLES,
    AUTH_USERS,
    CLUSTER,
    KEY,
    LEASE,
    MEMBERS,
    MEMBERS_REMOVED,
    META,
    QUORATE,
];

pub(crate) const AUTH_ENABLED: &[u8] = b"authEnabled";
pub(crate) const AUTH_REVISION: &[u8] = b"authRevision";
/// Our own key, present if v2 has enabled auth. Its value is the auth revision, so that it has no
/// effect after etcd has changed the users.
pub(crate) const AUTH_V2_GUESTS: &[u8] = b"authV2Guests";
/// In [`CLUSTER`].
pub(crate) const CLUSTER_VERSION: &[u8] = b"clusterVersion";
pub(crate) const CONF_STATE: &[u8] = b"confState";
pub(crate) const CONSISTENT_INDEX: &[u8] = b"consistent_index";
pub(crate) const FINISHED_COMPACTION: &[u8] = b"finishedCompactRev";
pub(crate) const SCHEDULED_COMPACTION: &[u8] = b"scheduledCompactRev";
/// In [`META`], from etcd 3.6 on.
pub(crate) const STORAGE_VERSION: &[u8] = b"storageVersion";
pub(crate) const TERM: &[u8] = b"term";
/// The first two keys of [`QUORATE`].
pub(crate) const DATA_FORMAT: &[u8] = b"format";
pub(crate) const QUORATE_HEAD: &[u8] = b"head";

/// Version of the format of [`QUORATE`].
const FORMAT: u8 = 1;
/// Length of [`revision_key`] without the mark of a tombstone.
pub(crate) const REVISION_BYTES: usize = 17;
const TOMBSTONE: u8 = b't';

/// A value of the bucket `lease`. Source: etcd's lease.proto.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct LeaseRow {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl_s: i64,
    /// etcd's field for the time left. We never write it, because an etcd without lease checkpoints
    /// renews the lease only to this time, for ever.
    #[prost(int64, tag = "3")]
    pub(crate) checkpoint_s: i64,
    /// Time left when the file was written; 0 if unknown. etcd ignores this field.
    #[prost(int64, tag = "1000")]
    pub(crate) remaining_s: i64,
    /// It stands in for v2 TTLs (SNAPSHOT-3). etcd ignores this field.
    #[prost(bool, tag = "1001")]
    pub(crate) is_v2_ttl: bool,
}

impl LeaseRow {
    /// `lease` at the cluster time `time`, rounded up to seconds.
    pub(crate) fn of(lease: &LeaseTime, time: ClusterTime) -> Self {
        // etcd cannot pause a lease, so it gets its full TTL.
        let ends = if lease.is_paused() { None } else { lease.ends };
        let remaining = ends.map_or(0, |ends| {
            let left_ms = ends.0.saturating_sub(time.0);
            left_ms.div_ceil(1000).max(1)
        });
        Self {
            id: lease.id,
            ttl_s: lease.ttl_s,
            checkpoint_s: 0,
            remaining_s: i64::try_from(remaining).unwrap_or(i64::MAX),
            is_v2_ttl: false,
        }
    }

    /// The lease in a state that begins at `time`.
    pub(crate) fn lease(&self, time: ClusterTime) -> LeaseTime {
        let left_ms = u64::try_from(self.remaining_s.max(self.checkpoint_s)).unwrap_or(0);
        let left_ms = Some(left_ms.saturating_mul(1000)).filter(|&left_ms| left_ms > 0);
        LeaseTime {
            id: self.id,
            ttl_s: self.ttl_s.max(1),
            ends: left_ms.map(|left_ms| ClusterTime(time.0.saturating_add(left_ms))),
        }
    }
}

/// The key of a version. Keys are in the order of revisions.
pub(crate) fn revision_key(revision: Revision, sub: u32, is_tombstone: bool) -> Vec<u8> {
    let mut key = Vec::with_capacity(REVISION_BYTES + 1);
    key.put_u64(revision.get());
    key.put_u8(b'_');
    key.put_u64(sub.into());
    if is_tombstone {
        key.put_u8(TOMBSTONE);
    }
    key
}

/// Decodes [`revision_key`]: revision, sub, whether it is a tombstone.
pub(crate) fn decode_revision_key(key: &[u8]) -> Option<(u64, u64, bool)> {
    let (revision, rest) = key.split_first_chunk()?;
    let rest = rest.strip_prefix(b"_")?;
    let (sub, rest) = rest.split_first_chunk()?;
    let is_tombstone = match rest {
        [] => false,
        [TOMBSTONE] => true,
        _ => return None,
    };
    Some((u64::from_be_bytes(*revision), u64::from_be_bytes(*sub), is_tombstone))
}

/// The value of a version.
///
/// # Errors
/// See [`KeyVersion::read`].
pub(crate) fn key_value(
    key: &[u8],
    version: &KeyVersion,
    values: &dyn Values,
) -> Result<Vec<u8>, ValueError> {
    let mut head = KeyValue { key: Bytes::copy_from_slice(key), ..KeyValue::default() };
    if version.count() == 0 {
        return Ok(head.encode_to_vec());
    }
    head.create_revision = version.create().to_wire();
    head.mod_revision = version.revision().to_wire();
    head.version = i64::try_from(version.count()).unwrap_or(i64::MAX);
    let mut out = Vec::with_capacity(key_value_bytes(key, version));
    head.encode_raw(&mut out);
    // Field by field, so that the value is copied once.
    if !version.value().is_empty() {
        encode_key(5, WireType::LengthDelimited, &mut out);
        encode_varint(version.value_len() as u64, &mut out);
        out.extend_from_slice(&version.read(key, values)?);
    }
    out.extend(lease_field(version.expiry().lease()));
    Ok(out)
}

/// The last field of [`key_value`]; empty for 0.
pub(crate) fn lease_field(lease: i64) -> Vec<u8> {
    KeyValue { lease, ..KeyValue::default() }.encode_to_vec()
}

/// The length of [`key_value`], computed without reading the value.
pub(crate) fn key_value_bytes(key: &[u8], version: &KeyVersion) -> usize {
    let bytes = |tag, len: usize| match len {
        0 => 0,
        len => key_len(tag) + encoded_len_varint(len as u64) + len,
    };
    let number = |tag, number: u64| match number {
        0 => 0,
        number => key_len(tag) + encoded_len_varint(number),
    };
    if version.count() == 0 {
        return bytes(1, key.len());
    }
    bytes(1, key.len())
        + number(2, version.create().get())
        + number(3, version.revision().get())
        + number(4, version.count())
        + bytes(5, version.value_len())
        + number(6, version.expiry().lease() as u64)
}

/// The alarm of a key; `None` for an alarm of unknown kind.
pub(crate) fn decode_alarm_key(key: &[u8]) -> Option<Alarm> {
    let message = AlarmMember::decode(key).ok()?;
    Some(Alarm { member: message.member_id, kind: convert::alarm_kind(message.alarm)? })
}

/// Key and value of a member.
pub(crate) fn member(member: &MemberInfo) -> (Vec<u8>, Vec<u8>) {
    let json = serde_json::json!({
        "id": member.id,
        "peerURLs": member.peer_urls,
        "name": member.name,
        "clientURLs": member.client_urls,
    });
    (format!("{:x}", member.id).into(), json.to_string().into())
}

/// The value of [`CONF_STATE`].
pub(crate) fn conf_state(members: &[MemberInfo]) -> Vec<u8> {
    let voters: Vec<u64> = members.iter().map(|member| member.id).collect();
    let json = serde_json::json!({ "voters": voters, "auto_leave": false });
    json.to_string().into()
}

/// The value of [`QUORATE_HEAD`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct QuorateHead {
    pub(crate) revision: Revision,
    pub(crate) time: ClusterTime,
}

impl QuorateHead {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.u8(FORMAT);
        bytes.u64(self.revision.get());
        bytes.u64(self.time.0);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut read = Read::new(Bytes::copy_from_slice(bytes));
        let format = read.u8()?;
        if format != FORMAT {
            return Err(DecodeError::Newer(format));
        }
        let revision = read.u64()?;
        if revision > Revision::MAX_LOADED.get() {
            return Err(DecodeError::Bad("revision"));
        }
        let head = Self { revision: Revision::new(revision), time: ClusterTime(read.u64()?) };
        read.finish()?;
        Ok(head)
    }
}

/// How v2 sees a version, if that does not follow from the version itself.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct V2Row {
    pub(crate) v2_event: V2Event,
    pub(crate) deadline: Option<Deadline>,
}

pub(crate) const ROW_KEY_BYTES: usize = 9;
pub(crate) const V2_KEY_BYTES: usize = 13;
pub(crate) const V2_ROW_BYTES: usize = 20;
/// The bit beside the action in a [`V2Row`].
const BY_V2: u8 = 32;

/// The key of a row of the state (docs/formats/state.md). Keys keep the rows in order.
pub(crate) fn row_key(number: u64) -> [u8; ROW_KEY_BYTES] {
    let mut key = [b'r'; ROW_KEY_BYTES];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

pub(crate) fn is_row_key(key: &[u8]) -> bool {
    key.len() == ROW_KEY_BYTES && key[0] == b'r'
}

/// The key of a [`V2Row`].
pub(crate) fn v2_key(revision: Revision, sub: u32) -> [u8; V2_KEY_BYTES] {
    let mut key = [b'm'; V2_KEY_BYTES];
    key[1..9].copy_from_slice(&revision.get().to_be_bytes());
    key[9..].copy_from_slice(&sub.to_be_bytes());
    key
}

/// Decodes [`v2_key`]: revision and sub.
pub(crate) fn decode_v2_key(key: &[u8]) -> Option<(u64, u32)> {
    let (revision, rest) = key.strip_prefix(b"m")?.split_first_chunk()?;
    let sub: &[u8; 4] = rest.try_into().ok()?;
    Some((u64::from_be_bytes(*revision), u32::from_be_bytes(*sub)))
}

/// Whether a version needs a [`V2Row`].
pub(crate) fn has_v2_row(version: &KeyVersion) -> bool {
    version.expiry().deadline().is_some()
        || version.v2_event() != V2Event::of_count(version.count())
}

impl V2Row {
    pub(crate) fn of(version: &KeyVersion) -> Self {
        Self { v2_event: version.v2_event(), deadline: version.expiry().deadline().copied() }
    }

    /// Returns [`V2_ROW_BYTES`] bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(V2_ROW_BYTES);
        bytes.u8(self.v2_event.action as u8 | if self.v2_event.by_v2 { BY_V2 } else { 0 });
        bytes.bool(self.v2_event.covered);
        bytes.bool(self.v2_event.refresh);
        bytes.bool(self.deadline.is_some());
        let (at, expiration_ms) = self.deadline.map_or((0, 0), |due| (due.at.0, due.expiration.0));
        bytes.u64(at);
        bytes.u64(expiration_ms);
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut read = Read::new(Bytes::copy_from_slice(bytes));
        let first_byte = read.u8()?;
        let v2_event = V2Event {
            action: Action::from_number(first_byte & !BY_V2).ok_or(DecodeError::Bad("action"))?,
            covered: read.bool()?,
            refresh: read.bool()?,
            by_v2: first_byte & BY_V2 != 0,
        };
        let has_deadline = read.bool()?;
        let deadline = Deadline { at: ClusterTime(read.u64()?), expiration: UnixMs(read.u64()?) };
        read.finish()?;
        Ok(Self { v2_event, deadline: has_deadline.then_some(deadline) })
    }
}
