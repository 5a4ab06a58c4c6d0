//! `/metrics`: this member's metrics, under etcd's names.
//!
//! Values that this server cannot report truthfully are omitted (docs/spec/differences.md).
//! docs/metrics.md has the help texts.
//!
//! Source: docs/spec/v3-api.md §3.5, docs/spec/v2-api.md §3.2.

use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorate_diagnosis::{Check, settings_checksum};
use quorate_metrics::{Bounds, Text};
use quorate_net::memory::{self, Purpose};
use quorate_net::task::spawn_blocking;
use quorate_stream::WatchLimits;

use super::process;
use crate::grpc::EMPTY_BYTES;
use crate::version::{API_VERSION, GIT_SHA, QUORATE_VERSION, minor};
use quorate_node::metrics::{CHECKS, LOST_LOG_LINES, Metrics, StepBounds};
use quorate_node::{Node, Work};
use quorate_store::ReplicatedState;

/// Returns the text; `None` if rendering has panicked.
pub(super) async fn collect(node: Node) -> Option<Bytes> {
    let mut out = Text::new(include_str!("../../../../docs/metrics.md"));
    node.view_cluster(|replicated| state(&mut out, &node, replicated)).await;
    out.gauge("quorate_data_format", node.reader().format().await);
    out.gauge("quorate_state_holds", node.state().hold_count().await);
    split_brain(&mut out, &node).await;
    // This also measures the disk.
    findings(&mut out, &node).await;
    // This lists the process's open files, which may take long.
    let text = spawn_blocking(move || render(out, &node).into_boxed_str()).await.ok()?;
    Some(text.into_boxed_bytes().into())
}

fn render(mut out: Text, node: &Node) -> String {
    member(&mut out, node);
    peers(&mut out, node);
    requests(&mut out, node);
    range_times(&mut out, node.metrics());
    disk(&mut out, node);
    shortages(&mut out, node);
    background(&mut out, node);
    backup(&mut out, node);
    logs(&mut out, node);
    watches_and_leases(&mut out, node);
    limits(&mut out, node);
    tls(&mut out, node);
    probes(&mut out, node.metrics());
    node.metrics().tree.render(&mut out, node.watches().tree.watchers());
    node.metrics().calls.render(&mut out);
    node.metrics().applied.render(&mut out);
    process::render(&mut out);
    out.into_string()
}

fn member(out: &mut Text, node: &Node) {
    let status = node.cluster().status();
    let metrics = node.metrics();
    let is_leader = status.leader == Some(node.member_id());
    out.gauge("etcd_server_has_leader", u8::from(status.leader.is_some()));
    out.gauge("etcd_server_is_leader", u8::from(is_leader));
    out.gauge("quorate_raft_term", status.term);
    out.gauge("quorate_quarantined", u8::from(node.state().quarantine().is_some()));
    out.counter("etcd_server_leader_changes_seen_total", metrics.leader_changes.get());
    out.counter("etcd_server_learner_promote_successes", metrics.promotions.get());
    out.counter("etcd_server_heartbeat_send_failures_total", metrics.late_heartbeats.get());
    out.counter("quorate_disk_stalls_total", metrics.disk_stalls.get());
    out.counter("quorate_states_rebuilt_total", metrics.states_rebuilt.get());
    out.counter("quorate_values_repaired_total", metrics.values_repaired.get());
    let id = format!("{:x}", node.member_id());
    out.info("etcd_server_id", &[("server_id", &id)]);
    out.info("etcd_server_version", &[("server_version", API_VERSION)]);
    out.info("etcd_cluster_version", &[("cluster_version", minor())]);
    let build = [("version", QUORATE_VERSION), ("commit", GIT_SHA.unwrap_or(""))];
    out.info("quorate_build_info", &build);
}

