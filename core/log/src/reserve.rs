//! Reserves disk space for when the disk is full, and creates segments from it.
//!
//! The reserve is [`RESERVE_SEGMENTS`] spare files of a segment's length, and one file as long as a
//! checkpoint may become. Their blocks are allocated, their contents are meaningless. There may be
//! more spare files, which become the next segments. A segment is created from a spare beyond
//! the reserve, else from free space, else from the reserve. After the latter, the disk is *low on
//! space* until the reserve is complete again and there is space for one more segment.
//!
//! A nearly empty member needs about six segments, so these begin short. Once the journal has as
//! many bytes as [`GROWTH_SEGMENTS`] of them, the next ones are four times as long, if the reserve
//! can follow. They never shrink.
//!
//! On a copy-on-write file system, allocated blocks guarantee nothing: each write takes free space.
//! There, the disk is also low on space with less than a segment free, and spare files are deleted
//! when the next batch needs their space. That frees nothing while a copy of the directory shares
//! their blocks, so they are never recycled segments, and each start creates them again.
//!
//! Owns the spare files and their names. Never decides what to do when the disk is low on space.
//!
//! RESERVE-1: the file of a freed segment is overwritten only after its rename to a spare is
//! durable.
//! RESERVE-2: the reserve is used only after the disk had no free space, until it is complete
//! again.
//! RESERVE-3: a file counts as reserved space only after this process has allocated its blocks. A
//! copy of the directory may have holes instead.
//! RESERVE-4: a write that finds the disk full is retried a limited number of times, even if
//! nothing is left to release. A failed sync is never retried.

use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::sync::atomic::{AtomicBool, Ordering};

use quorate_planted::planted;

use crate::batch_reader::BatchReader;
use crate::defrag_record::DefragRecord;
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::names::{CHECKPOINT_SPARE, FileKind, SPARE};
use crate::position::{Link, SEGMENT_HEAD};
use crate::segment::{
    Config, begin_segment, fill_with_zeros, intact_header, list_segments, segment_name,
};

/// Spare segments that are kept for a full disk.
pub const RESERVE_SEGMENTS: usize = 1;

/// Far more than a member without data has, so that the length does not feed its own growth.
const GROWTH_SEGMENTS: u64 = 16;

/// An idle member keeps this many spares: the reserve, and the next segment.
const IDLE_SPARES: usize = RESERVE_SEGMENTS + 1;

/// Beside a running journal, zeros are synced in pieces of this length, in bytes. Each of the
/// journal's own syncs may wait for one.
const ZEROS_PIECE: u32 = 256 << 10;

/// The space for a checkpoint is released in this many steps. Another program that keeps filling
/// the disk takes whatever is released but not used.
const RELEASE_STEPS: u64 = 16;

/// Retries of a write after the last release. btrfs may refuse a write although it has space, while
/// another allocation is failing.
const MAX_RETRIES: u32 = 10;

/// Disk space reserved in one data directory. There must be only one `Reserve` per directory, and
/// [`prepare_segment`] must not run at the same time as one of its methods.
#[derive(Debug)]
pub struct Reserve<D> {
    disk: D,
    directory: DirectoryId,
    config: Config,
    /// The current length of segments, as of the last [`Self::fill`].
    segment_bytes: u32,
    checkpoint_bytes: u64,
    is_low_on_space: bool,
    /// Whether the files may still be those of an earlier start.
    has_old_files: bool,
    /// The files of earlier segments never become spares.
    first_reusable: u32,
    /// Until the reserve is complete for the first time (RESERVE-3).
    may_have_holes: bool,
    is_awaited: Arc<AtomicBool>,
}

/// The reserved space.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ReserveState {
    /// Number of spare files with the length of a segment.
    pub segments: usize,
    /// That length, in bytes; 0 until it is known.
    pub segment_bytes: u32,
    /// Space for a checkpoint, in bytes.
    pub checkpoint_bytes: u64,
    /// The disk was full, and has not had enough space since.
    pub is_low_on_space: bool,
    /// The free space beside the reserve, in bytes; 0 if it is not known.
    pub free_bytes: u64,
}

