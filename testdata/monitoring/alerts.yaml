# Tests of monitoring/alerts.yaml for `promtool test rules`.
rule_files: [../../monitoring/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: each alert fires when its condition lasts
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'up{job="quorate", instance="b"}', values: '0x300'}
      - {series: 'up{job="quorate", instance="c"}', values: '0x300'}
      - {series: 'etcd_server_has_leader{job="quorate", instance="a"}', values: '0x300'}
      - {series: 'etcd_server_is_learner{job="quorate", instance="a"}', values: '0x300'}
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate", instance="a"}', values: '0+1x300'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="a", To="b", le="0.1"}', values: '0x300'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="a", To="b", le="0.2"}', values: '0+9x300'}
      - {series: 'etcd_network_peer_round_trip_time_seconds_bucket{job="quorate", instance="a", To="b", le="+Inf"}', values: '0+9x300'}
      - {series: 'quorate_clock_drift_seconds{job="quorate", instance="a", To="b"}', values: '-3x300'}
      - {series: 'grpc_server_handled_total{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_code="OK"}', values: '0+90x300'}
      - {series: 'grpc_server_handled_total{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_code="Unavailable"}', values: '0+10x300'}
      - {series: 'grpc_server_handling_seconds_bucket{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_type="unary", le="0.25"}', values: '0x300'}
      - {series: 'grpc_server_handling_seconds_bucket{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_type="unary", le="+Inf"}', values: '0+9x300'}
      - {series: 'etcd_server_proposals_failed_total{job="quorate", instance="a"}', values: '0+1x300'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="a", le="2.048"}', values: '0x300'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: '0+9x300'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate", instance="a", le="0.512"}', values: '0x300'}
      - {series: 'etcd_disk_backend_commit_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: '0+9x300'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate", instance="a"}', values: '700+1x300'}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate", instance="a"}', values: '1000x300'}
      - {series: 'quorate_kind_growth_bytes{job="quorate", instance="d", kind="/registry/pods/"}', values: '700x300'}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate", instance="d"}', values: '1000x300'}
      - {series: 'quorate_disk_short{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_disk_stalls_total{job="quorate", instance="a"}', values: '0x290 1x10'}
      - {series: 'quorate_work_stuck_seconds{job="quorate", instance="a", work="purge"}', values: '0+60x300'}
      - {series: 'quorate_work_failures{job="quorate", instance="a", work="purge"}', values: '0x300'}
      - {series: 'quorate_split_brain_peers{job="quorate", instance="a"}', values: '2x300'}
      - {series: 'quorate_last_write_revision{job="quorate", instance="a", side="other"}', values: '0x300'}
      - {series: 'quorate_backup_other_timeline{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_quarantined{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_values_repaired_total{job="quorate", instance="a"}', values: '0x290 1x10'}
      - {series: 'quorate_states_rebuilt_total{job="quorate", instance="a"}', values: '0x300'}
      - {series: 'quorate_audit_lines_lost_total{job="quorate", instance="a"}', values: '0x290 1x10'}
      - {series: 'quorate_backup_enabled{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_backup_gap{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_backup_failing{job="quorate", instance="a"}', values: '1x300'}
      - {series: 'quorate_backup_timestamp_seconds{job="quorate", instance="a"}', values: '60x300'}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", flag="cert-file"}', values: '90000x300'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 299m
        exp_samples:
          - {labels: '{alertname="etcdMembersDown"}', value: 1}
          - {labels: '{alertname="etcdInsufficientMembers"}', value: 1}
          - {labels: '{alertname="etcdNoLeader"}', value: 1}
          - {labels: '{alertname="etcdHighNumberOfLeaderChanges"}', value: 1}
          - {labels: '{alertname="etcdMemberCommunicationSlow"}', value: 1}
          - {labels: '{alertname="QuorateClocksDiffer"}', value: 1}
          - {labels: '{alertname="etcdHighNumberOfFailedGRPCRequests"}', value: 2}
          - {labels: '{alertname="etcdGRPCRequestsSlow"}', value: 1}
          - {labels: '{alertname="etcdHighNumberOfFailedProposals"}', value: 1}
          - {labels: '{alertname="etcdHighFsyncDurations"}', value: 2}
          - {labels: '{alertname="etcdHighCommitDurations"}', value: 1}
          - {labels: '{alertname="etcdDatabaseQuotaLowSpace"}', value: 1}
          - {labels: '{alertname="etcdExcessiveDatabaseGrowth"}', value: 1}
          - {labels: '{alertname="QuorateKindFillsQuota"}', value: 1}
          - {labels: '{alertname="QuorateDiskFull"}', value: 1}
          - {labels: '{alertname="QuorateDiskStalls"}', value: 1}
          - {labels: '{alertname="QuorateBackgroundWorkStuck"}', value: 1}
          - {labels: '{alertname="QuorateSplitBrain"}', value: 1}
          - {labels: '{alertname="QuorateBehindBackup"}', value: 1}
          - {labels: '{alertname="QuorateMemberQuarantined"}', value: 1}
          - {labels: '{alertname="QuorateCorruptionRepaired"}', value: 1}
          - {labels: '{alertname="QuorateCertificateExpires"}', value: 1}
          - {labels: '{alertname="QuorateAuditLinesLost"}', value: 1}
          - {labels: '{alertname="QuorateBackupOld"}', value: 1}
          - {labels: '{alertname="QuorateBackupGap"}', value: 1}
          - {labels: '{alertname="QuorateBackupFailing"}', value: 1}

  - name: members without a target are missed, and replicas count for no majority
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: '1x20 stale'}
      - {series: 'up{job="quorate", instance="r", role="replica"}', values: '1x10 0x5 1x15 stale'}
      - {series: 'etcd_server_is_learner{job="quorate", instance="a"}', values: '0x20 stale'}
      - {series: 'etcd_server_is_learner{job="quorate", instance="r"}', values: '1x32 stale'}
      - {series: 'etcd_network_active_peers{job="quorate", instance="a", Remote="b"}', values: '0x20 stale'}
      - {series: 'quorate_cluster_size{job="quorate", instance="a"}', values: '3x20 stale'}
      - {series: 'quorate_cluster_voters{job="quorate", instance="a"}', values: '2x20 stale'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="QuorateMemberUnreachable"}', value: 1}
          - {labels: '{alertname="QuorateTooFewVoters"}', value: 1}
      # Only the replica is left, and later no target at all.
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: [{labels: '{alertname="QuorateNoMembers"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="QuorateNoMembers"}', value: 1}]

  - name: a voter that does not work, a finding and different settings
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: '1x70'}
      - {series: 'etcd_server_is_learner{job="quorate", instance="a"}', values: '0x70'}
      - {series: 'quorate_cluster_voters{job="quorate", instance="a"}', values: '3x70'}
      - {series: 'quorate_tolerated_failures{job="quorate", instance="a"}', values: '0x70'}
      - {series: 'quorate_findings{job="quorate", instance="a", check="members"}', values: '1x70'}
      - {series: 'quorate_settings_checksum{job="quorate", instance="a"}', values: '1x70'}
      - {series: 'quorate_settings_checksum{job="quorate", instance="b"}', values: '2x70'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="QuorateFinding"}', value: 1}
          - {labels: '{alertname="QuorateSettingsDiffer"}', value: 1}
          - {labels: '{alertname="QuorateToleranceLost"}', value: 1}

  - name: a healthy cluster with one member down for maintenance raises no alert
    interval: 1m
    input_series:
      - {series: 'up{job="quorate", instance="a"}', values: '1x60'}
      - {series: 'up{job="quorate", instance="b"}', values: '1x60'}
      - {series: 'up{job="quorate", instance="c"}', values: '1x50 0x8 1x2'}
      - {series: 'etcd_server_has_leader{job="quorate", instance="a"}', values: '1x60'}
      - {series: 'etcd_server_is_learner{job="quorate", instance="a"}', values: '0x60'}
      - {series: 'etcd_server_leader_changes_seen_total{job="quorate", instance="a"}', values: '1x50 2x10'}
      - {series: 'quorate_clock_drift_seconds{job="quorate", instance="a", To="b"}', values: '0x60'}
      - {series: 'grpc_server_handled_total{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_code="OK"}', values: '0+90x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_type="unary", le="0.005"}', values: '0+9x60'}
      - {series: 'grpc_server_handling_seconds_bucket{job="quorate", instance="a", grpc_service="KV", grpc_method="Put", grpc_type="unary", le="+Inf"}', values: '0+9x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="a", le="0.001"}', values: '0+9x60'}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="quorate", instance="a", le="+Inf"}', values: '0+9x60'}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="quorate", instance="a"}', values: '700x60'}
      - {series: 'etcd_server_quota_backend_bytes{job="quorate", instance="a"}', values: '1000x60'}
      - {series: 'quorate_disk_short{job="quorate", instance="a"}', values: '0x60'}
      - {series: 'quorate_split_brain_peers{job="quorate", instance="a"}', values: '0x60'}
      - {series: 'quorate_last_write_revision{job="quorate", instance="a", side="other"}', values: '0x60'}
      - {series: 'quorate_backup_other_timeline{job="quorate", instance="a"}', values: '0x60'}
      - {series: 'quorate_quarantined{job="quorate", instance="a"}', values: '0x60'}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{job="quorate", instance="a", flag="cert-file"}', values: '90000000x60'}
      - {series: 'quorate_backup_enabled{job="quorate", instance="a"}', values: '1x60'}
      - {series: 'quorate_backup_timestamp_seconds{job="quorate", instance="a"}', values: '0+60x60'}
      - {series: 'quorate_backup_enabled{job="quorate", instance="b"}', values: '1x60'}
      - {series: 'quorate_backup_timestamp_seconds{job="quorate", instance="b"}', values: '0x60'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 58m