async fn split_brain(out: &mut Text, node: &Node) {
    let ours = node.inspector().last_write().await;
    let others = node.inspector().other_timelines();
    out.gauge("quorate_split_brain_peers", others.len());
    let theirs = others.into_iter().max_by_key(|write| write.revision).unwrap_or_default();
    let sides = [("local", ours), ("other", theirs)];
    out.family("quorate_last_write_revision", "gauge");
    for (side, write) in sides {
        out.sample(&[("side", side)], write.revision);
    }
    out.family("quorate_last_write_timestamp_seconds", "gauge");
    for (side, write) in sides {
        out.sample(&[("side", side)], write.written_at as f64 / 1e3);
    }
}

async fn findings(out: &mut Text, node: &Node) {
    let report = node.inspector().survey_locally().await;
    // Only this member has a status here.
    for status in report.members.iter().filter_map(|member| member.status.as_ref()) {
        out.gauge("quorate_settings_checksum", settings_checksum(status));
    }
    let tolerated_failures = report.health.map_or(0, |health| health.tolerated_failures);
    out.gauge("quorate_tolerated_failures", tolerated_failures);
    let findings = report.diagnosis.unwrap_or_default().findings;
    out.family("quorate_findings", "gauge");
    for check in Check::ALL {
        let count = findings.iter().filter(|finding| check.has_found(finding)).count();
        out.sample(&[("check", check.name())], count);
    }
}

fn background(out: &mut Text, node: &Node) {
    let background = node.inspector().background();
    let is_receiving = u8::from(background.running.contains(&Work::ReceiveState));
    out.gauge("etcd_server_snapshot_apply_in_progress_total", is_receiving);
    let problems = |work| (background.problems.iter()).filter(move |problem| problem.work == work);
    out.family("quorate_work_running", "gauge");
    for work in Work::ALL {
        let jobs = background.running.iter().filter(|job| **job == work).count();
        // Purging is not among the running jobs, so it is derived from the state.
        let is_purging = work == Work::Purge && !node.state().is_purged();
        out.sample(&[("work", work.name())], jobs + usize::from(is_purging));
    }
    out.family("quorate_work_stuck_seconds", "gauge");
    for work in Work::ALL {
        let stuck_ms = problems(work).map(|problem| problem.stuck_ms).max();
        out.sample(&[("work", work.name())], stuck_ms.unwrap_or(0) / 1_000);
    }
    out.family("quorate_work_failures", "gauge");
    for work in Work::ALL {
        let failures = problems(work).map(|problem| problem.failures).max();
        out.sample(&[("work", work.name())], failures.unwrap_or(0));
    }
}

fn backup(out: &mut Text, node: &Node) {
    let status = node.backups().backup_status();
    out.gauge("quorate_backup_enabled", u8::from(status.is_some()));
    let status = status.unwrap_or_default();
    let has_gap = status.gap.is_some();
    let is_failing = !status.error.is_empty() || !status.other_timeline.is_empty() || has_gap;
    out.gauge("quorate_backup_failing", u8::from(is_failing));
    out.gauge("quorate_backup_gap", u8::from(has_gap));
    out.gauge("quorate_backup_revision", status.revision);
    out.gauge("quorate_backup_other_timeline", u8::from(!status.other_timeline.is_empty()));
    let complete_s = status.complete_at as f64 / 1e3;
    let copied_s = status.copied_at as f64 / 1e3;
    out.gauge("quorate_backup_timestamp_seconds", complete_s);
    out.gauge("quorate_backup_full_copy_timestamp_seconds", copied_s);
}

fn logs(out: &mut Text, node: &Node) {
    let log = node.process().audit_log();
    let (written, lost) = log.map_or((0, 0), |log| (log.written_lines(), log.lost_lines()));
    out.counter("quorate_audit_lines_written_total", written);
    out.counter("quorate_audit_lines_lost_total", lost);
    out.counter("quorate_log_lines_lost_total", LOST_LOG_LINES.load(Relaxed));
}

