//! Flags, variables and the configuration file.

mod file;
mod flags;
mod help;
mod rules;
mod security;
