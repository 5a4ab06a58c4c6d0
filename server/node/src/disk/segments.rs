//! Memory-mapped segment files, for readers on any thread.
//!
//! A segment is mapped read-only when [`Segments`] is opened or when its file is prepared, and
//! stays mapped until it is freed. Values are read through a [`Reader`], which locks the table of
//! mappings for one request or one chunk of work. The log thread changes the table between readers.
//!
//! A mapping is read only where its pages are in memory (`residency`). Any other page would block
//! the thread or, if the disk cannot read it, end the process ([`sigbus`]). A non-blocking reader
//! reports such bytes, so that another thread can load them. A blocking reader loads them itself.
//! Both use a system call, so a bad block is an error, and its value is repaired like corrupt data.
//!
//! A segment that cannot be mapped, as on some network file systems, is never in memory. So all its
//! values are read with system calls.
//!
//! A load reads only the pages of the spans that a reader has announced: the next value that it
//! needs is rarely the next one in the log.
//!
//! `unsafe` is used here, in `residency` and in [`sigbus`]: readers hold slices of files that the
//! log thread still writes to.
//!
//! SEGMENTS-1: a span (segment, offset and length) that the log thread has reported lies in a
//!     segment of the table, until that segment is freed.
//! SEGMENTS-2: while a reader exists, nothing is mapped or unmapped, so its slices stay valid.
//!
//! The state machine is locked before a reader is created (LOCKS-1). A value must be read under the
//! same lock of the state machine under which its span was found, because its segment may be freed
//! afterwards.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Once, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::Instant;

use memmap2::{Advice, MmapOptions, MmapRaw};
use quorate_log::{Disk, DiskError, segment_name, segment_number};
use quorate_planted::test_assert;
use quorate_store::{BytesError, CorruptValue, ValueAt};
use rustix::fs::OFlags;
use rustix::param::page_size;

use super::fs::stat;
use super::residency::Residency;
use super::{FsDisk, sigbus};
use crate::unlocked::Unlocked;

/// Neighbouring spans are requested from the disk as one read of up to this many bytes.
const MAX_READ_BYTES: u32 = 128 << 10;
/// Reads that one fetch has queued at the disk, at most. A sync of the log may wait behind them.
const QUEUED_READS: usize = 8;
/// A reader looks at the clock once for this many spans.
const SPANS_PER_CLOCK_READ: u64 = 8;

/// The mapped segments of a data directory.
#[derive(Debug)]
pub struct Segments {
    disk: FsDisk,
    /// The origin of the times for [`Residency`].
    opened: Instant,
    table: RwLock<Table>,
    unmapped_warning: Once,
}

#[derive(Debug, Default)]
struct Table {
    /// Ordered by number.
    segments: Vec<Segment>,
}

#[derive(Debug)]
struct Segment {
    number: u32,
    /// The inode of the file, since another file may have its name by now; `None` if unknown.
    inode: Option<u64>,
    /// The file's length; the maximum if it is unknown, so that no span counts as missing.
    bytes: u64,
    /// `None` if the file could not be mapped.
    mapping: Option<Mapping>,
}

#[derive(Debug)]
struct Mapping {
    /// Shared with threads that load its pages, which must not lock the table meanwhile.
    map: Arc<MmapRaw>,
    residency: Residency,
    _watched: Option<sigbus::Watched>,
}

/// Spans that were loaded from the disk for a non-blocking reader.
pub type Fetched = BTreeMap<ValueAt, Vec<u8>>;

