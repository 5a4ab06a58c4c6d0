//! Data of tenants, as commit 1fee46a0 wrote it, stops a member and is never taken for damage.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use bytes::Bytes;
use quorate_log::retired::check_directory;
use quorate_log::{
    CheckpointWriter, Config, DirectoryId, Disk, Entry, EntryAt, EntryKind, HardState, Identity,
    Journal, LogError, MemoryDisk, read_file, segment_name,
};
use quorate_member::startup::Obstacle;
use quorate_member::transfer::{Receiving, Sending};
use quorate_member::{
    DiskValues, Halt, HoldPurpose, Input, Now, OpenError, Opened, StateMachine, write_genesis,
};
use quorate_store::codec::{DecodeError, Write as _};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::retired::TENANTS_REMOVED;
use quorate_store::{ClusterTime, UnixMs};

use crate::common::{consensus, genesis};
use crate::forged::{UNKNOWN, append};

const CONFIG: Config = Config::fixed(1 << 14);

/// The bytes with this name among the store's samples.
pub(crate) fn golden(name: &str) -> Bytes {
    let mut lines = include_str!("../../../store/testdata/golden_v5/tenant").lines();
    let hex = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap();
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    (0..hex.len()).step_by(2).map(byte).collect()
}

fn tick() -> Bytes {
    Proposal::new(RequestId::default(), UnixMs(0), &Operation::Tick).stamp(ClusterTime(0))
}

/// The data directory of member 1 of 3, so that the others could repair it.
struct Directory {
    disk: MemoryDisk,
    id: DirectoryId,
    journal: Journal<MemoryDisk>,
}

impl Directory {
    fn new() -> Self {
        let disk = MemoryDisk::default();
        let id = Identity::create(&disk, CONFIG, [7; 16], 1, 1).unwrap().directory;
        write_genesis(disk.clone(), id, genesis(3).members()).unwrap();
        let journal = open(&disk, id).unwrap().journal;
        Self { disk, id, journal }
    }

    fn log(&mut self, index: u64, term: u64, data: Bytes, commit: u64) -> EntryAt {
        let entry = Entry { index, term, kind: EntryKind::Normal, data };
        let hard = HardState { term, vote: 0, commit };
        let mut locations = Vec::new();
        self.journal.append(Some(hard), &[entry], commit, &mut locations).unwrap();
        self.journal.sync().unwrap();
        locations[0].1
    }

    /// Writes a checkpoint of these rows at entry 2.
    fn checkpoint(&mut self, format: u8, rows: &[&str]) {
        let position = self.journal.position_for(2, 0);
        let meta = StateMachine::meta(format, ClusterTime(0));
        let writer = CheckpointWriter::begin(self.disk.clone(), self.id, 2, 1, &position, &meta);
        let mut writer = writer.unwrap();
        rows.iter().for_each(|name| writer.row(&golden(name)).unwrap());
        writer.finish().unwrap();
    }

    fn damage(&self, at: EntryAt) {
        self.disk.write_at(&segment_name(at.segment), at.offset.into(), &[0xff]).unwrap();
    }

    fn files(&self) -> Vec<(Vec<u8>, String)> {
        let names = self.disk.list().unwrap().into_iter();
        names.map(|name| (read_file(&self.disk, &name).unwrap(), name)).collect()
    }

    fn assert_check_refuses(&self) {
        let before = self.files();
        let error = check_directory(&self.disk).unwrap_err();
        assert!(matches!(error, LogError::Retired { .. }), "{error}");
        assert_is_no_damage(&error.into());
        assert!(self.files() == before, "no byte has changed");
    }

    /// Also without the check, a start does not get past the data.
    fn assert_start_refuses(&self) {
        self.assert_check_refuses();
        assert_is_no_damage(&open(&self.disk, self.id).unwrap_err());
    }
}

fn open(disk: &MemoryDisk, id: DirectoryId) -> Result<Opened<MemoryDisk>, OpenError> {
    Opened::read(disk.clone(), id, CONFIG, 0, &DiskValues(disk.clone()), &mut |_| {})
}

