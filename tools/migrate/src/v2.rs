//! Copies the v2 store of etcd. It is separate from the v3 keys, has its own indexes, and is not in
//! a snapshot.
//!
//! If etcd has no v3 keys, the target takes these indexes as its revisions, and follows. Otherwise
//! the revisions belong to the v3 keys, and the v2 nodes get new ones at the cut-over.

mod http;
pub(crate) mod read_only;
mod tree;

use std::collections::BTreeSet;
use std::time::Duration;

use ::http::StatusCode;
use bytes::Bytes;
use quorate_planted::planted;
use quorate_proto::mirrorpb::{EndRequest, WriteV2Request};

use crate::command::Migrate;
use crate::pair::Pair;
use crate::progress::Progress;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;
use http::Api;
use tree::{Tree, hidden_prefixes};

const ROOT: &str = "/v2/keys/?quorum=true";
/// Minimum pause between two listings.
const LIST_PAUSE: Duration = Duration::from_millis(500);
/// The pause is at least this many times as long as a listing took, because a listing delays the
/// writes of etcd.
const PAUSE_FACTOR: u32 = 4;
/// A copied TTL ends later than the original, by the time that copying it took. This is the
/// maximum, in seconds: a listing and a write that both almost time out.
pub(crate) const COPY_DELAY_S: u64 = 60;
/// The same for a repeated cut-over, for which a wrong difference is better than a missed one.
pub(crate) const USUAL_COPY_DELAY_S: u64 = 3;

pub(crate) async fn is_etcd_2(source: &Source, command: &Migrate) -> Result<bool, Stop> {
    let version = match Api::as_guest(&source.client).get("/version").await {
        Err(_) if command.without_v2 => return Ok(false),
        Err(Stop::Retry(reason)) => {
            return Err(Stop::Retry(format!(
                "{reason} (check the URL and the certificates; if etcd serves only gRPC, use \
                 --without-v2)"
            )));
        }
        response => response?.json().unwrap_or_default(),
    };
    let version = version["etcdserver"].as_str();
    Ok(version.is_some_and(|version| version.starts_with("2.")))
}

/// Whether the v2 nodes are to be copied, and etcd has nothing else.
pub(crate) async fn is_only_api(source: &Source, command: &Migrate) -> Result<bool, Stop> {
    if source.is_etcd_2 || !command.with_v2 {
        return Ok(source.is_etcd_2);
    }
    Ok(source.latest().await?.revision == 1 && source.leases(false, None).await?.is_empty())
}

/// The hidden paths at or below which the target has keys.
pub(crate) async fn hidden_copies(target: &Target) -> Result<BTreeSet<String>, Stop> {
    let names = target.names().await?;
    let names = names.iter().filter_map(|name| str::from_utf8(name).ok());
    Ok(names.flat_map(hidden_prefixes).map(str::to_owned).collect())
}

/// The id of the cluster, and its v2 index.
pub(crate) async fn latest(source: &Source) -> Result<(u64, i64), Stop> {
    let root = Api::as_guest(&source.client).get(ROOT).await?;
    let index = root.number("x-etcd-index", 10)?.cast_signed();
    Ok((root.number("x-etcd-cluster-id", 16)?, index))
}

/// Refuses a cut-over that would leave v2 keys behind without the operator's consent, or copy them
/// without their users.
pub(crate) async fn check(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, _, command) = pair.parts();
    if command.without_v2 {
        return Ok(());
    }
    let Some(problem) = check_apis(pair).await? else {
        return if command.with_v2 { check_hidden(pair) } else { Ok(()) };
    };
    if command.cut_over || command.with_v2 {
        return Err(Stop::fail(problem));
    }
    source.env.note(problem);
    Ok(())
}

/// Refuses a cut-over unless the operator has named the hidden v2 paths, or said that there are
/// none.
fn check_hidden(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, _, command) = pair.parts();
    if command.without_v2_hidden || !command.v2_hidden.is_empty() {
        return Ok(());
    }
    let problem = "etcd does not list v2 keys and directories whose names begin with `_`, at any \
        level, so they would be lost: --cut-over needs --v2-hidden=PATHS or --without-v2-hidden";
    if command.cut_over {
        return Err(Stop::fail(problem));
    }
    source.env.note(problem);
    Ok(())
}

