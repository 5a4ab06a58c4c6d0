//! Round trips, and corrupt files.

use std::io::Write as _;

use super::{BucketSizes, Database, KeyValues, Layout, ReadError, Writer};

/// Generates the same pseudorandom numbers in every run.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }

    fn bytes(&mut self, length: u64) -> Vec<u8> {
        (0..length).map(|_| self.below(256) as u8).collect()
    }
}

/// A file with these buckets, which must be in the order of their names and keys.
pub(crate) fn written(buckets: &[(&[u8], KeyValues)]) -> Vec<u8> {
    let sizes = buckets.iter().map(|(name, items)| (name.to_vec(), BucketSizes::of(items)));
    let layout = Layout::new(sizes.collect());
    let mut writer = Writer::begin(&layout, Vec::new()).unwrap();
    for (number, (_, items)) in buckets.iter().enumerate() {
        let mut bucket = writer.bucket(number);
        for (key, value) in items {
            bucket.item(key, value).unwrap();
        }
        bucket.finish().unwrap();
    }
    writer.finish().unwrap()
}

fn open(bytes: Vec<u8>) -> Result<Database, ReadError> {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(&bytes).unwrap();
    Database::open(file)
}

/// Everything in a file: its buckets, and what is in them.
fn read(database: &Database) -> Result<Vec<(Vec<u8>, KeyValues)>, ReadError> {
    let mut names = Vec::new();
    let mut roots = database.items(&database.root())?;
    while let Some(item) = roots.next()? {
        names.push((item.key.to_vec(), database.bucket_of(&item)?));
    }
    let mut found = Vec::new();
    for (name, bucket) in names {
        let mut items = database.items(&bucket)?;
        let mut all = Vec::new();
        while let Some(item) = items.next()? {
            all.push((item.key.to_vec(), item.value.to_vec()));
        }
        found.push((name, all));
    }
    Ok(found)
}

fn random_items(rng: &mut Rng, count: u64, longest: u64) -> KeyValues {
    let mut items = std::collections::BTreeMap::new();
    for _ in 0..count {
        let length = 1 + rng.below(40);
        let key = rng.bytes(length);
        let length = rng.below(longest);
        items.insert(key, rng.bytes(length));
    }
    items.into_iter().collect()
}

#[test]
fn written_items_are_read_back() {
    let mut rng = Rng(7);
    for round in 0..40 {
        let count = rng.below(3_000);
        let longest = 1 + rng.below(120);
        let buckets = [
            (&b"empty"[..], Vec::new()),
            (b"large values", random_items(&mut rng, round % 7, 20_000)),
            (b"many", random_items(&mut rng, count, longest)),
            (b"one", vec![(b"k".to_vec(), Vec::new())]),
        ];
        let database = open(written(&buckets)).unwrap();
        let found = read(&database).unwrap();
        let expected = buckets.map(|(name, items)| (name.to_vec(), items));
        assert_eq!(found, expected, "round {round}");
        assert!(database.bucket(b"one").unwrap().is_some());
        assert!(database.bucket(b"two").unwrap().is_none());
    }
}

#[test]
fn a_tree_has_as_many_levels_as_it_needs() {
    let key = |n: u32| [&n.to_be_bytes()[..], &[7; 396]].concat();
    let items: KeyValues = (0..3_000).map(|n| (key(n), vec![1; 100])).collect();
    let bytes = written(&[(b"deep", items.clone())]);
    let database = open(bytes).unwrap();
    assert_eq!(read(&database).unwrap(), [(b"deep".to_vec(), items)]);
}

/// BOLT-4. Each value fills a leaf. With the longer keys, a branch has nine children, so there are
/// up to three levels of branches.
#[test]
fn no_branch_has_a_single_child_with_any_number_of_leaves() {
    for (key_bytes, max_leaves) in [(17, 260), (400, 200)] {
        for leaves in 1..=max_leaves {
            let key = |number: u32| [&number.to_be_bytes()[..], &vec![7; key_bytes - 4]].concat();
            let item = |number| (key(number), vec![1; 4_000 - key_bytes]);
            let items: KeyValues = (0..leaves).map(item).collect();
            let bytes = written(&[(b"key", items.clone())]);
            let mut branches = bytes.chunks(4096).filter(|page| page[8..10] == [1, 0]);
            assert!(branches.all(|page| page[10] >= 2), "{leaves} leaves");
            assert!(read(&open(bytes).unwrap()).unwrap() == [(b"key".to_vec(), items)]);
        }
    }
}

/// The names of users and roles are keys.
#[test]
fn keys_may_be_longer_than_a_page() {
    for key_bytes in [2_100, 5_000, 400_000] {
        let items: KeyValues = (0..9).map(|n| (vec![n; key_bytes], vec![1])).collect();
        let database = open(written(&[(b"long", items.clone())])).unwrap();
        assert!(read(&database).unwrap() == [(b"long".to_vec(), items)]);
    }
}

#[test]
fn a_database_written_by_etcd_is_read() {
    let bytes = include_bytes!("../../testdata/etcd-3.4.23.snapshot");
    let database = open(bytes.to_vec()).unwrap();
    assert_eq!(database.bytes() + 32, bytes.len() as u64);
    let found = read(&database).unwrap();
    let names: Vec<_> = found
        .iter()
        .map(|(name, items)| (String::from_utf8_lossy(name).into_owned(), items.len()))
        .collect();
    let expected = [
        ("alarm", 0),
        ("auth", 1),
        ("authRoles", 0),
        ("authUsers", 0),
        ("cluster", 1),
        ("key", 5),
        ("lease", 1),
        ("members", 1),
        ("members_removed", 0),
        ("meta", 3),
    ];
    assert_eq!(names, expected.map(|(name, count)| (name.to_owned(), count)));
}

