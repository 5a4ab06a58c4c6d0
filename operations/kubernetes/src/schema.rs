//! The numbers, names and types of the fields of Kubernetes' built-in kinds.
//!
//! `cargo xtask kubernetes-schema` generates `schema.txt`. Each line is a message: `PACKAGE.NAME`,
//! then `NUMBER:NAME:TYPE` for each field. A field without a name is flat in JSON. `TYPE` is
//! `string`, `bytes`, `bool`, `int`, `double` or a message, with one of the prefixes of [`Shape`].

use std::collections::HashMap;
use std::sync::LazyLock;

const TABLE: &str = include_str!("../schema.txt");

#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Shape {
    /// No prefix.
    Single,
    /// `?`: protobuf has it even if it is zero or empty, and JSON does not.
    OmittedIfEmpty,
    /// `[]`
    List,
    /// `{}`: its keys are strings.
    Map,
}

pub(crate) struct Field {
    pub(crate) number: u64,
    /// Empty if JSON has its fields in the parent.
    pub(crate) name: &'static str,
    pub(crate) shape: Shape,
    pub(crate) type_name: &'static str,
}

impl Field {
    fn parse(word: &'static str) -> Option<Self> {
        let (number, rest) = word.split_once(':')?;
        let (name, rest) = rest.split_once(':')?;
        let prefixes = [
            ("?", Shape::OmittedIfEmpty),
            ("[]", Shape::List),
            ("{}", Shape::Map),
            ("", Shape::Single),
        ];
        let strip = |(prefix, shape)| Some((rest.strip_prefix::<&str>(prefix)?, shape));
        let (type_name, shape) = prefixes.into_iter().find_map(strip)?;
        Some(Self { number: number.parse().ok()?, name, shape, type_name })
    }
}

static MESSAGES: LazyLock<HashMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let message = |line: &'static str| {
        let (name, fields) = line.split_once(' ').unwrap_or((line, ""));
        let fields = fields.split_whitespace().map(Field::parse);
        let fields: Option<_> = fields.collect();
        (name, fields.expect("a test parses the table"))
    };
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.map(message).collect()
});

/// Returns the fields of a message; none if it is unknown.
pub(crate) fn fields(message: &str) -> &'static [Field] {
    MESSAGES.get(message).map_or(&[], Vec::as_slice)
}

/// Returns the name that the message of a kind has, if the schema has it.
pub(crate) fn message_name(api_version: &str, kind: &str) -> String {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    // The group of another vendor keeps its dots, and so matches no package.
    let package = match group.trim_suffix(".k8s.io") {
        "internal.apiserver" => "apiserverinternal",
        "flowcontrol.apiserver" => "flowcontrol",
        "rbac.authorization" => "rbac",
        package => package,
    };
    format!("{package}/{version}.{kind}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_is_defined_and_no_number_repeats() {
        for (message, fields) in &*MESSAGES {
            for (at, field) in fields.iter().enumerate() {
                let is_scalar = ["string", "bytes", "bool", "int", "double"];
                let is_scalar = is_scalar.contains(&field.type_name);
                assert!(is_scalar || MESSAGES.contains_key(field.type_name));
                let repeats = fields[..at].iter().any(|earlier| earlier.number == field.number);
                assert!(!repeats, "{message}.{}", field.name);
            }
        }
    }
}
