//! `quorate migrate`: copies a running etcd, the source, into a new cluster, the target, and follows it.
//!
//! Has no state of its own: the revision of the target says where to continue. After any failure that may pass, it reads that
//! revision and starts again from there.
//!
//! Source: docs/decisions/013-migrate.md.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod alarm;
mod back;
mod command;
mod compare;
mod copy;
mod cut_over;
mod follow;
mod limits;
mod output;
mod progress;
mod release;
mod source;
mod target;
mod users;
mod v2;
mod watchdog;

use std::cell::Cell;
use std::fmt::Display;
use std::pin::pin;
use std::time::Duration;

use quorate_client::client::{Client, RequestError};
use quorate_client::failure::Failure;
use quorate_client::settings::Settings;
use quorate_etcd_files::ImportError;
use quorate_proto::mirrorpb::{ResumeExpiryRequest, StatusRequest, StatusResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::mirror::Refusal;
use tokio::time::{sleep, timeout};

pub use command::Migrate;
use cut_over::CutOver;
use limits::Limits;
use output::{note, print};
use source::Source;
use target::Target;
use watchdog::Watchdog;

/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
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
/// The beginning of a permanent error that has the code of a temporary one.
const TOO_LARGE: &str = "grpc: received message larger than max";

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
        match is_temporary && !text.starts_with(TOO_LARGE) || has_ended || may_pass {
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
    print(text).map_err(Stop::Fail)
}

/// Repeats a step until it succeeds, or fails for a reason that does not pass.
async fn retry<T>(
    watchdog: &Watchdog,
    step: impl AsyncFn() -> Result<T, Stop>,
) -> Result<T, String> {
    loop {
        match step().await {
            Ok(done) => return Ok(done),
            Err(Stop::Retry(reason)) => {
                let reason = with_our_flags(&reason);
                note(format_args!("{reason}; retrying"));
                watchdog.retry(reason);
            }
            Err(Stop::CopyAgain) => {
                let reason = "etcd has compacted changes that were not copied";
                note(format_args!("{reason}: copying again"));
                watchdog.retry(reason.to_owned());
            }
            Err(Stop::Fail(why)) => return Err(with_our_flags(&why)),
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// Like [`retry`], for a step that cleans up. Returns `None` if it fails, or after `limit`.
async fn retry_for<T>(limit: Duration, step: impl AsyncFn() -> Result<T, Stop>) -> Option<T> {
    let result = timeout(limit, retry(&Watchdog::new(), step)).await.ok()?;
    result.map_err(note).ok()
}

/// Runs `work`. A cut-over fails if it makes no progress, or if `shutdown` resolves.
async fn supervise<T>(
    watchdog: &Watchdog,
    command: &Migrate,
    shutdown: impl Future<Output = ()>,
    work: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    tokio::select! {
        biased;
        result = work => result,
        () = shutdown, if command.cut_over => Err("the cut-over was interrupted".to_owned()),
        reason = watchdog.stalled(command.stall_timeout()), if command.cut_over => Err(reason),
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

/// Executes the command. `--back` and `--cut-over` stop when `shutdown` resolves.
///
/// # Errors
/// An error that does not pass by itself.
pub fn run(command: &Migrate, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let runtime = quorate_client::runtime().map_err(|failure| failure.text)?;
    runtime.block_on(migrate(command, shutdown))
}

async fn migrate(command: &Migrate, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let connect = async |settings: Settings| {
        let client = settings.resolve().await.and_then(Client::new);
        client.map_err(|failure| failure.text)
    };
    let (watchdog, limits) = (Watchdog::new(), Limits::divided_by(command.divide_limits));
    let target = Target::new(connect(command.target()).await?, &watchdog, limits);
    if command.confirm_switch {
        retry(&watchdog, async || confirm_switch(&target).await).await?;
        return Ok(());
    }
    let mut source = Source::new(connect(command.source()).await?, &watchdog, limits);
    // The prompts for passwords do not count as a stall.
    watchdog.step();
    let mut shutdown = pin!(shutdown);
    let version = retry(&watchdog, async || v2::is_etcd_2(&source, command).await);
    let version = supervise(&watchdog, command, &mut shutdown, version).await;
    source.is_etcd_2 = version.map_err(|reason| match command.cut_over {
        true => format!("{reason}. Nothing was changed: repeat this command when etcd responds"),
        false => reason,
    })?;
    if command.abort {
        release::abort(&source, &target, command).await?;
    } else if source.is_etcd_2 && !command.with_v2 {
        return Err("etcd 2 has only v2 keys: use --with-v2. They cannot be copied back".into());
    } else if command.back {
        back::run(&source, &target, command, shutdown).await?;
    } else {
        forward(&source, &target, command, shutdown).await?;
    }
    Ok(())
}

/// Copies the source, and then follows it or cuts over.
async fn forward(
    source: &Source,
    target: &Target,
    command: &Migrate,
    shutdown: impl Future<Output = ()>,
) -> Result<(), String> {
    let (watchdog, stopped_by) = (&source.watchdog, &Cell::new(None));
    let cut_over = CutOver {
        source,
        target,
        command,
        stopped_by,
    };
    let copy_again = Cell::new(false);
    let step = async || {
        if v2::is_only_api(source, command).await? {
            return advance_v2(&cut_over).await;
        }
        let result = advance(&cut_over, copy_again.get()).await;
        copy_again.set(matches!(result, Err(Stop::CopyAgain)));
        result
    };
    let work = async {
        if !source.is_etcd_2 {
            retry(watchdog, async || source.check_version().await).await?;
        }
        retry(watchdog, step).await
    };
    match supervise(watchdog, command, shutdown, work).await {
        Err(reason) if command.cut_over => {
            Err(release::after_failure(source, target, command, stopped_by.get(), reason).await)
        }
        result => result,
    }
}

/// `--confirm-switch`.
async fn confirm_switch(target: &Target) -> Result<(), Stop> {
    target.status().await?;
    let status = target
        .send(StatusRequest { with_leases: true }, true)
        .await?;
    if status.is_mirror {
        let reason = "the new cluster refuses writes, so no client has switched: use --cut-over";
        return Err(Stop::Fail(reason.to_owned()));
    }
    target.send(ResumeExpiryRequest {}, true).await?;
    let (leases, ttls) = (status.paused_leases.len(), status.paused_ttls);
    report(format_args!(
        "{leases} copied leases and {ttls} copied v2 TTLs can expire now"
    ))
}

/// Copies what is missing, and follows the source until the cut-over.
async fn advance(cut_over: &CutOver<'_>, copy_again: bool) -> Result<(), Stop> {
    let CutOver {
        source,
        target,
        command,
        ..
    } = *cut_over;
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
        return cut_over.run().await;
    }
    follow::run(source, target, None).await
}

/// As [`advance`], for a source that has only v2 keys.
async fn advance_v2(cut_over: &CutOver<'_>) -> Result<(), Stop> {
    let CutOver {
        source,
        target,
        command,
        ..
    } = *cut_over;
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
        true => {
            CutOver {
                command,
                ..*cut_over
            }
            .run_v2()
            .await
        }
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

/// Whether the target has keys or directories from the v2 store of the source.
fn has_v2_copy(status: &StatusResponse) -> bool {
    status.is_v2 || status.copied_to > status.ended_at
}

/// Whether the cut-over from this source is complete. Fails if the target cannot be or become its mirror.
fn has_ended(status: &StatusResponse, cluster_id: u64, latest: i64) -> Result<bool, Stop> {
    let copied = status.header.unwrap_or_default().revision;
    Err(Stop::Fail(if status.is_frozen {
        "etcd has accepted writes again because of --abort or an interrupted return: finish a \
         return with --back --cut-over, or migrate to a new, empty cluster"
            .to_owned()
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