/// The expected size of the batches in a segment that needs a new file.
///
/// The first write to a block also updates the file's metadata, which makes a small sync twice as
/// slow. Writing zeros in advance avoids that, but halves the disk's rate for large batches.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Batches {
    /// Zeros are written to all blocks.
    Small,
    /// A new file is only allocated.
    Large,
}

impl<D: Disk> Reserve<D> {
    /// `checkpoint_bytes` is the maximum length of a checkpoint; `is_low_on_space` says whether the
    /// disk was low on space when the member stopped. Nothing is reserved until [`Self::fill`].
    pub fn new(
        disk: D,
        directory: DirectoryId,
        config: Config,
        checkpoint_bytes: u64,
        is_low_on_space: bool,
    ) -> Self {
        let segment_bytes = config.min_segment_bytes;
        Self {
            disk,
            directory,
            config,
            segment_bytes,
            checkpoint_bytes,
            is_low_on_space,
            has_old_files: true,
            first_reusable: 0,
            may_have_holes: true,
            is_awaited: Arc::default(),
        }
    }

    /// A flag to set while the journal waits for [`Self::prepare`]. That then omits the zeros which
    /// only speed up later syncs.
    pub fn awaited_flag(&self) -> Arc<AtomicBool> {
        self.is_awaited.clone()
    }

