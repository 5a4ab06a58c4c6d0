//! A container engine in namespaces of its own.

use std::fs::{self, File};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_programs::needs::{CONTAINERD, IMAGE_TOOLS, NETFILTER, needs};
use quorate_programs::search_path;
use quorate_programs::workspace::root;
use quorate_testkit::golden::Shell;
use quorate_testkit::golden::pages::run_all;
use quorate_testkit::os::use_own_network;
use quorate_testkit::{Output, Process, ProcessGroup, scratch, server, tail, try_wait_for};
use tempfile::TempDir;

/// The name that `packaging/image.sh` gives the image.
pub(super) const IMAGE: &str = concat!("localhost/quorate:", env!("CARGO_PKG_VERSION"));
/// Ends only tests that fail. Kubernetes repeats some steps after minutes.
pub(super) const TIMEOUT: Duration = Duration::from_mins(5);

/// A running engine. It is removed when this is dropped, and also if the test is killed.
pub(super) struct Sandbox {
    script: Child,
    dir: TempDir,
    env: Vec<(&'static str, String)>,
    _only_one: MutexGuard<'static, ()>,
}

impl Sandbox {
    /// Moves this thread to a network of its own, and starts the engine there with a script of
    /// `testdata/pods`. `programs` are directories for `PATH`.
    pub(super) fn start(script: &str, programs: &[&Path], env: &[(&'static str, &str)]) -> Self {
        Self::start_with_image(script, &image_archive(), programs, env)
    }

    /// Like [`Self::start`], with the archive of another image.
    pub(super) fn start_with_image(
        script: &str,
        image: &Path,
        programs: &[&Path],
        env: &[(&'static str, &str)],
    ) -> Self {
        static ONLY_ONE: Mutex<()> = Mutex::new(());
        let [containerd, _] = needs([CONTAINERD, NETFILTER]);
        let only_one = ONLY_ONE.lock().unwrap_or_else(PoisonError::into_inner);
        let dir = scratch();
        use_own_network();
        let [bin, sbin, cni] =
            ["usr/bin", "usr/sbin", "usr/lib/cni"].map(|dir| containerd.join(dir));
        let path = search_path(&[programs, &[&bin, &sbin, &server().with_file_name("")]].concat());
        let home = dir.path().display();
        let mut env: Vec<_> =
            env.iter().map(|(name, value)| (*name, (*value).to_owned())).collect();
        env.extend([
            ("PATH", path),
            ("HOME", home.to_string()),
            ("KUBECONFIG", format!("{home}/kubeconfig")),
            ("DOCKER_HOST", format!("unix://{home}/docker.sock")),
            ("NO_PROXY", "*".to_owned()),
        ]);
        let scripts = root().join("testdata/pods");
        let mut command = Command::new(scripts.join("sandbox.sh"));
        command.arg(scripts.join(script)).arg(dir.path());
        command.envs(env.clone()).env("IMAGE", image).env("CNI", cni);
        let log = File::create(dir.path().join("output")).expect("a log file");
        command.stdout(log.try_clone().expect("a descriptor")).stderr(log);
        // Not a `Process`, which is killed with the test: the script must outlive it to clean up.
        let script = command.stdin(Stdio::piped()).process_group(0).spawn();
        let mut sandbox =
            Self { script: script.expect("the script starts"), dir, env, _only_one: only_one };
        sandbox.wait_ready();
        sandbox
    }

    fn wait_ready(&mut self) {
        let ready = try_wait_for("the engine", TIMEOUT, || {
            let output = fs::read_to_string(self.dir().join("output"))?;
            let has_ended = self.script.try_wait()?.is_some() || output.contains("has ended");
            anyhow::ensure!(!has_ended, "{output}");
            Ok(output.lines().any(|line| line == "ready").then_some(()))
        });
        ready.expect("the engine starts");
    }

    /// The id of the script, which is in the names of its control groups.
    pub(super) fn pid(&self) -> u32 {
        self.script.id()
    }

    /// Closes the script's input, as the system does if the test is killed, and waits for its end.
    pub(super) fn end(&mut self) {
        let _ = self.script.wait();
    }

    /// The working directory of the engine.
    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Runs a line of bash in the repository's root, with the clients of the engine.
    #[track_caller]
    pub(super) fn try_run(&self, line: &str) -> Output {
        let mut bash = Command::new("bash");
        bash.args(["-eo", "pipefail", "-c", line]).current_dir(root());
        Process::spawn(bash.envs(self.env.clone())).wait_timeout(2 * TIMEOUT)
    }

    /// Like [`Self::try_run`], for a line that must succeed.
    #[track_caller]
    pub(super) fn run(&self, line: &str) -> String {
        let Output { code, text } = self.try_run(line);
        assert_eq!(code, Some(0), "{line}\n{text}");
        text
    }

    /// Repeats a line until it succeeds, and returns its output.
    #[track_caller]
    pub(super) fn retry(&self, line: &str) -> String {
        let mut last = String::new();
        let done = try_wait_for(line, TIMEOUT, || {
            let output = self.try_run(line);
            last = output.text;
            Ok((output.code == Some(0)).then_some(()))
        });
        assert!(done.is_ok(), "{done:?}\n{last}");
        last
    }

    /// Types the commands of a page of the guide in the repository's root.
    #[track_caller]
    pub(super) fn check_page(&self, page: &str) {
        self.check_text(page, &fs::read_to_string(root().join(page)).expect("the page"));
    }

    /// Like [`Self::check_page`], for a part of the page.
    pub(super) fn check_text(&self, page: &str, text: &str) {
        let env: Vec<_> = self.env.iter().map(|(name, value)| (*name, &**value)).collect();
        let shell = Shell { group: &ProcessGroup::default(), dir: root(), env: &env, enter: &[] };
        let (_, differences) = run_all(page, text, &shell).expect("valid blocks");
        assert_eq!(differences, 0, "commands do not print what {page} says");
    }
}

impl Drop for Sandbox {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = quorate_programs::workspace::files(&self.dir().join("log"), "log");
            for file in logs.unwrap_or_default() {
                let text = fs::read_to_string(&file).unwrap_or_default();
                eprintln!("--- {} ---\n{}", file.display(), tail(&text, 5));
            }
        }
        self.end();
    }
}

/// Builds the image once, from the programs under test.
fn image_archive() -> PathBuf {
    static BUILT: LazyLock<(TempDir, PathBuf)> = LazyLock::new(|| build_image(&[]));
    match std::env::var_os("QUORATE_IMAGE_ARCHIVE") {
        Some(archive) => root().join(archive),
        None => BUILT.1.clone(),
    }
}

/// Calls `packaging/image.sh`, which needs the machine's network. Returns a temporary directory,
/// and the archive in it.
pub(super) fn build_image(flags: &[&str]) -> (TempDir, PathBuf) {
    needs([IMAGE_TOOLS]);
    let (dir, mut build) = (scratch(), Command::new(root().join("packaging/image.sh")));
    let archive = dir.path().join("image.tar");
    build.args(flags).arg(server().with_file_name("")).arg(&archive);
    Process::spawn(&mut build).wait_timeout(TIMEOUT).success();
    (dir, archive)
}
