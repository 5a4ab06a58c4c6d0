//! The server's side of `quorate util recover` ([`crate::recover`]).

use std::error::Error;
use std::fs;
use std::time::Duration;

use quorate_member::handshake::ForceFlag;
use quorate_member::join::{RecoveryRefusal, Standing, check_backup, check_recovery};
use quorate_net::tls::SECRETS_DIFFER;
use quorate_node::Node;
use quorate_node::disk::FsDisk;

use super::probe::Round;
use super::wait::blocking;
use crate::config::Config;
use crate::recover::{ACCEPTED, DONE, IGNORE_BACKUP, REQUEST, RESULT};
use crate::restore;

/// How often a member looks for a request.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for reading the backup's list. The command withdraws its request after 15 s.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// Waits for a request that may act, and accepts it.
pub(crate) async fn requested(config: &Config, node: &Node) {
    let path = &config.member.data_dir;
    // The request of a command that was interrupted while no member ran must not act much later.
    let _ = fs::remove_file(path.join(REQUEST));
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        // Not on this thread, which runs Raft: the disk may stall.
        let request = path.join(REQUEST);
        let Ok(Ok(request)) = tokio::task::spawn_blocking(|| fs::read_to_string(request)).await
        else {
            continue;
        };
        let (peers, backup) = tokio::join!(check(node), async {
            match request.ends_with(IGNORE_BACKUP) {
                true => Ok(()),
                false => compare_with_backup(node).await,
            }
        });
        let reason = match peers.and(backup) {
            Ok(()) if config.member.force_new_cluster => {
                "restart this server without --force-new-cluster first".to_owned()
            }
            Ok(()) => match accept(config) {
                Ok(()) => return,
                Err(error) => format!("cannot take the request: {error}"),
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
    let (own, recorded) = (members.server_status(None).await, members.peer_urls().await);
    let mut round = Round::begin(node.peers().tls(), join_urls, recorded, &own);
    let mut others = Vec::new();
    while let Some(probe) = round.next().await {
        // Its own response may be newer than `own`.
        others.extend(Some(probe.status).filter(|status| status.peer_urls != own.peer_urls));
    }
    let mut failures = round.failures.iter();
    let other_secret = failures.find(|(_, reason)| reason.contains(SECRETS_DIFFER));
    check_recovery(&own, &others, other_secret.map(|(url, _)| &url[..]))
}

async fn compare_with_backup(node: &Node) -> Result<(), RecoveryRefusal> {
    let own = node.members().server_status(None).await.standing;
    let (Some(backup), Standing::Member { log_end, .. }) = (node.config().backup.clone(), own)
    else {
        return Ok(());
    };
    let cluster_id = node.cluster_id();
    let end = blocking(move || backup.location.open()?.end_of_cluster(cluster_id));
    let end = match tokio::time::timeout(BACKUP_TIMEOUT, end).await {
        Ok(end) => end.map_err(|error| error.to_string()),
        Err(_) => Err("its store does not respond".to_owned()),
    };
    let own = (log_end.1, node.reader().revision().get());
    let end = end.map_err(RecoveryRefusal::UnreadableBackup)?;
    end.map_or(Ok(()), |end| check_backup(own, (end.index, end.revision)))
}

/// Fails if the command has withdrawn its request.
fn accept(config: &Config) -> Result<(), Box<dyn Error>> {
    let path = &config.member.data_dir;
    ForceFlag::rearm(&FsDisk::open(path)?)?;
    Ok(fs::rename(path.join(REQUEST), path.join(ACCEPTED))?)
}

/// Whether the next start must force a new cluster.
pub(crate) fn is_accepted(config: &Config) -> bool {
    config.join.is_some() && config.member.data_dir.join(ACCEPTED).exists()
}

/// Lets the new cluster continue the backup, and informs the command.
pub(crate) async fn succeed(config: &Config, cluster_id: u64) {
    let mut text = format!(
        "{DONE}: this member now is the cluster {cluster_id:x}, and empty servers join it. A \
         server with data of the old cluster must be emptied first"
    );
    if let Some(backup) = config.member.backup.clone() {
        let request = fs::read_to_string(config.member.data_dir.join(ACCEPTED));
        let request = request.unwrap_or_default();
        let old_id = u64::from_str_radix(request.trim_end_matches(IGNORE_BACKUP), 16).unwrap_or(0);
        let begin = move || restore::begin_generation(&backup.location, old_id, cluster_id);
        let begun = blocking(begin).await;
        if let Err(error) = begun {
            text += &format!(
                ". The backup cannot continue in its location ({error}): choose an empty one"
            );
        }
    }
    finish(config, &text);
}

/// Informs the command that its request has no effect.
pub(crate) fn refuse(config: &Config, reason: &str) {
    finish(
        config,
        &format!("refused, and nothing was changed: {reason}"),
    );
}

fn finish(config: &Config, text: &str) {
    let path = &config.member.data_dir;
    tracing::warn!("quorate util recover: {text}");
    let removed =
        fs::remove_file(path.join(ACCEPTED)).or_else(|_| fs::remove_file(path.join(REQUEST)));
    let synced = removed.and_then(|()| fs::File::open(path)?.sync_all());
    if let Err(error) = synced.and_then(|()| fs::write(path.join(RESULT), format!("{text}\n"))) {
        tracing::error!(%error, "could not write the result of the recovery");
    }
}