    /// The space that is reserved now.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn state(&self) -> Result<ReserveState, DiskError> {
        Ok(ReserveState {
            segments: spares(&self.disk, self.segment_bytes)?.len(),
            segment_bytes: self.segment_bytes,
            checkpoint_bytes: checkpoint_bytes(&self.disk)?,
            is_low_on_space: self.is_low_on_space,
            free_bytes: self.disk.free_bytes().unwrap_or(0),
        })
    }

    /// Reserves space for a checkpoint of this many bytes, at the next [`Self::fill`]. Never
    /// shrinks the reserve.
    pub fn raise_checkpoint_bytes(&mut self, bytes: u64) {
        self.checkpoint_bytes = self.checkpoint_bytes.max(bytes);
    }

    /// Prepares segment `number` for use.
    ///
    /// # Errors
    /// Those of the disk; [`DiskErrorKind::Full`] if the reserve is used up.
    pub fn prepare(&mut self, number: u32, batches: Batches) -> Result<(), DiskError> {
        // While the disk is low on space, all spares are used first, and free space is left for a
        // checkpoint.
        let min_spares = if self.is_low_on_space { 0 } else { RESERVE_SEGMENTS };
        let disk = &self.disk;
        let directory = self.directory;
        let bytes = next_segment_bytes(disk, self.config)?;
        let is_awaited = Some(&*self.is_awaited);
        let prepared = prepare(disk, directory, number, bytes, batches, min_spares, is_awaited);
        // The flag is only set here. `fill` clears it once there is space again.
        self.is_low_on_space |= match &prepared {
            Ok(had_room) => !had_room,
            Err(error) => error.kind == DiskErrorKind::Full,
        };
        prepared.map(drop)
    }

    /// Prepares segment `number`, the next one, in a new file. No file that exists now will be
    /// reused, so that its contents do not outlast it: the spares are replaced, and the files of
    /// earlier segments are removed once they are freed.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn stop_reuse(&mut self, number: u32, batches: Batches) -> Result<(), DiskError> {
        self.first_reusable = number;
        let mut old_spares = self.disk.list()?;
        old_spares.retain(|name| is_spare(name));
        if planted!(DefragKeepsSpares) {
            old_spares.clear();
        }
        old_spares.iter().try_for_each(|name| self.disk.remove(name))?;
        self.fill()?;
        self.prepare(number, batches)
    }

    /// Makes the record of defragmentation durable, also on a full disk.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn save_defrag(&self, record: DefragRecord) -> Result<(), DiskError> {
        with_reserve(&self.disk, 1, || record.save(&self.disk, self.directory))
    }

    /// Turns the files of segments that are no longer needed or read into spares, or removes them
    /// if there are enough spares.
    ///
    /// # Errors
    /// Those of the disk. Remaining files are freed again after the next start.
    pub fn recycle(&mut self, freed: &[u32]) -> Result<(), DiskError> {
        let remaining = list_segments(&self.disk)?.len().saturating_sub(freed.len());
        let max_spares = self.max_spares(remaining);
        self.keep_spares(max_spares)?;
        let mut spare_count = spares(&self.disk, self.segment_bytes)?.len();
        for number in freed {
            // A segment of another length was written with another configuration, and cannot be
            // reused.
            let segment = segment_name(*number);
            let fits = self.disk.len(&segment)? == u64::from(self.segment_bytes);
            let is_shared = self.disk.is_linked(&segment)? || self.disk.is_copy_on_write(&segment);
            // A start cannot always tell whether such a block hides a batch (LOG-6).
            let is_bad = self.disk.has_bad_block(&segment);
            let is_reusable = *number >= self.first_reusable && !is_shared && !is_bad;
            let is_wanted = fits && spare_count < max_spares && is_reusable;
            if is_wanted && fill_holes(&self.disk, &segment)? {
                self.disk.rename(&segment, &free_name(&self.disk)?)?;
                spare_count += 1;
            } else {
                self.disk.remove(&segment)?;
            }
        }
        // RESERVE-1: the new names are durable before the next segment is created.
        self.disk.sync_dir()
    }

    /// How many spares a busy member with this many segments keeps. A compaction frees many
    /// segments at once, and a new file would have to be filled with zeros.
    fn max_spares(&self, segments: usize) -> usize {
        if self.has_room() { IDLE_SPARES.max(segments / 2) } else { IDLE_SPARES }
    }

    fn has_room(&self) -> bool {
        let margin = GROWTH_SEGMENTS * u64::from(self.segment_bytes);
        self.disk.free_bytes().is_none_or(|free| free >= margin)
    }

    /// Removes the spares that only a busy member needs.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn release_spares(&mut self) -> Result<(), DiskError> {
        self.keep_spares(IDLE_SPARES)
    }

    fn keep_spares(&self, count: usize) -> Result<(), DiskError> {
        let spares = spares(&self.disk, self.segment_bytes)?;
        spares.iter().skip(count).try_for_each(|spare| self.disk.remove(spare))
    }

    /// Completes the reserve. If the disk is low on space, also adds one more spare segment: once
    /// that succeeds, it is no longer low on space.
    ///
    /// # Errors
    /// Those of the disk, except [`DiskErrorKind::Full`].
    pub fn fill(&mut self) -> Result<(), DiskError> {
        self.segment_bytes = self.config.current_bytes(&self.disk)?;
        match self.try_fill() {
            Ok(()) => self.is_low_on_space = false,
            Err(error) if error.kind == DiskErrorKind::Full => self.is_low_on_space = true,
            Err(other) => return Err(other),
        }
        Ok(())
    }

    fn try_fill(&mut self) -> Result<(), DiskError> {
        self.remove_others()?;
        if self.may_have_holes {
            self.allocate_spares()?;
        }
        if !self.has_room() {
            self.release_spares()?;
        }
        // Allocating one more segment proves that the disk has space again.
        let target = RESERVE_SEGMENTS + usize::from(self.is_low_on_space);
        let mut spare_files = spares(&self.disk, self.segment_bytes)?;
        // The checkpoint's space comes first, because no segment is freed without a checkpoint.
        match self.fill_checkpoint() {
            Err(error)
                if error.kind == DiskErrorKind::Full && spare_files.len() > RESERVE_SEGMENTS =>
            {
                // Trade the extra spare segments for the checkpoint's space.
                self.keep_spares(RESERVE_SEGMENTS)?;
                spare_files.truncate(RESERVE_SEGMENTS);
                self.fill_checkpoint()?;
            }
            other => other?,
        }
        let segment_bytes = u64::from(self.segment_bytes);
        while spare_files.len() < target {
            check_overwrite(&self.disk, 2 * segment_bytes)?;
            spare_files.push(add_spare(&self.disk, self.segment_bytes)?);
        }
        // Segments come last: unlike a spare, they cannot release their space for another write.
        if self.may_have_holes {
            self.allocate_last_segments()?;
            self.may_have_holes = false;
        }
        check_overwrite(&self.disk, segment_bytes)
    }

    /// Fills the holes of the spares, or removes those for which there is no space.
    fn allocate_spares(&self) -> Result<(), DiskError> {
        for name in self.disk.list()? {
            if is_reserved(&name) && !fill_holes(&self.disk, &name)? {
                self.disk.remove(&name)?;
            }
        }
        Ok(())
    }

    /// Fills the holes of the segments that the journal may still write to.
    fn allocate_last_segments(&self) -> Result<(), DiskError> {
        for number in list_segments(&self.disk)?.into_iter().rev().take(2) {
            allocate_all(&self.disk, &segment_name(number))?;
        }
        Ok(())
    }

    fn fill_checkpoint(&self) -> Result<(), DiskError> {
        let reserved_bytes = checkpoint_bytes(&self.disk)?;
        if reserved_bytes >= self.checkpoint_bytes {
            return Ok(());
        }
        let missing_bytes = self.checkpoint_bytes - reserved_bytes;
        check_overwrite(&self.disk, missing_bytes + u64::from(self.segment_bytes))?;
        if reserved_bytes == 0 {
            // `create` replaces an existing file, which would release the space that it has.
            self.disk.create(CHECKPOINT_SPARE)?;
        }
        self.disk.allocate(CHECKPOINT_SPARE, self.checkpoint_bytes)?;
        self.disk.sync(CHECKPOINT_SPARE)?;
        self.disk.sync_dir()
    }

    /// Removes spares of another length, left by a crash or another configuration. Also those that
    /// may be shared with a copy, if there is space for new ones.
    fn remove_others(&mut self) -> Result<(), DiskError> {
        let needed_bytes = self.checkpoint_bytes + 2 * u64::from(self.segment_bytes);
        let renews = core::mem::take(&mut self.has_old_files)
            && check_overwrite(&self.disk, needed_bytes).is_ok();
        for name in self.disk.list()?.into_iter().filter(|name| is_reserved(name)) {
            if renews && self.disk.is_copy_on_write(&name)
                || is_spare(&name) && self.disk.len(&name)? != u64::from(self.segment_bytes)
            {
                self.disk.remove(&name)?;
            }
        }
        Ok(())
    }
}

