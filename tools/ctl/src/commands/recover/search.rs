//! Feeds a [`Recovery`] in this process, where values can be decrypted, from a backup or a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::SystemTime;

use quorate_backup::BackupError;
use quorate_client::cli::failure::Failure;
use quorate_history::{Batch, Moment, Query, Recovery, Source};
use quorate_kubernetes::{Blueprint, ObjectKey, SYSTEM_NAMESPACE, decode};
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
#[derive(Default)]
pub(super) struct Findings {
    /// The manifests and notes.
    pub(super) response: RecoverResponse,
    /// The objects, only with `--apply`.
    pub(super) blueprints: Vec<Blueprint>,
    /// [`Search::origin`], only with `--apply`.
    pub(super) origin: BTreeMap<String, String>,
    /// See [`Recovery::has_separate_deletions`]; only with `--apply`.
    pub(super) has_separate_deletions: bool,
}

pub(super) struct Search {
    pub(super) request: RecoverRequest,
    pub(super) query: Query,
    pub(super) keyring: Option<Keyring>,
    /// The UIDs of the namespaces that identify the cluster, by name, once they are read.
    pub(super) origin: BTreeMap<String, String>,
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

    /// The system's namespace, and those that the request names.
    fn origin_namespaces(&self) -> BTreeSet<String> {
        let RecoverRequest { keys, namespace, root, .. } = &self.request;
        let scope = if namespace.is_empty() { "default" } else { namespace };
        let of_keys = keys.iter().filter_map(|key| ObjectKey::parse(root, key)?.namespace);
        of_keys.chain([SYSTEM_NAMESPACE, scope]).map(str::to_owned).collect()
    }

    fn namespace_key(&self, name: &str) -> String {
        let root = self.request.root.trim_end_matches('/');
        format!("{root}/namespaces/{name}")
    }

    /// Records the UID in the stored `value` of a namespace.
    fn add_origin(&mut self, name: String, value: &[u8]) {
        let key = self.namespace_key(&name);
        let plaintext = self.keyring.as_ref().and_then(|keys| keys.decrypt(key.as_bytes(), value));
        if let Some(Ok(namespace)) = decode(plaintext.as_deref().unwrap_or(value)) {
            self.origin.insert(name, namespace.uid().to_owned());
        }
    }

    async fn read_origin(&mut self, context: &Context) -> Result<(), Failure> {
        for name in self.origin_namespaces() {
            let key = self.namespace_key(&name);
            let request = RangeRequest { serializable: true, ..RangeRequest::of(key) };
            if let Some(entry) = context.client.read(request).await?.kvs.first() {
                self.add_origin(name, &entry.value);
            }
        }
        Ok(())
    }

    fn finish(&self, recovery: Recovery) -> Result<Findings, Failure> {
        let has_separate_deletions = recovery.has_separate_deletions();
        let (response, blueprints) = recovery.finish_with_blueprints().map_err(failed)?;
        Ok(Findings { response, blueprints, origin: self.origin.clone(), has_separate_deletions })
    }

    fn read_source(&mut self, recovery: &mut Recovery, source: Source<'_>) -> Result<(), Failure> {
        if self.query.is_for_apply {
            // A namespace may be created again, so the last state of a backup counts.
            for name in self.origin_namespaces() {
                if let Some(value) = source.current_value(&self.namespace_key(&name)) {
                    self.add_origin(name, &value);
                }
            }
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
        let mut findings = self.finish(recovery)?;
        let response = &mut findings.response;
        backup.blame_damage(&mut response.gaps);
        if is_default && backup.start().time.0 < time {
            note(ONLY_ONE_DAY);
        }
        response.gaps.extend(end.gap);
        response.backup.get_or_insert_default();
        Ok(findings)
    }

    pub(super) async fn in_cluster(mut self, context: &Context) -> Result<Findings, Failure> {
        if self.query.is_for_apply {
            self.read_origin(context).await?;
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
            return Ok(Findings { response, ..Findings::default() });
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
            report.free_space = page.free_space;
            report.is_stale |= page.is_stale;
            report.untimed_revision = report.untimed_revision.max(page.untimed_revision);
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
        let RecoverResponse { header, is_stale, untimed_revision, backup, free_space, .. } = report;
        findings.response = RecoverResponse {
            header,
            is_stale,
            untimed_revision,
            backup,
            free_space,
            ..findings.response
        };
        Ok(findings)
    }
}

/// Whether compacted history cannot add to a response.
fn is_complete(response: &RecoverResponse) -> bool {
    let has_errors = response.notes.iter().any(|note| note.is_error);
    response.objects > 0 && !has_errors && response.gaps.is_empty()
}
