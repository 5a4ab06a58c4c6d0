//! Objects at and beyond their size limits (BACKUP-16), and the memory that a read reserves.

use std::os::unix::fs::symlink;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use quorate_backup::SizeLimit;

use super::*;
use crate::ReserveMemory;
use crate::compression::compress;

const TIMELINE: &str = "f000000000000001";

/// The name of each kind of object, and the maximum size of its content.
const KINDS: [(&str, u64); 8] = [
    ("record", 20 << 10),
    ("probe", 0),
    ("full/1-1-1-1-1", 256),
    ("parts/1-1-0", 8 << 20),
    ("parts/1-1-10", 72 << 20),
    ("log/1-1-1-1", 72 << 20),
    ("unknown", 0),
    ("other/1", 0),
];

/// Counts reserved bytes.
#[derive(Default)]
struct Pool {
    used_bytes: AtomicU64,
    peak_bytes: AtomicU64,
}

struct Reservation(Arc<Pool>, u64);

impl Drop for Reservation {
    fn drop(&mut self) {
        self.0.used_bytes.fetch_sub(self.1, SeqCst);
    }
}

fn open_with_pool(location: &Location, max_bytes: u64) -> (Repository, Arc<Pool>) {
    let pool = Arc::new(Pool::default());
    let shared = pool.clone();
    let reserve: ReserveMemory = Arc::new(move |bytes| {
        let used_bytes = shared.used_bytes.fetch_add(bytes, SeqCst) + bytes;
        shared.peak_bytes.fetch_max(used_bytes, SeqCst);
        let reservation = Reservation(shared.clone(), bytes);
        if used_bytes > max_bytes { None } else { Some(Box::new(reservation)) }
    });
    (location.open_reserving(reserve).unwrap(), pool)
}

/// Writes an unencrypted object with a valid checksum.
fn forge(directory: &TempDir, name: &str, is_compressed: bool, body: &[u8]) {
    let mut stored = [&b"QRTBACK\0"[..], &[4, 2 * u8::from(is_compressed)], body].concat();
    stored.extend(checksum(&[name.as_bytes(), &stored]));
    let path = directory.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, stored).unwrap();
}

/// Both ways of reading an object must name it as corrupt.
#[track_caller]
fn assert_corrupt(repository: &Repository, name: &str, expected: &str) {
    let single = repository.0.execute(Request::Get(name.into()));
    for response in repository.0.get_all(vec![name.into()]).chain([single]) {
        let Err(BackupError::Corrupt(object, reason)) = response else { panic!("{name}") };
        assert!(object == name && reason.contains(expected), "{object}: {reason}");
    }
}

#[test]
fn backup_16_each_kind_of_object_is_read_up_to_its_limit() {
    for (kind, max_bytes) in KINDS {
        let directory = TempDir::new().unwrap();
        let (repository, pool) = open_with_pool(&location(&directory, None), u64::MAX);
        let name = format!("{TIMELINE}/{kind}");
        let content = vec![0; max_bytes as usize + 1];
        let longest = &content[1..];

        // Neither a sparse file nor a highly compressed one gets memory for its size.
        forge(&directory, &name, false, b"");
        let file = fs::File::create(directory.path().join(&name)).unwrap();
        file.set_len(SizeLimit::of(&name).stored_bytes() + 1).unwrap();
        assert_corrupt(&repository, &name, "its size");
        assert_eq!(pool.peak_bytes.load(SeqCst), 0);
        forge(&directory, &name, true, &zstd::bulk::compress(&content, 1).unwrap());
        assert_corrupt(&repository, &name, "its uncompressed size");
        assert!(pool.peak_bytes.load(SeqCst) < 100 + max_bytes / 100);

        forge(&directory, &name, false, &content);
        assert_corrupt(&repository, &name, "its uncompressed size");
        forge(&directory, &name, false, longest);
        assert!(get(&repository, &name).unwrap() == longest);
        forge(&directory, &name, true, &zstd::bulk::compress(longest, 1).unwrap());
        assert!(get(&repository, &name).unwrap() == longest);
    }
}