/// The length of the next segment, in bytes. If that is a new one, first reserves a spare of it.
pub(crate) fn next_segment_bytes<D: Disk>(disk: &D, config: Config) -> Result<u32, DiskError> {
    let bytes = config.current_bytes(disk)?;
    let longer = config.longer(bytes);
    if longer == bytes {
        return Ok(bytes);
    }
    let lengths = list_segments(disk)?.into_iter().map(|number| disk.len(&segment_name(number)));
    let grows = lengths.sum::<Result<u64, _>>()? >= GROWTH_SEGMENTS * u64::from(bytes)
        && disk.free_bytes().is_none_or(|free| free >= GROWTH_SEGMENTS * u64::from(bytes))
        && add_spare(disk, longer).is_ok();
    Ok(if grows { longer } else { bytes })
}

/// Prepares segment `number` for use: complete, empty, and durable under its final name.
///
/// For a journal that waits for it: beside a running one, use [`Reserve::prepare`]. Returns false
/// if the disk was full and the reserve was used.
///
/// # Errors
/// Those of the disk; the next call replaces unfinished files.
pub fn prepare_segment<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    number: u32,
    segment_bytes: u32,
    batches: Batches,
) -> Result<bool, DiskError> {
    let act = || prepare(disk, directory, number, segment_bytes, batches, RESERVE_SEGMENTS, None);
    retry(disk, MAX_RETRIES, act(), &act)
}

