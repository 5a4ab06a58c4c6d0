//! Tests the store through its commands, its reads and its encodings.

mod allocator;
mod extremes;
mod formats;
mod hostile;
mod imports;
mod jobs;
mod mirror;
mod model;
mod scripts;
mod support;
mod tenants;
