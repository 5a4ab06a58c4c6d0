//! The probe of a member's disk, which decides whether it counts as a voter (HEALTH-1).

use std::sync::mpsc::channel;

use quorate_log::{
    Config, DiskError, DiskErrorKind, Entry, EntryKind, Identity, Journal, Reserve, segment_name,
};
use quorate_member::{FileJob, LogRequest, LogWriter, Persist, SegmentFiles};
use quorate_sim::disk::SimDisk;

const CONFIG: Config = Config::fixed(1 << 14);

/// Runs its jobs only when the test or the writer waits for them.
struct Files {
    reserve: Reserve<SimDisk>,
    jobs: Vec<FileJob>,
    prepared: Option<u32>,
}

impl Files {
    fn run_jobs(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.prepared = job.run(&mut self.reserve).ok().flatten().or(self.prepared);
        }
    }
}

impl SegmentFiles for Files {
    fn send(&mut self, job: FileJob) {
        self.jobs.push(job);
    }

    fn ready(&mut self) -> Option<u32> {
        self.prepared.take()
    }

    fn wait(&mut self) -> Option<u32> {
        self.run_jobs();
        self.ready()
    }

    fn written(&mut self, _segment: u32) {}

    fn rewound(&mut self) {}
}

type Writer = LogWriter<SimDisk, Files>;

fn start(disk: &SimDisk) -> Writer {
    let directory =
        Identity::create(disk, CONFIG, [7; 16], 1, 1).expect("the disk works").directory;
    let (journal, _) =
        Journal::open(disk.clone(), directory, CONFIG, None).expect("the disk works");
    let reserve = Reserve::new(disk.clone(), directory, CONFIG, 0, false);
    LogWriter::new(journal, Files { reserve, jobs: Vec::new(), prepared: None }, 1 << 20)
}

/// Writes a third of a segment.
fn write(writer: &mut Writer, index: u64) {
    let entry = Entry { index, term: 1, kind: EntryKind::Normal, data: vec![0; 5_000].into() };
    let persist = Persist { ready: index, hard: None, entries: vec![entry], commit: 0 };
    writer.run(LogRequest::Persist(persist), || None).expect("the disk works");
}

/// Runs only the job that prepares a segment, and fails its first change of the disk.
fn fail_preparation(disk: &SimDisk, writer: &mut Writer) {
    let files = writer.files_mut();
    files.jobs.retain(|job| matches!(job, FileJob::Prepare(..)));
    assert_eq!(files.jobs.len(), 1);
    disk.refuse_at(disk.effects(), DiskErrorKind::Other);
    files.run_jobs();
}

fn probe(writer: &mut Writer) -> Result<(), DiskError> {
    let (response, result) = channel();
    writer.run(LogRequest::Probe(response), || None).expect("the disk works");
    result.try_recv().expect("the probe has ended")
}

#[test]
fn a_disk_that_takes_writes_but_no_new_file_fails_the_probe() {
    let disk = SimDisk::new();
    let mut writer = start(&disk);
    disk.set_capacity(disk.used_bytes());
    assert_eq!(probe(&mut writer), Ok(()), "the reserve reports a full disk");
    disk.need_space_to_create();
    write(&mut writer, 1);
    assert_eq!(probe(&mut writer).unwrap_err().file, "probe.tmp");
}

#[test]
fn a_segment_that_was_not_prepared_fails_the_probe_until_a_retry_succeeds() {
    let disk = SimDisk::new();
    let mut writer = start(&disk);
    write(&mut writer, 1);
    for _ in 0..2 {
        fail_preparation(&disk, &mut writer);
        probe(&mut writer).unwrap_err();
        probe(&mut writer).unwrap_err();
        assert_eq!(writer.files().jobs.len(), 1, "one retry runs at a time");
    }
    writer.files_mut().run_jobs();
    assert_eq!(probe(&mut writer), Ok(()));
    assert!(disk.content(&segment_name(2)).is_some());
}

#[test]
fn a_failure_is_forgotten_once_the_journal_has_prepared_the_segment_itself() {
    let disk = SimDisk::new();
    let mut writer = start(&disk);
    write(&mut writer, 1);
    fail_preparation(&disk, &mut writer);
    (2..=4).for_each(|index| write(&mut writer, index));
    assert_eq!(probe(&mut writer), Ok(()));
}
