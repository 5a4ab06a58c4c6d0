//! Finds the names that the user docs show.
//!
//! These are the README, the pages that `docs/SUMMARY.md` lists before those for contributors,
//! `openapi.json`, and the chart's `values.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use quorate_client::cli::yaml::{Entry, Yaml};
use regex::Regex;
use serde_json::Value;

use super::commands::{Commands, flag_in, is_identifier};
use super::markdown::{Page, Table, spans, tables};
use super::name::{Kind, Name};
use super::read;

pub(super) const CHART_VALUES: &str = "packaging/helm/quorate/values.yaml";
const OPENAPI: &str = "docs/openapi.json";

/// The command whose exit codes a page explains. `None` if they are another program's.
const EXITING_COMMANDS: [(&str, Option<&str>); 9] = [
    ("docs/guide/backup.md", Some("quoratectl backup status")),
    ("docs/guide/kubeadm.md", None),
    ("docs/guide/monitoring.md", Some("quoratectl doctor")),
    ("docs/guide/patroni.md", None),
    ("docs/guide/troubleshooting.md", Some("quorate")),
    ("docs/promises.md", Some("quoratectl")),
    ("docs/recover.md", Some("quoratectl recover")),
    ("docs/rescue.md", Some("quorate rescue")),
    ("docs/verify.md", Some("quorate migrate")),
];

const METRIC_PREFIXES: [&str; 5] = ["etcd_", "grpc_", "os_", "process_", "quorate_"];

static EXIT_CODE: LazyLock<Regex> = LazyLock::new(|| {
    let pattern =
        r"[Ee]xit(?:s?\s+with(?:\s+code|\s+status)?|\s+(?:code|status)(?:\s+is)?)\s+([0-9]+)";
    Regex::new(pattern).expect("a valid pattern")
});

pub(super) struct Docs {
    /// The texts, by their paths in the repository.
    pub(super) files: BTreeMap<String, String>,
}

impl Docs {
    /// `tree` is the root of a checkout.
    pub(super) fn read(tree: &Path) -> Self {
        let summary = read(tree.join("docs/SUMMARY.md"));
        let (for_users, _) = summary.split_once("# For contributors").expect("that heading");
        let links = for_users.lines().filter_map(|line| line.split_once("](")?.1.strip_suffix(')'));
        let mut paths: Vec<_> = links.map(|link| format!("docs/{link}")).collect();
        paths.extend(["README.md", OPENAPI, CHART_VALUES].map(str::to_owned));
        let files = paths.into_iter().map(|path| (path.clone(), read(tree.join(path))));
        Self { files: files.collect() }
    }

    pub(super) fn names(&self, commands: &Commands) -> BTreeSet<Name> {
        let mut names = BTreeSet::new();
        add_openapi(&self.files[OPENAPI], &mut names);
        let chart_values = yaml_paths(&self.files[CHART_VALUES]);
        names.extend(chart_values.iter().map(|path| Name::new(Kind::ChartValue, path)));
        for (path, text) in self.files.iter().filter(|(path, _)| path.ends_with(".md")) {
            let page = Page::parse(text);
            names.extend(commands_and_flags(&page, commands));
            add_words(&page, &chart_values, &mut names);
            add_exit_codes(path, &page, &mut names);
            add_fields(path, &page, &mut names);
            for table in tables(&page.prose) {
                add_table(&table, &mut names);
            }
            if path == "docs/configuration.md" {
                add_settings(&page, &mut names);
            }
        }
        names
    }
}

/// Returns the path of each key, such as `backup.to`.
pub(super) fn yaml_paths(text: &str) -> BTreeSet<String> {
    let documents = Yaml::parse(text.as_bytes()).expect("valid YAML").documents;
    let mut pending = vec![(String::new(), &documents[0])];
    let mut paths = BTreeSet::new();
    while let Some((prefix, node)) = pending.pop() {
        for Entry { key, value, .. } in node.entries() {
            let path = format!("{prefix}{key}");
            pending.push((format!("{path}."), value));
            paths.insert(path);
        }
    }
    paths
}

