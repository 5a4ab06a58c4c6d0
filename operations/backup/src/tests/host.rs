//! A member whose calls take no time. Full copies never end.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_store::MemberChange;
use quorate_store::command::FIRST_FORMAT;

use super::*;
use crate::writer::BackupWriter;

pub(super) struct TestHost {
    pub(super) member: MemberView,
    location: Repository,
    log: Commands,
    /// The cluster commits no command.
    pub(super) has_lost_quorum: bool,
    pub(super) is_read_only: bool,
    pub(super) refusal: Refusal,
    /// The number of listings that it has executed.
    pub(super) listings: usize,
    events: VecDeque<Event>,
}

/// The writes that the store's policy forbids.
#[derive(Clone, Copy)]
pub(super) enum Refusal {
    Nothing,
    Overwrites,
    /// Those whose name contains this text.
    Names(&'static str),
}

impl TestHost {
    /// The leader of a cluster with this state. Its log lacks the entries before `first_index`.
    pub(super) fn new(source: &Source, timeline: &Timeline, first_index: usize) -> Self {
        let backlog = Backlog::new(usize::MAX);
        for (index, data) in (0..).zip(source.log.0.clone()).skip(first_index) {
            let location = Some(EntryAt { segment: index as u32, offset: 0 });
            backlog.add(&[Committed { index, term: 1, data, location }]);
        }
        let member = MemberView {
            now: Duration::ZERO,
            role: MemberRole::Leader,
            has_leader: true,
            applied: source.now(),
            digest: source.state_machine.state().digest(),
            cluster_time: source.state_machine.time(),
            format: FIRST_FORMAT,
            cluster_id: 7,
            ancestry: source.ancestry(timeline),
            location_use: LocationUse::None,
            backed_up: 0,
            peers: Default::default(),
            backlog: Arc::new(backlog),
        };
        Self {
            member,
            location: Repository(source.store.clone()),
            log: Commands(source.log.0.clone()),
            has_lost_quorum: false,
            is_read_only: false,
            refusal: Refusal::Nothing,
            listings: 0,
            events: VecDeque::new(),
        }
    }
}

impl BackupWriter<TestHost> {
    pub(super) fn for_test(config: WriterConfig) -> Self {
        run_blocking(Self::new(config, TestHost::new(&Source::new(), &Timeline::new(FIRST), 2)))
    }

    /// Runs on this host until the writer waits for time to pass.
    pub(super) fn run_on(&mut self, host: TestHost) {
        self.session.host = host;
        run_blocking(self.session.call(async |_| {}));
        assert!(self.run().now_or_never().is_none(), "it is never stopped");
    }

    pub(super) fn progress(&self) -> &Progress {
        &self.session.progress
    }
}

impl AsyncStore for TestHost {
    async fn execute(&mut self, request: Request) -> StoreResult {
        if self.is_read_only && matches!(request, Request::Put(..)) {
            return Err(BackupError::Store("read-only".into()));
        }
        if let Request::Put(name, _) = &request {
            let is_refused = match self.refusal {
                Refusal::Nothing => false,
                Refusal::Overwrites => self.location.get(name).is_ok(),
                Refusal::Names(text) => name.contains(text),
            };
            if is_refused {
                return Err(BackupError::Store("forbidden".into()));
            }
        }
        let response = self.location.execute(request).await;
        self.listings += usize::from(matches!(response, Ok(Response::Names(_))));
        response
    }
}

impl Host for TestHost {
    async fn view(&mut self) -> MemberView {
        self.member.clone()
    }

    async fn read_entry(&mut self, index: u64) -> Option<(u64, Vec<u8>)> {
        self.member.backlog.read(index, &self.log)
    }

    async fn publish(&mut self, _: &Progress) {}

    async fn create_folder(&mut self, _: TimelineId) -> Result<(), BackupError> {
        Ok(())
    }

    async fn record_use(&mut self, location_use: LocationUse) -> Result<(), BackupError> {
        self.member.location_use = location_use;
        Ok(())
    }

    async fn read_index(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    async fn branch(&mut self, change: MemberChange) -> Result<(), BackupError> {
        if self.has_lost_quorum {
            return Err(BackupError::member("no quorum"));
        }
        let MemberChange::Branch { id, revision, .. } = change else { unreachable!() };
        let timeline = self.member.ancestry.timeline.as_mut().unwrap();
        timeline.ancestors = timeline.ancestors_up_to(revision);
        timeline.id = id;
        Ok(())
    }

    async fn commit_empty(&mut self) -> Result<(), BackupError> {
        Err(BackupError::member("the log of a test is fixed"))
    }

    async fn sleep(&mut self, duration: Duration) {
        self.member.now += duration;
    }

    async fn check_key(&mut self) -> Result<(), BackupError> {
        Ok(())
    }

    async fn start_job(&mut self, job: BackupJob, timeline: TimelineId, work: Work) {
        match work {
            Work::FullCopy => {}
            Work::Expire(_) => self.events.push_back(Event::ExpiryEnded(job, Ok(()))),
            Work::SearchLog => {
                let result = self.location.timeline(timeline).find_missing_entry();
                self.events.push_back(Event::SearchEnded(job, result));
            }
        }
    }

    async fn wait(&mut self, _: Duration) -> Option<Event> {
        if self.events.is_empty() {
            std::future::pending::<()>().await;
        }
        self.events.pop_front()
    }
}
