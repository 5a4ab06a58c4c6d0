//! `quorate migrate`: copies a running etcd, the source, into a new cluster, the target, and follows it.
//!
//! Has no state of its own: the revision of the target says where to continue. After any failure that may pass, it reads that
//! revision and starts again from there.
//!
//! Source: docs/decisions/013-migrate.md.

mod alarm;
mod back;
mod compare;
mod copy;
mod cut_over;
mod follow;
mod progress;
mod source;
mod target;
mod users;
mod v2;

use std::cell::Cell;
use std::fmt::Display;
use std::time::Duration;

use quorate_client::client::{Client, RequestError};
use quorate_client::failure::Failure;
use quorate_client::settings::Settings;
use quorate_etcd_files::ImportError;
use quorate_proto::mirrorpb::StatusResponse;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::mirror::Refusal;
use tokio::time::sleep;

use crate::config::Migrate;
use crate::util::{Done, note, print};
use source::Source;
use target::Target;

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Maximum size of the writes in a request, in bytes, unless a single revision has more.
const BATCH_BYTES: usize = 1 << 20;
/// Revisions by which a copy may be behind when the writes of clients are stopped.
const MAX_BEHIND: i64 = 1_000;
/// Beginnings of temporary errors that may have the code Unknown.
const TEMPORARY: [&str; 7] = [
    "etcdserver: request timed out",
    "etcdserver: server stopped",
    "etcdserver: too many requests",
    "raft proposal dropped",
    "context deadline exceeded",
    "context canceled",
    "the connection is not ready",
];

/// Why a step ended early.
enum Stop {
    /// The same may succeed later.
    Retry(String),
    /// The source has compacted changes that are not copied, or has not sent all.
    CopyAgain,
    /// A person has to change something.
    Fail(String),
}

impl From<RequestError> for Stop {
    fn from(error: RequestError) -> Self {
        let is_temporary = error.is_temporary();
        let text = Failure::from(error).text;
        // The last request of a killed cut-over can take effect late. The next attempt reads the status again.
        let has_ended = text.starts_with(&Refusal::NotMirror.to_string());
        let may_pass = TEMPORARY.iter().any(|start| text.starts_with(start));
        match is_temporary || has_ended || may_pass {
            true => Self::Retry(text),
            false => Self::Fail(text),
        }
    }
}

impl From<ImportError> for Stop {
    fn from(error: ImportError) -> Self {
        Self::Fail(format!("the snapshot of etcd: {error}"))
    }
}

/// Prints a result.
fn report(text: impl Display) -> Result<(), Stop> {
    let printed = print(text).map(drop);
    printed.map_err(|error| Stop::Fail(error.to_string()))
}

