//! `quorate init`. The guide's test runs `install.sh`, which needs systemd.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quorate_testkit::{Output, run, scratch};

use crate::quorate;

const HOSTS: &str = "--hosts=10.0.0.1,db2.example,fd00::3";
const FOLDERS: [&str; 3] = ["10.0.0.1", "db2.example", "fd00::3"];
const BACKUP: &str = "--backup-to=s3://bucket/prod";
const SECRETS: [&str; 3] = ["join-secret", "root-password", "backup.key"];

fn init(dir: &Path, args: &[&str]) -> Output {
    run(quorate().arg("init").args(args).current_dir(dir))
}

/// Reads a file below the default `--dir`.
fn read(dir: &Path, folder: &str, file: &str) -> String {
    fs::read_to_string(dir.join("cluster").join(folder).join(file)).expect("a file")
}

/// The content of all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut contents = BTreeMap::new();
    for entry in dir.read_dir().expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            contents.extend(files(&path));
        } else {
            contents.insert(path.clone(), fs::read(path).expect("a file"));
        }
    }
    contents
}

/// Asserts that the command fails with `error`, and writes nothing.
#[track_caller]
fn assert_refused(dir: &Path, args: &[&str], error: &str) {
    let before = files(dir);
    let text = init(dir, args).failure();
    assert!(text.contains(error) && !text.contains("SECRET"), "{text}");
    assert!(files(dir) == before, "{args:?} has changed the files");
}

/// The output may end up in a log (INIT-1).
#[test]
fn secrets_are_private_and_never_printed() {
    let scratch = scratch();
    let dir = scratch.path();
    let text = init(dir, &[HOSTS, BACKUP]).success();
    assert!(text.contains("Without backup.key, you cannot restore"), "{text}");
    assert!(text.contains("AWS_ACCESS_KEY_ID") && !text.contains("PRIVATE KEY"), "{text}");
    for name in SECRETS {
        assert!(!text.contains(read(dir, "operator", name).trim()), "{name}");
    }
    let mode = |path: &Path| path.metadata().unwrap().mode() & 0o777;
    for path in files(dir).keys() {
        let expected = match path.extension().and_then(|ending| ending.to_str()) {
            Some("crt") => 0o644,
            Some("sh") => 0o700,
            _ => 0o600,
        };
        assert_eq!(mode(path), expected, "{path:?}");
        assert_eq!(mode(path.parent().unwrap()), 0o700, "{path:?}");
        assert!(!path.ends_with("ca.key") || path.ends_with("operator/ca.key"), "{path:?}");
    }
}

/// With different backup keys, the backup would stop at an election (INIT-3).
#[test]
fn machines_share_their_secrets_and_clusters_do_not() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    init(dir, &[HOSTS, "--backup-to=/mnt/test", "--dir=other"]).success();
    for name in ["ca.crt", "join-secret", "root-password", "backup.key"] {
        let original = read(dir, "operator", name);
        for folder in FOLDERS {
            assert_eq!(read(dir, folder, name), original);
        }
        assert_ne!(read(dir, "../other/operator", name), original);
    }
    assert_ne!(read(dir, FOLDERS[0], "member.key"), read(dir, FOLDERS[1], "member.key"));
    // Each member keeps the root password, so it must not also unlock the backup.
    assert_ne!(read(dir, "operator", "root-password"), read(dir, "operator", "backup.key"));
}

#[test]
fn the_server_accepts_the_settings_for_names_and_both_ip_versions() {
    let scratch = scratch();
    init(scratch.path(), &[HOSTS, BACKUP]).success();
    for (folder, host) in FOLDERS.into_iter().zip(["10.0.0.1", "db2.example", "[fd00::3]"]) {
        let settings = read(scratch.path(), folder, "settings");
        let variables = settings.lines().filter_map(|line| line.split_once('='));
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let parsed = quorate::parse([], variables, |_| panic!("no file is named"));
        let Ok(quorate::Invocation::Serve(config, warnings)) = parsed else { panic!("{parsed:?}") };
        assert_eq!(warnings, Vec::<String>::new());
        assert_eq!(config.member.name, folder);
        assert_eq!(config.member.advertise_client_urls[0].host, host);
        assert!(config.member.join_urls.contains(&config.member.advertise_peer_urls[0]));
    }
}