fn assert_is_no_damage(error: &OpenError) {
    assert!(error.is_retired() && error.to_string().ends_with(TENANTS_REMOVED), "{error}");
    assert_eq!(Obstacle::of_start(error), None, "with --join, damaged files are moved aside");
}

#[test]
fn a_checkpoint_with_tenants_is_refused_although_an_older_one_has_none() {
    // A restored checkpoint has format 3, whatever its rows are.
    for format in [3, 5] {
        let mut directory = Directory::new();
        directory.log(2, 1, tick(), 2);
        directory.checkpoint(format, &["row 1", "row 2", "row 5", "row 6"]);
        directory.disk.put("checkpoint.tmp", b"a start would remove this");
        directory.assert_start_refuses();
        directory.disk.remove("identity").unwrap();
        directory.assert_check_refuses();
    }
}

#[test]
fn a_committed_command_is_refused_also_before_corruption() {
    let mut directory = Directory::new();
    directory.log(2, 1, golden("command"), 2);
    directory.assert_start_refuses();
    let at = directory.log(3, 1, tick(), 2);
    directory.log(4, 1, tick(), 2);
    directory.damage(at);
    directory.assert_start_refuses();
}

#[test]
fn an_uncommitted_command_is_refused_also_after_corruption() {
    let mut directory = Directory::new();
    let at = directory.log(2, 1, tick(), 1);
    directory.log(3, 1, golden("command"), 1);
    directory.assert_check_refuses();
    directory.damage(at);
    directory.assert_check_refuses();
}

#[test]
fn a_cluster_that_never_had_a_tenant_opens() {
    assert_eq!(check_directory(&MemoryDisk::default()), Ok(()));

    // A later leader has replaced the command.
    let mut directory = Directory::new();
    directory.log(2, 1, golden("command"), 1);
    directory.log(2, 2, tick(), 2);
    assert_eq!(check_directory(&directory.disk), Ok(()));
    assert_eq!(open(&directory.disk, directory.id).unwrap().state_machine.applied(), (2, 2));

    // The store has refused the command, which has only raised the format of the checkpoint.
    let mut directory = Directory::new();
    directory.log(2, 1, golden("command"), 2);
    directory.checkpoint(5, &["row 1"]);
    assert_eq!(check_directory(&directory.disk), Ok(()));
    assert_eq!(open(&directory.disk, directory.id).unwrap().state_machine.format(), 5);
}

#[test]
fn a_follower_halts_before_it_logs_a_command_of_its_leader() {
    let frame = append(2, (1, 1), &golden("command"));
    let mut consensus = consensus(3);
    let mut effects = Vec::new();
    let forged = Input::Peer { from: UNKNOWN, frame: frame.clone() };
    assert_eq!(consensus.step(Now::default(), forged, &mut effects), Ok(()));
    let stepped = consensus.step(Now::default(), Input::Peer { from: 2, frame }, &mut effects);
    let halt = stepped.unwrap_err();
    assert_eq!(halt, Halt::Retired("the leader's log entry 2".to_owned()));
    assert_is_no_damage(&halt.into());
    assert!(effects.is_empty() && consensus.last_index() == 1, "{effects:?}");
}

#[test]
fn a_received_state_is_refused_at_a_row_or_a_value_of_tenants() {
    let mut row = vec![2];
    row.bytes(&golden("row 2"));
    // The value "v" of the key "k" in store 1, at revision 2.
    let mut value = vec![4];
    value.u64(1);
    value.u64(2);
    value.u32(quorate_store::command::Blob::new(Bytes::from("v")).crc);
    value.bytes(b"k");
    value.bytes(b"v");
    let head = Bytes::from(Sending::begin(&mut genesis(3), HoldPurpose::Transfer).head());
    for frame in [row, value].map(Bytes::from) {
        assert_eq!(Receiving::values(&frame), Err(DecodeError::Retired));
        let mut receiving = Receiving::begin(head.clone()).unwrap();
        assert_eq!(receiving.take(frame, &[]), Err(DecodeError::Retired));
    }
}
