//! Decides what a server does with its data directory, from the start of its process to its exit.
//!
//! [`Startup::step`] takes an [`Event`], and returns the next [`Step`]. The server and the
//! simulator only perform these steps.
//!
//! ```text
//!           +-> Import -+                  +-> Plan -> Ask -> ReadBackup -+
//! --> Lock -+-----------+-> Inspect -------+-> Join ----------------------+-> Form -+-> Run
//!      ^                    |     ^        +----------------------------------------+    |
//!      |                    +Force+        +-> Wait, or Exit                             |
//!      +-- a rescue or an operator has changed the files, or the member has ended -------+
//! ```
//!
//! A server whose member must not run stays up if it has peers, so that a rescue can read its
//! files. `Join` runs a state machine of its own, [`crate::join::Joiner`].
//!
//! An empty directory proves little: its volume may just not be mounted. So a server without
//! `--join` asks its peers and its backup location before it forms a cluster. Unlike with `--join`,
//! a silent peer blocks nothing, because etcd's members may start in any order.
//!
//! STARTUP-1: no server forms a new, empty cluster while a peer or its backup location is known to
//!     have clients' writes, or that location cannot be read, unless the operator has allowed that
//!     for this start.
//! STARTUP-2: that permission ends with the process, and when a member runs. A file could lie below
//!     a mount point for months, and then let an empty cluster hide the data.
//! FORCE-1: of consecutive starts with `--force-new-cluster`, none acts after one has succeeded.
//!     Otherwise a forgotten flag would leave the members that were added since.

mod contents;
mod obstacle;

use std::collections::BTreeSet;

use quorate_planted::planted;

pub use self::contents::{
    Contents, FORCE_MARKER, Intent, MOVED_MARKER, prepare_member, record_force_flag,
};
pub use self::obstacle::Obstacle;
use crate::Fence;
use crate::join::{Directory, RestorePoint};
pub use crate::plan::{Conflict, PeerReport, Plan};

/// What the server does next. Each step names the [`Event`] that ends it. `Changed` and
/// `MovedAside` may end any.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Step {
    /// Release the ports and the data directory, and take them again. Then `Locked`.
    Lock,
    /// Import etcd's files. Then `Done`.
    Import,
    /// Read the directory. Then `Inspected`.
    Inspect,
    /// Run the rescue of `--force-new-cluster`. Then `Done` if the member is alone already.
    Force,
    /// Find out whether the settings or the damaged log name other members. Then `FoundPeers`.
    FindPeers,
    /// Write this fence, unless the directory has one. Then `Changed`, or `Done` after an error.
    Fence(Fence),
    /// Evaluate the settings of a new member without `--join`. Then `Planned`.
    Plan,
    /// Ask the other members of the plan. With an obstacle, first report that, and pause. Then
    /// `Asked`.
    Ask(Plan, Option<Obstacle>),
    /// List the backup location. Then `ReadBackup`.
    ReadBackup {
        /// Whether to give up after some seconds. Otherwise the server is waiting for it anyway.
        has_timeout: bool,
    },
    /// Run a [`crate::join::Joiner`], and report the obstacle meanwhile. Then `Planned`.
    Join(Directory, Option<Obstacle>),
    /// Create the files of the planned member, from this backup if there is one. Then `Done`.
    Form(Plan, Option<RestorePoint>),
    /// Report the obstacle until the files change.
    Wait(Obstacle),
    /// Call [`prepare_member`], and run the member. Then `Blocked` or `Expelled`.
    Run,
    /// End the process with an error.
    Exit(Exit),
}

/// Why a server gives up. An exit is what a supervisor notices.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Exit {
    /// Its member must not run, and no other server would read its files.
    Blocked(Obstacle),
    /// Its settings describe a member that its peers do not accept.
    Conflict(Conflict),
    /// Without `--join`: the cluster has just refused its directory.
    Expelled,
    /// Without `--join`: the cluster has refused its directory at an earlier start.
    Outdated,
}

