//! Prints responses in the selected format.
//!
//! Each line is escaped (PRINT-1), unless the command imitates etcdctl.

use std::fmt::Display;
use std::io::Write as _;
use std::time::Duration;

use clap::ValueEnum;
use prost::Name;
use quorate_kubernetes::{Error, View, decode};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::text::escape;
use unicode_width::UnicodeWidthStr as _;

use quorate_client::cli::failure::Failure;

use crate::message;

pub(crate) use quorate_proto::size::size;

/// `--write-out`.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Format {
    Simple,
    Json,
    Fields,
    Table,
    Protobuf,
}

impl Format {
    pub(crate) fn parse(name: &str) -> Result<Self, Failure> {
        let text = "unsupported output format: expected simple, json, fields, table or protobuf";
        Self::from_str(name, true).map_err(|_| Failure::feature(text))
    }
}

/// Prints to standard output.
#[derive(Clone, Copy)]
pub(crate) struct Printer {
    pub(crate) format: Format,
    hex: bool,
    /// What is shown of Kubernetes' objects.
    pub(crate) view: View,
    /// Values are decoded even where etcdctl prints bytes.
    decodes: bool,
    /// Names are printed as they are, as etcdctl does.
    is_verbatim: bool,
}

impl Printer {
    pub(crate) fn new(format: Format, hex: bool) -> Self {
        Self { format, hex, view: View::default(), decodes: false, is_verbatim: false }
    }

    /// A printer for a command whose output is etcdctl's, byte for byte.
    pub(crate) fn verbatim(self) -> Self {
        Self { is_verbatim: true, ..self }
    }

    pub(crate) fn with_view(self, view: View, decodes: bool) -> Result<Self, Failure> {
        if decodes && self.format != Format::Simple {
            let text = "--decode prints YAML and requires `--write-out=simple`";
            return Err(Failure::arguments(text));
        }
        Ok(Self { view, decodes, ..self })
    }

    /// Prints a response. `simple` writes the human-readable form.
    pub(crate) fn response(
        &self,
        response: &impl Name,
        simple: impl FnOnce(&mut Text),
    ) -> Result<(), Failure> {
        match self.format {
            Format::Simple => {
                let mut text = Text { bytes: Vec::new(), printer: *self };
                simple(&mut text);
                self.bytes(&text.bytes)
            }
            Format::Json if self.hex => self.line(message::hex_json(response)),
            Format::Json => self.line(message::json(response)),
            Format::Fields => self.bytes(self.fields(response).as_bytes()),
            Format::Protobuf => self.bytes(&response.encode_to_vec()),
            Format::Table => Err(self.unsupported()),
        }
    }

    /// A message in the format `fields`.
    pub(crate) fn fields(&self, message: &impl Name) -> String {
        message::fields(message, self.hex)
    }

    /// Prints items as a table, or in the simple format separated by commas. `row` returns headings
    /// and cells.
    pub(crate) fn rows<T: Default>(
        &self,
        items: &[T],
        row: impl Fn(&T) -> Row,
    ) -> Result<(), Failure> {
        let (heading, mut rows) = cells(items, row);
        if !self.is_verbatim {
            escape_cells(&mut rows);
        }
        match self.format {
            Format::Table => self.bytes(table(&heading, &rows).as_bytes()),
            _ => self.lines(rows.iter().map(|row| row.join(", "))),
        }
    }

    /// Prints a response that consists of items, in the simple format as columns. `row` returns
    /// headings and cells.
    pub(crate) fn columns<T: Default>(
        &self,
        response: &impl Name,
        items: &[T],
        row: impl Fn(&T) -> Row,
    ) -> Result<(), Failure> {
        match self.format {
            Format::Table => self.rows(items, row),
            _ => self.response(response, |out| out.lines(columns(items, row))),
        }
    }

    pub(crate) fn line(&self, line: impl Display) -> Result<(), Failure> {
        self.lines([line])
    }

    pub(crate) fn lines(&self, lines: impl IntoIterator<Item: Display>) -> Result<(), Failure> {
        let mut text = Text { bytes: Vec::new(), printer: *self };
        text.lines(lines);
        self.bytes(&text.bytes)
    }

