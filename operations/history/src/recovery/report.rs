//! Chooses among the objects that a recovery has found, and explains what it leaves out.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_kubernetes::{Blueprint, Error, Object, ObjectKey, Omission, StoredSize};
use quorate_proto::inspect::{Gap, RecoverResponse, RecoveryNote};
use quorate_proto::shell::quote;
use quorate_proto::time::rfc3339;
use quorate_store::command::{Blob, Op, Put};
use quorate_store::{MemoryForecast, Revision, Store};

use super::{ALL_HISTORY, Candidate, Recovery, TooLarge};

/// Deletions with a longer pause between them are not from one command, in milliseconds.
const SEPARATE_DELETIONS_MS: u64 = 60_000;
const BEGAN_EARLIER: &str = "this object's deletion began before the start of the search range, so \
    some of its dependents may be missing: use --from-backup, with an earlier --since if \
    necessary";
const STILL_TERMINATING: &str = "is still terminating, so its objects cannot be applied yet: wait \
    until the deletion has finished, and then recover again. `kubectl describe` shows what the \
    deletion is waiting for";

impl Recovery {
    /// Returns the manifests and notes, or the page of raw writes, without a header.
    ///
    /// # Errors
    /// [`TooLarge`].
    pub fn finish(mut self) -> Result<RecoverResponse, TooLarge> {
        let more = self.is_page_full();
        if let Some(page) = self.raw.take() {
            let untimed_revision = self.scan.untimed.to_wire();
            return Ok(RecoverResponse { untimed_revision, ..page.finish(more) });
        }
        self.finish_with_blueprints().map(|(response, _)| response)
    }

    /// The same, with blueprints instead of manifests if the query asks for them.
    ///
    /// # Errors
    /// [`TooLarge`].
    pub fn finish_with_blueprints(self) -> Result<(RecoverResponse, Vec<Blueprint>), TooLarge> {
        let mut response = RecoverResponse {
            gaps: self.relevant_gaps(),
            untimed_revision: self.scan.untimed.to_wire(),
            ..RecoverResponse::default()
        };
        let mut printed = BTreeSet::new();
        let mut blueprints = Vec::new();
        let keys = self.selected(&mut response);
        response.notes.extend(self.note_on_period(&keys));
        if self.at.is_none() {
            response.notes.extend(self.notes_on_unfinished_deletions(&keys));
        }
        for key in keys {
            let Some(object) = self.decode_candidate(&key, &mut response.notes) else {
                continue;
            };
            let result = match self.selection.parse(&key) {
                Some(name) if self.selection.query.is_for_apply => {
                    let size = stored_size(&key, self.candidates[&key].value.as_ref());
                    Blueprint::new(name, object, size).map(|blueprint| blueprints.push(blueprint))
                }
                _ => self
                    .print(&key, &object, &mut response)
                    .map(|()| _ = printed.insert(key.clone())),
            };
            match result {
                Ok(()) => response.objects += 1,
                Err(omission) => response.notes.push(note_on_omission(&key, &omission)),
            }
            self.check_size(response.manifests.len())?;
        }
        response.notes.extend(self.notes_on_definitions(&printed));
        response.notes.extend(match self.at {
            Some(_) => self.notes_on_running_deletions(),
            None => self.notes_on_dependents(),
        });
        response.notes.extend(self.notes_on_releases());
        response.notes.extend(self.notes_on_names());
        Ok((response, blueprints))
    }

    /// A plan has no times, so it would hide that some objects were deleted earlier, on purpose.
    fn note_on_period(&self, keys: &[Bytes]) -> Option<RecoveryNote> {
        let times = keys.iter().filter_map(|key| {
            let (_, time) = self.candidates[key].ended?;
            Some((time.0, key))
        });
        let (first, key) = times.clone().min()?;
        let (last, _) = times.max()?;
        let text = format!(
            "the selected objects were deleted between {} and {}, starting with this one. To \
             exclude intentional deletions, use --since",
            rfc3339(first),
            rfc3339(last)
        );
        (self.selection.query.is_for_apply && first < last).then(|| note(key, &text, false))
    }

