//! `quorate util`: commands on snapshots and on the data directories of stopped members, and
//! certificates for new ones.

use std::error::Error;
use std::path::Path;

use quorate_backup::Repository;
use quorate_daemon::rescue::Task;
use quorate_daemon::restore::write;
use quorate_daemon::{bootstrap, convert, layout};
use quorate_etcd_files::bolt::Database;
use quorate_etcd_files::{
    self as etcd_files, DataDir, FileError, HashCheck, ImportError, ImportRisk,
};
use quorate_log::LogError;
use quorate_node::disk::FsDisk;
use quorate_node::{Plan, data_dir, random};
use quorate_rescue::{Mode, NewCluster, Options, Past, Restoration, RestoreSettings};
use quorate_store::TimelineId;

use crate::arguments::{Import, Restore, SnapshotCommand, UtilCommand, WriteOut};
use crate::export::export;
use crate::output::{Done, named, note, print, print_lines};
use crate::owner::{Owner, act_as_owner};
use crate::rescue::perform;
use crate::settings::{MEMBER_FLAGS, ServerSettings};
use crate::{certificates, interrupts, progress, secret};

/// Executes a command and prints its result. `command_line` describes the whole program, for the
/// completion scripts.
///
/// # Errors
/// The text for the operator.
pub fn execute(command: &UtilCommand, command_line: fn() -> clap::Command) -> Done {
    let mut settings = ServerSettings::from_environment();
    match command {
        UtilCommand::Verify { data_dir } => verify(&layout::files(&act_as_owner(data_dir)?.dir)?),
        UtilCommand::Revert { data_dir } => revert(&settings.data_dir(data_dir.as_deref())?),
        UtilCommand::Snapshot(SnapshotCommand::Status { file, write_out }) => {
            status(file, *write_out)
        }
        UtilCommand::Snapshot(SnapshotCommand::Restore {
            file,
            restore: target,
            skip_hash_check,
        }) => {
            let mut target = target.clone();
            settings.complete(&mut target, &MEMBER_FLAGS)?;
            restore_snapshot(file, &target, target.settings(false), *skip_hash_check)?.print()
        }
        UtilCommand::ForceNewCluster { data_dir, ignore_backup } => {
            interrupts::watch()?;
            let options = Options { ignores_backup: *ignore_backup, ..Options::default() };
            let task = Task::Rescue(Options { mode: Mode::Force, applies: true, ..options });
            perform_on_server(data_dir.as_deref(), task, &mut settings)
        }
        UtilCommand::MoveAside { data_dir, new_cluster } => {
            let task = Task::MoveAside { may_create: *new_cluster };
            perform_on_server(data_dir.as_deref(), task, &mut settings)
        }
        UtilCommand::ResetRootPassword { data_dir } => {
            perform(&settings.data_dir(data_dir.as_deref())?, &Task::ResetRootPassword, &settings)
        }
        UtilCommand::Import(command) => {
            let mut command = command.clone();
            settings.complete(&mut command.restore, &MEMBER_FLAGS)?;
            import(&command)
        }
        UtilCommand::Export { data_dir, file } => export(&act_as_owner(data_dir)?, file),
        UtilCommand::Certificates { directory, subjects } => {
            certificates::create(directory, subjects)
        }
        UtilCommand::Secret { file } => secret::create(file),
        UtilCommand::Variables(command) => command.execute(),
        UtilCommand::Completion { shell } => {
            let mut command = command_line();
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut command, "quorate", &mut script);
            print_lines(String::from_utf8_lossy(&script).lines())
        }
    }
}

fn perform_on_server(data_dir: Option<&Path>, task: Task, settings: &mut ServerSettings) -> Done {
    let data_dir = settings.data_dir(data_dir)?;
    settings.add_stored(&data_dir);
    perform(&data_dir, &task, settings)
}

/// Checks every record of a data directory.
fn verify(data_dir: &Path) -> Done {
    let disk = FsDisk::open(data_dir)?;
    data_dir::check_finished(data_dir)?;
    if let Some(text) = convert::verify(&disk)? {
        return print_lines(text.lines());
    }
    quorate_log::check_format(&disk)?;
    let report = quorate_log::verify(&disk)?;
    // A log without an identity is in the report. Without both, this is not a data directory.
    if report.is_sound() {
        data_dir::check(data_dir)?;
    }
    print_lines(report.to_string().lines())?;
    Ok(report.is_sound())
}

fn status(file: &Path, write_out: WriteOut) -> Done {
    print_status(file, |database| Ok(write_out.format(&etcd_files::status(database)?)))
}

/// Prints the text that `describe` returns for a snapshot. Fails if a restore would refuse it.
pub(crate) fn print_status(
    file: &Path,
    describe: impl FnOnce(&Database) -> Result<String, ImportError>,
) -> Done {
    let database = etcd_files::open_restorable(file)?;
    let status = describe(&database).map_err(|error| named(file, &error))?;
    print_lines(status.lines())?;
    // Only after the status, which is how people find the revision of etcd's member/snap/db.
    if !etcd_files::has_hash(&database)? {
        let error = "the file has no SHA-256 checksum: it is truncated, or a copy of etcd's \
            member/snap/db. Save the snapshot again, or restore it with --skip-hash-check";
        return Err(named(file, &error).into());
    }
    Ok(true)
}

