//! One comparison: sends the same reads to both clusters.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{HashKvRequest, RangeRequest, StatusRequest};
use quorate_proto::mvccpb::{Event, KeyValue};

use super::difference::{self, Difference};
use super::report::{Check, Report};
use super::snapshots;
use crate::host::Side;
use crate::limits::write_bytes;
use crate::pair::Pair;
use crate::stop::{RequestError, Stop};

/// Revisions by which the copy may be behind for a replay: etcd reads all of them for it.
const MAX_REPLAY_LAG: i64 = 10_000;
/// Silence after which the copy is asked whether its watch has more events.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// As a key, the lowest one; as the end of a range, no end.
const UNBOUNDED: Bytes = Bytes::from_static(b"\0");

/// Why a comparison has no result.
pub(super) enum Interruption {
    /// A compaction has removed versions that it needs.
    Overtaken,
    /// There is no event to replay.
    NoHistory,
    Failed(String),
}

impl From<RequestError> for Interruption {
    fn from(error: RequestError) -> Self {
        if error.reason == Some(Reason::Compacted) {
            Self::Overtaken
        } else {
            Self::Failed(error.text)
        }
    }
}

impl From<Stop> for Interruption {
    fn from(stop: Stop) -> Self {
        Self::Failed(stop.into_text())
    }
}

pub(super) type Compared = Result<Vec<Difference>, Interruption>;

pub(super) struct Comparison<'a> {
    pub(super) pair: Pair<'a>,
    pub(super) report: &'a RefCell<Report>,
    /// Counts bytes that etcd reads against the rate.
    pub(super) charge: &'a dyn Fn(u64),
    /// The latest revision of the copy, which etcd has, too.
    pub(super) revision: i64,
    /// The oldest revision that the copy has not compacted.
    pub(super) oldest: i64,
    /// Revisions that etcd has beyond `revision`.
    pub(super) behind: i64,
}

