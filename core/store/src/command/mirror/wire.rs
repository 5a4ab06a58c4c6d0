//! Encoding of commands to a mirror: docs/formats/command.md.

use alloc::vec::Vec;

use super::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write as KeyWrite};
use crate::Revision;
use crate::auth::Auth;
use crate::codec::{DecodeError, Read, Write};
use crate::command::Blob;
use crate::path::Path;

const BEGIN: u8 = 1;
const WRITE: u8 = 2;
const LEASES: u8 = 3;
const END: u8 = 4;
const FREEZE: u8 = 5;
const USERS: u8 = 6;
const WRITE_V2: u8 = 7;
const BEGIN_ATTEMPT: u8 = 8;
const END_ATTEMPT: u8 = 9;
const RESUME_EXPIRY: u8 = 10;

/// More than a write usually takes besides its key and value, in bytes.
const WRITE_BYTES: usize = 40;

impl Change {
    /// The approximate length of its encoding, in bytes.
    pub(crate) fn size_hint(&self) -> usize {
        let Self::Write(batch) = self else {
            return 0;
        };
        let writes = batch.writes.iter();
        writes.map(|write| WRITE_BYTES + write.key.len() + write.value.bytes.len()).sum()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin { source, complete_at, attempt } => {
                encode_tag([BEGIN, BEGIN_ATTEMPT], *attempt, out);
                out.u64(*source);
                out.u64(complete_at.get());
            }
            Self::Write(batch) => {
                out.u8(WRITE);
                batch.encode(out);
            }
            Self::Leases(leases) => {
                out.u8(LEASES);
                encode_leases(leases, out);
            }
            Self::End { revision, v2, attempt } => {
                encode_tag([END, END_ATTEMPT], *attempt, out);
                out.u64(revision.get());
                v2.encode(out);
            }
            Self::Freeze => out.u8(FREEZE),
            Self::ResumeExpiry => out.u8(RESUME_EXPIRY),
            Self::Users(auth) => {
                out.u8(USERS);
                auth.encode(out);
            }
            Self::WriteV2(batch) => {
                out.u8(WRITE_V2);
                batch.encode(out);
            }
        }
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            tag @ (BEGIN | BEGIN_ATTEMPT) => Self::Begin {
                // The fields are read in the order in which they are written here, not as declared.
                attempt: if tag == BEGIN { 0 } else { read.u64()? },
                source: read.u64()?,
                complete_at: read.revision()?,
            },
            WRITE => Self::Write(Batch::decode(read)?),
            LEASES => Self::Leases(decode_leases(read)?),
            tag @ (END | END_ATTEMPT) => Self::End {
                attempt: if tag == END { 0 } else { read.u64()? },
                revision: read.revision()?,
                v2: V2Tree::decode(read)?,
            },
            FREEZE => Self::Freeze,
            RESUME_EXPIRY => Self::ResumeExpiry,
            USERS => Self::Users(Auth::decode(read)?.into()),
            WRITE_V2 => Self::WriteV2(V2Batch::decode(read)?),
            _ => return Err(DecodeError::Bad("change of a mirror")),
        })
    }
}

impl Batch {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.after.get());
        out.u64(self.revision.get());
        out.i64(self.compacted);
        encode_leases(&self.leases, out);
        out.count(self.writes.len());
        for write in &self.writes {
            out.varint(write.revision.get());
            out.varint(write.sub.into());
            out.varint(write.create.get());
            out.varint(write.version);
            out.i64(write.lease);
            out.bytes(&write.key);
            write.value.encode(out);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let write = |read: &mut Read| {
            Ok(KeyWrite {
                revision: read.revision_after(Revision::ZERO)?,
                sub: read.varint32()?,
                create: read.revision_after(Revision::ZERO)?,
                version: read.varint()?,
                lease: read.i64()?,
                key: read.bytes()?,
                value: Blob::decode(read)?,
            })
        };
        Ok(Self {
            after: read.revision()?,
            revision: read.revision()?,
            compacted: read.i64()?,
            leases: decode_leases(read)?,
            writes: read.list(write)?,
        })
    }
}

impl V2Batch {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.after.get());
        out.u64(self.revision.get());
        out.count(self.writes.len());
        for write in &self.writes {
            out.varint(write.revision.get());
            out.varint(write.create.get());
            write.node.encode(out);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let write = |read: &mut Read| {
            Ok(V2Write {
                revision: read.revision_after(Revision::ZERO)?,
                create: read.revision_after(Revision::ZERO)?,
                node: V2Node::decode(read)?,
            })
        };
        Ok(Self { after: read.revision()?, revision: read.revision()?, writes: read.list(write)? })
    }
}

impl V2Tree {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.index);
        out.count(self.nodes.len());
        self.nodes.iter().for_each(|node| node.encode(out));
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let (index, nodes) = (read.u64()?, read.list(V2Node::decode)?);
        Ok(Self { index, nodes })
    }
}

impl V2Node {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bytes(self.path.as_bytes());
        out.bool(self.is_dir);
        out.optional(self.ttl_s);
        self.value.encode(out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self {
            path: Path::parse(read.bytes()?).map_err(|_| DecodeError::Bad("path"))?,
            is_dir: read.bool()?,
            ttl_s: read.optional()?,
            value: Blob::decode(read)?,
        })
    }
}

/// Attempt 0 has a tag of its own, and no number.
fn encode_tag([without_attempt, with_attempt]: [u8; 2], attempt: u64, out: &mut Vec<u8>) {
    if attempt == 0 {
        return out.u8(without_attempt);
    }
    out.u8(with_attempt);
    out.u64(attempt);
}

fn encode_leases(leases: &[(i64, i64)], out: &mut Vec<u8>) {
    out.count(leases.len());
    for (id, ttl_s) in leases {
        out.i64(*id);
        out.i64(*ttl_s);
    }
}

fn decode_leases(read: &mut Read) -> Result<Vec<(i64, i64)>, DecodeError> {
    read.list(|read| Ok((read.i64()?, read.i64()?)))
}
