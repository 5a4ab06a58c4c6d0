//! Finds out which names the product has, from its own definitions.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;
use prost_reflect::DescriptorPool;
use quorate::Invocation;
use quorate_client::cli::failure::Failure;
use quorate_daemon::config::flags;
use quorate_daemon::serve::ServeError;
use quorate_programs::workspace::{root, walk};
use serde_json::Value;

use super::commands::Commands;
use super::docs::{CHART_VALUES, add_table, yaml_paths};
use super::markdown::{Page, tables};
use super::name::{Kind, Name};
use super::read;

/// The code that writes each JSON document outside v3's messages. No type describes them.
const JSON_WRITERS: [(&str, &[&str]); 4] = [
    ("Error", &["server/api/src/gateway/encode.rs"]),
    ("audit", &["server/audit/src", "server/api/src/audit"]),
    ("export", &["server/inspect/console/export.js"]),
    ("v2", &["server/api/src/v2"]),
];

/// The code that writes the metrics of `quorate migrate --verify`.
const VERIFY_METRICS: &str = "tools/migrate/src/verify";

/// The code that reads or sets the variables that belong to no flag, or has other constants.
const CONSTANT_USERS: [&str; 6] = [
    "base/client/src",
    "base/net/src",
    "base/proto/src/reason.rs",
    "operations/backup-io/src",
    "packaging/compose.yaml",
    "tools/ctl/src",
];

/// The test `reference` of `quorate-api` requires the tables of these pages to have exactly the
/// routes and the metrics of running members.
const CHECKED_REFERENCES: [&str; 2] = ["docs/api.md", "docs/metrics.md"];

pub(super) struct Product {
    pub(super) commands: Commands,
    /// The names of the kinds that can be enumerated.
    names: BTreeSet<Name>,
    /// The chart values below which users choose the keys, such as `resources`.
    open_chart_values: BTreeSet<String>,
    json_writers: BTreeMap<&'static str, String>,
    constant_users: String,
    verify_metrics: String,
}

impl Product {
    pub(super) fn new() -> Self {
        let mut product = Self {
            commands: Commands::new(),
            names: BTreeSet::new(),
            open_chart_values: BTreeSet::new(),
            json_writers: JSON_WRITERS.map(|(document, paths)| (document, code(paths))).into(),
            constant_users: code(&CONSTANT_USERS),
            verify_metrics: code(&[VERIFY_METRICS]),
        };
        product.add_descriptors();
        product.add_references();
        product.add_chart_values();
        for line in read("monitoring/alerts.yaml").lines() {
            let alert = line.trim().strip_prefix("- alert: ");
            product.names.extend(alert.map(|alert| Name::new(Kind::Alert, alert)));
        }
        for flag in flags() {
            let variable = flag.variable();
            let default = variable.replacen("ETCD_", "QUORATE_DEFAULT_", 1);
            product.names.extend([variable, default].map(|text| Name::new(Kind::Variable, text)));
        }
        product
    }

    pub(super) fn has(&self, name: &Name) -> bool {
        if self.names.contains(name) {
            return true;
        }
        let text = name.text.as_str();
        match name.kind {
            Kind::Alert | Kind::Route | Kind::Rpc => false,
            Kind::ChartValue => {
                let mut parents = text.match_indices('.').map(|(end, _)| &text[..end]);
                parents.any(|parent| self.open_chart_values.contains(parent))
            }
            Kind::Command => self.commands.has(text),
            Kind::ExitCode => self.has_exit_code(text),
            Kind::Field => self.writes_field(text),
            Kind::Flag => match text.rsplit_once(' ') {
                Some((command, flag)) => self.commands.owner(command, flag).is_some(),
                None => self.commands.any_has_flag(text),
            },
            Kind::Metric => {
                let mut metric_and_label = text.split_terminator(['{', '}']);
                metric_and_label.all(|part| has_literal(&self.verify_metrics, part))
            }
            Kind::Setting => has_setting(text),
            Kind::Variable => self.has_variable(text),
        }
    }

    fn has_variable(&self, variable: &str) -> bool {
        let lowercase = variable.to_lowercase();
        match lowercase.split_once('_') {
            Some(("etcdctl", flag)) => {
                self.commands.has_flag("quoratectl", &format!("--{}", flag.replace('_', "-")))
            }
            Some(("aws", _)) => lowercase.parse::<AmazonS3ConfigKey>().is_ok(),
            Some(("azure", _)) => lowercase.parse::<AzureConfigKey>().is_ok(),
            Some(("google", _)) => lowercase.parse::<GoogleConfigKey>().is_ok(),
            _ => {
                has_literal(&self.constant_users, variable)
                    || self.constant_users.contains(&format!("${{{variable}:"))
            }
        }
    }