/// As [`prepare_segment`], but allocates no space while there are more than `min_spares` spares.
/// Beside a running journal, `is_awaited` is [`Reserve::awaited_flag`].
fn prepare<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    number: u32,
    segment_bytes: u32,
    batches: Batches,
    min_spares: usize,
    is_awaited: Option<&AtomicBool>,
) -> Result<bool, DiskError> {
    let mut spare_files = spares(disk, segment_bytes)?;
    // In this order: a spare beyond the minimum, free space, and only then the reserve (RESERVE-2).
    let extra = if spare_files.len() > min_spares { spare_files.pop() } else { None };
    let needs_file = extra.is_none();
    let (spare, had_room) = match extra {
        Some(spare) => (spare, true),
        None => match add_spare(disk, segment_bytes) {
            Ok(spare) => (spare, true),
            Err(error) if error.kind == DiskErrorKind::Full => {
                (spare_files.pop().ok_or(error)?, false)
            }
            Err(error) => return Err(error),
        },
    };
    let piece_bytes = if is_awaited.is_some() { ZEROS_PIECE } else { segment_bytes };
    let is_new = needs_file && had_room;
    if is_new && batches == Batches::Small {
        // A new file reads as zeros anyway, so this may end at any point.
        for start in (0..segment_bytes).step_by(piece_bytes as usize) {
            if is_awaited.is_some_and(|flag| flag.load(Ordering::Relaxed)) {
                break;
            }
            let end = segment_bytes.min(start + piece_bytes);
            fill_with_zeros(disk, &spare, start..end, piece_bytes)?;
        }
    } else if !is_new && !is_reusable(disk, &spare, directory, number)? {
        fill_with_zeros(disk, &spare, 0..segment_bytes, piece_bytes)?;
    }
    // The file gets a segment's name only when it is complete and durable (LOG-4).
    begin_segment(disk, &spare, directory, number, segment_bytes)?;
    disk.rename(&spare, &segment_name(number))?;
    disk.sync_dir()?;
    Ok(had_room)
}

/// Whether a spare can become segment `number` with its old contents (LOG-7).
fn is_reusable<D: Disk>(
    disk: &D,
    spare: &str,
    directory: DirectoryId,
    number: u32,
) -> Result<bool, DiskError> {
    if intact_header(disk, spare, directory)?.is_none_or(|header| header.number >= number) {
        return Ok(false);
    }
    if planted!(TrustsHeaderOfSpare) {
        return Ok(true);
    }
    // The search would hide these two bugs of the checksum.
    if planted!(AcceptsOldBatches) {
        return Ok(true);
    }
    if planted!(ChecksumWithoutKey) {
        return Ok(true);
    }
    // The header proves nothing about the rest: a copy of a running member's file has parts from
    // different times.
    let first = Link::first(number, SEGMENT_HEAD);
    let mut reader = BatchReader::of_file(disk, spare.into(), directory, first)?;
    let found = reader.scan(SEGMENT_HEAD)?;
    // Linux caches a sequential read in large pages, and each small write would then dirty one.
    disk.evict(spare);
    Ok(found.batch.is_none() && !found.has_end_mark && found.bad_blocks.is_empty())
}

/// Runs an operation that needs space. While the disk is full, first releases the space reserved
/// for a checkpoint, then spare segments, except `leave_segments` of them, and tries again. On XFS,
/// even an empty file needs space. After a failed sync, it never tries again (RESERVE-4).
pub(crate) fn with_reserve<D: Disk, T>(
    disk: &D,
    leave_segments: usize,
    act: impl Fn() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    let done = release_until_done(disk, leave_segments, &act);
    let done = retry(disk, MAX_RETRIES, done, &act);
    if let Err(DiskError { kind: DiskErrorKind::Full, operation: DiskError::SYNC, .. }) = done {
        // NFS reports a full disk at the sync. This leaves space for the next attempt or start.
        let _ = disk.remove(CHECKPOINT_SPARE);
    }
    done
}

/// Releases the reserve until `bytes` are free, if overwriting takes space. The caller writes even
/// if that fails.
pub(crate) fn release_for_overwrite<D: Disk>(disk: &D, bytes: u64) {
    let _ = release_until_done(disk, 0, &|| check_overwrite(disk, bytes));
}

fn release_until_done<D: Disk, T>(
    disk: &D,
    leave_segments: usize,
    act: &impl Fn() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    let mut done = act();
    if !may_retry(&done) {
        return done;
    }
    // The spares of a busy member are not part of the reserve.
    for name in disk.list()?.into_iter().filter(|name| is_spare(name)).skip(IDLE_SPARES) {
        if may_retry(&done) && disk.remove(&name).is_ok() {
            done = retry(disk, 1, act(), act);
        }
    }
    let step_bytes = checkpoint_bytes(disk)? / RELEASE_STEPS;
    for steps in (1..RELEASE_STEPS).rev() {
        if may_retry(&done) && disk.truncate(CHECKPOINT_SPARE, steps * step_bytes).is_ok() {
            done = act();
        }
    }
    let mut releasable = disk.list()?;
    releasable.retain(|name| is_spare(name));
    releasable.drain(..leave_segments.min(releasable.len()));
    releasable.insert(0, String::from(CHECKPOINT_SPARE));
    // Release one file at a time and wait for its space, so that no more of the reserve is lost
    // than necessary.
    for name in releasable {
        if may_retry(&done) && disk.remove(&name).is_ok() {
            done = retry(disk, 1, act(), act);
        }
    }
    done
}

