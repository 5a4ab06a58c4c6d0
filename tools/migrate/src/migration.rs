//! Selects the action of the command, and the next phase of a migration to the new cluster.

use std::cell::Cell;
use std::rc::Rc;

use futures_util::future::LocalBoxFuture;
use quorate_proto::mirrorpb::{ResumeExpiryRequest, StatusResponse};
use quorate_store::mirror::Refusal;

use crate::backoff::Backoff;
use crate::client::Client;
use crate::command::Migrate;
use crate::cut_over;
use crate::env::{Env, race};
use crate::host::{Host, Side};
use crate::limits::CopyLimits;
use crate::pair::Pair;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;
use crate::verify::Verifier;
use crate::{alarm, back, certificates, copy, follow, release, users, v2};

/// The revisions that a server never compacts by default.
const DEFAULT_REVISIONS: i64 = 1_000;

/// Executes the command. `--verify`, `--back` and `--cut-over` stop when `shutdown` resolves.
/// Dropping the future is like killing the process. It returns only permanent errors.
pub fn migrate<'a>(
    mut command: Migrate,
    limits: CopyLimits,
    host: Rc<dyn Host>,
    shutdown: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<(), String>> {
    // The users and the v2 store of a shared etcd also belong to other prefixes.
    if command.prefix.is_some() {
        command.without_auth = true;
        command.without_v2 = true;
    }
    Box::pin(async move { execute(&command, &Env::new(host, limits), shutdown).await })
}

async fn execute(
    command: &Migrate,
    env: &Env,
    mut shutdown: LocalBoxFuture<'_, ()>,
) -> Result<(), String> {
    let target = Target::new(Client(env.host.connect(Side::Target).await?), env);
    if command.confirm_switch {
        return env.retry(async || confirm_switch(&target).await).await;
    }
    let mut source = Source::new(Client(env.host.connect(Side::Source).await?), env, command);
    // The prompts for passwords do not count as a stall.
    env.watchdog.step();
    let version = env.retry(async || v2::is_etcd_2(&source, command).await);
    let version = env.supervise(command, &mut shutdown, version).await;
    source.is_etcd_2 = version.map_err(|reason| {
        if command.cut_over {
            format!("{reason}. Nothing was changed: rerun this command when etcd responds")
        } else {
            reason
        }
    })?;
    let source = &source;
    let target = &target;
    let pair = Pair { source, target, command };
    if command.abort {
        release::abort(pair).await
    } else if source.is_etcd_2 && command.verify {
        Err("--verify compares v3 keys, and etcd 2 has none".into())
    } else if source.is_etcd_2 && !command.with_v2 {
        Err("etcd 2 has only v2 keys: use --with-v2. They cannot be copied back".into())
    } else if command.back {
        back::run(pair, shutdown).await
    } else {
        forward(pair, shutdown).await
    }
}

/// Copies the source, and then follows it or cuts over.
async fn forward(pair: Pair<'_>, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let (source, _, command) = pair.parts();
    let env = &source.env;
    let copy_again = Cell::new(false);
    let backoff = &Backoff::default();
    let verifier = command.verify.then(|| Verifier::new(pair, backoff));
    let step = async || {
        let verifier = verifier.as_ref();
        let result = if v2::is_only_api(source, command).await? {
            advance_v2(pair, backoff).await
        } else {
            let result = advance(pair, copy_again.get(), backoff, verifier).await;
            copy_again.set(matches!(result, Err(Stop::CopyAgain)));
            result
        };
        if let Err(stop) = &result {
            before_retry(pair, stop, backoff, verifier).await;
        }
        result
    };
    let work = async {
        if !source.is_etcd_2 {
            env.retry(async || source.check_version().await).await?;
        }
        // The client has connected by now, so it has seen the chain of a member.
        if let Some(warnings) = source.client.unsupported_certificates() {
            let report = certificates::Report { command, warnings };
            report.notes().iter().for_each(|note| env.note(note));
            report.check()?;
        }
        env.retry(step).await
    };
    if let Some(verifier) = &verifier {
        return verifier.supervise(work, shutdown).await;
    }
    match env.supervise(command, shutdown, work).await {
        Err(reason) if command.cut_over && command.prefix.is_none() => {
            Err(release::after_failure(pair, reason).await)
        }
        result => result,
    }
}

/// Reports why the copy was interrupted, and backs off if it is stuck.
async fn before_retry(
    pair: Pair<'_>,
    stop: &Stop,
    backoff: &Backoff,
    verifier: Option<&Verifier<'_>>,
) {
    let (source, target, command) = pair.parts();
    let error = match stop {
        Stop::Retry(error) => error.as_str(),
        Stop::CopyAgain => "etcd has compacted changes that were not copied",
        Stop::Fail(_) => return,
    };
    if let Some(verifier) = verifier {
        verifier.record_error(error);
    }
    let env = &source.env;
    if let Some(pause) = backoff.fail(command, target.revision(), env.host.now()) {
        env.note(format_args!("{error}; waiting {} s", pause.as_secs()));
        env.host.sleep(pause).await;
    }
}

/// `--confirm-switch`.
async fn confirm_switch(target: &Target) -> Result<(), Stop> {
    target.status().await?;
    let status = target.status_with_leases().await?;
    if status.is_mirror {
        let reason = "the new cluster is read-only, so no client has switched: use --cut-over";
        return Err(Stop::fail(reason));
    }
    target.send(ResumeExpiryRequest {}, true).await?;
    let leases = status.paused_leases.len();
    let ttls = status.paused_ttls;
    target
        .env
        .report(format_args!("{leases} copied leases and {ttls} copied v2 TTLs can now expire"))
}

