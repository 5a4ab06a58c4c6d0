//! Decides what happens to each object, and sends the requests in a safe order.

use std::fmt;
use std::time::Duration;

use serde_json::Value;

use super::blueprint::{Blueprint, OwnerUids, StoredSize};
use super::checks::Target;
use super::server::{
    ApiError, ApiErrorKind, ApiRequest, ApiServer, collection_path, escape, get, is_terminating,
    text, version_path,
};
use crate::manifest::WORKLOADS;
use crate::object::items;

/// The pauses after rounds without progress, in seconds. A new CRD can take 5 s to be served.
const RETRY_PAUSES_S: [u64; 3] = [2, 4, 8];
/// Maximum number of updates of an object in a round, including those that meet a conflict.
const MAX_UPDATES: usize = 10;

/// What a recovery does with each object. It is displayed with a line for each.
#[derive(Debug)]
pub struct Plan {
    steps: Vec<PlannedObject>,
    warnings: Vec<String>,
    sets_without_data: usize,
}

#[derive(Debug)]
struct PlannedObject {
    object: Blueprint,
    action: Action,
    /// A warning, or the last error.
    note: Option<String>,
}

#[derive(Clone, Debug, Eq, PartialEq)]
enum Action {
    Create,
    /// The recovery has created the object with this UID.
    Finish(String),
    Keep,
    Blocked,
    Done,
}

impl Plan {
    /// Compares the objects with the cluster. Each must follow its namespace, CRD and volume.
    ///
    /// # Errors
    /// [`ApiErrorKind::Unreachable`].
    pub fn new(objects: Vec<Blueprint>, server: &mut dyn ApiServer) -> Result<Self, ApiError> {
        let mut target = Target::new(server);
        let mut steps = Vec::new();
        for object in objects {
            let (action, note) = match get(target.server, &object.path()) {
                Ok(Some(current)) => classify(&object, &current),
                Ok(None) => match target.obstacle(&object)? {
                    None => (Action::Create, target.warning(&object)?),
                    obstacle => (Action::Blocked, obstacle),
                },
                Err(error) => (Action::Blocked, Some(error.into_refusal()?)),
            };
            if action == Action::Create {
                target.planned.insert(object.path());
            }
            steps.push(PlannedObject { object, action, note });
        }
        // A workload that exists has a rollout history of its own, and needs no second set of pods.
        let existing = steps.iter().filter(|step| step.action != Action::Create);
        let existing: Vec<_> = existing.map(|step| step.object.old.uid().to_owned()).collect();
        steps.retain(|step| {
            if step.action != Action::Create {
                return true;
            }
            let owner = step.object.old.rollout_owner();
            owner.is_none_or(|owner| existing.iter().all(|uid| uid != owner))
        });
        let warnings = target.webhook_warnings()?.into_iter().chain(target.skipped).collect();
        Ok(Self { steps, warnings, sets_without_data: target.sets_without_data })
    }

    /// The number of objects that are still to be created or finished.
    pub fn pending(&self) -> usize {
        self.steps.iter().filter(|step| step.is_pending()).count()
    }

    /// The size of the objects that are still to be created, as they were stored before.
    pub fn size(&self) -> StoredSize {
        let mut total = StoredSize::default();
        for step in self.steps.iter().filter(|step| step.action == Action::Create) {
            total.quota_bytes += step.object.size.quota_bytes;
            total.memory_bytes += step.object.size.memory_bytes;
        }
        total
    }

    /// The number of objects that the state of the cluster rules out.
    pub fn blocked(&self) -> usize {
        self.steps.iter().filter(|step| step.action == Action::Blocked).count()
    }

    /// The number of StatefulSets to create whose pods would start on empty volumes, or may.
    pub fn sets_without_data(&self) -> usize {
        self.sets_without_data
    }

