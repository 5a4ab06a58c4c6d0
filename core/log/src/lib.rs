//! Durable storage of a member: its write-ahead log, its checkpoints and its identity.
//!
//! Raft is safe only if a member remembers what it has acknowledged and for whom it has voted, also
//! after a power loss in the middle of a write. This crate stores that, and after a restart either
//! returns all of it or reports corruption. Entries and checkpoints are opaque bytes here, and the
//! `member` crate decides what to log and when to sync. Files are reached only through [`Disk`], so
//! that the simulator can inject faults. There is no clock and no randomness.
//!
//! A data directory is flat:
//!
//! ```text
//!   identity                          cluster, member, a random id, and the number of starts
//!   log-end                           how far the journal reached when it was last idle
//!   0000000007.segment                the journal: preallocated files, filled in order
//!   0000000008.segment
//!   00000000000000052000.checkpoint   the state after entry 52,000; the two newest are kept
//!   1.spare, checkpoint.spare         space in reserve for a full disk
//! ```
//!
//! # Writing
//!
//! [`Journal::append`] buffers *records*: Raft's entries, and its [`HardState`] with term and vote.
//! [`Journal::sync`] writes the buffered records as one *batch* with a checksum, and syncs it. Many
//! requests thus share one sync. Batches are only appended, and each write ends with an *end mark*.
//! After that, the file may still have the contents of an earlier segment. When a new leader
//! replaces entries, the new ones are appended, too, and win at the next replay. The last batch of
//! a full segment *seals* it.
//!
//! ```text
//!   segment 7   | header | batch | batch | batch | seal | old contents |
//!   segment 8   | header | batch | batch | end mark | old contents ... |
//! ```
//!
//! # Recovery
//!
//! [`Journal::open`] replays the batches. If one has a wrong checksum, there are two explanations.
//! The member crashed while writing it: the batch is *torn*, was never acknowledged, and can be
//! discarded. Or the disk has damaged it later: then it was acknowledged, and discarding it could
//! lose a committed write.
//!
//! One rule tells them apart: a batch is written only after the previous one is durable. So a bad
//! batch with a valid one anywhere after it is corruption, and only the very last batch can be
//! torn. Each checksum has a secret key, and also covers the batch's location and the previous
//! checksum, so stale, misplaced or forged data is never taken for a batch.
//!
//! That leaves the last batches, because one bad block can destroy them all. So an idle member
//! records the journal's end in another file ([`Journal::record_end`]), and a journal that ends
//! before that point is corrupt.
//!
//! A block that the disk cannot read is corruption, too, even in the last batch. Only after the end
//! mark is it harmless. It is then overwritten, so that the disk replaces it.
//!
//! A failed write or sync is not retried, because the contents of the file are then unknown. The
//! journal refuses all further calls, and the member stops. The exception is a write that finds the
//! disk full: it is repeated in full, before any sync, as long as the reserve can release space.
//!
//! # Checkpoints and free space
//!
//! Replaying the journal from its beginning would take ever longer. A checkpoint
//! ([`CheckpointWriter`]) has the state at one index, and the [`Position`] in the journal from
//! which to replay. A start loads [`newest_checkpoint`], and replays only the rest. The previous
//! checkpoint is kept in case the newest is corrupt.
//!
//! The journal is also where values are stored: the state refers to them by their location
//! ([`EntryAt`]), and a checkpoint does not copy them. So an old segment stays while it has live
//! values. If only a few are left, the member copies them to the end ([`Journal::append_copies`]).
//! [`Journal::free`] releases the segments that neither checkpoint needs. Freeing space thus takes
//! space first, which the [`Reserve`] sets aside.
//!
//! # Example
//!
//! ```
//! use quorate_log::{
//!     Config, Disk, Entry, EntryKind, HardState, Identity, Journal, LogError, MemoryDisk,
//!     segment_name,
//! };
//!
//! let disk = MemoryDisk::default();
//! let config = Config::fixed(4096);
//! let random = [7; 16];
//! let cluster = 1;
//! let member = 1;
//! let directory = Identity::create(&disk, config, random, cluster, member)?.directory;
//! let open = || Journal::open(disk.clone(), directory, config, None);
//!
//! // Write three entries, each in a batch of its own.
//! let (mut journal, _) = open()?;
//! let hard = HardState { term: 1, vote: member, commit: 0 };
//! let mut locations = Vec::new();
//! for index in 1..=3 {
//!     let entry = Entry { index, term: 1, kind: EntryKind::Normal, data: "command".into() };
//!     journal.append(Some(hard), &[entry], 0, &mut locations)?;
//!     journal.sync()?;
//! }
//! drop(journal);
//! let damage = |index: usize| {
//!     let (_, at) = locations[index - 1];
//!     disk.write_at(&segment_name(at.segment), at.offset.into(), b"?")
//! };
//!
//! // Its end was not recorded, so a bad last batch looks like a torn write. It is discarded.
//! damage(3)?;
//! let (_, recovered) = open()?;
//! assert!(recovered.torn.is_some());
//! assert_eq!((recovered.last_index, recovered.hard.vote), (2, member));
//!
//! // That start has recorded the end. Now a bad last batch was durable once, and opening fails.
//! damage(2)?;
//! assert!(matches!(open(), Err(LogError::Corrupt(_))));
//! # Ok::<(), LogError>(())
//! ```
//!
//! # Invariants
//!
//! LOG-1: everything that a finished [`Journal::sync`] covers is replayed in order, or opening
//!     fails.
//! LOG-2: an entry at index i replaces all entries with index ≥ i that were written before it. On
//!     disk nothing is overwritten.
//! LOG-3: only the last batch may be incomplete, and only after the recorded end; it is then
//!     discarded. Any other bad batch is corruption, and opening fails.
//! LOG-4: batches are written to a segment only after it is durable under its final name, and after
//!     the previous segment ends with a durable `Sealed` record.
//! LOG-5: a checkpoint gets its final name only after all its bytes are durable.
//! LOG-6: an unreadable block is never taken for a torn batch or for the end of the journal. The
//!     journal ends only where the next batch's header is readable.
//! LOG-7: the old contents of a reused file never pass for a batch, even if a client chose them.
//! LOG-8: the journal ends cleanly where its only end mark is. Any other end is reported as torn,
//!     and is clean after the next start.
//! LOG-9: files from different moments are not one directory. Opening fails if a file is from a
//!     later start than the identity, or if a segment ends before another file expects it to.
//!
//! Formats: docs/formats/log.md, docs/formats/data-dir.md.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod batch;
mod batch_reader;
mod bytes;
mod checkpoint;
mod defrag_record;
mod directory_id;
mod disk;
mod end_record;
mod error;
mod files;
mod format;
mod identity;
mod identity_file;
mod journal;
mod memory;
mod names;
mod position;
mod read_checkpoint;
mod record;
mod replay;
mod reserve;
mod rewind;
mod salvage;
mod scan;
mod sealed;
mod segment;
mod verify;
mod window;

