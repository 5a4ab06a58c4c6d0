//! `quorate restore`: plans the restore of a whole cluster as a rescue, or creates one data
//! directory from a continuous backup or a snapshot file.

use std::cell::RefCell;
use std::error::Error;
use std::path::Path;

use quorate_backup::{RecoveryTarget, Repository, Restored, Timelines, check_past};
use quorate_backup_io::{ScratchDisk, await_target, wall_clock};
use quorate_client::cli::progress::Progress;
use quorate_daemon::bootstrap;
use quorate_daemon::config::parse_recovery_target;
use quorate_daemon::rescue::{is_running, normalize_location};
use quorate_daemon::restore::{RestoreError, write};
use quorate_rescue::{Locks, Options, Past, Restoration, explain};
use quorate_store::TimelineId;
use serde_json::json;

use crate::arguments::{Restore, RestoreBackup};
use crate::commands::{
    Created, create_directory, describe_needs, read_backup_location, restore_snapshot,
    with_new_id_if_alone,
};
use crate::earlier_backup;
use crate::interaction::{JsonStatus, document};
use crate::interrupts;
use crate::list::Listing;
use crate::output::{Done, note, print, print_lines};
use crate::owner::act_as_owner;
use crate::rescue::{absolute, replace_cluster};
use crate::settings::{MEMBER_FLAGS, ServerSettings};

/// Executes `quorate restore`.
///
/// # Errors
/// The text for the operator. No data directory is left then.
pub fn restore(command: &RestoreBackup) -> Done {
    let done = with_settings(command);
    if command.list && !command.interaction.is_json() {
        return done;
    }
    command.interaction.finish(done)
}

/// Completes the flags with the server's settings, and runs the command.
fn with_settings(command: &RestoreBackup) -> Done {
    interrupts::watch()?;
    let mut command = command.clone();
    let mut settings = ServerSettings::from_environment();
    settings.complete(&mut command.member, &MEMBER_FLAGS)?;
    if is_trial(&command) {
        command.member.join = Some(String::new());
    }
    let given = command.member.clone();
    if let Some(data_dir) = &given.data_dir {
        settings.add_stored(data_dir.as_ref());
        settings.complete(&mut command.member, &MEMBER_FLAGS)?;
    }
    let server_key = settings.get("backup-key-file")?;
    earlier_backup::advise(&command, server_key.as_deref(), || run(&command, &given, &settings))
}

/// `given` has the flags without the settings that are stored on this machine.
fn run(command: &RestoreBackup, given: &Restore, settings: &ServerSettings) -> Done {
    let file = command.from.as_deref().map(snapshot_file).transpose()?.flatten();
    check_flags(command, file)?;
    if let Some(data_dir) = given.data_dir.as_deref().map(Path::new)
        && needs_plan(command, data_dir)
    {
        return restore_cluster(command, data_dir, given.backup_to.as_deref(), settings);
    }
    if command.member != *given || settings.get("config-file")?.is_some() {
        note(format!("{} (flags take precedence)", settings.describe()));
    }
    if let Some(file) = file {
        let created =
            restore_snapshot(file, &command.member, command.settings(), command.skip_hash_check)?;
        return print_created(command, &created);
    }
    let url = command.from.as_deref().or(command.member.backup_to());
    let url = url.ok_or("pass a snapshot file or a backup location with --from")?;
    if !command.list {
        return print_created(command, &restore_backup(command, url)?);
    }
    let listing = Listing::read(command.member.location(url).open()?)?;
    if command.interaction.is_json() { print(listing.json()) } else { print_lines(listing.lines()) }
}

fn print_created(command: &RestoreBackup, created: &Created) -> Done {
    if !command.interaction.is_json() {
        return created.print();
    }
    let messages = [&created.cluster.notes[..], &created.lines].concat();
    print(document(JsonStatus::Done, &messages, &json!({"cluster": created.cluster.json()})))
}