/// Creates a data directory from a snapshot file.
pub(crate) fn restore_snapshot(
    file: &Path,
    command: &Restore,
    settings: RestoreSettings,
    skip_hash_check: bool,
) -> Result<Created, Box<dyn Error>> {
    let check = if skip_hash_check { HashCheck::Skipped } else { HashCheck::Required };
    let database = etcd_files::open_unverified(file, check)?;
    restore(file, command, settings, Source { database: &database, check, etcd_dir: None }, None)
}

/// Creates a data directory from etcd's data directory or database.
fn import(command: &Import) -> Done {
    let file = &command.file;
    let wal_dir = command.wal_dir.as_deref();
    let settings = RestoreSettings {
        is_current: file.is_dir(),
        keeps_leased_keys: command.with_leased_keys,
        ..command.restore.settings(false)
    };

    if file.is_dir() {
        if layout::is_ours(file)? {
            let error = "this is already a Quorate data directory: start the server on it";
            return Err(named(file, &error).into());
        }
        let prefix = (!command.without_v2).then_some(&*command.v2_prefix);
        let (database, etcd_dir) = DataDir::open(file, wal_dir, prefix)?;
        let source =
            Source { database: &database, check: HashCheck::Skipped, etcd_dir: Some(etcd_dir) };
        return restore(file, &command.restore, settings, source, Some(command))?.print();
    }
    if wal_dir.is_some() || !command.v2_prefix.is_empty() {
        let error = "--wal-dir and --v2-prefix require an etcd data directory, not a file";
        return Err(named(file, &error).into());
    }
    // Snapshots end with a hash. A file without one is a copy of etcd's member/snap/db.
    let database = etcd_files::open_unverified(file, HashCheck::IfPresent)?;
    if !etcd_files::has_hash(&database)? && !command.without_wal {
        let error = "this is a database without its write-ahead log, so it may lack acknowledged \
            writes, and has no v2 keys. Pass etcd's data directory (the one that contains \
            member/), or add --without-wal";
        return Err(named(file, &error).into());
    }
    let source = Source { database: &database, check: HashCheck::IfPresent, etcd_dir: None };
    restore(file, &command.restore, settings, source, Some(command))?.print()
}

/// Refuses the risks that the command does not accept, and names their flags.
fn check_risks(risks: &[ImportRisk], command: &Import) -> Result<(), String> {
    let mut refusals = Vec::new();
    for risk in risks {
        let (is_accepted, advice) = match risk {
            ImportRisk::NeverCompacted => {
                (command.confirm_retention, "Either way, add --confirm-retention")
            }
            ImportRisk::V2Keys(_) | ImportRisk::Memory(_) => {
                (command.drop_history, "To accept that, add --drop-history")
            }
            ImportRisk::OtherMembers { .. } => (
                command.confirm_newest,
                "Stop all members, and run this command on each. Import the one with the highest \
                 term, and then index, with --confirm-newest",
            ),
        };
        if !is_accepted {
            refusals.push(format!("{risk}. {advice}"));
        }
    }
    if refusals.is_empty() { Ok(()) } else { Err(refusals.join(". Also, ")) }
}

/// A new data directory.
pub(crate) struct Created {
    pub(crate) cluster: NewCluster,
    /// What it has, and what the operator does next.
    pub(crate) lines: Vec<String>,
}

impl Created {
    pub(crate) fn print(&self) -> Done {
        self.cluster.notes.iter().for_each(note);
        print_lines(&self.lines)
    }
}

/// The files of etcd that a new data directory is made from.
struct Source<'a> {
    database: &'a Database,
    check: HashCheck,
    etcd_dir: Option<DataDir>,
}

/// `import_command` has the risks that the operator accepts, if this is an import.
fn restore(
    file: &Path,
    command: &Restore,
    settings: RestoreSettings,
    source: Source<'_>,
    import_command: Option<&Import>,
) -> Result<Created, Box<dyn Error>> {
    let Source { database, check, etcd_dir } = source;
    let config = command.config()?;
    let plan = bootstrap::plan_offline(&config)?;
    let directory = &config.member.data_dir;
    // The source is open already, so root's rights are no longer needed for it.
    let owner = act_as_owner(directory)?;
    let (location, past) = read_backup_location(command, settings, None, &owner)?;
    // An import continues etcd's cluster, whose terms it keeps.
    let plan = if settings.is_current { plan } else { with_new_id_if_alone(plan) };
    let restoration =
        Restoration::new(settings, plan.cluster_id, plan.first_members().collect(), past);
    let mut keys = 0;
    let mut leases = 0;
    let mut compacted = 0;
    let cluster = create_directory(&owner, |path| -> Result<_, Box<dyn Error>> {
        let written = while_verifying(file, database, check, || {
            write(&plan, path, |journal| {
                let import =
                    etcd_files::Import::read(database, etcd_dir, journal, command.without_auth);
                let import = import?;
                if let Some(command) = import_command {
                    check_risks(&import.risks(), command)?;
                }
                let imported = restoration.write_import(import)?;
                keys = imported.keys;
                leases = imported.leases;
                compacted = imported.compacted;
                Ok(imported.notes)
            })
        })?;
        let mut cluster = written.map_err(|error| explain(&*error, file, directory))?;
        interrupts::commit_directory()?;
        if let Some(location) = &location {
            cluster.announce(location)?;
        }
        Ok(cluster)
    })?;
    let compacted = match compacted {
        -1 => String::new(),
        compacted => format!(" History is compacted up to revision {compacted}."),
    };
    let mut lines = vec![
        format!("Created {} at {}.", directory.display(), cluster.summary()),
        format!(
            "It contains {} (including any deleted keys still in history) and {}.{compacted}",
            count(keys, "key"),
            count(leases, "lease"),
        ),
        describe_needs(&cluster),
    ];
    let next_step = Restore::next_step(&config.member.name, plan.first_members().count());
    lines.extend(next_step.lines().map(String::from));
    Ok(Created { cluster, lines })
}

