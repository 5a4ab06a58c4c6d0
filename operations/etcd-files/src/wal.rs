//! etcd's write-ahead log.
//!
//! It is a sequence of files, each preallocated with zeros. Only the last one may end in a torn
//! record, which was never acknowledged; anything else that does not verify is corruption, and
//! refused.
//!
//! The bytes are in docs/formats/etcd.md.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use prost::Message;
use prost::encoding::decode_varint;

/// A disk writes a sector completely or not at all.
const SECTOR_BYTES: usize = 512;
/// Bytes of the length before a record.
const FRAME_BYTES: usize = 8;

/// A file named `NUMBER-INDEX` or `INDEX`, in hexadecimal.
pub(crate) struct NumberedFile {
    /// 0 if the name has only an index.
    pub(crate) number: u64,
    /// Index of a log entry.
    pub(crate) index: u64,
    pub(crate) path: PathBuf,
}

/// The files with this ending, in order.
pub(crate) fn numbered_files(dir: &Path, ending: &str) -> io::Result<Vec<NumberedFile>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str());
        let numbers = name.and_then(|name| name.strip_suffix(ending));
        let numbers = numbers.map(|name| name.split_once('-').unwrap_or(("0", name)));
        let hex = |text| u64::from_str_radix(text, 16).ok();
        if let Some((number, index)) = numbers.and_then(|(a, b)| hex(a).zip(hex(b))) {
            files.push(NumberedFile { number, index, path });
        }
    }
    files.sort_unstable_by_key(|file| (file.number, file.index));
    Ok(files)
}

#[derive(Clone, PartialEq, Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(uint32, required, tag = "2")]
    crc: u32,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

const METADATA: i64 = 1;
const ENTRY: i64 = 2;
const STATE: i64 = 3;
const CRC: i64 = 4;
const SNAPSHOT: i64 = 5;

/// An entry of etcd's Raft log.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    /// 0 is a request, anything else changes the members.
    #[prost(int32, tag = "1")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Ids {
    #[prost(uint64, tag = "1")]
    pub(crate) member: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) cluster: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ConfState {
    #[prost(uint64, repeated, packed = "false", tag = "1")]
    pub(crate) voters: Vec<u64>,
    #[prost(uint64, repeated, packed = "false", tag = "2")]
    pub(crate) learners: Vec<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct SnapshotRecord {
    #[prost(uint64, required, tag = "1")]
    index: u64,
    #[prost(uint64, required, tag = "2")]
    term: u64,
    #[prost(message, optional, tag = "3")]
    conf: Option<ConfState>,
}

#[derive(Clone, PartialEq, Message)]
struct HardState {
    #[prost(uint64, tag = "1")]
    term: u64,
    #[prost(uint64, tag = "3")]
    commit: u64,
}

/// The entries of all files.
#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Without gaps.
    pub(crate) entries: Vec<Entry>,
    /// The term and index of the last entry in the files that were read, even if it is not needed.
    pub(crate) last_entry: Option<(u64, u64)>,
    /// The log has had all entries up to this one, in its files or in a snapshot.
    pub(crate) last_index: u64,
    /// The last entry in the newest snapshot that these files mention.
    pub(crate) snapshot_index: u64,
    /// The last entry that this member knew to be committed.
    pub(crate) commit: u64,
    /// The member's last term.
    pub(crate) term: u64,
    pub(crate) ids: Ids,
    /// Whether it ends in a torn record.
    pub(crate) is_torn: bool,
}

/// Why a log cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A system call failed.
    #[error("{}: {error}", path.display())]
    Io {
        /// A file or directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// A file is missing.
    #[error(
        "{}: log files after entry {after} are missing; import a snapshot or another member's \
         directory", dir.display()
    )]
    Gap {
        /// The directory of the log.
        dir: PathBuf,
        /// The last entry that is not needed.
        after: u64,
    },
    /// It is corrupt.
    #[error(
        "{}: {what} at byte {offset}: the log is corrupt; import a snapshot or another member's \
         directory", path.display()
    )]
    Corrupt {
        /// A file of the log.
        path: PathBuf,
        /// Position in the file.
        offset: usize,
        /// What is wrong.
        what: &'static str,
    },
}