fn add_openapi(text: &str, names: &mut BTreeSet<Name>) {
    let document: Value = serde_json::from_str(text).expect("valid JSON");
    for (path, methods) in document["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys() {
            names.insert(Name::new(Kind::Route, format!("{path} {}", method.to_uppercase())));
        }
    }
    for (message, schema) in document["components"]["schemas"].as_object().expect("schemas") {
        let fields = schema["properties"].as_object().into_iter().flat_map(|fields| fields.keys());
        let values = schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str);
        for field in fields.map(String::as_str).chain(values) {
            names.insert(Name::new(Kind::Field, format!("{message}.{field}")));
        }
    }
}

fn commands_and_flags(page: &Page<'_>, commands: &Commands) -> BTreeSet<Name> {
    let mut names = BTreeSet::new();
    for (mark, block) in &page.blocks {
        let block = block.replace("\\\n>", " ").replace("\\\n", " ");
        // Other lines are output, in which a sentence may follow a command.
        let is_input = |line: &&str| match *mark {
            "console" | "text" => line.contains("$ ") || line.starts_with("> "),
            _ => !line.trim_start().starts_with('#'),
        };
        for line in block.lines().filter(is_input) {
            commands.read_shell_line(line, &mut names);
        }
    }
    let mut lone_flags = BTreeSet::new();
    for span in spans(&page.prose) {
        if span.starts_with("--") {
            let flags = span.split_whitespace().filter_map(flag_in);
            lone_flags.extend(flags.filter(|flag| flag.starts_with("--")));
        } else if !commands.read_shell_line(span, &mut names) {
            commands.read_short_form(span, &mut names);
        }
    }
    // A lone flag belongs to the server and to the page's commands, as far as they accept it.
    let shown = names.iter().filter(|name| name.kind == Kind::Command);
    let mut candidates: Vec<_> = shown.map(|name| name.text.clone()).collect();
    candidates.extend(["quorate", "quoratectl"].map(str::to_owned));
    for flag in lone_flags {
        let owners = candidates.iter().filter_map(|command| commands.owner(command, flag));
        let mut texts: Vec<_> = owners.map(|owner| format!("{owner} {flag}")).collect();
        if texts.is_empty() {
            texts.push(flag.to_owned());
        }
        names.extend(texts.into_iter().map(|text| Name::new(Kind::Flag, text)));
    }
    names
}

/// Adds the names that their spelling identifies: variables, metrics, alerts and chart values.
fn add_words(page: &Page<'_>, chart_values: &BTreeSet<String>, names: &mut BTreeSet<Name>) {
    let code = page.blocks.iter().map(|(_, block)| *block).chain(spans(&page.prose));
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"_./-*".contains(c);
    for word in code.flat_map(|code| code.split(is_separator)) {
        if let Some(kind) = kind_of_word(word, chart_values) {
            names.insert(Name::new(kind, word));
        }
    }
}

fn kind_of_word(word: &str, chart_values: &BTreeSet<String>) -> Option<Kind> {
    // Otherwise it is a pattern or a path.
    if word.ends_with(['_', '.']) || word.contains(['*', '/', '-']) {
        return None;
    }
    if let Some((first, _)) = word.split_once('.') {
        return chart_values.contains(first).then_some(Kind::ChartValue);
    }
    if word.contains('_') && word.starts_with(char::is_uppercase) && word == word.to_uppercase() {
        return Some(Kind::Variable);
    }
    if METRIC_PREFIXES.iter().any(|prefix| word.starts_with(prefix)) {
        return Some(Kind::Metric);
    }
    word.strip_prefix("Quorate")?.starts_with(char::is_uppercase).then_some(Kind::Alert)
}

