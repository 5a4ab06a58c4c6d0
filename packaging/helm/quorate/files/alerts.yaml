# Prometheus alerting rules. See docs/guide/monitoring.md.
#
# Alerts shared with etcd keep etcd's names, so existing routes and runbooks still work.
# The rules apply to all jobs whose name contains "etcd" or "quorate". Label read replica targets
# with role="replica".
groups:
  - name: quorate-cluster
    rules:
      - alert: etcdMembersDown
        expr: count by (job) (up{job=~".*(etcd|quorate).*"} == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} members are down"
          action: Run `quoratectl status` for the cause, and check their logs. Keep their data.
      - alert: etcdInsufficientMembers
        expr: |
          sum by (job) (up{job=~".*(etcd|quorate).*", role!="replica"})
            < count by (job) (up{job=~".*(etcd|quorate).*", role!="replica"}) / 2 + 0.5
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: quorum lost, only {{ $value }} members are up"
          action: Writes are failing. Start the missing members, or see "Something went wrong" in the guide.
      # A Pending pod has no address, so Prometheus has no target for it and `up` is never 0.
      - alert: QuorateMemberUnreachable
        expr: max by (job, Remote) (etcd_network_active_peers{job=~".*(etcd|quorate).*"}) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.Remote }} is unreachable from all peers"
          action: Run `quoratectl status` to identify it. On Kubernetes, look for a Pending pod.
      - alert: QuorateTooFewVoters
        expr: |
          max by (job) (quorate_cluster_size{job=~".*(etcd|quorate).*"}
            - quorate_cluster_voters{job=~".*(etcd|quorate).*"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the cluster has {{ $value }} fewer voters than configured"
          action: Start the missing servers. If a server is running but cannot join, check its log.
      - alert: QuorateToleranceLost
        expr: |
          max by (job) (quorate_tolerated_failures{job=~".*(etcd|quorate).*"})
            < floor((max by (job) (quorate_cluster_voters{job=~".*(etcd|quorate).*"}) - 1) / 2)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: a voter does not work, so the cluster tolerates only {{ $value }} failures"
          action: Do not stop any member. Run `quoratectl doctor`, which names the voter or the network path.
      - alert: QuorateFinding
        expr: max by (job, check) (quorate_findings{job=~".*(etcd|quorate).*"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }}: a member has found a problem in the check "{{ $labels.check }}"'
          action: Run `quoratectl doctor`, which says what it is and what to do.
      - alert: QuorateSettingsDiffer
        expr: |
          max by (job) (quorate_settings_checksum{job=~".*(etcd|quorate).*", role!="replica"})
            != min by (job) (quorate_settings_checksum{job=~".*(etcd|quorate).*", role!="replica"})
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: flags that should be the same differ between members"
          action: Run `quoratectl doctor`, which names them.
      - alert: QuorateNoMembers
        expr: |
          absent(up{job=~".*(etcd|quorate).*"})
            or (count by (job) (up{job=~".*(etcd|quorate).*"})
              unless on (job) etcd_server_is_learner{job=~".*(etcd|quorate).*"} == 0)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no voting member is reporting metrics"
          action: Check that the servers are running and being scraped. If one has not joined, check its log.
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*(etcd|quorate).*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: member {{ $labels.instance }} has no leader"
          action: Check that a majority of members are up and can reach each other's peer ports.
      - alert: etcdHighNumberOfLeaderChanges
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total{job=~".*(etcd|quorate).*"}[15m])) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader changed {{ $value }} times in 15 minutes"
          action: Look for slow disks, an overloaded host or network problems, or raise the election timeout.
      - alert: etcdMemberCommunicationSlow
        expr: |
          histogram_quantile(0.99,
            rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*(etcd|quorate).*"}[5m])) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: p99 round-trip time from {{ $labels.instance }} to member {{ $labels.To }} is {{ $value }}s"
          action: Check the network between these members.
      - alert: QuorateClocksDiffer
        expr: abs(quorate_clock_drift_seconds{job=~".*(etcd|quorate).*"}) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: clock skew between {{ $labels.instance }} and member {{ $labels.To }} is {{ $value }}s"
          action: Check time synchronization (NTP) on both hosts.

  - name: quorate-requests
    rules:
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
              job=~".*(etcd|quorate).*",
              grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
            }[5m]))
          / sum by (job, instance, grpc_service, grpc_method) (
              rate(grpc_server_handled_total{job=~".*(etcd|quorate).*"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }}% of {{ $labels.grpc_method }} calls to {{ $labels.instance }} are failing"
          action: Check the member's log and the errors that clients report.
      - alert: etcdHighNumberOfFailedGRPCRequests
        expr: |
          100 * sum by (job, instance, grpc_service, grpc_method) (rate(grpc_server_handled_total{
              job=~".*(etcd|quorate).*",
              grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"
            }[5m]))
          / sum by (job, instance, grpc_service, grpc_method) (
              rate(grpc_server_handled_total{job=~".*(etcd|quorate).*"}[5m])) > 5
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }}% of {{ $labels.grpc_method }} calls to {{ $labels.instance }} are failing"
          action: Check the member's log and the errors that clients report.
      - alert: etcdGRPCRequestsSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, grpc_service, grpc_method, le) (
            rate(grpc_server_handling_seconds_bucket{
              job=~".*(etcd|quorate).*", grpc_type="unary", grpc_method!~"Defragment|Lock|Campaign"
            }[5m]))) > 0.15
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: p99 latency of {{ $labels.grpc_method }} calls to {{ $labels.instance }} is {{ $value }}s"
          action: Check fsync and peer latency. If both are normal, look for large range reads.
      - alert: etcdHighNumberOfFailedProposals
        expr: increase(etcd_server_proposals_failed_total{job=~".*(etcd|quorate).*"}[15m]) > 5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $value }} writes through {{ $labels.instance }} failed in 15 minutes"
          action: The writes timed out or the member stopped. Look for leader changes and slow disks.

  - name: quorate-disk
    rules:
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|quorate).*"}[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: p99 WAL fsync latency on {{ $labels.instance }} is {{ $value }}s"
          action: Every write waits for an fsync. Move the log to a faster or dedicated disk.
      - alert: etcdHighFsyncDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*(etcd|quorate).*"}[5m])) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: p99 WAL fsync latency on {{ $labels.instance }} is {{ $value }}s"
          action: Every write waits for an fsync. Move the log to a faster or dedicated disk.
      - alert: etcdHighCommitDurations
        expr: histogram_quantile(0.99, rate(etcd_disk_backend_commit_duration_seconds_bucket{job=~".*(etcd|quorate).*"}[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: p99 checkpoint fsync latency on {{ $labels.instance }} is {{ $value }}s"
          action: Requests are not blocked, but restarts take longer. Check for other I/O on this disk.
      - alert: etcdDatabaseQuotaLowSpace
        expr: |
          100 * etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|quorate).*"}
            / (etcd_server_quota_backend_bytes{job=~".*(etcd|quorate).*"} > 0) > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is using {{ $value }}% of its quota"
          action: Writes will be rejected when live data fills it. Compact the history, delete keys, or raise --quota-backend-bytes.
      - alert: QuorateKindFillsQuota
        expr: |
          100 * quorate_kind_growth_bytes{job=~".*(etcd|quorate).*"}
            / ignoring (kind) (etcd_server_quota_backend_bytes{job=~".*(etcd|quorate).*"} > 0) > 5
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the quota of {{ $labels.instance }} is over 80% full, and {{ $labels.kind }} has grown by {{ $value }}% of it"
          action: If this kind keeps growing at a full quota, its writes are rejected. Find the controller that creates these objects, or raise --quota-backend-bytes.
      - alert: etcdExcessiveDatabaseGrowth
        expr: |
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*(etcd|quorate).*"}[4h], 4 * 3600)
            > (etcd_server_quota_backend_bytes{job=~".*(etcd|quorate).*"} > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} will reach its quota within four hours"
          action: Find out which prefix is growing and which client is writing to it.
      - alert: QuorateDiskFull
        expr: quorate_disk_short{job=~".*(etcd|quorate).*"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is out of disk space"
          action: Writes are being rejected. Free up disk space and they will resume automatically.
      - alert: QuorateBackgroundWorkStuck
        expr: quorate_work_stuck_seconds{job=~".*(etcd|quorate).*"} + quorate_work_failures{job=~".*(etcd|quorate).*"} > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the {{ $labels.work }} task on {{ $labels.instance }} is stuck or keeps failing"
          action: Run `quoratectl doctor` to find the cause.
      - alert: QuorateDiskStalls
        expr: increase(quorate_disk_stalls_total{job=~".*(etcd|quorate).*"}[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: disk writes on {{ $labels.instance }} stalled for at least an election timeout"
          action: Check the disk and its controller. A stalled leader tries to transfer leadership.

  - name: quorate-state
    rules:
      - alert: QuorateSplitBrain
        expr: |
          quorate_last_write_revision{job=~".*(etcd|quorate).*", side="other"}
            and ignoring (side) quorate_split_brain_peers{job=~".*(etcd|quorate).*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }}: {{ $labels.instance }} has met another timeline, at revision {{ printf "%.0f" $value }}'
          action: Run `quoratectl status` for the last write of each side, and compare them with `quorate rescue`.
      - alert: QuorateBehindBackup
        expr: max by (job) (quorate_backup_other_timeline{job=~".*(etcd|quorate).*"}) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }}: the backup has another timeline, with writes that the cluster may lack'
          action: Keep the backup. Run `quoratectl status` for the cause, and `quorate rescue` to compare the two.
      - alert: QuorateMemberQuarantined
        expr: quorate_quarantined{job=~".*(etcd|quorate).*"} == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} is quarantined and not serving clients"
          action: It should repair itself from another member. If it does not, check its log.
      - alert: QuorateCorruptionRepaired
        expr: |
          increase(quorate_values_repaired_total{job=~".*(etcd|quorate).*"}[1h])
            + increase(quorate_states_rebuilt_total{job=~".*(etcd|quorate).*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} found corrupt data and repaired it from another member"
          action: Its disk or memory may be faulty. Check its log, and run `quoratectl doctor`, which lists any files that it kept.
      - alert: QuorateCertificateExpires
        expr: |
          quorate_certificate_expiry_timestamp_seconds{job=~".*(etcd|quorate).*"} - time()
            < 30 * 24 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the --{{ $labels.flag }} certificate on {{ $labels.instance }} expires within 30 days"
          action: Renew the certificate, or remove unused CAs from the bundle. No restart is needed.
      - alert: QuorateAuditLinesLost
        expr: increase(quorate_audit_lines_lost_total{job=~".*(etcd|quorate).*"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: {{ $labels.instance }} dropped audit log entries"
          action: Requests are still served. Check the member's log and the --audit-log disk.
      - alert: QuorateBackupOld
        expr: |
          time() - max by (job) (quorate_backup_timestamp_seconds{job=~".*(etcd|quorate).*"}
            and quorate_backup_enabled{job=~".*(etcd|quorate).*"} == 1) > 5 * 60
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the last backup is older than 15 minutes"
          action: Run `quoratectl backup status` to find the cause.
      - alert: QuorateBackupGap
        expr: max by (job) (quorate_backup_gap{job=~".*(etcd|quorate).*"}) == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the backup has a gap, so some points in time cannot be restored"
          action: Run `quoratectl backup status` for the details, and `quoratectl backup acknowledge` to accept the loss.
      - alert: QuorateBackupFailing
        expr: max by (job) (quorate_backup_failing{job=~".*(etcd|quorate).*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: an upload fails, or the backup location is not as it should be"
          action: Run `quoratectl backup status` to find the cause.
