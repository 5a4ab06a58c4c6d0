//! Writes a bbolt file front to back. Holds one page, and the first key of each page below it.

use std::io::{self, Write};

use quorate_planted::test_assert;

use super::layout::{FIRST_PAGES, Layout, PageLayout, Tree};
use super::page::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, Header, IS_BUCKET, LEAF, META,
    Meta, PAGE_BYTES,
};

const FREE_LIST_PAGE: u64 = 2;
/// The file's last transaction. The other meta page is of the one before.
const TRANSACTION: u64 = 2;

/// Writes a file whose [`Layout`] is known. The buckets must be written in its order.
#[derive(Debug)]
pub struct Writer<'a, W> {
    layout: &'a Layout,
    pages: PageWriter<W>,
}

impl<'a, W: Write> Writer<'a, W> {
    /// Writes the first pages.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn begin(layout: &'a Layout, out: W) -> io::Result<Self> {
        let mut pages = PageWriter { out, next: 0 };
        for id in 0..2 {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root: layout.root_page,
                free_list: FREE_LIST_PAGE,
                pages: layout.pages,
                // The lowest bit of a transaction selects its meta page.
                transaction: TRANSACTION - id,
            };
            pages.single(META, &meta.encode())?;
        }
        pages.single(FREE_LIST, &[])?;
        test_assert!(pages.next == FIRST_PAGES);
        Ok(Self { layout, pages })
    }

    /// Begins the bucket with this position in the layout.
    pub fn bucket(&mut self, number: usize) -> BucketWriter<'_, W> {
        BucketWriter::new(&mut self.pages, &self.layout.buckets[number].1, 0)
    }

    /// Writes the root bucket, and returns `out`.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn finish(mut self) -> io::Result<W> {
        let mut root = BucketWriter::new(&mut self.pages, &self.layout.root, IS_BUCKET);
        for (name, _, root_page) in &self.layout.buckets {
            let mut value = [0; BUCKET_BYTES];
            value[..8].copy_from_slice(&root_page.to_le_bytes());
            root.item(name, &value)?;
        }
        root.finish()?;
        assert_eq!(self.pages.next, self.layout.pages, "BOLT-3");
        self.pages.out.flush()?;
        Ok(self.pages.out)
    }
}

#[derive(Debug)]
struct PageWriter<W> {
    out: W,
    /// The number of the next page.
    next: u64,
}

impl<W: Write> PageWriter<W> {
    /// Writes a page without elements.
    fn single(&mut self, flags: u16, body: &[u8]) -> io::Result<()> {
        let bytes = self.header(flags, 0, 1);
        self.write(&bytes, body, 1)
    }

    fn header(&self, flags: u16, count: u32, pages: u32) -> [u8; HEADER_BYTES] {
        let header = Header {
            id: self.next,
            flags,
            count: u16::try_from(count).expect("the layout limits elements"),
            overflow: pages - 1,
        };
        header.encode()
    }

    fn write(&mut self, head: &[u8], body: &[u8], pages: u32) -> io::Result<()> {
        let zeros = (pages as usize * PAGE_BYTES).checked_sub(head.len() + body.len());
        let zeros = zeros.expect("a page fits its layout");
        self.next += u64::from(pages);
        self.out.write_all(head)?;
        self.out.write_all(body)?;
        let mut pieces = (0..zeros).step_by(PAGE_BYTES);
        pieces.try_for_each(|done| {
            self.out.write_all(&[0; PAGE_BYTES][..PAGE_BYTES.min(zeros - done)])
        })
    }

    /// Writes a branch or a leaf.
    fn elements(&mut self, flags: u16, layout: PageLayout, page: &Elements) -> io::Result<()> {
        assert_eq!(page.elements.len(), layout.elements as usize, "the elements of the layout");
        assert!(flags != BRANCH || page.elements.len() >= 2, "BOLT-4: a branch has one child");
        let mut bytes = Vec::with_capacity(HEADER_BYTES + page.elements.len() * ELEMENT_BYTES);
        bytes.extend_from_slice(&self.header(flags, layout.elements, layout.pages));
        for (number, element) in page.elements.iter().enumerate() {
            // Counts from the element itself.
            let offset = (page.elements.len() - number) * ELEMENT_BYTES + element.offset;
            let offset = u32::try_from(offset).expect("a page is below 4 GiB");
            let key = element.key_bytes;
            let value = element.value_bytes;
            let fields = match element.child {
                Some(child) => [offset, key, child as u32, (child >> 32) as u32],
                None => [element.flags, offset, key, value],
            };
            bytes.extend(fields.iter().flat_map(|field| field.to_le_bytes()));
        }
        self.write(&bytes, &page.bytes, layout.pages)
    }
}

