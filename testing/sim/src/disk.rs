//! An in-memory disk that can lose power, tear writes, corrupt data and return errors.
//!
//! It keeps two images: the one that a running process sees, and the durable one.
//! [`SimDisk::survivors`] returns the disk after a crash: the durable image plus, depending on the
//! [`Crash`], none, all or some of the unsynced writes.
//!
//! It does not know the format of the files. The only randomness is the seed in [`Crash::Torn`].
//!
//! DISK-1: after a crash, a sector has its content before or after some write, never a mixture. A
//! later write to a sector never survives without the earlier ones.
//!
//! DISK-2: `sync` makes a file's content and length durable, but not its name; only `sync_dir` does
//! that. Each name created, renamed or removed since then survives independently.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use quorate_log::{Disk, DiskError, DiskErrorKind};

use crate::rng::Rng;

/// The unit in which data becomes unreadable, in bytes.
pub const BLOCK_BYTES: usize = 4096;

/// The unit of a hole, in bytes. It is short, as the simulator's segments are.
const HOLE_BYTES: usize = 512;

/// Which unsynced writes survive a power failure.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Crash {
    /// All of them, but they are still unsynced: the process was killed and the machine kept
    /// running.
    Clean,
    /// None of them.
    Lost,
    /// Some sectors and some names.
    Torn {
        /// Selects the sectors and names that survive.
        seed: u64,
        /// Bytes that are written completely or not at all.
        sector_bytes: usize,
    },
}

impl Crash {
    pub(crate) fn draw(rng: &mut Rng, sector_bytes: usize) -> Self {
        match rng.below(4) {
            0 => Self::Clean,
            1 => Self::Lost,
            _ => Self::Torn { seed: rng.next(), sector_bytes },
        }
    }
}

/// A handle to a disk. Clones refer to the same disk.
#[derive(Clone, Debug, Default)]
pub struct SimDisk(Rc<RefCell<State>>);

#[derive(Debug, Default)]
struct State {
    files: Vec<File>,
    /// File names and their positions in `files`: the current ones, and the durable ones.
    names: BTreeMap<String, usize>,
    durable_names: BTreeMap<String, usize>,
    unsynced_names: Vec<NameChange>,
    effects: u64,
    crash_at: Option<u64>,
    refuse_at: Option<(u64, DiskErrorKind)>,
    refused: bool,
    capacity: Option<u64>,
    was_full: bool,
    needs_space_to_create: bool,
    is_copy_on_write: bool,
    overstated_bytes: u64,
    /// The space of removed data that cannot be used yet; `None` if it is freed at once.
    unfreed_bytes: Option<u64>,
    /// The number of writes that will still find the disk full, although it has space.
    spurious_refusals: u32,
    lies: bool,
    without_power: bool,
    /// A write was torn, or a file was damaged, since [`SimDisk::take_damage`].
    is_damaged: bool,
}

#[derive(Clone, Debug, Default)]
struct File {
    content: Vec<u8>,
    durable: Vec<u8>,
    /// Writes since the last sync: offset and bytes.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The parts that cannot be read.
    bad_blocks: Vec<Range<usize>>,
    has_failed_read: Cell<bool>,
    /// The offsets of the parts that take no space.
    holes: BTreeSet<usize>,
}

/// A file that was created, renamed or removed.
#[derive(Clone, Debug)]
struct NameChange {
    file: usize,
    from: Option<String>,
    to: Option<String>,
}

impl SimDisk {
    /// An empty disk.
    pub fn new() -> Self {
        Self::default()
    }

    /// The number of operations so far that change or sync something.
    pub fn effects(&self) -> u64 {
        self.0.borrow().effects
    }

    /// Cuts the power during operation number `effect`, counted from 0. That call and all later
    /// ones fail.
    pub fn crash_at(&self, effect: u64) {
        self.0.borrow_mut().crash_at = Some(effect);
    }

    /// Makes operation number `effect` fail without changing anything. Later calls work again.
    pub fn refuse_at(&self, effect: u64, kind: DiskErrorKind) {
        self.0.borrow_mut().refuse_at = Some((effect, kind));
    }

    /// Cancels all planned faults.
    pub fn cancel_faults(&self) {
        let state = &mut *self.0.borrow_mut();
        (state.crash_at, state.refuse_at) = (None, None);
    }

