//! `quorate rescue` and `quorate util move-aside`: the sockets, threads and files around
//! [`quorate_rescue`], which decides.
//!
//! A running server does the work itself, because it has the settings and the lock of its directory
//! ([`crate::command_socket`]). Otherwise the command does, with the settings that it has found.
//! The sources in `--from` are always opened by the command.
//!
//! Neither moves the files of a running member. It records its decision in the directory, and the
//! server then restarts its member, as it would after a crash.

mod caller;
mod local;
mod messages;
mod site;

use std::io;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use quorate_backup_io::ScratchDisk;
use quorate_log::LogError;
use quorate_member::startup::{Event, Intent};
use quorate_net::tls::Tls;
use quorate_node::data_dir::{self, aside};
use quorate_node::disk::{DirLock, FsDisk};
use quorate_proto::shell::quote_path;
use quorate_rescue::{
    Given, Mode, Options, Outcome, RescueReport, RescueStatus, Settings, Step, WriteError,
};

use self::caller::{Caller, LocalCaller, Reporter};
pub use self::caller::{Observer, Worker};
pub(crate) use self::local::{LocalServer, MemberState};
use self::messages::Message;
pub use self::messages::{Progress, Response, Task};
use self::site::ServerSite;
pub use self::site::normalize_location;
use crate::command_socket::{self, Connection, Listener};
use crate::config::Config;
use crate::join::{self, blocking};
use crate::{convert, layout, root_password};

/// Interval between checks for the end of a restart.
const RESTART_INTERVAL: Duration = Duration::from_millis(50);
/// Checks after which a command stops waiting for that.
const MAX_RESTART_CHECKS: usize = 1_200;

const ONLY_JOINS: &str = "A server whose files were moved only joins an existing cluster. Without \
    --join, it waits or exits until you add it with `quoratectl member add`, and restart it with \
    the new settings.";
const NOT_SERVING: &str =
    "The new member does not serve yet: see the server's log. Do not start over.";
const MAY_CREATE: &str =
    "The server may now create an empty cluster, unless it is restarted first.";

/// The settings of a server that is not running.
pub struct FoundConfig {
    /// What the command has found.
    pub config: Config,
    /// A line for the plan that says where.
    pub description: String,
}

/// Whether a server uses the `--data-dir` at `root`.
#[must_use]
pub fn is_running(root: &Path) -> bool {
    let files = layout::files(root).ok().and_then(|path| FsDisk::open(&path).ok());
    files.is_some_and(|disk| command_socket::is_in_use(&disk))
}

/// Performs a task on the `--data-dir` at `root`. `given` has the sources in `--from`.
/// `read_config` is called only if no server runs.
///
/// # Errors
/// The text for the operator.
pub fn execute(
    root: &Path,
    task: &Task,
    given: Given<ScratchDisk>,
    observer: &'static dyn Observer,
    read_config: impl FnOnce(&Options) -> Result<FoundConfig, WriteError>,
) -> Result<Response, WriteError> {
    let path = layout::files(root).map_err(|error| error.to_string())?;
    let disk = FsDisk::open(&path)?;
    let caller = LocalCaller { given, observer: Some(observer) };
    if let Some(server) = Connection::open(&disk)? {
        let response = delegate(&server, task, &caller)?;
        for _ in 0..MAX_RESTART_CHECKS {
            if !aside::is_moving(&path) {
                break;
            }
            sleep(RESTART_INTERVAL);
        }
        return Ok(response);
    }
    match task {
        Task::Rescue(options) => rescue_stopped(root, &disk, options, caller, read_config),
        Task::MoveAside { may_create } => move_stopped(&disk, *may_create),
        Task::ResetRootPassword => {
            Err(format!("no server is using {}: start it first", root.display()).into())
        }
    }
}

