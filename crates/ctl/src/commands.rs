//! The commands, one file for each command or family, and their common arguments.

mod alarm;
mod auth;
mod backup;
mod check;
mod clients;
mod compaction;
mod defrag;
mod del;
mod doctor;
mod downgrade;
mod du;
mod elect;
mod endpoint;
mod get;
mod history;
mod lease;
mod lock;
mod make_mirror;
mod member;
mod move_leader;
mod program;
mod put;
mod reboot_lock;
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

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;

use bytes::Bytes;
use quorate_client::client::Client;
use quorate_client::completion::Completion;
use quorate_client::failure::Failure;
use quorate_client::prefix_end;
use quorate_client::settings::Settings;
use quorate_proto::Unary;

use crate::print::Printer;

/// Global flags.
#[derive(clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    #[command(flatten)]
    pub(crate) settings: Settings,
    /// Output format; not every command supports all.
    #[arg(
        short,
        long,
        default_value = "simple",
        value_name = "simple|json|fields|table|protobuf"
    )]
    pub(crate) write_out: String,
    /// Print keys and values in hex.
    #[arg(long)]
    pub(crate) hex: bool,
}

/// The environment of a command.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) print: Printer,
}

impl Context {
    /// Sends a write, and prints `text` when it is done.
    async fn write(&self, request: impl Unary, text: &str) -> Result<(), Failure> {
        let response = self.client.write(request).await?;
        self.print.response(&response, |out| out.line(text))
    }

    /// Sends a request of the Inspect service, which only Quorate has.
    async fn inspect<R: Unary>(&self, request: R) -> Result<R::Response, Failure> {
        let response = self.client.read(request).await;
        response.map_err(|failure| match is_unknown_service(&failure) {
            true => Failure::feature(
                "this server does not have this command: it is an etcd, or a Quorate that must be upgraded",
            ),
            false => failure,
        })
    }
}

/// Whether the server does not have the Inspect service, or only an older version of it.
fn is_unknown_service(failure: &Failure) -> bool {
    failure.text.starts_with("unknown service") || failure.text.starts_with("unknown method")
}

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
    Undo(undo::Undo),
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
    Defrag(defrag::Defrag),
    #[command(subcommand)]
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
    #[command(subcommand)]
    Check(check::Check),
    /// Print the version.
    Version,
    Completion(Completion),
    /// List the global flags.
    Options,
}

impl Command {
    /// Runs a command that needs no server, else returns `None`. `root` is the definition of the command line.
    pub(crate) fn run_locally(
        &self,
        print: &Printer,
        root: fn() -> clap::Command,
    ) -> Option<Result<(), Failure>> {
        match self {
            Self::Version => Some(program::version(print, &root())),
            Self::Completion(completion) => Some(print.bytes(&completion.script(root()))),
            Self::Options => Some(program::options(print)),
            Self::Snapshot(snapshot) => snapshot.run_locally(),
            _ => None,
        }
    }

    pub(crate) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Get(get) => get.run(context).await,
            Self::Put(put) => put.run(context).await,
            Self::Del(del) => del.run(context).await,
            Self::Txn(txn) => txn.run(context).await,
            Self::Watch(watch) => watch.run(context).await,
            Self::History(history) => history.run(context).await,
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
            Self::Defrag(defrag) => defrag.run(context).await,
            Self::Snapshot(snapshot) => snapshot.run(context).await,
            Self::Backup(backup) => backup.run(context).await,
            Self::MakeMirror(mirror) => mirror.run(context).await,
            Self::Downgrade(downgrade) => downgrade.run(context).await,
            Self::Upgrade(upgrade) => upgrade.run(context).await,
            Self::Doctor(doctor) => doctor.run(context).await,
            Self::Top(top) => top.run(context).await,
            Self::Du(du) => du.run(context).await,
            Self::Clients(clients) => clients.run(context).await,
            Self::Auth(auth) => auth.run(context).await,
            Self::User(user) => user.run(context).await,
            Self::Role(role) => role.run(context).await,
            Self::Check(check) => check.run(context).await,
            Self::Version | Self::Completion(_) | Self::Options => Ok(()),
        }
    }
}

