//! Imports and exports on real directories.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use clap::{CommandFactory as _, Parser as _};
use quorate_daemon::config::Config;
use quorate_daemon::serve;
use quorate_log::{Config as JournalConfig, DiskError, DiskErrorKind};
use quorate_member::{Opened, StateMachine};

use super::*;
use crate::{RestoreBackup, Util};

const SNAPSHOT: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../operations/etcd-files/testdata/etcd-3.4.23.snapshot"
);

/// The sample has a key with a lease.
const OMIT: &str = "--without-leased-keys";

/// Imports the sample snapshot into `data_dir`.
fn import_sample(data_dir: &Path, flags: &[&str]) -> Result<(), String> {
    let data_dir = format!("--data-dir={}", data_dir.display());
    let args = ["util", "import", SNAPSHOT, "--with-leased-keys", &data_dir];
    let args = args.iter().chain(flags).map(OsString::from);
    let command = Util::try_parse_from(args).unwrap().command;
    execute(&command, Util::command).map(drop).map_err(|error| error.to_string())
}

/// The cluster id and the state of a data directory.
fn open(data_dir: &Path) -> (u64, StateMachine) {
    let disk = FsDisk::open(data_dir).unwrap();
    let identity = quorate_log::Identity::load(&disk).unwrap().unwrap();
    let config = JournalConfig::default();
    let values = quorate_member::DiskValues(disk.clone());
    let opened = Opened::read(disk, identity.directory, config, 0, &values, &mut |_| {});
    (identity.cluster, opened.unwrap().state_machine)
}

#[tokio::test]
async fn no_member_starts_in_an_unfinished_import() {
    let parent = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.member.data_dir = parent.path().join("data");
    // The state that a killed import leaves.
    std::fs::create_dir_all(config.member.data_dir.join("importing/rest")).unwrap();
    let started = serve::start(&config).await;
    let error = started.map(drop).unwrap_err().to_string();
    assert!(error.contains("did not finish: run it again"), "{error}");
    import_sample(&config.member.data_dir, &[]).unwrap();
    let running = serve::start(&config).await.unwrap();
    assert_eq!(running.node.reader().revision().get(), 6);
    running.stop().await;
}

#[test]
fn a_directory_with_a_member_is_accepted_after_the_advised_command() {
    let directory = tempfile::tempdir().unwrap();
    let data_dir = directory.path();
    import_sample(data_dir, &[]).unwrap();
    std::fs::write(data_dir.join(data_dir::SETTINGS_FILE), "").unwrap();
    let error = import_sample(data_dir, &[]).unwrap_err();
    let advice = error.split('`').nth(1).unwrap().split(' ').skip(1);
    execute(&Util::try_parse_from(advice).unwrap().command, Util::command).unwrap();
    import_sample(data_dir, &[]).unwrap();
    let moved = data_dir::aside::moved(data_dir);
    assert!(data_dir.join(&moved[0]).join("identity").exists());
    assert!(data_dir.join(data_dir::SETTINGS_FILE).exists());
}

#[test]
fn an_export_changes_nothing_in_the_data_directory() {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("data");
    import_sample(&data_dir, &[]).unwrap();
    std::fs::remove_file(data_dir.join("lock")).unwrap();
    let files = || -> Vec<PathBuf> {
        let files = data_dir.read_dir().unwrap();
        files.map(|file| file.unwrap().path()).collect()
    };
    let before = files();
    for file in &before {
        let file = std::fs::File::options().write(true).open(file).unwrap();
        file.set_modified(UNIX_EPOCH).unwrap();
    }
    export(&act_as_owner(&data_dir).unwrap(), &parent.path().join("exported")).unwrap();
    assert_eq!(files(), before);
    for file in before {
        let modified = file.metadata().unwrap().modified().unwrap();
        assert_eq!(modified, UNIX_EPOCH, "{}", file.display());
    }
}

#[test]
fn a_directory_is_made_for_each_member_of_a_new_cluster() {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("with/parents");
    let error = import_sample(&data_dir, &["--initial-cluster=b=http://b:2380"]).unwrap_err();
    assert!(error.contains("couldn't find local name"), "{error}");
    assert!(!data_dir.exists(), "nothing is left");
    let two = "--initial-cluster=default=http://localhost:2380,b=http://b:2380";
    import_sample(&data_dir, &[two]).unwrap();
    let (_, state_machine) = open(&data_dir);
    let members = state_machine.membership().members().values();
    let mut urls: Vec<_> = members.map(|member| member.peer_urls.join(",")).collect();
    urls.sort();
    assert_eq!(urls, ["http://b:2380", "http://localhost:2380"]);
}