/// The outcome of a [`Step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// The directory is locked.
    Locked {
        /// It has only etcd's files, and this program may import them.
        needs_import: bool,
    },
    /// It has this.
    Inspected(Contents),
    /// The step has no result.
    Done,
    /// Whether there are other members.
    FoundPeers(bool),
    /// The member to create, and the backup on which its founders have agreed.
    Planned(Plan, Option<RestorePoint>),
    /// The reports of the peers that have responded.
    Asked(Vec<PeerReport>),
    /// Whether the location has clients' writes, or why it cannot be read.
    ReadBackup(Result<bool, String>),
    /// The member could not start, or has halted.
    Blocked(Obstacle),
    /// The cluster no longer accepts the directory.
    Expelled,
    /// A rescue has fenced the files or replaced them.
    Changed,
    /// The operator has moved the files aside, if there were any.
    MovedAside {
        /// The server may form an empty cluster (STARTUP-2).
        may_create: bool,
    },
}

/// The start-up of one process. See the [module](self).
#[derive(Debug)]
pub struct Startup {
    has_join: bool,
    /// It has `--force-new-cluster`, and has not inspected its directory yet.
    may_force: bool,
    /// The step in progress.
    step: Step,
    contents: Contents,
    /// Why the previous member has ended, unless its files have changed since.
    obstacle: Option<Obstacle>,
    is_expelled: bool,
    /// What the server does unless the backup has data, and the plan that it has asked about.
    pending: Option<(Step, Plan)>,
    /// The URLs of the peers that had data at the last contact. Silence does not remove one: a
    /// rescue closes the ports for a moment.
    peers_with_data: BTreeSet<String>,
    backup_has_data: bool,
    /// The operator has allowed an empty cluster, and no member has run since.
    may_create: bool,
    may_share_location: bool,
}

impl Startup {
    /// The first step is [`Step::Lock`].
    pub fn new(has_join: bool, has_force_flag: bool) -> Self {
        Self {
            has_join,
            may_force: has_force_flag,
            step: Step::Lock,
            contents: Contents::default(),
            obstacle: None,
            is_expelled: false,
            pending: None,
            peers_with_data: BTreeSet::new(),
            backup_has_data: false,
            may_create: false,
            may_share_location: false,
        }
    }

    /// What the operator has said about the directory that was last inspected.
    pub fn intent(&self) -> Intent {
        self.contents.intent
    }

    /// Whether this process has formed the member's cluster with the operator's permission, so that
    /// its backup may begin beside another cluster's.
    pub fn may_share_location(&self) -> bool {
        self.may_share_location
    }

    /// Takes the outcome of the previous step.
    ///
    /// # Panics
    /// If the event does not end that step.
    pub fn step(&mut self, event: Event) -> Step {
        self.step = match (self.step.clone(), event) {
            (_, Event::Changed) => self.changed(),
            (_, Event::MovedAside { may_create }) => {
                self.may_create = may_create;
                self.changed()
            }
            (Step::Lock, Event::Locked { needs_import: true }) => Step::Import,
            (Step::Lock, Event::Locked { .. }) | (Step::Import, Event::Done) => Step::Inspect,
            (Step::Inspect, Event::Inspected(contents)) => self.inspected(contents),
            (Step::Force, Event::Done) => self.choose(),
            (Step::FindPeers, Event::FoundPeers(true)) => Step::Wait(self.obstacle()),
            (Step::FindPeers, Event::FoundPeers(false)) => {
                Step::Exit(Exit::Blocked(self.obstacle()))
            }
            (Step::Fence(_), Event::Done) => self.wait(),
            (Step::Plan, Event::Planned(plan, _)) if !plan.joining => Step::Ask(plan, None),
            (Step::Plan | Step::Join(..), Event::Planned(plan, restore)) => {
                Step::Form(plan, restore)
            }
            (Step::Ask(plan, _), Event::Asked(reports)) => self.asked(plan, &reports),
            (Step::ReadBackup { .. }, Event::ReadBackup(has_data)) => self.read_backup(has_data),
            (Step::Form(plan, restore), Event::Done) => {
                self.may_share_location = self.may_create && !plan.joining && restore.is_none();
                self.obstacle = None;
                self.is_expelled = false;
                Step::Run
            }
            (Step::Run, Event::Blocked(obstacle)) => {
                self.obstacle = Some(obstacle);
                Step::Lock
            }
            (Step::Run, Event::Expelled) if self.has_join => {
                self.is_expelled = true;
                Step::Lock
            }
            (Step::Run, Event::Expelled) => Step::Exit(Exit::Expelled),
            (step, event) => panic!("{event:?} does not end {step:?}"),
        };
        if self.step == Step::Run {
            self.may_create = false;
        }
        self.step.clone()
    }

