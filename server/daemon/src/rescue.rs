//! `quorate rescue` and `quorate util move-aside`: the sockets, threads and files around
//! [`quorate_rescue`], which decides.
//!
//! A running server does the work itself, because it has the settings and the lock of its directory
//! ([`crate::local_request`]). Otherwise the command does, with the settings that it has found.
//! The sources in `--from` are always opened by the command (`given`).
//!
//! Neither moves the files of a running member. It records its decision in the directory, and the
//! server then restarts its member, as it would after a crash.

mod given;
mod local;
mod site;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_backup_io::ScratchDisk;
use quorate_log::LogError;
use quorate_member::startup::{Event, Intent};
use quorate_net::tls::Tls;
use quorate_node::data_dir::{self, aside};
use quorate_node::disk::{DirLock, FsDisk};
use quorate_proto::shell::quote_path;
use quorate_rescue::{Given, Mode, Options, Outcome, Settings, WriteError};
use quorate_store::codec::{DecodeError, Read, Wire as _};
use quorate_store::wire;

pub(crate) use self::local::{LocalServer, MemberState};
use self::site::ServerSite;
pub use self::site::normalize_location;
use crate::config::Config;
use crate::convert;
use crate::join::{self, blocking};
use crate::layout;
use crate::local_request::{self, RESCUE, Response};

/// How often the end of a restart is looked for, and how many times.
const RESTART_INTERVAL: Duration = Duration::from_millis(50);
const MAX_RESTART_CHECKS: usize = 1_200;

const ONLY_JOINS: &str = "A server whose files were moved only joins an existing cluster. Without \
    --join, it waits or exits until you add it with `quoratectl member add`, and restart it with \
    the new settings.";
const MAY_CREATE: &str =
    "The server may now create an empty cluster, unless it is restarted first.";

/// What a command asks for.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a command has one task")]
pub enum Task {
    /// Plan a rescue, and perhaps carry it out.
    Rescue(Options),
    /// Move the member's files aside. With `true`, a running server may then create a cluster.
    MoveAside(bool),
}

// Tag 1 is retired: its options had no choice about leased keys.
wire! { enum Task { 2 => MoveAside(may_create), 3 => Rescue(options), } else "task of a command" }

/// Explains the response of a server that does not know the tag of a task.
fn explain_old_server(error: String) -> String {
    if error != DecodeError::Bad("task of a command").to_string() {
        return error;
    }
    "the server runs an older version than this command, so nothing was changed. Restart it with \
     this version, or stop it, and repeat the command"
        .to_owned()
}

/// Whether a server uses the `--data-dir` at `root`.
#[must_use]
pub fn is_running(root: &Path) -> bool {
    let files = layout::files(root).ok().and_then(|path| FsDisk::open(&path).ok());
    files.is_some_and(|disk| local_request::is_in_use(&disk))
}

