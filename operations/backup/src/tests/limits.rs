//! Backups that are a hundred times larger than the constants that split them.

use super::*;
use crate::search::SEARCH_CHUNKS;

#[test]
fn a_copy_of_a_thousand_parts_is_restored() {
    let mut source = Source::new();
    source.write_up_to(1_000, 0);
    let mut sending = Sending::begin(&mut source.state_machine, HoldPurpose::FullCopy);
    let digest = source.state_machine.state().digest();
    // Each frame is longer than a part.
    let mut upload = CopyUpload::new(source.repository.clone(), source.now(), digest, 20);
    upload.add(&sending.head()).unwrap();
    let mut more = true;
    while more {
        let mut frame = Vec::new();
        let next = sending.frame(&source.state_machine, &source.log, 512, 1, &mut frame);
        more = next.unwrap();
        upload.add(&frame).unwrap();
    }
    upload.add(&sending.end().unwrap()).unwrap();
    assert!(upload.finish(&|| {}).unwrap().parts > 900);
    assert_eq!(source.revision_at(Latest), Some(1_000));
}

#[test]
fn a_time_is_found_among_thousands_of_misdated_chunks() {
    let mut source = Source::new();
    let last = 100 * SEARCH_CHUNKS as u64 + 10;
    for revision in 2..=last {
        source.clock = if (5..last - 5).contains(&revision) { 3_600_000 } else { 0 };
        source.write_up_to(revision, 0);
        source.upload();
        if revision == 2 {
            source.copy(0).finish(&|| {}).unwrap();
        }
    }
    let error = source.restore(Time(UnixMs(12_345))).unwrap_err().to_string();
    assert!(error.contains("revision 1234 is only the closest match"), "{error}");
    assert_eq!(source.revision_at(Latest), Some(last));
    source.copy(0).finish(&|| {}).unwrap();
    source.expire(u64::MAX);
    assert_eq!((source.count("full"), source.count("log")), (1, 1));
}

#[test]
fn a_replayed_compaction_is_purged_in_many_steps() {
    let mut source = Source::filled();
    source.write_up_to(500, 0);
    source.apply(&Operation::Compact { revision: 500 }, 5_000);
    source.upload();
    let mut state_machine = source.restore(Latest).unwrap().state_machine;
    assert_eq!(state_machine.purge(1), quorate_member::Purged::All);
}