#[test]
fn the_longest_encrypted_object_has_exactly_the_stored_limit() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, Some("a"));
    let name = format!("{TIMELINE}/record");
    let limit = SizeLimit::of(&name);
    let mut content = vec![0; limit.content_bytes as usize];
    aws_lc_rs::rand::fill(&mut content).unwrap();
    put(&repository, &name, &content);
    assert_eq!(directory.path().join(&name).metadata().unwrap().len(), limit.stored_bytes());
    assert_eq!(get(&repository, &name).unwrap(), content);
    let response = repository.0.execute(Request::GetAtMost(name, limit.content_bytes - 1));
    assert!(matches!(response, Err(BackupError::Corrupt(..))));
}

#[test]
fn a_frame_must_announce_all_of_its_content() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, None);
    let frames = [compress(&[0; 1_000]).unwrap(), compress(&vec![0; 1 << 20]).unwrap()].concat();
    forge(&directory, "log/1", true, &frames);
    assert_corrupt(&repository, "log/1", "too small");
    let mut compressor = zstd::bulk::Compressor::new(1).unwrap();
    compressor.include_contentsize(false).unwrap();
    forge(&directory, "log/1", true, &compressor.compress(&[0; 1_000]).unwrap());
    assert_corrupt(&repository, "log/1", "invalid length");
}

#[test]
fn special_files_are_corrupt_and_do_not_fail_a_scan() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, None);
    let folder = directory.path().join(TIMELINE);
    fs::create_dir(&folder).unwrap();
    assert!(Command::new("mkfifo").arg(folder.join("record")).status().unwrap().success());
    symlink("/dev/zero", folder.join("parent")).unwrap();
    symlink("conflict", folder.join("conflict")).unwrap();
    for kind in ["record", "parent", "conflict"] {
        assert_corrupt(&repository, &format!("{TIMELINE}/{kind}"), "not a regular file");
    }
    symlink("log", folder.join("log")).unwrap();
    fs::write(folder.join("full"), "").unwrap();
    fs::write(directory.path().join("two\nlines"), "").unwrap();
    assert_eq!(repository.timelines().unwrap().iter().count(), 1);
}

#[test]
fn a_file_that_grows_is_read_only_up_to_its_announced_size() {
    let directory = TempDir::new().unwrap();
    forge(&directory, "log/1", false, b"content");
    let file = fs::File::options().write(true).open(directory.path().join("log/1")).unwrap();
    // The reader has seen the size when it reserves memory.
    let grow: ReserveMemory = Arc::new(move |_| {
        file.set_len(1 << 20).unwrap();
        Some(Box::new(()))
    });
    let repository = location(&directory, None).open_reserving(grow).unwrap();
    assert_eq!(get(&repository, "log/1").unwrap(), "content");
}

#[test]
fn a_reservation_lasts_as_long_as_its_buffer() {
    let directory = TempDir::new().unwrap();
    let location = location(&directory, Some("a"));
    let (repository, pool) = open_with_pool(&location, u64::MAX);
    put(&repository, "log/1", &[0; 100]);
    put(&repository, "log/2", &vec![0; 100_000]);
    // Uncompressed content stays in the buffer of the stored bytes.
    for (name, bytes) in [("log/1", 142), ("log/2", 100_000)] {
        let slice = get(&repository, name).unwrap().slice(..1);
        assert_eq!(pool.used_bytes.load(SeqCst), bytes);
        drop(slice);
        assert_eq!(pool.used_bytes.load(SeqCst), 0);
    }
    // The first limit is too low for the stored bytes, the second one only for the content.
    for max_bytes in [10, 10_000] {
        let (repository, pool) = open_with_pool(&location, max_bytes);
        let Err(BackupError::NoMemory(name, bytes)) = get(&repository, "log/2") else { panic!() };
        assert_eq!((&*name, bytes == 100_000), ("log/2", max_bytes == 10_000));
        assert_eq!(pool.used_bytes.load(SeqCst), 0);
    }
    let (repository, _) = open_with_pool(&location, 500_000);
    assert!(repository.0.get_all(vec!["log/2".into(); 100]).all(|response| response.is_ok()));
}

#[test]
fn large_objects_are_downloaded_one_at_a_time() {
    let directory = TempDir::new().unwrap();
    let (repository, pool) = open_with_pool(&location(&directory, None), u64::MAX);
    forge(&directory, "log/1", false, b"");
    fs::File::create(directory.path().join("log/1")).unwrap().set_len(20 << 20).unwrap();
    assert!(repository.0.get_all(vec!["log/1".into(); 8]).all(|response| response.is_err()));
    assert_eq!(pool.peak_bytes.load(SeqCst), 20 << 20);
}