impl Segments {
    /// Maps the segments of a data directory.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn open(disk: &FsDisk) -> Result<Arc<Self>, DiskError> {
        sigbus::install();
        let segments = Self {
            disk: disk.untimed(),
            opened: Instant::now(),
            table: RwLock::default(),
            unmapped_warning: Once::new(),
        };
        for number in disk.list()?.iter().filter_map(|name| segment_number(name)) {
            segments.map(number);
        }
        Ok(Arc::new(segments))
    }

    /// The directory that the segments are in.
    pub fn disk(&self) -> &FsDisk {
        &self.disk
    }

    /// The length of a segment, in bytes; 0 if there is none with this number.
    pub(crate) fn segment_bytes(&self, number: u32) -> u64 {
        self.table().get(number).map_or(0, |segment| segment.bytes)
    }

    /// A blocking reader, for bounded work: the log thread waits until it is dropped (SEGMENTS-2).
    pub fn reader<'a>(&'a self, _: &'a mut Unlocked) -> Reader<'a> {
        Reader {
            segments: self,
            table: self.table(),
            span_count: Cell::new(0),
            now_ms: Cell::new(0),
            fetched: None,
            cold: RefCell::default(),
            corrupt: RefCell::default(),
        }
    }

    /// A non-blocking reader: it reads only `fetched` spans and pages in memory.
    pub fn nonblocking_reader<'a>(
        &'a self,
        unlocked: &'a mut Unlocked,
        fetched: &'a Fetched,
    ) -> Reader<'a> {
        Reader { fetched: Some(fetched), ..self.reader(unlocked) }
    }

    /// Reads the spans that a non-blocking reader needs from the disk. Unreadable bytes are missing
    /// from a result, which therefore fails its checksum.
    pub fn fetch(&self, spans: &[ValueAt]) -> Vec<Vec<u8>> {
        self.read_all(spans).collect()
    }

    /// As [`Self::fetch`], but returns each span as soon as it is read.
    pub(crate) fn read_all(&self, spans: &[ValueAt]) -> impl Iterator<Item = Vec<u8>> {
        let reads = merge(spans);
        let mut queued = 0;
        let mut finished = 0;
        spans.iter().map(move |span| {
            finished += usize::from(!covers(&reads[finished], span));
            // Keep a sliding window of requests, so that the disk works on several in parallel. The
            // kernel then reads no other pages.
            let window_end = reads.len().min(finished + QUEUED_READS);
            for read in &reads[std::mem::replace(&mut queued, window_end)..window_end] {
                if let Some(map) = self.mapping_if_cold(*read) {
                    // It is only a hint.
                    let offset = read.offset as usize;
                    let _ = map.advise_range(Advice::WillNeed, offset, read.len as usize);
                }
            }
            let bytes = or_empty(*span, self.read_unless_freed(*span));
            if bytes.len() == span.len as usize {
                // After an error, the next reader only has to fetch the span again.
                let _ = self.populate(*span);
            }
            bytes
        })
    }

    /// Brings a span into the page cache, which reading it does not on file systems such as ZFS.
    fn populate(&self, span: ValueAt) -> io::Result<()> {
        let Some(map) = self.mapping_if_cold(span) else {
            return Ok(());
        };
        let address = map.as_ptr().wrapping_add(span.offset as usize);
        quorate_os::populate_mapping(address, span.len as usize)
    }

    /// The mapping of a span that is not in memory.
    fn mapping_if_cold(&self, span: ValueAt) -> Option<Arc<MmapRaw>> {
        let table = self.table();
        let Mapping { map, residency, .. } = table.get(span.segment)?.mapping.as_ref()?;
        let offset = span.offset as usize;
        let len = span.len as usize;
        let now_ms = self.opened.elapsed().as_millis() as u64;
        let is_cold = offset + len <= map.len() && !residency.contains(map, offset, len, now_ms);
        is_cold.then(|| map.clone())
    }

    /// Copies a span. Unlike a blocking reader, it holds no lock while it waits for the disk: the
    /// log thread would wait for that lock, and all other readers behind the log thread.
    pub(crate) fn copy(&self, thread: &mut Unlocked, span: ValueAt) -> Result<Vec<u8>, BytesError> {
        // The reader is a temporary, so the table is unlocked again after this statement.
        let resident = self.reader(thread).bytes(span).map(<[u8]>::to_vec);
        match resident {
            Err(BytesError::NotResident) => Ok(or_empty(span, self.read_unless_freed(span))),
            result => result,
        }
    }

    fn read(&self, cold: ValueAt) -> Result<Vec<u8>, DiskError> {
        let mut bytes = vec![0; cold.len as usize];
        let count =
            self.disk.read_at(&segment_name(cold.segment), cold.offset.into(), &mut bytes)?;
        bytes.truncate(count);
        Ok(bytes)
    }

    /// Reads a span without a lock on the table, so its segment may have been freed. The result is
    /// then empty, and the reader's next attempt finds the value at its new location.
    fn read_unless_freed(&self, cold: ValueAt) -> Result<Vec<u8>, DiskError> {
        let result = self.read(cold);
        // Also after a successful read: the file may have been reused since it was opened.
        if self.table().get(cold.segment).is_some() { result } else { Ok(Vec::new()) }
    }

    /// Adds the file of a segment, in place of an older file with the same number, and maps it if
    /// possible.
    pub(super) fn map(&self, number: u32) {
        let file = segment_name(number);
        let stat = match stat(&self.disk, &file) {
            Ok(stat) => Some(stat),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                tracing::error!(file, %error, "cannot find a segment");
                return;
            }
            // Nobody adds the segment later, and its values must be readable (SEGMENTS-1).
            Err(error) => {
                tracing::warn!(file, %error, "cannot read the metadata of a segment");
                None
            }
        };
        let mapping = self.try_map(number);
        if let Err(error) = &mapping {
            self.unmapped_warning.call_once(|| {
                tracing::warn!(file, %error, "cannot map a segment, so reads will be slower");
            });
        }
        let bytes = match &stat {
            Some(stat) => u64::try_from(stat.st_size).unwrap_or(0),
            None => self.disk.len(&file).unwrap_or(u32::MAX.into()),
        };
        let inode = stat.map(|stat| stat.st_ino);
        let segment = Segment { number, inode, bytes, mapping: mapping.ok() };
        let mut table = self.table_mut();
        match table.find(number) {
            // The segment was mapped when `Segments` was opened, but its file was created again.
            Ok(at) => table.segments[at] = segment,
            Err(at) => table.segments.insert(at, segment),
        }
        test_assert!(
            table.segments.is_sorted_by(|a, b| a.number < b.number),
            "SEGMENTS-1: `find` needs each segment once, in order"
        );
    }

    fn try_map(&self, number: u32) -> io::Result<Mapping> {
        let file = self.disk.open_file(&segment_name(number), OFlags::RDONLY)?;
        let map = MmapOptions::new().map_raw_read_only(&file)?;
        Ok(Mapping {
            _watched: sigbus::watch(map.as_ptr().addr(), map.len(), number),
            residency: Residency::new(map.len()),
            map: Arc::new(map),
        })
    }

    /// Maps a segment unless this very file is mapped. The journal creates segments, and replaces
    /// those of an earlier run that are incomplete or have another length.
    pub(super) fn ensure_mapped(&self, number: u32) {
        let inode = self.inode(number).ok();
        let is_mapped = inode.is_some()
            && self.table().get(number).is_some_and(|segment| segment.inode == inode);
        if !is_mapped {
            self.map(number);
        }
    }

    /// Unmaps the files that the journal has removed or replaced, which frees their disk space.
    pub(crate) fn unmap_removed(&self) {
        let identify = |segment: &Segment| (segment.number, segment.inode);
        // Copy the list, so that the table is not locked during the system calls below.
        let mapped: Vec<(u32, Option<u64>)> = self.table().segments.iter().map(identify).collect();
        let is_removed = |(number, inode): &(u32, Option<u64>)| match self.inode(*number) {
            Ok(current) => inode.is_some_and(|inode| inode != current),
            // After any other error the file may still exist, and readers may need it.
            Err(error) => error.kind() == io::ErrorKind::NotFound,
        };
        let removed = mapped.into_iter().filter(is_removed);
        self.unmap(&removed.map(|(number, _)| number).collect::<Vec<_>>());
    }

    fn inode(&self, number: u32) -> io::Result<u64> {
        Ok(stat(&self.disk, &segment_name(number))?.st_ino)
    }

    /// Unmaps freed segments, once no reader may hold a slice of them.
    pub(super) fn unmap(&self, freed: &[u32]) {
        let mut table = self.table_mut();
        let is_freed = |segment: &mut Segment| freed.contains(&segment.number);
        let gone: Vec<Segment> = table.segments.extract_if(.., is_freed).collect();
        // Unmap without the lock, so that readers do not wait for the system call.
        drop(table);
        drop(gone);
    }

    fn table(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn table_mut(&self) -> RwLockWriteGuard<'_, Table> {
        // The table is consistent at every moment, even after a panic.
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Logs a failed read. The empty result fails the value's checksum.
fn or_empty(span: ValueAt, read: Result<Vec<u8>, DiskError>) -> Vec<u8> {
    read.unwrap_or_else(|error| {
        tracing::error!(%error, offset = span.offset, "cannot read a value");
        Vec::new()
    })
}

/// The reads for these spans, in their order. Spans that follow each other without a whole page in
/// between share one.
fn merge(spans: &[ValueAt]) -> Vec<ValueAt> {
    let page_bytes = page_size() as u32;
    let mut reads: Vec<ValueAt> = Vec::new();
    for span in spans {
        if let Some(read) = reads.last_mut()
            && read.segment == span.segment
            && let Some(start) = span.offset.checked_sub(read.offset)
        {
            let len = read.len.max(start.saturating_add(span.len));
            let is_near = start < read.len.saturating_add(page_bytes);
            if is_near && len <= MAX_READ_BYTES.max(read.len) {
                read.len = len;
                continue;
            }
        }
        reads.push(*span);
    }
    reads
}

fn covers(read: &ValueAt, span: &ValueAt) -> bool {
    let end = |at: &ValueAt| u64::from(at.offset) + u64::from(at.len);
    read.segment == span.segment && read.offset <= span.offset && end(span) <= end(read)
}

impl Table {
    fn find(&self, number: u32) -> Result<usize, usize> {
        self.segments.binary_search_by_key(&number, |segment| segment.number)
    }

    fn get(&self, number: u32) -> Option<&Segment> {
        self.find(number).ok().map(|at| &self.segments[at])
    }
}

/// A view of the mapped segments. Its slices live as long as the reader.
#[derive(Debug)]
pub struct Reader<'a> {
    segments: &'a Segments,
    table: RwLockReadGuard<'a, Table>,
    /// The number of spans whose residency it has looked up.
    span_count: Cell<u64>,
    now_ms: Cell<u64>,
    /// The loaded spans of a non-blocking reader; `None` for a blocking one.
    fetched: Option<&'a Fetched>,
    cold: RefCell<BTreeSet<ValueAt>>,
    corrupt: RefCell<Option<CorruptValue>>,
}