    fn changed(&mut self) -> Step {
        self.obstacle = None;
        self.is_expelled = false;
        self.may_share_location = false;
        Step::Lock
    }

    fn inspected(&mut self, contents: Contents) -> Step {
        self.contents = contents;
        if self.may_create {
            self.contents.intent = Intent::NewCluster;
        }
        let mut has_acted = self.contents.was_forced;
        if planted!(ForcesAtEveryStart) {
            has_acted = false;
        }
        // Only the start of the process counts, and not each of its members (FORCE-1).
        if std::mem::take(&mut self.may_force) && self.contents.has_member && !has_acted {
            return Step::Force;
        }
        self.choose()
    }

    fn choose(&mut self) -> Step {
        // The member has learned of a rescue from a peer. That must outlast this process.
        if let Some(Obstacle::Fence(fence)) = &self.obstacle
            && !matches!(self.contents.obstacle, Some(Obstacle::Fence(_)))
        {
            return Step::Fence(fence.clone());
        }
        if let Some(obstacle) = self.contents.obstacle.clone() {
            self.obstacle = Some(obstacle);
        }
        if self.obstacle.is_some() {
            return self.wait();
        }
        if self.has_join {
            let directory = self.contents.directory(self.is_expelled);
            return directory.map_or(Step::Run, |directory| Step::Join(directory, None));
        }
        // A member that has lost data must not vote, even if no peer is up to refuse it.
        if self.contents.is_outdated {
            return Step::Exit(Exit::Outdated);
        }
        if self.contents.has_member { Step::Run } else { Step::Plan }
    }

    /// With `--join`, the server may become a new member meanwhile. It is never a founder, and
    /// keeps its files until a leader has admitted it (JOIN-2).
    fn wait(&self) -> Step {
        let obstacle = self.obstacle();
        let directory = match &obstacle {
            Obstacle::Damage(_) if !self.has_join => return Step::FindPeers,
            Obstacle::Damage(_) => self.contents.damaged_directory(),
            Obstacle::Fence(fence) if self.has_join && !fence.has_later_entries() => {
                Directory::Retired { cluster: Some(fence.successor), joining: None }
            }
            // Between two timelines, only the operator chooses.
            _ => return Step::Wait(obstacle),
        };
        Step::Join(directory, Some(obstacle))
    }

    fn obstacle(&self) -> Obstacle {
        self.obstacle.clone().expect("only an obstacle makes the server wait")
    }

    fn asked(&mut self, plan: Plan, reports: &[PeerReport]) -> Step {
        for report in reports {
            if report.has_data {
                self.peers_with_data.insert(report.url.clone());
            } else {
                self.peers_with_data.remove(&report.url);
            }
        }
        let next = match plan.clone().reconcile(reports) {
            // It is a member that has never started, and gets the data from its cluster.
            Ok(plan) if reports.iter().any(|report| report.awaits(&plan)) => {
                self.may_create = false;
                return Step::Form(plan, None);
            }
            Ok(plan) => Step::Form(plan, None),
            Err(conflict) => Step::Exit(Exit::Conflict(conflict)),
        };
        let mut intent = self.contents.intent;
        if planted!(BelievesEmptyDirectory) && intent == Intent::None {
            intent = Intent::NewCluster;
        }
        let obstacle = match (intent, self.peers_with_data.first()) {
            (Intent::NewCluster, _) => return next,
            (Intent::MovedAside, _) => Obstacle::MovedAside,
            (Intent::None, Some(url)) => {
                let conflict = plan.clone().reconcile(reports).err();
                Obstacle::PeerHasData { url: url.clone(), conflict }
            }
            (Intent::None, None) => {
                self.pending = Some((next, plan));
                return Step::ReadBackup { has_timeout: !self.backup_has_data };
            }
        };
        Step::Ask(plan, Some(obstacle))
    }

    fn read_backup(&mut self, has_data: Result<bool, String>) -> Step {
        let (next, plan) = self.pending.take().expect("the peers were asked first");
        match has_data {
            Ok(has_data) => self.backup_has_data = has_data,
            Err(_) if self.backup_has_data => {}
            Err(reason) => return Step::Ask(plan, Some(Obstacle::BackupUnreadable(reason))),
        }
        if self.backup_has_data {
            return Step::Ask(plan, Some(Obstacle::BackupHasData));
        }
        assert!(self.peers_with_data.is_empty(), "STARTUP-1: a peer has data");
        next
    }
}
