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
            Err(Stop::Retry(why)) => note(format_args!("{why}; retrying")),
            Err(Stop::CopyAgain) => {
                note("etcd has compacted changes that were not copied: copying again")
            }
            Err(Stop::Fail(why)) => return Err(why),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// The approximate size of a write, in bytes.
fn write_bytes(kv: &KeyValue) -> usize {
    32 + kv.key.len() + kv.value.len()
}

/// Executes the command.
///
/// # Errors
/// An error that does not pass by itself.
pub fn run(command: &Migrate) -> Done {
    let runtime = quorate_client::runtime().map_err(|failure| failure.text)?;
    runtime.block_on(migrate(command))
}

async fn migrate(command: &Migrate) -> Done {
    let connect = async |settings: Settings| {
        let client = settings.resolve().await.and_then(Client::new);
        client.map_err(|failure| failure.text)
    };
    let source = Source::new(connect(command.source()).await?);
    let target = Target::new(connect(command.target()).await?);
    if command.back {
        back::run(&source, &target, command.cut_over).await?;
        return Ok(true);
    }
    if retry(async || v2::is_etcd_2(&source, command).await).await? {
        retry(async || cut_over::from_etcd_2(&source, &target, command).await).await?;
        return Ok(true);
    }
    retry(async || source.check_version().await).await?;
    let copy_again = Cell::new(false);
    let step = async || {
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
    if status.is_frozen {
        let why = "the return to etcd was interrupted: repeat it with --back --cut-over";
        return Err(Stop::Fail(why.to_owned()));
    }
    if status.is_mirror && target.revision() > latest.revision {
        return Err(Stop::Fail(format!(
            "etcd is at revision {}, but {} was copied from it before: it was restored from a backup, or is another cluster. \
             Migrate it to a new, empty cluster",
            latest.revision,
            target.revision()
        )));
    }
    if status.ended_at > 0 && status.source == latest.cluster_id {
        return cut_over::report_end(status.ended_at);
    }
    if !status.is_mirror && target.revision() > 1 {
        return Err(Stop::Fail(format!(
            "the new cluster has data of its own, at revision {}: migrate to an empty cluster",
            target.revision()
        )));
    }
    alarm::check_others(source).await?;
    v2::check(source, command).await?;
    let is_complete = status.is_mirror
        && status.source == latest.cluster_id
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