/// A member without peers has only the first of these metrics.
fn peers(out: &mut Text, node: &Node) {
    let peers = node.metrics().peers.all().into_iter();
    let peers: Vec<_> = peers.map(|(id, peer)| (format!("{id:x}"), peer)).collect();
    let links = node.peers().links().states().into_iter();
    let links: Vec<_> = links.map(|link| (format!("{:x}", link.member), link)).collect();
    let id = format!("{:x}", node.member_id());
    let local_label = ("Local", &id[..]);
    out.family("etcd_network_known_peers", "gauge");
    out.sample(&[local_label, ("Remote", &id)], 1);
    if links.is_empty() && peers.is_empty() {
        return;
    }
    for (id, _) in &links {
        out.sample(&[local_label, ("Remote", id)], 1);
    }
    out.family("etcd_network_active_peers", "gauge");
    for (id, link) in &links {
        out.sample(&[local_label, ("Remote", id)], u8::from(link.is_up));
    }
    out.family("etcd_network_disconnected_peers_total", "counter");
    for (id, peer) in &peers {
        out.sample(&[local_label, ("Remote", id)], peer.breaks);
    }
    out.family("etcd_network_peer_sent_failures_total", "counter");
    for (id, link) in &links {
        out.sample(&[("To", id)], link.lost);
    }
    out.family("etcd_network_peer_sent_bytes_total", "counter");
    for (id, peer) in &peers {
        out.sample(&[("To", id)], peer.sent_bytes);
    }
    out.family("etcd_network_peer_received_bytes_total", "counter");
    for (id, peer) in &peers {
        out.sample(&[("From", id)], peer.received_bytes);
    }
    out.family("quorate_clock_drift_seconds", "gauge");
    for (id, peer) in &peers {
        out.sample(&[("To", id)], peer.clock_ahead_ms as f64 / 1_000.0);
    }
    out.family("etcd_network_peer_round_trip_time_seconds", "histogram");
    for (id, peer) in &peers {
        let times = &peer.round_trips;
        for (bound, count) in times.cumulative_buckets() {
            let bound = bound.map_or("+Inf".to_owned(), |bound| bound.to_string());
            out.part("_bucket", &[("To", &id[..]), ("le", &bound)], count);
        }
        out.part("_sum", &[("To", id)], times.sum_s);
        out.part("_count", &[("To", id)], times.count);
    }
}

fn requests(out: &mut Text, node: &Node) {
    let status = node.cluster().status();
    let metrics = node.metrics();
    out.gauge("etcd_server_proposals_committed_total", status.committed);
    out.gauge("etcd_server_proposals_applied_total", status.applied);
    let waiting = node.proposer().waiting();
    out.gauge("etcd_server_proposals_pending", waiting.requests as u64 + waiting.throttled_writes);
    let refused = metrics.requests_refused.get() + metrics.network.memory.refusals.get();
    let reads_failed = metrics.reads_failed.get();
    out.counter("etcd_server_proposals_failed_total", metrics.proposals_failed.get());
    out.counter("etcd_server_read_indexes_failed_total", reads_failed);
    // In etcd, this metric counts reads that timed out.
    out.counter("etcd_server_slow_read_indexes_total", reads_failed);
    out.counter("etcd_server_slow_apply_total", metrics.applied.slow.get());
    out.counter("quorate_requests_refused_total", refused);
    out.counter("quorate_passwords_compared_total", metrics.passwords_compared.get());
    out.counter("etcd_network_client_grpc_received_bytes_total", metrics.received_bytes.get());
    out.counter("etcd_network_client_grpc_sent_bytes_total", metrics.sent_bytes.get());
}

fn range_times(out: &mut Text, metrics: &Metrics) {
    out.family("etcd_server_range_duration_seconds", "histogram");
    for (success, times) in ["false", "true"].into_iter().zip(&metrics.range_times) {
        out.durations(&[("success", success)], StepBounds::US, &[times]);
    }
}