    /// Limits the total size of all files.
    pub fn set_capacity(&self, bytes: u64) {
        self.0.borrow_mut().capacity = Some(bytes);
    }

    /// Refuses to create even an empty file while the disk is full, as XFS does.
    pub fn need_space_to_create(&self) {
        self.0.borrow_mut().needs_space_to_create = true;
    }

    /// Makes each write need as much free space as it has bytes, as on btrfs.
    pub fn copy_on_write(&self) {
        self.0.borrow_mut().is_copy_on_write = true;
    }

    /// Reports `bytes` more free space than writes can use, as btrfs does. Lasts until a crash.
    pub fn overstate_free_space(&self, bytes: u64) {
        self.0.borrow_mut().overstated_bytes = bytes;
    }

    /// Frees the space of removed data only in [`Disk::wait_for_freed_space`], as btrfs does. Lasts
    /// until a crash.
    pub fn free_space_late(&self) {
        self.0.borrow_mut().unfreed_bytes = Some(0);
    }

    /// Reports a full disk for the next `count` writes.
    pub fn refuse_writes(&self, count: u32) {
        self.0.borrow_mut().spurious_refusals = count;
    }

    /// Turns the zeros in all files into holes, as a sparse copy of the directory does.
    pub fn punch_holes(&self) {
        for file in &mut self.0.borrow_mut().files {
            for (index, part) in file.content.chunks(HOLE_BYTES).enumerate() {
                if part == [0; HOLE_BYTES] {
                    file.holes.insert(index * HOLE_BYTES);
                }
            }
        }
    }

    /// Whether a part of this file takes no space.
    pub fn has_holes(&self, name: &str) -> bool {
        self.0.borrow().file(name).is_some_and(|file| !file.holes.is_empty())
    }

    /// Total size of all files that have a name, without their holes.
    pub fn used_bytes(&self) -> u64 {
        self.0.borrow().used_bytes()
    }

    /// The space that a file needs to have blocks for this range, in bytes.
    fn missing_bytes(&self, name: &str, range: Range<u64>) -> u64 {
        let state = self.0.borrow();
        let Some(file) = state.file(name) else {
            return range.end;
        };
        let holes = file.holes.iter().filter(|hole| overlaps_hole(&range, **hole)).count();
        range.end.saturating_sub(file.content.len() as u64) + (holes * HOLE_BYTES) as u64
    }

    fn require_free(&self, name: &str, more: u64) -> Result<(), DiskError> {
        let state = &mut *self.0.borrow_mut();
        let fits = |capacity| more == 0 || state.used_bytes() + more <= capacity;
        if state.capacity.is_none_or(fits) {
            return Ok(());
        }
        state.was_full = true;
        let kind = DiskErrorKind::Full;
        Err(error(kind, "write", name, "no space is left"))
    }

    /// Whether a write has ever failed because the disk was full.
    pub fn was_full(&self) -> bool {
        self.0.borrow().was_full
    }

    /// Makes every sync report success without doing anything, to test that the data loss is
    /// detected.
    pub fn lie_about_syncs(&self) {
        self.0.borrow_mut().lies = true;
    }

    /// Whether an operation has failed with an injected error.
    pub fn has_refused(&self) -> bool {
        self.0.borrow().refused
    }

    /// Whether the power was cut.
    pub fn is_without_power(&self) -> bool {
        self.0.borrow().without_power
    }

    /// The disk as the next process finds it if this one crashes now.
    ///
    /// After [`Crash::Clean`] the unsynced writes are visible, but a later power failure can still
    /// lose them.
    pub fn survivors(&self, crash: Crash) -> Self {
        let state = self.0.borrow();
        let mut after = State {
            names: state.durable_names.clone(),
            durable_names: state.durable_names.clone(),
            capacity: state.capacity,
            was_full: state.was_full,
            is_copy_on_write: state.is_copy_on_write,
            needs_space_to_create: state.needs_space_to_create,
            is_damaged: state.is_damaged || matches!(crash, Crash::Torn { .. }),
            ..State::default()
        };
        match crash {
            Crash::Clean => {
                after.files.clone_from(&state.files);
                after.names.clone_from(&state.names);
                after.unsynced_names.clone_from(&state.unsynced_names);
            }
            Crash::Lost => {
                let durable = state.files.iter().map(|file| file.durable.clone());
                after.files = durable.map(File::new).collect();
            }
            Crash::Torn { seed, sector_bytes } => {
                let mut rng = Rng::new(seed);
                let torn = |file: &File| File::new(file.torn(sector_bytes, &mut rng));
                after.files = state.files.iter().map(torn).collect();
                for change in &state.unsynced_names {
                    if rng.one_in(2) {
                        change.apply(&mut after.names);
                    }
                }
                after.durable_names.clone_from(&after.names);
            }
        }
        for (file, before) in after.files.iter_mut().zip(&state.files) {
            file.bad_blocks.clone_from(&before.bad_blocks);
            file.holes.clone_from(&before.holes);
        }
        Self(Rc::new(RefCell::new(after)))
    }

