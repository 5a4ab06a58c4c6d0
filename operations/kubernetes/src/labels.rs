//! Label selectors, in the syntax of `kubectl --selector`.

use std::str::FromStr;

use crate::object::Object;

/// Requirements that must all hold: `app=web,tier!=db,env in (a,b),zone notin (c),canary,!old`.
#[derive(Clone, Debug)]
pub struct LabelSelector(Vec<Requirement>);

/// A part of a selector is not a requirement.
#[derive(Debug, thiserror::Error)]
#[error("expected app=web, app!=web, app in (a,b), app notin (a,b), app or !app, but found {0:?}")]
pub struct InvalidSelector(String);

#[derive(Clone, Debug)]
struct Requirement {
    label: String,
    /// Empty: any value.
    values: Vec<String>,
    is_negated: bool,
}

impl LabelSelector {
    /// Whether the object's labels meet all requirements.
    pub fn matches(&self, object: &Object) -> bool {
        self.0.iter().all(|Requirement { label, values, is_negated }| {
            let actual = &object.fields["metadata"]["labels"][label];
            let has_value = values.is_empty() || values.iter().any(|value| actual == value);
            (actual.is_string() && has_value) != *is_negated
        })
    }
}

impl FromStr for LabelSelector {
    type Err = InvalidSelector;

    fn from_str(text: &str) -> Result<Self, InvalidSelector> {
        let mut is_in_set = false;
        let parts = text.split(|letter| {
            is_in_set = letter == '(' || (is_in_set && letter != ')');
            letter == ',' && !is_in_set
        });
        let parse = |part: &str| requirement(part.trim()).ok_or(InvalidSelector(part.into()));
        parts.map(parse).collect::<Result<_, _>>().map(Self)
    }
}

fn requirement(text: &str) -> Option<Requirement> {
    let (label, values, is_negated) = if let Some((head, set)) = text.split_once('(') {
        let (label, operator) = head.trim().rsplit_once(' ')?;
        let is_negated = ["in", "notin"].contains(&operator).then_some(operator == "notin")?;
        (label, set.strip_suffix(')')?.split(',').collect(), is_negated)
    } else if let Some((label, value)) = text.split_once("!=") {
        (label, vec![value], true)
    } else if let Some((label, value)) = text.split_once("==").or(text.split_once('=')) {
        (label, vec![value], false)
    } else {
        (text.trim_prefix('!'), Vec::new(), text.starts_with('!'))
    };
    let word = |text: &str| {
        let is_valid = |letter: char| letter.is_ascii_alphanumeric() || "-_./".contains(letter);
        text.trim().chars().all(is_valid).then(|| text.trim().to_owned())
    };
    Some(Requirement {
        label: word(label).filter(|label| !label.is_empty())?,
        values: values.into_iter().map(word).collect::<Option<_>>()?,
        is_negated,
    })
}
