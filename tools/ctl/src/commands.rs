//! The commands, one file for each command or family.

mod alarm;
mod auth;
mod backup;
mod changes;
mod check;
mod clients;
mod cluster;
mod compaction;
mod defrag;
mod del;
mod deletions;
mod diff;
mod doctor;
mod downgrade;
mod du;
mod elect;
mod endpoint;
mod get;
mod history;
mod lease;
mod listing;
mod lock;
mod make_mirror;
mod member;
mod move_leader;
mod program;
mod put;
mod reboot_lock;
mod recover;
mod report;
mod role;
mod snapshot;
mod top;
mod txn;
mod undo;
mod upgrade;
mod user;
mod watch;
mod words;
mod work;

use quorate_client::cli::completion::Completion;
use quorate_client::cli::failure::Failure;

use crate::context::Context;
use crate::from_backup::advise_earlier_locations;
use crate::print::Printer;

/// The subcommands.
#[derive(clap::Subcommand)]
pub(crate) enum Command {
    Get(get::Get),
    Put(put::Put),
    Del(del::Del),
    // The abbreviations `t` and `do` are unique in etcdctl.
    #[command(alias = "t")]
    Txn(txn::Txn),
    Watch(watch::Watch),
    History(history::History),
    Changes(changes::Changes),
    Undo(undo::Undo),
    Recover(recover::Recover),
    Compaction(compaction::Compaction),
    #[command(subcommand)]
    Lease(lease::Lease),
    Lock(lock::Lock),
    Elect(elect::Elect),
    RebootLock(reboot_lock::RebootLock),
    #[command(subcommand)]
    Member(member::Member),
    #[command(subcommand)]
    Endpoint(endpoint::Endpoint),
    MoveLeader(move_leader::MoveLeader),
    #[command(subcommand)]
    Alarm(alarm::Alarm),
    /// Remove compacted values from a member's files.
    ///
    /// Returns at once. The work continues in the background, and `status` shows when it is done.
    /// You never need this to free disk space.
    Defrag(endpoint::Targets),
    // The abbreviation is unique in etcdctl.
    #[command(subcommand, alias = "s")]
    Snapshot(snapshot::Snapshot),
    #[command(subcommand)]
    Backup(backup::Backup),
    // The abbreviation is unique in etcdctl.
    #[command(alias = "ma")]
    MakeMirror(make_mirror::MakeMirror),
    #[command(subcommand, alias = "do")]
    Downgrade(downgrade::Downgrade),
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Check cluster health and suggest next steps.
    ///
    /// Prints the members and their findings. Exits with 1 if a voter is down, writes are rejected,
    /// or there are two timelines. Unlike `doctor`, it exits with 0 if there are only warnings.
    Status,
    Doctor(doctor::Doctor),
    Top(top::Top),
    Du(du::Du),
    Clients(clients::Clients),
    #[command(subcommand)]
    Auth(auth::Auth),
    // The abbreviation is unique in etcdctl.
    #[command(subcommand, alias = "u")]
    User(user::User),
    #[command(subcommand, alias = "r")]
    Role(role::Role),
    // The abbreviation is unique in etcdctl.
    #[command(subcommand, alias = "ch")]
    Check(check::Check),
    /// Print the version.
    Version,
    Completion(Completion),
    /// List the global options.
    Options,
}

impl Command {
    /// Whether scripts may rely on the output being etcdctl's, with names that are not escaped.
    pub(crate) fn imitates_etcdctl(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Put(_)
                | Self::Del(_)
                | Self::Txn(_)
                | Self::Watch(_)
                | Self::Compaction(_)
                | Self::Lease(_)
                | Self::Lock(_)
                | Self::Elect(_)
                | Self::Member(_)
                | Self::Endpoint(_)
                | Self::MoveLeader(_)
                | Self::Alarm(_)
                | Self::Defrag(_)
                | Self::Snapshot(_)
                | Self::MakeMirror(_)
                | Self::Downgrade(_)
                | Self::Auth(_)
                | Self::User(_)
                | Self::Role(_)
                | Self::Check(_)
        )
    }

    /// Whether its errors end up in an application's log, instead of in front of an operator.
    pub(crate) fn is_for_applications(&self) -> bool {
        matches!(
            self,
            Self::Get(_)
                | Self::Put(_)
                | Self::Del(_)
                | Self::Txn(_)
                | Self::Watch(_)
                | Self::Lease(_)
                | Self::Lock(_)
                | Self::Elect(_)
        )
    }

    /// Runs a command that needs no server, else returns `None`. `root` is the definition of the
    /// command line.
    pub(crate) fn run_locally(
        &self,
        print: &Printer,
        write_out: &str,
        root: fn() -> clap::Command,
    ) -> Option<Result<(), Failure>> {
        match self {
            Self::Version => Some(program::version(print, &root())),
            Self::Completion(completion) => Some(print.bytes(&completion.script(root()))),
            Self::Options => Some(program::options(print)),
            Self::Snapshot(snapshot) => snapshot.run_locally(write_out),
            _ => None,
        }
    }

    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        let result = match self {
            Self::Get(get) => get.run(context).await,
            Self::Put(put) => put.run(context).await,
            Self::Del(del) => del.run(context).await,
            Self::Txn(txn) => txn.run(context).await,
            Self::Watch(watch) => watch.run(context).await,
            Self::History(history) => history.run(context).await,
            Self::Changes(changes) => changes.run(context).await,
            Self::Recover(recover) => recover.run(context).await,
            Self::Undo(undo) => undo.run(context).await,
            Self::Compaction(compaction) => compaction.run(context).await,
            Self::Lease(lease) => lease.run(context).await,
            Self::Lock(lock) => lock.run(context).await,
            Self::Elect(elect) => elect.run(context).await,
            Self::RebootLock(lock) => lock.run(context).await,
            Self::Member(member) => member.run(context).await,
            Self::Endpoint(endpoint) => endpoint.run(context).await,
            Self::MoveLeader(move_leader) => move_leader.run(context).await,
            Self::Alarm(alarm) => alarm.run(context).await,
            Self::Defrag(targets) => defrag::run(context, targets).await,
            Self::Snapshot(snapshot) => snapshot.run(context).await,
            Self::Backup(backup) => backup.run(context).await,
            Self::MakeMirror(mirror) => mirror.run(context).await,
            Self::Downgrade(downgrade) => downgrade.run(context).await,
            Self::Upgrade(upgrade) => upgrade.run(context).await,
            Self::Cluster(cluster) => cluster.run(context).await,
            Self::Status => cluster::status(context).await,
            Self::Doctor(doctor) => doctor.run(context).await,
            Self::Top(top) => top.run(context).await,
            Self::Du(du) => du.run(context).await,
            Self::Clients(clients) => clients.run(context).await,
            Self::Auth(auth) => auth.run(context).await,
            Self::User(user) => user.run(context).await,
            Self::Role(role) => role.run(context).await,
            Self::Check(check) => check.run(context).await,
            Self::Version | Self::Completion(_) | Self::Options => Ok(()),
        };
        result.map_err(|failure| advise_earlier_locations(&context.client, failure))
    }
}
