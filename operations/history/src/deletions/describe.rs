//! Gives an incident its title, its notes, and the command that recovers it.

use std::path::Path;

use bytes::Bytes;
use quorate_kubernetes::DEFAULT_ROOT;
use quorate_proto::inspect::{DeletedObject, Incident};
use quorate_proto::shell::quote;

use super::group::{Cause, Group, MAX_OBJECTS};
use super::record::Record;
use crate::filter::Filter;
use crate::selection::is_definition;

/// The flags with which `quoratectl` reads a backup.
pub fn backup_flags(url: &str, key_file: Option<&Path>) -> Vec<String> {
    let mut flags = vec!["--from-backup".to_owned(), url.to_owned()];
    if let Some(path) = key_file {
        flags.extend(["--backup-key-file".to_owned(), path.display().to_string()]);
    }
    flags
}

pub(super) fn incident(
    group: &Group<'_>,
    filter: &Filter,
    flags: &[String],
    is_in_past: bool,
) -> Incident {
    let object = |record: &&Record| DeletedObject {
        key: Bytes::copy_from_slice(&record.key),
        name: record.name(filter).kubectl_name(),
    };
    let objects: Vec<_> = group.records.iter().take(MAX_OBJECTS).map(object).collect();
    let (title, namespace, mut words) = subject(&group.cause, &objects);
    if let Some(namespace) = namespace {
        words.extend(["-n".into(), namespace.into()]);
    }
    if filter.root != DEFAULT_ROOT {
        words.extend(["--etcd-prefix".into(), format!("{}/", filter.root)]);
    }
    words.extend_from_slice(flags);
    let moment = moment(group, is_in_past);
    let mut notes = notes(group);
    let is_definition = |record: &&Record| is_definition(record.name(filter));
    if matches!((&group.cause, &moment), (Cause::Release(..), Some([flag, _])) if flag == "--at")
        && group.records.iter().any(is_definition)
    {
        notes.push("For custom resources outside the chart, also recover crd/NAME.".into());
    }
    words.extend(moment.into_iter().flatten());
    if group.records.iter().any(|record| record.is_encrypted) {
        words.extend(["--encryption-provider-config".into(), "FILE".into()]);
    }
    let words: Vec<_> = words.iter().map(|word| quote(word)).collect();
    Incident {
        title,
        namespace: namespace.unwrap_or_default().to_owned(),
        revision: group.began.revision.to_wire(),
        deleted_at: group.began.time.0,
        object_count: group.records.len() as i64,
        objects,
        command: format!("quoratectl recover {} --apply", words.join(" ")),
        notes,
    }
}

/// Returns the title, the namespace, and the arguments that select the objects.
fn subject<'a>(
    cause: &Cause<'a>,
    objects: &[DeletedObject],
) -> (String, Option<&'a str>, Vec<String>) {
    match cause {
        Cause::Namespace(name) => {
            let name = format!("namespace/{name}");
            (name.clone(), None, vec![name])
        }
        &Cause::Release(namespace, name) => {
            let words = vec!["--release".into(), name.into()];
            (format!("Helm release {name}"), Some(namespace), words)
        }
        Cause::Definition(name) => {
            let name = format!("crd/{name}");
            (name.clone(), None, vec![name])
        }
        &Cause::Objects(namespace) => {
            let title = match objects.len() - 1 {
                0 => objects[0].name.clone(),
                others => format!("{} and {others} more", objects[0].name),
            };
            // A crafted key must not become a flag.
            let word = |object: &DeletedObject| match object.name.strip_prefix('-') {
                Some(_) => String::from_utf8_lossy(&object.key).into_owned(),
                None => object.name.clone(),
            };
            (title, namespace, objects.iter().map(word).collect())
        }
    }
}

/// `--since` finds the last deletion of each object, so an earlier one needs `--at`.
fn moment(group: &Group<'_>, is_in_past: bool) -> Option<[String; 2]> {
    let records = &group.records;
    let revision = group.began.revision;
    if records.iter().any(|record| record.began_earlier) {
        None
    } else if is_in_past || records.iter().any(|record| record.is_deleted_again) {
        Some(["--at".into(), revision.previous().to_string()])
    } else {
        Some(["--since".into(), revision.to_string()])
    }
}

fn notes(group: &Group<'_>) -> Vec<String> {
    let note = |has: fn(&Record) -> bool, label: &str, advice: &str| {
        let count = group.records.iter().filter(|record| has(record)).count();
        (count > 0).then(|| format!("{label}: {count}. {advice}"))
    };
    let notes = [
        note(
            |record| record.began_earlier,
            "Already terminating before this time range",
            "Search a longer time range to see the whole incident.",
        ),
        note(
            |record| record.ended.is_none(),
            "Still terminating",
            "These objects can be recovered once they finish terminating.",
        ),
        note(
            |record| record.exists_again,
            "Already recreated",
            "Existing objects are not overwritten.",
        ),
        note(
            |record| record.is_encrypted,
            "Encrypted (grouped only by name and time)",
            "Replace FILE with the API server's encryption configuration.",
        ),
    ];
    notes.into_iter().flatten().collect()
}
