//! Feeds a [`Recovery`] in this process, where values can be decrypted, from a backup or a cluster.

use std::ops::ControlFlow;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_backup::BackupError;
use quorate_client::cli::failure::Failure;
use quorate_history::{Batch, MAX_VERSIONS, Moment, Query, Recovery, Source};
use quorate_kubernetes::{Blueprint, decode};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::inspect::{
    self, ChangesRequest, HistoryRequest, RecoverRequest, RecoverResponse, Version,
};
use quorate_store::{Revision, UnixMs};

use super::encryption::Keyring;
use crate::arguments::open_range;
use crate::commands::changes::{HISTORY_COMPACTED, revision_at};
use crate::context::Context;
use crate::from_backup::{Backup, failed};
use crate::print::note;

/// The last part of a backup that is searched for deletions by default, in milliseconds.
const BACKUP_PERIOD_MS: u64 = 24 * 60 * 60 * 1_000;
/// The number of keys in a page, and of requests for their versions that are in flight.
const PAGE_KEYS: i64 = 1_000;
const CONCURRENT_READS: usize = 8;

/// The result of a search.
pub(super) struct Findings {
    /// The manifests and notes.
    pub(super) response: RecoverResponse,
    /// The objects, only with `--apply`.
    pub(super) blueprints: Vec<Blueprint>,
    /// [`Search::origin`], only with `--apply`.
    pub(super) origin: Option<String>,
}

pub(super) struct Search {
    pub(super) request: RecoverRequest,
    pub(super) query: Query,
    pub(super) keyring: Keyring,
    /// The UID of the namespace `kube-system`, once it is read. It identifies the cluster.
    pub(super) origin: Option<String>,
}

impl Search {
    pub(super) fn begin(&self) -> Result<Recovery, Failure> {
        let recovery = Recovery::with_query(&self.request, self.query.clone());
        recovery.map_err(|error| Failure::arguments(error.to_string()))
    }

    /// Returns whether the batch's source has more.
    fn add(&self, recovery: &mut Recovery, mut batch: Batch) -> Result<bool, Failure> {
        batch.decrypt(|key, value| self.keyring.decrypt(key, value));
        recovery.add(batch).map_err(failed)
    }

    fn origin_key(&self) -> String {
        let root = self.request.root.trim_end_matches('/');
        format!("{root}/namespaces/kube-system")
    }

    fn decode_origin(&self, value: &[u8]) -> Option<String> {
        let plaintext = self.keyring.decrypt(self.origin_key().as_bytes(), value);
        let namespace = decode(plaintext.as_deref().unwrap_or(value))?.ok()?;
        Some(namespace.uid().to_owned())
    }

    async fn read_origin(&self, context: &Context) -> Result<Option<String>, Failure> {
        let request = RangeRequest { serializable: true, ..RangeRequest::of(self.origin_key()) };
        let response = context.client.read(request).await?;
        Ok(response.kvs.first().and_then(|entry| self.decode_origin(&entry.value)))
    }

    fn finish(self, recovery: Recovery) -> Result<Findings, Failure> {
        let (response, blueprints) = recovery.finish_with_blueprints().map_err(failed)?;
        Ok(Findings { response, blueprints, origin: self.origin })
    }

    fn read_source(&mut self, recovery: &mut Recovery, source: Source<'_>) -> Result<(), Failure> {
        if self.query.is_for_apply && self.origin.is_none() {
            let value = source.current_value(&self.origin_key());
            self.origin = value.and_then(|value| self.decode_origin(&value));
        }
        while self.add(recovery, recovery.read(source).map_err(failed)?)? {}
        Ok(())
    }

    pub(super) fn in_backup(mut self, backup: &Backup) -> Result<Findings, Failure> {
        if let Some(at) = Moment::from_wire(self.request.at) {
            let mut recovery = self.begin()?;
            backup.at(Some(at), |source, revision| {
                recovery.read_at(revision);
                self.read_source(&mut recovery, source)
            })?;
            return self.finish(recovery);
        }
        let time = backup.end().time.0.saturating_sub(BACKUP_PERIOD_MS).max(1);
        let since = Moment::from_wire(self.request.since).unwrap_or(Moment::Time(UnixMs(time)));
        let is_default = self.request.since.is_none();
        self.request.since.get_or_insert(inspect::Moment { revision: 0, time });
        let mut recovery = self.begin()?;
        let end = backup.replay(since, &mut |source| {
            let result = self.read_source(&mut recovery, source);
            result.map(ControlFlow::Continue).map_err(|failure| BackupError::member(failure.text))
        })?;
        let (mut response, blueprints) = recovery.finish_with_blueprints().map_err(failed)?;
        backup.blame_damage(&mut response.gaps);
        if is_default && backup.start().time.0 < time {
            note("only the last 24 hours were searched: for earlier deletions, use --since");
        }
        response.gaps.extend(end.gap);
        Ok(Findings { response, blueprints, origin: self.origin })
    }

