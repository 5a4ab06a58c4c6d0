//! The long forms of the slowest tests: `cargo test --test full`.

#[allow(dead_code, reason = "these tests use only a part")]
mod member;
mod panic_check;
mod v3 {
    mod large;
}

const IS_FULL: bool = true;