/// Writes the items of one bucket.
#[derive(Debug)]
pub struct BucketWriter<'a, W> {
    pages: &'a mut PageWriter<W>,
    tree: &'a Tree,
    first_page: u64,
    /// The number of the leaf that is being filled.
    leaf: usize,
    open: Elements,
    /// The first keys of all pages of the last complete level, without separators.
    first_keys: Vec<u8>,
    /// The key of the last item; empty before the first.
    last_key: Vec<u8>,
    flags: u32,
}

/// The elements of a page before it is written.
#[derive(Debug, Default)]
struct Elements {
    elements: Vec<Element>,
    /// Keys and values, without separators.
    bytes: Vec<u8>,
}

#[derive(Debug)]
struct Element {
    flags: u32,
    /// Of its key in the bytes.
    offset: usize,
    key_bytes: u32,
    value_bytes: u32,
    /// In a branch, the page below.
    child: Option<u64>,
}

impl Elements {
    fn add(&mut self, flags: u32, child: Option<u64>, key: &[u8], value: &[u8]) {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("below 4 GiB");
        self.elements.push(Element {
            flags,
            offset: self.bytes.len(),
            key_bytes: length(key),
            value_bytes: length(value),
            child,
        });
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
    }
}

impl<'a, W: Write> BucketWriter<'a, W> {
    fn new(pages: &'a mut PageWriter<W>, tree: &'a Tree, flags: u32) -> Self {
        Self {
            first_page: pages.next,
            pages,
            tree,
            leaf: 0,
            open: Elements::default(),
            first_keys: Vec::new(),
            last_key: Vec::new(),
            flags,
        }
    }

    /// Adds the next item.
    ///
    /// # Errors
    /// Those of the writer's `out`.
    ///
    /// # Panics
    /// If the item is not in the layout, or its key is not above the previous one.
    pub fn item(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        assert!(self.last_key.is_empty() || *self.last_key < *key, "BOLT-4: keys ascend");
        key.clone_into(&mut self.last_key);
        let leaf = self.tree.0[0].get(self.leaf);
        let leaf = *leaf.expect("the layout has this item");
        if self.open.elements.is_empty() {
            assert_eq!(key.len(), leaf.key_bytes as usize, "the key of the layout");
            self.first_keys.extend_from_slice(key);
        }
        self.open.add(self.flags, None, key, value);
        if self.open.elements.len() == leaf.elements as usize {
            self.close_leaf(leaf)?;
        }
        Ok(())
    }

    /// Writes the branches above the leaves.
    ///
    /// # Errors
    /// Those of the writer's `out`.
    ///
    /// # Panics
    /// If items are missing.
    pub fn finish(mut self) -> io::Result<()> {
        let leaves = &self.tree.0[0];
        if leaves.len() == 1 && leaves[0].elements == 0 {
            self.close_leaf(leaves[0])?;
        }
        assert_eq!(self.leaf, leaves.len(), "all items were written");
        let mut first_page = self.first_page;
        for (below, level) in self.tree.0.iter().zip(&self.tree.0[1..]) {
            let next_page = self.pages.next;
            self.branches(first_page, below, level)?;
            first_page = next_page;
        }
        Ok(())
    }

    fn close_leaf(&mut self, layout: PageLayout) -> io::Result<()> {
        self.leaf += 1;
        self.pages.elements(LEAF, layout, &self.open)?;
        self.open.elements.clear();
        self.open.bytes.clear();
        Ok(())
    }

    /// Writes one level of branches. The level `below` begins at the page `child`.
    fn branches(
        &mut self,
        mut child: u64,
        below: &[PageLayout],
        level: &[PageLayout],
    ) -> io::Result<()> {
        let keys = std::mem::take(&mut self.first_keys);
        let mut keys = &keys[..];
        let mut below = below.iter();
        for layout in level {
            let mut elements = Elements::default();
            for page in below.by_ref().take(layout.elements as usize) {
                let (key, rest) = keys.split_at(page.key_bytes as usize);
                elements.add(0, Some(child), key, &[]);
                child += u64::from(page.pages);
                keys = rest;
            }
            let first = &elements.bytes[..layout.key_bytes as usize];
            self.first_keys.extend_from_slice(first);
            self.pages.elements(BRANCH, *layout, &elements)?;
        }
        assert!(below.next().is_none(), "BOLT-4: a page has no parent");
        Ok(())
    }
}