    pub(super) async fn in_cluster(mut self, context: &Context) -> Result<Findings, Failure> {
        if self.query.is_for_apply {
            self.origin = self.read_origin(context).await?;
        }
        let mut recovery = self.begin()?;
        let mut request = ChangesRequest { limit: PAGE_KEYS, ..recovery.changes_request() };
        if let Some(at) = self.request.at {
            let revision = revision_at(context, request.prefix.clone(), at).await?;
            self.read_keys(context, &mut recovery, request.prefix, revision).await?;
            return self.finish(recovery);
        }
        let mut page = context.inspect(request.clone()).await?;
        let header = page.header;
        let mut is_stale = false;
        // New writes must not prolong the search.
        request.until = header.map(|header| inspect::Moment { revision: header.revision, time: 0 });
        loop {
            is_stale |= page.is_stale;
            for gap in page.gaps {
                self.add(&mut recovery, Batch::of_gap(gap))?;
            }
            page.changes.retain(|change| recovery.wants(&change.key));
            let reads = stream::iter(page.changes).map(|change| async move {
                let versions = versions(context, &change.key, change.revision, 2).await?;
                Batch::of_write(&change.key, &versions).ok_or_else(|| failed(HISTORY_COMPACTED))
            });
            let mut batches = reads.buffered(CONCURRENT_READS);
            while let Some(batch) = batches.try_next().await? {
                self.add(&mut recovery, batch)?;
            }
            if !page.more {
                break;
            }
            request.next_revision = page.next_revision;
            request.next_sub = page.next_sub;
            page = context.inspect(request.clone()).await?;
        }
        let (response, blueprints) = recovery.finish_with_blueprints().map_err(failed)?;
        let response = RecoverResponse { header, is_stale, ..response };
        Ok(Findings { response, blueprints, origin: self.origin })
    }

    /// Adds the keys as they were at a revision.
    async fn read_keys(
        &self,
        context: &Context,
        recovery: &mut Recovery,
        prefix: Bytes,
        revision: i64,
    ) -> Result<(), Failure> {
        recovery.read_at(Revision::new(revision.cast_unsigned()));
        let (key, range_end) = open_range(prefix, true);
        let mut request = RangeRequest {
            key,
            range_end,
            revision,
            limit: PAGE_KEYS,
            keys_only: true,
            ..RangeRequest::default()
        };
        loop {
            let mut page = context.client.read(request.clone()).await?;
            let Some(last) = page.kvs.last() else {
                return Ok(());
            };
            request.key = [&last.key[..], b"\0"].concat().into();
            page.kvs.retain(|entry| recovery.wants(&entry.key));
            let reads = stream::iter(page.kvs).map(|entry| async move {
                let versions =
                    versions(context, &entry.key, entry.mod_revision, MAX_VERSIONS).await;
                versions.map(|versions| Batch::of_versions(&entry.key, &versions))
            });
            let mut batches = reads.buffered(CONCURRENT_READS);
            while let Some(batch) = batches.try_next().await? {
                self.add(recovery, batch)?;
            }
        }
    }
}

/// Returns the version that a revision has written, followed by older ones.
async fn versions(
    context: &Context,
    key: &Bytes,
    revision: i64,
    limit: usize,
) -> Result<Vec<Version>, Failure> {
    let read = |before_revision| {
        context.inspect(HistoryRequest {
            key: key.clone(),
            limit: limit as i64,
            before_revision,
            ..HistoryRequest::default()
        })
    };
    let mut page = read(revision + 1).await?;
    if page.versions.first().is_none_or(|newest| newest.revision != revision) {
        return Err(failed(HISTORY_COMPACTED));
    }
    // One large value can fill a response.
    if page.more && page.versions.len() == 1 {
        page.versions.extend(read(revision).await?.versions);
    }
    Ok(page.versions)
}
