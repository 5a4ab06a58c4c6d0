//! The rules that both implementations follow, and the differences between them.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_getfd};
use rustix::process::{Resource, getrlimit};

/// Set in a copy of the test program that waits for SIGTERM.
const ORPHAN: &str = "QUORATE_TEST_ORPHAN";

macro_rules! test_implementation {
    ($name:ident) => {
        mod $name {
            use super::*;
            use crate::$name as os;

            #[test]
            fn allocating_extends_a_file_and_keeps_its_content() {
                let mut file = tempfile::NamedTempFile::new().unwrap();
                file.write_all(b"abc").unwrap();
                os::allocate(file.as_file(), 200_000).unwrap();
                os::allocate(file.as_file(), 2).unwrap();
                os::start_writeback(file.as_file());
                os::evict(file.as_file());
                os::commit_removals(file.as_file());
                let mut expected = b"abc".to_vec();
                expected.resize(200_000, 0);
                assert!(fs::read(file.path()).unwrap() == expected);
                assert!(file.as_file().metadata().unwrap().blocks() * 512 >= 200_000);
            }

            #[test]
            fn a_short_path_leads_to_its_directory() {
                let dir = tempfile::Builder::new().prefix(&"long".repeat(40)).tempdir().unwrap();
                let write = |short: &Path| {
                    assert!(short.as_os_str().len() < 60);
                    fs::write(short.join("file"), "")
                };
                os::with_short_path(dir.path(), write).unwrap();
                assert!(dir.path().join("file").exists());
            }

            /// The tests with root show the other answer, on btrfs and XFS.
            #[test]
            fn only_linux_can_tell_that_a_file_is_not_copy_on_write() {
                let file = File::open("/dev/null").unwrap();
                os::disable_copy_on_write(&file);
                assert_eq!(os::is_copy_on_write(&file), stringify!($name) == "portable");
            }

            #[test]
            fn the_uptime_includes_time_in_which_the_process_sleeps() {
                let before = os::uptime();
                std::thread::sleep(Duration::from_millis(10));
                assert!(os::uptime() - before >= Duration::from_millis(10));
            }

            #[test]
            fn the_page_cache_is_bypassed_unless_that_fails() {
                let file = tempfile::tempfile().unwrap();
                let flags = || rustix::fs::fcntl_getfl(&file).unwrap();
                let before = flags();
                assert_eq!(os::bypass_cache(&file).is_ok(), flags() != before);
            }

            #[test]
            fn populating_an_unmapped_page_is_an_error() {
                assert!(os::populate_mapping(std::ptr::null(), 1).is_err());
            }

            #[test]
            fn a_file_without_a_name_is_deleted() {
                let (file, path) = tempfile::NamedTempFile::new().unwrap().into_parts();
                assert!(!os::is_deleted(&file).unwrap());
                path.close().unwrap();
                assert!(os::is_deleted(&file).unwrap());
            }

            #[test]
            fn a_moved_directory_is_found_at_its_new_path() {
                // Unlike $TMPDIR, it has only parents that everybody may read.
                let parent = tempfile::tempdir_in("/tmp").unwrap();
                let parent = parent.path().canonicalize().unwrap();
                fs::create_dir(parent.join("old")).unwrap();
                let directory = File::open(parent.join("old")).unwrap();
                fs::rename(parent.join("old"), parent.join("new")).unwrap();
                assert_eq!(os::directory_path(&directory), Some(parent.join("new")));
            }

            #[test]
            fn a_machine_lock_is_exclusive_and_inherited() {
                let id = format!("{}-{}", stringify!($name), std::process::id());
                let try_lock = || os::try_machine_lock(&format!("quorate-test/{id}")).unwrap();
                let lock = try_lock().unwrap();
                assert!(try_lock().is_none());
                assert_eq!(fcntl_getfd(&lock), Ok(FdFlags::empty()));
                drop(lock);
                // The child process of a concurrent test may have inherited the lock.
                wait_until(|| try_lock().is_some());
                let _ = fs::remove_file(format!("/tmp/quorate-test%2F{id}.lock"));
            }

            #[test]
            fn the_process_reports_its_files_cpu_time_and_memory_limit() {
                let usage = os::usage();
                assert!(usage.open_files >= Some(3) && usage.cpu_seconds >= Some(0.0));
                assert!((16 << 20..1 << 50).contains(&os::memory_limit_bytes()));
            }

            #[test]
            fn the_limit_of_open_files_is_raised() {
                let _exclusive = LIMIT.lock().unwrap();
                crate::shared::set_open_file_limit(Some(200)).unwrap();
                os::raise_open_file_limit().unwrap();
                assert!(getrlimit(Resource::Nofile).current.is_none_or(|max| max > 200));
            }

            #[test]
            fn a_socket_address_may_be_a_path() {
                let address = os::socket_address("/run/notify".as_ref()).unwrap();
                assert_eq!(address.as_pathname(), Some(Path::new("/run/notify")));
            }

            #[test]
            fn a_process_terminates_with_its_parent() {
                check_orphan(os::terminate_with_parent);
            }
        }
    };
}