/// Reads the entries after `after`. `is_needed` decides whether the data of an entry is kept; it is
/// called for older entries too.
pub(crate) fn read(
    dir: &Path,
    after: u64,
    is_needed: &mut dyn FnMut(&Entry) -> bool,
) -> Result<Log, WalError> {
    let gap = || WalError::Gap { dir: dir.to_owned(), after };
    // The index is that of a file's first entry.
    let files = numbered_files(dir, ".wal").map_err(io(dir))?;
    let first = files.iter().rposition(|file| file.index <= after.saturating_add(1));
    let files = &files[first.ok_or_else(gap)?..];
    if files.windows(2).any(|two| two[1].number != two[0].number + 1) {
        return Err(gap());
    }
    let log = Log { last_index: files[0].index.saturating_sub(1), ..Log::default() };
    let mut reading = Reading { after, is_needed, crc: 0, log };
    for (number, file) in files.iter().enumerate() {
        // A file has 64 MB, which may be more than the memory limit.
        let opened = BufReader::new(File::open(&file.path).map_err(io(&file.path))?);
        let is_last = number + 1 == files.len();
        let read = reading.take_file(opened, is_last).map_err(io(&file.path))?;
        read.map_err(|(offset, what)| WalError::Corrupt { path: file.path.clone(), offset, what })?;
    }
    Ok(reading.log)
}

/// A log with one committed entry, and the record of a snapshot at that entry.
pub(crate) fn first_file(ids: &Ids, entry: &Entry, conf: ConfState, last_term: u64) -> Vec<u8> {
    let index = entry.index;
    let term = entry.term;
    let conf = Some(conf);
    let state = HardState { term: last_term.max(term), commit: index };
    let snapshot = SnapshotRecord { index, term, conf };
    let mut file = Vec::new();
    let mut crc = 0;
    for (kind, data) in [
        (CRC, Vec::new()),
        (METADATA, ids.encode_to_vec()),
        (SNAPSHOT, SnapshotRecord::default().encode_to_vec()),
        (ENTRY, entry.encode_to_vec()),
        (STATE, state.encode_to_vec()),
        (SNAPSHOT, snapshot.encode_to_vec()),
    ] {
        crc = add(crc, &data);
        append(&mut file, kind, crc, data.into());
    }
    file
}

fn append(file: &mut Vec<u8>, kind: i64, crc: u32, data: Bytes) {
    let mut bytes = Record { kind, crc, data }.encode_to_vec();
    let padding = (8 - bytes.len() % 8) % 8;
    let mut length = bytes.len() as u64;
    if padding > 0 {
        length |= (0x80 | padding as u64) << 56;
    }
    bytes.resize(bytes.len() + padding, 0);
    file.extend_from_slice(&length.to_le_bytes());
    file.extend_from_slice(&bytes);
}

fn io(path: &Path) -> impl FnOnce(io::Error) -> WalError {
    let path = path.to_owned();
    move |error| WalError::Io { path, error }
}

/// Position and kind of a corruption.
type Corruption = (usize, &'static str);

struct Reading<'a> {
    after: u64,
    is_needed: &'a mut dyn FnMut(&Entry) -> bool,
    /// Checksum of all records so far; 0 before the first.
    crc: u32,
    log: Log,
}

