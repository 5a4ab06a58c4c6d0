//! bbolt's file format, in which etcd keeps its state: read from untrusted bytes, written front to
//! back.
//!
//! Knows pages, elements, buckets and the checksum of the meta pages, and nothing of what etcd
//! stores in them.
//!
//! BOLT-1: reading never panics, and never allocates more than the file has.
//! BOLT-2: reading ends: the keys of a bucket must be in ascending order, so no page is returned
//!         twice, and the depth of a tree is limited.
//! BOLT-3: each page that is written is a meta page, the empty free list, or part of exactly one
//!     bucket.
//! BOLT-4: in a written tree, keys ascend, each page but the root has one parent, and each branch
//!     has at least two children. bbolt relies on that, but its own check does not test the last.
//!
//! Format: docs/formats/snapshot.md. Source: bbolt's documentation, and files that etcd 3.4.23
//! wrote.

mod layout;
mod page;
mod read;
mod write;

pub use layout::{BucketSizes, Layout};
pub use read::{Bucket, Database, Item, Items, ReadError};
pub use write::{BucketWriter, Writer};

/// Keys with their values, in order.
pub type KeyValues = Vec<(Vec<u8>, Vec<u8>)>;

#[cfg(test)]
pub(crate) mod tests;