/// Repeats a step until it succeeds, or fails for a reason that does not pass.
async fn retry<T>(step: impl AsyncFn() -> Result<T, Stop>) -> Result<T, String> {
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(Stop::Retry(why)) => note(format_args!("{}; retrying", with_our_flags(&why))),
            Err(Stop::CopyAgain) => {
                note("etcd has compacted changes that were not copied: copying again")
            }
            Err(Stop::Fail(why)) => return Err(with_our_flags(&why)),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Errors of the client library name the flags of `quoratectl`.
fn with_our_flags(error: &str) -> String {
    error
        .replace("--endpoints", "its URL")
        .replace("--cacert", "--from-cacert or --to-cacert")
        .replace(
            "--cert and --key",
            "--from-cert and --from-key, or --to-cert and --to-key",
        )
        .replace(
            "user name is empty",
            "user name is empty: use --from-user or --to-user",
        )
}

/// The approximate size of a write, in bytes.
fn write_bytes(kv: &KeyValue) -> usize {
    32 + kv.key.len() + kv.value.len()
}

/// Executes the command. `--back` stops when `shutdown` resolves.
///
/// # Errors
/// An error that does not pass by itself.
pub fn run(command: &Migrate, shutdown: impl Future<Output = ()>) -> Done {
    let runtime = quorate_client::runtime().map_err(|failure| failure.text)?;
    runtime.block_on(migrate(command, shutdown))
}

async fn migrate(command: &Migrate, shutdown: impl Future<Output = ()>) -> Done {
    let connect = async |settings: Settings| {
        let client = settings.resolve().await.and_then(Client::new);
        client.map_err(|failure| failure.text)
    };
    let mut source = Source::new(connect(command.source()).await?);
    let target = Target::new(connect(command.target()).await?);
    source.is_etcd_2 = retry(async || v2::is_etcd_2(&source, command).await).await?;
    if command.abort {
        retry(async || cut_over::abort(&source, command).await).await?;
        return Ok(true);
    }
    if source.is_etcd_2 && !command.with_v2 {
        return Err("etcd 2 has only v2 keys: use --with-v2. They cannot be copied back".into());
    }
    if command.back {
        back::run(&source, &target, command, shutdown).await?;
        return Ok(true);
    }
    if !source.is_etcd_2 {
        retry(async || source.check_version().await).await?;
    }
    let copy_again = Cell::new(false);
    let step = async || {
        if v2::is_only_api(&source, command).await? {
            return advance_v2(&source, &target, command).await;
        }
        let result = advance(&source, &target, command, copy_again.get()).await;
        copy_again.set(matches!(result, Err(Stop::CopyAgain)));
        result
    };
    retry(step).await?;
    Ok(true)
}

/// Copies what is missing, and follows the source until the cut-over.
async fn advance(
    source: &Source,
    target: &Target,
    command: &Migrate,
    copy_again: bool,
) -> Result<(), Stop> {
    let status = target.status().await?;
    let latest = source.latest().await?;
    let compacted = source.compacted(latest.revision).await?;
    if status.is_mirror && status.is_v2 {
        return Err(Stop::Fail(
            "the new cluster has followed v2 keys at their indexes, so it cannot take the revisions of v3 keys: add --with-v2 if \
             it is missing, or migrate to a new, empty cluster".to_owned(),
        ));
    }
    if has_ended(&status, latest.cluster_id, latest.revision)? {
        return cut_over::confirm(source, target, command, &status).await;
    }
    v2::check(source, target, command).await?;
    check_alarms(source, command).await?;
    let is_complete = status.is_mirror
        && target.revision() >= status.complete_at
        // Old versions of etcd lose deletions at the compacted revision.
        && target.revision() >= compacted;
    if !is_complete || copy_again {
        copy::run(source, target, &latest, command).await?;
    }
    if command.cut_over {
        return cut_over::run(source, target, command).await;
    }
    follow::run(source, target, None).await
}

/// As [`advance`], for a source that has only v2 keys.
async fn advance_v2(source: &Source, target: &Target, command: &Migrate) -> Result<(), Stop> {
    let status = target.status().await?;
    v2::check(source, target, command).await?;
    let (cluster_id, index) = v2::latest(source).await?;
    if has_ended(&status, cluster_id, index)? {
        return cut_over::confirm(source, target, command, &status).await;
    }
    let (mut command, mut complete_at) = (command.clone(), index);
    if target.revision() > 1 {
        // Hidden keys that were copied must stay up to date, also if they are no longer named.
        command.v2_hidden.extend(v2::hidden_copies(target).await?);
        complete_at = target.revision();
    }
    let command = &command;
    target.begin(cluster_id, complete_at).await?;
    if !source.is_etcd_2 {
        check_alarms(source, command).await?;
        if !command.without_auth {
            users::copy_again(source, target).await?;
        }
    }
    v2::synchronize(source, target, command).await?;
    match command.cut_over {
        true => cut_over::run_v2(source, target, command).await,
        false => v2::follow(source, target, command).await,
    }
}

/// Refuses an etcd that has found corruption, and reports its other alarms.
async fn check_alarms(source: &Source, command: &Migrate) -> Result<(), Stop> {
    if !command.cut_over && alarm::is_raised(source).await? {
        note(
            "warning: etcd refuses writes, because a cut-over has begun: finish it with --cut-over, or undo it with --abort",
        );
    }
    alarm::check_others(source, true).await
}

/// Whether the cut-over from this source is complete. Fails if the target cannot be or become its mirror.
fn has_ended(status: &StatusResponse, cluster_id: u64, latest: i64) -> Result<bool, Stop> {
    let copied = status.header.unwrap_or_default().revision;
    Err(Stop::Fail(if status.is_frozen {
        "the return to etcd was interrupted: repeat it with --back --cut-over".to_owned()
    } else if status.is_mirror && status.source != cluster_id {
        Refusal::OtherSource(status.source).to_string()
    } else if status.is_mirror && copied > latest {
        format!(
            "etcd is at revision {latest}, but {copied} was copied from it before: it was restored from a backup, or is another \
             cluster. Migrate it to a new, empty cluster"
        )
    } else if status.ended_at > 0 && status.source == cluster_id {
        return Ok(true);
    } else if !status.is_mirror && copied > 1 {
        format!(
            "the new cluster has data of its own, at revision {copied}: migrate to an empty cluster"
        )
    } else {
        return Ok(false);
    }))
}