/// Returns the snapshot file in `--from`, or `None` for a continuous backup.
fn snapshot_file(from: &str) -> Result<Option<&Path>, Box<dyn Error>> {
    let path = from.trim_prefix("file://");
    if path.contains("://") {
        return Ok(None);
    }
    // A mistyped path could have been meant as either kind of source, so the error lists both.
    let metadata = Path::new(path).metadata().map_err(|error| {
        format!(
            "{path}: {error}. --from must be a snapshot file, a backup directory, or a URL such as \
             s3://BUCKET/PATH"
        )
    })?;
    Ok((!metadata.is_dir()).then_some(Path::new(path)))
}

/// Refuses the flags that do not apply to the source, which is the snapshot `file` or a backup.
fn check_flags(command: &RestoreBackup, file: Option<&Path>) -> Result<(), String> {
    if file.is_none() && command.skip_hash_check {
        return Err("--skip-hash-check requires a snapshot file in --from".to_owned());
    }
    if command.keep_auth && is_trial(command) {
        return Err(
            "a trial replaces no cluster whose users it could keep: omit --keep-auth".into()
        );
    }
    if command.member.data_dir.is_none() && command.has_plan_flag() {
        return Err("the plan of a restore needs the server's --data-dir".to_owned());
    }
    if let Some((file, flag)) = file.zip(command.backup_only_flag()) {
        return Err(format!(
            "{flag} requires a continuous backup, but {} is a file. A snapshot is always restored \
             at its last revision, which `quorate util snapshot status` shows",
            file.display()
        ));
    }
    Ok(())
}

/// Whether the operator has passed `--backup-to=''` and a new directory. That makes a separate
/// cluster, even with the `--join` of a server's settings.
fn is_trial(command: &RestoreBackup) -> bool {
    if command.member.backup_to.as_deref() != Some("") {
        return false;
    }
    let entries = command.member.data_dir.as_ref().and_then(|path| Path::new(path).read_dir().ok());
    // The directory may be a mount point.
    entries.into_iter().flatten().flatten().all(|entry| entry.file_name() == "lost+found")
}

/// Whether the command replaces a whole cluster. The members of a static one are restored one by
/// one instead, because no server would join by itself.
fn needs_plan(command: &RestoreBackup, data_dir: &Path) -> bool {
    if command.list {
        return false;
    }
    if command.member.has_join() || command.has_plan_flag() {
        return true;
    }
    let has_peers = command.member.initial_cluster.as_ref().is_some_and(|all| all.contains(','));
    !has_peers && is_running(data_dir)
}

/// `backup_to` is the operator's flag or variable, which the server compares with its own setting.
fn restore_cluster(
    command: &RestoreBackup,
    data_dir: &Path,
    backup_to: Option<&str>,
    settings: &ServerSettings,
) -> Done {
    let member = &command.member;
    if command.skip_hash_check || member.bump_revision == Some(0) {
        return Err("--skip-hash-check and --bump-revision=0 only apply to a new directory. \
                    Restore into one, run `quorate util export` on it, and restore that snapshot"
            .into());
    }
    if data_dir.try_exists().is_ok_and(|exists| !exists) {
        return Err(format!(
            "{} does not exist: check --data-dir. For a trial, add --backup-to='', or run this \
             command without the server's ETCD_* variables. Otherwise it replaces the cluster. On \
             a new machine, start the server, which creates it, and repeat this command",
            data_dir.display()
        )
        .into());
    }
    let at = parse_recovery_target(&command.at, false)?;
    if let RecoveryTarget::Time(time) = at {
        check_past(time, wall_clock())?;
    }
    // The server reads its own location with its own key and credentials.
    let from = command.from.as_deref().filter(|from| Some(*from) != member.backup_to());
    let key_file = from.and(member.backup_key_file.as_ref());
    let options = Options {
        restore: Some(at),
        timeline: command.timeline.map(|id| id.to_string()),
        from: from.map(absolute).into_iter().collect(),
        key_file: key_file.map(|file| absolute(&file.path().to_string_lossy())),
        backup_to: backup_to.map(normalize_location),
        auth: command.auth(),
        keeps_leased_keys: command.with_leased_keys,
        omits_leased_keys: member.without_leased_keys,
        bump_revision: member.bump_revision,
        is_verbose: command.interaction.verbose,
        ..command.confirmation.options()
    };
    replace_cluster(data_dir, options, settings, &command.interaction)
}

