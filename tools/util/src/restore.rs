//! `quorate restore`: creates a data directory from a continuous backup, or passes a snapshot file
//! on to [`crate::commands`].

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use quorate_backup::{BackupError, Catalog, RecoveryTarget, Repository};
use quorate_client::cli::progress::Progress;
use quorate_daemon::config::parse_recovery_target;
use quorate_daemon::restore::{RestoreError, is_beyond_end, periods, write};
use quorate_daemon::{bootstrap, layout};
use quorate_rescue::{Past, Restoration};

use crate::arguments::RestoreBackup;
use crate::commands::{restore_snapshot, with_new_id_if_alone};
use crate::output::{Done, note, print};
use crate::owner::act_as_owner;
use crate::settings::ServerSettings;

/// Executes `quorate restore`.
///
/// # Errors
/// The text for the operator. No data directory is left then.
pub fn restore(command: &RestoreBackup) -> Done {
    let command = &mut command.clone();
    if let Some(data_dir) = &command.member.data_dir {
        ServerSettings::find(data_dir.as_ref()).complete(&mut command.member);
    }
    let Some(file) = snapshot_file(command)? else {
        if command.skip_hash_check {
            return Err("--skip-hash-check requires a snapshot file in --from".into());
        }
        return restore_backup(command);
    };
    if let Some(flag) = command.backup_only_flag() {
        return Err(format!(
            "{flag} requires a continuous backup, but {} is a file. A snapshot is always restored \
             at its last revision, which `quorate util snapshot status` shows",
            file.display()
        )
        .into());
    }
    restore_snapshot(file, &command.member, command.member.settings(true), command.skip_hash_check)
}

/// Returns the snapshot file in `--from`, or `None` for a continuous backup.
fn snapshot_file(command: &RestoreBackup) -> Result<Option<&Path>, Box<dyn Error>> {
    let Some(path) = command.path() else {
        return Ok(None);
    };
    // A mistyped path could have been meant as either kind of source, so the error lists both.
    let metadata = path.metadata().map_err(|error| {
        format!(
            "{}: {error}. --from must be a snapshot file, a backup directory, or a URL such as \
             s3://BUCKET/PATH",
            path.display()
        )
    })?;
    Ok((!metadata.is_dir()).then_some(path))
}

fn restore_backup(command: &RestoreBackup) -> Done {
    if command.list {
        return print(list(&command.location().open()?)?);
    }
    let config = command.member.config()?;
    let owner = act_as_owner(&config.member.data_dir)?;
    let plan = bootstrap::plan_offline(&config)?;
    let at = parse_recovery_target(&command.at, plan.first_members().count() > 1)?;
    let location = owner.open(&command.location())?;
    let histories = location.histories()?;
    let (history, catalog) = location.select(&histories, command.history, at)?;
    if let count @ 2.. = histories.iter().count() {
        note(format!("restoring history {history}; use --list to see all {count}"));
    }
    if is_beyond_end(at, &catalog, Duration::ZERO) {
        return Err(format!("{at} is in the future: check the time zone").into());
    }
    let name = &config.member.name;
    let directory = &config.member.data_dir;
    let plan = with_new_id_if_alone(plan);
    let settings = command.member.settings(true);
    let past = Past::Location(Ok(histories));
    let restoration =
        Restoration::new(settings, plan.cluster_id, plan.first_members().collect(), past);
    let revision = Cell::default();
    let restore = |journal: &mut _| {
        let progress = RefCell::new(Progress::new(""));
        let repository = location.history(history).observed(move |download| {
            progress.borrow_mut().transfer(download.action(), download.bytes, download.total_bytes);
            Ok(())
        });
        let restored = quorate_backup::restore(&repository, &catalog, at, journal);
        drop(repository);
        let restored = restored.map_err(|error| explain(&error, &catalog))?;
        if matches!(at, RecoveryTarget::Time(_)) {
            note(format!("{at} is revision {} in the backup", restored.head.revision));
        }
        revision.set(restored.head.revision);
        restoration.write_backup(restored, journal)
    };
    let writable = owner.open_for_writing(&command.location())?;
    let created = layout::create(&owner.dir, |path| -> Result<_, RestoreError> {
        let mut cluster = write(&plan, path, restore)?;
        // Inside the closure: if this fails, no data directory is left.
        cluster.announce_restore(&writable, history, revision.get())?;
        Ok(cluster)
    });
    let cluster = created.map_err(|error| error as Box<dyn Error>)?;
    let backup_to = if settings.continues_backup { "the same" } else { "an empty" };
    let summary = cluster.summary();
    let needs = crate::commands::describe_needs(&cluster);
    cluster.notes.into_iter().for_each(note);
    print(format!(
        "Created {} at {summary}.\n{needs}\n{}\nUse {backup_to} location for --backup-to.",
        directory.display(),
        command.member.next_step(name, plan.first_members().count())
    ))
}

/// The periods of all histories, with headings if there are several.
fn list(location: &Repository) -> Result<String, BackupError> {
    let histories = location.histories()?;
    let open: Vec<_> = histories.open().map(|history| history.id).collect();
    let periods_of = |id| location.history(id).catalog().map(|catalog| periods(&catalog));
    match open[..] {
        [] => return Err(BackupError::NoCopy),
        [only] if histories.iter().count() == 1 => return periods_of(only),
        _ => {}
    }
    let mut lines = Vec::new();
    for history in histories.iter() {
        let id = history.id;
        lines.push(if history.end().is_none() {
            format!("history {id}: no full copy")
        } else if open == [id] {
            format!("history {id} (the latest):\n{}", periods_of(id)?)
        } else if open.contains(&id) {
            format!("history {id}:\n{}", periods_of(id)?)
        } else {
            format!("history {id} (replaced):\n{}", periods_of(id)?)
        });
    }
    if open.len() > 1 {
        lines.push("No history replaces all the others, so a restore needs --history.".to_owned());
    }
    Ok(lines.join("\n"))
}

fn explain(error: &BackupError, catalog: &Catalog) -> String {
    match error {
        BackupError::Corrupt(name, _) => match catalog.before(name) {
            Some(end) => {
                format!("{error}. To restore the writes before it, use --at={}", end.revision)
            }
            None => error.to_string(),
        },
        BackupError::NotCovered(_) => {
            format!("{error}: choose another --at or --history\n{}", periods(catalog))
        }
        _ => error.to_string(),
    }
}
