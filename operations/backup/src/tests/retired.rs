//! A backup with tenant data is refused, although older objects could be restored.

use std::ops::ControlFlow;

use quorate_store::codec::Write as _;
use quorate_store::retired::TENANTS_REMOVED;

use super::*;

/// Frames of a full copy: a row of kind 14, one of kind 15, and a value with tag 4.
const FRAMES: [&[u8]; 3] = [
    b"\x02\x09\0\0\0\x0e\x01\0\0\0\0\0\0\0",
    b"\x02\x09\0\0\0\x0f\x01\0\0\0\0\0\0\0",
    b"\x04\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\0\0\0\0\x01k\0",
];

impl Source {
    /// Uploads a chunk with the envelope of a command in format 5. Returns the name of the chunk.
    fn upload_retired_command(&mut self) -> String {
        let mut command = vec![0; 61];
        command[0] = 5;
        command[1] = 18;
        let mut content = Vec::new();
        LogEntries::encode(1, &command, &mut content);
        let index = self.uploaded + 1;
        let chunk = LogChunk { first: index, end: Point { index, ..self.now() } };
        self.store.execute(LogEntries::put(&chunk, content, None)).unwrap();
        chunk.name()
    }

    /// Replaces all but the first frame of a full copy.
    fn replace_frames(&self, copy: &FullCopy, frame: &[u8]) {
        let name = copy.part_name(0);
        let mut old = quorate_store::codec::Read::new(self.repository.get(&name).unwrap());
        let mut part = Vec::new();
        part.bytes(&old.bytes().unwrap());
        part.bytes(frame);
        self.repository.put(&name, part).unwrap();
    }

    fn replay_period(&self, position: usize) -> Result<ControlFlow<()>, BackupError> {
        let mut visit = |_: &Store, _: &dyn Values| ControlFlow::Continue(());
        replay(&self.repository, &self.catalog(), position, &mut journal(), &mut visit)
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, BackupError>, object: &str) {
    let error = result.map(drop).unwrap_err();
    assert!(matches!(&error, BackupError::Retired(name) if name == object), "{error}");
    assert!(error.to_string().ends_with(TENANTS_REMOVED), "{error}");
}

#[test]
fn a_retired_command_is_neither_a_gap_nor_corruption() {
    let mut source = Source::filled();
    let chunk = source.upload_retired_command();
    for target in [Latest, Revision(31), Time(UnixMs(305))] {
        assert_refused(source.restore(target), &chunk);
    }
    assert_refused(source.replay_period(2), &chunk);
    assert_refused(verify(&source.repository, &mut journal()), &chunk);
    assert_refused(source.repository.entries_of(source.catalog().log.last().unwrap()), &chunk);
}

#[test]
fn a_retired_full_copy_is_not_replaced_by_an_older_one() {
    for frame in FRAMES {
        let source = Source::filled();
        let copy = source.catalog().copies[2];
        source.replace_frames(&copy, frame);
        for target in [Latest, Revision(26), Time(UnixMs(260))] {
            assert_refused(source.restore(target), &copy.name());
        }
        assert_refused(source.replay_period(2), &copy.name());
        assert_refused(verify(&source.repository, &mut journal()), &copy.name());
    }
}

#[test]
fn a_corrupt_object_does_not_hide_a_retired_one() {
    let source = Source::filled();
    let catalog = source.catalog();
    source.truncate(&catalog.log[3].name());
    source.replace_frames(&catalog.copies[2], FRAMES[0]);
    assert_refused(source.restore(Revision(18)), &catalog.copies[2].name());
}