fn restore_backup(command: &RestoreBackup, url: &str) -> Result<Created, Box<dyn Error>> {
    let config = command.member.config()?;
    let owner = act_as_owner(&config.member.data_dir)?;
    let plan = bootstrap::plan_offline(&config)?;
    let at = parse_recovery_target(&command.at, plan.first_members().count() > 1)?;
    let source = owner.open(&command.member.location(url))?;
    let source = source.observed(|_| {
        interrupts::check().map_err(|error| quorate_backup::BackupError::Store(error.to_string()))
    });
    let timelines = source.timelines_for(command.timeline)?;
    let (timeline, mut catalog) = source.select(&timelines, command.timeline, at)?;
    if let count @ 2.. = timelines.iter().count() {
        note(format!("restoring timeline {timeline}; use --list to see all {count}"));
    }
    await_target(&source.timeline(timeline), &mut catalog, at)?;
    let plan = with_new_id_if_alone(plan);
    let mut settings = command.settings();
    let (location, past) =
        read_backup_location(&command.member, settings, command.timeline, &owner)?;
    settings.source_revision = source_revision(&timelines, &past);
    let mut restoration =
        Restoration::new(settings, plan.cluster_id, plan.first_members().collect(), past);
    let restore = |journal: &mut _| {
        let progress = RefCell::new(Progress::new(""));
        let repository = source.timeline(timeline).observed(move |download| {
            progress.borrow_mut().transfer(download.action(), download.bytes, download.total_bytes);
            Ok(())
        });
        let restored = quorate_backup::restore(&repository, &catalog, at, journal);
        drop(repository);
        let restored =
            restored.map_err(|error| explain(&error, &source.timeline(timeline), &catalog))?;
        if matches!(at, RecoveryTarget::Time(_)) {
            note(format!("{at} is revision {} in the backup", restored.head.revision));
        }
        restoration
            .compare_locks(&restored, || latest_locks(&source, &timelines, timeline, &restored));
        restoration.write_backup(restored, journal)
    };
    let created = create_directory(&owner, |path| -> Result<_, RestoreError> {
        let mut cluster = write(&plan, path, restore)?;
        interrupts::commit_directory()?;
        // Inside the closure: if this fails, no data directory is left.
        if let Some(location) = &location {
            cluster.announce(location)?;
        }
        Ok(cluster)
    });
    let cluster = created.map_err(|error| error as Box<dyn Error>)?;
    let mut lines = vec![
        format!("Created {} at {}.", config.member.data_dir.display(), cluster.summary()),
        describe_needs(&cluster),
    ];
    let next_step = Restore::next_step(&config.member.name, plan.first_members().count());
    lines.extend(next_step.lines().map(String::from));
    if location.is_none() {
        lines.push("Use an empty location for --backup-to.".to_owned());
    }
    Ok(Created { cluster, lines })
}

/// The locks at the end of the source's latest timeline, if that can be restored. `restored` is a
/// point of `timeline`.
fn latest_locks(
    source: &Repository,
    timelines: &Timelines,
    timeline: TimelineId,
    restored: &Restored,
) -> Option<Locks> {
    let at = RecoveryTarget::Latest;
    // Unlike `Latest`, this skips a timeline that another machine of this restore has announced.
    let (latest, catalog) =
        source.select(timelines, None, RecoveryTarget::Revision(u64::MAX)).ok()?;
    if latest == timeline && restored.end.is_some() {
        return Some(Locks::of(restored.state_machine.store()));
    }
    let mut scratch = ScratchDisk::journal().ok()?;
    let end = quorate_backup::restore(&source.timeline(latest), &catalog, at, &mut scratch).ok()?;
    Some(Locks::of(end.state_machine.store()))
}

/// The revision that the new cluster must exceed because of its source, or 0 if its own location
/// shows the same. That location may be the source, and have the timeline that another machine of
/// this restore has announced. All machines must start at that timeline's revision (FOLDER-5).
fn source_revision(source: &Timelines, past: &Past) -> u64 {
    let revision = source.highest_revision();
    if let Past::Location(Ok(location)) = past
        && location.highest_revision() == revision
    {
        return 0;
    }
    revision
}