    /// Prints bytes that their format has encoded already.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        let mut out = std::io::stdout().lock();
        out.write_all(bytes)?;
        Ok(out.flush()?)
    }

    /// The format is not supported here.
    pub(crate) fn unsupported(&self) -> Failure {
        let name = format!("{:?}", self.format).to_lowercase();
        Failure::feature(format!("{name} not supported as output format"))
    }
}

/// Human-readable output.
pub(crate) struct Text {
    bytes: Vec<u8>,
    printer: Printer,
}

impl Text {
    pub(crate) fn line(&mut self, line: impl Display) {
        self.byte_line(&[line.to_string().as_bytes()]);
    }

    pub(crate) fn lines(&mut self, lines: impl IntoIterator<Item: Display>) {
        lines.into_iter().for_each(|line| self.line(line));
    }

    /// A line that contains keys, which need not be UTF-8.
    pub(crate) fn byte_line(&mut self, parts: &[&[u8]]) {
        for part in parts {
            if self.printer.is_verbatim {
                self.bytes.extend_from_slice(part);
            } else {
                self.bytes.extend(escape(String::from_utf8_lossy(part)).bytes());
            }
        }
        self.bytes.push(b'\n');
    }

    /// YAML, which has its own escapes. Ours would change its values.
    pub(crate) fn yaml(&mut self, yaml: &str) {
        self.bytes.extend(yaml.bytes());
    }

    /// A key or a value on its own line, verbatim or in hex.
    pub(crate) fn raw(&mut self, raw: &[u8]) {
        if self.printer.hex {
            let digits = raw.iter().map(|byte| format!("\\x{byte:02x}"));
            self.line(digits.collect::<String>());
        } else {
            self.byte_line(&[raw]);
        }
    }

    pub(crate) fn pair(&mut self, pair: &KeyValue) {
        self.raw(&pair.key);
        self.value(pair);
    }

    /// A value as [`Self::raw`] does, or with `--decode` a Kubernetes object as a YAML document.
    pub(crate) fn value(&mut self, pair: &KeyValue) {
        let Some(object) = self.printer.decodes.then(|| decode(&pair.value)).flatten() else {
            return self.raw(&pair.value);
        };
        match object.and_then(|object| object.yaml(pair.mod_revision, self.view())) {
            Ok(yaml) => self.yaml(&["---\n", &yaml].concat()),
            Err(error) => self.line(format_args!("# {}", undecoded(&error, &pair.value))),
        }
    }

    pub(crate) fn view(&self) -> View {
        self.printer.view
    }
}

/// Prints a remark to standard error, so that it stays out of a pipe.
pub(crate) fn note(text: impl Display) {
    // An error here cannot be reported.
    let _ = writeln!(std::io::stderr(), "note: {}", escape(text));
}

/// Describes a value from Kubernetes that cannot be shown.
pub(crate) fn undecoded(error: &Error, value: &[u8]) -> String {
    format!("Kubernetes object ({}), {error}", size(value.len() as u64))
}

/// The lines of aligned columns with headings.
pub(crate) fn columns<T: Default>(items: &[T], row: impl Fn(&T) -> Row) -> Vec<String> {
    let (heading, mut rows) = cells(items, row);
    escape_cells(&mut rows);
    rows.insert(0, heading.into_iter().map(str::to_owned).collect());
    let width = |column: usize| rows.iter().map(|row| row[column].width()).max();
    let widths: Vec<_> = (0..rows[0].len()).map(|column| width(column).unwrap_or(0)).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths);
        let cells = cells.map(|(cell, width)| pad(cell, 0, *width) + "  ");
        cells.collect::<String>().trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Escapes cells before they are measured, so that the columns stay aligned.
fn escape_cells(rows: &mut [Vec<String>]) {
    for cell in rows.iter_mut().flatten() {
        *cell = escape(&cell);
    }
}

