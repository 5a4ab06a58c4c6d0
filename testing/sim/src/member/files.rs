//! The segment files of a simulated member, prepared some time after they are requested.

use std::collections::VecDeque;

use quorate_log::{DirectoryId, Reserve, ReserveState};
use quorate_member::{FileJob, SegmentFiles};

use crate::disk::SimDisk;
use crate::forgery;

/// Jobs of the thread that prepares files; [`SimFiles::work`] runs them.
#[derive(Debug)]
pub(super) struct SimFiles {
    reserve: Reserve<SimDisk>,
    disk: SimDisk,
    directory: DirectoryId,
    jobs: VecDeque<FileJob>,
    ready: Option<u32>,
    pub(super) reserve_state: ReserveState,
}

impl SimFiles {
    pub(super) fn new(reserve: Reserve<SimDisk>, disk: SimDisk, directory: DirectoryId) -> Self {
        Self {
            reserve,
            disk,
            directory,
            jobs: VecDeque::from([FileJob::Reserve(0)]),
            ready: None,
            reserve_state: ReserveState::default(),
        }
    }

    /// Runs all jobs. While the disk is full, tries again to fill the reserve.
    pub(super) fn work(&mut self) {
        if self.jobs.is_empty() && self.reserve_state.is_low_on_space {
            self.send(FileJob::Reserve(0));
        }
        for job in std::mem::take(&mut self.jobs) {
            if matches!(job, FileJob::Prepare(..)) {
                forgery::fill_spares(&self.disk, self.directory);
            }
            // If it fails, the journal prepares the segment itself or reports the error.
            self.ready = job.run(&mut self.reserve).ok().flatten().or(self.ready);
            self.reserve_state = self.reserve.state().unwrap_or(self.reserve_state);
        }
    }
}

impl SegmentFiles for SimFiles {
    fn send(&mut self, job: FileJob) {
        self.jobs.push_back(job);
    }

    fn ready(&mut self) -> Option<u32> {
        self.ready.take()
    }

    fn wait(&mut self) -> Option<u32> {
        self.work();
        self.ready.take()
    }

    fn written(&mut self, _segment: u32) {}

    fn rewound(&mut self) {}
}