impl Comparison<'_> {
    pub(super) async fn run(&self, check: Check) -> Compared {
        match check {
            Check::Checksum => self.checksum().await,
            Check::Range => self.next_page().await,
            Check::Watch => self.watch().await,
        }
    }

    async fn checksum(&self) -> Compared {
        let (source, target, _) = self.pair.parts();
        // Spare etcd the work if the copy has not repeated its last compaction yet.
        self.check_retained(self.oldest).await?;
        let status = source.client.request(StatusRequest {}, true).await?;
        let database_bytes = status.db_size.unsigned_abs();
        self.report.borrow_mut().etcd = Some(status);
        (self.charge)(database_bytes);
        // HashKV refuses the number of the compacted revision, but accepts 0 for the latest one.
        let is_compacted = self.oldest == self.revision;
        let revision = if is_compacted { 0 } else { self.revision };
        let request = HashKvRequest { revision };
        // Not repeatable, because each attempt reads the whole database.
        let old = source.client.request(request, false).await?;
        let new = target.client.request(request, true).await?;
        if old.compact_revision.max(1) != new.compact_revision.max(1) {
            return Err(Interruption::Overtaken);
        }
        // With 0, each cluster has hashed its latest revision, which may be a newer one by now.
        let old_revision = old.header.unwrap_or_default().revision;
        if is_compacted && (old_revision != self.revision || new.hash_revision != self.revision) {
            return Err(Interruption::Overtaken);
        }
        if old.hash == new.hash {
            return Ok(Vec::new());
        }
        (self.charge)(database_bytes);
        self.compare_snapshots().await
    }

    /// A checksum names no key, and also differs if etcd has written a key twice in one revision.
    async fn compare_snapshots(&self) -> Compared {
        let (source, target, command) = self.pair.parts();
        let env = &source.env;
        env.note("the checksums differ: comparing snapshots to find the keys");
        self.report.borrow_mut().snapshots += 1;
        let old = source.snapshot().await?;
        let new = target.client.snapshot(&|| {}).await?;
        let revisions = old.compacted.max(new.compacted)..=self.revision;
        if revisions.is_empty() {
            return Err(Interruption::Overtaken);
        }
        Ok(snapshots::differences(env, [&old, &new], &revisions, command.show_values).await?)
    }

    /// Compares the next keys in order: all of them at the latest revision, and with a limit or as
    /// a count at an older one.
    async fn next_page(&self) -> Compared {
        let page = self.choose_page().await?;
        let mut differences = self.range(&page).await?;
        let next = Some(page.range_end.clone()).filter(|end| *end != UNBOUNDED);
        self.report.borrow_mut().advance(next);
        if differences.is_empty() {
            let older = RangeRequest {
                revision: self.draw(self.oldest, self.revision),
                limit: self.draw(1, page.limit / 2),
                count_only: self.draw(0, 3) == 0,
                ..page
            };
            differences = self.range(&older).await?;
        }
        Ok(differences)
    }

    /// Asks the copy where the page ends: etcd visits all keys of a range, whatever the limit.
    async fn choose_page(&self) -> Result<RangeRequest, Interruption> {
        let target = self.pair.target;
        let keys = target.env.limits.sample;
        let key = self.report.borrow().next_key.clone().unwrap_or(UNBOUNDED);
        let rest = RangeRequest {
            range_end: UNBOUNDED,
            revision: self.revision,
            limit: keys + 1,
            keys_only: true,
            ..RangeRequest::of(key)
        };
        let names = target.client.request(rest.clone(), true).await?.kvs;
        let end = names.get(keys as usize);
        Ok(RangeRequest {
            range_end: end.map_or(UNBOUNDED, |kv| kv.key.clone()),
            // Leave room for keys that the copy lacks.
            limit: 2 * keys,
            keys_only: false,
            ..rest
        })
    }

    async fn range(&self, request: &RangeRequest) -> Compared {
        let (source, target, command) = self.pair.parts();
        let old = source.client.request(request.clone(), true).await?;
        old.kvs.iter().for_each(|kv| self.observe(kv));
        let new = target.client.request(request.clone(), true).await?;
        let differences = difference::of_ranges(request, [&old, &new], command.show_values);
        self.confirm(differences, request.revision).await
    }

    /// Replays the last revisions. Older ones would be expensive: for a watch, etcd reads all
    /// versions from its start to the latest revision.
    async fn watch(&self) -> Compared {
        let revisions = self.pair.source.env.limits.sample;
        let after = self.oldest.max(self.revision - revisions);
        if after == self.revision {
            return Err(Interruption::NoHistory);
        } else if self.behind > MAX_REPLAY_LAG {
            let reason = format!("the copy is {} revisions behind", self.behind);
            return Err(Interruption::Failed(reason));
        }
        // Old versions of etcd lose the deletions at a compacted revision, so `after` must remain.
        self.check_retained(after).await?;
        let old = last_writes(self.replay(Side::Source, after).await?);
        let new = self.replay(Side::Target, after).await?;
        let differences = difference::of_events([&old, &new], self.pair.command.show_values);
        self.confirm(differences, after).await
    }

    /// The events after a revision, up to the compared one.
    async fn replay(&self, side: Side, after: i64) -> Result<Vec<Event>, Interruption> {
        let (source, target, _) = self.pair.parts();
        let client = match side {
            Side::Source => &source.client,
            Side::Target => &target.client,
        };
        let mut watch = client.watch(after + 1);
        let mut events = Vec::new();
        let mut reached = after;
        while reached < self.revision {
            let Some(response) = source.env.timeout(PROGRESS_INTERVAL, watch.next()).await else {
                // A wrong copy may lack the last event. etcd's progress can overtake its events.
                if side == Side::Target {
                    watch.request_progress();
                }
                continue;
            };
            let response = response.map_err(Interruption::Failed)?;
            if response.compact_revision > 0 {
                return Err(Interruption::Overtaken);
            } else if response.canceled {
                return Err(Interruption::Failed(response.cancel_reason));
            } else if response.events.is_empty() && side == Side::Target {
                reached = response.header.unwrap_or_default().revision;
            }
            for event in response.events {
                let Some(kv) = &event.kv else { continue };
                if side == Side::Source {
                    self.observe(kv);
                }
                reached = kv.mod_revision;
                if reached <= self.revision {
                    events.push(event);
                }
            }
        }
        Ok(events)
    }

    /// Accounts for a version that etcd has returned.
    fn observe(&self, kv: &KeyValue) {
        (self.charge)(write_bytes(kv) as u64);
        self.report.borrow_mut().check_limits(kv);
    }

    /// VERIFY-2: discards differences if etcd may have compacted `revision` during the read.
    async fn confirm(&self, differences: Vec<Difference>, revision: i64) -> Compared {
        if !differences.is_empty() {
            self.check_retained(revision).await?;
        }
        Ok(differences)
    }

    async fn check_retained(&self, revision: i64) -> Result<(), Interruption> {
        let is_readable = self.pair.source.is_readable(revision).await?;
        if is_readable { Ok(()) } else { Err(Interruption::Overtaken) }
    }

    fn draw(&self, min: i64, max: i64) -> i64 {
        min + (self.pair.source.env.host.random() % (max.abs_diff(min) + 1)).cast_signed()
    }
}

/// Keeps the last event of a key in each revision, as the copy does. This also removes the events
/// that etcd 3.3 repeats after a lost connection.
fn last_writes(mut events: Vec<Event>) -> Vec<Event> {
    let mut seen = BTreeSet::new();
    events.reverse();
    events.retain(|event| seen.insert(event.kv.as_ref().map(difference::version_id)));
    events.reverse();
    events
}
