//! This server, as it responds to rescues: its own, and those of other servers.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_api::Survivor;
use quorate_log::DiskError;
use quorate_member::Fence;
use quorate_member::join::Standing;
use quorate_member::startup::Event;
use quorate_net::tls::Tls;
use quorate_node::data_dir::aside;
use quorate_node::disk::FsDisk;
use quorate_node::{Node, random};
use quorate_rescue::{Activity, Host, WriteError};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::config::Config;

/// Where the server is between two members.
#[derive(Clone)]
pub(crate) enum MemberState {
    /// No member runs, and the next one will first look for a fence.
    Stopped,
    /// A member may be starting or stopping.
    Changing,
    Running(Node),
}

/// This server as the subject and the object of rescues. It outlives its members.
pub(crate) struct LocalServer {
    pub(super) config: Config,
    pub(super) tls: Arc<Tls>,
    pub(super) runtime: Handle,
    process: u64,
    member: Mutex<MemberState>,
    /// The last `quorate util move-aside`, until the start-up has taken it.
    pub(super) last_move: Mutex<Option<Event>>,
    /// Held while the fence is compared and replaced.
    pub(super) fencing: Mutex<()>,
    /// Makes the server restart its member. `None` in the process of a command.
    pub(super) restarts: Option<watch::Sender<()>>,
}

impl LocalServer {
    /// `config` has the directory of Quorate's files.
    pub(crate) fn new(
        config: Config,
        tls: Arc<Tls>,
        restarts: Option<watch::Sender<()>>,
    ) -> Arc<Self> {
        let runtime = Handle::current();
        let process = u64::from_le_bytes(random());
        let member = Mutex::new(MemberState::Changing);
        let fencing = Mutex::new(());
        let last_move = Mutex::new(None);
        Arc::new(Self { config, tls, runtime, process, member, last_move, fencing, restarts })
    }

    /// Returns [`Event::MovedAside`] once after each such command.
    pub(crate) fn take_move(&self) -> Option<Event> {
        lock(&self.last_move).take()
    }

    pub(crate) fn set_member(&self, state: MemberState) {
        *lock(&self.member) = state;
    }

    pub(super) fn restart(&self) {
        self.restarts.iter().for_each(|restarts| restarts.send_replace(()));
    }

    pub(super) fn node(&self) -> Option<Node> {
        match &*lock(&self.member) {
            MemberState::Running(node) => Some(node.clone()),
            MemberState::Stopped | MemberState::Changing => None,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.config.member.data_dir
    }
}

impl Host for LocalServer {
    type Disk = FsDisk;

    fn introduce(&self) -> (String, u64, Activity) {
        let state = lock(&self.member).clone();
        let activity = match state {
            MemberState::Stopped => Activity::Stopped,
            MemberState::Changing => Activity::Leaderless,
            MemberState::Running(node) if node.state().quarantine().is_some() => {
                Activity::Quarantined
            }
            MemberState::Running(node) => {
                match self.runtime.block_on(node.members().server_status(None)).standing {
                    Standing::Member { has_leader: true, .. } => Activity::Working,
                    _ => Activity::Leaderless,
                }
            }
        };
        // A command may not know the name of its server.
        let name = Some(&self.config.member.name[..]);
        let name = name.filter(|name| self.restarts.is_some() || *name != "default");
        (name.unwrap_or("local").to_owned(), self.process, activity)
    }

    fn moved_directories(&self) -> Vec<String> {
        aside::moved(self.path())
    }

    fn open(&self, directory: &str) -> Result<FsDisk, DiskError> {
        FsDisk::open(&self.path().join(directory))
    }

    fn fence(&self, fence: &Fence, expected: Option<&Fence>) -> Result<bool, WriteError> {
        let _fencing = lock(&self.fencing);
        let is_fenced = fence.replace(&self.open("")?, expected)?;
        if is_fenced {
            self.restart();
        }
        Ok(is_fenced)
    }
}

impl Survivor for LocalServer {
    fn respond(&self, request: Bytes, is_trusted: bool) -> Vec<u8> {
        quorate_rescue::respond(self, request, is_trusted)
    }
}

impl fmt::Debug for LocalServer {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("LocalServer").finish_non_exhaustive()
    }
}

/// A panic leaves these values consistent.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
