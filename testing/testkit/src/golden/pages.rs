//! Runs the commands on a page of the documentation, and compares their output with the page.
//!
//! They are in fenced blocks marked `console`: `$` starts a command, and the following lines are
//! its output, which is compared after normalisation. `…` matches any output of a command that
//! succeeds.

use anyhow::{Result, ensure};

use super::{Normaliser, Script, Shell, print_difference};

/// Runs the commands of a page. Returns their number, and how many outputs differ.
pub fn run_all(page: &str, text: &str, shell: &Shell<'_>) -> Result<(usize, usize)> {
    let mut runner = PageRunner::new(page);
    for block in console_blocks(page, text)? {
        runner.run(&block, shell)?;
    }
    Ok((runner.commands, runner.differences))
}

/// Runs the commands of a page, perhaps in several shells, and compares their output with the
/// documented one.
pub struct PageRunner<'a> {
    page: &'a str,
    printed: Normaliser,
    got: Normaliser,
    /// Commands so far.
    pub commands: usize,
    /// Commands whose output was not the documented one.
    pub differences: usize,
}

impl<'a> PageRunner<'a> {
    /// `page` is the name in messages.
    pub fn new(page: &'a str) -> Self {
        Self {
            page,
            printed: Normaliser::new(None),
            got: Normaliser::new(None),
            commands: 0,
            differences: 0,
        }
    }

    /// Runs the commands of a block, and prints each difference.
    pub fn run(&mut self, script: &str, shell: &Shell<'_>) -> Result<()> {
        for step in Script::parse(script)?.steps {
            println!("$ {}", step.command);
            let actual = shell.run(&step.command, &mut self.got);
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
pub fn console_blocks(page: &str, markdown: &str) -> Result<Vec<String>> {
    let blocks = blocks(markdown, "console");
    ensure!(!blocks.is_empty(), "{page} has no ```console block");
    Ok(blocks)
}

/// The contents of the fenced blocks with this mark.
pub fn blocks(markdown: &str, mark: &str) -> Vec<String> {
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
    fn only_console_blocks_are_executed() {
        let text = "a\n```sh\n$ no\n```\n```console\n$ yes\nout\n```\nb\n```console\n$ too\n```\n";
        let blocks = console_blocks("page", text).unwrap();
        assert_eq!(blocks, ["$ yes\nout", "$ too"]);
    }
}