    /// Names the namespaces and definitions that the objects need, and that are still terminating.
    fn notes_on_unfinished_deletions(&self, keys: &[Bytes]) -> Vec<RecoveryNote> {
        let dependencies = keys.iter().flat_map(|key| self.selection.dependencies(key));
        let needed: BTreeSet<_> = dependencies.chain(keys.iter().cloned()).collect();
        let unfinished = self.terminating.keys().filter(|key| needed.contains(*key));
        let texts = unfinished.map(|key| format!("{} {STILL_TERMINATING}", key.escape_ascii()));
        texts.map(|text| note(&Bytes::new(), &text, false)).collect()
    }

    fn end_of(&self, key: &[u8]) -> Option<Revision> {
        self.candidates.get(key)?.end()
    }

    fn relevant_gaps(&self) -> Vec<Gap> {
        let mut gaps = self.gaps.clone();
        let is_compaction = |gap: &Gap| gap.first_revision == Revision::FIRST.next().to_wire();
        if self.scan.since == Some(ALL_HISTORY) && gaps.first().is_some_and(is_compaction) {
            // RECOVER-2, RECOVER-5: nothing that was deleted earlier would be recovered.
            let namespace = self.selection.namespace.as_ref();
            let end = namespace.and_then(|name| self.end_of(&self.selection.namespace_key(name)));
            match end.or(self.release_changed) {
                Some(_) => _ = gaps.remove(0),
                // The request has not asked for these revisions, so this is no error.
                None => gaps[0].first_revision = 0,
            }
        } else if gaps.first().is_some_and(|gap| gap.first_revision == 0) && self.has_found_all() {
            gaps.remove(0);
        }
        gaps
    }

    /// Whether deletions from before the scan could not add to the result.
    fn has_found_all(&self) -> bool {
        let selection = &self.selection;
        if selection.query.release.is_some() {
            return self.release_changed.is_some();
        }
        if let Some(name) = &selection.namespace {
            return self.end_of(&selection.namespace_key(name)).is_some();
        }
        !selection.has_wildcard() && self.notes_on_names().is_empty()
    }

    /// Whether the selection has objects that were deleted at different times, without their
    /// namespace, definition or release. Some of those deletions may have been intentional.
    pub fn has_separate_deletions(&self) -> bool {
        let selection = &self.selection;
        if selection.query.release.is_some() {
            return false;
        }
        let mut times = Vec::new();
        for (key, candidate) in &self.candidates {
            let Some((_, time)) = candidate.ended else { continue };
            if !candidate.is_selected || candidate.is_generated || candidate.exists_again {
                continue;
            }
            let mut parents = selection.dependencies(key);
            let is_cascade = parents
                .any(|parent| selection.is_container(&parent) && self.end_of(&parent).is_some());
            if !is_cascade && !selection.is_named(key) {
                times.push(time.0);
            }
        }
        times.sort_unstable();
        times.array_windows().any(|[earlier, later]| later - earlier > SEPARATE_DELETIONS_MS)
    }

    fn notes_on_definitions(&self, printed: &BTreeSet<Bytes>) -> Vec<RecoveryNote> {
        let keys: BTreeSet<_> = printed.iter().filter_map(|key| self.definition_of(key)).collect();
        let notes = keys.iter().filter_map(|key| {
            if printed.contains(key) {
                let text = "kubectl will not recognize the new kind until this CRD is applied: \
                    apply the manifests a second time";
                return Some(note(key, text, false));
            }
            let text = "the manifests require this CRD: if it was deleted, recover it too";
            self.at.is_some().then(|| note(key, text, false))
        });
        notes.collect()
    }

