//! Lists the writes of a period, each with a summary.

use bytes::Bytes;
use quorate_kubernetes::{Error, Object, Summary, decode};
use quorate_proto::inspect::{Change, ChangesRequest, ChangesResponse, Version};
use quorate_proto::list::limit;
use quorate_proto::size::size;
use quorate_store::{Position, Revision, ValueError};

use crate::scan::{Batch, Scan, Write};
use crate::source::{Moment, Source};

/// The default number of changes in a page.
const LIMIT: usize = 200;
/// A page ends once its keys have this many bytes.
const MAX_KEY_BYTES: usize = 1 << 20;
/// A page ends after this many steps, even if it is empty, so that no call takes long.
const MAX_STEPS: usize = 16;
/// A step that has decoded nothing counts as this fraction of one.
const EMPTY_STEPS: usize = 16;
/// The number of characters of a text that a summary quotes, and how many of them are before the
/// first difference.
const QUOTED_CHARS: usize = 40;
const CONTEXT_CHARS: usize = 15;

/// Collects pages of changes.
#[derive(Debug, Default)]
pub struct Changes {
    scan: Scan,
    prefix: Bytes,
    limit: usize,
    with_renewals: bool,
    page: ChangesResponse,
    key_bytes: usize,
    /// Steps since the page has begun, in units of empty ones.
    work: usize,
}

impl Changes {
    /// Begins the page that a request asks for.
    pub fn new(request: &ChangesRequest) -> Self {
        let sub = request.next_sub;
        let next = Revision::from_wire(request.next_revision);
        let mut scan =
            Scan::new(Moment::from_wire(request.since), Moment::from_wire(request.until));
        scan.next = next.map(|revision| Position { revision, sub });
        Self {
            scan,
            prefix: request.prefix.clone(),
            limit: limit(request.limit, LIMIT),
            with_renewals: request.with_renewals,
            ..Self::default()
        }
    }

    /// Copies the next writes.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>) -> Result<Batch, ValueError> {
        self.scan.read(source, |key| key.starts_with(&self.prefix), |_| true)
    }

    /// Adds the batch from [`Self::read`]. Returns whether the page needs another step.
    pub fn add(&mut self, batch: Batch) -> bool {
        self.work += if batch.writes.is_empty() { 1 } else { EMPTY_STEPS };
        self.page.gaps.extend(batch.gap);
        self.scan.advance(&batch);
        self.page.more = batch.has_more;
        for write in batch.writes {
            if self.is_full() {
                self.scan.next = Some(write.position);
                self.page.more = true;
                return false;
            }
            let change = describe(&write);
            if change.is_renewal && !self.with_renewals {
                self.page.renewals += 1;
            } else {
                self.key_bytes += change.key.len();
                self.page.changes.push(change);
            }
        }
        self.page.more && self.work < MAX_STEPS * EMPTY_STEPS
    }

    /// Whether the page takes no more changes.
    fn is_full(&self) -> bool {
        self.page.changes.len() == self.limit || self.key_bytes >= MAX_KEY_BYTES
    }

    /// Returns the page, without a header, and begins the next one.
    pub fn take_page(&mut self) -> ChangesResponse {
        self.work = 0;
        self.key_bytes = 0;
        ChangesResponse {
            next_revision: self.scan.next.map_or(0, |next| next.revision.to_wire()),
            next_sub: self.scan.next.map_or(0, |next| next.sub),
            ..std::mem::take(&mut self.page)
        }
    }
}

/// Labels the versions of an object, the newest first, by the fields that each has changed.
pub fn summarize(versions: &mut [Version]) {
    let mut previous = None;
    for version in versions.iter_mut().rev() {
        let object = decode(&version.value).and_then(Result::ok);
        if let (Some(before), Some(after)) = (&previous, &object) {
            version.summary = Summary::of(Some(before), after).text;
        }
        previous = object;
    }
}

fn describe(write: &Write) -> Change {
    let after = write.after.as_deref();
    let (summary, is_object) = summarize_write(write.before.as_deref(), after);
    Change {
        revision: write.position.revision.to_wire(),
        written_at: write.time.0,
        key: Bytes::copy_from_slice(&write.key),
        bytes: after.map_or(0, <[u8]>::len) as u64,
        is_deletion: after.is_none(),
        is_object,
        summary: summary.text,
        manager: summary.manager,
        is_renewal: summary.is_renewal,
    }
}

/// Also returns whether one of the values is a Kubernetes object.
pub(crate) fn summarize_write(before: Option<&[u8]>, after: Option<&[u8]>) -> (Summary, bool) {
    let objects = [before, after].map(|value| decode(value?));
    let is_object = objects.iter().any(Option::is_some);
    let text_only = |text| Summary { text, ..Summary::default() };
    let summary = match (before, after, objects) {
        (_, None, _) => text_only("deleted".into()),
        (None, _, [_, Some(Ok(new))]) => Summary::of(None, &new),
        (_, _, [Some(Ok(old)), Some(Ok(new))]) => Summary::of(Some(&old), &new),
        // The text of one side could be a Secret.
        (_, _, [_, new]) if is_object => text_only(undecoded(before.is_none(), new)),
        (_, Some(after), _) => text_only(compare(before, after)),
    };
    (summary, is_object)
}

fn undecoded(is_created: bool, new: Option<Result<Object, Error>>) -> String {
    let verb = if is_created { "created" } else { "replaced" };
    match new {
        Some(Err(error)) => format!("{verb} ({error})"),
        Some(Ok(_)) | None => verb.into(),
    }
}

/// Quotes two values where they begin to differ.
fn compare(before: Option<&[u8]>, after: &[u8]) -> String {
    let Some(before) = before else {
        return format!("created {}", quote(after, 0));
    };
    if before == after {
        return "value unchanged".into();
    }
    let common = before.iter().zip(after).take_while(|(a, b)| a == b).count();
    format!("{} → {}", quote(before, common), quote(after, common))
}

/// Returns the part of a value around a byte offset.
fn quote(value: &[u8], offset: usize) -> String {
    let Ok(text) = str::from_utf8(value) else {
        return format!("(not text, {})", size(value.len() as u64));
    };
    let earlier = text[..text.floor_char_boundary(offset)].char_indices();
    let start = match text.chars().nth(QUOTED_CHARS) {
        Some(_) => earlier.rev().nth(CONTEXT_CHARS).map_or(0, |(at, _)| at),
        None => 0,
    };
    let part: String = text[start..].chars().take(QUOTED_CHARS).collect();
    let mark = |is_cut| if is_cut { "…" } else { "" };
    let left = mark(start > 0);
    let right = mark(start + part.len() < text.len());
    // Quotes stay as they are, because most values are JSON.
    let escaped = part.escape_debug().to_string().replace("\\\"", "\"");
    format!("{left}'{escaped}'{right}")
}
