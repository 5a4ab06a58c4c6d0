//! Compares the encodings of public types with the ledger.

mod commands;
mod files;
mod messages;
mod state;

use std::ops::RangeInclusive;

use quorate_store::command::{FIRST_FORMAT, FORMAT};

/// The data formats that this build writes: an upgraded cluster keeps its format until the consent.
const DATA_FORMATS: RangeInclusive<u8> = FIRST_FORMAT..=FORMAT;