    /// Names the releases whose last record is among the deleted objects.
    fn notes_on_releases(&self) -> Vec<RecoveryNote> {
        let selected = self.candidates.iter().filter(|(_, candidate)| candidate.is_selected);
        let notes = selected.filter_map(|(key, candidate)| {
            self.selection.parse(key)?.name.strip_prefix("sh.helm.release.")?;
            let record = self.object(candidate.value.as_ref()?)?;
            let (namespace, name) = record.helm_release()?;
            if self.selection.query.release.is_some() {
                return record.is_uninstalled().then(|| note(key, BEGAN_EARLIER, true));
            }
            let text = format!(
                "other objects in this Helm release, such as those outside its namespace, may also \
                 have been deleted. To recover them all, use --release {} -n {}",
                quote(name),
                quote(namespace)
            );
            (record.helm_status()? != "superseded").then(|| note(key, &text, false))
        });
        notes.collect()
    }

    /// Reports the names that match no object, or objects of several groups.
    fn notes_on_names(&self) -> Vec<RecoveryNote> {
        let text = match self.at {
            Some(_) => "the object did not exist at that time",
            None => {
                "no deletion found. For an older deletion, use --from-backup or an earlier \
                 --since. For an earlier version, specify a point in time with --at. For a key \
                 that is not a Kubernetes object, use `quoratectl history` and `quoratectl undo`"
            }
        };
        let selection = &self.selection;
        let missing = selection.keys.iter().filter(|key| !self.candidates.contains_key(*key));
        let mut notes: Vec<_> = missing.map(|key| note(key, text, true)).collect();
        for pattern in &selection.query.objects {
            let keys = self.candidates.keys().filter_map(|key| selection.parse(key));
            let keys = keys.filter(|key| pattern.matches(*key, &selection.scope));
            let resources: BTreeSet<_> = keys.map(|key| key.qualified_resource()).collect();
            let text = match resources.len() {
                0 => format!("{text}. Also check the resource type and -n {}", selection.scope),
                1 => continue,
                _ => format!("the resource type is ambiguous: use one of {resources:?}"),
            };
            let is_error = pattern.name.is_some() || !resources.is_empty();
            notes.push(note(&pattern.text.clone().into(), &text, is_error));
        }
        notes
    }

    /// Lists the unselected objects that were deleted along with a selected one (RECOVER-4).
    fn notes_on_dependents(&self) -> Vec<RecoveryNote> {
        let lists = self.cascade.lists(&self.selection, |key| {
            let candidate = self.candidates.get(key)?;
            if !self.selection.contains(key) {
                return None;
            }
            Some(candidate.ended.map_or(Revision::ZERO, |(revision, _)| revision))
        });
        let notes = lists.iter().filter_map(|(key, list)| {
            let flag = self.selection.flag_for_dependents(key)?;
            let text = format!(
                "some objects were deleted along with this one but are not selected: {list}. To \
                 recover them, use {flag}"
            );
            Some(note(key, &text, false))
        });
        notes.collect()
    }

    /// Reports that dependents are missing if the moment is within a deletion (RECOVER-4).
    fn notes_on_running_deletions(&self) -> Vec<RecoveryNote> {
        let lists = self.cascade.lists(&self.selection, |key| self.terminating.get(key).copied());
        let needed = self
            .candidates
            .keys()
            .filter(|key| self.candidates[*key].is_selected)
            .flat_map(|key| self.selection.dependencies(key));
        let needed: BTreeSet<_> = needed.collect();
        let notes = self.terminating.iter().filter_map(|(key, beginning)| {
            let list = match lists.get(key) {
                Some(list) => format!("are missing: {list}"),
                // Their deletions may be compacted.
                None if self.candidates.get(key).is_some_and(|parent| parent.is_selected)
                    || needed.contains(key) =>
                {
                    "may be missing".into()
                }
                None => return None,
            };
            let text = format!(
                "this object was being deleted at that time, so some of its dependents {list}. To \
                 recover them all, use --at {}",
                beginning.previous().get()
            );
            Some(note(key, &text, true))
        });
        notes.collect()
    }