impl Reading<'_> {
    fn take_file(
        &mut self,
        mut file: impl BufRead,
        is_last: bool,
    ) -> io::Result<Result<(), Corruption>> {
        let mut at = 0;
        let mut head = read_up_to(&mut file, FRAME_BYTES)?;
        while let Some(frame) = frame(&head) {
            let start = at + FRAME_BYTES;
            let written = read_up_to(&mut file, frame.bytes + frame.padding)?;
            let taken = if written.len() == frame.bytes + frame.padding {
                self.take(written.slice(..frame.bytes))
            } else {
                Err("a record that extends beyond the end of the file")
            };
            if let Err(what) = taken {
                self.log.is_torn = is_last && is_torn(&written, start, &frame);
                return Ok(self.log.is_torn.then_some(()).ok_or((at, what)));
            }
            at = start + written.len();
            head = read_up_to(&mut file, FRAME_BYTES)?;
        }
        self.log.is_torn = is_last && !are_all_zeros(io::Cursor::new(head).chain(file))?;
        Ok(Ok(()))
    }

    fn take(&mut self, record: Bytes) -> Result<(), &'static str> {
        let unreadable = |_| "an unreadable record";
        let record = Record::decode(record).map_err(unreadable)?;
        if record.kind == CRC {
            // The checksum of the files before, which is unknown for the first one that is read.
            if self.crc != 0 && self.crc != record.crc {
                return Err("a gap before this file");
            }
            self.crc = record.crc;
            return Ok(());
        }
        let sum = add(self.crc, &record.data);
        if sum != record.crc {
            return Err("a checksum mismatch");
        }
        self.crc = sum;
        match record.kind {
            ENTRY => self.push(Entry::decode(record.data).map_err(unreadable)?),
            STATE => {
                let state = HardState::decode(record.data).map_err(unreadable)?;
                self.log.term = state.term;
                self.log.commit = state.commit;
                Ok(())
            }
            METADATA => self.log.ids.merge(record.data).map_err(unreadable),
            SNAPSHOT => {
                let snapshot = SnapshotRecord::decode(record.data).map_err(unreadable)?;
                self.log.snapshot_index = snapshot.index;
                Ok(())
            }
            _ => Err("an unknown record type"),
        }
    }

    /// An entry replaces the one with its index and all later ones. Gaps are valid up to `after`:
    /// they are left when a leader sends its state.
    fn push(&mut self, mut entry: Entry) -> Result<(), &'static str> {
        let is_needed = (self.is_needed)(&entry);
        self.log.last_entry = Some((entry.term, entry.index));
        self.log.last_index = entry.index;
        let entries = &mut self.log.entries;
        let Some(offset) = entry.index.checked_sub(self.after.saturating_add(1)) else {
            entries.clear();
            return Ok(());
        };
        if offset > entries.len() as u64 {
            return Err("a gap before an entry");
        }
        entries.truncate(offset as usize);
        // A copy, or it would keep the whole file in memory.
        entry.data = if is_needed { Bytes::copy_from_slice(&entry.data) } else { Bytes::new() };
        entries.push(entry);
        Ok(())
    }
}

/// Returns fewer bytes only at the end of the file.
fn read_up_to(file: impl io::Read, count: usize) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.take(count as u64).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

fn are_all_zeros(mut file: impl BufRead) -> io::Result<bool> {
    const ZEROS: [u8; 4096] = [0; _];
    loop {
        let buffer = file.fill_buf()?;
        let count = buffer.len().min(ZEROS.len());
        if count == 0 || buffer[..count] != ZEROS[..count] {
            return Ok(count == 0);
        }
        file.consume(count);
    }
}

struct Frame {
    bytes: usize,
    padding: usize,
}

/// Reads the length before a record. `None` at the end, where the preallocated zeros begin.
fn frame(head: &[u8]) -> Option<Frame> {
    let length = head.first_chunk().copied().map(u64::from_le_bytes)?;
    let padding = match length >> 63 {
        1 => (length >> 56) as usize & 7,
        _ => 0,
    };
    (length != 0).then_some(Frame { bytes: (length & ((1 << 56) - 1)) as usize, padding })
}

/// Whether the end or a sector of a record was not written before a power loss. `written` is the
/// rest of the record, at `start` in the file. A corrupt length looks the same, but contradicts the
/// record's own fields.
fn is_torn(written: &[u8], start: usize, frame: &Frame) -> bool {
    if encoded_length(written).is_some_and(|bytes| bytes != frame.bytes as u64) {
        return false;
    }
    let (head, rest) = written.split_at((SECTOR_BYTES - start % SECTOR_BYTES).min(written.len()));
    let mut sectors = std::iter::once(head).chain(rest.chunks(SECTOR_BYTES));
    written.len() < frame.bytes + frame.padding
        || sectors.any(|sector| !sector.is_empty() && sector.iter().all(|byte| *byte == 0))
}

/// A record's length according to its fields. `None` if they were not written.
fn encoded_length(record: &[u8]) -> Option<u64> {
    let mut rest = record;
    let mut last = 0;
    for field in [0x08, 0x10, 0x1a] {
        match rest.split_first() {
            None | Some((0, _)) => return None,
            Some((tag, after)) if *tag == field => rest = after,
            Some(_) => return Some(0),
        }
        last = decode_varint(&mut rest).ok()?;
    }
    Some((record.len() - rest.len()) as u64 + last)
}

