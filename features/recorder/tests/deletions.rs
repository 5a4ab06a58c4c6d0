//! The limits of a search for deletions.

use quorate_proto::inspect::DeletionsRequest;
use quorate_recorder::{Batch, Deletions, TooManyDeletions, Write};
use quorate_store::{Position, Revision, UnixMs};

fn search(count: u64) -> Result<Deletions, TooManyDeletions> {
    let mut deletions = Deletions::new(&DeletionsRequest::default());
    for number in 0..count {
        let position = Position::start_of(Revision::new(number + 2));
        let write = Write {
            key: format!("/registry/secrets/a/{number}").into_bytes().into(),
            position,
            time: UnixMs(number),
            before: Some("k8s:enc:aescbc:v1:key:x".into()),
            after: None,
        };
        deletions.add(Batch::of(vec![write], None, position))?;
    }
    Ok(deletions)
}

#[test]
fn deletions_beyond_the_limits_are_split_and_then_refused() {
    let response = search(10_000).unwrap().finish(&[]);
    assert!(response.more && response.incidents.len() == 100);
    assert_eq!(response.incidents[0].title, "secret/9950 and 49 more");
    assert!(search(1_000_000).is_err());
}