    /// A file's current content.
    pub fn content(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.0.borrow();
        state.file(name).map(|file| file.content.clone())
    }

    /// A number that identifies an existing file, also after a rename or a crash.
    pub(crate) fn inode(&self, name: &str) -> usize {
        self.0.borrow().names[name]
    }

    /// Adds a durable file, to inject corruption or to load a recorded file.
    pub fn put_file(&self, name: &str, content: Vec<u8>) {
        let mut state = self.0.borrow_mut();
        state.is_damaged = true;
        state.files.push(File::new(content));
        let file = state.files.len() - 1;
        state.names.insert(name.to_owned(), file);
        state.durable_names.insert(name.to_owned(), file);
    }

    /// Changes a file as if that had been written and synced long ago. Does nothing unless the
    /// file's name is durable.
    pub(crate) fn overwrite_durably(&self, name: &str, offset: u32, bytes: &[u8]) {
        let state = &mut *self.0.borrow_mut();
        let position = state.names[name];
        if state.durable_names.get(name) == Some(&position) {
            let file = &mut state.files[position];
            overwrite(&mut file.content, offset as usize, bytes);
            overwrite(&mut file.durable, offset as usize, bytes);
        }
    }

    /// Whether a write was torn, or a file was damaged, since the last call.
    pub(crate) fn take_damage(&self) -> bool {
        std::mem::take(&mut self.0.borrow_mut().is_damaged)
    }

    /// Makes the block with this byte of a file unreadable, until one write covers all of it.
    pub fn make_unreadable(&self, name: &str, offset: usize) {
        let state = &mut *self.0.borrow_mut();
        state.is_damaged = true;
        let file = &mut state.files[state.names[name]];
        let start = offset - offset % BLOCK_BYTES;
        let end = file.content.len().min(start + BLOCK_BYTES);
        file.bad_blocks.push(start..end);
    }

    /// Flips a bit of the newest of at least two checkpoints: a member must be able to start from
    /// an older one. Returns the file's name and the position of the bit.
    pub(crate) fn corrupt_newest_checkpoint(&self, rng: &mut Rng) -> Option<(String, usize)> {
        let mut names = self.list().unwrap_or_default();
        names.retain(|name| name.ends_with(".checkpoint"));
        let [.., _, newest] = &names[..] else {
            return None;
        };
        // It is empty if it was never synced.
        let mut content = self.content(newest).filter(|content| !content.is_empty())?;
        let at = rng.below(content.len() as u64) as usize;
        content[at] ^= 1 << rng.below(8);
        self.put_file(newest, content);
        Some((newest.clone(), at))
    }

    /// Counts an operation and runs `act`, unless an injected error replaces it. `act` must not
    /// make anything durable if the power fails during it.
    fn effect<T>(
        &self,
        operation: &'static str,
        name: &str,
        act: impl FnOnce(&mut State, bool) -> Option<T>,
    ) -> Result<T, DiskError> {
        let state = &mut *self.0.borrow_mut();
        state.check_power(operation, name)?;
        let number = state.effects;
        state.effects += 1;
        if let Some((_, kind)) = state.refuse_at.filter(|(at, _)| *at == number) {
            state.refused = true;
            return Err(error(kind, operation, name, "the simulated disk refuses"));
        }
        state.without_power = state.crash_at == Some(number);
        let done = act(state, state.without_power);
        state.check_power(operation, name)?;
        done.ok_or_else(|| not_found(operation, name))
    }

