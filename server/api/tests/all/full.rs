//! The long forms of the slowest tests: `cargo test --test full`.

mod v3 {
    mod large;
}

const IS_FULL: bool = true;