/// While the last result is a write that found the disk full, waits for freed space and runs `act`
/// again, at most `max_retries` times.
fn retry<D: Disk, T>(
    disk: &D,
    max_retries: u32,
    mut done: Result<T, DiskError>,
    act: &impl Fn() -> Result<T, DiskError>,
) -> Result<T, DiskError> {
    if planted!(GivesUpBeforeSpaceIsFreed) {
        return done;
    }
    for _ in 0..max_retries {
        if !may_retry(&done) {
            break;
        }
        disk.wait_for_freed_space();
        done = act();
    }
    done
}

/// A second sync could report success for pages that the kernel has dropped (RESERVE-4).
fn may_retry<T>(done: &Result<T, DiskError>) -> bool {
    let Err(error) = done else { return false };
    error.kind == DiskErrorKind::Full && error.operation != DiskError::SYNC
}

/// Fails with [`DiskErrorKind::Full`] if less than `bytes` is free, and the journal or the spares
/// are copy-on-write.
pub(crate) fn check_overwrite<D: Disk>(disk: &D, bytes: u64) -> Result<(), DiskError> {
    if disk.free_bytes().is_none_or(|free| free >= bytes) {
        return Ok(());
    }
    if planted!(TrustsAllocatedBlocks) {
        return Ok(());
    }
    let newest = list_segments(disk)?.into_iter().rev().take(2).map(segment_name);
    let mut names = newest.chain(disk.list()?.into_iter().filter(|name| is_spare(name)));
    names.find(|name| disk.is_copy_on_write(name)).map_or(Ok(()), |file| {
        let reason = "too little space is left on a copy-on-write file system".into();
        Err(DiskError { kind: DiskErrorKind::Full, operation: "overwrite", file, reason })
    })
}

/// Creates an empty file durably, also on a full disk.
///
/// # Errors
/// Those of the disk.
pub fn create_marker<D: Disk>(disk: &D, name: &str) -> Result<(), DiskError> {
    with_reserve(disk, 1, || disk.create(name))?;
    disk.sync(name)?;
    disk.sync_dir()
}

/// Creates a spare and allocates its space.
fn add_spare<D: Disk>(disk: &D, segment_bytes: u32) -> Result<String, DiskError> {
    let name = free_name(disk)?;
    let added = disk
        .create(&name)
        .and_then(|()| disk.allocate(&name, segment_bytes.into()))
        .and_then(|()| disk.sync(&name))
        .and_then(|()| disk.sync_dir());
    if added.is_err() {
        // An incomplete spare is useless. If it stays, the next `fill` removes it.
        let _ = disk.remove(&name);
    }
    added.map(|()| name)
}

/// Allocates the blocks that a file lacks, without changing its length or contents.
fn allocate_all<D: Disk>(disk: &D, name: &str) -> Result<(), DiskError> {
    if planted!(TrustsLengthOfFile) {
        return Ok(());
    }
    disk.allocate(name, disk.len(name)?)
}

/// As [`allocate_all`], but returns false if the disk is full.
fn fill_holes<D: Disk>(disk: &D, name: &str) -> Result<bool, DiskError> {
    match allocate_all(disk, name) {
        Err(error) if error.kind == DiskErrorKind::Full => Ok(false),
        result => result.map(|()| true),
    }
}

fn is_reserved(name: &str) -> bool {
    FileKind::of(name) == Some(FileKind::Spare)
}

/// Whether the file reserves space for a segment.
fn is_spare(name: &str) -> bool {
    is_reserved(name) && name != CHECKPOINT_SPARE
}

