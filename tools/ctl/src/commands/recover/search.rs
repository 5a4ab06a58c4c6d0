//! Feeds a [`Recovery`] in this process, where values can be decrypted, from a backup or a cluster.

use std::ops::ControlFlow;
use std::time::SystemTime;

use quorate_backup::BackupError;
use quorate_client::cli::failure::Failure;
use quorate_history::{Batch, Moment, Query, Recovery, Source};
use quorate_kubernetes::{Blueprint, decode};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::inspect::{self, RawSearch, RecoverRequest, RecoverResponse};
use quorate_proto::time::unix_ms;
use quorate_store::{Revision, UnixMs};

use super::encryption::Keyring;
use crate::context::Context;
use crate::from_backup::{Backup, failed};
use crate::print::note;

/// The last part of a backup that is searched for deletions by default, in milliseconds.
const BACKUP_PERIOD_MS: u64 = 24 * 60 * 60 * 1_000;
const ONLY_ONE_DAY: &str =
    "only the last 24 hours of the backup were searched: for earlier deletions, use --since";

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
    pub(super) keyring: Option<Keyring>,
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
        batch.decrypt(|key, value| self.keyring.as_ref()?.decrypt(key, value));
        recovery.add(batch).map_err(failed)
    }

    fn origin_key(&self) -> String {
        let root = self.request.root.trim_end_matches('/');
        format!("{root}/namespaces/kube-system")
    }

    fn decode_origin(&self, value: &[u8]) -> Option<String> {
        let key = self.origin_key();
        let plaintext = self.keyring.as_ref().and_then(|keys| keys.decrypt(key.as_bytes(), value));
        let namespace = decode(plaintext.as_deref().unwrap_or(value))?.ok()?;
        Some(namespace.uid().to_owned())
    }

    async fn read_origin(&self, context: &Context) -> Result<Option<String>, Failure> {
        let request = RangeRequest { serializable: true, ..RangeRequest::of(self.origin_key()) };
        let response = context.client.read(request).await?;
        Ok(response.kvs.first().and_then(|entry| self.decode_origin(&entry.value)))
    }

    fn finish(&self, recovery: Recovery) -> Result<Findings, Failure> {
        let (response, blueprints) = recovery.finish_with_blueprints().map_err(failed)?;
        Ok(Findings { response, blueprints, origin: self.origin.clone() })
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
            let mut findings = self.finish(recovery)?;
            findings.response.backup.get_or_insert_default();
            return Ok(findings);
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
            note(ONLY_ONE_DAY);
        }
        response.gaps.extend(end.gap);
        response.backup.get_or_insert_default();
        Ok(Findings { response, blueprints, origin: self.origin })
    }

    pub(super) async fn in_cluster(mut self, context: &Context) -> Result<Findings, Failure> {
        if self.query.is_for_apply {
            self.origin = self.read_origin(context).await?;
        }
        if self.request.at.or(self.request.since).is_some() {
            return self.ask_member(context).await;
        }
        // Most deletions are recent, and a replay of the backup takes long.
        self.request.with_backup = false;
        let recent = self.ask_member(context).await?;
        if is_complete(&recent.response) {
            return Ok(recent);
        }
        let time = unix_ms(SystemTime::now()).saturating_sub(BACKUP_PERIOD_MS);
        self.request.since = Some(inspect::Moment { revision: 0, time });
        self.request.with_backup = true;
        let older = self.ask_member(context).await?;
        if older.response.backup.is_none() {
            return Ok(recent);
        }
        note(ONLY_ONE_DAY);
        Ok(older)
    }

    async fn ask_member(&self, context: &Context) -> Result<Findings, Failure> {
        // If the request contains the whole query, the member searches without sending its history.
        if self.query.is_empty() && self.keyring.is_none() {
            let response = context.inspect(self.request.clone()).await?;
            return Ok(Findings { response, blueprints: Vec::new(), origin: None });
        }
        let mut recovery = self.begin()?;
        let mut request =
            RecoverRequest { raw: Some(self.query.to_wire()), ..self.request.clone() };
        // Has the fields that describe the search, and no objects.
        let mut report = RecoverResponse::default();
        loop {
            let page = context.inspect(request.clone()).await?;
            if let Some(next) = &page.next
                && request.at.is_some()
            {
                // A time could mean another revision on the next page.
                request.at = Some(inspect::Moment { revision: next.revision, time: 0 });
                recovery.read_at(Revision::new(next.revision.cast_unsigned()));
            }
            report.header = page.header;
            report.is_stale |= page.is_stale;
            if let Some(backup) = page.backup {
                report.backup.get_or_insert_default().problems.extend(backup.problems);
            }
            for gap in page.gaps {
                self.add(&mut recovery, Batch::of_gap(gap))?;
            }
            self.add(&mut recovery, Batch::of_writes(page.writes))?;
            if !page.more {
                break;
            }
            request.raw = Some(RawSearch { next: page.next, ..self.query.to_wire() });
        }
        let mut findings = self.finish(recovery)?;
        let RecoverResponse { header, is_stale, backup, .. } = report;
        findings.response = RecoverResponse { header, is_stale, backup, ..findings.response };
        Ok(findings)
    }
}

/// Whether compacted history cannot add to a response.
fn is_complete(response: &RecoverResponse) -> bool {
    let has_errors = response.notes.iter().any(|note| note.is_error);
    response.objects > 0 && !has_errors && response.gaps.is_empty()
}
