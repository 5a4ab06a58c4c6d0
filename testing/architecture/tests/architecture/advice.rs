//! Checks that no message, alert or chart text tells an operator to destroy a server's data.

use std::fs::read_to_string;

use anyhow::Result;
use regex::Regex;

use quorate_programs::workspace::{has_ending, root, walk};

/// The folders whose texts operators see.
const FOLDERS: [&str; 6] = ["core", "base", "operations", "server", "tools", "packaging/helm"];
/// The demo destroys its own data on request.
const DEMO: &str = "tools/quorate/src/demo";
/// Prints `rm` only for a folder whose writes are proven to be elsewhere (MOVED-1).
const PROVEN_SAFE: &str = "tools/ctl/src/commands/doctor/moved.rs";
const DESTRUCTIVE: &str = concat!(
    r"(?i)\brm -r|\bwipe\b|delete (the |its |their )?(pvc|data director)|kubectl delete pvc",
    r"|\bempty (the|this|that|its|their) (\S+ )?(data )?director",
);

/// The destructive phrases of a file, outside its comments and tests.
fn find(text: &str) -> Result<Vec<String>> {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let lines = product.lines().map(str::trim).filter(|line| !line.starts_with("//"));
    let joined = lines.map(|line| line.trim_end_matches([' ', '\\'])).collect::<Vec<_>>().join(" ");
    Ok(Regex::new(DESTRUCTIVE)?.find_iter(&joined).map(|found| found.as_str().to_owned()).collect())
}

/// ADVICE-1
#[test]
fn no_message_advises_destroying_data() -> Result<()> {
    assert_eq!(
        find("// rm -r\n\"then Empty the \\\n data directory\"")?,
        ["Empty the data director"]
    );
    let mut violations = Vec::new();
    for folder in FOLDERS {
        for file in walk(&root().join(folder))? {
            let name = file.strip_prefix(root())?.display().to_string();
            let is_exempt = name.contains("/test") || name.starts_with(DEMO) || name == PROVEN_SAFE;
            if has_ending(&file, &["rs", "js", "yaml", "txt"]) && !is_exempt {
                let found = find(&read_to_string(&file)?)?;
                violations.extend(found.iter().map(|phrase| format!("{name}: {phrase}")));
            }
        }
    }
    assert!(violations.is_empty(), "{violations:#?}");
    Ok(())
}