/// Has a running server perform the task.
fn delegate(
    server: &Connection,
    task: &Task,
    caller: &LocalCaller,
) -> Result<Response, WriteError> {
    server.send(task)?;
    loop {
        let message = server.receive().map_err(|error| {
            format!("no result from the server ({error}): see its log. If it has exited, try again")
        });
        match message? {
            Message::Finished(response) => return Ok(response),
            Message::Failed(text) => return Err(text.into()),
            Message::Read(request) => server.send(&caller.read(request)?)?,
            Message::Progress(progress) => caller.report(progress)?,
            Message::Commit => {
                caller.commit_for_server();
                server.send(&true)?;
            }
        }
    }
}

fn rescue_stopped(
    root: &Path,
    disk: &FsDisk,
    options: &Options,
    caller: LocalCaller,
    read_config: impl FnOnce(&Options) -> Result<FoundConfig, WriteError>,
) -> Result<Response, WriteError> {
    let _lock =
        if options.applies { Some(DirLock::take(disk)?) } else { DirLock::take_to_read(disk)? };
    quorate_log::check_format(disk)?;
    if options.applies {
        aside::finish_interrupted(disk.path())?;
    }
    let FoundConfig { mut config, description } = read_config(options)?;
    let (_, mut report) = quorate_net::runtime()?.block_on(async {
        join::fill_defaults(&mut config).await?;
        config.member.data_dir = disk.path().to_owned();
        let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
        let tls = Tls::load(&config.tls, root, urls)?;
        let server = LocalServer::new(config, tls, None);
        server.set_member(MemberState::Stopped);
        let options = options.clone();
        blocking(move || server.rescue(&options, Rc::new(caller), Some(description))).await
    })?;
    if report.status == RescueStatus::Done {
        aside::finish_interrupted(disk.path())?;
        report.messages.push("The server is not running: start it.".to_owned());
    }
    Ok(Response::Rescue(report))
}

fn move_stopped(disk: &FsDisk, may_create: bool) -> Result<Response, WriteError> {
    let path = disk.path();
    let _lock = DirLock::take(disk)?;
    match quorate_log::check_format(disk) {
        // An old directory may be too damaged to convert.
        Err(LogError::Older { .. }) if !convert::is_begun(path)? => {}
        result => result?,
    }
    aside::finish_interrupted(path)?;
    let mut text = move_aside(path)?;
    aside::finish_interrupted(path)?;
    for folder in convert::rename_old_folders(path)? {
        text += &format!(
            "\nFiles of an earlier format are in {} instead, where a rescue does not read them.",
            quote_path(&folder)
        );
    }
    Ok(Response::Done(if may_create {
        format!(
            "{text}\nThe server is not running, and only a running server accepts --new-cluster. \
             Start it. If it then waits, repeat this command."
        )
    } else {
        format!("{text}\n{ONLY_JOINS}\nIt is not running: start it, or restore into its directory.")
    }))
}

fn move_aside(path: &Path) -> Result<String, WriteError> {
    if aside::has_member_files(path)? {
        Intent::MovedAside.save(&FsDisk::open(path)?)?;
    }
    let Some(moved) = aside::begin_move(path)? else {
        return Ok(format!("{} has no member, so nothing was moved.", quote_path(path)));
    };
    Ok(format!(
        "Moved the member's files to {}. `quorate rescue` still reads them there. Keep them until \
         you know that the cluster has all their data.",
        quote_path(&moved)
    ))
}

