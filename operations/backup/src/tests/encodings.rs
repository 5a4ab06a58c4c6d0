//! The names and the contents of objects keep their bytes within a format.

use quorate_store::codec::{Read, Wire as _};
use quorate_store::command::END_MARKER_FORMAT;
use quorate_store::{Ancestor, Epoch, Replaced};

use super::*;
use crate::catalog::UploadEnd;
use crate::end_marker::MarkerName;
use crate::record::Trailing;
use crate::window::Loss;

fn number() -> String {
    format!("backup {FORMAT}")
}

fn epoch() -> Epoch {
    Epoch::decode(&mut Read::new((1..=24).collect())).unwrap()
}

#[test]
fn a_record_keeps_its_bytes() {
    let timeline = Timeline {
        id: FIRST,
        root: TimelineId(2),
        first_revision: 3,
        inherited_writes: 4,
        ancestors: vec![Ancestor { id: TimelineId(5), first_revision: 6, last_revision: 7 }],
        replaced: vec![Replaced { id: TimelineId(8), client_writes: 9 }],
    };
    let mut record = Record::new(10, timeline, 11, 12);
    let point = Point::new(13, 14, 15);
    record.last_upload = Some(UploadEnd { point, client_writes: 16, epoch: epoch() });
    record.window.check(&[point], UnixMs(17), Some(std::time::Duration::from_millis(18)));
    record.window.loss = Some(Loss { noticed_ms: 19, first_index: 20 });
    record.confirmed = Trailing(Some(Point::new(21, 22, 23)));
    quorate_encodings::check(&number(), "record", |section| {
        section.bytes("content", &record.to_bytes());
    });
}

#[test]
fn an_end_marker_keeps_its_name_and_its_bytes() {
    let previous = UploadEnd { point: Point::new(1, 2, 3), client_writes: 4, epoch: epoch() };
    let upload = UploadEnd { point: Point::new(5, 6, 7), client_writes: 8, epoch: epoch() };
    let Request::Put(name, content) = MarkerName::after(Some(previous)).put(upload) else {
        panic!("a marker is written with a put");
    };
    quorate_encodings::check(
        &format!("data format {END_MARKER_FORMAT}"),
        "end marker",
        |section| {
            section.text("name", name);
            section.bytes("content", &content);
        },
    );
}

#[test]
fn a_log_chunk_keeps_its_name_and_its_bytes() {
    let chunk = LogChunk { first: 1, end: Point::new(2, 3, 4), writer: 5 };
    let mut content = Vec::new();
    LogEntries::encode(300, b"command", &mut content);
    LogEntries::encode(301, b"", &mut content);
    let trailer = Trailer { digest: 6, client_writes: 7, epoch: epoch() };
    let Request::Put(name, content) = LogEntries::put(&chunk, content, Some(trailer)) else {
        panic!("a chunk is written with a put");
    };
    quorate_encodings::check(&number(), "log", |section| {
        section.text("name", prefix_of(FIRST) + &name);
        section.bytes("content", &content);
    });
}

/// The frames in its parts are those of a state transfer, which the data format covers.
#[test]
fn a_full_copy_keeps_its_names_and_its_framing() {
    let source = Source::new();
    let mut upload = CopyUpload::new(source.repository.clone(), Point::new(1, 2, 3), 4, 8);
    for frame in [&b"first"[..], b"second"] {
        upload.add(frame).unwrap();
    }
    let objects = source.store.0.borrow().clone();
    let (name, content) = objects.first_key_value().unwrap();
    let copy = FullCopy { point: Point::new(1, 2, 3), parts: 5, bytes: 6 };
    quorate_encodings::check(&number(), "copy", |section| {
        section.text("name", copy.name());
        section.text("part name", name);
        section.bytes("part", content.as_ref().unwrap());
    });
}
