//! Reads the times in flags and settings, and formats times for responses, logs and commands.

use std::time::{SystemTime, UNIX_EPOCH};

use chrono::{DateTime, NaiveDateTime, SecondsFormat, Utc};

/// The last millisecond whose year has four digits.
const END_OF_9999_MS: u64 = 253_402_300_799_999;

/// The spellings of a time before its zone, with each comma replaced by a point. The last one is
/// that of [`rfc1123`].
const LAYOUTS: [&str; 5] = ["%FT%T%.f", "%F %T%.f", "%FT%R", "%F %R", "%a. %d %b %Y %T"];
/// Other spellings of `Z`. The first one is Go's.
const UTC_NAMES: [&str; 3] = ["+0000 UTC", "UTC", "GMT"];

/// Why a text is not a point in time.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum TimeError {
    /// It is not a date with a time of day, or it is before 1970.
    #[error("expected a time such as 2026-12-24T18:30:00+01:00")]
    Invalid,
    /// It would be a different point in time on each machine.
    #[error("the time has no time zone: add its offset, such as +01:00, or Z if it is in UTC")]
    MissingZone,
    /// Names of zones are ambiguous: three zones are called CST.
    #[error("the time must end with its offset, such as +01:00, or with Z if it is in UTC")]
    UnknownZone,
}

/// Formats milliseconds since 1970 as `2000-02-29T12:34:56.120Z`, up to the end of the year 9999.
pub fn rfc3339(unix_ms: u64) -> String {
    utc(unix_ms).to_rfc3339_opts(SecondsFormat::Millis, true)
}

/// Parses a time with a zone as milliseconds since 1970. Besides RFC 3339, accepts the usual
/// spellings of people and of `date`, such as `2026-12-24 18:30 +01`. Ignores case.
///
/// # Errors
/// [`TimeError`].
pub fn parse(text: &str) -> Result<u64, TimeError> {
    let mut text = text.trim().to_ascii_uppercase().replace(',', ".");
    if let Some(time) = UTC_NAMES.iter().find_map(|name| text.strip_suffix(name)) {
        text = format!("{time}Z");
    }
    for layout in LAYOUTS {
        let Ok((_, zone)) = NaiveDateTime::parse_and_remainder(&text, layout) else { continue };
        if zone.is_empty() {
            return Err(TimeError::MissingZone);
        }
        // The seconds are invalid, so only the layout without seconds has matched.
        if zone.starts_with(':') {
            return Err(TimeError::Invalid);
        }
        let time = DateTime::parse_from_str(&text, &format!("{layout} %#z"));
        let time = time.or(Err(TimeError::UnknownZone))?;
        return time.timestamp_millis().try_into().or(Err(TimeError::Invalid));
    }
    Err(TimeError::Invalid)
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
    fn the_usual_spellings_of_a_time_are_equal() {
        let time = 951_827_640_000;
        for text in [
            "2000-02-29T12:34:00Z",
            "2000-02-29t12:34:00z",
            "2000-02-29T12:34Z",
            "2000-02-29T13:34:00+01:00",
            "2000-02-29T13:34:00+0100",
            "2000-02-29T13:34+01",
            "2000-02-29 13:34:00 +0100",
            "2000-02-29 07:04-05:30",
            "2000-02-29 12:34:00 UTC",
            "2000-02-29 12:34 utc",
            "2000-02-29 12:34:00 +0000 UTC",
            "2000-02-29T12:34:00Z\r",
            &rfc3339(time),
            &rfc1123(time),
        ] {
            assert_eq!(parse(text), Ok(time), "{text}");
        }
        assert_eq!(parse("2000-02-29T13:34:00,120999999+01:00"), Ok(time + 120));
    }

    #[test]
    fn the_zone_of_a_time_is_never_guessed() {
        for (text, error) in [
            ("2000-02-29T12:34:00", TimeError::MissingZone),
            ("2000-02-29 12:34", TimeError::MissingZone),
            ("2000-02-29 12:34:00,5", TimeError::MissingZone),
            ("2000-02-29 12:34 CST", TimeError::UnknownZone),
            ("2000-02-29 12:34 UTC+1", TimeError::UnknownZone),
            ("2000-02-29 12:34 +0100 UTC", TimeError::UnknownZone),
            ("2000-02-29 02:34 PM UTC", TimeError::UnknownZone),
            ("2000-02-29T12:34:00Z later", TimeError::UnknownZone),
            ("2000-02-29T12:34:99Z", TimeError::Invalid),
            ("2000-02-30T12:34:00Z", TimeError::Invalid),
            ("24-12-26 12:34Z", TimeError::Invalid),
            ("2000-02-29", TimeError::Invalid),
            ("", TimeError::Invalid),
        ] {
            assert_eq!(parse(text), Err(error), "{text}");
        }
    }

    #[test]
    fn later_times_are_clamped_to_the_year_9999() {
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