/// A table with borders, centred headings and right-aligned cells.
fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().map(|row| row[column].trim().width());
        cells.chain([heading[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<_> = (0..heading.len()).map(width).collect();
    let rule = |left, middle, right| {
        let parts: Vec<_> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
        format!("{left}{}{right}\n", parts.join(middle))
    };
    let line = |cells: Vec<String>| format!("│ {} │\n", cells.join(" │ "));
    let names = heading.iter().zip(&widths);
    let names = names.map(|(name, width)| pad(name, (width - name.len()) / 2, *width));
    let mut out = rule('┌', "┬", '┐') + &line(names.collect());
    if !rows.is_empty() {
        out += &rule('├', "┼", '┤');
    }
    for row in rows {
        let cells = row.iter().map(|cell| cell.trim()).zip(&widths);
        let cells = cells.map(|(cell, width)| pad(cell, width - cell.width(), *width));
        out += &line(cells.collect());
    }
    out + &rule('└', "┴", '┘')
}

/// Fills a cell to `width` terminal columns, with `indent` of the spaces before it.
// `format!` panics for widths above 65,535, and keys can be longer.
fn pad(cell: &str, indent: usize, width: usize) -> String {
    " ".repeat(indent) + cell + &" ".repeat(width - indent - cell.width())
}

/// A key as text. As in Go, different bytes give different texts.
pub(crate) fn key(key: &[u8]) -> String {
    let quoted = message::quoted(key);
    quoted[1..quoted.len() - 1].to_owned()
}

/// `850µs`, `1.5ms`, `2m3.25s`: a duration as Go formats it.
pub(crate) fn duration(time: Duration) -> String {
    let decimal = |nanos: u128, digits: u32| {
        let unit = 10_u128.pow(digits);
        let width = digits as usize;
        let text = format!("{}.{:0width$}", nanos / unit, nanos % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let nanos = time.as_nanos();
    let minutes = time.as_secs() / 60;
    let seconds = decimal(nanos % 60_000_000_000, 9);
    match nanos {
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => decimal(nanos, 3) + "µs",
        1_000_000..1_000_000_000 => decimal(nanos, 6) + "ms",
        _ if minutes == 0 => seconds + "s",
        _ if minutes < 60 => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// The names of the columns, and the cells of each item.
fn cells<T: Default>(
    items: &[T],
    row: impl Fn(&T) -> Row,
) -> (Vec<&'static str>, Vec<Vec<String>>) {
    let heading = row(&T::default()).into_iter().map(|(name, _)| name);
    let cells = |item| row(item).into_iter().map(|(_, cell)| cell).collect();
    (heading.collect(), items.iter().map(cells).collect())
}

/// The cells of one item, each with the name of its column.
pub(crate) type Row = Vec<(&'static str, String)>;

/// Such as "1 key" or "2 keys".
pub(crate) fn count(number: i64, singular: &str, plural: &str) -> String {
    format!("{number} {}", if number == 1 { singular } else { plural })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        for (nanos, text) in [
            (0, "0s"),
            (999, "999ns"),
            (850_000, "850µs"),
            (10_050_000, "10.05ms"),
            (10_000_000_000, "10s"),
            (123_250_000_000, "2m3.25s"),
            (3_600_000_000_000, "1h0m0s"),
        ] {
            assert_eq!(duration(Duration::from_nanos(nanos)), text);
        }
    }

    #[test]
    fn table_aligns_wide_characters_and_trims_cells() {
        let rows = [vec!["世界a".to_owned(), "b ".to_owned()]];
        let expected = "\
┌───────┬─────┐
│ NAME  │ IDS │
├───────┼─────┤
│ 世界a │   b │
└───────┴─────┘
";
        assert_eq!(table(&["NAME", "IDS"], &rows), expected);
        assert_eq!(table(&["ID"], &[]), "┌────┐\n│ ID │\n└────┘\n");
    }

    #[test]
    fn cells_may_be_as_long_as_any_key() {
        let key = "k".repeat(7 << 20);
        let row = |key: &String| vec![("NAME", key.clone()), ("KEYS", "1".to_owned())];
        assert!(columns(std::slice::from_ref(&key), row)[1].ends_with("k  1"));
        assert!(table(&["NAME"], &[vec![key]]).contains("k │\n"));
    }

    #[test]
    fn columns_are_aligned_after_their_cells_are_escaped() {
        let row = |name: &String| vec![("NAME", name.clone()), ("KEYS", "1".to_owned())];
        assert_eq!(columns(&["a\x1b\n".to_owned()], row), ["NAME     KEYS", r"a\x1b\n  1"]);
    }

    #[test]
    fn unprintable_characters_are_escaped_as_in_go() {
        let text = "\u{a0}\u{200b}e\u{301}'\u{e0001}😀";
        assert_eq!(key(text.as_bytes()), "\\u00a0\\u200be\u{301}'\\U000e0001😀");
    }
}
