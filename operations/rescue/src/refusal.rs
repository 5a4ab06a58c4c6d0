//! The reasons for which a rescue or a restore changes nothing, each with the next step.

use quorate_member::Advice;
use quorate_proto::shell::quote;

use crate::locks::StaleLocks;
use crate::revisions::{ClockIsBehind, ReusedRevisions};

/// Why a rescue does not act.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Refusal {
    /// No source has a state.
    #[error(
        "no source has a state to start from. Start the servers that may have data, or pass a \
         directory, snapshot or backup with --from"
    )]
    NoData,
    /// The operator must choose one of the timelines with these names.
    #[error(
        "the sources have different timelines, which cannot be merged. To see what keeping one of \
         them loses, repeat the command with --timeline={}",
        .0.iter().map(|name| quote(name)).collect::<Vec<_>>().join(" or --timeline=")
    )]
    Fork(Vec<String>),
    /// No timeline with a state has a source of this name.
    #[error("no timeline with a state has a source named {0}: check --timeline")]
    NoSuchTimeline(String),
    /// The backup has recorded writes that no source has (RESCUE-9).
    #[error(
        "the backup may have had newer writes than any source: {folder}. Its objects are missing \
         or damaged, or the store does not list them. If the location is a copy, wait until it is \
         complete. To give those writes up, repeat the command with --timeline={}", quote(.kept)
    )]
    LostUploads {
        /// Describes the folder.
        folder: String,
        /// The name of the timeline that the rescue can keep.
        kept: String,
    },
    /// The cluster can recover by itself. The advice is for this server, if it is not part of that.
    #[error(
        "this timeline needs no rescue: {reason}. Restart its members if they are stopped. If they \
         elect no leader, `quoratectl doctor` shows why"
    )]
    Works {
        /// What shows it.
        reason: String,
        /// For a server that cannot be a member with its files.
        advice: Option<Advice>,
    },
    /// The server with this name is related, but no neighbour. The second text says which command
    /// to run.
    #[error(
        "this data is that of the cluster on {0}, and may be a copy: nothing shows that this \
         server belongs to that cluster. If it does, start it or load its settings. To replace the \
         cluster from here, stop its servers first. To start a separate cluster with a copy of the \
         data, {1} with --accept-split-brain"
    )]
    Elsewhere(String, &'static str),
    /// A missing voter may be at this URL.
    #[error(
        "something accepts connections at {url}, but cannot be read: {reason}. If it belongs to an \
         unrelated cluster, or is only a proxy, leave it alone, and {retry} with \
         --accept-split-brain. Otherwise it may have newer data, so {retry} there, \
         too, and compare. To keep that data, follow the plan there. If that cluster works and \
         this server's data belongs to it, run `quorate util move-aside --data-dir=DIR` here, and \
         join it. If this server has served another cluster, copy its data directory there and \
         pass it with --from, so that the revisions rise above both. To keep the data shown here, \
         fix that error or stop that server, and repeat the command"
    )]
    Alive {
        /// The peer URL.
        url: String,
        /// The error.
        reason: String,
        /// Says which command to run.
        retry: &'static str,
    },
    /// The server of this name has begun another rescue.
    #[error(
        "a rescue or a restore has already begun on {0}. If it did not finish, repeat the same \
         command there. If it did, this server can join its cluster"
    )]
    Begun(String),
    /// The operator has not named these members as lost.
    #[error(
        "the data of {names} is missing. Start those servers, or confirm that they are lost with \
         --lost={word}", names = .0, word = quote(.0)
    )]
    Unnamed(String),
    /// The operator has not named these servers, which have a leader.
    #[error(
        "this command would stop a working cluster on {0}. Run it without --apply to see what that \
         loses, and the command that confirms it with --stop"
    )]
    HasLeader(String),
    /// The command is from a plan that has not found the timeline with this id (RESCUE-10).
    #[error(
        "this command would replace timeline {0}, which its plan did not describe. It may have \
         been carried out already. Run it without --apply to see what it would lose now"
    )]
    OutdatedPlan(String),
    /// A source that the confirmed plan has read is gone.
    #[error(
        "the plan had the data up to revision {planned}, but the sources now end at revision \
         {found}. Start the server that has stopped responding, and repeat the command"
    )]
    OlderData {
        /// The last revision in the confirmed plan.
        planned: u64,
        /// The last one that the sources have now.
        found: u64,
    },
    /// The chosen data has no members, and this listed server has data that is not related to it.
    #[error(
        "{0} is in this server's settings, and has data that this rescue would not replace, so two \
         clusters could accept writes. Run the command there, or add --accept-split-brain"
    )]
    Unreplaced(String),
    /// A restore into an empty directory has the settings of the server at this peer URL.
    #[error(
        "this directory is empty, but the settings are those of the server at {0}, which runs with \
         another directory. For a trial, add --backup-to=''. To replace that server's cluster, \
         pass its --data-dir"
    )]
    OtherDirectory(String),
    /// The operator's jump is too small.
    #[error(transparent)]
    ReusedRevisions(ReusedRevisions),
    /// The operator must choose the jump.
    #[error(transparent)]
    ClockIsBehind(ClockIsBehind),
    /// The operator must choose whether to keep the keys with a lease or TTL.
    #[error(transparent)]
    StaleLocks(#[from] StaleLocks),
    /// The operator must choose whose users the new cluster has (USERS-1).
    #[error(
        "the restored data has other users or passwords than this cluster, and may be another \
         cluster's. To keep this cluster's users, roles and passwords, as in a refresh of staging, \
         add --keep-auth. To replace them with the restored ones, as after a disaster, add \
         --restore-auth"
    )]
    OtherUsers,
    /// `--keep-auth` has no users to keep, or several sets of them.
    #[error(
        "--keep-auth needs the users of the cluster that is replaced, but they cannot be read, or \
         differ between its timelines. Run the command on a server that has them. To restore the \
         keys without any users, use --without-auth"
    )]
    UnknownUsers,
    /// The disk has too little free space: the MiB that are needed beyond it.
    #[error(
        "the disk needs {0} MiB more for the new files, because the old ones are kept. Delete the \
         removed-* folders that `quoratectl doctor` names as safe to delete, expand the disk, or \
         run the command on another server"
    )]
    NoRoom(u64),
}

impl Refusal {
    /// The `reason` in the JSON output. Scripts rely on these names (docs/rescue.md).
    pub(crate) fn code(&self) -> &'static str {
        match self {
            Self::NoData => "no_data",
            Self::Fork(_) => "several_timelines",
            Self::NoSuchTimeline(_) => "no_such_timeline",
            Self::LostUploads { .. } => "lost_uploads",
            Self::Works { .. } => "cluster_works",
            Self::Elsewhere(..) | Self::Alive { .. } | Self::Unreplaced(_) => "split_brain",
            Self::Begun(_) => "already_begun",
            Self::Unnamed(_) => "missing_members",
            Self::HasLeader(_) | Self::OutdatedPlan(_) | Self::OlderData { .. } => "unconfirmed",
            Self::OtherDirectory(_) => "other_directory",
            Self::ReusedRevisions(_) | Self::ClockIsBehind(_) => "revision",
            Self::StaleLocks(_) => "leased_keys",
            Self::OtherUsers | Self::UnknownUsers => "users",
            Self::NoRoom(_) => "disk_space",
        }
    }
}
