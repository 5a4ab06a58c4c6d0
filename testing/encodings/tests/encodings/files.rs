//! The files of a data directory keep their bytes.

use std::fs;

use quorate_encodings::check;
use quorate_log::{
    Config, DEFRAG_FILE, DefragRecord, FORMAT_VERSION, Identity, MemoryDisk, Reserve,
    identity_version, read_file,
};
use quorate_member::{EntryId, FENCE_FILE, Fence};

use crate::DATA_FORMATS;

const CONFIG: Config = Config::fixed(4096);

fn new_directory() -> (MemoryDisk, Identity) {
    let disk = MemoryDisk::default();
    let identity =
        Identity::create(&disk, CONFIG, *b"0123456789abcdef", 2, 3).expect("an empty disk");
    (disk, identity)
}

/// `testing/sim/tests/all/log/golden.rs` checks that the log still writes and reads these files.
#[test]
fn the_reference_files_of_the_log_are_not_replaced() {
    let testdata = concat!(env!("CARGO_MANIFEST_DIR"), "/../../core/log/testdata");
    check(&format!("directory {FORMAT_VERSION}"), "log", |section| {
        for file in fs::read_dir(format!("{testdata}/format-{FORMAT_VERSION}")).unwrap() {
            let path = file.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap();
            // That is a description for people.
            if name != "read.txt" {
                section.digest(name, &fs::read(&path).unwrap());
            }
        }
    });
}

#[test]
fn the_upgraded_identity_keeps_its_bytes() {
    let (disk, _) = new_directory();
    for format in DATA_FORMATS.skip(1) {
        Identity::upgrade_version(&disk, format).unwrap();
        let version = identity_version(format);
        assert!(version > identity_version(format - 1), "format {format} needs its own version");
        check(&format!("directory {version}"), "upgraded files", |section| {
            section.bytes("identity", &read_file(&disk, "identity").unwrap());
        });
    }
}

#[test]
fn small_files_keep_their_bytes() {
    let (disk, identity) = new_directory();
    let reserve = Reserve::new(disk.clone(), identity.directory, CONFIG, 0, false);
    reserve.save_defrag(DefragRecord { requested: 9, finished: 8 }).unwrap();
    let fence = Fence {
        successor: 1,
        server: "m2".to_owned(),
        revision: 3,
        last_entry: Some(EntryId { term: 4, index: 5 }),
        report_url: Some("http://m6:2380".to_owned()),
    };
    fence.replace(&disk, None).unwrap();
    check(&format!("directory {FORMAT_VERSION}"), "small files", |section| {
        for name in [DEFRAG_FILE, FENCE_FILE] {
            section.bytes(name, &read_file(&disk, name).unwrap());
        }
    });
}
