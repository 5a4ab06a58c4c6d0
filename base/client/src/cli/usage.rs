//! Formats the errors of clap, which quote the rejected argument.

use clap::error::ContextValue;
use quorate_proto::text::escape;

/// Returns the lines of the error. An argument can add no line (PRINT-1), and a URL in it reveals
/// no password (REDACT-1).
pub fn describe(mut error: clap::Error) -> String {
    let context: Vec<_> = error.context().map(|(kind, value)| (kind, value.clone())).collect();
    for (kind, value) in context {
        let escaped = match value {
            ContextValue::String(text) => ContextValue::String(escape(text)),
            ContextValue::StyledStrs(tips) => {
                ContextValue::StyledStrs(tips.iter().map(|tip| escape(tip).into()).collect())
            }
            _ => continue,
        };
        error.insert(kind, escaped);
    }
    quorate_net::redact(&error.to_string()).into_owned()
}

#[cfg(test)]
mod tests {
    use clap::{Arg, Command};

    use super::*;

    fn describe_argument(argument: &str) -> String {
        let flag = Arg::new("by").long("by").value_parser(["size"]);
        describe(Command::new("du").arg(flag).try_get_matches_from(["du", argument]).unwrap_err())
    }

    #[test]
    fn a_rejected_argument_adds_no_line_and_shows_no_password() {
        for start in ["", "--", "--by="] {
            let text = describe_argument(&format!("{start}a\nforged"));
            assert!(text.contains(r"a\nforged") && !text.contains("\nforged"), "{text}");
            let text = describe_argument(&format!("{start}https://ann:SECRET@host:1"));
            assert!(text.contains("***@host:1") && !text.contains("SECRET"), "{text}");
        }
    }
}
