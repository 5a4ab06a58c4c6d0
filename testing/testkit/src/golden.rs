//! Golden scripts: shell commands with their expected output.
//!
//! ```text
//! # The rule that the script shows.
//! $ etcdctl put k v
//! OK
//!
//! $ etcdctl txn <<'.'
//! > mod("k") > "0"
//! > .
//! ```
//!
//! `$` starts a command, `>` continues it, `#` is a comment. Standard output and error are
//! combined; a non-zero exit is the last line, as `[exit 1]`. Empty lines before the next command
//! are ignored. Commands of one script share a scratch directory and these shell functions:
//!
//! - `later FILE COMMAND...` starts a command in the background, with its output in FILE.
//! - `lines FILE COUNT` waits until FILE has that many lines, ends the command and prints them.
//! - `watchers COUNT` waits until the only endpoint has exactly that many watchers.
//! - `catch_up` waits until every endpoint has applied all committed entries.

mod normalise;
pub mod pages;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, bail};

use crate::{Output, Process, ProcessGroup};
pub use normalise::Normaliser;

const PRELUDE: &str = r#"exec 2>&1
later() {
    local file=$1; shift
    : >"$file"
    timeout 30 "$@" >"$file" 2>&1 &
    echo $! >"$file.pid"
}
lines() {
    local try
    for try in $(seq 150); do
        [ "$(wc -l <"$1")" -ge "$2" ] && break
        sleep 0.1
    done
    # Before the kill, after which a command may report that its input has ended.
    cat "$1"
    kill "$(cat "$1.pid")" 2>/dev/null || true
}
watchers() {
    local path=metrics pattern="^etcd_debugging_mvcc_watcher_total $1\$"
    [ "$ETCDCTL_API" = 3 ] || path=v2/stats/store pattern="\"watchers\":$1\b"
    until curl -s --noproxy '*' "$ETCDCTL_ENDPOINTS/$path" | grep -q "$pattern"; do sleep 0.1; done
}
catch_up() {
    local endpoint
    for endpoint in ${ETCDCTL_ENDPOINTS//,/ }; do
        ETCDCTL_ENDPOINTS=$endpoint etcdctl get key >/dev/null
    done
}
"#;

/// A parsed script.
pub struct Script {
    /// The commands, in order.
    pub steps: Vec<Step>,
}

/// A command and its expected output.
pub struct Step {
    /// The comments before it.
    pub remarks: Vec<String>,
    /// The command for bash, of one or more lines.
    pub command: String,
    /// Its normalised output.
    pub expected: String,
}

/// Where commands run.
pub struct Shell<'a> {
    /// Commands in the background run until this is dropped.
    pub group: &'a ProcessGroup,
    /// The working directory.
    pub dir: &'a Path,
    /// Additional variables.
    pub env: &'a [(&'a str, &'a str)],
    /// A command that runs the shell elsewhere, such as `nsenter`; empty to run it here.
    pub enter: &'a [&'a str],
}

impl Script {
    /// Parses a script.
    ///
    /// # Errors
    /// If there is output before the first command, or no command.
    pub fn parse(text: &str) -> Result<Self> {
        let mut steps: Vec<Step> = Vec::new();
        let mut remarks = Vec::new();
        for line in text.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                let remarks = std::mem::take(&mut remarks);
                steps.push(Step { remarks, command: command.into(), expected: String::new() });
            } else if line.starts_with("# ") {
                remarks.push(line.to_owned());
            } else if let Some(step) = steps.last_mut() {
                step.push(line);
            } else if !line.is_empty() {
                bail!("output before the first command: {line:?}");
            }
        }
        if steps.is_empty() {
            bail!("a script without commands");
        }
        for step in &mut steps {
            step.expected.truncate(step.expected.trim_end().len());
        }
        Ok(Self { steps })
    }

    /// The text of the script, to save it after recording.
    pub fn render(&self) -> String {
        let mut text = String::new();
        for step in &self.steps {
            for remark in &step.remarks {
                text.push_str(&format!("{remark}\n"));
            }
            text.push_str(&format!("$ {}\n", step.command.replace('\n', "\n> ")));
            if !step.expected.is_empty() {
                text.push_str(&format!("{}\n", step.expected));
            }
            text.push('\n');
        }
        text.truncate(text.trim_end().len());
        text.push('\n');
        text
    }
}

impl Step {
    fn push(&mut self, line: &str) {
        match line.strip_prefix("> ").or((line == ">").then_some("")) {
            Some(more) if self.expected.is_empty() => {
                self.command.push('\n');
                self.command.push_str(more);
            }
            _ => {
                self.expected.push_str(line);
                self.expected.push('\n');
            }
        }
    }
}

impl Shell<'_> {
    /// Runs a command, and returns its normalised output.
    pub fn run(&self, command: &str, normaliser: &mut Normaliser) -> String {
        let script = format!("{PRELUDE}{}\n", normaliser.command(command));
        let mut bash = Command::new("env");
        bash.args(self.enter).args(["bash", "-c", &script]);
        bash.current_dir(self.dir).envs(self.env.iter().copied());
        let Output { code, mut text } = Process::spawn_in(self.group, &mut bash).wait();
        if code != Some(0) {
            if !text.is_empty() && !text.ends_with('\n') {
                text.push('\n');
            }
            let code = code.map_or("signal".into(), |code| code.to_string());
            text.push_str(&format!("[exit {code}]"));
        }
        normaliser.text(&text)
    }
}

/// Prints the expected and the actual output.
pub fn print_difference(name: &str, step: &Step, actual: &str) {
    println!("DIFFERENCE in {name}\n$ {}", step.command);
    println!("--- expected\n{}\n--- got\n{actual}\n---", step.expected);
}

#[cfg(test)]
mod tests {
    use super::Script;

    #[test]
    fn a_script_is_rendered_as_it_was_read() {
        let text = "# A rule.\n\n$ cat <<.\n> a\n>\n> .\na\n\n$ true\n\n# Next.\n$ echo x\nx\n";
        let script = Script::parse(text).unwrap();
        assert_eq!(script.steps.len(), 3);
        assert_eq!(script.steps[0].command, "cat <<.\na\n\n.");
        assert_eq!(script.steps[0].expected, "a");
        assert_eq!(Script::parse(&script.render()).unwrap().render(), script.render());
    }

    #[test]
    fn output_without_a_command_is_refused() {
        assert!(Script::parse("x\n$ true\n").is_err());
        assert!(Script::parse("# only a remark\n").is_err());
    }
}
