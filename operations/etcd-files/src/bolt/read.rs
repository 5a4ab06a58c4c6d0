//! Reads a bbolt file item by item. Holds one page of each level of a tree.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::page::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, Header, IS_BUCKET, LEAF, META, META_BYTES,
    Meta, u32_at, u64_at,
};

/// Valid page lengths are 2 to the power of these.
const PAGE_SIZES: std::ops::RangeInclusive<u32> = 9..=16;
/// The longest leaf with its overflow pages, which limits the length of a value.
const MAX_LEAF_BYTES: u64 = 512 << 20;
/// The longest branch with its overflow pages.
const MAX_BRANCH_BYTES: u64 = 16 << 20;
/// Levels of a tree. With only two children for each branch, it would have 2^32 pages.
const MAX_DEPTH: usize = 32;

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system call failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Both meta pages are missing or corrupt.
    #[error("not a bbolt file: neither of the first two pages is a valid meta page")]
    NoMeta,
    /// The file ends before its last page.
    #[error("the file is truncated: found {bytes} of {needed} bytes")]
    Truncated {
        /// The file's length.
        bytes: u64,
        /// The length of its pages.
        needed: u64,
    },
    /// A page is not as bbolt writes it.
    #[error("page {page} is corrupt: {what}")]
    Page {
        /// Its number.
        page: u64,
        /// What is wrong.
        what: &'static str,
    },
}

/// An open file as of its last transaction.
#[derive(Debug)]
pub struct Database {
    source: File,
    meta: Meta,
    bytes_read: AtomicU64,
    is_aborted: AtomicBool,
}

/// A bucket of a file.
#[derive(Clone, Debug)]
pub enum Bucket {
    /// The root page of its tree.
    Root(u64),
    /// A small bucket: its only page is its value in the parent. The number is that of the parent's
    /// page.
    Inline(u64, Vec<u8>),
}

/// A key with its value.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value. For that of a bucket, see [`Database::bucket_of`].
    pub value: &'a [u8],
    /// Whether it is a bucket.
    pub is_bucket: bool,
    page: &'a Page,
}

impl Item<'_> {
    /// The value, without a copy. It keeps its whole page in memory.
    pub fn shared_value(&self) -> Bytes {
        self.page.bytes.slice_ref(self.value)
    }
}

impl Database {
    /// Reads the meta pages.
    ///
    /// # Errors
    /// [`ReadError::NoMeta`], [`ReadError::Truncated`].
    pub fn open(source: File) -> Result<Self, ReadError> {
        let bytes = source.metadata()?.len();
        let meta = newest_meta(&source, bytes)?;
        let needed = meta.pages.saturating_mul(meta.page_bytes.into());
        if needed > bytes {
            return Err(ReadError::Truncated { bytes, needed });
        }
        Ok(Self { source, meta, bytes_read: AtomicU64::new(0), is_aborted: AtomicBool::new(false) })
    }

    /// The length of all pages in use. The source may be longer.
    pub fn bytes(&self) -> u64 {
        self.meta.pages * u64::from(self.meta.page_bytes)
    }