pub use checkpoint::{CheckpointHead, CheckpointWriter, remove_unfinished_checkpoint};
pub use defrag_record::{DEFRAG_FILE, DefragRecord};
pub use directory_id::DirectoryId;
pub use disk::{Disk, DiskError, DiskErrorKind, file_exists, read_file, replace_file};
pub use error::{Corrupt, FORMAT_VERSION, LogError, UPGRADED_VERSION, identity_version};
pub use files::{Files, ReadFiles};
pub use format::check_format;
pub use identity_file::Identity;
pub use journal::Journal;
pub use memory::MemoryDisk;
pub use names::{END_RECORD_FILE, FileKind};
pub use position::{EntryAt, Position};
pub use read_checkpoint::{
    CheckpointReader, NewestCheckpoint, newest_checkpoint, retire_checkpoints,
};
pub use record::{CopiedValue, Entry, EntryKind, HardState, MAX_NUMBER};
pub use replay::{CopyLocation, Recovered, Torn};
pub use reserve::{
    Batches, RESERVE_SEGMENTS, Reserve, ReserveState, create_marker, prepare_segment,
};
pub use scan::{FoundEntry, Remains, Run, directory_id, has_entries, scan};
pub use sealed::{Payload, SealedSegment};
pub use segment::{Config, list_segments, segment_name, segment_number};
pub use verify::{CheckpointReport, Report, SegmentReport, verify};