#[test]
fn a_failed_import_names_the_directory_that_caused_the_error() {
    let full = DiskError {
        kind: DiskErrorKind::Full,
        operation: "allocate",
        file: "1.spare".to_owned(),
        reason: "No space left on device".to_owned(),
    };
    let too_large = LogError::TooLarge { bytes: 2, limit: 1 };
    for (error, expected) in [
        (LogError::Full(full.clone()), "new: cannot allocate 1.spare: No space left on device"),
        (LogError::Disk(full), "new: cannot allocate 1.spare: No space left on device"),
        (too_large, "old: an entry of 2 bytes exceeds the limit of 1"),
    ] {
        let text = explain(&ImportError::from(error), Path::new("old"), Path::new("new"));
        assert_eq!(text, expected);
    }
}

/// Runs a restore command with a new data directory, which must exist only if it succeeds.
fn run_restore(args: &[&str]) -> Result<(u64, StateMachine), String> {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("data");
    let flag = OsString::from(format!("--data-dir={}", data_dir.display()));
    let line = args.iter().map(OsString::from).chain([flag]);
    let done = if args[0] == "util" {
        execute(&Util::try_parse_from(line).unwrap().command, Util::command)
    } else {
        crate::restore(&RestoreBackup::try_parse_from(line).unwrap())
    };
    assert_eq!(data_dir.join("identity").exists(), done.is_ok());
    done.map(|_| open(&data_dir)).map_err(|error| error.to_string())
}

#[test]
fn both_restore_commands_accept_a_snapshot_and_check_its_hash() {
    let mut bytes = std::fs::read(SNAPSHOT).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let corrupt = file.path().to_str().unwrap();
    for command in [&["restore", "--from"][..], &["util", "snapshot", "restore"]] {
        run_restore(&[command, &[SNAPSHOT, OMIT]].concat()).unwrap();
        let error = run_restore(&[command, &[corrupt, OMIT]].concat()).unwrap_err();
        assert!(error.contains("SHA-256"), "{error}");
        run_restore(&[command, &[corrupt, OMIT, "--skip-hash-check"]].concat()).unwrap();
    }
    run_restore(&["restore", "--from", &format!("file://{SNAPSHOT}"), OMIT]).unwrap();
}

/// Restores the sample snapshot, which is at revision 6. Returns the cluster id, the revision and
/// the compacted one.
fn restore_sample(flags: &[&str]) -> Result<(u64, u64, i64), String> {
    let (id, state_machine) =
        run_restore(&[&["restore", "--from", SNAPSHOT, OMIT], flags].concat())?;
    let store = state_machine.store();
    Ok((id, store.revision().get(), store.compacted()))
}

#[test]
fn only_quorate_restore_bumps_the_revision_by_default() {
    for (flags, expected) in [
        (&["--bump-revision=1000", "--mark-compacted"][..], (1_006, 1_006)),
        (&["--bump-revision=30000000000"], (30_000_000_006, 30_000_000_006)),
        (&["--bump-revision=0"], (6, 3)),
    ] {
        let (_, revision, compacted) = restore_sample(flags).unwrap();
        assert_eq!((revision, compacted), expected, "{flags:?}");
    }
    for command in [&["util", "import"][..], &["util", "snapshot", "restore"]] {
        let (_, state_machine) = run_restore(&[command, &[SNAPSHOT, OMIT]].concat()).unwrap();
        assert_eq!(state_machine.store().revision().get(), 6);
    }
}

#[test]
fn machines_agree_on_a_restore_and_the_next_one_starts_above_it() {
    let location = tempfile::tempdir().unwrap();
    let backup_to = format!("--backup-to={}", location.path().display());
    let members = "--initial-cluster=default=http://localhost:2380,other=http://localhost:2381";
    let bump = |flags: &[&str]| {
        let refusal = restore_sample(flags).unwrap_err();
        assert!(refusal.contains("all 2 members must start at the same revision"), "{refusal}");
        refusal.rsplit(' ').next().unwrap().to_owned()
    };
    let first_bump = bump(&[&backup_to, members]);
    let restore = |flag| restore_sample(&[&backup_to, members, &first_bump, flag]).unwrap();
    let first = restore("--name=default");
    assert_eq!(restore("--name=default"), first);
    assert_eq!(restore("--continue-backup"), first);

    // FOLDER-7
    let other = [&backup_to, members, "--initial-cluster-token=other"];
    let refusal = restore_sample(&other).unwrap_err();
    assert!(refusal.contains("add --continue-backup"), "{refusal}");
    assert_eq!(location.path().read_dir().unwrap().count(), 1);
    let other = [&other[..], &["--continue-backup"]].concat();
    let next = restore_sample(&[&other[..], &[&bump(&other)]].concat()).unwrap();
    assert!(next.1 > first.1);
}

/// FENCING-1
#[test]
fn a_second_restore_of_a_snapshot_starts_above_the_first() {
    let (_, first, compacted) = restore_sample(&[]).unwrap();
    assert_eq!(compacted, first.cast_signed());
    let ended = quorate_backup_io::wall_clock();
    while quorate_backup_io::wall_clock() == ended {
        std::thread::yield_now();
    }
    assert!(restore_sample(&[]).unwrap().1 > first);
}

