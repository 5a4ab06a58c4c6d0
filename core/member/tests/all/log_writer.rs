//! When the log waits for the thread that prepares its files.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::sync::mpsc::channel;

use quorate_log::{Config, Entry, EntryKind, Identity, Journal, MemoryDisk, Reserve};
use quorate_member::{FileJob, LogRequest, LogWriter, Persist, SegmentFiles};

/// Runs its jobs only when a test says so, or when the log waits.
struct Files {
    reserve: Reserve<MemoryDisk>,
    jobs: Vec<FileJob>,
    ready: Option<u32>,
    waits: usize,
}

impl Files {
    fn work(&mut self) {
        for job in std::mem::take(&mut self.jobs) {
            self.ready = job.run(&mut self.reserve).unwrap().or(self.ready);
        }
    }
}

impl SegmentFiles for Files {
    fn send(&mut self, job: FileJob) {
        self.jobs.push(job);
    }

    fn ready(&mut self) -> Option<u32> {
        self.ready.take()
    }

    fn wait(&mut self) -> Option<u32> {
        self.waits += 1;
        self.work();
        self.ready.take()
    }

    fn written(&mut self, _: u32) {}

    fn rewound(&mut self) {}
}

struct Log {
    writer: LogWriter<MemoryDisk, Files>,
    last_index: u64,
}

impl Log {
    /// A log that has requested its second segment.
    fn half_full() -> Self {
        let disk = MemoryDisk::default();
        let config = Config::fixed(16 << 10);
        let directory = Identity::create(&disk, config, [7; 16], 1, 1).unwrap().directory;
        let (journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
        let reserve = Reserve::new(disk, directory, config, 0, false);
        let files = Files { reserve, jobs: Vec::new(), ready: None, waits: 0 };
        let mut log = Self { writer: LogWriter::new(journal, files, usize::MAX), last_index: 0 };
        log.append(8);
        log
    }

    /// Appends `count` entries of 1 kB at once, and returns the segment of the last.
    fn append(&mut self, count: usize) -> u32 {
        let mut entries = Vec::new();
        for _ in 0..count {
            self.last_index += 1;
            let data = vec![1; 1_000].into();
            entries.push(Entry { index: self.last_index, term: 1, kind: EntryKind::Normal, data });
        }
        let persist = Persist { ready: self.last_index, hard: None, entries, commit: 0 };
        let persisted = self.writer.run(LogRequest::Persist(persist), || None).unwrap();
        let (_, at) = persisted[0].at[count - 1];
        at.segment
    }

    fn waits_until_second_segment(&mut self) -> usize {
        while self.append(1) == 1 {}
        self.writer.files().waits
    }
}

#[test]
fn the_log_waits_for_a_segment_that_is_not_ready() {
    assert_eq!(Log::half_full().waits_until_second_segment(), 1);
}

#[test]
fn the_log_enters_a_prepared_segment_while_other_files_are_removed() {
    let mut log = Log::half_full();
    log.writer.files_mut().work();
    log.writer.files_mut().send(FileJob::ReleaseSpares);
    assert_eq!(log.waits_until_second_segment(), 0);
}

#[test]
fn the_log_waits_for_a_prepared_segment_that_a_defragmentation_replaces() {
    let mut log = Log::half_full();
    log.writer.files_mut().work();
    let (response, _segment) = channel();
    log.writer.run(LogRequest::StopReuse(response), || None).unwrap();
    assert_eq!(log.waits_until_second_segment(), 1);
}

/// The journal prepares the third segment itself, from the spares that a job may be using.
#[test]
fn the_log_waits_before_an_append_that_needs_more_than_the_prepared_segment() {
    let mut log = Log::half_full();
    log.writer.files_mut().work();
    assert_eq!(log.append(30), 3);
    assert_eq!(log.writer.files().waits, 1);
}
