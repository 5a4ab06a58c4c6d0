//! The time syntax of all programs: `5m` means five minutes ago, or for five minutes.
//!
//! [`duration`] reads the units. A bare number keeps the meaning that it has in etcd's tools: a
//! revision for a point in time, and seconds for a TTL.

use std::time::SystemTime;

use quorate_proto::duration;
use quorate_proto::inspect::Moment;
use quorate_proto::time::{self, TimeError, unix_ms};

/// The name of a point in time in the help.
pub const MOMENT: &str = "DURATION|TIME|REVISION";

/// Why a text is not a point in time.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum MomentError {
    /// It has none of the three forms.
    #[error(
        "expected a duration such as 5m or 2d, a timestamp such as 2026-12-24T18:30:00+01:00, or \
         a positive revision"
    )]
    Invalid,
    /// It is a timestamp without a valid zone.
    #[error(transparent)]
    Zone(TimeError),
}

/// Parses a revision, a duration before now, or a timestamp. Sets exactly one field of the result.
///
/// # Errors
/// [`MomentError`].
pub fn moment(text: &str) -> Result<Moment, MomentError> {
    let moment = optional_moment(text)?;
    if moment.revision <= 0 && moment.time == 0 {
        return Err(MomentError::Invalid);
    }
    Ok(moment)
}

/// Like [`moment`], but also accepts a revision below 1, which etcdctl reads as "not set".
///
/// # Errors
/// [`MomentError`].
pub fn optional_moment(text: &str) -> Result<Moment, MomentError> {
    if let Ok(revision) = text.parse() {
        return Ok(Moment { revision, time: 0 });
    }
    let time = match (duration::parse(text), time::parse(text)) {
        (Ok(ago), _) => SystemTime::now().checked_sub(ago).map_or(0, unix_ms),
        (_, Ok(time)) => time,
        (_, Err(TimeError::Invalid)) => return Err(MomentError::Invalid),
        (_, Err(error)) => return Err(MomentError::Zone(error)),
    };
    Ok(Moment { revision: 0, time: time.max(1) })
}

/// Parses a number of seconds, or a duration, which is rounded up to whole seconds.
///
/// # Errors
/// What was expected, as a text for the user.
pub fn seconds(text: &str) -> Result<i64, &'static str> {
    let rounded = || duration::parse(text).map(|duration| duration.as_secs_f64().ceil() as i64);
    text.parse().or_else(|_| rounded()).or(Err("expected seconds, or a duration such as 5m"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_is_a_revision_a_timestamp_or_a_duration_before_now() {
        assert_eq!(moment("7"), Ok(Moment { revision: 7, time: 0 }));
        for text in ["1970-01-01T00:00:01.5Z", "1970-01-01 01:00:01.500+01:00"] {
            assert_eq!(moment(text), Ok(Moment { revision: 0, time: 1_500 }));
        }
        let five_minutes_ago = || unix_ms(SystemTime::now()) - 300_000;
        let min = five_minutes_ago();
        let parsed = moment("5m").unwrap();
        let max = five_minutes_ago();
        assert!(parsed.revision == 0 && (min..=max).contains(&parsed.time), "{parsed:?}");
        for text in ["0", "-1", "-5m", "5x", "1969-01-01T00:00:00Z", ""] {
            assert_eq!(moment(text), Err(MomentError::Invalid), "{text}");
        }
        assert_eq!(moment("2026-12-24T18:30:00"), Err(MomentError::Zone(TimeError::MissingZone)));
        assert_eq!(optional_moment("0"), Ok(Moment::default()));
    }

    #[test]
    fn durations_are_rounded_up_to_seconds() {
        assert_eq!(["5", "-1", "5m", "1500ms"].map(seconds), [5, -1, 300, 2].map(Ok));
        assert!(["", "5x", "-5m", "1.5"].map(seconds).iter().all(Result::is_err));
    }
}
