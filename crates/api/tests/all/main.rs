//! Tests the APIs, with members in this process.

mod fast_path;
mod metrics;
mod v2_golden;
mod v3;

use quorate_embedded::{Member, block_on};

/// Whether tests have their long form, as in `full.rs`.
const IS_FULL: bool = false;

#[test]
#[should_panic(expected = "a bug in a task")]
fn panic_in_a_task_fails_the_test() {
    block_on(async {
        let member = Member::start().await;
        let _ = tokio::spawn(async { panic!("a bug in a task") }).await;
        member.stop().await;
    });
}
