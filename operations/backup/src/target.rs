//! The moment to restore, and how times are printed.

use std::fmt;

use chrono::{DateTime, SecondsFormat};
use quorate_store::{UnixMs, wire};

/// The moment to restore.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RecoveryTarget {
    /// The end of the backup.
    Latest,
    /// Directly after the write with this revision.
    Revision(u64),
    /// Before the first write that was requested after this time, by the clock of the member that
    /// received it, unless that clock was evidently wrong.
    Time(UnixMs),
}

wire! {
    enum RecoveryTarget { 1 => Latest, 2 => Revision(revision), 3 => Time(time), } else "moment"
}

impl fmt::Display for RecoveryTarget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => write!(out, "the latest writes"),
            Self::Revision(revision) => write!(out, "revision {revision}"),
            Self::Time(time) => rfc3339(*time).fmt(out),
        }
    }
}

/// Formats a time as `--at` accepts it, in UTC and with milliseconds.
pub fn rfc3339(time: UnixMs) -> impl fmt::Display {
    const END_OF_9999: u64 = 253_402_300_799_999;
    DateTime::from_timestamp_millis(time.0.min(END_OF_9999).cast_signed())
        .expect("chrono supports the year 9999")
        .to_rfc3339_opts(SecondsFormat::Millis, true)
}