/// Continues the CRC32C `crc` with `bytes`.
pub(crate) fn add(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    u32::try_from(digest.finalize()).expect("a CRC32 has 32 bits")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log file with these entries.
    fn file(crc: &mut u32, entries: &[(u64, u64, &str)]) -> Vec<u8> {
        let mut file = Vec::new();
        let mut put = |kind, crc, data: Vec<u8>| append(&mut file, kind, crc, data.into());
        put(CRC, *crc, Vec::new());
        for (term, index, data) in entries {
            let entry = Entry {
                kind: 0,
                term: *term,
                index: *index,
                data: Bytes::copy_from_slice(data.as_bytes()),
            };
            let data = entry.encode_to_vec();
            *crc = add(*crc, &data);
            put(ENTRY, *crc, data);
        }
        file
    }

    fn read_all(files: &[Vec<u8>], after: u64) -> Result<Vec<String>, String> {
        let dir = tempfile::tempdir().unwrap();
        for (number, bytes) in files.iter().enumerate() {
            let name = format!("{number:016x}-{:016x}.wal", number * 3);
            std::fs::write(dir.path().join(name), bytes).unwrap();
        }
        let log = read(dir.path(), after, &mut |_| true).map_err(|error| error.to_string())?;
        let describe = |entry: &Entry| {
            let data = String::from_utf8_lossy(&entry.data);
            format!("{}.{} {}", entry.term, entry.index, data.chars().next().unwrap_or(' '))
        };
        let torn = log.is_torn.then(|| "torn".to_owned());
        Ok(log.entries.iter().map(describe).chain(torn).collect())
    }

    #[test]
    fn later_terms_replace_entries_across_files() {
        let mut crc = 0;
        let first = file(&mut crc, &[(1, 1, "a"), (1, 2, "b"), (1, 3, "c")]);
        let mut second = file(&mut crc, &[(2, 2, "d"), (2, 3, "e")]);
        second.resize(second.len() + 4_096, 0);
        let all = ["1.1 a", "2.2 d", "2.3 e"].map(str::to_owned);
        assert_eq!(read_all(&[first.clone(), second.clone()], 0).unwrap(), all);
        assert_eq!(read_all(&[first.clone(), second.clone()], 1).unwrap(), all[1..]);
        let mut other = 7;
        let unrelated = file(&mut other, &[(2, 4, "d")]);
        let error = read_all(&[first, unrelated], 0).unwrap_err();
        assert!(error.contains("a gap before this file at byte 0"), "{error}");
        // The state that a leader sent replaces entries.
        let sent = file(&mut 0, &[(1, 1, "a"), (1, 9, "b")]);
        assert_eq!(read_all(std::slice::from_ref(&sent), 8).unwrap(), ["1.9 b"]);
        let error = read_all(&[sent], 4).unwrap_err();
        assert!(error.contains("a gap before an entry"), "{error}");
    }

    #[test]
    fn an_applied_entry_replaces_the_later_ones_of_an_older_term() {
        let log = file(&mut 0, &[(1, 1, "a"), (1, 2, "b"), (2, 1, "c")]);
        assert_eq!(read_all(&[log], 1).unwrap(), [""; 0]);
    }

    #[test]
    fn only_the_end_of_the_last_file_may_be_torn() {
        let long = "x".repeat(2_000);
        let complete = |crc: &mut u32| file(crc, &[(1, 1, "a"), (1, 2, &long)]);
        let mut crc = 0;
        let bytes = complete(&mut crc);
        let follows = file(&mut crc, &[(1, 3, "b")]);
        let read_last = |last: Vec<u8>| read_all(&[last], 0);
        for cut in [bytes.len() - 1, bytes.len() - 1_990] {
            assert_eq!(read_last(bytes[..cut].to_vec()).unwrap(), ["1.1 a", "torn"]);
        }
        let mut sector = bytes.clone();
        sector[1_024..1_536].fill(0);
        assert_eq!(read_last(sector.clone()).unwrap(), ["1.1 a", "torn"]);
        let mut first = bytes.clone();
        first[..512].fill(0);
        assert_eq!(read_last(first).unwrap(), ["torn"]);
        let mut corrupt = bytes.clone();
        corrupt[1_100] ^= 1;
        for files in [vec![corrupt], vec![sector, follows]] {
            let error = read_all(&files, 0).unwrap_err();
            assert!(error.contains("a checksum mismatch"), "{error}");
        }
        // Changes the length of the second record.
        for bit in [10, 20, 40] {
            let mut longer = bytes.clone();
            longer.resize(1 << 16, 0);
            longer[FRAME_BYTES + 8 + bit / 8] ^= 1 << (bit % 8);
            read_all(&[longer], 0).unwrap_err();
        }
    }
}
