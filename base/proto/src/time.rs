//! Formats points in time for responses, logs and the output of commands.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, SecondsFormat, Utc};

/// The last millisecond whose year has four digits.
const END_OF_9999_MS: u64 = 253_402_300_799_999;

/// Formats milliseconds since 1970 as `2000-02-29T12:34:56.120Z`, up to the end of the year 9999.
pub fn rfc3339(unix_ms: u64) -> String {
    utc(unix_ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses a time with a zone as milliseconds since 1970. Returns `None` for an earlier time, too.
pub fn parse_rfc3339(text: &str) -> Option<u64> {
    let time = DateTime::parse_from_rfc3339(text).ok()?;
    time.timestamp_millis().try_into().ok()
}

/// Formats milliseconds since 1970 as `Tue, 29 Feb 2000 12:34:56 GMT`, up to the same time.
pub fn rfc1123(unix_ms: u64) -> String {
    utc(unix_ms).format("%a, %d %b %Y %T GMT").to_string()
}

/// Milliseconds since 1970, or 0 for an earlier time.
pub fn unix_ms(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

fn utc(unix_ms: u64) -> DateTime<Utc> {
    DateTime::from_timestamp_millis(unix_ms.min(END_OF_9999_MS).cast_signed())
        .expect("chrono supports the year 9999")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_in_utc_with_a_fixed_width() {
        assert_eq!(rfc3339(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(rfc3339(951_827_696_120), "2000-02-29T12:34:56.120Z");
        assert_eq!(rfc1123(0), "Thu, 01 Jan 1970 00:00:00 GMT");
        assert_eq!(rfc1123(951_827_696_120), "Tue, 29 Feb 2000 12:34:56 GMT");
    }

    #[test]
    fn later_times_are_clamped_to_the_year_9999() {
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