#[test]
fn corrupt_bytes_are_refused_or_harmless() {
    // BOLT-1, BOLT-2.
    let golden = include_bytes!("../../testdata/etcd-3.4.23.snapshot").to_vec();
    let mut rng = Rng(11);
    let items = random_items(&mut rng, 600, 60);
    let ours = written(&[(b"a", items), (b"b", Vec::new())]);
    let mut refused = 0;
    for intact in [golden, ours] {
        for _ in 0..3_000 {
            let mut bytes = intact.clone();
            for _ in 0..=rng.below(3) {
                let at = rng.below(bytes.len() as u64) as usize;
                // Half of the changes hit headers and elements.
                let at = if rng.below(2) == 0 { at & !0xFFF | at & 0x3F } else { at };
                bytes[at] = rng.below(256) as u8;
            }
            if rng.below(4) == 0 {
                bytes.truncate(rng.below(intact.len() as u64) as usize);
            }
            refused += usize::from(open(bytes).and_then(|d| read(&d)).is_err());
        }
    }
    assert!(refused > 1_000, "{refused}");
}

#[test]
fn errors_name_the_page_and_the_kind_of_corruption() {
    let items: KeyValues = (0..500_u32).map(|n| (n.to_be_bytes().to_vec(), vec![3; 50])).collect();
    let intact = written(&[(b"a", items)]);
    let pages = intact.len() / 4096;
    let bucket_root = pages - 2;
    let root = pages - 1;
    let read_changed = |change: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = intact.clone();
        change(&mut bytes);
        let read = open(bytes).and_then(|database| read(&database));
        read.map(drop).map_err(|error| error.to_string())
    };
    let page = |id: usize, at: usize| id * 4096 + at;
    assert_eq!(read_changed(&|_| {}), Ok(()));
    // One meta page of two is enough.
    assert_eq!(read_changed(&|bytes| bytes[page(0, 30)] ^= 1), Ok(()));
    for (change, expected) in [
        (
            &(|bytes: &mut Vec<u8>| bytes.truncate(4096 * 5)) as &dyn Fn(&mut Vec<u8>),
            "the file is truncated: found 20480 of ",
        ),
        (&|bytes| bytes[..8192].fill(0), "not a bbolt file"),
        (&|bytes| bytes[page(3, 0)] ^= 1, "page 3 is corrupt: page number mismatch"),
        (&|bytes| bytes[page(3, 10)] = 255, "page 3 is corrupt: an element is outside"),
        (&|bytes| bytes[page(3, 11)] = 255, "page 3 is corrupt: too many elements"),
        (&|bytes| bytes[page(3, 15)] = 255, "page 3 is corrupt: it is too long"),
        (&|bytes| bytes[page(3, 8)] = 4, "page 3 is corrupt: not a branch or leaf"),
        (&|bytes| bytes[page(3, 10)] = 0, "is corrupt: a child page is empty"),
        (
            // The second child is the first again.
            &|bytes| {
                bytes.copy_within(
                    page(bucket_root, 24)..page(bucket_root, 32),
                    page(bucket_root, 40),
                )
            },
            "page 3 is corrupt: keys are out of order",
        ),
        (
            // Its only child is itself.
            &|bytes| {
                bytes[page(bucket_root, 10)] = 1;
                let id = (bucket_root as u64).to_le_bytes();
                bytes[page(bucket_root, 24)..page(bucket_root, 32)].copy_from_slice(&id);
            },
            "is corrupt: the tree is too deep",
        ),
        (&|bytes| bytes[page(root, 16)] = 0, "is corrupt: an item is not a bucket"),
        (
            &|bytes| bytes[page(bucket_root, 24)] = 255,
            "page 255 is corrupt: page number out of range",
        ),
    ] {
        let error = read_changed(change).unwrap_err();
        assert!(error.contains(expected), "{error} instead of {expected}");
    }
}

/// BOLT-1
#[test]
fn overlapping_pages_or_items_cannot_return_more_than_the_file_has() {
    let items = (0..5_000_u32).map(|n| (n.to_be_bytes().to_vec(), vec![3; 50]));
    let intact = written(&[(b"a", items.collect())]);
    let pages = intact.len() / 4096;
    // Changes each leaf except that of the root bucket, which is the last page.
    let error_after = |change: &dyn Fn(usize, &mut [u8])| {
        let mut bytes = intact.clone();
        let all = bytes.chunks_mut(4096).enumerate().take(pages - 1);
        for (id, leaf) in all.filter(|(_, page)| page[8] == 2) {
            change(id, leaf);
        }
        let database = open(bytes).unwrap();
        read(&database).map(drop).unwrap_err().to_string()
    };
    let error = error_after(&|id, leaf| {
        leaf[12..16].copy_from_slice(&((pages - 1 - id) as u32).to_le_bytes());
    });
    assert!(error.contains("pages overlap"), "{error}");
    let error = error_after(&|_, leaf| {
        for element in (1..=usize::from(leaf[10])).map(|number| 16 * number) {
            let offset = u16::from_le_bytes([leaf[element + 4], leaf[element + 5]]);
            let rest = 4096 - (element + usize::from(offset) + 4);
            leaf[element + 12..element + 16].copy_from_slice(&(rest as u32).to_le_bytes());
        }
    });
    assert!(error.contains("items overlap"), "{error}");
}
