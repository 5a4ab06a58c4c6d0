//! The server's side of `quorate util force-new-cluster` ([`crate::local_request`]).
//!
//! Only the process that has checked a request acts on it: after a crash, the other members may be
//! back. If that crash came after the member took a new cluster id, it has no quorum until the
//! command is repeated.

use std::convert::Infallible;
use std::error::Error;
use std::fs;
use std::time::Duration;

use quorate_backup::BackupError;
use quorate_log::replace_file;
use quorate_member::handshake::ForceFlag;
use quorate_member::join::{RecoveryRefusal, Standing, check_backup, check_recovery};
use quorate_node::Node;
use quorate_node::disk::FsDisk;

use super::probe::Round;
use super::wait::blocking;
use crate::config::Config;
use crate::local_request::{FORCE_NEW_CLUSTER, IGNORE_BACKUP, Received};
use crate::restore;

/// A file that exists from the first accepted request until the member has a leader. It contains
/// the id of the cluster at that request, in hex.
const OLD_CLUSTER: &str = "recover.cluster";
/// Timeout for reading the backup's list. The command withdraws its request after 15 s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Rejects every request, on a server that runs without `--join`.
pub(crate) async fn reject_requests(config: &Config) -> Infallible {
    let reason = "this server runs without --join: restart it once with --force-new-cluster";
    let data_dir = &config.member.data_dir;
    FORCE_NEW_CLUSTER.reject_all(data_dir, reason).await
}

/// Waits for a request that may act, and accepts it.
pub(crate) async fn requested(config: &Config, node: &Node) {
    let path = &config.member.data_dir;
    // A request from before this start must not act: the other members may be back.
    let _ = FORCE_NEW_CLUSTER.remove(path);
    loop {
        let request = FORCE_NEW_CLUSTER.receive(path).await;
        // Run both checks concurrently, to finish before the command withdraws its request.
        let (peers, backup) = tokio::join!(check(node), async {
            if request.content == IGNORE_BACKUP {
                Ok(())
            } else {
                compare_with_backup(config, node).await
            }
        });
        let reason = match peers.and(backup) {
            Ok(()) if config.member.force_new_cluster => {
                "restart this server without --force-new-cluster first".to_owned()
            }
            Ok(()) => match accept(config, &request, node.cluster_id()) {
                Ok(()) => return,
                Err(error) => format!("cannot accept the request: {error}"),
            },
            Err(refusal) => refusal.to_string(),
        };
        let config = config.clone();
        blocking(move || refuse(&config, &reason)).await;
    }
}

/// Asks the other servers whether this member may be recovered. Another survivor may have been
/// recovered already, and have an address that only `--join` leads to.
pub(super) async fn check(node: &Node) -> Result<(), RecoveryRefusal> {
    let (members, join_urls) = (node.members(), &node.config().join_urls);
    let (local_status, recorded) = (members.server_status(None).await, members.peer_urls().await);
    let mut round = Round::begin(node.peers().tls(), join_urls, recorded, &local_status);
    let mut others = Vec::new();
    while let Some(probe) = round.next().await {
        // Its own response may be newer than `local_status`.
        others
            .extend(Some(probe.status).filter(|status| status.peer_urls != local_status.peer_urls));
    }
    let mut failures = round.failures.iter();
    // A server with a different secret is alive but cannot tell us its state, so it must not be
    // taken for lost.
    let other_secret = failures.find(|(_, error)| error.is_other_secret());
    check_recovery(&local_status, &others, other_secret.map(|(url, _)| &url[..]))
}

