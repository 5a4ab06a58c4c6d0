//! Programs as child processes that never outlive their test.

use std::io::Write;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, kill_process_group, setpgid};
use tempfile::{NamedTempFile, TempDir};

use crate::{TIMEOUT, try_wait_for, wait_until};

/// Returns the path of `quorate` or `quoratectl`.
///
/// They are taken from the directory in `QUORATE_PROGRAMS`, or else built from the sources. Then
/// the client is a link to `quorate`, as in the packages.
pub fn program_path(name: &str) -> PathBuf {
    static SERVER: LazyLock<PathBuf> = LazyLock::new(|| {
        std::env::var_os("CARGO_BIN_EXE_quorate").map_or_else(build, PathBuf::from)
    });
    if let Some(directory) = std::env::var_os("QUORATE_PROGRAMS") {
        return quorate_programs::workspace::root().join(directory).join(name);
    }
    if name == "quorate" {
        return SERVER.clone();
    }
    let link = temporary_root().join(name);
    // It fails if another test has created the link.
    let _ = std::os::unix::fs::symlink(&*SERVER, &link);
    link
}

/// Returns a command for [`program_path`].
pub fn program(name: &str) -> Command {
    let mut command = Command::new(program_path(name));
    // A proxy of the machine does not reach the networks that tests create.
    command.env_remove("HTTPS_PROXY").env_remove("https_proxy");
    command
}

/// Returns the path of the server under test.
pub fn server() -> PathBuf {
    program_path("quorate")
}

/// Builds the programs, which cargo does only for the tests of their own crate. Returns the server.
fn build() -> PathBuf {
    // With a test among the targets, cargo selects the features of `cargo test`.
    let build = quorate_programs::cargo(&["build", "--bins", "--test=quick"]);
    let executables = quorate_programs::build_executables(build).expect("the programs build");
    let mut paths = executables.into_iter().map(|executable| executable.path);
    paths.find(|path| path.ends_with("quorate")).expect("cargo has built the server")
}

/// Returns a directory that is deleted when this program ends, even by a signal.
pub(crate) fn temporary_root() -> &'static Path {
    static ROOT: LazyLock<(PathBuf, Child)> = LazyLock::new(|| {
        let root = TempDir::with_prefix("quorate-").expect("a directory").keep();
        // The second attempt is for files that a server created while it was being killed.
        let mut shell = at_end_of_input(r#"rm -rf "$0" || { sleep 1; rm -rf "$0"; }"#);
        let shell = shell.arg(&root).spawn().expect("a shell");
        (root, shell)
    });
    &ROOT.0
}

/// Returns a shell that runs `script` at the end of its input, which only this program can write.
/// It leads a process group, so Ctrl-C does not reach it.
fn at_end_of_input(script: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("read line; {script}")]).process_group(0);
    shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    shell
}

/// Returns the last `count` lines of a text.
pub fn tail(text: &str, count: usize) -> String {
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Output {
    /// The exit code; `None` after a signal.
    pub code: Option<i32>,
    /// Standard output and standard error, in the order of their writes.
    pub text: String,
}

impl Output {
    /// Asserts that the exit code is 0, and returns the text.
    #[track_caller]
    pub fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{}", self.text);
        self.text
    }

    /// Asserts that the exit code is not 0, and returns the text.
    #[track_caller]
    pub fn failure(self) -> String {
        assert_ne!(self.code, Some(0), "{}", self.text);
        self.text
    }

    /// Asserts that the exit code is 1, and that `error` occurs once, in the last line.
    #[track_caller]
    pub fn assert_refusal(self, error: &str) {
        let text = self.text.trim_end_matches("The command did not succeed.\n");
        let last_line = text.lines().last().unwrap_or_default();
        let is_stated_once = last_line.contains(error) && self.text.matches(error).count() == 1;
        assert!(self.code == Some(1) && is_stated_once, "{self:?}");
    }
}

/// Runs a command to its end, without input.
#[track_caller]
pub fn run(command: &mut Command) -> Output {
    Process::spawn(command).wait()
}

/// A process group that is killed when this is dropped, and also if the test program is killed.
pub struct ProcessGroup {
    /// A shell that kills the group at the end of its input.
    leader: Child,
}

impl Default for ProcessGroup {
    fn default() -> Self {
        let leader = at_end_of_input("kill -s KILL 0").spawn().expect("a shell");
        // Under qemu, `spawn` can return before the child has created its group.
        let pid = Some(Pid::from_child(&leader));
        let _ = setpgid(pid, pid);
        Self { leader }
    }
}

impl ProcessGroup {
    /// Makes the processes that a command starts members of this group.
    pub fn add<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        command.process_group(self.leader.id().cast_signed())
    }

    /// Sends a signal to all members.
    pub fn signal(&self, signal: Signal) {
        // Fails only if all have ended.
        let _ = kill_process_group(Pid::from_child(&self.leader), signal);
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        let _ = self.leader.wait();
    }
}

/// A program whose output is logged to a file.
pub struct Process {
    child: Child,
    /// Set once the process is reaped, after which its id may belong to another one.
    status: Option<ExitStatus>,
    log: NamedTempFile,
    name: String,
    /// `None` if it is in the group of somebody else.
    group: Option<ProcessGroup>,
    may_panic: bool,
}

