//! Converts small directories that are built here. The frozen samples test the old builds' bytes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use quorate_log::{Config, DirectoryId, DiskErrorKind, EntryKind, MemoryDisk, list_segments};
use quorate_member::{Opened, has_no_state};
use quorate_store::codec::Write as _;

use super::header::crc32c;
use super::*;
use crate::state::StateError;

const DIRECTORY: DirectoryId = DirectoryId([7; 16]);
const CONFIG: Config = Config::fixed(1024);
const GENESIS: &str = "00000000000000000001.checkpoint";

/// Writes an old directory. A segment of version 2 differs from today's only in its header.
struct Builder {
    disk: MemoryDisk,
    journal: Journal<MemoryDisk>,
}

impl Builder {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let mut identity = Identity::create(&disk, CONFIG, DIRECTORY.0, 8, 1).unwrap();
        identity.incarnation = 4;
        identity.increase_incarnation(&disk).unwrap();
        disk.put(GENESIS, &genesis(1));
        let (journal, _) = Journal::open(disk.clone(), DIRECTORY, CONFIG, None).unwrap();
        Self { disk, journal }
    }

    /// Entries 2 to 12 are committed. Of the later ones, the leader of term 3 has replaced 14.
    fn with_tail() -> Self {
        let mut builder = Self::new();
        for index in 2..=15 {
            builder.append(index, 2, (index - 1).min(12), put(index));
        }
        builder.append(14, 3, 12, put(99));
        builder
    }

    fn append(&mut self, index: u64, term: u64, commit: u64, data: Bytes) -> EntryAt {
        let entry = Entry { index, term, kind: EntryKind::Normal, data };
        let hard = HardState { term, vote: 2, commit };
        let mut locations = Vec::new();
        self.journal.append(Some(hard), &[entry], commit, &mut locations).unwrap();
        self.journal.sync().unwrap();
        locations[0].1
    }

    fn finish(self) -> MemoryDisk {
        self.disk.remove("log-end").unwrap();
        set_version(&self.disk, IDENTITY_FILE, 1, 52);
        for number in list_segments(&self.disk).unwrap() {
            set_version(&self.disk, &segment_name(number), 2, 60);
        }
        self.disk
    }
}

fn set_version(disk: &MemoryDisk, name: &str, version: u32, crc_offset: usize) {
    disk.write_at(name, 8, &version.to_le_bytes()).unwrap();
    let crc = crc32c(&[&read_file(disk, name).unwrap()[..crc_offset]]);
    disk.write_at(name, crc_offset as u64, &crc.to_le_bytes()).unwrap();
}

/// A checkpoint without keys, whose position is the beginning of the log.
fn genesis(index: u64) -> Vec<u8> {
    let mut head = Vec::new();
    head.u64(1);
    [1, 64, 0, 1, 64].into_iter().for_each(|field| head.u32(field));
    [1, 1, 0, 1].into_iter().for_each(|field| head.u64(field));
    head.u32(0);
    head.u8(1);
    head.u64(0);
    let members = [1, 2, 3].map(|id| MemberInfo { id, ..MemberInfo::default() });
    let mut rows = Vec::new();
    let mut row_count = 0_u64;
    StateMachine::genesis(members).state().head().rows(&mut |row| {
        rows.bytes(row);
        row_count += 1;
    });

    let mut file = [&b"QRTCHKP\0\x01\0\0\0"[..], &index.to_le_bytes(), &DIRECTORY.0].concat();
    file.u32(crc32c(&[&file]));
    for (number, body) in (0_u64..).zip([head, rows, row_count.to_le_bytes().into()]) {
        let mut block = Vec::new();
        block.u32(body.len() as u32);
        block.u32(number as u32 + 1);
        block.extend(body);
        file.u32(crc32c(&[&DIRECTORY.0, &index.to_le_bytes(), &number.to_le_bytes(), &block]));
        file.extend(block);
    }
    file
}

fn value(number: u64) -> String {
    format!("value {number}, which is long enough to stay in the log")
}

/// A command of format 1 that writes [`value`] to the key `k`.
fn put(number: u64) -> Bytes {
    let mut command = vec![1, 1];
    command.resize(56, 0);
    command.bytes(b"k");
    command.u32(crc32c(&[value(number).as_bytes()]));
    command.bytes(value(number).as_bytes());
    command.extend([0; 11]);
    command.into()
}

fn write<D: Disk>(member: OldMember<MemoryDisk>, disk: D) -> Result<(), DirectoryError> {
    let Identity { directory, cluster, .. } = member.identity;
    Identity::create(&disk, CONFIG, directory.0, cluster, member.identity.member)?;
    let (mut journal, _) = Journal::open(disk, directory, CONFIG, None)?;
    journal.defer_syncs();
    member.write(&mut journal)
}

