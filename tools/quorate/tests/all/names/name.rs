//! A name that programs rely on, and its line in the list.

use std::fmt;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Kind {
    /// `QuorateBackupGap`
    Alert,
    /// `backup.to`
    ChartValue,
    /// `quoratectl member list`
    Command,
    /// `quoratectl doctor exit 1`
    ExitCode,
    /// A field or an enum's value: `mvccpb.Event.kv`. Outside v3, the prefix is `audit`, `export`
    /// or `v2`.
    Field,
    /// `quoratectl get --prefix`, or `--prefix` if the docs do not show its command.
    Flag,
    /// `etcd_server_id`, or one of its labels: `etcd_server_id{server_id}`.
    Metric,
    /// `/health GET`
    Route,
    /// `etcdserverpb.KV/Range`
    Rpc,
    /// A key or a section of the configuration file: `data-dir`.
    Setting,
    /// `ETCD_NAME`, or another constant in capitals, such as the reason `INVALID_TOKEN`.
    Variable,
}

impl Kind {
    pub(super) const ALL: [Self; 11] = [
        Self::Alert,
        Self::ChartValue,
        Self::Command,
        Self::ExitCode,
        Self::Field,
        Self::Flag,
        Self::Metric,
        Self::Route,
        Self::Rpc,
        Self::Setting,
        Self::Variable,
    ];

    fn word(self) -> &'static str {
        match self {
            Self::Alert => "alert",
            Self::ChartValue => "chart-value",
            Self::Command => "command",
            Self::ExitCode => "exit-code",
            Self::Field => "field",
            Self::Flag => "flag",
            Self::Metric => "metric",
            Self::Route => "route",
            Self::Rpc => "rpc",
            Self::Setting => "setting",
            Self::Variable => "variable",
        }
    }
}

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Name {
    pub(super) kind: Kind,
    pub(super) text: String,
}

impl Name {
    pub(super) fn new(kind: Kind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    pub(super) fn parse(line: &str) -> Self {
        let (word, text) = line.split_once(' ').unwrap_or((line, ""));
        let kind = Kind::ALL.into_iter().find(|kind| kind.word() == word);
        Self::new(kind.unwrap_or_else(|| panic!("{line:?} does not begin with a kind")), text)
    }

    /// If this is a flag, returns it without its command.
    pub(super) fn flag(&self) -> Option<&str> {
        if self.kind != Kind::Flag {
            return None;
        }
        self.text.rsplit(' ').next()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.kind.word(), self.text)
    }
}