#[test]
fn a_snapshot_that_is_ahead_of_the_clock_needs_a_chosen_bump() {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("data");
    let file = parent.path().join("ahead.db");
    import_sample(&data_dir, &["--bump-revision=4000000000000000", "--mark-compacted"]).unwrap();
    let export = UtilCommand::Export { data_dir, file: file.clone() };
    execute(&export, Util::command).unwrap();
    let restore = ["restore", "--from", file.to_str().unwrap(), OMIT];
    let error = run_restore(&restore).unwrap_err();
    assert!(error.contains("pass --bump-revision=19999999994"), "{error}");
}

/// HOLDERS-1
#[test]
fn only_etcds_commands_restore_the_leased_keys_of_a_snapshot_unasked() {
    for command in [&["restore", "--from"][..], &["util", "import"]] {
        let error = run_restore(&[command, &[SNAPSHOT]].concat()).unwrap_err();
        assert!(error.contains("may have changed since the restored state: \"c\""), "{error}");
        let (_, kept) =
            run_restore(&[command, &[SNAPSHOT, "--with-leased-keys"]].concat()).unwrap();
        assert!(kept.store().live_version(b"c").is_some());
    }
    let (_, kept) = run_restore(&["util", "snapshot", "restore", SNAPSHOT]).unwrap();
    assert!(kept.store().live_version(b"c").is_some());
}

#[test]
fn an_import_names_the_flag_for_each_risk() {
    let risks = [
        (ImportRisk::NeverCompacted, "--confirm-retention"),
        (ImportRisk::V2Keys(7), "--drop-history"),
        (ImportRisk::OtherMembers { members: 3, term: 2, index: 9 }, "--confirm-newest"),
    ];
    for (risk, needed) in risks {
        for (_, flag) in risks {
            let parsed = Util::try_parse_from(["util", "import", "dir", flag]).unwrap().command;
            let UtilCommand::Import(command) = parsed else { panic!("{parsed:?}") };
            match check_risks(&[risk], &command) {
                Ok(()) => assert_eq!(flag, needed),
                Err(error) => assert!(flag != needed && error.ends_with(needed), "{error}"),
            }
        }
    }
}

#[test]
fn a_bump_is_refused_if_the_backup_location_shows_that_it_reuses_revisions() {
    let location = tempfile::tempdir().unwrap();
    let backup_to = format!("--backup-to={}", location.path().display());
    restore_sample(&[&backup_to, "--bump-revision=100", "--continue-backup"]).unwrap();
    let token = "--initial-cluster-token=other";
    let restore = |bump| restore_sample(&[&backup_to, token, "--continue-backup", bump]);
    let error = restore("--bump-revision=100").unwrap_err();
    assert!(error.contains("would reuse revisions") && error.contains("at least 101"), "{error}");
    assert_eq!(restore("--bump-revision=101").unwrap().1, 107);
}

#[test]
fn a_single_member_gets_a_new_cluster_id_at_each_restore() {
    for command in [&["restore", "--from"][..], &["util", "snapshot", "restore"]] {
        let cluster_id = || run_restore(&[command, &[SNAPSHOT, OMIT]].concat()).unwrap().0;
        assert_ne!(cluster_id(), cluster_id(), "{command:?}");
    }
}

#[test]
fn a_restore_that_cannot_read_its_backup_location_needs_a_chosen_bump() {
    let error = restore_sample(&["--backup-to=/not/mounted"]).unwrap_err();
    assert!(error.contains("/not/mounted") && error.contains("mount it"), "{error}");
    restore_sample(&["--backup-to=/not/mounted", "--bump-revision=1"]).unwrap();
}

#[test]
fn leases_of_a_snapshot_can_be_left_out_with_their_keys() {
    for bump in ["--bump-revision=0", "--bump-revision=1"] {
        let args = ["restore", "--from", SNAPSHOT, bump, "--without-leased-keys"];
        let (_, state_machine) = run_restore(&args).unwrap();
        let has = |key| state_machine.store().live_version(key).is_some();
        assert_eq!([has(b"a"), has(b"c")], [true, false]);
        assert!(state_machine.store().leases().is_empty());
    }
}

#[test]
fn restore_rejects_a_missing_source_and_flags_that_do_not_apply() {
    for (source, flag, expected) in [
        (SNAPSHOT, "--at=3", "--at requires a continuous backup"),
        (SNAPSHOT, "--timeline=1", "--timeline requires"),
        (SNAPSHOT, "--list", "--list requires"),
        ("/", "--skip-hash-check", "requires a snapshot file"),
        ("s3://a/b", "--skip-hash-check", "requires a snapshot file"),
        ("typo.db", "--skip-hash-check", "typo.db: No such file"),
        ("typo", "--list", "--from must be a snapshot file, a backup"),
    ] {
        let error = run_restore(&["restore", "--from", source, flag]).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn only_a_count_of_one_is_singular() {
    let texts = [0, 1, 2].map(|number| count(number, "key"));
    assert_eq!(texts, ["0 keys", "1 key", "2 keys"]);
}