impl LocalServer {
    /// Performs the tasks of commands, one at a time.
    pub(crate) async fn serve_commands(self: Arc<Self>) -> ! {
        let mut has_warned = false;
        loop {
            let Err(error) = self.listen().await;
            // The disk may be full for a long time.
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%error, "cannot listen for commands in the data directory");
            }
            tokio::time::sleep(command_socket::BIND_INTERVAL).await;
        }
    }

    async fn listen(self: &Arc<Self>) -> io::Result<!> {
        let path = self.path().to_owned();
        let listener = quorate_net::task::spawn_blocking(move || Listener::bind(&path)).await??;
        loop {
            let command = listener.accept().await?;
            let server = self.clone();
            if let Err(error) = blocking(move || server.serve_command(command)).await {
                tracing::warn!(%error, "cannot respond to a command");
            }
        }
    }

    fn serve_command(self: &Arc<Self>, command: Connection) -> io::Result<()> {
        let task = command.greet()?;
        let command = Rc::new(command);
        let response = match self.perform(&task, command.clone()) {
            Ok(response) => response,
            Err(error) => {
                // Without the command, only the log can tell the operator.
                let sent = command.send(&Message::Failed(error.to_string()));
                return sent.map_err(|_| io::Error::other(error));
            }
        };
        let sent = command.send(&Message::Finished(response));
        // After the response, because the server may exit without a member.
        if let Task::MoveAside { may_create } = task {
            *local::lock(&self.last_move) = Some(Event::MovedAside { may_create });
            self.restart();
        }
        sent
    }

    fn perform(
        self: &Arc<Self>,
        task: &Task,
        caller: Rc<dyn Caller>,
    ) -> Result<Response, WriteError> {
        match task {
            Task::Rescue(options) => {
                let (outcome, mut report) = self.rescue(options, caller, None)?;
                if outcome.cluster.is_some_and(|cluster| !self.await_leader(cluster.id)) {
                    report.status = RescueStatus::NotServing;
                    report.messages.push(NOT_SERVING.to_owned());
                }
                Ok(Response::Rescue(report))
            }
            Task::MoveAside { may_create } => {
                let next = if *may_create { MAY_CREATE } else { ONLY_JOINS };
                Ok(Response::Done(format!("{}\n{next}", move_aside(self.path())?)))
            }
            Task::ResetRootPassword => {
                let reset = root_password::reset(self.node(), &self.config);
                let result = self.runtime.block_on(reset);
                result.map_err(|error| format!("cannot reset the root password: {error}"))?;
                let text = "root password reset from --root-password-file";
                tracing::warn!("{text}");
                Ok(Response::Done(text.to_owned()))
            }
        }
    }

    /// Returns whether this cluster has a leader before the timeout.
    fn await_leader(&self, cluster_id: u64) -> bool {
        for _ in 0..MAX_RESTART_CHECKS {
            let node = self.node().filter(|node| node.cluster_id() == cluster_id);
            if node.is_some_and(|node| node.cluster().status().leader.is_some()) {
                return true;
            }
            sleep(RESTART_INTERVAL);
        }
        false
    }

    /// Performs `--force-new-cluster`.
    pub(crate) async fn force(self: Arc<Self>) -> Result<(Outcome, RescueReport), WriteError> {
        let accepts_split_brain = self.config.member.force_despite_leader;
        let options = Options { applies: true, accepts_split_brain, ..Options::default() };
        let options = Options { mode: Mode::Flag, ..options };
        let caller = LocalCaller { given: Given(Vec::new()), observer: None };
        blocking(move || self.rescue(&options, Rc::new(caller), None)).await
    }

    fn rescue(
        self: &Arc<Self>,
        options: &Options,
        caller: Rc<dyn Caller>,
        description: Option<String>,
    ) -> Result<(Outcome, RescueReport), WriteError> {
        let reporter = Reporter::new(caller);
        let mut site = ServerSite::new(self.clone(), reporter.clone());
        let settings = site.settings(data_dir::flag_value(self.path()))?;
        let settings = Settings { description, ..settings };
        let outcome = quorate_rescue::rescue(&mut site, &settings, options);
        // Its sources have then failed for no fault of their own.
        reporter.check()?;
        let outcome = outcome?;
        let report = outcome.report(&settings, options);
        if outcome.cluster.is_some() {
            tracing::warn!("{}", report.text());
            self.restart();
            if self.restarts.is_some() {
                reporter.begin(Step::Starting);
            }
        }
        Ok((outcome, report))
    }
}
