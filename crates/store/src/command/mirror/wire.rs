//! Encoding of commands to a mirror: docs/formats/command.md.

use alloc::vec::Vec;

use super::{Batch, Change, V2Node, V2Tree, Write as KeyWrite};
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

impl Change {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin {
                source,
                complete_at,
            } => {
                out.u8(BEGIN);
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
            Self::End { revision, v2 } => {
                out.u8(END);
                out.u64(revision.get());
                v2.encode(out);
            }
            Self::Freeze => out.u8(FREEZE),
            Self::Users(auth) => {
                out.u8(USERS);
                auth.encode(out);
            }
        }
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            BEGIN => Self::Begin {
                source: read.u64()?,
                complete_at: decode_revision(read)?,
            },
            WRITE => Self::Write(Batch::decode(read)?),
            LEASES => Self::Leases(decode_leases(read)?),
            END => Self::End {
                revision: decode_revision(read)?,
                v2: V2Tree::decode(read)?,
            },
            FREEZE => Self::Freeze,
            USERS => Self::Users(Auth::decode(read)?.into()),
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
        let (after, revision) = (decode_revision(read)?, decode_revision(read)?);
        let (compacted, leases) = (read.i64()?, decode_leases(read)?);
        let writes = (0..read.count()?).map(|_| {
            Ok(KeyWrite {
                revision: of_number(read.varint()?)?,
                sub: read.varint32()?,
                create: of_number(read.varint()?)?,
                version: read.varint()?,
                lease: read.i64()?,
                key: read.bytes()?,
                value: Blob::decode(read)?,
            })
        });
        Ok(Self {
            writes: writes.collect::<Result<_, DecodeError>>()?,
            after,
            revision,
            compacted,
            leases,
        })
    }
}

impl V2Tree {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.index);
        out.count(self.nodes.len());
        for node in &self.nodes {
            out.bytes(node.path.as_bytes());
            out.bool(node.is_dir);
            out.optional(node.ttl_s);
            node.value.encode(out);
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let index = read.u64()?;
        let nodes = (0..read.count()?).map(|_| {
            Ok(V2Node {
                path: Path::parse(read.bytes()?).map_err(|_| DecodeError::Bad("path"))?,
                is_dir: read.bool()?,
                ttl_s: read.optional()?,
                value: Blob::decode(read)?,
            })
        });
        let nodes = nodes.collect::<Result<_, DecodeError>>()?;
        Ok(Self { index, nodes })
    }
}

fn encode_leases(leases: &[(i64, i64)], out: &mut Vec<u8>) {
    out.count(leases.len());
    for (id, ttl_s) in leases {
        out.i64(*id);
        out.i64(*ttl_s);
    }
}

fn decode_leases(read: &mut Read) -> Result<Vec<(i64, i64)>, DecodeError> {
    let leases = (0..read.count()?).map(|_| Ok((read.i64()?, read.i64()?)));
    leases.collect()
}

pub(crate) fn decode_revision(read: &mut Read) -> Result<Revision, DecodeError> {
    of_number(read.u64()?)
}

fn of_number(number: u64) -> Result<Revision, DecodeError> {
    let number = Some(number).filter(|&number| number <= i64::MAX as u64);
    number
        .map(Revision::new)
        .ok_or(DecodeError::Bad("revision"))
}
