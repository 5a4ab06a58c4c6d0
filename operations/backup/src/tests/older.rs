//! An object in an older format is neither corrupt, nor absent, unless its whole folder is older.

use super::*;

fn older(name: &str) -> BackupError {
    BackupError::Older(name.into())
}

#[track_caller]
fn assert_refused<T>(result: Result<T, BackupError>) {
    let error = result.map(drop).unwrap_err();
    assert!(matches!(error, BackupError::Older(_)), "{error}");
}

#[test]
fn an_older_chunk_fails_the_survey_although_the_record_is_missing() {
    let source = Source::filled();
    source.break_object(&source.catalog().log[5].name(), older);
    assert_refused(source.location.survey());
}

#[test]
fn a_corrupt_object_does_not_hide_an_older_one() {
    let source = Source::filled();
    let copies = source.catalog().copies;
    source.truncate(&copies[2].name());
    source.break_object(&copies[1].name(), older);
    assert_refused(source.restore(Latest));
    assert_refused(verify(&source.repository, &mut journal()));
}