fn convert(old: &MemoryDisk) -> Result<MemoryDisk, DirectoryError> {
    let new = MemoryDisk::default();
    write(OldMember::read(old.clone())?, new.clone())?;
    Ok(new)
}

/// What a member finds in a converted directory.
#[derive(Debug, Eq, PartialEq)]
struct Contents {
    hard: HardState,
    applied: (u64, u64),
    history: Vec<String>,
    tail: Vec<(u64, u64, Bytes)>,
}

fn open(disk: &MemoryDisk) -> Contents {
    let values = DiskValues(disk.clone());
    let opened = Opened::read(disk.clone(), DIRECTORY, CONFIG, 0, &values, &mut |_| {}).unwrap();
    assert!(opened.quarantine.is_none() && opened.recovered.torn.is_none());
    let mut history = Vec::new();
    opened.state_machine.store().visit_versions(&mut None, usize::MAX, &mut |key, version| {
        history.push(String::from_utf8_lossy(&version.read(key, &values).unwrap()).into_owned());
        true
    });
    let entries = opened.recovered.entries.into_iter();
    Contents {
        hard: opened.recovered.hard,
        applied: opened.state_machine.applied(),
        history,
        tail: entries.map(|(entry, _)| (entry.index, entry.term, entry.data)).collect(),
    }
}

/// What is in [`Builder::with_tail`].
fn contents_with_tail() -> Contents {
    let converted = |number| state::command(put(number)).unwrap();
    Contents {
        hard: HardState { term: 3, vote: 2, commit: 12 },
        applied: (12, 2),
        history: (2..=12).map(value).collect(),
        tail: vec![(13, 2, converted(13)), (14, 3, converted(99))],
    }
}

fn files(disk: &MemoryDisk) -> BTreeMap<String, Vec<u8>> {
    let read = |name: String| (name.clone(), read_file(disk, &name).unwrap());
    disk.list().unwrap().into_iter().map(read).collect()
}

fn flip(disk: &MemoryDisk, name: &str, offset: usize) {
    let byte = read_file(disk, name).unwrap()[offset];
    disk.write_at(name, offset as u64, &[byte ^ 1]).unwrap();
}

/// CONVERT-3
#[test]
fn a_member_keeps_its_ids_its_vote_and_its_uncommitted_entries() {
    let old = Builder::with_tail().finish();
    assert!(list_segments(&old).unwrap().len() > 2);
    let before = files(&old);
    let new = convert(&old).unwrap();
    assert_eq!(open(&new), contents_with_tail());
    let identity = Identity::load(&new).unwrap().unwrap();
    let expected =
        Identity { version: 5, directory: DIRECTORY, cluster: 8, member: 1, incarnation: 5 };
    assert_eq!(identity, expected);
    assert_eq!(files(&old), before);
}

/// CONVERT-4
#[test]
fn a_flipped_bit_is_refused_unless_it_is_unused_or_in_the_last_batch() {
    let old = Builder::with_tail().finish();
    let last_segment = segment_name(list_segments(&old).unwrap().pop().unwrap());
    let mut torn_bytes = 0;
    for (name, content) in files(&old) {
        for offset in 0..content.len() {
            flip(&old, &name, offset);
            match OldMember::read(old.clone()) {
                Err(DirectoryError::Damaged(_)) => {}
                Err(error) => panic!("{name} at {offset}: {error}"),
                Ok(member) if member.last_index() != 14 => {
                    // The entries that the torn one would have replaced are back.
                    assert_eq!((member.hard.term, member.last_index()), (2, 15));
                    assert!(member.torn.is_some() && name == last_segment);
                    torn_bytes += 1;
                }
                Ok(member) => {
                    assert!(name.ends_with(".segment"), "{name} at {offset}");
                    assert_eq!((member.hard.commit, member.revision()), (12, 12));
                }
            }
            flip(&old, &name, offset);
        }
    }
    assert!((put(99).len()..2 * put(99).len()).contains(&torn_bytes), "{torn_bytes}");
}

/// CONVERT-4
#[test]
fn a_missing_file_is_refused() {
    let names = Builder::with_tail().finish().list().unwrap();
    for name in names {
        let old = Builder::with_tail().finish();
        old.remove(&name).unwrap();
        assert!(matches!(convert(&old), Err(DirectoryError::Damaged(_))), "{name}");
    }
}

#[test]
fn the_log_replaces_a_corrupt_checkpoint_if_it_leads_there() {
    for (index, is_received, is_converted) in
        [(9, false, true), (9, true, false), (20, false, false)]
    {
        let old = Builder::with_tail().finish();
        old.put(&format!("{index:020}.checkpoint"), b"corrupt");
        if is_received {
            old.put(&format!("{index:020}.alone"), b"");
        }
        let contents = convert(&old).ok().map(|new| open(&new));
        assert_eq!(contents, is_converted.then(contents_with_tail), "{index} {is_received}");
    }
}