/// Returns what prevents a cut-over, if anything. Otherwise, warns about the limits of a v2 copy.
async fn check_apis(pair: Pair<'_>) -> Result<Option<&'static str>, Stop> {
    let (source, target, command) = pair.parts();
    let root = Api::as_guest(&source.client).get(ROOT).await?;
    if root.status() == StatusCode::NOT_FOUND {
        if command.with_v2 {
            return Ok(Some("etcd does not serve the v2 API: remove --with-v2"));
        }
        return Ok(None);
    }
    if read_only::has_other_auth(source).await? {
        return Ok(Some(
            "etcd has v2 authentication enabled, and v2 users cannot be copied: disable it, or use \
             --without-v2 or `quorate util import`",
        ));
    }
    if !command.with_v2 && root.json()?["node"]["nodes"].is_array() {
        return Ok(Some("etcd has v2 keys: --cut-over needs --with-v2 or --without-v2"));
    }
    if !command.with_v2 {
        return Ok(Some(
            "etcd serves the v2 API, and may have hidden v2 keys, which it does not list: \
             --cut-over needs --with-v2 or --without-v2",
        ));
    }
    if api(target).get("/v2/machines").await?.status() == StatusCode::NOT_FOUND {
        return Ok(Some(
            "the new cluster does not serve the v2 API: start it without --enable-v2=false",
        ));
    }
    if !command.without_auth && source.client.login().is_some() {
        source.env.note(
            "warning: v2 and v3 share users in the new cluster, so v2 clients will need to log \
             in too",
        );
    }
    Ok(None)
}

/// Repeats the changes of an etcd without v3 keys, until it has some.
pub(crate) async fn follow(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    source.env.note(format_args!(
        "the copy is complete at index {}: following etcd. Use --cut-over when you are ready to \
         switch clients",
        target.revision()
    ));
    let mut progress = Progress::new(&source.env, "following", target.revision());
    while is_only_api(source, command).await? {
        let began = source.env.host.now();
        let (_, index) = latest(source).await?;
        progress.show(target.revision(), index);
        if index > target.revision() {
            synchronize(pair).await?;
        }
        let pause = LIST_PAUSE.max(PAUSE_FACTOR * (source.env.host.now() - began));
        source.env.host.sleep(pause).await;
    }
    Err(Stop::retry("etcd now has v3 keys or leases"))
}

/// Copies the differences. Listings, unlike a watch, also show refreshed TTLs, and do not depend on
/// etcd's 1,000 kept events.
pub(crate) async fn synchronize(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let after = target.revision();
    let copy = match after {
        // Reads are still refused.
        1 => Tree::default(),
        _ => Tree::read(api(target), true, &command.v2_hidden).await?,
    };
    let tree = read(source, command).await?;
    if tree.index > after {
        let request =
            WriteV2Request { after, revision: tree.index, writes: tree.changes(&copy, after) };
        target.send(request, false).await?;
        source.env.watchdog.copied(tree.index);
    }
    Ok(())
}

/// Ends the mirror if it has exactly the nodes of etcd, which has no v3 keys.
pub(crate) async fn compare_and_end(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let copy = Tree::read(api(target), true, &command.v2_hidden).await?;
    let tree = read(source, command).await?;
    if let Some(path) =
        tree.first_missing(&copy).or_else(|| copy.first_extra(&tree, 0..=i64::MAX, COPY_DELAY_S))
    {
        return Err(Stop::Fail(differs(path)));
    }
    if !is_only_api(source, command).await? {
        return Err(Stop::fail("etcd now has v3 keys or leases"));
    }
    target.end(EndRequest::default()).await?;
    report_equal(source, &tree, command);
    Ok(())
}

/// Ends the mirror of the v3 keys with all v2 nodes.
pub(crate) async fn copy_and_end(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let tree = read(source, command).await?;
    if tree.len() == 0 {
        // Skipped revisions would prevent `--back`.
        return target.end(EndRequest::default()).await;
    }
    let request = EndRequest {
        v2_index: latest(source).await?.1.cast_unsigned(),
        v2_nodes: tree.into_nodes(),
        ..EndRequest::default()
    };
    target.end(request).await
}

/// Checks that the target has all v2 nodes of etcd, and that etcd has all that were copied. Only a
/// node with at most `delay_s` left may have expired in etcd.
pub(crate) async fn compare_ended(pair: Pair<'_>, delay_s: u64) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let root = Tree::read(Api::as_guest(&source.client), false, &[]).await?;
    let paths: Vec<_> = root.top_directories().chain(command.v2_hidden.clone()).collect();
    let copy = Tree::read(api(target), false, &paths).await?;
    let tree = read(source, command).await?;
    let status = target.status().await?;
    // v2 also lists v3 keys, which are older than the copied v2 nodes, or were written later.
    let copied = if status.is_v2 { 0..=i64::MAX } else { status.ended_at + 1..=status.copied_to };
    let mut extra = copy.first_extra(&tree, copied, delay_s);
    if planted!(RepeatMissesV2Delete) {
        extra = None;
    }
    if let Some(path) = tree.first_missing(&copy).or(extra) {
        return Err(Stop::Fail(format!(
            "{}. The new cluster already accepts writes: unless clients have switched, correct the \
             key there, or migrate to an empty cluster",
            differs(path)
        )));
    }
    report_equal(source, &tree, command);
    Ok(())
}

async fn read(source: &Source, command: &Migrate) -> Result<Tree, Stop> {
    let tree = Tree::read(Api::as_guest(&source.client), true, &command.v2_hidden).await?;
    source.env.watchdog.step();
    Ok(tree)
}

fn api(target: &Target) -> Api<'_> {
    Api { client: &target.client, user: target.client.login() }
}

fn differs(path: &Bytes) -> String {
    let path = String::from_utf8_lossy(path);
    format!(
        "the clusters differ in the v2 key {path:?}: a client has written or deleted it since the \
         cut-over began, or it was not listed in --v2-hidden at the time"
    )
}

fn report_equal(source: &Source, tree: &Tree, command: &Migrate) {
    for path in command.v2_hidden.iter().filter(|path| !tree.contains(path)) {
        source
            .env
            .note(format_args!("warning: etcd has no v2 key {path:?} (listed in --v2-hidden)"));
    }
    source.env.note(format_args!(
        "compared {} v2 keys and directories as of index {}",
        tree.len(),
        tree.index
    ));
}