fn disk(out: &mut Text, node: &Node) {
    let times = node.process().disk_times();
    let metrics = node.metrics();
    let log = &times.log;
    let checkpoints = &times.checkpoints.syncs;
    out.histogram("etcd_disk_wal_fsync_duration_seconds", &log.syncs);
    out.histogram("etcd_disk_wal_write_duration_seconds", &log.writes);
    out.gauge("etcd_disk_wal_write_bytes_total", log.bytes.load(Relaxed));
    out.histogram("etcd_disk_backend_commit_duration_seconds", checkpoints);
    out.histogram("etcd_disk_backend_snapshot_duration_seconds", &metrics.snapshots);
    out.counter("quorate_checkpoints_total", metrics.checkpoints.get());
    out.gauge("quorate_checkpoint_bytes", metrics.checkpoint_bytes.get());
    out.counter("quorate_reclaim_copied_bytes_total", metrics.bytes_moved.get());
    if let Some(bytes) = node.inspector().directory_bytes() {
        out.gauge("quorate_data_directory_bytes", bytes);
    }
    if let Some(reserve) = node.inspector().disk_reserve() {
        out.gauge("quorate_spare_segments", reserve.segments);
        out.gauge("quorate_checkpoint_reserve_bytes", reserve.checkpoint_bytes);
        out.gauge("quorate_disk_short", u8::from(reserve.is_low_on_space));
    }
}

fn shortages(out: &mut Text, node: &Node) {
    let shortages = node.inspector().shortages();
    out.family("quorate_early_compactions_total", "counter");
    for (cause, count) in shortages.early_compactions() {
        out.sample(&[("cause", cause)], count);
    }
    let (kind, bytes) = shortages.kinds().growing().unwrap_or_default();
    out.family("quorate_kind_growth_bytes", "gauge");
    out.sample(&[("kind", &kind)], bytes);
    let memory = shortages.memory_use();
    out.gauge("quorate_memory_limit_bytes", shortages.budget.current().bytes);
    out.gauge("quorate_keys_memory_bytes", memory.keys_bytes);
    out.gauge("quorate_keys_memory_bytes_bound", memory.max_keys_bytes);
}

fn state(out: &mut Text, node: &Node, state: &ReplicatedState) {
    let store = state.store();
    let membership = state.membership();
    let is_voter = membership.voters().any(|id| id == node.member_id());
    out.gauge("etcd_server_is_learner", u8::from(!is_voter));
    let size = membership.cluster_size().map_or(0, |size| size.voters);
    out.gauge("quorate_cluster_size", size);
    out.gauge("quorate_cluster_voters", membership.voters().count());
    let config = node.config();
    let metrics = node.metrics();
    let live = EMPTY_BYTES + store.live_bytes();
    out.gauge("etcd_mvcc_db_total_size_in_bytes", live);
    out.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", live);
    out.gauge("etcd_debugging_mvcc_keys_total", store.key_count());
    out.gauge("etcd_debugging_mvcc_current_revision", store.revision());
    out.gauge("etcd_debugging_mvcc_compact_revision", store.compacted());
    out.gauge("etcd_debugging_auth_revision", store.auth().revision());
    out.gauge("quorate_history_entries", store.history_len());
    out.gauge("quorate_history_bytes", store.history_memory_bytes());

    out.gauge("quorate_history_max_bytes", config.history_memory_bytes);
    out.gauge("etcd_server_quota_backend_bytes", config.quota_bytes.unwrap_or(0));
    let applied = &metrics.applied;
    out.counter("etcd_debugging_mvcc_db_compaction_keys_total", store.purged_versions());
    out.gauge("etcd_debugging_mvcc_db_compaction_last", applied.compacted_at_s.get());
    out.counter("etcd_mvcc_put_total", applied.puts.get());
    out.counter("etcd_mvcc_delete_total", applied.deletes.get());
    // Reads bypass the log unless they are part of a transaction that writes, so the two are
    // counted in different places.
    out.counter("etcd_mvcc_range_total", applied.ranges.get() + metrics.ranges.get());
    out.counter("etcd_mvcc_txn_total", applied.txns.get());
}

fn watches_and_leases(out: &mut Text, node: &Node) {
    let metrics = node.metrics();
    let hub = &node.watches().keys;
    out.gauge("etcd_debugging_mvcc_watch_stream_total", metrics.watch_streams.get());
    out.gauge("etcd_debugging_mvcc_watcher_total", hub.watchers());
    out.gauge("etcd_debugging_mvcc_slow_watcher_total", hub.slow_watchers());
    // A watcher is a position in the history, and has no queue.
    out.gauge("etcd_debugging_mvcc_pending_events_total", 0);
    let applied = &metrics.applied;
    let events = metrics.events_sent.get();
    out.counter("etcd_debugging_mvcc_events_total", events);
    out.counter("etcd_debugging_lease_granted_total", applied.granted.get());
    out.counter("etcd_debugging_lease_revoked_total", applied.revoked.get());
    out.counter("etcd_debugging_lease_renewed_total", metrics.leases_renewed.get());
    out.counter("etcd_debugging_server_lease_expired_total", applied.expired.get());
}

