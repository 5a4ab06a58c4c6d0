//! Arguments that several commands have, with the error texts of etcdctl.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use quorate_client::cli::failure::Failure;
use quorate_client::prefix_end;

/// etcdctl ignores a third key, so the command would not do what was meant.
pub(crate) const THIRD_KEY: &str = "too many arguments: pass one key, or a key and a range end";

/// A key, a range of keys, or all keys with a prefix.
#[derive(clap::Args)]
pub(crate) struct Keys {
    /// Key, optionally followed by a range end (exclusive).
    #[arg(value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// Match all keys that start with KEY.
    #[arg(long)]
    pub(crate) prefix: bool,
    /// Match all keys greater than or equal to KEY.
    #[arg(long)]
    pub(crate) from_key: bool,
}

impl Keys {
    /// Returns the key and the range end for a request of `get` or `del`.
    pub(crate) fn range(&self, command: &str) -> Result<(Bytes, Bytes), Failure> {
        if self.keys.is_empty() {
            return Err(Failure::arguments(format!(
                "{command} command needs one argument as key and an optional argument as range_end"
            )));
        }
        self.range_or(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )
    }

    /// Returns the key and the range end. The errors are for contradicting flags, and for a second
    /// key with a flag.
    pub(crate) fn range_or(
        &self,
        conflict: &str,
        second_key: &str,
    ) -> Result<(Bytes, Bytes), Failure> {
        let is_open = self.prefix || self.from_key;
        match &self.keys[..] {
            _ if self.prefix && self.from_key => Err(Failure::arguments(conflict)),
            [key] if is_open => Ok(open_range(bytes(key), self.prefix)),
            [key] => Ok((bytes(key), Bytes::new())),
            [key, end] if !is_open => Ok((bytes(key), bytes(end))),
            [_, _, _, ..] if !is_open => Err(Failure::arguments(THIRD_KEY)),
            _ => Err(Failure::arguments(second_key)),
        }
    }
}

/// The range of a prefix, or from a key on; all keys if `key` is empty.
pub(crate) fn open_range(key: Bytes, is_prefix: bool) -> (Bytes, Bytes) {
    const ZERO: Bytes = Bytes::from_static(b"\0");
    if key.is_empty() {
        return (ZERO, ZERO);
    }
    let end = if is_prefix { prefix_end(&key) } else { ZERO };
    (key, end)
}

pub(crate) fn bytes(word: &OsString) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

/// Returns an argument that etcdctl requires, or its error.
pub(crate) fn required<T>(argument: Option<T>, error: &str) -> Result<T, Failure> {
    argument.ok_or_else(|| Failure::arguments(error))
}

/// Returns the name of a `kind`, a user or a role, that its command requires.
pub(crate) fn named(kind: &str, name: Option<String>, command: &str) -> Result<String, Failure> {
    required(name, &format!("{kind} {command} command requires {kind} name as its argument"))
}

/// Parses `--consistency`.
pub(crate) fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" | "L" => Ok(false),
        "s" | "S" => Ok(true),
        other => {
            Err(Failure::feature(format!("unknown consistency flag {other:?}: expected l or s")))
        }
    }
}

/// Parses an integer, with the error text of etcdctl.
pub(crate) fn number(text: &str, radix: u32) -> Result<i64, Failure> {
    i64::from_str_radix(text, radix).map_err(|error| invalid_number("ParseInt", text, &error))
}

/// Parses a member id in hex.
pub(crate) fn member_id(text: &str) -> Result<u64, Failure> {
    u64::from_str_radix(text, 16).map_err(|error| invalid_number("ParseUint", text, &error))
}

fn invalid_number(function: &str, text: &str, error: &std::num::ParseIntError) -> Failure {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let reason = match error.kind() {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    Failure::arguments(format!("strconv.{function}: parsing {text:?}: {reason}"))
}

/// Parses a lease id in hex.
pub(crate) fn lease_id(text: &str) -> Result<i64, Failure> {
    number(text, 16).map_err(|Failure { text, .. }| {
        Failure::arguments(format!("bad lease ID arg ({text}), expecting ID in Hex"))
    })
}
