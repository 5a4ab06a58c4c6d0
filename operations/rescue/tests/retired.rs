//! A directory with tenant data is refused, and is not salvaged like a damaged one.

use std::rc::Rc;

use quorate_backup::{BackupError, Repository};
use quorate_etcd_files::StoppedMember;
use quorate_log::{
    Config, Disk as _, DiskError, Entry, EntryKind, Files, HardState, Identity, Journal, LogError,
    MemoryDisk, segment_name,
};
use quorate_member::{Fence, begin_restored};
use quorate_rescue::{
    Activity, Given, Host, Mode, NewCluster, NewMember, Options, Rebuilt, Settings, Site,
    Transport, WriteError, rescue, respond,
};
use quorate_store::command::{Proposal, RequestId};
use quorate_store::retired::TENANTS_REMOVED;
use quorate_store::{ClusterTime, Head, Operation, Revision, UnixMs};

/// The first bytes of a command in format 5, and a row of kind 14.
const COMMAND: &[u8] = b"\x05\x12\0\0";
const ROW: &[u8] = b"\x0e\x01\0\0\0\0\0\0\0";
/// The index at which a restored member starts.
const CHECKPOINT_INDEX: u64 = 1_000;

/// A directory whose checkpoint ends with `rows`, and whose log has a tick and then `commands`.
fn directory(rows: &[&[u8]], commands: &[&'static [u8]], is_damaged: bool) -> MemoryDisk {
    let disk = MemoryDisk::default();
    let config = Config::fixed(1 << 14);
    let directory =
        Identity::create(&disk, config, [1; 16], 1, 1).expect("a disk in memory works").directory;
    let (mut journal, _) =
        Journal::open(disk.clone(), directory, config, None).expect("a disk in memory works");
    let mut writer = begin_restored(&mut journal, ClusterTime(0)).expect("a disk in memory works");
    let head = Head { revision: Revision::FIRST, compacted: -1, ..Head::default() };
    head.rows(&mut |row| writer.row(row).expect("a disk in memory works"));
    rows.iter().for_each(|row| writer.row(row).expect("a disk in memory works"));
    writer.finish().expect("a disk in memory works");

    let tick = Proposal::new(RequestId::default(), UnixMs(0), &Operation::Tick).into_bytes();
    let commands = commands.iter().map(|command| (*command).into());
    let mut locations = Vec::new();
    for (index, data) in (CHECKPOINT_INDEX + 1..).zip([tick].into_iter().chain(commands)) {
        let entry = Entry { index, term: 2, kind: EntryKind::Normal, data };
        let hard = HardState { term: 2, vote: 1, commit: CHECKPOINT_INDEX };
        journal
            .append(Some(hard), &[entry], CHECKPOINT_INDEX, &mut locations)
            .expect("a disk in memory works");
        journal.sync().expect("a disk in memory works");
    }
    if is_damaged {
        let (_, tick_at) = locations[0];
        disk.write_at(&segment_name(tick_at.segment), tick_at.offset.into(), &[0xff])
            .expect("a disk in memory works");
    }
    disk
}

/// A stopped server that must not be changed. `--from` names its second directory.
#[derive(Clone)]
struct Server {
    own: MemoryDisk,
    given: MemoryDisk,
}

impl Host for Server {
    type Disk = MemoryDisk;

    fn introduce(&self) -> (String, u64, Activity) {
        ("a".to_owned(), 1, Activity::Stopped)
    }

    fn moved_directories(&self) -> Vec<String> {
        Vec::new()
    }

    fn open(&self, _: &str) -> Result<MemoryDisk, DiskError> {
        Ok(self.own.clone())
    }

    fn fence(&self, _: &Fence, _: Option<&Fence>) -> Result<bool, WriteError> {
        panic!("the server is fenced")
    }
}

impl Site for Server {
    type Disk = MemoryDisk;
    type Scratch = MemoryDisk;

    fn local(&mut self) -> Transport {
        let server = self.clone();
        Rc::new(move |request| Ok(respond(&server, request.into(), true).into()))
    }

    fn remote(&mut self, _: &str) -> Transport {
        unreachable!("there are no peers")
    }

    fn probe(&mut self, _: &[String]) -> Vec<Result<(), String>> {
        unreachable!("there are no peers")
    }

    fn backup(&mut self) -> Option<Result<Repository, BackupError>> {
        None
    }

    fn command(&mut self) -> Result<Transport, WriteError> {
        let given = Given(vec![("given".to_owned(), self.given.clone())]);
        Ok(Rc::new(move |request| Ok(respond(&given, request.into(), true).into())))
    }

    fn scratch(&mut self) -> Result<Journal<MemoryDisk>, LogError> {
        unreachable!("there is no backup")
    }

    fn pause(&mut self) {}

    fn install(
        &mut self,
        _: &Fence,
        _: u64,
        _: &mut dyn FnMut(NewMember<MemoryDisk>) -> Result<NewCluster, WriteError>,
    ) -> Result<NewCluster, WriteError> {
        panic!("the directory is replaced")
    }
}

#[test]
fn a_rescue_neither_skips_nor_salvages_a_source_with_tenant_data() {
    let from = vec!["given".to_owned()];
    let options = Options { mode: Mode::Force, applies: true, from, ..Options::default() };
    for is_damaged in [false, true] {
        for given in [directory(&[ROW], &[b""], is_damaged), directory(&[], &[COMMAND], is_damaged)]
        {
            let mut server = Server { own: directory(&[], &[], false), given };
            let error = rescue(&mut server, &Settings::default(), &options).unwrap_err();
            let text = error.to_string();
            assert!(text.starts_with("given: ") && text.ends_with(TENANTS_REMOVED), "{text}");
        }
    }
}

#[test]
fn an_export_refuses_tenant_data_also_after_damage() {
    for is_damaged in [false, true] {
        let ordinary = Rebuilt::of_directory(Files::of(directory(&[], &[b""], is_damaged)));
        let (_, damage) = ordinary.unwrap().unwrap();
        assert_eq!(damage.is_some(), is_damaged);

        for disk in [directory(&[ROW], &[b""], is_damaged), directory(&[], &[COMMAND], is_damaged)]
        {
            let error = Rebuilt::of_directory(Files::of(disk.clone())).map(drop).unwrap_err();
            assert!(error.to_string().ends_with(TENANTS_REMOVED), "{error}");
            let identity = Identity::load(&disk).unwrap().unwrap();
            let error = StoppedMember::open(disk, &identity).map(drop).unwrap_err();
            assert!(error.to_string().ends_with(TENANTS_REMOVED), "{error}");
        }
    }
}
