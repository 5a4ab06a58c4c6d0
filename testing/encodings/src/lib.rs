//! Checks that no stored or sent encoding changes under its format number.
//!
//! The ledger, `testdata/encodings.txt`, has what each number has written for fixed inputs. A test
//! encodes these inputs with the current number, in a call of [`check`]. `UPDATE=1` appends missing
//! lines, but never changes one. So a new encoding passes only with a new number.
//!
//! Tests of public types are in this crate. Those of private types are beside these types.

mod commands;
mod ledger;

pub use commands::{Commands, SeededLog};
pub use ledger::{Section, check, encoded, known_tags};