/// The existing folders may be the only copies (INIT-1).
#[test]
fn a_later_run_adds_a_machine_and_changes_no_file() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    let shared = read(dir, "operator", "settings") + "AWS_REGION=north\n";
    fs::write(dir.join("cluster/operator/settings"), &shared).unwrap();
    let before = files(dir);
    let text = init(dir, &[HOSTS, "--backup-to=s3://bucket/prod/"]).success();
    assert!(text.contains("To renew") && files(dir) == before, "{text}");

    for (hosts, added) in [("--hosts=10.0.0.1,10.0.0.4", "10.0.0.4"), ("--hosts=db5", "db5")] {
        let text = init(dir, &[hosts]).success();
        assert!(text.contains("quoratectl member remove"), "{text}");
        // With the first run's ETCD_JOIN and size, it cannot form a cluster of its own.
        assert!(read(dir, added, "settings").starts_with(&shared));
        assert_eq!(read(dir, added, "backup.key"), read(dir, FOLDERS[0], "backup.key"));
    }
    let after = files(dir);
    assert!(before.iter().all(|(path, content)| after[path] == *content));
}

#[test]
fn a_folder_that_was_moved_away_returns_with_only_a_new_certificate() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    fs::rename(dir.join("cluster/fd00::3"), dir.join("cluster/old")).unwrap();
    let text = init(dir, &[HOSTS]).success();
    assert!(!text.contains("member remove"), "{text}");
    for path in files(&dir.join("cluster/old")).keys() {
        let name = path.file_name().unwrap().to_str().unwrap();
        let is_renewed = read(dir, "old", name) != read(dir, "fd00::3", name);
        assert_eq!(is_renewed, name.starts_with("member."), "{name}");
    }
}

#[test]
fn a_new_address_reaches_all_folders_and_the_change_can_be_repeated() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    let old_key = read(dir, "fd00::3", "member.key");
    assert_refused(dir, &["--hosts=10.0.0.9=10.0.0.4"], "has no machine 10.0.0.9");
    assert_refused(dir, &["--hosts=fd00::3=10.0.0.1"], "already");
    init(dir, &["--hosts=fd00::3=10.0.0.4"]).success();
    for folder in ["operator", "10.0.0.1", "db2.example", "10.0.0.4"] {
        let settings = read(dir, folder, "settings");
        let join = "ETCD_JOIN=10.0.0.1:2380,db2.example:2380,10.0.0.4:2380\n";
        assert!(settings.contains(join) && !settings.contains("fd00"), "{settings}");
        assert_eq!(read(dir, folder, "backup.key"), read(dir, "operator/old-1", "backup.key"));
    }
    assert!(read(dir, "operator", "env").contains(",https://10.0.0.4:2379'"));
    let before = files(dir);
    assert!(before.values().any(|content| *content == old_key.as_bytes()));
    init(dir, &["--hosts=fd00::3=10.0.0.4"]).success();
    assert!(files(dir) == before);
}

/// INIT-4
#[test]
fn a_new_backup_location_gets_a_new_key_and_the_old_key_is_kept() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    let old_key = read(dir, "operator", "backup.key");
    init(dir, &["--hosts=10.0.0.1", "--backup-to=s3://bucket/new"]).success();
    let new_key = read(dir, "operator", "backup.key");
    assert_ne!(new_key, old_key);
    assert_eq!(read(dir, "operator/old-1", "backup.key"), old_key);
    for folder in FOLDERS {
        assert_eq!(read(dir, folder, "backup.key"), new_key);
        assert!(read(dir, folder, "settings").contains("ETCD_BACKUP_TO=s3://bucket/new\n"));
    }
    assert_refused(dir, &[HOSTS, BACKUP], "earlier backup");
}

/// A new secret would not match those of the running members (INIT-3).
#[test]
fn a_missing_secret_is_never_generated_again() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    fs::remove_file(dir.join("cluster/operator/backup.key")).unwrap();
    assert_refused(dir, &["--hosts=10.0.0.4", BACKUP], "backup.key");
    fs::rename(dir.join("cluster/operator"), dir.join("safe")).unwrap();
    assert_refused(dir, &["--hosts=10.0.0.4", BACKUP], "cluster/operator is missing");
}

#[test]
fn wrong_arguments_are_refused_before_anything_is_written() {
    let scratch = scratch();
    let dir = scratch.path();
    let many: Vec<_> = (1..=16).map(|number| format!("10.0.0.{number}")).collect();
    let many = format!("--hosts={}", many.join(","));
    for (hosts, backup, error) in [
        ("--hosts=a,b,A", BACKUP, "lists a twice"),
        ("--hosts=a,../b", BACKUP, "must be an IP address or a DNS name"),
        ("--hosts=10.0.0.1,127.0.0.1", BACKUP, "loopback"),
        ("--hosts=db.example", BACKUP, "use the IP address"),
        (&many, BACKUP, "at most 15"),
        (HOSTS, "--dir=cluster", "needs --backup-to"),
        (HOSTS, "--backup-to=backup", "absolute path"),
        (HOSTS, "--backup-to=/mnt/$(id)", "may contain only"),
        (HOSTS, "--backup-to=s3://key:SECRET@bucket/prod", "without credentials"),
    ] {
        assert_refused(dir, &[hosts, backup], error);
    }
    init(dir, &[HOSTS, BACKUP]).success();
    assert_refused(
        dir,
        &["--hosts=10.0.0.4", "--backup-to=/mnt/b"],
        "backs up to s3://bucket/prod",
    );
    assert_refused(dir, &["--hosts=127.0.0.4"], "loopback");
}

