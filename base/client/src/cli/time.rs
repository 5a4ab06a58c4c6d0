//! The time syntax of all programs: `5m` means five minutes ago, or for five minutes.
//!
//! [`duration`] reads the units. A bare number keeps the meaning that it has in etcd's tools: a
//! revision for a point in time, and seconds for a TTL.

use std::time::SystemTime;

use quorate_proto::duration;
use quorate_proto::inspect::Moment;
use quorate_proto::time::{parse_rfc3339, unix_ms};

/// The name of a point in time in the help.
pub const MOMENT: &str = "DURATION|TIME|REVISION";

const EXPECTED_MOMENT: &str = "expected a duration such as 5m or 2d, a timestamp such as \
    2026-12-24T18:30:00Z, or a positive revision";

/// Parses a revision, a duration before now, or a timestamp. Sets exactly one field of the result.
///
/// # Errors
/// What was expected, as a text for the user.
pub fn moment(text: &str) -> Result<Moment, &'static str> {
    let moment = optional_moment(text)?;
    if moment.revision <= 0 && moment.time == 0 {
        return Err(EXPECTED_MOMENT);
    }
    Ok(moment)
}

/// Like [`moment`], but also accepts a revision below 1, which etcdctl reads as "not set".
///
/// # Errors
/// What was expected, as a text for the user.
pub fn optional_moment(text: &str) -> Result<Moment, &'static str> {
    if let Ok(revision) = text.parse() {
        return Ok(Moment { revision, time: 0 });
    }
    let ago = |ago| SystemTime::now().checked_sub(ago).map_or(0, unix_ms);
    let time = parse_rfc3339(text).or(duration::parse(text).ok().map(ago));
    Ok(Moment { revision: 0, time: time.ok_or(EXPECTED_MOMENT)?.max(1) })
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
        for text in ["0", "-1", "-5m", "5x", "2026-12-24T18:30:00", "1969-01-01T00:00:00Z", ""] {
            assert_eq!(moment(text), Err(EXPECTED_MOMENT), "{text}");
        }
        assert_eq!(optional_moment("0"), Ok(Moment::default()));
    }

    #[test]
    fn durations_are_rounded_up_to_seconds() {
        assert_eq!(["5", "-1", "5m", "1500ms"].map(seconds), [5, -1, 300, 2].map(Ok));
        assert!(["", "5x", "-5m", "1.5"].map(seconds).iter().all(Result::is_err));
    }
}
