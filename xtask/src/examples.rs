//! Runs the commands in README and in `docs/`, and compares their output with the documented one.
//!
//! They are in fenced blocks marked `console`: `$` starts a command, and the following lines are its output, compared
//! after [`crate::normalise`]; `…` matches any output of a command that succeeds. All commands of a page run in order
//! on one server, which was started without flags in an empty directory.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::golden::{Script, Shell, print_difference};
use crate::member::{Member, is_healthy};
use crate::normalise::Normaliser;
use crate::rust_checks::build_clients;
use crate::{tools, workspace};

const CLIENT_PORT: u16 = 2379;
const PAGES: [&str; 4] = [
    "README.md",
    "docs/guide/tutorial.md",
    "docs/guide/locks.md",
    "docs/guide/fleet.md",
];

pub(crate) fn suite(server: &Path) -> Result<String> {
    tools::ensure_debian("curl", "curl")?;
    tools::ensure_debian("etcdctl", "etcd-client")?;
    let programs = build_clients()?;
    tools::use_own_network()?;
    let search = format!("{}:{}", std::env::var("PATH")?, programs.display());
    let (mut commands, mut differences) = (0, 0);
    for page in PAGES {
        let text = fs::read_to_string(workspace::root().join(page)).context(page)?;
        let dir = workspace::empty_dir("examples")?;
        let mut start = Command::new(server);
        // The variable is the default in Quorate, and is needed to run this suite on etcd.
        start.current_dir(&dir).env("ETCD_ENABLE_V2", "true");
        let mut member = Member::run(start, dir.join("server.log"), CLIENT_PORT)?;
        member.await_answer(|| is_healthy(CLIENT_PORT))?;
        let shell = Shell {
            dir: &dir,
            env: &[("PATH", &search)],
            enter: &[],
        };
        let (typed, wrong) = type_all(page, &text, &shell)?;
        commands += typed;
        differences += wrong;
    }
    ensure!(
        differences == 0,
        "{differences} of {commands} commands do not print what their page says"
    );
    Ok(format!("{commands} commands"))
}

/// Runs the commands of a page. Returns their number, and how many outputs differ.
pub(crate) fn type_all(page: &str, text: &str, shell: &Shell<'_>) -> Result<(usize, usize)> {
    let mut typist = Typist::new(page);
    for block in console_blocks(page, text)? {
        typist.run(&block, shell)?;
    }
    Ok((typist.commands, typist.differences))
}

/// Runs the commands of a page, perhaps in several shells, and compares their output with the documented one.
pub(crate) struct Typist<'a> {
    page: &'a str,
    printed: Normaliser,
    got: Normaliser,
    pub(crate) commands: usize,
    pub(crate) differences: usize,
}

impl<'a> Typist<'a> {
    pub(crate) fn new(page: &'a str) -> Self {
        Self {
            page,
            printed: Normaliser::new(None),
            got: Normaliser::new(None),
            commands: 0,
            differences: 0,
        }
    }

    pub(crate) fn run(&mut self, script: &str, shell: &Shell<'_>) -> Result<()> {
        for step in Script::parse(script)?.steps {
            println!("$ {}", step.command);
            let actual = shell.run(&step.command, &mut self.got)?;
            self.commands += 1;
            let is_good = match &step.expected[..] {
                "…" => !actual.contains("[exit "),
                expected => {
                    let expected = self.printed.text(expected);
                    // Pages do not show the exit code after an error.
                    let failed = format!("{expected}\n[exit 1]");
                    actual == expected || expected.starts_with("Error: ") && actual == failed
                }
            };
            if !is_good {
                self.differences += 1;
                print_difference(self.page, &step, &actual);
            }
        }
        Ok(())
    }
}

/// The contents of a page's fenced blocks marked `console`.
pub(crate) fn console_blocks(page: &str, markdown: &str) -> Result<Vec<String>> {
    let blocks = blocks(markdown, "console");
    ensure!(!blocks.is_empty(), "{page} has no ```console block");
    Ok(blocks)
}

/// The contents of the fenced blocks with this mark.
pub(crate) fn blocks(markdown: &str, mark: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut lines = markdown.lines();
    while let Some(line) = lines.next() {
        if line.trim_end().strip_prefix("```") == Some(mark) {
            let block = lines.by_ref().take_while(|line| line.trim_end() != "```");
            blocks.push(block.collect::<Vec<_>>().join("\n"));
        }
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::console_blocks;

    #[test]
    fn only_console_blocks_are_typed() {
        let text = "a\n```sh\n$ no\n```\n```console\n$ yes\nout\n```\nb\n```console\n$ too\n```\n";
        let blocks = console_blocks("page", text).unwrap();
        assert_eq!(blocks, ["$ yes\nout", "$ too"]);
    }
}
