//! The type of a flag, and the types of values.
//!
//! The command line, the environment, the YAML file, the help text and the tests all use the rows
//! of the [`table`](super::table).

use quorate_net::Url;
use quorate_proto::{duration, size};

use super::error::{SettingError, invalid};
use super::syntax::{boolean, integer};

/// One flag of the server.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes; its variable is [`Flag::variable`].
    pub name: &'static str,
    /// The name in older releases of etcd, which is accepted too.
    pub older_name: Option<&'static str>,
    /// The type of its value.
    pub kind: Kind,
    /// The default. Empty for none, or if it depends on other flags.
    pub default: &'static str,
    /// What it does, or why it has no effect.
    pub doc: &'static str,
    /// Whether it has an effect. Others are accepted with a warning, for compatibility with etcd.
    pub has_effect: bool,
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// Any text.
    Text,
    /// A text with a syntax of its own, which this function checks.
    Format(fn(&str) -> Result<(), SettingError>),
    /// The name of a file or directory. An empty one is ignored.
    File,
    /// Comma-separated texts; in YAML also a list. An empty one is ignored, as in etcd.
    List,
    /// A [`Kind::List`] of URLs.
    Urls,
    /// A boolean in Go's syntax. Without a value it is true. The next argument is never its value.
    Bool,
    /// A non-negative integer.
    Uint,
    /// A non-negative integer of 32 bits.
    Uint32,
    /// An integer.
    Int,
    /// A number of bytes: an integer, or a size such as `8GiB`.
    Size,
    /// A [`Kind::Size`], or a negative integer.
    SignedSize,
    /// A duration in Go's syntax (`1h30m`, `100ms`); in YAML also a number of nanoseconds, as in
    /// etcd.
    Duration,
    /// A duration that etcd does not have. It needs a unit everywhere, and is not negative.
    StrictDuration,
    /// A duration, or as in etcd a number of units with this many nanoseconds. The canonical value
    /// is that number, rounded up.
    Units(u128),
    /// One of these words, in any case.
    Choice(&'static [&'static str]),
    /// A flag of etcd 0.4, whose value is ignored. It has the syntax of a boolean.
    Legacy,
}

impl Flag {
    /// The name of its environment variable: `data-dir` is `ETCD_DATA_DIR`.
    #[must_use]
    pub fn variable(&self) -> String {
        variable(self.name)
    }

    /// Whether the flag can be set without a value. The next argument is then never its value.
    #[must_use]
    pub fn is_boolean(&self) -> bool {
        matches!(self.kind, Kind::Bool | Kind::Legacy)
    }
}

/// The environment variable of a flag.
pub(super) fn variable(name: &str) -> String {
    format!("ETCD_{}", name.replace('-', "_").to_uppercase())
}

impl Kind {
    /// The placeholder for a value in completion scripts and in `docs/configuration.md`.
    #[must_use]
    pub fn value_name(self) -> &'static str {
        match self {
            Self::Text | Self::Format(_) => "TEXT",
            Self::File => "PATH",
            Self::List => "LIST",
            Self::Urls => "URLS",
            Self::Bool | Self::Legacy => "BOOL",
            Self::Uint | Self::Uint32 | Self::Int => "NUMBER",
            Self::Size | Self::SignedSize => "SIZE",
            Self::Duration | Self::StrictDuration | Self::Units(_) => "DURATION",
            Self::Choice(_) => "WORD",
        }
    }

    /// Checks a value, and returns it in a canonical form, so that equal values have the same text.
    pub(super) fn canonical(self, value: &str) -> Result<String, SettingError> {
        Ok(match self {
            Self::Text | Self::File | Self::List | Self::Legacy => value.to_owned(),
            Self::Format(check) => {
                check(value)?;
                value.to_owned()
            }
            Self::Urls if Url::parse_list(value)?.is_empty() => {
                return invalid("no valid URLs given");
            }
            Self::Urls => value.to_owned(),
            Self::Bool => boolean(value)?.to_string(),
            Self::Uint => integer::<u64>(value)?.to_string(),
            Self::Uint32 => match u32::try_from(integer::<u64>(value)?) {
                Ok(number) => number.to_string(),
                Err(_) => return invalid("value out of range"),
            },
            Self::Int => integer::<i64>(value)?.to_string(),
            Self::SignedSize if value.starts_with('-') => Self::Int.canonical(value)?,
            Self::SignedSize => Self::Int.canonical(&Self::Size.canonical(value)?)?,
            Self::Size => integer(value).or_else(|_| size::parse(value))?.to_string(),
            Self::StrictDuration => format!("{}ns", duration::parse(value)?.as_nanos()),
            Self::Duration => format!("{}ns", duration::parse_ns(value)?),
            Self::Units(unit_ns) => match duration::parse(value) {
                Ok(duration) => duration.as_nanos().div_ceil(unit_ns).to_string(),
                Err(_) => Self::Uint.canonical(value)?,
            },
            Self::Choice(words) => {
                let Some(word) = words.iter().find(|word| word.eq_ignore_ascii_case(value)) else {
                    return invalid(format!("must be one of: {}", words.join(", ")));
                };
                (*word).to_owned()
            }
        })
    }
}
