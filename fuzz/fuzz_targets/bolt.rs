//! Reads all items of a bbolt file whose bytes were changed. Checksums of meta pages are ignored.
#![no_main]

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::OnceLock;

use quorate_etcd_files::bolt::{Bucket, BucketSizes, Database, KeyValues, Layout, Writer};

/// Changed buckets may contain each other, so a walk could go on forever.
const MAX_ITEMS: u32 = 10_000;

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    static ORIGINAL: OnceLock<Vec<u8>> = OnceLock::new();
    // One file for all inputs: they are of one length.
    static SCRATCH: OnceLock<File> = OnceLock::new();
    let mut file = ORIGINAL.get_or_init(original).clone();
    quorate_fuzz::edit(&mut file, bytes);
    let scratch = SCRATCH.get_or_init(|| quorate_fuzz::scratch().expect("a temporary file"));
    scratch.write_all_at(&file, 0).expect("a temporary file");
    let Ok(database) = Database::open(scratch.try_clone().expect("a descriptor")) else {
        return;
    };
    let _ = database.bucket(b"deep");
    let (mut buckets, mut left) = (vec![database.root()], MAX_ITEMS);
    while let Some(bucket) = buckets.pop() {
        walk(&database, &bucket, &mut buckets, &mut left);
    }
});

/// Reads a bucket's items, and collects the buckets among them.
fn walk(database: &Database, bucket: &Bucket, found: &mut Vec<Bucket>, left: &mut u32) {
    let Ok(mut items) = database.items(bucket) else {
        return;
    };
    let mut last = None;
    while let Ok(Some(item)) = items.next() {
        assert!(last.as_deref() < Some(item.key), "keys are in order");
        last = Some(item.key.to_vec());
        let Some(rest) = left.checked_sub(1) else {
            return;
        };
        *left = rest;
        if item.is_bucket && found.len() < 100 {
            found.extend(database.bucket_of(&item));
        }
    }
}

/// A file with a tree of three levels, a value of many pages, and a bucket without items.
fn original() -> Vec<u8> {
    let key = |number: u32| [&number.to_be_bytes()[..], &[7; 1000]].concat();
    let deep = (0..20).map(|number| (key(number), vec![1; 10]));
    let large = (0..2_u8).map(|number| (vec![number], vec![2; 9_000]));
    let buckets: [(&[u8], KeyValues); 3] =
        [(&b"deep"[..], deep.collect()), (b"empty", Vec::new()), (b"large", large.collect())];
    let sizes = buckets.iter().map(|(name, items)| (name.to_vec(), BucketSizes::of(items)));
    let layout = Layout::new(sizes.collect());
    let mut writer = Writer::begin(&layout, Vec::new()).expect("memory");
    for (number, (_, items)) in buckets.iter().enumerate() {
        let mut bucket = writer.bucket(number);
        for (key, value) in items {
            bucket.item(key, value).expect("memory");
        }
        bucket.finish().expect("memory");
    }
    writer.finish().expect("memory")
}
