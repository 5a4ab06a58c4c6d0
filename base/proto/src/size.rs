//! Formats sizes for the output of commands.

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