/// The spares of that length.
fn spares<D: Disk>(disk: &D, segment_bytes: u32) -> Result<Vec<String>, DiskError> {
    let mut spares = disk.list()?;
    spares.retain(|name| is_spare(name));
    spares.sort_unstable();
    let mut complete = Vec::new();
    for name in spares {
        // A crash during the allocation leaves a shorter file.
        if disk.len(&name)? == u64::from(segment_bytes) {
            complete.push(name);
        }
    }
    Ok(complete)
}

fn free_name<D: Disk>(disk: &D) -> Result<String, DiskError> {
    let names = disk.list()?;
    let mut free = (1..).map(|number: u32| format!("{number}{SPARE}"));
    Ok(free.find(|name| !names.contains(name)).expect("there are fewer files than numbers"))
}

fn checkpoint_bytes<D: Disk>(disk: &D) -> Result<u64, DiskError> {
    match disk.len(CHECKPOINT_SPARE) {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(0),
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MemoryDisk;
    use crate::segment::Header;

    const DIRECTORY: DirectoryId = DirectoryId([1; 16]);
    const BYTES: u32 = 1024;

    fn encode_header(directory: DirectoryId, number: u32, bytes: u32) -> Vec<u8> {
        Header { number, bytes, incarnation: 1 }.encode(directory)
    }

    /// Whether segment 5 keeps the contents of a spare with this header.
    fn keeps_contents(mut header: Vec<u8>) -> bool {
        let disk = MemoryDisk::default();
        header.resize(BYTES as usize, 7);
        for name in ["1.spare", "2.spare"] {
            disk.put(name, &header);
        }
        prepare_segment(&disk, DIRECTORY, 5, BYTES, Batches::Large).unwrap();
        assert!(disk.len("2.spare").is_err(), "it was not recycled");
        let mut content = [1; BYTES as usize / 2];
        disk.read_at(&segment_name(5), u64::from(BYTES / 2), &mut content).unwrap();
        content.iter().any(|byte| *byte != 0)
    }

    /// Any other file may have valid batches of the new segment (LOG-7).
    #[test]
    fn only_the_file_of_an_earlier_segment_is_reused_without_zeros() {
        assert!(keeps_contents(encode_header(DIRECTORY, 4, BYTES)));
        assert!(!keeps_contents(encode_header(DIRECTORY, 5, BYTES)));
        assert!(!keeps_contents(encode_header(DIRECTORY, 6, BYTES)));
        assert!(!keeps_contents(encode_header(DirectoryId([2; 16]), 4, BYTES)));
        assert!(!keeps_contents(Vec::new()));
    }

    /// The zeros of a file with old contents are never optional (LOG-7).
    #[test]
    fn a_file_that_is_not_reusable_is_cleared_even_if_the_journal_waits() {
        let disk = MemoryDisk::default();
        for name in ["1.spare", "2.spare"] {
            disk.put(name, &[7; BYTES as usize]);
        }
        let mut reserve = Reserve::new(disk.clone(), DIRECTORY, Config::fixed(BYTES), 0, false);
        reserve.awaited_flag().store(true, Ordering::Relaxed);
        reserve.prepare(5, Batches::Small).unwrap();
        let mut content = [1; BYTES as usize / 2];
        disk.read_at(&segment_name(5), u64::from(BYTES / 2), &mut content).unwrap();
        assert_eq!(content, [0; BYTES as usize / 2]);
    }

    #[test]
    fn a_busy_member_keeps_half_as_many_spares_as_segments_and_an_idle_one_two() {
        let disk = MemoryDisk::default();
        let mut reserve = Reserve::new(disk.clone(), DIRECTORY, Config::fixed(BYTES), 0, false);
        for number in 1..=300 {
            reserve.prepare(number, Batches::Large).unwrap();
        }
        let mut spares_after = |freed: core::ops::RangeInclusive<u32>| {
            reserve.recycle(&freed.collect::<Vec<_>>()).unwrap();
            reserve.state().unwrap().segments
        };
        assert_eq!(spares_after(1..=50), 50);
        assert_eq!(spares_after(51..=200), 50);
        assert_eq!(spares_after(201..=280), 10);
        reserve.release_spares().unwrap();
        assert_eq!(reserve.state().unwrap().segments, IDLE_SPARES);
        assert_eq!(disk.list().unwrap().len(), 20 + IDLE_SPARES);
    }
}
