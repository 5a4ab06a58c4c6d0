//! The member as its writer sees it, with latency and faults. See `quorate_node::backup`.

use std::rc::Rc;
use std::time::Duration;

use quorate_backup::{
    AsyncStore, BackupError, BackupJob, Event, Expiry, Host, LocationUse, MemberView, Progress,
    Request, StoreResult, Work,
};
use quorate_store::{MemberChange, TimelineId};

use super::member::{Confirmation, JobStage};
use super::task::{Link, Task};
use super::world::BackupWorld;
use crate::cluster::Barrier;

pub(super) struct SimHost {
    pub(super) link: Rc<Link>,
}

impl SimHost {
    /// Runs a function with the world and the position of this member in it.
    async fn call<T: 'static>(
        &self,
        function: impl FnOnce(&mut BackupWorld, usize) -> T + 'static,
    ) -> T {
        self.link.call(|world: &mut BackupWorld| function(world, world.running_member)).await
    }

    /// Lets the time pass that a message is in transit.
    async fn transit(&self) {
        self.link.sleep_until(self.call(|world, _| world.arrival()).await).await;
    }

    async fn confirm(&self, barrier: Barrier) -> Result<(), BackupError> {
        let barrier = Rc::new(barrier);
        let began_ms = self.call(|world, _| world.now).await;
        let mut wait = Confirmation { began_ms, ticket: None };
        self.transit().await;
        loop {
            let barrier = barrier.clone();
            let has_passed;
            (has_passed, wait) =
                self.call(move |world, id| (world.confirm(id, &barrier, &mut wait), wait)).await;
            match has_passed {
                Some(true) => return Ok(()),
                Some(false) => return Err(no_quorum()),
                None => self.link.sleep_until(self.call(|world, _| world.now + 1).await).await,
            }
        }
    }

    async fn expire(mut self, job: BackupJob, timeline: TimelineId, expiry: Expiry) {
        let event = Event::ExpiryEnded(job, expiry.run(&mut self, timeline).await);
        self.call(|world, id| {
            world.members[id].process.notify(event, world.now);
            world.audit_oldest();
        })
        .await;
    }
}

impl AsyncStore for SimHost {
    async fn execute(&mut self, request: Request) -> StoreResult {
        self.link.in_flight.set(Some(request));
        self.transit().await;
        let request = self.link.in_flight.take().expect("it was just sent");
        let response = self.call(|world, id| world.execute(id, request)).await;
        self.transit().await;
        response
    }
}

impl Host for SimHost {
    async fn view(&mut self) -> MemberView {
        self.call(BackupWorld::view).await
    }

    async fn read_entry(&mut self, index: u64) -> Option<(u64, Vec<u8>)> {
        self.call(move |world, id| world.read_entry(id, index)).await
    }

    async fn publish(&mut self, progress: &Progress) {
        let progress = progress.clone();
        self.call(|world, id| world.publish(id, progress)).await;
    }

    async fn create_folder(&mut self, timeline: TimelineId) -> Result<(), BackupError> {
        self.call(move |world, _| world.bucket.borrow_mut().create_folder(timeline)).await;
        Ok(())
    }

    async fn record_use(&mut self, location_use: LocationUse) -> Result<(), BackupError> {
        self.call(move |world, id| world.members[id].location_use = location_use).await;
        Ok(())
    }

    async fn read_index(&mut self) -> Result<(), BackupError> {
        self.confirm(Barrier::Read).await
    }

    async fn branch(&mut self, change: MemberChange) -> Result<(), BackupError> {
        self.confirm(Barrier::Branch(change)).await
    }

    async fn commit_empty(&mut self) -> Result<(), BackupError> {
        self.confirm(Barrier::Write).await
    }

    async fn sleep(&mut self, duration: Duration) {
        let now = self.call(|world, _| world.now).await;
        self.link.sleep_until(now + duration.as_millis() as u64).await;
    }

    async fn check_key(&mut self) -> Result<(), BackupError> {
        self.call(|world, id| {
            world.members[id].process.has_ended_round = true;
            world.members[id].check_key()
        })
        .await
    }

    async fn start_job(&mut self, job: BackupJob, timeline: TimelineId, work: Work) {
        self.call(move |world, id| {
            let stage = match work {
                Work::FullCopy => {
                    world.check_copy_is_due(id);
                    JobStage::Propose(Confirmation { began_ms: world.now, ticket: None }, timeline)
                }
                Work::Expire(expiry) => {
                    let job = job.clone();
                    JobStage::Expire(Task::new(async move |link| {
                        Self { link }.expire(job, timeline, expiry).await;
                    }))
                }
                Work::SearchLog => JobStage::Search(timeline),
            };
            let at = world.arrival();
            world.members[id].process.jobs.push((at, job, stage));
        })
        .await;
    }

    async fn wait(&mut self, timeout: Duration) -> Option<Event> {
        let until = self.call(move |world, id| world.members[id].process.idle(world.now, timeout));
        self.link.sleep_until(until.await).await;
        self.call(|world, id| world.members[id].process.wake()).await
    }
}

pub(super) fn no_quorum() -> BackupError {
    BackupError::Member("no quorum".into())
}
