//! Checks that the documentation and `quorate init` give no advice that exposes a secret.

use std::fs::read_to_string;

use anyhow::Result;
use regex::Regex;

use quorate_programs::workspace::{has_ending, root, walk};

/// Every local user can read a command's arguments in the process list.
const PASSWORD_IN_ARGUMENTS: &str = concat!(
    r#"(-user|user add|curl .*-u)[ =]["']?(\w+:\S|\$\(?\{?ETCDCTL_USER)"#,
    r"|--([\w-]+-)?password[ =][\w$]|\bpass:\w|://\w+:\w+@|--from-literal",
    r#"|(-d|--data|-p|--patch) '.*password"|(-e|--env|--set) \S*(USER=\w+:|(?i:password)=)"#,
);

/// The files whose commands an operator copies.
const SOURCES: [&str; 4] = ["docs", "tools/util/src/init", "packaging/helm", "examples"];

/// Calls `find` with the text of each source, and returns its results with the files' names.
fn violations(find: impl Fn(&str) -> Vec<String>) -> Result<Vec<String>> {
    let mut files = vec![root().join("README.md"), root().join("SECURITY.md")];
    for folder in SOURCES {
        files.extend(walk(&root().join(folder))?);
    }
    let init = root().join("tools/util/src/init");
    let mut violations = Vec::new();
    for file in files {
        if has_ending(&file, &["md", "txt", "yaml"]) || file.starts_with(&init) {
            let found = find(&read_to_string(&file)?);
            violations.extend(found.iter().map(|text| format!("{}: {text}", file.display())));
        }
    }
    Ok(violations)
}

#[test]
fn no_guide_puts_a_password_on_a_command_line() -> Result<()> {
    let pattern = Regex::new(PASSWORD_IN_ARGUMENTS)?;
    for command in [
        "quorate migrate --to-user $ETCDCTL_USER",
        "quoratectl --user=root:secret get a",
        "quoratectl --user root --password secret get a",
        "quoratectl user add ann:secret",
        "curl -s -u ann:secret URL",
        r#"curl URL -d '{"name":"root","password":"secret"}'"#,
        "openssl pkcs12 -passout pass:secret",
        "docker exec -e ETCDCTL_USER=root:secret",
    ] {
        assert!(pattern.is_match(command), "{command}");
    }
    let violations = violations(|text| {
        text.lines().filter(|line| pattern.is_match(line)).map(str::to_owned).collect()
    })?;
    assert!(violations.is_empty(), "{violations:#?}");
    Ok(())
}

/// The CA has no name constraints, so a browser would trust it for every site.
#[test]
fn no_guide_advises_trusting_the_ca_in_a_browser() -> Result<()> {
    let authority = Regex::new(r"\bCA\b|ca\.crt")?;
    let find = |text: &str| {
        let text = text.replace("\n\n", ". ").replace("|\n", ". ").replace('\n', " ");
        let sentences = text.split(". ").filter(|sentence| {
            sentence.contains("browser")
                && authority.is_match(sentence)
                && !sentence.contains("Don't")
        });
        sentences.map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(find("Sign in. Import `ca.crt` into\nyour browser.").len(), 1);
    let violations = violations(find)?;
    assert!(violations.is_empty(), "{violations:#?}");
    Ok(())
}
