//! The ledger: lines `NUMBER | SUBJECT | NAME | VALUE`, which are only ever appended.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{Read as _, Write as _};

use sha2::{Digest as _, Sha256};

use quorate_store::codec::{DecodeError, Read, Wire};

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/encodings.txt");
const ADVICE: &str = "Released builds read and write what testdata/encodings.txt records. Restore \
    the old behaviour, or give the new one a new number: see docs/formats/versions.md.";

/// The current values of one subject.
#[derive(Default)]
pub struct Section {
    values: BTreeMap<String, String>,
}

/// Compares the values that `write` adds with the ledger's lines for this number and subject.
/// `number` must be derived from the product's constant, such as `format!("backup {FORMAT}")`.
///
/// # Panics
/// If a value differs, or a line has no value. Also if a value has no line, unless `UPDATE` is set.
#[track_caller]
pub fn check(number: &str, subject: &str, write: impl FnOnce(&mut Section)) {
    let mut section = Section::default();
    write(&mut section);
    let may_append = std::env::var_os("UPDATE").is_some();
    let mut file = File::options().read(true).append(may_append).open(PATH).expect("the ledger");
    // Other tests may append at the same time.
    file.lock_shared().expect("a lock");
    let mut ledger = String::new();
    file.read_to_string(&mut ledger).expect("the ledger is text");
    match section.new_lines(&ledger, &format!("{number} | {subject} | ")) {
        Ok(lines) if lines.is_empty() => {}
        Ok(lines) => {
            assert!(may_append, "run this test with UPDATE=1, which appends:\n{lines}");
            file.unlock().and_then(|()| file.lock()).expect("a lock");
            file.write_all(lines.as_bytes()).expect("the ledger is writable");
        }
        Err(changes) => panic!("{number} has changed.\n{}\n{ADVICE}", changes.join("\n")),
    }
}

/// Returns the encoding of a value.
pub fn encoded(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::new();
    value.encode(&mut bytes);
    bytes
}

/// Returns the tags that the decoder of an enum knows, so that no list in a test can lack one.
pub fn known_tags<T: Wire>() -> BTreeSet<u8> {
    let decode = |tag: u8| T::decode(&mut Read::new(vec![tag].into()));
    (0..=u8::MAX).filter(|tag| !matches!(decode(*tag), Err(DecodeError::Bad(_)))).collect()
}

impl Section {
    /// Adds one line of text.
    #[track_caller]
    pub fn text(&mut self, name: &str, text: impl Into<String>) {
        let text = text.into();
        assert!(!text.contains('\n') && text.trim() == text && !text.is_empty(), "{text:?}");
        assert!(self.values.insert(name.to_owned(), text).is_none(), "{name} is added twice");
    }

    /// Adds a few bytes.
    #[track_caller]
    pub fn bytes(&mut self, name: &str, bytes: &[u8]) {
        self.text(name, hex(bytes));
    }

    /// Adds many bytes, of which the ledger has only the length and a hash.
    #[track_caller]
    pub fn digest(&mut self, name: &str, bytes: &[u8]) {
        self.text(
            name,
            format!("{} bytes, hash {}", bytes.len(), hex(&Sha256::digest(bytes)[..12])),
        );
    }

    /// Adds the encoding of a value. Its fields should all differ, so that a swap is noticed.
    #[track_caller]
    pub fn value(&mut self, name: &str, value: &impl Wire) {
        self.bytes(name, &encoded(value));
    }

    /// Adds one value for each tag of an enum, and the list of tags: a new one needs a new number.
    #[track_caller]
    pub fn variants<T: Wire>(&mut self, name: &str, values: &[T]) {
        self.text(&format!("{name} tags"), format!("{:?}", known_tags::<T>()));
        self.extensible_variants(name, values);
    }

    /// Like [`Self::variants`], for an enum whose readers are designed to meet unknown tags. A
    /// new value goes at the end.
    #[track_caller]
    pub fn extensible_variants<T: Wire>(&mut self, name: &str, values: &[T]) {
        let mut missing_tags = known_tags::<T>();
        // Named by position, so that two variants cannot swap their tags.
        for (position, bytes) in values.iter().map(encoded).enumerate() {
            missing_tags.remove(&bytes[0]);
            self.bytes(&format!("{name} {position:02}"), &bytes);
        }
        assert!(missing_tags.is_empty(), "{name} needs samples of the tags {missing_tags:?}");
    }

    /// Returns the lines that the ledger lacks, or else how its lines with `prefix` differ.
    fn new_lines(mut self, ledger: &str, prefix: &str) -> Result<String, Vec<String>> {
        let mut changes = Vec::new();
        for line in ledger.lines().filter_map(|line| line.strip_prefix(prefix)) {
            let (name, recorded) = line.split_once(" | ").expect("a name and a value");
            match self.values.remove(name) {
                Some(value) if value == recorded => {}
                Some(value) => changes.push(format!("{name} was {recorded}, and is {value}")),
                None => changes.push(format!("{name} is no longer written")),
            }
        }
        if !changes.is_empty() {
            return Err(changes);
        }
        Ok(self.values.iter().map(|(name, value)| format!("{prefix}{name} | {value}\n")).collect())
    }
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::Section;

    const LEDGER: &str = "log 1 | file | a | 01\n";

    fn new_lines(prefix: &str, values: &[(&str, u8)]) -> Result<String, Vec<String>> {
        let mut section = Section::default();
        values.iter().for_each(|(name, byte)| section.bytes(name, &[*byte]));
        section.new_lines(LEDGER, prefix)
    }

    #[test]
    fn a_value_changes_only_with_its_number() {
        assert_eq!(new_lines("log 1 | file | ", &[("a", 1)]).unwrap(), "");
        let changes = new_lines("log 1 | file | ", &[("a", 2)]).unwrap_err();
        assert_eq!(changes, ["a was 01, and is 02"]);
        assert_eq!(new_lines("log 2 | file | ", &[("a", 2)]).unwrap(), "log 2 | file | a | 02\n");
    }

    #[test]
    fn a_value_can_be_added_but_not_renamed() {
        let lines = new_lines("log 1 | file | ", &[("a", 1), ("b", 2)]).unwrap();
        assert_eq!(lines, "log 1 | file | b | 02\n");
        let changes = new_lines("log 1 | file | ", &[("b", 2)]).unwrap_err();
        assert_eq!(changes, ["a is no longer written"]);
    }
}