/// Serializes the tests that change the limit of open files.
static LIMIT: std::sync::Mutex<()> = std::sync::Mutex::new(());

#[cfg(target_os = "linux")]
test_implementation!(linux);
test_implementation!(portable);

fn wait_until(condition: impl Fn() -> bool) {
    for _ in 0..6_000 {
        if condition() {
            return;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    panic!("timed out");
}

/// Runs the current test again below a shell, ends the shell, and expects the copy to be killed.
fn check_orphan(terminate_with_parent: fn() -> std::io::Result<()>) {
    if std::env::var_os(ORPHAN).is_some() {
        terminate_with_parent().unwrap();
        eprintln!("ready");
        // SIGTERM arrives first. Otherwise, the panic's message fails the test.
        return wait_until(|| false);
    }
    let mut shell = Command::new("sh")
        .args(["-c", r#""$0" --nocapture --exact "$1" & read line"#])
        .arg(std::env::current_exe().unwrap())
        .arg(std::thread::current().name().unwrap())
        .env(ORPHAN, "1")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut stderr = BufReader::new(shell.stderr.take().unwrap());
    let mut output = String::new();
    stderr.read_line(&mut output).unwrap();
    // This closes the shell's standard input.
    shell.wait().unwrap();
    stderr.read_to_string(&mut output).unwrap();
    assert_eq!(output, "ready\n");
}

#[test]
fn the_portable_functions_report_missing_features() {
    use crate::portable as os;
    assert_eq!(os::is_mapped(&std::env::current_exe().unwrap()), None);
    assert_eq!(os::anonymous_bytes(), None);
    assert!(!os::set_huge_pages(false));
}

#[cfg(target_os = "linux")]
#[test]
fn linux_reports_memory_and_mappings() {
    let usage = crate::usage();
    assert!(usage.resident_bytes > Some(0) && usage.virtual_bytes > usage.resident_bytes);
    assert!(usage.start_seconds > Some(1e9) && crate::anonymous_bytes() > Some(0));
    let program = std::env::current_exe().unwrap();
    assert_eq!(crate::is_mapped(&program), Some(true));
    assert_eq!(crate::is_mapped(Path::new("/no/such/file")), Some(false));
}

#[cfg(target_os = "linux")]
#[test]
fn a_socket_address_may_be_an_abstract_name_on_linux() {
    let name = format!("@quorate-test-{}", std::process::id());
    let address = crate::socket_address(name.as_ref()).unwrap();
    assert_eq!(address.as_pathname(), None);
    std::os::unix::net::UnixDatagram::bind_addr(&address).unwrap();
}

#[test]
#[cfg(target_os = "linux")]
fn only_linux_counts_the_connections_that_wait_for_a_listener() {
    use std::net::{TcpListener, TcpStream};
    use std::os::fd::AsFd as _;

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let _clients = [(); 3].map(|()| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
    // The last packet of a handshake may arrive after `connect` has returned.
    assert!((0..10_000).any(|_| {
        std::thread::sleep(std::time::Duration::from_millis(1));
        crate::linux::backlog_len(listener.as_fd()) == Some(3)
    }));
    assert_eq!(crate::portable::backlog_len(listener.as_fd()), None);
}
