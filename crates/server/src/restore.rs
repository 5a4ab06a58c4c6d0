//! `quorate restore`: makes a data directory from a continuous backup.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_backup::{BackupError, Catalog, RecoveryTarget, Repository, Restored};
use quorate_log::{Config as JournalConfig, Identity, Journal};
use quorate_member::handshake::restored_cluster_id;
use quorate_member::{DiskValues, Opened, begin_restored, write_rows};
use quorate_node::disk::FsDisk;
use quorate_node::{Plan, data_dir, random};
use quorate_store::{Cursor, Head};

use crate::bootstrap;
use crate::config::RestoreBackup;
use crate::util::{Done, note, print};

/// Executes the command.
///
/// # Errors
/// The text for the operator. No data directory is left then.
pub fn run(command: &RestoreBackup) -> Done {
    let repository = command.location().open()?;
    let catalog = repository.catalog()?;
    if catalog.copies.is_empty() {
        return Err(BackupError::NoCopy.into());
    }
    if command.list {
        return print(periods(&catalog));
    }
    if let RecoveryTarget::Time(time) = command.at
        && UNIX_EPOCH + Duration::from_millis(time.0) > SystemTime::now()
        // This machine's clock may be behind.
        && catalog.periods().iter().all(|(_, end)| end.time < time)
    {
        return Err(format!("{} is in the future: check the time zone", command.at).into());
    }
    let config = command.member.config()?;
    let plan = bootstrap::plan_offline(&config)?;
    let (name, directory) = (&config.member.name, &config.member.data_dir);
    let write = |path: &Path| write(command, (&repository, &catalog), &plan, path);
    let summary = data_dir::create(directory, write)?;
    print(format!(
        "{} holds {summary}; start it with --name={name}, the same peer URLs, and an empty location for --backup-to",
        directory.display()
    ))
}

fn periods(catalog: &Catalog) -> String {
    let periods = catalog.periods().into_iter();
    let lines = periods.map(|(first, last)| format!("restorable: {first} to {last}"));
    Vec::from_iter(lines).join("\n")
}

/// Writes the files of the member, opens them as it would, and returns a summary.
fn write(
    command: &RestoreBackup,
    (repository, catalog): (&Repository, &Catalog),
    plan: &Plan,
    path: &Path,
) -> Result<String, Box<dyn Error>> {
    let (disk, config) = (FsDisk::open(path)?, JournalConfig::default());
    let mut identity = Identity::create(&disk, config, random(), plan.cluster_id, plan.member_id)?;
    let (mut journal, _) = Journal::open(disk.clone(), identity.directory, config, None)?;
    let restored = quorate_backup::restore(repository, catalog, command.at, &mut journal);
    let restored = restored.map_err(|error| explain(&error, catalog))?;
    write_checkpoint(command, restored, plan, &mut journal)?;
    let values = DiskValues(disk.clone());
    let opened = Opened::read(
        disk.clone(),
        identity.directory,
        config,
        0,
        &values,
        &mut |_| {},
    )?;
    let store = opened.state_machine.store();
    let cluster = restored_cluster_id(
        plan.cluster_id,
        store.digest_with_history(),
        opened.state_machine.time(),
    );
    identity.set_cluster(&disk, cluster)?;
    let revision = store.revision();
    Ok(format!(
        "revision {revision}, for the new cluster {cluster:x}"
    ))
}

fn write_checkpoint(
    command: &RestoreBackup,
    Restored {
        state_machine,
        head,
        mut notes,
    }: Restored,
    plan: &Plan,
    journal: &mut Journal<FsDisk>,
) -> Result<(), Box<dyn Error>> {
    if head.is_incomplete() {
        return Err(
            "`quorate migrate` had not copied all keys at that moment: restore a later one".into(),
        );
    }
    let versions = Cursor::of_versions(&head);
    let mut head = Head {
        members: plan.first_members().collect(),
        removed: Vec::new(),
        alarms: Vec::new(),
        mirror: None,
        ..head
    };
    command.member.options().apply(&mut head, &mut notes)?;
    notes.into_iter().for_each(note);
    let writer = begin_restored(journal, state_machine.time())?;
    Ok(write_rows(writer, &head, state_machine.store(), versions)?)
}

fn explain(error: &BackupError, catalog: &Catalog) -> String {
    match error {
        BackupError::Corrupt(name, _) => match catalog.before(name) {
            Some(end) => format!(
                "{error}. To restore the writes before it, use --at={}",
                end.revision
            ),
            None => error.to_string(),
        },
        BackupError::NotCovered(_) => format!(
            "{error}: choose another moment with --at\n{}",
            periods(catalog)
        ),
        _ => error.to_string(),
    }
}