/// Copies what is missing, and follows the source until the cut-over.
async fn advance(
    pair: Pair<'_>,
    copy_again: bool,
    backoff: &Backoff,
    verifier: Option<&Verifier<'_>>,
) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let status = target.status().await?;
    let latest = source.latest().await?;
    if status.is_mirror && status.is_v2 {
        return Err(Stop::fail(
            "the new cluster has been following v2 keys by index, so it cannot preserve v3 \
             revisions: add --with-v2 if it is missing, or migrate to a new, empty cluster",
        ));
    }
    if has_ended(&status, latest.cluster_id, latest.revision)? {
        return cut_over::confirm(pair, &status).await;
    }
    let compacted = source.compacted(latest.revision).await?;
    // VERIFY-1: etcd appends even a v2 quorum read and a request for the alarms to its log.
    if verifier.is_none() {
        v2::check(pair).await?;
        check_alarms(source, command).await?;
        if compacted <= 0 && latest.revision > DEFAULT_REVISIONS {
            check_retention(pair)?;
        }
    }
    backoff.begin_attempt();
    if !copy::is_complete(&status, compacted) || copy_again {
        if command.prefix.is_some() && !status.is_mirror && source.count_prefix(0).await? == 0 {
            return Err(Stop::fail(
                "no key in etcd starts with --prefix: check its value. Nothing was changed",
            ));
        }
        copy::run(pair, &latest, status.is_mirror).await?;
    }
    if let Some(verifier) = verifier {
        return race(follow::run(source, target, None), verifier.run()).await;
    }
    backoff.begin_following(source.env.host.now());
    if !command.cut_over {
        return follow::run(source, target, None).await;
    }
    if command.prefix.is_some() {
        return cut_over::run_prefix(pair).await;
    }
    cut_over::run(pair).await
}

/// As [`advance`], for a source that has only v2 keys.
async fn advance_v2(pair: Pair<'_>, backoff: &Backoff) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let status = target.status().await?;
    v2::check(pair).await?;
    let (cluster_id, index) = v2::latest(source).await?;
    if has_ended(&status, cluster_id, index)? {
        return cut_over::confirm(pair, &status).await;
    }
    let mut command = command.clone();
    let mut complete_at = index;
    if target.revision() > 1 {
        // Hidden keys that were copied must stay up to date, also if they are no longer named.
        command.v2_hidden.extend(v2::hidden_copies(target).await?);
        complete_at = target.revision();
    }
    let command = &command;
    let pair = Pair { command, ..pair };
    target.begin(cluster_id, complete_at).await?;
    if !source.is_etcd_2 {
        check_alarms(source, command).await?;
        if !command.without_auth {
            users::copy_again(source, target).await?;
        }
    }
    backoff.begin_attempt();
    v2::synchronize(pair).await?;
    if command.cut_over {
        cut_over::run_v2(pair).await
    } else {
        backoff.begin_following(source.env.host.now());
        v2::follow(pair).await
    }
}

/// Refuses a cut-over from an etcd that was never compacted, unless the operator has confirmed it.
fn check_retention(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, _, command) = pair.parts();
    if command.confirm_retention {
        return Ok(());
    }
    let problem = "etcd was never compacted, so its clients may rely on old revisions, but Quorate \
        compacts history by default. To keep it, start the new cluster with \
        --auto-compaction-retention=0. Either way, --cut-over needs --confirm-retention";
    if command.cut_over {
        return Err(Stop::fail(problem));
    }
    source.env.note(problem);
    Ok(())
}

/// Refuses an etcd that has found corruption, and reports its other alarms.
async fn check_alarms(source: &Source, command: &Migrate) -> Result<(), Stop> {
    if !command.cut_over && alarm::is_raised(source).await? {
        source.env.note(
            "warning: etcd is read-only because a cut-over is in progress: finish it with \
             --cut-over, or undo it with --abort",
        );
    }
    alarm::check_others(source, true).await
}

/// Whether the cut-over from this source is complete. Fails if the target cannot be or become its
/// mirror.
fn has_ended(status: &StatusResponse, cluster_id: u64, latest: i64) -> Result<bool, Stop> {
    let copied = status.header.unwrap_or_default().revision;
    if status.is_frozen {
        return Err(Stop::fail(
            "etcd has accepted writes again because of --abort or an interrupted --back: finish \
             moving back with --back --cut-over, or migrate to a new, empty cluster",
        ));
    }
    if status.is_mirror && status.source != cluster_id {
        let refusal = Refusal::OtherSource(status.source);
        return Err(Stop::Fail(format!(
            "{refusal}. To continue an earlier copy, pass the same --from and --prefix"
        )));
    }
    if status.is_mirror && copied > latest {
        return Err(Stop::Fail(format!(
            "etcd is at revision {latest}, but revision {copied} was already copied from it: it \
             was restored from a backup or is a different cluster. Migrate it to a new, empty \
             cluster"
        )));
    }
    if status.ended_at > 0 && status.source == cluster_id {
        return Ok(true);
    }
    if !status.is_mirror && copied > 1 {
        return Err(Stop::Fail(format!(
            "the new cluster has data of its own, at revision {copied}: migrate to an empty \
             cluster"
        )));
    }
    Ok(false)
}