async fn compare_with_backup(config: &Config, node: &Node) -> Result<(), RecoveryRefusal> {
    let standing = node.members().server_status(None).await.standing;
    let (Some(backup), Standing::Member { log_end, .. }) = (node.config().backup.clone(), standing)
    else {
        return Ok(());
    };
    let (config, local_cluster_id) = (config.clone(), node.cluster_id());
    let local_end = (log_end.1, node.reader().revision().get());
    let end = blocking(move || {
        // After an interrupted attempt, the member may have a new cluster ID that the backup has
        // never seen.
        let cluster_id = old_cluster(&config).unwrap_or(local_cluster_id);
        backup.location.open()?.end_of_cluster(cluster_id, local_end)
    });
    let end = match tokio::time::timeout(BACKUP_TIMEOUT, end).await {
        Ok(Ok(end)) => end,
        Ok(Err(BackupError::OtherCluster)) => return Err(RecoveryRefusal::LaterCluster),
        Ok(Err(error)) => return Err(RecoveryRefusal::UnreadableBackup(error.to_string())),
        Err(timeout) => return Err(RecoveryRefusal::UnreadableBackup(timeout.to_string())),
    };
    end.map_or(Ok(()), |(end, may_change_tenants)| {
        check_backup(local_end, (end.index, end.revision), may_change_tenants)
    })
}

/// Fails if the command has withdrawn its request, or has exited.
///
/// Blocks on purpose: if the caller were cancelled, another thread could still be writing while the
/// member restarts. The member has no quorum, so no write has to wait.
fn accept(config: &Config, request: &Received, cluster_id: u64) -> Result<(), Box<dyn Error>> {
    let path = &config.member.data_dir;
    let disk = FsDisk::open(path)?;
    // First, so that an abandoned request leaves nothing behind.
    FORCE_NEW_CLUSTER.take(path, request)?;
    // Forcing a new cluster normally takes effect only once.
    ForceFlag::rearm(&disk)?;
    // A repeated command must keep the ID recorded by the first attempt.
    if old_cluster(config).is_none() {
        replace_file(&disk, OLD_CLUSTER, format!("{cluster_id:x}").as_bytes())?;
    }
    Ok(())
}

fn old_cluster(config: &Config) -> Option<u64> {
    let text = fs::read_to_string(config.member.data_dir.join(OLD_CLUSTER)).ok()?;
    u64::from_str_radix(&text, 16).ok()
}

/// Informs the command if an earlier process has not finished a recovery.
pub(crate) fn report_interruption(config: &Config) {
    if old_cluster(config).is_some() {
        let text = "the server exited before it finished. If it has no leader, rerun the command";
        report(config, text);
    }
}

/// Call it when the member has a leader. If it was recovered, lets its cluster continue the backup,
/// and informs the command.
pub(crate) async fn finish(config: &Config, cluster_id: u64) {
    let Some(old_id) = old_cluster(config) else {
        return;
    };
    let mut text = format!(
        "{}: this member is now the only member of cluster {cluster_id:x}. Empty servers will \
         join automatically; wipe any server that still has data from the old cluster",
        FORCE_NEW_CLUSTER.success
    );
    if config.member.is_replica {
        text += ". This replica is now a voter: once the other servers have joined, `quoratectl \
            status` shows how to hand over its vote";
    }
    // An unchanged ID means that the attempt had no effect, and the old cluster is back.
    let is_recovered = old_id != cluster_id;
    if let Some(backup) = config.member.backup.clone().filter(|_| is_recovered) {
        let begin = move || restore::begin_generation(&backup.location, old_id, cluster_id);
        if let Err(error) = blocking(begin).await {
            text += &format!(
                ". Backups cannot continue in the current location ({error}): set --backup-to to \
                 an empty one"
            );
        }
    }
    // If it stays, the next start repeats these steps, which changes nothing.
    let _ = fs::remove_file(config.member.data_dir.join(OLD_CLUSTER));
    if is_recovered {
        report(config, &text);
    }
}

/// Informs the command that its request has no effect.
pub(crate) fn refuse(config: &Config, reason: &str) {
    FORCE_NEW_CLUSTER.reject(&config.member.data_dir, reason);
}

fn report(config: &Config, text: &str) {
    FORCE_NEW_CLUSTER.respond(&config.member.data_dir, text);
}
