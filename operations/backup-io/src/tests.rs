use std::fs;
use std::process::Command;

use bytes::Bytes;
use quorate_backup::{
    BackupError, KeyFile, RecoveryTarget, Repository, Request, Response, restore, verify,
};
use quorate_log::{Config, Identity, Journal, MemoryDisk};
use quorate_member::DiskValues;
use tempfile::TempDir;

use crate::client::REQUESTS;
use crate::envelope::checksum;
use crate::{KeyCheck, Location};

mod sizes;

fn location(directory: &TempDir, key: Option<&str>) -> Location {
    let path = directory.path().join("key");
    fs::write(&path, key.unwrap_or_default().repeat(32)).unwrap();
    Location {
        url: directory.path().display().to_string(),
        key_file: key.map(|_| KeyFile::new(path)),
    }
}

fn open(directory: &TempDir, key: Option<&str>) -> Repository {
    location(directory, key).create().unwrap()
}

fn put(repository: &Repository, name: &str, content: &[u8]) {
    let request = Request::Put(name.into(), content.into());
    repository.0.execute(request).unwrap();
}

fn get(repository: &Repository, name: &str) -> Result<Bytes, BackupError> {
    match repository.0.execute(Request::Get(name.into()))? {
        Response::Object(Some(content)) => Ok(content),
        response => panic!("{response:?}"),
    }
}

/// An encrypted object has a random nonce, so the samples cover that.
#[test]
fn the_envelope_keeps_its_bytes() {
    let directory = TempDir::new().unwrap();
    put(&open(&directory, None), "record", b"content");
    let stored = fs::read(directory.path().join("record")).unwrap();
    let number = format!("backup {}", quorate_backup::FORMAT);
    quorate_encodings::check(&number, "envelope", |section| section.bytes("plain", &stored));
}

#[test]
fn an_object_that_was_forged_without_the_key_is_reported_as_tampering() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, Some("a"));
    put(&open(&directory, None), "log/1", b"forged");
    put(&repository, "log/2", b"secret");
    let path = directory.path().join("log/2");
    let mut stored = fs::read(&path).unwrap();
    // Change the last byte before the checksum, which anyone can compute again.
    stored.truncate(stored.len() - 4);
    *stored.last_mut().unwrap() ^= 1;
    stored.extend(crate::envelope::checksum(&[b"log/2", &stored]));
    fs::write(&path, stored).unwrap();
    for name in ["log/1", "log/2"] {
        let error = get(&repository, name).unwrap_err().to_string();
        assert!(error.contains("tampered with") && !error.contains("omit"), "{error}");
    }
}

/// A restore often uses a copy from a password manager (SECRET-1).
#[test]
fn a_key_that_was_saved_in_another_way_opens_the_backup_or_names_the_cause() {
    let directory = TempDir::new().unwrap();
    let open_with = |content: &[u8]| {
        let location = location(&directory, Some(""));
        fs::write(directory.path().join("key"), content).unwrap();
        location.open().unwrap()
    };
    let key = "An example of a key, only for this test";
    let marked = format!("\u{feff}{key}\r\n");
    let utf16: Vec<_> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    put(&open_with(format!("{key}\n").as_bytes()), "record", b"content");
    for ending in ["", "\r\n", " \t\n", "\n\n"] {
        let repository = open_with(format!("{key}{ending}").as_bytes());
        assert_eq!(get(&repository, "record").unwrap(), "content");
    }
    for (content, cause) in [
        (key.to_uppercase().into_bytes(), "may have had a byte order mark, been in UTF-16"),
        (marked.into_bytes(), "The key file has a byte order mark"),
        (utf16, "The key file is in UTF-16"),
        (key.replace(", ", "\n").into_bytes(), "The key file has several lines"),
    ] {
        let repository = open_with(&content);
        let error = get(&repository, "record").unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("example"), "{error}");
        put(&repository, "log/1", b"content");
        assert_eq!(get(&open_with(&content), "log/1").unwrap(), "content");
    }
}

#[test]
fn backup_1_a_changed_object_is_refused() {
    for key in [None, Some("a")] {
        let directory = TempDir::new().unwrap();
        let repository = open(&directory, key);
        let path = directory.path().join("record");
        put(&repository, "record", b"secret");
        assert_eq!(get(&repository, "record").unwrap(), "secret");
        let stored = fs::read(&path).unwrap();
        assert_eq!(stored.windows(6).any(|bytes| bytes == b"secret"), key.is_none());
        for other in [None, Some("a"), Some("b")] {
            let read = get(&open(&directory, other), "record");
            assert_eq!(matches!(read, Err(BackupError::Key(_))), other != key);
        }
        fs::rename(&path, directory.path().join("parent")).unwrap();
        assert!(matches!(get(&repository, "parent"), Err(BackupError::Corrupt(..))));
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            for changed in [&flipped[..], &stored[..at]] {
                fs::write(&path, changed).unwrap();
                assert!(matches!(get(&repository, "record"), Err(BackupError::Corrupt(..))));
            }
        }
    }
}

#[test]
fn a_long_object_is_compressed() {
    for key in [None, Some("a")] {
        let directory = TempDir::new().unwrap();
        let repository = open(&directory, key);
        let content = b"a pod ".repeat(1_000);
        put(&repository, "record", &content);
        assert!(fs::read(directory.path().join("record")).unwrap().len() < 200);
        assert_eq!(get(&repository, "record").unwrap(), content);
    }
}