/// Performs a task on the `--data-dir` at `root`. Returns whether it was not refused, and the text
/// for the operator. `given` has the sources in `--from`. `read_config` is called only if no server
/// runs, and also returns a line that says where the settings come from.
///
/// # Errors
/// The text for the operator.
pub fn execute(
    root: &Path,
    task: &Task,
    given: Given<ScratchDisk>,
    read_config: impl FnOnce(&Options) -> Result<(Config, String), WriteError>,
) -> Result<(bool, String), WriteError> {
    let path = layout::files(root).map_err(|error| error.to_string())?;
    let listening = (!given.0.is_empty()).then(|| given::listen(&path, given)).transpose();
    let _listening = listening.map_err(|error| format!("{}: {error}", path.display()))?;
    let mut request = Vec::new();
    task.encode(&mut request);
    if let Some(result) = RESCUE.send(&path, &request).map_err(explain_old_server)? {
        for _ in (0..MAX_RESTART_CHECKS).take_while(|_| aside::is_moving(&path)) {
            std::thread::sleep(RESTART_INTERVAL);
        }
        return Ok(result);
    }
    let disk = FsDisk::open(&path)?;
    let is_plan = matches!(task, Task::Rescue(options) if !options.applies);
    let _lock = if is_plan { DirLock::take_to_read(&disk)? } else { Some(DirLock::take(&disk)?) };
    match quorate_log::check_format(&disk) {
        // An old directory may be too damaged to convert.
        Err(LogError::Older { .. })
            if matches!(task, Task::MoveAside(_)) && !convert::is_begun(&path)? => {}
        result => result?,
    }
    let finish = || if is_plan { Ok(()) } else { aside::finish_interrupted(&path) };
    finish()?;
    let (is_ok, mut text) = match task {
        Task::MoveAside(_) => (true, move_aside(&path)?),
        Task::Rescue(options) => quorate_net::runtime()?.block_on(async {
            let (mut config, description) = read_config(options)?;
            join::fill_defaults(&mut config).await?;
            config.member.data_dir.clone_from(&path);
            let urls = [&config.listen_client_urls[..], &config.listen_peer_urls];
            let tls = Tls::load(&config.tls, root, urls)?;
            let server = LocalServer::new(config, tls, None);
            server.set_member(MemberState::Stopped);
            let (outcome, text) = server.rescue(options.clone(), Some(description)).await?;
            Ok::<_, WriteError>((outcome.is_ok(), text))
        })?,
    };
    finish()?;
    if matches!(task, Task::MoveAside(_)) {
        for folder in convert::rename_old_folders(&path)? {
            text += &format!(
                "\nFiles of an earlier format are in {} instead, where a rescue does not read them.",
                quote_path(&folder)
            );
        }
    }
    text += &match task {
        Task::MoveAside(true) => {
            "\nThe server is not running, and only a running server accepts --new-cluster. Start \
             it. If it then waits, repeat this command."
                .to_owned()
        }
        Task::MoveAside(false) => {
            format!("\n{ONLY_JOINS}\nIt is not running: start it, or restore into its directory.")
        }
        Task::Rescue(_) if is_ok && !is_plan => "\nThe server is not running: start it.".to_owned(),
        Task::Rescue(_) => String::new(),
    };
    Ok((is_ok, text))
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
    pub(crate) async fn serve_requests(self: Arc<Self>) -> ! {
        loop {
            let request = RESCUE.receive(self.path()).await;
            let task = Task::decode(&mut Read::new(request.content.clone().into()));
            let event = match task {
                Ok(Task::MoveAside(may_create)) => Some(Event::MovedAside { may_create }),
                Ok(Task::Rescue(_)) | Err(_) => None,
            };
            let mut has_moved = false;
            let work = async {
                let result = async { self.perform(task?).await }.await;
                has_moved = event.is_some() && result.is_ok();
                match result {
                    Ok((true, text)) => Response::Done(text),
                    Ok((false, text)) => Response::Refused(text),
                    Err(error) => Response::Failed(error.to_string()),
                }
            };
            RESCUE.serve(self.path(), request, work).await;
            // After the response, because the server may exit without a member.
            if has_moved {
                *local::lock(&self.last_move) = event;
                self.restart();
            }
        }
    }

    async fn perform(self: &Arc<Self>, task: Task) -> Result<(bool, String), WriteError> {
        let options = match (task, self.clone()) {
            (Task::Rescue(options), _) => options,
            (Task::MoveAside(may_create), server) => {
                let text = blocking(move || move_aside(server.path())).await?;
                let next = if may_create { MAY_CREATE } else { ONLY_JOINS };
                return Ok((true, format!("{text}\n{next}")));
            }
        };
        let (outcome, text) = self.rescue(options, None).await?;
        let Some(cluster) = &outcome.cluster else {
            return Ok((outcome.is_ok(), text));
        };
        for _ in 0..MAX_RESTART_CHECKS {
            let node = self.node().filter(|node| node.cluster_id() == cluster.id);
            if node.is_some_and(|node| node.cluster().status().leader.is_some()) {
                return Ok((true, text));
            }
            tokio::time::sleep(RESTART_INTERVAL).await;
        }
        let problem = "The new member does not serve yet: see the server's log. Do not start over.";
        Ok((false, format!("{text}\n{problem}")))
    }

    /// Performs `--force-new-cluster`. Also returns the text for the operator.
    pub(crate) async fn force(self: &Arc<Self>) -> Result<(Outcome, String), WriteError> {
        let accepts_split_brain = self.config.member.force_despite_leader;
        let options = Options { applies: true, accepts_split_brain, ..Options::default() };
        self.rescue(Options { mode: Mode::Flag, ..options }, None).await
    }

    async fn rescue(
        self: &Arc<Self>,
        options: Options,
        description: Option<String>,
    ) -> Result<(Outcome, String), WriteError> {
        let server = self.clone();
        blocking(move || {
            let mut site = ServerSite::new(server.clone());
            let settings = site.settings(data_dir::flag_value(server.path()))?;
            let settings = Settings { description, ..settings };
            let outcome = quorate_rescue::rescue(&mut site, &settings, &options)?;
            let text = outcome.text(&settings, &options);
            if outcome.cluster.is_some() {
                tracing::warn!("{text}");
                server.restart();
            }
            Ok((outcome, text))
        })
        .await
    }
}