    /// The length of the pages that were read so far.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read.load(Ordering::Relaxed)
    }

    /// Makes all further reads of pages fail, also on other threads.
    pub fn abort(&self) {
        self.is_aborted.store(true, Ordering::Relaxed);
    }

    /// What [`Database::open`] was given.
    pub fn source(&self) -> &File {
        &self.source
    }

    /// The bucket that holds the others.
    pub fn root(&self) -> Bucket {
        Bucket::Root(self.meta.root)
    }

    /// Finds a bucket by name.
    ///
    /// # Errors
    /// [`ReadError`] for a corrupt page of the root bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket>, ReadError> {
        let mut items = self.items(&self.root())?;
        while let Some(item) = items.next()? {
            if item.key == name {
                return self.bucket_of(&item).map(Some);
            }
        }
        Ok(None)
    }

    /// The bucket that is the value of `item`.
    ///
    /// # Errors
    /// [`ReadError::Page`] if the value is not a bucket.
    pub fn bucket_of(&self, item: &Item<'_>) -> Result<Bucket, ReadError> {
        let page = item.page.id;
        let not_a_bucket = ReadError::Page { page, what: "an item is not a bucket" };
        if !item.is_bucket {
            return Err(not_a_bucket);
        }
        match (u64_at(item.value, 0), item.value.get(BUCKET_BYTES..)) {
            (Some(0), Some(inline)) => Ok(Bucket::Inline(page, inline.to_vec())),
            (Some(root), Some(_)) => Ok(Bucket::Root(root)),
            _ => Err(not_a_bucket),
        }
    }

    /// Iterates over a bucket in the order of its keys.
    ///
    /// # Errors
    /// [`ReadError`] for a corrupt root page.
    pub fn items(&self, bucket: &Bucket) -> Result<Items<'_>, ReadError> {
        let first = match bucket {
            Bucket::Root(id) => self.page(*id)?,
            Bucket::Inline(page, bytes) => Page::new(*page, bytes.clone(), Some(LEAF))?,
        };
        Ok(Items {
            database: self,
            levels: vec![first],
            last: None,
            // A tree that is too deep gets that error first, also in a small file.
            page_budget: self.bytes() + MAX_DEPTH as u64 * u64::from(self.meta.page_bytes),
            item_budget: self.bytes(),
        })
    }

    fn page(&self, id: u64) -> Result<Page, ReadError> {
        let corrupt = |what| ReadError::Page { page: id, what };
        let page_bytes = u64::from(self.meta.page_bytes);
        if self.is_aborted.load(Ordering::Relaxed) {
            return Err(io::Error::other("the read was aborted").into());
        }
        if id < 2 || id >= self.meta.pages {
            return Err(corrupt("page number out of range"));
        }
        let mut bytes = vec![0; page_bytes as usize];
        self.source.read_exact_at(&mut bytes, id * page_bytes)?;
        let header = Header::decode(&bytes).ok_or(corrupt("missing header"))?;
        if header.id != id {
            return Err(corrupt("page number mismatch"));
        }
        let limit = match header.flags {
            LEAF => MAX_LEAF_BYTES,
            BRANCH => MAX_BRANCH_BYTES,
            _ => return Err(corrupt("not a branch or leaf page")),
        };
        let pages = u64::from(header.overflow) + 1;
        if pages > self.meta.pages - id || pages * page_bytes > limit {
            return Err(corrupt("it is too long"));
        }
        // The check above bounds this allocation by the file's length (BOLT-1).
        bytes.resize((pages * page_bytes) as usize, 0);
        let overflow = &mut bytes[page_bytes as usize..];
        self.source.read_exact_at(overflow, (id + 1) * page_bytes)?;
        self.bytes_read.fetch_add(pages * page_bytes, Ordering::Relaxed);
        Page::new(id, bytes, None)
    }
}

/// An iterator over the items of a bucket.
#[derive(Debug)]
pub struct Items<'a> {
    database: &'a Database,
    /// The current pages from the root to a leaf.
    levels: Vec<Page>,
    last: Option<Vec<u8>>,
    /// Bytes of further pages, and of further keys and values, that the file can have (BOLT-1).
    /// Pages or items that overlap could return its bytes thousands of times.
    page_budget: u64,
    item_budget: u64,
}

impl Items<'_> {
    /// Returns the next item.
    ///
    /// # Errors
    /// [`ReadError`] for a corrupt page. The iterator must not be used after that.
    #[expect(clippy::should_implement_trait, reason = "an item borrows from the iterator")]
    pub fn next(&mut self) -> Result<Option<Item<'_>>, ReadError> {
        loop {
            let depth = self.levels.len();
            let Some(page) = self.levels.last_mut() else {
                return Ok(None);
            };
            if page.next == page.count {
                self.levels.pop();
                continue;
            }
            page.next += 1;
            if page.flags == LEAF {
                break;
            }
            let parent = page.id;
            let child = page.child(page.next - 1)?;
            let corrupt = |what| ReadError::Page { page: parent, what };
            if depth == MAX_DEPTH {
                return Err(corrupt("the tree is too deep"));
            }
            let child = self.database.page(child)?;
            // BOLT-2: a page without keys could be returned again and again.
            if child.count == 0 {
                return Err(corrupt("a child page is empty"));
            }
            let budget = self.page_budget.checked_sub(child.bytes.len() as u64);
            self.page_budget = budget.ok_or(corrupt("pages overlap"))?;
            self.levels.push(child);
        }
        let page = self.levels.last().expect("the loop found an element");
        let item = page.item(page.next - 1)?;
        let corrupt = |what| ReadError::Page { page: page.id, what };
        if self.last.as_deref().is_some_and(|last| last >= item.key) {
            return Err(corrupt("keys are out of order"));
        }
        let item_bytes = (item.key.len() + item.value.len()) as u64;
        let budget = self.item_budget.checked_sub(item_bytes);
        self.item_budget = budget.ok_or(corrupt("items overlap"))?;
        let last = self.last.get_or_insert_default();
        last.clear();
        last.extend_from_slice(item.key);
        Ok(Some(item))
    }
}