#[test]
fn an_interrupted_rewind_ends_the_log() {
    let old = Builder::with_tail().finish();
    let last = list_segments(&old).unwrap().pop().unwrap();
    old.rename(&segment_name(last), &format!("{last:010}.rewind.tmp")).unwrap();
    old.put(&segment_name(last), b"received values");
    old.put(&segment_name(last + 2), b"received values");
    assert_eq!(open(&convert(&old).unwrap()), contents_with_tail());
}

#[test]
fn a_member_without_a_state_keeps_its_vote() {
    let mut builder = Builder::new();
    let hard = HardState { term: 4, vote: 3, commit: 0 };
    builder.journal.append(Some(hard), &[], 0, &mut Vec::new()).unwrap();
    builder.journal.sync().unwrap();
    let old = builder.finish();
    old.remove(GENESIS).unwrap();
    let new = convert(&old).unwrap();
    assert!(has_no_state(&new).unwrap());
    assert_eq!(open(&new).hard, hard);
}

#[test]
fn a_command_of_a_tenant_is_refused_unless_it_was_replaced() {
    for is_replaced in [false, true] {
        let mut builder = Builder::new();
        builder.append(2, 2, 1, [&[5][..], &put(2)[1..]].concat().into());
        if is_replaced {
            builder.append(2, 3, 1, put(2));
        }
        let expected = (!is_replaced).then_some(DirectoryError::Refused(StateError::Tenants));
        assert_eq!(convert(&builder.finish()).err(), expected);
    }
}

#[test]
fn another_version_is_refused_by_its_number() {
    let old = Builder::new().finish();
    old.put(IDENTITY_FILE, &lockout_identity());
    let file = IDENTITY_FILE.to_owned();
    assert_eq!(
        quorate_log::check_format(&old),
        Err(LogError::Older { file: file.clone(), found: 3 })
    );
    assert_eq!(convert(&old).err(), Some(DirectoryError::Version { file, found: 3 }));
}

#[test]
fn a_member_that_must_not_run_stays_so() {
    let old = Builder::with_tail().finish();
    let mut fence = Vec::new();
    fence.u64(9);
    fence.bytes(b"server");
    fence.u64(77);
    old.put(FENCE_FILE, &fence);
    old.put(OUTDATED_MARKER, b"");
    old.put(FORCE_MARKER, b"");
    old.put(RescuedDirectory::FILE, b"content");
    let new = convert(&old).unwrap();
    let expected =
        Fence { successor: 9, server: "server".into(), revision: 77, ..Fence::default() };
    assert_eq!(Fence::load(&new), Ok(Some(expected)));
    for name in [OUTDATED_MARKER, FORCE_MARKER, RescuedDirectory::FILE] {
        assert_eq!(read_file(&new, name), read_file(&old, name));
    }
}

/// A disk that is full after some changes.
#[derive(Clone)]
struct FillingDisk {
    disk: MemoryDisk,
    changes_left: Rc<Cell<usize>>,
}

impl FillingDisk {
    fn change(&self, name: &str) -> Result<&MemoryDisk, DiskError> {
        let Some(left) = self.changes_left.get().checked_sub(1) else {
            let kind = DiskErrorKind::Full;
            return Err(DiskError {
                kind,
                operation: "write",
                file: name.into(),
                reason: "full".into(),
            });
        };
        self.changes_left.set(left);
        Ok(&self.disk)
    }
}

impl Disk for FillingDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        self.disk.list()
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        self.disk.len(name)
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        self.disk.read_at(name, offset, into)
    }

    fn create(&self, name: &str) -> Result<(), DiskError> {
        self.change(name)?.create(name)
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        self.change(name)?.write_at(name, offset, bytes)
    }

    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.change(name)?.allocate(name, bytes)
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        self.change(name)?.sync(name)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.change(from)?.rename(from, to)
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        self.change(".")?.sync_dir()
    }
}

#[test]
fn a_full_disk_at_any_step_is_reported() {
    let old = Builder::with_tail().finish();
    old.put(OUTDATED_MARKER, b"");
    for changes in 0.. {
        let disk = MemoryDisk::default();
        let filling = FillingDisk { disk: disk.clone(), changes_left: Rc::new(changes.into()) };
        match write(OldMember::read(old.clone()).unwrap(), filling) {
            Ok(()) => {
                assert!(changes > 20);
                assert_eq!(open(&disk), contents_with_tail());
                return;
            }
            Err(DirectoryError::Write(error)) => assert!(error.is_full(), "{error}"),
            Err(DirectoryError::Disk(error)) => assert_eq!(error.kind, DiskErrorKind::Full),
            Err(error) => panic!("after {changes} changes: {error}"),
        }
    }
}
