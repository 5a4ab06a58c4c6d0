//! Tests that a panic of the server fails its test.
//!
//! The check recognises the thread of a test by the `::` in its name, so this must be a module.

use quorate_embedded::{Member, block_on};

#[test]
#[should_panic(expected = "a bug in a task")]
fn panic_in_a_task_fails_the_test() {
    block_on(async {
        let member = Member::start().await;
        let _ = tokio::spawn(async { panic!("a bug in a task") }).await;
        member.stop().await;
    });
}