/// Everything that can accumulate, each with its limit (P8).
fn memory_pool(out: &mut Text, pool: &memory::Pool) {
    let usage = pool.usage();
    out.gauge("quorate_memory_pool_bytes", pool.capacity_bytes());
    out.family("quorate_memory_reserved_bytes", "gauge");
    for (purpose, bytes) in Purpose::ALL.into_iter().zip(usage.bytes) {
        let label = match purpose {
            Purpose::Input => "input",
            Purpose::Renewal => "renewal",
            Purpose::Work => "work",
            Purpose::Resident => "resident",
            Purpose::Output => "output",
        };
        out.sample(&[("purpose", label)], bytes);
    }
    out.gauge("quorate_memory_waiting_requests", usage.waiting_calls);
}

fn limits(out: &mut Text, node: &Node) {
    let waiting = node.proposer().waiting();
    let config = node.config();
    let network = &node.metrics().network;
    out.gauge("quorate_waiting_requests", waiting.requests);
    out.gauge("quorate_waiting_requests_bound", waiting.max_requests);
    out.gauge("quorate_waiting_bytes", waiting.bytes);
    out.gauge("quorate_waiting_bytes_bound", waiting.max_bytes);
    out.gauge("quorate_delayed_write_bytes", waiting.throttled_bytes);
    out.gauge("quorate_request_bytes_bound", config.max_request_bytes);
    out.gauge("quorate_txn_operations_bound", config.max_txn_ops);
    out.gauge("quorate_connection_streams_bound", config.max_concurrent_streams);
    out.gauge("quorate_watch_stream_bytes_bound", WatchLimits::CHUNK_BYTES);
    out.gauge("quorate_client_connections", network.connections.count());
    out.gauge("quorate_client_connections_bound", network.connections_bound.get());
    out.counter("quorate_client_connections_evicted_total", network.connections_evicted.get());
    out.gauge("quorate_tls_handshakes", network.handshakes.get());
    memory_pool(out, &network.memory);
    out.counter("quorate_request_panics_total", network.panics.get());
}

fn tls(out: &mut Text, node: &Node) {
    let certificates = node.peers().tls().certificates();
    if !certificates.is_empty() {
        out.family("quorate_certificate_expiry_timestamp_seconds", "gauge");
        for certificate in certificates {
            out.sample(&[("flag", &certificate.flag)], certificate.expires_at_s);
        }
    }
    out.family("quorate_tls_connections_total", "counter");
    let tls = &node.metrics().network.tls;
    for (result, count) in [
        ("done", &tls.done),
        ("failed", &tls.failed),
        ("gone", &tls.gone),
        ("late", &tls.late),
        ("not_tls", &tls.cleartext),
        ("unexpected", &tls.unexpected),
    ] {
        out.sample(&[("result", result)], count.get());
    }
}

fn probes(out: &mut Text, metrics: &Metrics) {
    out.counter("etcd_server_health_success", metrics.health.successes.get());
    out.counter("etcd_server_health_failures", metrics.health.failures.get());
    out.family("etcd_server_healthcheck", "gauge");
    for ((kind, check), probe) in CHECKS.iter().zip(&metrics.probes) {
        out.sample(&[("name", *check), ("type", *kind)], probe.is_healthy.get());
    }
    out.family("etcd_server_healthchecks_total", "counter");
    for ((kind, check), probe) in CHECKS.iter().zip(&metrics.probes) {
        let results = &probe.outcomes;
        for (status, count) in [("success", &results.successes), ("error", &results.failures)] {
            let labels = [("name", *check), ("status", status), ("type", *kind)];
            out.sample(&labels, count.get());
        }
    }
}
