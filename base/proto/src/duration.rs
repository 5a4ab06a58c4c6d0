//! Durations in Go's syntax, which etcd and its tools use: `1h30m`, `1.5s`, `100ms`, `-2us`, `0`.
//!
//! Unlike Go, it also accepts `d` for 24 hours.

use std::time::Duration;

/// Why a text is not a duration. The texts begin with Go's.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DurationError {
    /// The syntax is invalid, or the duration is longer than 292 years.
    #[error("time: invalid duration {0:?}: the units are ms, s, m, h and d, as in 1h30m")]
    Invalid(String),
    /// The text is a number other than 0.
    #[error("time: missing unit in duration {0:?}: write {0}s, {0}m, {0}h or {0}d")]
    MissingUnit(String),
    /// The duration is negative where it must not be.
    #[error("time: negative duration {0:?}")]
    Negative(String),
}

/// Reads a duration that is not negative.
///
/// # Errors
/// [`DurationError`].
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    let ns = u64::try_from(parse_ns(text)?);
    let ns = ns.map_err(|_| DurationError::Negative(text.to_owned()))?;
    Ok(Duration::from_nanos(ns))
}

/// Reads a duration in nanoseconds, which can be negative.
///
/// # Errors
/// [`DurationError::Invalid`], [`DurationError::MissingUnit`].
pub fn parse_ns(text: &str) -> Result<i64, DurationError> {
    let magnitude = text.trim_prefix(['-', '+']);
    let Some(ns) = unsigned_ns(magnitude) else {
        if magnitude.parse::<f64>().is_ok() && unsigned_ns(&format!("{magnitude}ns")).is_some() {
            return Err(DurationError::MissingUnit(text.to_owned()));
        }
        return Err(DurationError::Invalid(text.to_owned()));
    };
    Ok(if text.starts_with('-') { -ns } else { ns })
}

fn unsigned_ns(text: &str) -> Option<i64> {
    if text == "0" {
        return Some(0);
    }
    let mut rest = text;
    let mut total = 0_i64;
    loop {
        let is_digit = |c: char| c.is_ascii_digit() || c == '.';
        let (number, tail) = rest.split_at(rest.find(|c| !is_digit(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_digit).unwrap_or(tail.len()));
        let unit_ns = match unit {
            "ns" => 1.0,
            "us" | "µs" | "μs" => 1e3,
            "ms" => 1e6,
            "s" => 1e9,
            "m" => 60e9,
            "h" => 3_600e9,
            "d" => 86_400e9,
            _ => return None,
        };
        let ns = (number.parse::<f64>().ok()? * unit_ns).round();
        // The cast would saturate.
        if ns >= i64::MAX as f64 {
            return None;
        }
        total = total.checked_add(ns as i64)?;
        if tail.is_empty() {
            return Some(total);
        }
        rest = tail;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_go_reads_them() {
        for (text, ns) in [
            ("0", 0),
            ("0s", 0),
            ("5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("1.5h", 5_400_000_000_000),
            ("1d12h", 129_600_000_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("0.1s", 100_000_000),
            ("100ms", 100_000_000),
            ("3us4ns", 3_004),
            ("2µs", 2_000),
            ("-2m", -120_000_000_000),
            ("+1s", 1_000_000_000),
        ] {
            assert_eq!(parse_ns(text), Ok(ns), "{text}");
        }
        for text in
            ["", "s", ".s", "1.2.3s", "1w", "h1", "-", "1 s", "9999999999h", "2562047h2562047h"]
        {
            assert_eq!(parse_ns(text), Err(DurationError::Invalid(text.to_owned())));
        }
        assert!(parse("-1s").is_err());
    }

    #[test]
    fn a_bare_number_lacks_a_unit() {
        assert_eq!(
            parse("30").unwrap_err().to_string(),
            "time: missing unit in duration \"30\": write 30s, 30m, 30h or 30d"
        );
        assert_eq!(parse("1.5"), Err(DurationError::MissingUnit("1.5".to_owned())));
    }
}
