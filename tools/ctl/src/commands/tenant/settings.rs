//! The flags for the settings of a tenant.

use std::collections::BTreeSet;

use clap::{Arg, ArgMatches, Command, Parser as _};
use quorate_proto::inspect::change_tenant_request::{Action, Openness};
use quorate_proto::inspect::{ChangeTenantRequest, TenantLimit};
use quorate_store::tenant::{Limit, TenantLimits};

/// Units of sizes, in lower case.
const UNITS: [(&str, u64); 9] = [
    ("", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

#[derive(clap::Args, Default)]
pub(crate) struct Settings {
    /// Allow access without a login.
    ///
    /// Anyone who knows the tenant's host name can connect until authentication is enabled. Use
    /// --open=false to disable open access.
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(value_name = "BOOL", hide_possible_values = true)]
    pub(super) open: Option<bool>,
    #[command(flatten)]
    limits: LimitFlags,
}

/// One flag for each [`Limit`].
#[derive(Default)]
struct LimitFlags(Vec<TenantLimit>);

impl Settings {
    pub(super) fn request(&self, action: Action, name: &str) -> ChangeTenantRequest {
        let openness = match self.open {
            None => Openness::Unchanged,
            Some(true) => Openness::Open,
            Some(false) => Openness::Closed,
        };
        ChangeTenantRequest {
            action: action.into(),
            name: name.to_owned(),
            openness: openness.into(),
            limits: self.limits.0.clone(),
            ..Default::default()
        }
    }
}

/// A line of the file of `tenant apply`.
#[derive(clap::Parser)]
#[command(no_binary_name = true, disable_help_flag = true)]
struct Line {
    name: String,
    #[command(flatten)]
    settings: Settings,
}

/// The requests that create the tenants of a file. Each has all settings.
pub(super) fn parse_file(text: &str) -> Result<Vec<ChangeTenantRequest>, String> {
    let (mut requests, mut names) = (Vec::new(), BTreeSet::new());
    for (line, number) in text.lines().zip(1..) {
        let words = line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let words: Vec<_> = words.collect();
        if words.is_empty() {
            continue;
        }
        let Line { name, mut settings } = Line::try_parse_from(words).map_err(|error| {
            let error = error.to_string();
            let reason = error.lines().next().unwrap_or_default();
            format!("line {number}: {}", reason.trim_start_matches("error: "))
        })?;
        if !names.insert(name.clone()) {
            return Err(format!("line {number}: {name} is listed twice"));
        }
        let mut limits = TenantLimits::default();
        limits.set(Limit::ALL.into_iter().filter_map(|limit| {
            let flag = settings.limits.0.iter().find(|flag| flag.name == limit.name())?;
            Some((limit, flag.value))
        }));
        let complete = Limit::ALL
            .map(|limit| TenantLimit { name: limit.name().to_owned(), value: limits.get(limit) });
        settings.limits.0 = complete.into();
        settings.open.get_or_insert(false);
        requests.push(settings.request(Action::Create, &name));
    }
    Ok(requests)
}

fn help(limit: Limit) -> &'static str {
    match limit {
        Limit::QuotaBytes => "Storage quota; exceeding it raises NOSPACE",
        Limit::HistoryBytes => "History size that triggers compaction",
        Limit::Keys => "Maximum number of keys",
        Limit::Leases => "Maximum number of leases",
        Limit::KeysPerWrite => "Keys touched per write, and keys per lease",
        Limit::Watches => "Watches per member",
        Limit::Connections => "Connections per member",
        Limit::MemoryBytes => "Memory limit (data and connections each)",
        Limit::LogBytesPerSecond => "Average log write rate",
    }
}

/// A whole number, with an optional unit such as `MB` or `GiB`.
fn parse_size(text: &str) -> Result<u64, &'static str> {
    let (number, unit) = text
        .split_at(text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len()));
    let factor = UNITS.iter().find(|(name, _)| unit.trim_start().eq_ignore_ascii_case(name));
    let bytes = number.parse::<u64>().ok().zip(factor);
    let bytes = bytes.and_then(|(number, (_, factor))| number.checked_mul(*factor));
    bytes.ok_or("expected a whole number, with an optional unit such as MB or GiB")
}

/// Formats a whole number of MiB so that [`parse_size`] accepts it.
fn format_size(bytes: u64) -> String {
    if bytes.is_multiple_of(1 << 30) {
        format!("{}GiB", bytes >> 30)
    } else {
        format!("{}MiB", bytes >> 20)
    }
}

impl clap::Args for LimitFlags {
    fn augment_args(command: Command) -> Command {
        command.args(Limit::ALL.map(|limit| {
            let (name, default) = (limit.name(), TenantLimits::default().get(limit));
            let flag = Arg::new(name).long(name).help_heading(
                "Limits (0 = unlimited; memory and log defaults scale with the quota)",
            );
            let (flag, default) = if name.contains("bytes") {
                (flag.value_name("SIZE").value_parser(parse_size), format_size(default))
            } else {
                (
                    flag.value_name("NUMBER").value_parser(clap::value_parser!(u64)),
                    default.to_string(),
                )
            };
            flag.help(format!("{} [default: {default}]", help(limit)))
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl clap::FromArgMatches for LimitFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let limits = Limit::ALL.into_iter().filter_map(|limit| {
            let (name, value) = (limit.name().to_owned(), *matches.get_one(limit.name())?);
            Some(TenantLimit { name, value })
        });
        Ok(Self(limits.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        for (text, bytes) in [("0", 0), ("7", 7), ("2MB", 2_000_000), ("1 gib", 1 << 30)] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "GB", "1.5GB", "-1", "1G", "99999999TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }
}
