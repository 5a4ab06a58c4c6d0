//! Flags, variables and the configuration file.

mod file;
mod flags;
mod rules;
mod security;