    fn look<T>(
        &self,
        operation: &'static str,
        name: &str,
        look: impl FnOnce(&File) -> T,
    ) -> Result<T, DiskError> {
        let state = self.0.borrow();
        state.check_power(operation, name)?;
        let found = state.file(name).map(look);
        found.ok_or_else(|| not_found(operation, name))
    }
}

impl Disk for SimDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        let state = self.0.borrow();
        state.check_power("list", "the directory")?;
        Ok(state.names.keys().cloned().collect())
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.look("look at", name, |file| file.content.len() as u64)
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.look("read", name, |file| {
            let start = usize::try_from(offset).unwrap_or(usize::MAX);
            let rest = file.content.get(start..).unwrap_or_default();
            let count = into.len().min(rest.len());
            let overlaps = |block: &Range<usize>| start < block.end && block.start < start + count;
            if file.bad_blocks.iter().any(overlaps) {
                file.has_failed_read.set(true);
                let kind = DiskErrorKind::Unreadable;
                return Err(error(kind, "read", name, "a block is bad"));
            }
            into[..count].copy_from_slice(&rest[..count]);
            Ok(count)
        })?
    }

    fn create(&self, name: &str) -> Result<(), DiskError> {
        if self.0.borrow().needs_space_to_create {
            self.require_free(name, 1)?;
        }
        self.effect("create", name, |state, _| {
            state.files.push(File::default());
            state.change(state.files.len() - 1, None, Some(name));
            Some(())
        })
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if self.0.borrow().spurious_refusals > 0 {
            self.0.borrow_mut().spurious_refusals -= 1;
            return Err(error(DiskErrorKind::Full, "write", name, "no space is left"));
        }
        let range = offset..offset + bytes.len() as u64;
        self.require_free(name, self.missing_bytes(name, range.clone()))?;
        if self.is_copy_on_write(name) {
            self.require_free(name, bytes.len() as u64)?;
        }
        self.effect("write", name, |state, _| {
            let file = &mut state.files[*state.names.get(name)?];
            let offset = usize::try_from(offset).expect("simulated files are small");
            overwrite(&mut file.content, offset, bytes);
            let end = offset + bytes.len();
            (file.bad_blocks).retain(|block| block.start < offset || end < block.end);
            file.holes.retain(|hole| !overlaps_hole(&range, *hole));
            file.unsynced.push((offset, bytes.to_vec()));
            Some(())
        })
    }

    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        let missing_bytes = self.missing_bytes(name, 0..bytes);
        if missing_bytes == 0 {
            return self.look("allocate", name, |_| ());
        }
        self.require_free(name, missing_bytes)?;
        self.effect("allocate", name, |state, _| {
            let file = &mut state.files[*state.names.get(name)?];
            file.holes.retain(|hole| !overlaps_hole(&(0..bytes), *hole));
            let len = file.content.len();
            let bytes = usize::try_from(bytes).expect("simulated files are small");
            if len < bytes {
                file.content.resize(bytes, 0);
                file.unsynced.push((len, vec![0; bytes - len]));
            }
            Some(())
        })
    }

    /// Durable at once, which a real disk may be, too.
    fn truncate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.effect("truncate", name, |state, _| {
            let file = &mut state.files[*state.names.get(name)?];
            if let Some(unfreed_bytes) = &mut state.unfreed_bytes {
                *unfreed_bytes += file.used_bytes().saturating_sub(bytes);
            }
            file.content.truncate(usize::try_from(bytes).expect("simulated files are small"));
            let mut holes = std::mem::take(&mut file.holes);
            holes.retain(|hole| hole + HOLE_BYTES <= file.content.len());
            *file = File { holes, ..File::new(std::mem::take(&mut file.content)) };
            Some(())
        })
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.effect(DiskError::SYNC, name, |state, power_fails| {
            let lies = state.lies;
            let file = &mut state.files[*state.names.get(name)?];
            if !power_fails && !lies {
                for (offset, bytes) in file.unsynced.drain(..) {
                    overwrite(&mut file.durable, offset, &bytes);
                }
            }
            Some(())
        })
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.effect("rename", from, |state, _| {
            let file = *state.names.get(from)?;
            state.change(file, Some(from), Some(to));
            Some(())
        })
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.effect("remove", name, |state, _| {
            let file = *state.names.get(name)?;
            if let Some(unfreed_bytes) = &mut state.unfreed_bytes {
                *unfreed_bytes += state.files[file].used_bytes();
            }
            state.change(file, Some(name), None);
            Some(())
        })
    }

    fn has_bad_block(&self, name: &str) -> bool {
        self.0.borrow().file(name).is_some_and(|file| file.has_failed_read.get())
    }

    fn free_bytes(&self) -> Option<u64> {
        let state = self.0.borrow();
        Some(state.capacity?.saturating_sub(state.used_bytes()) + state.overstated_bytes)
    }

    fn wait_for_freed_space(&self) {
        if let Some(unfreed_bytes) = &mut self.0.borrow_mut().unfreed_bytes {
            *unfreed_bytes = 0;
        }
    }

    fn is_copy_on_write(&self, _: &str) -> bool {
        self.0.borrow().is_copy_on_write
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.effect(DiskError::SYNC, "the directory", |state, power_fails| {
            if !power_fails {
                state.unsynced_names.clear();
                state.durable_names = state.names.clone();
            }
            Some(())
        })
    }
}