/// As [`layout::create`], but a signal before [`interrupts::commit_directory`] leaves no files.
pub(crate) fn create_directory<T, E>(
    owner: &Owner,
    write: impl FnOnce(&Path) -> Result<T, E>,
) -> Result<T, E>
where
    E: From<std::io::Error> + From<data_dir::CreateError> + From<layout::LayoutError>,
{
    interrupts::watch()?;
    interrupts::while_writing(|| layout::create(&owner.dir, write))
}

/// Reads the new cluster's own backup location. Also returns it, if the cluster is announced there.
/// `choice` is the operator's `--timeline`.
pub(crate) fn read_backup_location(
    command: &Restore,
    settings: RestoreSettings,
    choice: Option<TimelineId>,
    owner: &Owner,
) -> Result<(Option<Repository>, Past), Box<dyn Error>> {
    let Some(url) = command.backup_to() else {
        if settings.continues_backup {
            return Err("--continue-backup requires --backup-to or ETCD_BACKUP_TO".into());
        }
        return Ok((None, Past::Unknown));
    };
    // etcd's tools know nothing of the backup.
    if !settings.protects_clients && !settings.continues_backup {
        return Ok((None, Past::Unknown));
    }
    let location = owner.open_for_writing(&command.location(url));
    Ok(match location.and_then(|location| Ok((location.timelines_for(choice)?, location))) {
        Ok((timelines, location)) => (Some(location), Past::Location(Ok(timelines))),
        Err(error) => (None, Past::Location(Err(error.to_string()))),
    })
}

/// The limits that a server needs for a new directory. This command does not know the server's.
pub(crate) fn describe_needs(cluster: &quorate_rescue::NewCluster) -> String {
    format!(
        "It uses {} MiB of the quota, and needs a memory limit of at least {} MiB.",
        cluster.quota_bytes.div_ceil(1 << 20),
        quorate_node::MemoryBudget::limit_for_keys(cluster.keys_memory_bytes) >> 20
    )
}

/// Gives a single member a new cluster ID at each restore. Each restore starts at the same term,
/// and Patroni rejects responses with a known ID and a lower term. Several members must instead
/// compute the same ID.
pub(crate) fn with_new_id_if_alone(mut plan: Plan) -> Plan {
    if plan.members.len() == 1 {
        plan.cluster_id = u64::from_le_bytes(random());
    }
    plan
}

/// Runs `work`, which reads a database, while other threads check its hash and show the progress.
fn while_verifying<T>(
    file: &Path,
    database: &Database,
    check: HashCheck,
    work: impl FnOnce() -> T,
) -> Result<T, FileError> {
    std::thread::scope(|scope| {
        let verified = scope.spawn(|| etcd_files::verify(file, database.source(), check));
        let result =
            progress::during("restoring", || progress::with_ticks(|| observe(database), work));
        verified.join().expect("hashing does not panic").map(|()| result)
    })
}

/// Shows how much of a database has been read, and ends the reading after a signal.
fn observe(database: &Database) {
    progress::report_snapshot(database);
    if interrupts::check().is_err() {
        database.abort();
    }
}

/// Formats a number with a noun that has a regular plural.
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Names the new data directory in errors of its disk, and the source in all others.
fn explain(error: &(dyn Error + 'static), file: &Path, data_dir: &Path) -> String {
    match (error.downcast_ref(), error.downcast_ref()) {
        (Some(ImportError::Log(LogError::Disk(error) | LogError::Full(error))), _)
        | (_, Some(LogError::Disk(error) | LogError::Full(error))) => named(data_dir, error),
        _ => named(file, &error),
    }
}

fn revert(data_dir: &Path) -> Done {
    layout::revert(&act_as_owner(data_dir)?.dir)?.into_iter().for_each(note);
    print(format!(
        "{} is now an etcd data directory: start etcd on it without --wal-dir",
        data_dir.display()
    ))
}

#[cfg(test)]
mod tests;
