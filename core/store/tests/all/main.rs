//! Tests the store through its commands, its reads and its encodings.

mod allocator;
mod auth_memory;
mod digest;
mod extremes;
mod footprint;
mod formats;
mod hostile;
mod mirror;
mod model;
mod reads;
mod rights;
mod scripts;
mod support;
mod undo_marks;