impl State {
    fn check_power(&self, operation: &'static str, name: &str) -> Result<(), DiskError> {
        if self.without_power {
            let kind = DiskErrorKind::Other;
            return Err(error(kind, operation, name, "the power is off"));
        }
        Ok(())
    }

    fn file(&self, name: &str) -> Option<&File> {
        self.names.get(name).map(|file| &self.files[*file])
    }

    fn used_bytes(&self) -> u64 {
        let files = self.names.values().map(|file| &self.files[*file]);
        files.map(File::used_bytes).sum::<u64>() + self.unfreed_bytes.unwrap_or(0)
    }

    fn change(&mut self, file: usize, from: Option<&str>, to: Option<&str>) {
        let (from, to) = (from.map(str::to_owned), to.map(str::to_owned));
        let change = NameChange { file, from, to };
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        if let Some(from) = &self.from
            && names.get(from) == Some(&self.file)
        {
            names.remove(from);
        }
        if let Some(to) = &self.to {
            names.insert(to.clone(), self.file);
        }
    }
}

impl File {
    fn new(content: Vec<u8>) -> Self {
        Self { durable: content.clone(), content, ..Self::default() }
    }

    fn used_bytes(&self) -> u64 {
        self.content.len().saturating_sub(self.holes.len() * HOLE_BYTES) as u64
    }

    /// DISK-1: each sector contains a prefix of the writes to it.
    fn torn(&self, sector_bytes: usize, rng: &mut Rng) -> Vec<u8> {
        let mut torn = self.durable.clone();
        let sectors = self.unsynced.iter().flat_map(|(offset, bytes)| {
            let end = (offset + bytes.len()).div_ceil(sector_bytes);
            offset / sector_bytes..end
        });
        for sector in sectors.collect::<BTreeSet<_>>() {
            let sector = sector * sector_bytes..(sector + 1) * sector_bytes;
            let writes = self.unsynced.iter();
            let writes: Vec<_> = writes.filter_map(|write| within(write, &sector)).collect();
            let survive = rng.below(writes.len() as u64 + 1);
            for (offset, bytes) in writes.iter().take(survive as usize) {
                overwrite(&mut torn, *offset, bytes);
            }
        }
        torn
    }
}

fn overlaps_hole(range: &Range<u64>, hole: usize) -> bool {
    range.start < (hole + HOLE_BYTES) as u64 && (hole as u64) < range.end
}

/// The part of a write that is within a sector.
fn within<'a>(write: &'a (usize, Vec<u8>), sector: &Range<usize>) -> Option<(usize, &'a [u8])> {
    let (offset, bytes) = write;
    let start = sector.start.max(*offset);
    let end = sector.end.min(offset + bytes.len());
    (start < end).then(|| (start, &bytes[start - offset..end - offset]))
}

fn overwrite(content: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[offset..end].copy_from_slice(bytes);
}

fn error(kind: DiskErrorKind, operation: &'static str, name: &str, reason: &str) -> DiskError {
    DiskError { kind, operation, file: name.to_owned(), reason: reason.to_owned() }
}

fn not_found(operation: &'static str, name: &str) -> DiskError {
    let kind = DiskErrorKind::NotFound;
    error(kind, operation, name, "there is no such file")
}
