//! The commands that write files, as the kernel sees them.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, lchown, symlink};
use std::path::Path;
use std::process::Command;

use quorate_programs::needs::{STRACE, needs};
use quorate_programs::workspace::{root, walk};
use quorate_testkit::{Output, cluster, program, program_path, run, wait_until};

fn snapshot() -> String {
    root().join("operations/etcd-files/testdata/etcd-3.4.23.snapshot").display().to_string()
}

/// Runs a command in `dir`, and checks that it syncs each of these paths after its last rename.
fn assert_syncs(dir: &Path, args: &[&str], paths: &[&str]) {
    let mut strace = Command::new("strace");
    strace.args(["-fy", "--trace=fsync,/^rename"]).arg(program_path("quorate"));
    let calls = run(strace.args(args).current_dir(dir)).success();
    let after_rename = calls.rsplit("rename").next().expect("a part");
    for path in paths {
        let descriptor = format!("<{}{path}>", dir.canonicalize().expect("a path").display());
        assert!(after_rename.contains(&descriptor), "{args:?} does not sync {path:?}:\n{calls}");
    }
}

#[test]
fn a_command_that_succeeds_has_synced_its_files_and_their_new_parents() {
    needs([STRACE]);
    let parent = tempfile::tempdir().unwrap();
    let dir = parent.path();
    let restore = ["restore", "--with-leased-keys", "--from", &snapshot(), "--data-dir=a/b/data"];
    assert_syncs(dir, &restore, &["", "/a", "/a/b", "/a/b/data", "/a/b/data/member"]);
    assert_syncs(dir, &["util", "export", "a/b/data", "a/export"], &["/a"]);
    assert_syncs(dir, &["util", "secret", "a/secret"], &["/a"]);
    let key = "/c/m1/etc/quorate/member.key";
    let paths = ["", "/c", "/c/ca.key", "/c/m1", "/c/m1/etc", "/c/m1/etc/default", key];
    assert_syncs(dir, &["util", "certificates", "c", "m1=10.0.0.1"], &paths);
}

const SERVICE: u32 = 1_234;

#[test]
fn root_acts_as_the_owner_of_a_data_directory() {
    // The service may not enter the second parent, as with the volume of a container.
    for mode in [0o755, 0o700] {
        let parent = tempfile::tempdir().unwrap();
        let path = |name: &str| parent.path().join(name);
        let quorate = |line: &str| -> Output {
            run(program("quorate").args(line.split(' ')).current_dir(parent.path()))
        };
        fs::copy(snapshot(), path("source")).unwrap();
        for (name, mode) in [("", mode), ("source", 0o600)] {
            fs::set_permissions(path(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        for name in ["data", "planted"] {
            fs::create_dir(path(name)).unwrap();
            chown(path(name), Some(SERVICE), None).expect("this test needs root");
        }
        quorate("util import source --data-dir=data --with-leased-keys").success();
        for file in walk(&path("data")).unwrap() {
            assert_eq!(file.metadata().unwrap().uid(), SERVICE, "{}", file.display());
        }
        quorate("util export data export").success();
        assert_eq!(path("export").metadata().unwrap().uid(), 0);

        // Taking the lock would create the target of this link.
        symlink(path("victim"), path("planted/lock")).unwrap();
        lchown(path("planted/lock"), Some(SERVICE), None).unwrap();
        quorate("restore --from=source --data-dir=planted --with-leased-keys").failure();
        assert!(!path("victim").exists());
    }
}

/// The data directories do not exist yet, so they have no owner that root could act as.
#[test]
fn root_continues_a_backup_as_the_owner_of_its_directory() {
    let parent = tempfile::tempdir().unwrap();
    fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let backup = parent.path().join("backup");
    let [mut member] = cluster(&[&format!("--backup-to={}", backup.display())]);
    wait_until("a backup", || member.ctl(&["backup", "status"]).code == Some(0));
    member.stop();
    run(Command::new("chown").args(["-R", &format!("{SERVICE}:{SERVICE}")]).arg(&backup)).success();
    fs::set_permissions(&backup, fs::Permissions::from_mode(0o770)).unwrap();
    // A volume may be root's, and writable for the group of the service.
    for (name, source, user) in [("first", "backup".to_owned(), SERVICE), ("second", snapshot(), 0)]
    {
        chown(&backup, Some(user), None).unwrap();
        let count = walk(&backup).unwrap().len();
        let mut restore = program("quorate");
        restore.args([
            "restore",
            "--with-leased-keys",
            "--continue-backup",
            "--from",
            &source,
            "--data-dir",
            name,
        ]);
        run(restore.env("ETCD_BACKUP_TO", &backup).current_dir(parent.path())).success();
        let files = walk(&backup).unwrap();
        assert!(files.len() > count, "the restore has begun a timeline");
        for path in files.iter().flat_map(|file| [&**file, file.parent().unwrap()]) {
            assert_eq!(path.metadata().unwrap().uid(), SERVICE, "{}", path.display());
        }
    }
}

#[test]
fn root_keeps_its_rights_for_a_server_that_runs_as_root() {
    let parent = tempfile::tempdir().unwrap();
    let data_dir = parent.path().join("data");
    run(program("quorate")
        .args(["util", "import", "--with-leased-keys", &snapshot(), "--data-dir"])
        .arg(&data_dir))
    .success();
    chown(&data_dir, Some(SERVICE), None).expect("this test needs root");
    run(program("quorate").args(["util", "verify"]).arg(&data_dir)).success();
}