    fn definition_of(&self, key: &[u8]) -> Option<Bytes> {
        self.selection.definition_key(self.selection.parse(key)?)
    }

    /// Whether the object may be missing now. With `--apply`, the API server decides that.
    fn may_be_missing(&self, candidate: &Candidate) -> bool {
        !candidate.exists_again || self.selection.query.is_for_apply
    }

    /// RECOVER-2, RECOVER-5: returns the selected namespace, definition or release that the object
    /// had left before. An object without an end was terminating before the scan began.
    fn deleted_before(&self, key: &[u8]) -> Option<Bytes> {
        let selection = &self.selection;
        let end = self.end_of(key);
        if let Some(name) = &selection.query.release {
            return (end < self.release_changed).then(|| format!("release/{name}").into());
        }
        let containers = selection.dependencies(key).filter(|key| selection.is_container(key));
        let first = containers.min_by_key(|key| self.end_of(key))?;
        (end < self.end_of(&first) && !selection.is_named(key)).then_some(first)
    }

    /// Returns the keys to recover, in order: the selected ones, and deleted ones that they need.
    fn selected(&self, response: &mut RecoverResponse) -> Vec<Bytes> {
        let mut keys = BTreeSet::new();
        let mut generated = Vec::new();
        let mut earlier = BTreeMap::<Bytes, usize>::new();
        for (key, candidate) in
            self.candidates.iter().filter(|(_, candidate)| candidate.is_selected)
        {
            if let Some(container) = self.deleted_before(key) {
                if !candidate.is_generated && !candidate.exists_again {
                    *earlier.entry(container).or_default() += 1;
                }
            } else if candidate.is_generated {
                generated.push(key);
            } else {
                keys.insert(key.clone());
                keys.extend(
                    self.selection.dependencies(key).filter(|key| self.is_needed(key, candidate)),
                );
            }
        }
        keys.extend(self.rollout_history(&keys));
        for key in generated.into_iter().filter(|key| !keys.contains(*key)) {
            self.count_generated(key, response);
        }
        for (container, count) in earlier {
            let text = format!(
                "skipped {count} of its objects that had already been deleted. To recover skipped \
                 objects, select them by name, or use an earlier --at"
            );
            response.notes.push(note(&container, &text, false));
        }
        let containers = keys.iter().filter(|key| self.selection.is_container(key));
        let incomplete = containers.filter(|key| self.at.is_none() && self.end_of(key).is_none());
        response.notes.extend(incomplete.map(|key| note(key, BEGAN_EARLIER, true)));
        let mut keys: Vec<_> = keys.into_iter().collect();
        keys.sort_by_cached_key(|key| self.selection.rank(key));
        keys
    }

    /// Whether a namespace or a definition must be recovered for an object.
    fn is_needed(&self, key: &Bytes, dependent: &Candidate) -> bool {
        let is_gone = |parent: &Candidate| !parent.is_generated && self.may_be_missing(parent);
        self.may_be_missing(dependent) && self.candidates.get(key).is_some_and(is_gone)
    }

    /// Returns the revisions that the workloads among `keys` had when they were deleted.
    fn rollout_history(&self, keys: &BTreeSet<Bytes>) -> Vec<Bytes> {
        let revisions = self.candidates.iter().filter_map(|(key, revision)| {
            let workload = keys.get(self.keys_by_uid.get(revision.workload.as_ref()?)?)?;
            let causes = self.selection.dependencies(key).chain([workload.clone()]);
            let beginning = causes.filter_map(|key| self.end_of(&key)).min();
            (revision.end() >= beginning).then(|| key.clone())
        });
        revisions.collect()
    }

    fn count_generated(&self, key: &Bytes, response: &mut RecoverResponse) {
        let is_secret = |key: ObjectKey<'_>| key.group.is_none() && key.resource == "secrets";
        if !self.candidates[key].exists_again && self.selection.parse(key).is_some_and(is_secret) {
            let text = "skipped because a controller owns it and may recreate it with different \
                data. To recover the old data, select it by name";
            response.notes.push(note(key, text, false));
        }
        response.generated += 1;
    }

