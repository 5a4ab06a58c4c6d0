//! Reads the sizes in flags and settings, and formats sizes for the output of commands.

/// Why a text is not a size.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SizeError {
    /// The syntax is invalid, or the size is not a whole number of bytes below 8 EiB.
    #[error("expected a number of bytes, or a size such as 500MB or 8GiB")]
    Invalid,
    /// The unit is one letter, which is decimal in Kubernetes, and binary in Docker and systemd.
    #[error("the unit is ambiguous: write {0}B for powers of 1000, or {0}iB for powers of 1024")]
    Ambiguous(String),
}

/// Reads a number of bytes. `8GB` is decimal, `8GiB` and `8Gi` are binary. Ignores case.
///
/// # Errors
/// [`SizeError`].
pub fn parse(text: &str) -> Result<u64, SizeError> {
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    let number_len = text.find(|c: char| !c.is_ascii_digit() && c != '.');
    let (number, unit) = text.split_at(number_len.ok_or(SizeError::Invalid)?);
    let value: f64 = number.parse().or(Err(SizeError::Invalid))?;
    let unit = unit.trim_prefix(' ').to_ascii_uppercase();
    let (prefix, suffix) = unit.split_at_checked(1).ok_or(SizeError::Invalid)?;
    let exponent = "BKMGT".find(prefix).ok_or(SizeError::Invalid)?;
    let base: f64 = match (exponent, suffix) {
        (0, "") if value.fract() == 0.0 => 1.0,
        (1.., "B") => 1000.0,
        (1.., "I" | "IB") => 1024.0,
        (1.., "") => return Err(SizeError::Ambiguous(format!("{number}{prefix}"))),
        _ => return Err(SizeError::Invalid),
    };
    let bytes = (value * base.powi(exponent as i32)).round();
    // The cast would saturate, and many settings read 0 as "no limit".
    if bytes >= i64::MAX as f64 || bytes == 0.0 && value > 0.0 {
        return Err(SizeError::Invalid);
    }
    Ok(bytes as u64)
}

/// `20 kB`, `1.5 MB`: decimal units, with one decimal below 10.
pub fn size(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"].iter();
    let mut unit = units.next();
    while value >= 1000.0 {
        value /= 1000.0;
        unit = units.next();
    }
    let value = (value * 10.0 + 0.5).floor() / 10.0;
    let digits = usize::from(value < 10.0 && bytes >= 10);
    format!("{value:.digits$} {}", unit.expect("a u64 is below 19 EB"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_with_an_i_are_binary_and_the_others_decimal() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("512B", 512),
            ("18446744073709551615", u64::MAX),
            ("8GB", 8_000_000_000),
            ("8gb", 8_000_000_000),
            ("8GiB", 8 << 30),
            ("8Gi", 8 << 30),
            ("512mi", 512 << 20),
            ("1.5GiB", 3 << 29),
            ("2TB", 2_000_000_000_000),
            ("64KiB", 64 << 10),
            (&size(20_000), 20_000),
            (&size(1_100_000), 1_100_000),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn unclear_sizes_are_refused() {
        let malformed = ["", "GB", "-1GB", "1.5", "1.5B", "1,5GB", "8GB x", "8 ", "8XB", "8é"];
        for text in malformed.into_iter().chain(["8BB", "0.0001kB", "99999999TiB"]) {
            assert_eq!(parse(text), Err(SizeError::Invalid), "{text}");
        }
        assert_eq!(
            parse("512m").unwrap_err().to_string(),
            "the unit is ambiguous: write 512MB for powers of 1000, or 512MiB for powers of 1024"
        );
    }
}