/// A key, a range of keys, or all keys with a prefix.
#[derive(clap::Args)]
pub(crate) struct Keys {
    /// The key, and optionally the end of a range (exclusive).
    #[arg(value_name = "KEY")]
    keys: Vec<OsString>,
    /// Match a key prefix.
    #[arg(long)]
    prefix: bool,
    /// Match all later keys, too.
    #[arg(long)]
    from_key: bool,
}

impl Keys {
    /// Returns the key and the range end for a request of `get` or `del`.
    fn range(&self, command: &str) -> Result<(Bytes, Bytes), Failure> {
        if self.keys.is_empty() {
            return Err(Failure::arguments(format!(
                "{command} command needs one argument as key and an optional argument as range_end"
            )));
        }
        self.range_or(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        )
    }

    /// Returns the key and the range end. The errors are for contradicting flags, and for a second key with a flag.
    fn range_or(&self, conflict: &str, second_key: &str) -> Result<(Bytes, Bytes), Failure> {
        let is_open = self.prefix || self.from_key;
        match &self.keys[..] {
            _ if self.prefix && self.from_key => Err(Failure::arguments(conflict)),
            [key] if is_open => Ok(open_range(bytes(key), self.prefix)),
            [key] => Ok((bytes(key), Bytes::new())),
            [key, end, ..] if !is_open => Ok((bytes(key), bytes(end))),
            _ => Err(Failure::arguments(second_key)),
        }
    }
}

/// The range of a prefix, or from a key on; all keys if `key` is empty.
fn open_range(key: Bytes, is_prefix: bool) -> (Bytes, Bytes) {
    const ZERO: Bytes = Bytes::from_static(b"\0");
    if key.is_empty() {
        return (ZERO, ZERO);
    }
    let end = if is_prefix { prefix_end(&key) } else { ZERO };
    (key, end)
}

fn bytes(word: &OsString) -> Bytes {
    Bytes::copy_from_slice(word.as_bytes())
}

/// Returns an argument that etcdctl requires, or its error.
fn required<T>(argument: Option<T>, error: &str) -> Result<T, Failure> {
    argument.ok_or_else(|| Failure::arguments(error))
}

/// Returns the name of a `kind`, a user or a role, that its command requires.
fn named(kind: &str, name: Option<String>, command: &str) -> Result<String, Failure> {
    let error = format!("{kind} {command} command requires {kind} name as its argument");
    required(name, &error)
}

/// Parses `--consistency`.
fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        other => Err(Failure::feature(format!(
            "unknown consistency flag {other:?}"
        ))),
    }
}

/// Parses an integer, with the error text of etcdctl.
fn number(text: &str, radix: u32) -> Result<i64, Failure> {
    i64::from_str_radix(text, radix).map_err(|error| invalid_number("ParseInt", text, &error))
}

/// Parses a member id in hex.
fn member_id(text: &str) -> Result<u64, Failure> {
    u64::from_str_radix(text, 16).map_err(|error| invalid_number("ParseUint", text, &error))
}

fn invalid_number(function: &str, text: &str, error: &std::num::ParseIntError) -> Failure {
    use std::num::IntErrorKind::{NegOverflow, PosOverflow};
    let reason = match error.kind() {
        PosOverflow | NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    Failure::arguments(format!("strconv.{function}: parsing {text:?}: {reason}"))
}

/// Parses a lease id in hex.
fn lease_id(text: &str) -> Result<i64, Failure> {
    number(text, 16).map_err(|Failure { text, .. }| {
        Failure::arguments(format!("bad lease ID arg ({text}), expecting ID in Hex"))
    })
}