    /// Creates the objects, and reports a line for each. Those that fail stay pending.
    ///
    /// # Errors
    /// [`ApiErrorKind::Unreachable`].
    pub fn execute(
        &mut self,
        server: &mut dyn ApiServer,
        report: &mut dyn FnMut(String),
    ) -> Result<(), ApiError> {
        // An object may need a later one, or the work of a controller. So it gets further rounds.
        let mut pauses = RETRY_PAUSES_S.into_iter();
        while let pending @ 1.. = self.pending() {
            for index in 0..self.steps.len() {
                if self.steps[index].is_pending() {
                    match self.advance(index, server) {
                        Ok(()) => report(self.steps[index].to_string()),
                        Err(error) => self.steps[index].note = Some(error.into_refusal()?),
                    }
                }
            }
            if self.pending() == pending {
                let Some(seconds) = pauses.next() else { break };
                server.sleep(Duration::from_secs(seconds));
            }
        }
        for step in self.steps.iter().filter(|step| step.is_pending()) {
            report(step.line("failed"));
        }
        Ok(())
    }

    /// Sends all remaining requests of one object.
    fn advance(&mut self, index: usize, server: &mut dyn ApiServer) -> Result<(), ApiError> {
        if self.steps[index].action == Action::Create {
            if let Some(other) = self.prerequisite(&self.steps[index].object) {
                return Err(other.as_obstacle());
            }
            let step = &mut self.steps[index];
            (step.action, step.note) = create(&step.object, server)?;
        }
        let PlannedObject { object, action: Action::Finish(uid), .. } = &self.steps[index] else {
            return Ok(());
        };
        let (owners, mut notes) = self.owners(object, server)?;
        notes.extend(match finish(object, uid, &owners, server)? {
            Some(current) => {
                object.differences(&current).map(|fields| format!("differs in {fields}"))
            }
            None if object.can_expire() => {
                Some("already deleted again because of ttlSecondsAfterFinished".into())
            }
            None => {
                return Err(ApiError::refused("it was deleted again after being created"));
            }
        });
        self.steps[index].action = Action::Done;
        self.steps[index].note = (!notes.is_empty()).then(|| notes.join("; "));
        Ok(())
    }

    /// Returns a step without which it would do harm to create the object.
    fn prerequisite(&self, object: &Blueprint) -> Option<&PlannedObject> {
        let mut steps = self.steps.iter();
        if object.controls_admission() {
            // A webhook refuses requests until its server runs.
            steps.find(|step| {
                (step.is_pending() || step.action == Action::Blocked)
                    && !step.object.controls_admission()
            })
        } else if WORKLOADS.contains(&object.kind()) {
            // A StatefulSet would create empty volumes under the names of the old claims, and any
            // workload would begin a new rollout history.
            steps.find(|step| {
                let other = &step.object;
                matches!(step.action, Action::Create | Action::Blocked)
                    && other.namespace() == object.namespace()
                    && ((object.kind(), other.kind()) == ("StatefulSet", "PersistentVolumeClaim")
                        || other.old.rollout_owner() == Some(object.old.uid()))
            })
        } else {
            None
        }
    }

    /// Returns the owners that exist, and notes on the others. A reference to one of those would
    /// make the garbage collector delete the object.
    fn owners(
        &self,
        object: &Blueprint,
        server: &mut dyn ApiServer,
    ) -> Result<(Vec<OwnerUids>, Vec<String>), ApiError> {
        let mut owners = Vec::new();
        let mut notes = Vec::new();
        for reference in object.old.owners() {
            let old_uid = text(&reference["uid"]);
            let kind = text(&reference["kind"]);
            let name = text(&reference["name"]);
            let owner = match self.steps.iter().find(|step| step.object.old.uid() == old_uid) {
                Some(step) if matches!(step.action, Action::Create | Action::Blocked) => {
                    return Err(step.as_obstacle());
                }
                Some(step) => get(server, &step.object.path())?,
                None => find_owner(reference, object.namespace(), server)?,
            };
            match owner.filter(|owner| !is_terminating(owner)) {
                Some(owner) => owners.push((old_uid.into(), uid(&owner).into())),
                None => notes.push(format!("its owner is gone: {kind:?} {name:?}")),
            }
        }
        Ok((owners, notes))
    }
}

impl Plan {
    /// A line for each object, and then the warnings.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let warnings = self.warnings.iter().map(|warning| format!("warning: {warning}"));
        self.steps.iter().map(ToString::to_string).chain(warnings)
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.lines().try_for_each(|line| writeln!(out, "{line}"))
    }
}

impl PlannedObject {
    fn is_pending(&self) -> bool {
        matches!(self.action, Action::Create | Action::Finish(_))
    }

