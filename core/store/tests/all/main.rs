//! Tests the store through its commands, its reads and its encodings.

mod allocator;
mod digest;
mod extremes;
mod footprint;
mod formats;
mod hostile;
mod mirror;
mod model;
mod reads;
mod scripts;
mod support;
mod undo_marks;