    /// Returns the object, or adds the reason why it is left out.
    fn decode_candidate(&self, key: &Bytes, notes: &mut Vec<RecoveryNote>) -> Option<Object> {
        let candidate = &self.candidates[key];
        let is_replaced = !self.may_be_missing(candidate) && !self.selection.is_named(key);
        let value = candidate.value.as_ref()?;
        if is_replaced {
            let text = "skipped because it was recreated. To replace it, select it by name";
            notes.push(note(key, text, false));
            return None;
        }
        let object = match self.decode_limits.decode(value) {
            Some(Ok(object)) => object,
            Some(Err(error)) => {
                notes.push(note_on_omission(key, &error.into()));
                return None;
            }
            None => {
                notes.push(note(key, "cannot be recovered: it is not a Kubernetes object", true));
                return None;
            }
        };
        if let Some(end) = candidate.earlier_end {
            let text = format!(
                "an earlier object with this name was deleted at revision {end}: for that one, use \
                 --at {}",
                end.previous()
            );
            notes.push(note(key, &text, false));
        }
        if object.is_terminating() || object.is_uninstalled() {
            notes.push(note(key, "the only version found was already terminating", false));
        }
        Some(object)
    }

    fn print(
        &self,
        key: &Bytes,
        object: &Object,
        response: &mut RecoverResponse,
    ) -> Result<(), Omission> {
        let candidate = &self.candidates[key];
        let mut manifest = object.manifest(self.with_secrets)?;
        if candidate.exists_again {
            let text = "it was recreated, so this manifest will modify the new object";
            manifest.warnings.push(text.into());
        }
        response.notes.extend(manifest.warnings.iter().map(|text| note(key, text, false)));
        let mut comment = format!("# {}", key.escape_ascii());
        if let Some((revision, time)) = candidate.ended {
            comment += &format!(", deleted at revision {revision}, {}", rfc3339(time.0));
        }
        let managers = object.field_managers().join(", ");
        if !managers.is_empty() {
            comment += "\n# Only `quoratectl recover --apply` restores its field managers: ";
            comment.extend(managers.escape_default());
        }
        response.manifests += &format!("---\n{comment}\n{}", manifest.yaml);
        Ok(())
    }
}

fn note_on_omission(key: &Bytes, omission: &Omission) -> RecoveryNote {
    let advice = match omission {
        Omission::Secret => return note(key, &format!("skipped: {omission}"), false),
        Omission::Undecodable(Error::Encrypted { provider, .. }) if provider == "kms" => {
            ". Only an API server with the KMS plugin can read it: restore the backup into a \
             scratch cluster (`quorate restore --at`), point an API server with that plugin at the \
             scratch cluster, and copy the object from there. See docs/recover.md"
        }
        Omission::Undecodable(Error::Encrypted { .. }) => {
            ". Run `quoratectl recover` with an --encryption-provider-config that has this key"
        }
        Omission::Undecodable(_) | Omission::UnknownField(_) => "",
    };
    note(key, &format!("cannot be recovered: {omission}{advice}"), true)
}

fn note(key: &Bytes, text: &str, is_error: bool) -> RecoveryNote {
    RecoveryNote { key: key.clone(), text: text.to_owned(), is_error }
}

/// What a store that lacks `key` needs for it. A tombstone in the history may already have a part
/// of that memory, but a client cannot see its list of versions.
fn stored_size(key: &Bytes, value: Option<&Bytes>) -> StoredSize {
    let put = Put {
        key: key.clone(),
        value: Blob::new(value.cloned().unwrap_or_default()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    let growth = MemoryForecast::default().add(&Store::default(), &Op::Put(put.clone()));
    StoredSize { quota_bytes: put.growth_bytes(), memory_bytes: growth.live_bytes.unsigned_abs() }
}