/// The format is checked before the key, which does not matter for such an object.
#[test]
fn an_object_in_another_format_is_not_taken_for_corrupt() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, Some("a"));
    for (format, flags, is_older) in [(1, 0, true), (3, 1, true), (4, 4, false), (5, 0, false)] {
        let mut stored = [&b"QRTBACK\0"[..], &[format, flags]].concat();
        stored.extend(checksum(&[b"record", &stored]));
        fs::write(directory.path().join("record"), stored).unwrap();
        match get(&repository, "record") {
            Err(BackupError::Older(_)) if is_older => {}
            Err(BackupError::Newer(_)) if !is_older => {}
            other => panic!("format {format}, flags {flags}: {other:?}"),
        }
    }
}

#[test]
fn backup_7_a_replaced_key_file_is_reported_and_not_used() {
    let directory = TempDir::new().unwrap();
    let location = location(&directory, Some("a"));
    let path = directory.path().join("key");
    put(&location.open().unwrap(), "record", b"secret");
    fs::write(&path, "b".repeat(32)).unwrap();
    let error = location.clone().check_key().unwrap_err();
    assert!(error.to_string().contains("has changed"), "{error}");
    assert_eq!(get(&location.open().unwrap(), "record").unwrap(), "secret");
    fs::remove_file(&path).unwrap();
    location.check_key().unwrap_err();
    fs::write(&path, "a".repeat(32) + "\n").unwrap();
    location.check_key().unwrap();
}

#[test]
fn a_hung_key_file_is_reported_and_its_key_stays_in_use() {
    let directory = TempDir::new().unwrap();
    let location = location(&directory, Some("a"));
    put(&location.open().unwrap(), "record", b"secret");
    // Opening a FIFO for reading blocks until it has a writer.
    let path = directory.path().join("key");
    fs::remove_file(&path).unwrap();
    let created = Command::new("mkfifo").arg(&path).status();
    assert!(created.unwrap().success());
    let mut check = KeyCheck::default();
    for _ in 0..3 {
        let error = check.run(&location).unwrap_err().to_string();
        assert!(error.contains("cannot be read (timed out)"), "{error}");
    }
    assert_eq!(get(&location.open().unwrap(), "record").unwrap(), "secret");

    // Only one thread reads the FIFO, so it gets the whole key.
    fs::write(&path, "a".repeat(32)).unwrap();
    while check.run(&location).is_err() {
        std::thread::yield_now();
    }
}

#[test]
fn a_directory_supports_listing_and_deleting() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, None);
    let execute = |request| repository.0.execute(request).unwrap();
    let create = |name: &str| execute(Request::Put(name.into(), Vec::new()));
    assert_eq!(["log/1", "log/3", "log/4"].map(create), [const { Response::Done }; 3]);
    assert_eq!(execute(Request::ListFolders(String::new())), Response::Names(vec!["log".into()]));
    execute(Request::Delete(vec!["log/0".into(), "log/4".into()]));
    assert_eq!(execute(Request::Get("log/4".into())), Response::Object(None));
    let names = execute(Request::List("log".into(), "log/2".into()));
    assert_eq!(names, Response::Names(vec!["log/3".into()]));
}

#[test]
fn parallel_downloads_keep_their_order() {
    let directory = TempDir::new().unwrap();
    let repository = open(&directory, None);
    let names: Vec<_> = (0..7).map(|number| format!("log/{number}")).collect();
    for name in &names {
        put(&repository, name, name.as_bytes());
    }
    let names: Vec<_> = names.into_iter().cycle().take(10 * REQUESTS).collect();
    let responses = repository.0.get_all(names.clone()).map(Result::unwrap);
    assert!(responses.eq(names.into_iter().map(|name| Response::Object(Some(name.into())))));
}

#[test]
fn a_url_has_a_known_scheme_and_no_credentials() {
    let is_valid = |url: &str| Location { url: url.into(), key_file: None }.check().is_ok();
    assert!(["b", "file:///b", "s3://b", "gs://b/", "az://b/c/d"].into_iter().all(is_valid));
    let invalid = ["file://b", "s3://", "s3:/b", "s3://u:p@b", "s3://b/c?region=r", "https://b"];
    assert!(!invalid.into_iter().any(is_valid));
}

#[test]
fn the_sample_of_format_1_is_restored() {
    check_sample("format-1");
}

#[test]
fn the_sample_of_format_4_is_restored() {
    check_sample("format-4");
}

fn check_sample(name: &str) {
    let url = format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
    let key_file = Some(KeyFile::new(format!("{url}/key").into()));
    let location = Location { url, key_file }.open().unwrap();
    let timelines = location.timelines().unwrap();
    let (timeline, catalog) = location.select(&timelines, None, RecoveryTarget::Latest).unwrap();
    let repository = location.timeline(timeline);
    let segment_bytes = 1 << 16;
    let disk = MemoryDisk::default();
    let config = Config::fixed(segment_bytes);
    let identity = Identity::create(&disk, config, [1; 16], 1, 1).unwrap();
    let (mut journal, _) = Journal::open(disk.clone(), identity.directory, config, None).unwrap();
    assert_eq!(verify(&repository, &mut journal).unwrap().problems, [""; 0]);
    let restored = restore(&repository, &catalog, RecoveryTarget::Latest, &mut journal).unwrap();
    journal.sync().unwrap();
    let version = restored.state_machine.store().version_at(b"k", restored.head.revision);
    let values = DiskValues(disk);
    let value = version.unwrap().read(b"k", &values).unwrap();
    assert_eq!(value, &b"too long to be inline 30"[..]);
}