    fn add_descriptors(&mut self) {
        let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors");
        for service in pool.services() {
            for method in service.methods() {
                let text = format!("{}/{}", service.full_name(), method.name());
                self.names.insert(Name::new(Kind::Rpc, text));
            }
        }
        for message in pool.all_messages() {
            self.names
                .extend(message.fields().map(|field| Name::new(Kind::Field, field.full_name())));
        }
        for enumeration in pool.all_enums() {
            for value in enumeration.values() {
                let text = format!("{}.{}", enumeration.full_name(), value.name());
                self.names.insert(Name::new(Kind::Field, text));
                self.names.insert(Name::new(Kind::Variable, value.name()));
            }
        }
    }

    fn add_references(&mut self) {
        let mut names = BTreeSet::new();
        for path in CHECKED_REFERENCES {
            for table in tables(&Page::parse(&read(path)).prose) {
                add_table(&table, &mut names);
            }
        }
        self.names.extend(names.into_iter().filter(|name| name.kind != Kind::Rpc));
    }

    /// The schema also has values without a default.
    fn add_chart_values(&mut self) {
        let mut paths = yaml_paths(&read(CHART_VALUES));
        let schema = read(CHART_VALUES.replace(".yaml", ".schema.json"));
        let schema: Value = serde_json::from_str(&schema).expect("valid JSON");
        let mut pending = vec![(String::new(), &schema)];
        while let Some((prefix, object)) = pending.pop() {
            for (key, value) in object["properties"].as_object().into_iter().flatten() {
                let path = format!("{prefix}{key}");
                if value["type"] == "object" && value["properties"].is_null() {
                    self.open_chart_values.insert(path.clone());
                }
                pending.push((format!("{path}."), value));
                paths.insert(path);
            }
        }
        self.names.extend(paths.into_iter().map(|path| Name::new(Kind::ChartValue, path)));
    }

    /// Whether the command exists, and its program has this code. Other tests check when it is
    /// returned.
    fn has_exit_code(&self, text: &str) -> bool {
        let (command, code) = text.split_once(" exit ").expect("a command and a code");
        let codes = if command == "quorate" {
            let errors = [ServeError::Removed, ServeError::Halted, ServeError::Force];
            errors.map(|error| error(String::new()).exit_code()).to_vec()
        } else {
            vec![0, Failure::error("").code]
        };
        self.commands.has(command) && codes.iter().any(|known| known.to_string() == code)
    }

    fn writes_field(&self, text: &str) -> bool {
        let (document, field) = text.split_once('.').expect("a document and a field");
        let Some(code) = self.json_writers.get(document) else {
            return false;
        };
        // The writers append these to the name of a field.
        for suffix in ["_base64", "_bytes"] {
            if let Some(base) = field.strip_suffix(suffix) {
                return code.contains(suffix) && has_literal(code, base);
            }
        }
        has_literal(code, field)
    }
}

/// Whether the server reads this key of its configuration file.
fn has_setting(key: &str) -> bool {
    let args = [OsString::from("--config-file=file")];
    match quorate::parse(args, [], |_| Ok(format!("{key}: {{}}").into())) {
        Ok(Invocation::Serve(_, warnings)) => warnings.iter().all(|warning| !warning.contains(key)),
        Ok(_) => false,
        // It refuses the value. An unknown key only causes a warning.
        Err(_) => true,
    }
}

/// Returns the code in files and folders, without comments and unit tests.
fn code(paths: &[&str]) -> String {
    let mut files = Vec::new();
    for path in paths.iter().map(|path| root().join(path)) {
        if path.is_dir() {
            files.extend(walk(&path).expect("a folder"));
        } else {
            files.push(path);
        }
    }
    let mut code = String::new();
    for file in files {
        let text = read(file);
        let (product, _) = text.split_once("#[cfg(test)]\nmod tests {").unwrap_or((&text, ""));
        code.extend(product.lines().filter(|line| !line.trim_start().starts_with("//")));
    }
    code
}

/// Whether the code has this text in quotes, which may be inside a longer string.
fn has_literal(code: &str, text: &str) -> bool {
    code.contains(&format!("\"{text}\"")) || code.contains(&format!("\"{text}\\\""))
}
