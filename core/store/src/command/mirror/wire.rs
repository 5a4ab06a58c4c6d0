//! Encoding of commands to a mirror: docs/formats/command.md.

use super::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
use crate::codec::Varint;
use crate::wire;

wire! {
    enum Change {
        // Attempt 0 has tags of its own, and no number.
        1 => Begin { attempt: 0, source, complete_at },
        2 => Write(batch),
        3 => Leases(leases),
        4 => End { attempt: 0, revision, v2 },
        5 => Freeze,
        6 => Users(auth),
        7 => WriteV2(batch),
        8 => Begin { attempt, source, complete_at },
        9 => End { attempt, revision, v2 },
        10 => ResumeExpiry,
    } else "change of a mirror"
}

wire! { struct Batch { after, revision, compacted, leases, writes } }
wire! {
    struct Write {
        revision as Varint, sub as Varint, create as Varint, version as Varint, lease, key, value,
    }
}

wire! { struct V2Batch { after, revision, writes } }
wire! { struct V2Write { revision as Varint, create as Varint, node } }
wire! { struct V2Tree { index, nodes } }
wire! { struct V2Node { path, is_dir, ttl_s, value } }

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
}