#[test]
fn an_existing_authority_signs_the_certificates() {
    let scratch = scratch();
    let dir = scratch.path();
    run(quorate().args(["util", "certificates", "cluster", "ann"]).current_dir(dir)).success();
    init(dir, &[HOSTS, BACKUP]).success();
    assert_eq!(read(dir, FOLDERS[0], "ca.crt"), read(dir, ".", "ca.crt"));
}

/// Other systems have only one loopback address by default.
#[cfg(target_os = "linux")]
pub(crate) mod loopback {
    use std::ffi::OsString;
    use std::fs;
    use std::path::Path;
    use std::process::Command;

    use quorate_testkit::{Output, Port, Process, program_path, run, scratch, wait_until};

    use super::{init, read};

    /// A value for `PATH` that has our programs.
    pub(crate) fn search_path() -> OsString {
        let programs = ["quorate", "quoratectl"].map(|name| program_path(name).with_file_name(""));
        let inherited = std::env::var_os("PATH").expect("a PATH");
        let path = programs.into_iter().chain(std::env::split_paths(&inherited));
        std::env::join_paths(path).expect("no colon in a directory")
    }

    /// A shell in `dir` that finds our programs.
    pub(crate) fn shell(dir: &Path, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(dir);
        shell.env("PATH", search_path());
        shell
    }

    fn as_operator(dir: &Path, script: &str) -> Output {
        run(&mut shell(dir, &format!(". cluster/operator/env; {script}")))
    }

    /// Replaces etcd's ports, which another program on this machine may use.
    pub(crate) fn use_ports(dir: &Path, client: &Port, peer: &Port) {
        // A script can't be executed while another test's child has inherited it for writing.
        for path in super::files(dir).keys().filter(|path| !path.ends_with("run.sh")) {
            let text = fs::read_to_string(path).expect("a text file");
            // Through a placeholder, because the first new port may begin with 2380.
            let text =
                text.replace(":2380", ":PEER").replace(":2379", &format!(":{}", client.number));
            fs::write(path, text.replace(":PEER", &format!(":{}", peer.number))).expect("a file");
        }
    }

    fn start(dir: &Path, host: &str) -> Process {
        Process::spawn(&mut shell(dir, &format!("exec cluster/{host}/run.sh --bcrypt-cost=4")))
    }

    #[test]
    fn the_scripts_accept_files_that_were_saved_on_windows() {
        let scratch = scratch();
        let dir = scratch.path();
        init(dir, &["--hosts=127.0.0.1", "--backup-to=backup"]).success();
        let client = Port::reserve();
        let peer = Port::reserve();
        use_ports(dir, &client, &peer);
        for folder in ["operator", "127.0.0.1"] {
            let password = read(dir, folder, "root-password").replace('\n', "\r\n");
            fs::write(dir.join("cluster").join(folder).join("root-password"), password).unwrap();
        }
        let settings = read(dir, "127.0.0.1", "settings").replace('\n', " \r\n");
        let settings = format!("\u{feff}{settings}OTHER=a$b`false`");
        fs::write(dir.join("cluster/127.0.0.1/settings"), settings).unwrap();
        let _server = start(dir, "127.0.0.1");
        wait_until("a write", || as_operator(dir, "quoratectl put greeting hello").code == Some(0));
    }

    #[test]
    fn the_scripts_read_and_copy_variables_as_systemd_reads_them() {
        let scratch = scratch();
        let dir = scratch.path();
        fs::write(dir.join("source"), "\u{feff}# New\r\nA=\"a b\"\r\nB=$HOME").unwrap();
        fs::write(dir.join("target"), "A=one\\\ntwo\nC=c").unwrap();
        let variables = |words| run(&mut shell(dir, &format!("quorate util variables {words}")));
        assert_eq!(variables("print source").success(), "A='a b'\nB='$HOME'\n");
        variables("copy source target A").success();
        assert_eq!(variables("print target").success(), "A='a b'\nC=c\n");
        variables("copy source target").success();
        assert_eq!(variables("print target").success(), "A='a b'\nB='$HOME'\nC=c\n");
        assert!(fs::read_to_string(dir.join("target")).unwrap().contains("\n# New"));
    }

