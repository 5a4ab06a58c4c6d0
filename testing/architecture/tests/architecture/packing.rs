//! Finds code that saves lines at the reader's expense.

use std::path::Path;

use anyhow::Result;
use regex::Regex;

use crate::product::product_code;

/// Each pattern, and what to write instead.
const PATTERNS: [(&str, &str); 4] = [
    (r"\blet \([^=;]*\) =\s+\([^;]*,[^;]*\);", "write one `let` for each value"),
    (r"[(,]\s*\((?:mut )?\w+, [\w, ]+\): [&(A-Z]", "pass two parameters, or a named type"),
    (r"\.(?:filter|take_if)\(\|_\|", "write an `if`"),
    (r"\bdebug_assert\w*!", "write `test_assert!`: our builds turn `debug_assert!` off"),
];

/// Returns the packed code below the `src` directory of a crate.
pub(super) fn find(src: &Path) -> Result<Vec<String>> {
    let patterns = compile()?;
    let mut violations = Vec::new();
    for (file, code) in product_code(src)? {
        for (line, advice) in find_in(&code, &patterns) {
            violations.push(format!("{}:{line}: {advice}", file.display()));
        }
    }
    Ok(violations)
}

fn compile() -> Result<Vec<(Regex, &'static str)>> {
    PATTERNS.iter().map(|(pattern, advice)| Ok((Regex::new(pattern)?, *advice))).collect()
}

/// Returns the number of each packed line, with its advice.
fn find_in(code: &str, patterns: &[(Regex, &'static str)]) -> Vec<(usize, &'static str)> {
    let mut violations = Vec::new();
    for (pattern, advice) in patterns {
        for found in pattern.find_iter(code) {
            violations.push((code[..found.start()].matches('\n').count() + 1, *advice));
        }
    }
    for (index, line) in code.lines().enumerate() {
        if line.contains("planted!(") && !is_own_if(line) {
            violations.push((index + 1, "give the planted bug an `if` of its own"));
        }
    }
    violations
}

/// Whether a line begins a branch that runs only with a planted bug.
fn is_own_if(line: &str) -> bool {
    line.trim_start().starts_with("if planted!(") && !line.contains("||")
}

#[cfg(test)]
mod tests {
    use super::{compile, find_in};

    #[test]
    fn packed_code_is_reported_and_plain_code_is_not() {
        let patterns = compile().unwrap();
        for packed in [
            "let (file, known) =\n    (file.into(), VERSION);",
            "fn step(&mut self, (state, store): (&State, &Store)) {}",
            "lease.filter(|_| is_leader)",
            "debug_assert_eq!(left, right);",
            "if is_stale && !planted!(Bug) {",
            "if planted!(Bug) || is_stale {",
        ] {
            assert_eq!(find_in(packed, &patterns).len(), 1, "{packed}");
        }
        for plain in [
            "let (sender, receiver) = channel(1, 2);",
            "pairs.map(|(key, value)| key + value)",
            "if planted!(Bug) && is_stale {",
        ] {
            assert_eq!(find_in(plain, &patterns), [], "{plain}");
        }
    }
}