/// A branch or a leaf in memory.
#[derive(Debug)]
struct Page {
    id: u64,
    flags: u16,
    bytes: Bytes,
    count: usize,
    /// The next element.
    next: usize,
}

impl Page {
    fn new(id: u64, bytes: Vec<u8>, flags: Option<u16>) -> Result<Self, ReadError> {
        let corrupt = |what| ReadError::Page { page: id, what };
        let header = Header::decode(&bytes).ok_or(corrupt("missing header"))?;
        if flags.is_some_and(|flags| flags != header.flags) {
            return Err(corrupt("its inline bucket is not a leaf"));
        }
        let count = usize::from(header.count);
        if HEADER_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return Err(corrupt("too many elements"));
        }
        Ok(Self { id, flags: header.flags, bytes: bytes.into(), count, next: 0 })
    }

    fn misplaced_element(&self) -> ReadError {
        ReadError::Page { page: self.id, what: "an element is outside the page" }
    }

    fn child(&self, number: usize) -> Result<u64, ReadError> {
        u64_at(&self.bytes, HEADER_BYTES + number * ELEMENT_BYTES + 8)
            .ok_or_else(|| self.misplaced_element())
    }

    fn item(&self, number: usize) -> Result<Item<'_>, ReadError> {
        let element = HEADER_BYTES + number * ELEMENT_BYTES;
        let found = || {
            let field = |at| u32_at(&self.bytes, element + at);
            let flags = field(0)?;
            let at = field(4)?;
            let key_bytes = field(8)?;
            let value_bytes = field(12)?;
            let rest = self.bytes.get(element..)?.get(at as usize..)?;
            let (key, rest) = rest.split_at_checked(key_bytes as usize)?;
            Some(Item {
                key,
                value: rest.get(..value_bytes as usize)?,
                is_bucket: flags & IS_BUCKET != 0,
                page: self,
            })
        };
        found().ok_or_else(|| self.misplaced_element())
    }
}

/// The meta page of the last transaction. Transactions write the first two pages in turn, so one of
/// them is always intact.
fn newest_meta(source: &File, bytes: u64) -> Result<Meta, ReadError> {
    let read = |at: u64, page_bytes: Option<u32>| -> Result<Option<Meta>, ReadError> {
        let mut page = [0; HEADER_BYTES + META_BYTES];
        if at + page.len() as u64 > bytes {
            return Ok(None);
        }
        source.read_exact_at(&mut page, at)?;
        let is_meta = Header::decode(&page).is_some_and(|header| header.flags == META);
        let meta = Meta::decode(&page[HEADER_BYTES..]).filter(|meta| {
            let is_size = is_page_size(meta.page_bytes);
            is_meta && is_size && page_bytes.is_none_or(|known| known == meta.page_bytes)
        });
        Ok(meta)
    };
    let first = read(0, None)?;
    let mut second = None;
    match first {
        Some(first) => second = read(first.page_bytes.into(), Some(first.page_bytes))?,
        None => {
            for size in PAGE_SIZES.map(|power| 1 << power) {
                second = second.or(read(u64::from(size), Some(size))?);
            }
        }
    }
    let newest = first.into_iter().chain(second);
    newest.max_by_key(|meta| meta.transaction).ok_or(ReadError::NoMeta)
}

fn is_page_size(bytes: u32) -> bool {
    bytes.is_power_of_two() && PAGE_SIZES.contains(&bytes.ilog2())
}