impl Process {
    /// Starts a command in a process group of its own.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        Self::spawn_with(command, |command| command)
    }

    /// Like [`Self::spawn`], but `redirect` may replace an output, which then is not logged.
    #[track_caller]
    pub fn spawn_with(
        command: &mut Command,
        redirect: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let group = ProcessGroup::default();
        let mut process = Self::start(&group, command, redirect);
        process.group = Some(group);
        process
    }

    /// Starts a command whose children may run for as long as `group` exists.
    #[track_caller]
    pub fn spawn_in(group: &ProcessGroup, command: &mut Command) -> Self {
        Self::start(group, command, |command| command)
    }

    #[track_caller]
    fn start(
        group: &ProcessGroup,
        command: &mut Command,
        redirect: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let log = NamedTempFile::new_in(temporary_root()).expect("a log file");
        let file = || log.as_file().try_clone().expect("a descriptor");
        command.stdin(Stdio::piped()).stdout(file()).stderr(file());
        let name = Path::new(command.get_program()).display().to_string();
        match group.add(redirect(command)).spawn() {
            Ok(child) => Self { child, status: None, log, name, group: None, may_panic: false },
            Err(error) => panic!("cannot start {name}: {error}"),
        }
    }

    /// Keeps a panic in this program from failing the test.
    pub fn allow_panics(&mut self) {
        self.may_panic = true;
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns all output so far.
    pub fn log(&self) -> String {
        let bytes = std::fs::read(self.log.path()).expect("the log");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until the output contains `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }

    /// Writes to the standard input.
    pub fn write(&mut self, text: &str) {
        let input = self.child.stdin.as_mut().expect("an open input");
        input.write_all(text.as_bytes()).expect("the program reads");
    }

    /// Returns how the program has ended; `None` while it runs.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.status = self.child.try_wait().expect("the status of a child");
        self.status
    }

    /// Whether the program has not ended yet.
    pub fn is_running(&mut self) -> bool {
        self.status().is_none()
    }

    /// Sends a signal, unless the program has ended.
    pub fn signal(&self, signal: Signal) {
        if self.status.is_none() {
            // Some systems refuse if it has just ended.
            let _ = kill_process(Pid::from_child(&self.child), signal);
        }
    }

    /// Sends SIGKILL, and waits for the end.
    pub fn kill(&mut self) {
        self.signal(Signal::KILL);
        self.status = self.child.wait().ok();
    }

    /// Closes the standard input, and waits for the end.
    #[track_caller]
    pub fn wait(&mut self) -> Output {
        self.wait_timeout(TIMEOUT)
    }

    /// Like [`Self::wait`], for a program that needs more than [`TIMEOUT`].
    #[track_caller]
    pub fn wait_timeout(&mut self, timeout: Duration) -> Output {
        self.child.stdin = None;
        let Ok(status) = try_wait_for("the end", timeout, || Ok(self.status())) else {
            panic!("{} has not ended after {timeout:?}", self.name);
        };
        let (code, text) = (status.code(), self.log());
        Output { code, text }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A test that returns an error does not panic. The harness runs each test on a thread of
        // its own, and prints its output only if it fails.
        let thread = std::thread::current();
        let may_have_failed = self.is_running() && thread.name() != Some("main");
        self.kill();
        let log = self.log();
        if std::thread::panicking() || may_have_failed {
            let (name, pid) = (&self.name, self.pid());
            eprintln!("--- last output of {name} ({pid}) ---\n{}", tail(&log, 15));
        }
        if !std::thread::panicking() {
            // A member survives a panic in a handler, so the test might not notice it.
            assert!(self.may_panic || !log.contains("panicked"), "a program panicked:\n{log}");
            let signal = self.status.and_then(|status| status.signal());
            assert!(
                signal != Some(Signal::SYS.as_raw()),
                "the systemd units forbid a system call that a program has made; `dmesg` has its \
                 number:\n{}",
                tail(&log, 15)
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::process::Command;

    use super::{Process, ProcessGroup};

    /// Starts a shell with a child. Returns a pipe that ends once both have ended.
    fn family(group: &ProcessGroup) -> std::io::PipeReader {
        let (mut reader, writer) = std::io::pipe().unwrap();
        let mut shell = Command::new("sh");
        shell.args(["-c", "sleep 600 & printf x"]).stdout(writer);
        group.add(&mut shell).status().unwrap();
        reader.read_exact(&mut [0]).unwrap();
        reader
    }

    fn wait_for_end(mut pipe: std::io::PipeReader) {
        let reader = std::thread::spawn(move || pipe.read(&mut [0]));
        crate::wait_until("the end of all processes", || reader.is_finished());
    }

    #[test]
    fn dropping_a_group_kills_grandchildren() {
        let group = ProcessGroup::default();
        let pipe = family(&group);
        drop(group);
        wait_for_end(pipe);
    }

    #[test]
    fn a_group_ends_with_the_test_program() {
        let mut group = ProcessGroup::default();
        let pipe = family(&group);
        // The system does the same if this program is killed.
        group.leader.stdin = None;
        wait_for_end(pipe);
    }

    #[test]
    #[should_panic(expected = "a program panicked")]
    fn a_panic_in_a_program_fails_the_test() {
        Process::spawn(Command::new("echo").arg("thread panicked at")).wait();
    }
}
