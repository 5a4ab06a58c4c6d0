//! The pages of a file, computed before its first byte is written: the meta pages refer to later
//! ones.

use super::page::{BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, PAGE_BYTES};

/// Elements that fit one page; its header counts them in 16 bits.
const MAX_ELEMENTS: u32 = 0xFFFE;

/// A page of a tree, with the overflow pages after it. In memory it takes 12 bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct PageLayout {
    pub(super) elements: u32,
    /// Its length in pages of [`PAGE_BYTES`].
    pub(super) pages: u32,
    /// The length of its first key.
    pub(super) key_bytes: u32,
}

/// One level of a tree while it is filled.
#[derive(Debug, Default)]
struct Level {
    pages: Vec<PageLayout>,
    open: PageLayout,
    open_bytes: u64,
    /// A branch takes at least two elements, however long their keys are (BOLT-4).
    is_branch: bool,
}

impl Level {
    fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        let bytes = (ELEMENT_BYTES + key_bytes + value_bytes) as u64;
        // At most an eighth is padding. An item of 6 kB in a leaf of its own would take 8 KiB.
        let padding = self.open_bytes.next_multiple_of(PAGE_BYTES as u64) - self.open_bytes;
        let is_full = bytes > padding && padding <= self.open_bytes / 8;
        let min_elements = 1 + u32::from(self.is_branch);
        if self.open.elements >= min_elements && (is_full || self.open.elements == MAX_ELEMENTS) {
            self.close();
        }
        self.append(key_bytes, value_bytes);
    }

    /// Adds an element to the open page, even if that needs overflow pages for it.
    fn append(&mut self, key_bytes: usize, value_bytes: usize) {
        if self.open.elements == 0 {
            self.open.key_bytes = u32::try_from(key_bytes).expect("keys are short");
            self.open_bytes = HEADER_BYTES as u64;
        }
        self.open.elements += 1;
        self.open_bytes += (ELEMENT_BYTES + key_bytes + value_bytes) as u64;
    }

    fn close(&mut self) {
        let bytes = self.open_bytes.max(HEADER_BYTES as u64);
        let pages = bytes.div_ceil(PAGE_BYTES as u64);
        self.open.pages = u32::try_from(pages).expect("a value is shorter than 16 TiB");
        self.pages.push(std::mem::take(&mut self.open));
        self.open_bytes = 0;
    }

    fn finish(mut self) -> Vec<PageLayout> {
        // An empty bucket has one leaf.
        if self.open.elements > 0 || self.pages.is_empty() {
            self.close();
        }
        self.pages
    }
}

/// The sizes of a bucket's items, in the order of their keys.
#[derive(Debug, Default)]
pub struct BucketSizes(Level);

impl BucketSizes {
    /// Adds the next item.
    pub fn add(&mut self, key_bytes: usize, value_bytes: usize) {
        self.0.add(key_bytes, value_bytes);
    }

    /// The sizes of items that are in memory.
    pub fn of(items: &[(Vec<u8>, Vec<u8>)]) -> Self {
        let mut sizes = Self::default();
        for (key, value) in items {
            sizes.add(key.len(), value.len());
        }
        sizes
    }

    fn finish(self) -> Tree {
        let mut levels = vec![self.0.finish()];
        while let Some(below) = levels.last().filter(|level| level.len() > 1) {
            let mut level = Level { is_branch: true, ..Level::default() };
            let (last, others) = below.split_last().expect("the level has several pages");
            for page in others {
                level.add(page.key_bytes as usize, 0);
            }
            // In a new branch, the last page would be the only child (BOLT-4).
            level.append(last.key_bytes as usize, 0);
            levels.push(level.finish());
        }
        Tree(levels)
    }
}

/// The pages of one tree by level: first the leaves, last the root.
#[derive(Debug)]
pub(super) struct Tree(pub(super) Vec<Vec<PageLayout>>);

impl Tree {
    fn pages(&self) -> u64 {
        let all = self.0.iter().flatten();
        all.map(|page| u64::from(page.pages)).sum()
    }

    /// The root's number, if the tree begins at page `start`.
    fn root(&self, start: u64) -> u64 {
        let root = self.0.last().and_then(|level| level.first());
        start + self.pages() - root.map_or(0, |page| page.pages.into())
    }
}

/// The pages of a whole file.
#[derive(Debug)]
pub struct Layout {
    /// Name, tree and root page of each bucket, in the order in which they are written.
    pub(super) buckets: Vec<(Vec<u8>, Tree, u64)>,
    /// The bucket that holds the others.
    pub(super) root: Tree,
    pub(super) root_page: u64,
    pub(super) pages: u64,
}

/// Two meta pages and the free list.
pub(super) const FIRST_PAGES: u64 = 3;

impl Layout {
    /// Lays out a file with these buckets.
    ///
    /// # Panics
    /// If the names are not in order.
    pub fn new(buckets: Vec<(Vec<u8>, BucketSizes)>) -> Self {
        let is_sorted = buckets.is_sorted_by(|(a, _), (b, _)| a < b);
        assert!(is_sorted, "buckets are in the order of their names");
        let mut pages = FIRST_PAGES;
        let mut root = BucketSizes::default();
        let buckets = buckets.into_iter().map(|(name, sizes)| {
            root.add(name.len(), BUCKET_BYTES);
            let tree = sizes.finish();
            let root_page = tree.root(pages);
            pages += tree.pages();
            (name, tree, root_page)
        });
        let buckets = buckets.collect();
        let root = root.finish();
        Self { buckets, root_page: root.root(pages), pages: pages + root.pages(), root }
    }

    /// The file's length.
    pub fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}
