//! Body of a get: a node with everything below it, in pieces.
//!
//! A listing of any size is read at one revision, with a bounded buffer. If that revision is purged
//! meanwhile, or a value fails verification, the connection is reset: a body that ends cleanly is
//! complete (one-store.md M13).
//!
//! Nodes are sorted by name. In a queue (a directory whose entries have numbers as names), the
//! oldest entry usually comes last unless `sorted=true`. Some clients, such as kombu, take the last
//! entry of a list, and others the first, so a fixed position could starve the oldest entry.

use std::future::ready;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use futures_util::{StreamExt, stream};
use quorate_net::memory::CallMemory;
use quorate_store::auth::OwnedRights;
use quorate_store::tree::{FileOrDir, GuestScope, Lister, Path, View, WalkStep};
use quorate_store::{
    ClusterTime, KeyVersion, ReadError, Revision, Store, ValueError, Values, prefetch,
};

use axum_core::body::Body;

use super::render::Nodes;
use super::response::Content;
use super::values::ReservedValues;
use quorate_node::Reader;

/// Approximate number of bytes written in one step.
const PIECE_BYTES: usize = 64 << 10;
/// Steps of the walk that are searched for further values, after one was not in memory.
const PREFETCH_STEPS: usize = 1_024;
/// One in this many listings of a queue begins with the oldest entry.
const FIRST_IN: u64 = 8;

/// Returns the oldest entry of the queue at `path`, if the listing at this revision must have it
/// last.
pub(super) fn oldest_last(
    store: &Store,
    path: &Path,
    at: Revision,
    guest: Option<GuestScope>,
) -> Option<Path> {
    let mut lister = Lister::new(path.as_bytes(), at, true).within(guest);
    let mut walk = lister.resume(store);
    let WalkStep::Open { path: oldest, .. } = walk.step() else {
        return None;
    };
    let name = oldest.rsplit(|byte| *byte == b'/').next()?;
    // An entry has a numeric name and no children.
    let is_entry = name.iter().all(u8::is_ascii_digit) && matches!(walk.step(), WalkStep::Close);
    // The revision is hashed, because a client that makes the same number of changes between two
    // listings could otherwise always get the same order.
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(at.get());
    if !is_entry || hash.is_multiple_of(FIRST_IN) {
        return None;
    }
    Path::parse(oldest.into()).ok()
}

/// What a listing includes.
pub(super) struct ListingOptions {
    /// The revision to read.
    pub(super) at: Revision,
    pub(super) recursive: bool,
    /// The rights against which each child is checked; `None` if all children are readable.
    pub(super) child_rights: Option<OwnedRights>,
    /// The child that is moved to the end.
    pub(super) last: Option<Path>,
    /// Limits the listing for a guest.
    pub(super) guest: Option<GuestScope>,
}

/// A listing in progress.
#[derive(Clone, Debug)]
pub(super) struct Listing {
    at: Revision,
    lister: Lister,
    /// The child that is moved to the end.
    last: Option<Path>,
    nodes: Nodes,
    done: bool,
}

impl Listing {
    /// Begins the listing of the node that was found at `path`.
    pub(super) fn begin(
        out: &mut Vec<u8>,
        path: &Path,
        found: FileOrDir<'_>,
        options: ListingOptions,
        now: ClusterTime,
        values: &dyn Values,
    ) -> Result<Self, ValueError> {
        let ListingOptions { at, recursive, child_rights, last, guest } = options;
        out.extend_from_slice(b"{\"action\":\"get\",\"node\":");
        let mut nodes = Nodes::new(now, child_rights);
        nodes.open(out, path.as_bytes(), found, values)?;
        let mut lister = Lister::new(path.as_bytes(), at, recursive).within(guest);
        // The walk skips this child, and `write` appends it at the end.
        if let Some(last) = &last {
            lister.pass(last);
        }
        Ok(Self { at, lister, last, nodes, done: false })
    }

    /// Writes the next piece. It is empty if it has only skipped children.
    pub(super) fn write(
        &mut self,
        out: &mut Vec<u8>,
        store: &Store,
        values: &dyn Values,
    ) -> Result<(), ValueError> {
        let mut walk = self.lister.resume(store);
        let mut skipped_bytes = 0;
        // Skipped keys count too, so that a step without output also releases the lock in time.
        while !self.done && out.len() + skipped_bytes + walk.examined() < PIECE_BYTES {
            match walk.step() {
                WalkStep::Open { path, found } => {
                    if let Err(error) = self.nodes.open(out, &path, found, values) {
                        // The failed attempt is discarded, so the walk may run ahead.
                        let steps = std::iter::repeat_with(|| walk.step()).take(PREFETCH_STEPS);
                        let steps = steps.take_while(|step| !matches!(step, WalkStep::End));
                        prefetch(steps.filter_map(file_version), values);
                        return Err(error);
                    }
                }
                WalkStep::Skip(bytes) => skipped_bytes += bytes,
                WalkStep::Close => self.nodes.close(out),
                WalkStep::End => {
                    if let Some(last) = self.last.take()
                        && let Ok(found) = View::new(store, self.at).find(&last)
                    {
                        self.nodes.open(out, last.as_bytes(), found, values)?;
                        self.nodes.close(out);
                    }
                    self.nodes.close(out);
                    out.extend_from_slice(b"}\n");
                    self.done = true;
                }
            }
        }
        Ok(())
    }

    /// Returns the complete body. `first` is the part that was written from `store`.
    pub(super) fn into_content(
        self,
        memory: &CallMemory<'_>,
        reader: &Arc<Reader>,
        store: &Store,
        first: Vec<u8>,
    ) -> Content {
        if self.done {
            return Content::Buffered(first);
        }
        // Pin under the same lock as the first piece, so that no compaction comes in between.
        let state = (memory.share(), reader.pin_in(store, self.at), self);
        let rest = stream::try_unfold(state, |(memory, pinned, listing)| async move {
            if listing.done {
                return Ok(None);
            }
            let written = pinned.read_in_turn(&memory, |store, values| {
                // A copy, because a failed attempt is repeated.
                let mut next = listing.clone();
                let mut piece = Vec::with_capacity(PIECE_BYTES + 4096);
                let values = ReservedValues::new(&memory, values);
                next.write(&mut piece, store, &values).map(|()| (next, piece))
            });
            let (next, piece) = written.await.inspect_err(|error| pinned.report_abort(error))?;
            Ok::<_, ReadError>(Some((piece, (memory, pinned, next))))
        });
        // Never pass on an empty piece: in chunked encoding, an empty chunk ends the body.
        let rest = rest.try_filter(|piece| ready(!piece.is_empty()));
        Content::Stream(Body::from_stream(stream::iter([Ok(first)]).chain(rest)))
    }
}

fn file_version(step: WalkStep<'_>) -> Option<&KeyVersion> {
    match step {
        WalkStep::Open { found: FileOrDir::File(version), .. } => Some(version),
        WalkStep::Open { .. } | WalkStep::Skip(_) | WalkStep::Close | WalkStep::End => None,
    }
}