    #[test]
    fn a_cluster_keeps_its_data_when_all_its_addresses_change() {
        let scratch = scratch();
        let dir = scratch.path();
        let old_hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
        let new_hosts = ["127.0.5.1", "127.0.5.2", "127.0.5.3"];
        init(dir, &["--hosts", &old_hosts.join(","), "--backup-to=backup"]).success();
        let client = Port::reserve();
        let peer = Port::reserve();
        use_ports(dir, &client, &peer);
        let mut servers = old_hosts.map(|host| start(dir, host));
        wait_until("a write", || as_operator(dir, "quoratectl put greeting hello").code == Some(0));
        for server in &mut servers {
            server.kill();
        }

        let mut entries = Vec::new();
        for (old, new) in old_hosts.into_iter().zip(new_hosts) {
            entries.push(format!("{old}={new}"));
            let data = dir.join(format!("cluster/{old}.data"));
            fs::rename(data, dir.join(format!("cluster/{new}.data"))).unwrap();
        }
        init(dir, &["--hosts", &entries.join(",")]).success();
        for host in new_hosts {
            let settings = read(dir, host, "settings")
                .replace(":2379\n", &format!(":{}\n", client.number))
                .replace(":2380\n", &format!(":{}\n", peer.number));
            fs::write(dir.join("cluster").join(host).join("settings"), settings).unwrap();
        }
        let _servers = new_hosts.map(|host| start(dir, host));
        let check = "quoratectl get greeting | grep hello; quoratectl put greeting hello; \
                     quoratectl member list > members; ! grep 127.0.0 members";
        wait_until("the new addresses", || as_operator(dir, check).code == Some(0));
    }

    #[test]
    fn a_cluster_starts_once_with_tls_a_root_user_and_an_encrypted_backup() {
        let scratch = scratch();
        let dir = &scratch.path().join("it's a folder");
        fs::create_dir(dir).unwrap();
        let backup = scratch.path().join("backup").display().to_string();
        let hosts = ["127.0.0.1", "127.0.0.2", "127.0.0.3"];
        init(dir, &["--hosts", &hosts.join(","), "--backup-to", &backup]).success();
        init(dir, &["--hosts=127.0.0.4"]).success();
        let client = Port::reserve();
        let peer = Port::reserve();
        use_ports(dir, &client, &peer);
        let mut servers = hosts.map(|host| start(dir, host));
        let succeeds = |script: &str| as_operator(dir, script).code == Some(0);

        wait_until("a write", || succeeds("quoratectl put greeting hello"));
        let anonymous = as_operator(dir, "quoratectl --user= get greeting").failure();
        assert!(anonymous.contains("user name is empty"), "{anonymous}");
        let settings = read(dir, "operator", "env");
        assert!(settings.contains("ETCDCTL_ENDPOINTS='https://127.0.0.1:"), "{settings}");

        let history = format!("quoratectl history greeting --from-backup {backup}");
        let with_key = format!("{history} --backup-key-file cluster/operator/backup.key");
        wait_until("the backup", || succeeds(&format!("{with_key} | grep hello")));
        let without_key = as_operator(dir, &history).failure();
        assert!(without_key.contains("encrypted"), "{without_key}");

        // The added machine takes the place of a member, and serves the same clients.
        servers[2].kill();
        let _added = start(dir, "127.0.0.4");
        let remove = "quoratectl member remove 127.0.0.3 2> notes";
        wait_until("the removal", || succeeds(remove));
        let notes = fs::read_to_string(dir.join("notes")).unwrap();
        assert!(notes.contains("rotate the secret") && notes.lines().count() == 1, "{notes}");
        let get =
            format!("quoratectl --endpoints=https://127.0.0.4:{} get greeting", client.number);
        wait_until("the added member", || succeeds(&format!("{get} | grep hello")));
    }
}

/// A running cluster needs these very bytes (INIT-3, SECRET-3).
#[test]
fn a_new_machine_gets_replaced_secrets_as_they_are() {
    let scratch = scratch();
    let dir = scratch.path();
    init(dir, &[HOSTS, BACKUP]).success();
    let contents = [("root-password", &b"\xef\xbb\xbfword\r\n"[..]), ("backup.key", &[0xfe; 32])];
    for (name, content) in contents {
        fs::write(dir.join("cluster/operator").join(name), content).unwrap();
    }
    let text = init(dir, &["--hosts=10.0.0.4"]).success();
    assert!(text.contains("root-password has a byte order mark"), "{text}");
    for (name, content) in contents {
        assert_eq!(fs::read(dir.join("cluster/10.0.0.4").join(name)).unwrap(), content);
    }
    init(dir, &[HOSTS, "--backup-to=s3://bucket/next"]).success();
    assert_eq!(fs::read(dir.join("cluster/operator/old-1/backup.key")).unwrap(), [0xfe; 32]);
}