impl Reader<'_> {
    /// As [`Self::bytes`], but a blocking reader loads a span that is not in memory.
    #[inline]
    pub(crate) fn value(&self, span: ValueAt) -> Result<Cow<'_, [u8]>, BytesError> {
        match self.bytes(span) {
            Err(BytesError::NotResident) if self.fetched.is_none() => {
                Ok(Cow::Owned(or_empty(span, self.segments.read(span))))
            }
            result => result.map(Cow::Borrowed),
        }
    }

    /// The bytes of a span that is in memory, without checking a checksum.
    ///
    /// Only for spans that the journal has returned and reported as durable: their bytes are not
    /// written again while anything can refer to them.
    ///
    /// # Errors
    /// [`BytesError`].
    #[inline]
    pub(crate) fn bytes(&self, span: ValueAt) -> Result<&[u8], BytesError> {
        let segment = self.table.get(span.segment).ok_or(BytesError::Missing)?;
        let offset = span.offset as usize;
        let len = span.len as usize;
        if (offset + len) as u64 > segment.bytes {
            return Err(BytesError::Missing);
        }
        // Prefer a fetched copy. Its pages may already be evicted again, and the read must finish.
        if let Some(bytes) = self.fetched.and_then(|fetched| fetched.get(&span)) {
            return Ok(bytes);
        }
        let Some(Mapping { map, residency, .. }) = &segment.mapping else {
            return Err(self.note_cold(span));
        };
        if offset + len > map.len() || !residency.contains(map, offset, len, self.recent_time_ms())
        {
            return Err(self.note_cold(span));
        }
        #[allow(unsafe_code)]
        // SAFETY: The range lies within the mapping, which lives as long as `self` locks the table:
        // `map` and `unmap` change it only under the write lock. A segment is freed only when two
        // checkpoints no longer need it, so the store refers to no span in it any more. A task
        // that found a span earlier has read it under the same lock of the state machine, and its
        // slice ended with its reader. The file never shrinks (it is filled before its first use),
        // and is reused under another number only after it was unmapped here. The log thread writes
        // other bytes of the same file, but never these: nothing is rewritten (LOG-2 of
        // `quorate_log`), and callers ask only for durable spans. `Journal::open` repairs a torn
        // tail and rewrites the last batch (with the same bytes) before there is a reader. The
        // directory's lock keeps other processes out.
        Ok(unsafe { std::slice::from_raw_parts(map.as_ptr().add(offset), len) })
    }

    fn note_cold(&self, span: ValueAt) -> BytesError {
        if self.fetched.is_some() {
            self.cold.borrow_mut().insert(span);
        }
        BytesError::NotResident
    }

    /// The time, as of a few spans ago. It must advance, because this reader may have been blocked.
    #[inline]
    fn recent_time_ms(&self) -> u64 {
        let count = self.span_count.replace(self.span_count.get() + 1);
        if count.is_multiple_of(SPANS_PER_CLOCK_READ) {
            let now = self.segments.opened.elapsed();
            self.now_ms.set(now.as_millis() as u64);
        }
        self.now_ms.get()
    }

    /// Records a corrupt value, which was read through this reader.
    pub fn note(&self, corrupt: CorruptValue) {
        *self.corrupt.borrow_mut() = Some(corrupt);
    }

    /// Returns the last recorded corrupt value, and clears it.
    pub fn take_corrupt(&self) -> Option<CorruptValue> {
        self.corrupt.take()
    }

    /// Returns the spans that were refused as [`BytesError::NotResident`], and clears them.
    pub fn take_cold(&self) -> Vec<ValueAt> {
        self.cold.take().into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::path::{Path, PathBuf};

    use super::*;

    fn directory_with(number: u32) -> (tempfile::TempDir, PathBuf, Arc<Segments>) {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(segment_name(number));
        std::fs::write(&path, [0; 8192]).unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let segments = Segments::open(&disk).unwrap();
        (directory, path, segments)
    }

    fn span(segment: u32, offset: u32, len: u32) -> ValueAt {
        ValueAt { crc: 0, segment, offset, len }
    }

    fn write(path: &Path, bytes: &[u8], offset: u64) {
        let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
        std::os::unix::fs::FileExt::write_all_at(&file, bytes, offset).unwrap();
    }

    /// SEGMENTS-1
    #[test]
    fn mapping_shows_later_writes_and_ends_with_the_file() {
        let (_directory, path, segments) = directory_with(1025);
        assert_eq!(segments.reader(Unlocked::for_test()).bytes(span(1025, 0, 3)), Ok(&[0; 3][..]));
        write(&path, b"value", 5000);
        std::fs::remove_file(&path).unwrap();
        let reader = segments.reader(Unlocked::for_test());
        assert_eq!(reader.bytes(span(1025, 5000, 5)), Ok(&b"value"[..]));
        for missing in [
            span(1025, 8190, 3),
            span(1025, u32::MAX, u32::MAX),
            span(7, 0, 1),
            span(u32::MAX, 0, 1),
        ] {
            assert_eq!(reader.bytes(missing), Err(BytesError::Missing));
        }
    }

    /// SEGMENTS-2
    #[test]
    fn a_freed_segment_is_unmapped_once_its_last_reader_has_ended() {
        let (_directory, path, segments) = directory_with(3);
        write(&path, b"value", 5000);
        let reader = segments.reader(Unlocked::for_test());
        std::thread::scope(|scope| {
            let unmapping = scope.spawn(|| segments.unmap(&[3]));
            assert!(segments.table.try_write().is_err());
            assert!(!unmapping.is_finished());
            assert_ne!(quorate_os::is_mapped(&path), Some(false));
            assert_eq!(reader.bytes(span(3, 5000, 5)), Ok(&b"value"[..]));
            drop(reader);
        });
        assert_ne!(quorate_os::is_mapped(&path), Some(true));
        let gone = segments.reader(Unlocked::for_test()).bytes(span(3, 5000, 5)).is_err();
        assert!(gone);
    }

    #[test]
    fn recreated_segment_is_mapped_again() {
        let (_directory, path, segments) = directory_with(3);
        std::fs::remove_file(&path).unwrap();
        std::fs::write(&path, [7; 16_384]).unwrap();
        assert_eq!(segments.reader(Unlocked::for_test()).bytes(span(3, 0, 1)), Ok(&[0][..]));
        segments.ensure_mapped(3);
        assert_eq!(segments.reader(Unlocked::for_test()).bytes(span(3, 16_383, 1)), Ok(&[7][..]));
    }

    #[test]
    fn a_load_from_a_segment_that_was_freed_meanwhile_is_no_error() {
        let (_directory, _, segments) = directory_with(3);
        segments.disk.remove(&segment_name(3)).unwrap();
        assert!(segments.read_unless_freed(span(3, 0, 1)).is_err(), "it is still needed");
        segments.unmap(&[3]);
        assert_eq!(segments.read_unless_freed(span(3, 0, 1)), Ok(Vec::new()));
    }

    fn segment_bytes() -> u64 {
        256 * page_size() as u64
    }

    /// Three sparse segments without data: pages that were never read are not in memory.
    fn cold() -> (tempfile::TempDir, Arc<Segments>) {
        let directory = tempfile::tempdir().unwrap();
        for number in 1..=3 {
            let path = directory.path().join(segment_name(number));
            let file = File::create(path).unwrap();
            file.set_len(segment_bytes()).unwrap();
        }
        let disk = FsDisk::open(directory.path()).unwrap();
        let segments = Segments::open(&disk).unwrap();
        (directory, segments)
    }

    #[test]
    fn nonblocking_reader_reports_missing_spans_and_reads_fetched_ones() {
        let (directory, segments) = cold();
        let page = page_size() as u32;
        // Half a page, 65 whole pages, and half a page.
        let first = directory.path().join(segment_name(1));
        write(&first, &vec![5; 70 * page_size()], 0);
        let warm = span(1, page / 2, 66 * page);
        let over_the_edge = span(1, 69 * page, page + 1);
        let mut fetched = Fetched::new();
        {
            let reader = segments.nonblocking_reader(Unlocked::for_test(), &fetched);
            assert_eq!(reader.bytes(warm).map(<[u8]>::len), Ok(66 * page_size()));
            assert_eq!(reader.take_cold(), []);
            assert_eq!(reader.bytes(over_the_edge), Err(BytesError::NotResident));
            assert_eq!(reader.take_cold(), [over_the_edge]);
            assert_eq!(reader.bytes(span(1, 256 * page, 1)), Err(BytesError::Missing));
        }
        fetched.insert(over_the_edge, segments.fetch(&[over_the_edge]).remove(0));
        let expected = [vec![5; page_size()], vec![0]].concat();
        let reader = segments.nonblocking_reader(Unlocked::for_test(), &fetched);
        assert_eq!(reader.bytes(over_the_edge), Ok(&expected[..]));
        drop(reader);
        let reader = segments.reader(Unlocked::for_test());
        assert_eq!(reader.value(span(3, 0, 1)).as_deref(), Ok(&[0_u8][..]));
        drop(reader);
        assert!(segments.fetch(&[span(9, 0, 1)])[0].is_empty());
    }

    #[test]
    fn only_neighbouring_spans_share_a_read() {
        let page = page_size() as u32;
        let far = [span(1, 0, 10), span(1, 10 + page, 10), span(2, 20 + page, 10), span(2, 0, 1)];
        assert_eq!(merge(&far), far);
        let near: Vec<_> = (0..100_000).map(|number| span(1, number * 128, 100)).collect();
        let reads = merge(&near);
        assert_eq!(reads.len(), (100_000 * 128_u32).div_ceil(MAX_READ_BYTES) as usize);
        assert!(reads.iter().all(|read| read.len <= MAX_READ_BYTES));
    }

    #[test]
    fn a_fetch_loads_only_the_pages_of_its_spans() {
        let (_directory, segments) = cold();
        let page = page_size() as u32;
        let spans: Vec<_> = (0..20).map(|number| span(1, number * 8 * page, page)).collect();
        assert_eq!(segments.fetch(&spans[..1]).len(), 1);
        assert_eq!(segments.fetch(&spans[1..]).len(), 19);
        let reader = segments.reader(Unlocked::for_test());
        for fetched in spans {
            let next = span(1, fetched.offset + page, 1);
            assert_eq!(reader.bytes(next), Err(BytesError::NotResident));
        }
    }

    #[test]
    fn populating_a_span_makes_it_resident_or_fails() {
        let (directory, segments) = cold();
        File::create(directory.path().join(segment_name(1))).unwrap();
        assert!(segments.populate(span(1, 5000, 100)).is_err());
        // Not every system can do it.
        let is_populated = segments.populate(span(2, 5000, 100)).is_ok();
        let reader = segments.reader(Unlocked::for_test());
        assert_eq!(reader.bytes(span(2, 5000, 100)).is_ok(), is_populated);
    }

    /// Touching such a page would end the process.
    #[test]
    fn no_reader_touches_a_page_that_cannot_be_loaded() {
        let (directory, segments) = cold();
        File::create(directory.path().join(segment_name(1))).unwrap();
        let lost = span(1, 8192, 100);
        assert_eq!(segments.copy(Unlocked::for_test(), lost), Ok(Vec::new()));
        let reader = segments.reader(Unlocked::for_test());
        assert_eq!(reader.value(lost).as_deref(), Ok(&[0_u8; 0][..]));
    }
}