    fn as_obstacle(&self) -> ApiError {
        ApiError::refused(format!("blocked by {}", self.object.label))
    }

    fn line(&self, verb: &str) -> String {
        let note = self.note.as_ref().map(|note| format!(": {note}"));
        format!("{verb:9} {}{}", self.object.label, note.unwrap_or_default())
    }
}

impl fmt::Display for PlannedObject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.line(match self.action {
            Action::Create => "create",
            Action::Finish(_) => "finish",
            Action::Keep => "keep",
            Action::Blocked => "blocked",
            Action::Done => "recovered",
        }))
    }
}

fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

/// Decides about an object that exists (RECREATE-2).
fn classify(object: &Blueprint, current: &Value) -> (Action, Option<String>) {
    if is_terminating(current) {
        return (Action::Blocked, Some("it is terminating: wait until it is gone".into()));
    } else if object.is_unfinished(current) {
        return (Action::Finish(uid(current).into()), None);
    }
    let note = object.differences(current).map(|fields| {
        format!(
            "it exists but differs in {fields}. To overwrite it, recover it by name without \
             --apply and pipe the output to `kubectl replace -f -`"
        )
    });
    (Action::Keep, note)
}

fn create(
    object: &Blueprint,
    server: &mut dyn ApiServer,
) -> Result<(Action, Option<String>), ApiError> {
    // Without `Strict`, a server drops the fields that it does not know (MANIFEST-2).
    let collection = object.collection_path();
    let manager = escape(&object.manager());
    let path = format!("{collection}?fieldValidation=Strict&fieldManager={manager}");
    let mut invalid = None;
    for body in object.creations() {
        match server.send(&path, ApiRequest::Create(&body)) {
            Ok(created) => return Ok((Action::Finish(uid(&created).into()), None)),
            Err(error) if error.kind == ApiErrorKind::Invalid => invalid = Some(error),
            // A controller was faster, or an earlier attempt has succeeded after all.
            Err(error) if error.kind == ApiErrorKind::Conflict => {
                return Ok(classify(object, &server.send(&object.path(), ApiRequest::Get)?));
            }
            Err(error) => return Err(error),
        }
    }
    Err(invalid.expect("there is at least one body"))
}

/// Updates the object that was created with `created_uid`. Returns its final state, or `None` if it
/// is gone.
fn finish(
    object: &Blueprint,
    created_uid: &str,
    owners: &[OwnerUids],
    server: &mut dyn ApiServer,
) -> Result<Option<Value>, ApiError> {
    let path = object.path();
    let manager = escape(&object.manager());
    for _ in 0..MAX_UPDATES {
        let current = get(server, &path)?.filter(|current| uid(current) == created_uid);
        let Some(current) = current else {
            return Ok(None);
        };
        let update = object.next_update(&current, owners);
        let is_last = update.is_none();
        let (body, subresource) =
            update.unwrap_or_else(|| (object.with_old_managers(&current, owners), ""));
        let path = format!("{path}{subresource}?fieldManager={manager}");
        match server.send(&path, ApiRequest::Replace(&body)) {
            // The API server ignores a list that it cannot read, and reports success.
            Ok(stored) if is_last && object.is_unfinished(&stored) => {
                return Err(ApiError::refused("the API server did not store its field managers"));
            }
            Ok(stored) if is_last => return Ok(Some(stored)),
            Err(error) if error.kind != ApiErrorKind::Conflict => return Err(error),
            Ok(_) | Err(_) => {}
        }
    }
    Err(ApiError::refused("another client keeps changing it"))
}

/// A reference has only the kind of the owner, so this asks for its resource.
fn find_owner(
    reference: &Value,
    namespace: Option<&str>,
    server: &mut dyn ApiServer,
) -> Result<Option<Value>, ApiError> {
    let version = text(&reference["apiVersion"]);
    let list = get(server, &version_path(version))?.unwrap_or_default();
    let has_kind =
        |item: &&Value| item["kind"] == reference["kind"] && !text(&item["name"]).contains('/');
    let Some(resource) = items(&list["resources"]).iter().find(has_kind) else {
        return Ok(None);
    };
    let namespace = if resource["namespaced"] == true { namespace } else { None };
    let collection = collection_path(version, namespace, text(&resource["name"]));
    get(server, &format!("{collection}/{}", escape(text(&reference["name"]))))
}