fn add_exit_codes(path: &str, page: &Page<'_>, names: &mut BTreeSet<Name>) {
    for found in EXIT_CODE.captures_iter(&page.prose) {
        let row = EXITING_COMMANDS.iter().find(|(other, _)| *other == path);
        let (_, command) =
            row.unwrap_or_else(|| panic!("{path} has an exit code: add it to EXITING_COMMANDS"));
        if let Some(command) = command {
            names.insert(Name::new(Kind::ExitCode, format!("{command} exit {}", &found[1])));
        }
    }
}

/// Adds the fields of the JSON documents that `openapi.json` lacks, and v2's parameters.
fn add_fields(path: &str, page: &Page<'_>, names: &mut BTreeSet<Name>) {
    let mut add = |document: &str, field: &str| {
        if field.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            names.insert(Name::new(Kind::Field, format!("{document}.{field}")));
        }
    };
    for (mark, block) in &page.blocks {
        for line in block.lines() {
            let document = match (path, *mark) {
                ("docs/guide/audit-log.md", "json") => "audit",
                ("docs/guide/console.md", "json") => "export",
                _ if line.starts_with("{\"action\"") || line.starts_with("{\"errorCode\"") => "v2",
                _ => continue,
            };
            let (before_values, _) = line.rsplit_once("\":").unwrap_or_default();
            let keys = before_values.split("\":").filter_map(|part| part.rsplit_once('"'));
            keys.for_each(|(_, key)| add(document, key));
        }
    }
    if let Some((_, rest)) = page.prose.split_once("Parameters of `/v2/keys`") {
        for parameter in spans(section(rest)) {
            add("v2", parameter.split('=').next().unwrap_or_default());
        }
    }
    // Apart from fields, this section has their values, which programs rely on as well.
    if let Some((_, rest)) = page.prose.split_once("## Audit log fields") {
        let fields = spans(section(rest)).filter(|span| span.starts_with(char::is_lowercase));
        fields.for_each(|field| add("audit", field));
    }
}

/// Returns a text up to its first heading.
fn section(text: &str) -> &str {
    text.split("\n#").next().unwrap_or_default()
}

/// Adds the names in a table of the API reference or of the metrics.
pub(super) fn add_table(table: &Table<'_>, names: &mut BTreeSet<Name>) {
    for row in &table.rows {
        match table.header[..] {
            [service, "JSON path", ..] => {
                let method = row[0].trim_end_matches(" (stream)");
                names.insert(Name::new(Kind::Rpc, format!("{service}/{method}")));
                let routes = spans(row[1]).map(|path| format!("{path} POST"));
                names.extend(routes.map(|route| Name::new(Kind::Route, route)));
            }
            ["path", "methods", ..] => {
                for path in spans(row[0]) {
                    let routes = row[1].split(", ").map(|method| format!("{path} {method}"));
                    names.extend(routes.map(|route| Name::new(Kind::Route, route)));
                }
            }
            ["name", "type", "labels", ..] => {
                let metric = row[0].trim_matches('`');
                names.insert(Name::new(Kind::Metric, metric));
                let labels = spans(row[2]).map(|label| format!("{metric}{{{label}}}"));
                names.extend(labels.map(|label| Name::new(Kind::Metric, label)));
            }
            _ => {}
        }
    }
}

/// Adds the keys of the configuration file: each flag of the tables, and the sections.
fn add_settings(page: &Page<'_>, names: &mut BTreeSet<Name>) {
    let mut keys = Vec::new();
    for table in tables(&page.prose).iter().filter(|table| table.header[0] == "setting") {
        let flags = table.rows.iter().flat_map(|row| spans(row[0]));
        keys.extend(flags.filter_map(|flag| flag.strip_prefix("--")));
    }
    keys.extend(
        spans(&page.prose).filter(|span| is_identifier(span) && span.ends_with("-security")),
    );
    // A file cannot name another one.
    keys.retain(|key| *key != "config-file");
    names.extend(keys.into_iter().map(|key| Name::new(Kind::Setting, key)));
}
