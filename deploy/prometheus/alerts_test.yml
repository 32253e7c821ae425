# Unit tests of alerts.yml. Run them with: promtool test rules alerts_test.yml
# Each test lists all alerts that are firing. The series of the cluster "ok" are close to a threshold and fire nothing.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: a node is down, but a restart and other jobs are ignored
    interval: 1m
    input_series:
      - {series: 'up{job="kvnode",cluster="bad",instance="a"}', values: 0x10}
      - {series: 'up{job="kvnode",cluster="ok",instance="a"}', values: 1 0 0 1x7}
      - {series: 'up{job="other",instance="a"}', values: 0x10}
    promql_expr_test:
      - expr: &firing sum by (alertname, cluster, instance, peer) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="KvnodeDown",cluster="bad",instance="a"}', value: 1}

  - name: a peer is unreachable from one member
    interval: 1m
    input_series:
      - {series: 'kvnode_peer_reachable{job="kvnode",cluster="bad",instance="a",peer="C"}', values: 0x10}
      - {series: 'kvnode_peer_reachable{job="kvnode",cluster="bad",instance="b",peer="C"}', values: 1x10}
      - {series: 'kvnode_peer_reachable{job="kvnode",cluster="ok",instance="a",peer="C"}', values: 0x3 1x6}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="KvnodePeerUnreachable",cluster="bad",peer="C"}', value: 1}

  - name: another cluster's leader does not count, and a leader need not be scraped
    interval: 1m
    input_series:
      - {series: 'kvnode_has_leader{job="kvnode",cluster="bad",instance="a"}', values: 0x5}
      - {series: 'kvnode_has_leader{job="kvnode",cluster="bad",instance="b"}', values: 0x5}
      - {series: 'kvnode_has_leader{job="kvnode",cluster="ok",instance="a"}', values: 0x5}
      - {series: 'kvnode_has_leader{job="kvnode",cluster="ok",instance="b"}', values: 1x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="b"}', values: 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 0m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KvnodeNoLeader",cluster="bad"}', value: 1}

  - name: only the leader decides whether writes are refused
    interval: 1m
    input_series:
      - {series: 'kvnode_is_leader{job="kvnode",cluster="bad",instance="a"}', values: 1x5}
      - {series: 'kvnode_accepts_writes{job="kvnode",cluster="bad",instance="a"}', values: 0x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="bad",instance="b"}', values: 0x5}
      - {series: 'kvnode_accepts_writes{job="kvnode",cluster="bad",instance="b"}', values: 1x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="a"}', values: 1x5}
      - {series: 'kvnode_accepts_writes{job="kvnode",cluster="ok",instance="a"}', values: 1x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="b"}', values: 0x5}
      - {series: 'kvnode_accepts_writes{job="kvnode",cluster="ok",instance="b"}', values: 0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KvnodeWritesRefused",cluster="bad"}', value: 1}

  - name: the quorum stays at risk across a leader change, but not with 4 of 5 members or 1 of 1
    interval: 1m
    input_series:
      - {series: 'kvnode_members{job="kvnode",cluster="bad",instance="a"}', values: 3x10}
      - {series: 'kvnode_quorum{job="kvnode",cluster="bad",instance="a"}', values: 2x10}
      - {series: 'kvnode_members_available{job="kvnode",cluster="bad",instance="a"}', values: 2x2 stale}
      - {series: 'kvnode_members{job="kvnode",cluster="bad",instance="b"}', values: 3x10}
      - {series: 'kvnode_quorum{job="kvnode",cluster="bad",instance="b"}', values: 2x10}
      - {series: 'kvnode_members_available{job="kvnode",cluster="bad",instance="b"}', values: _ _ _ 2x7}
      - {series: 'kvnode_members{job="kvnode",cluster="ok",instance="a"}', values: 5x10}
      - {series: 'kvnode_quorum{job="kvnode",cluster="ok",instance="a"}', values: 3x10}
      - {series: 'kvnode_members_available{job="kvnode",cluster="ok",instance="a"}', values: 4x10}
      - {series: 'kvnode_members{job="kvnode",cluster="single",instance="a"}', values: 1x10}
      - {series: 'kvnode_quorum{job="kvnode",cluster="single",instance="a"}', values: 1x10}
      - {series: 'kvnode_members_available{job="kvnode",cluster="single",instance="a"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="KvnodeQuorumAtRisk",cluster="bad"}', value: 1}
    alert_rule_test:
      - alertname: KvnodeQuorumAtRisk
        eval_time: 6m
        exp_alerts:
          - exp_labels: {job: kvnode, cluster: bad, severity: critical}
            exp_annotations:
              summary: >-
                Only 2 members can acknowledge writes, so one more failure stops the cluster. Restore the members that
                `kvnode status` reports, and do not restart the others.

  - name: elections are frequent, but a rolling restart of five members is ignored
    interval: 1m
    input_series:
      - {series: 'kvnode_leader_changes_total{job="kvnode",cluster="bad",instance="a"}', values: 1+1x20}
      - {series: 'kvnode_members{job="kvnode",cluster="bad",instance="a"}', values: 3x20}
      - {series: 'kvnode_leader_changes_total{job="kvnode",cluster="ok",instance="a"}', values: 7x3 8 1 2 3 4 5x12}
      - {series: 'kvnode_members{job="kvnode",cluster="ok",instance="a"}', values: 5x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="KvnodeFrequentElections",cluster="bad"}', value: 1}

  - name: a reachable peer lags
    interval: 1m
    input_series:
      - {series: 'kvnode_peer_lag_entries{job="kvnode",cluster="bad",instance="a",peer="B"}', values: 20000x15}
      - {series: 'kvnode_peer_reachable{job="kvnode",cluster="bad",instance="a",peer="B"}', values: 1x15}
      - {series: 'kvnode_peer_lag_entries{job="kvnode",cluster="ok",instance="a",peer="B"}', values: 9000x15}
      - {series: 'kvnode_peer_reachable{job="kvnode",cluster="ok",instance="a",peer="B"}', values: 1x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KvnodePeerLagging",cluster="bad",peer="B"}', value: 1}

  - name: a node loads and then catches up for too long
    interval: 1m
    input_series:
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="a",state="loading"}', values: 1x9 0x10}
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="a",state="catching_up"}', values: 0x9 1x10}
      - {series: 'kvnode_state{job="kvnode",cluster="ok",instance="a",state="loading"}', values: 1x12 0x7}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="KvnodeNotServing",cluster="bad",instance="a"}', value: 1}

  - name: a node remains a non-voter
    interval: 1m
    input_series:
      - {series: 'kvnode_is_voter{job="kvnode",cluster="bad",instance="a"}', values: 0x20}
      - {series: 'kvnode_is_voter{job="kvnode",cluster="ok",instance="a"}', values: 0x12 1x7}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="KvnodeNonVoter",cluster="bad",instance="a"}', value: 1}

  - name: 2% of the fsyncs are slow, but not 0.5% or those of an idle node
    interval: 1m
    input_series:
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="bad",instance="a",le="0.1"}', values: 0+980x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="bad",instance="a",le="0.25"}', values: 0+1000x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="bad",instance="a",le="+Inf"}', values: 0+1000x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="a",le="0.1"}', values: 0+995x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="a",le="0.25"}', values: 0+1000x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="a",le="+Inf"}', values: 0+1000x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="idle",le="0.1"}', values: 0+0x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="idle",le="0.25"}', values: 0+0x15}
      - {series: 'kvnode_fsync_duration_seconds_bucket{job="kvnode",cluster="ok",instance="idle",le="+Inf"}', values: 0+0x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="KvnodeSlowFsync",cluster="bad",instance="a"}', value: 1}

  - name: a disk is stalled
    interval: 1m
    input_series:
      - {series: 'kvnode_disk_stalled_seconds{job="kvnode",cluster="bad",instance="a"}', values: 10+60x5}
      - {series: 'kvnode_disk_stalled_seconds{job="kvnode",cluster="ok",instance="a"}', values: 0.5x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskStalled",cluster="bad",instance="a"}', value: 1}

  - name: a disk is low, has little space for checkpoints, or is filling quickly
    interval: 1m
    input_series:
      - {series: 'kvnode_disk_free_bytes{job="kvnode",cluster="bad",instance="low"}', values: 90x30}
      - {series: 'kvnode_disk_size_bytes{job="kvnode",cluster="bad",instance="low"}', values: 1000x30}
      - {series: 'kvnode_checkpoint_size_bytes{job="kvnode",cluster="bad",instance="low"}', values: 1x30}
      - {series: 'kvnode_disk_free_bytes{job="kvnode",cluster="bad",instance="large"}', values: 500x30}
      - {series: 'kvnode_disk_size_bytes{job="kvnode",cluster="bad",instance="large"}', values: 1000x30}
      - {series: 'kvnode_checkpoint_size_bytes{job="kvnode",cluster="bad",instance="large"}', values: 300x30}
      - {series: 'kvnode_disk_free_bytes{job="kvnode",cluster="bad",instance="fast"}', values: 390-2x30}
      - {series: 'kvnode_disk_size_bytes{job="kvnode",cluster="bad",instance="fast"}', values: 1000x30}
      - {series: 'kvnode_checkpoint_size_bytes{job="kvnode",cluster="bad",instance="fast"}', values: 1x30}
      - {series: 'kvnode_disk_free_bytes{job="kvnode",cluster="ok",instance="a"}', values: 150x30}
      - {series: 'kvnode_disk_size_bytes{job="kvnode",cluster="ok",instance="a"}', values: 1000x30}
      - {series: 'kvnode_checkpoint_size_bytes{job="kvnode",cluster="ok",instance="a"}', values: 70x30}
      - {series: 'kvnode_disk_free_bytes{job="kvnode",cluster="ok",instance="fast"}', values: 900-5x30}
      - {series: 'kvnode_disk_size_bytes{job="kvnode",cluster="ok",instance="fast"}', values: 1000x30}
      - {series: 'kvnode_checkpoint_size_bytes{job="kvnode",cluster="ok",instance="fast"}', values: 1x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskFilling",cluster="bad",instance="low"}', value: 1}
          - {labels: '{alertname="KvnodeDiskFilling",cluster="bad",instance="large"}', value: 1}
          - {labels: '{alertname="KvnodeDiskFilling",cluster="bad",instance="fast"}', value: 1}

  - name: a disk is full
    interval: 1m
    input_series:
      - {series: 'kvnode_disk_full{job="kvnode",cluster="bad",instance="a"}', values: 1x5}
      - {series: 'kvnode_disk_full{job="kvnode",cluster="ok",instance="a"}', values: 1 0x4}
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="KvnodeDiskFull",cluster="bad",instance="a"}', value: 1}

  - name: the data is near maxmemory, unless there is no limit
    interval: 1m
    input_series:
      - {series: 'kvnode_dataset_bytes{job="kvnode",cluster="bad",instance="a"}', values: 95x10}
      - {series: 'kvnode_maxmemory_bytes{job="kvnode",cluster="bad",instance="a"}', values: 100x10}
      - {series: 'kvnode_dataset_bytes{job="kvnode",cluster="ok",instance="a"}', values: 85x10}
      - {series: 'kvnode_maxmemory_bytes{job="kvnode",cluster="ok",instance="a"}', values: 100x10}
      - {series: 'kvnode_dataset_bytes{job="kvnode",cluster="ok",instance="b"}', values: 95x10}
      - {series: 'kvnode_maxmemory_bytes{job="kvnode",cluster="ok",instance="b"}', values: 0x10}
      - {series: 'kvnode_dataset_bytes{job="kvnode",cluster="ok",instance="c"}', values: 99x10}
      - {series: 'kvnode_cache_bytes{job="kvnode",cluster="ok",instance="c"}', values: 60x10}
      - {series: 'kvnode_maxmemory_bytes{job="kvnode",cluster="ok",instance="c"}', values: 100x10}
      - {series: 'kvnode_dataset_bytes{job="kvnode",cluster="bad",instance="c"}', values: 99x10}
      - {series: 'kvnode_cache_bytes{job="kvnode",cluster="bad",instance="c"}', values: 4x10}
      - {series: 'kvnode_maxmemory_bytes{job="kvnode",cluster="bad",instance="c"}', values: 100x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="KvnodeNearMaxmemory",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeNearMaxmemory",cluster="bad",instance="c"}', value: 1}

  - name: the archive lags through a failover, but a partitioned member and a cluster without a limit are ignored
    interval: 1m
    input_series:
      - {series: 'kvnode_archive_lag_seconds{job="kvnode",cluster="bad",instance="a"}', values: 70+60x5}
      - {series: 'kvnode_archive_lag_warn_seconds{job="kvnode",cluster="bad",instance="a"}', values: 60x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="bad",instance="a"}', values: 1 1 0x3}
      - {series: 'kvnode_archive_lag_seconds{job="kvnode",cluster="bad",instance="b"}', values: 70+60x5}
      - {series: 'kvnode_archive_lag_warn_seconds{job="kvnode",cluster="bad",instance="b"}', values: 60x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="bad",instance="b"}', values: 0 0 1x3}
      - {series: 'kvnode_archive_lag_seconds{job="kvnode",cluster="ok",instance="a"}', values: 55x5}
      - {series: 'kvnode_archive_lag_warn_seconds{job="kvnode",cluster="ok",instance="a"}', values: 60x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="a"}', values: 1x5}
      - {series: 'kvnode_archive_lag_seconds{job="kvnode",cluster="ok",instance="b"}', values: 70+60x5}
      - {series: 'kvnode_archive_lag_warn_seconds{job="kvnode",cluster="ok",instance="b"}', values: 60x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="b"}', values: 0x5}
      - {series: 'kvnode_archive_lag_seconds{job="kvnode",cluster="off",instance="a"}', values: 70+60x5}
      - {series: 'kvnode_archive_lag_warn_seconds{job="kvnode",cluster="off",instance="a"}', values: 0x5}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="off",instance="a"}', values: 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="KvnodeArchiveLagging",cluster="bad"}', value: 1}

  - name: a clock is ahead or behind
    interval: 1m
    input_series:
      - {series: 'kvnode_clock_skew_seconds{job="kvnode",cluster="bad",instance="a"}', values: 2x15}
      - {series: 'kvnode_clock_skew_seconds{job="kvnode",cluster="bad",instance="b"}', values: -2x15}
      - {series: 'kvnode_clock_skew_seconds{job="kvnode",cluster="ok",instance="a"}', values: 0.5x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KvnodeClockSkew",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeClockSkew",cluster="bad",instance="b"}', value: 1}

  - name: corruption is found while serving or before the first scrape, and the alert ends after an hour
    interval: 1m
    input_series:
      - {series: 'kvnode_corruptions_found_total{job="kvnode",cluster="bad",instance="serving",kind="log"}', values: 0 0 1x70}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="bad",instance="serving"}', values: -9000x72}
      - {series: 'kvnode_corruptions_found_total{job="kvnode",cluster="bad",instance="started",kind="log"}', values: 1x72}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="bad",instance="started"}', values: 0x72}
      - {series: 'kvnode_corruptions_found_total{job="kvnode",cluster="ok",instance="old",kind="log"}', values: 1x72}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="ok",instance="old"}', values: -9000x72}
      - {series: 'kvnode_corruptions_found_total{job="kvnode",cluster="ok",instance="started",kind="log"}', values: 0x72}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="ok",instance="started"}', values: 0x72}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="KvnodeCorruptionFound",cluster="bad",instance="serving"}', value: 1}
          - {labels: '{alertname="KvnodeCorruptionFound",cluster="bad",instance="started"}', value: 1}
      - {expr: *firing, eval_time: 70m, exp_samples: []}

  - name: corruption stays unrepaired
    interval: 1m
    input_series:
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="a",state="repairing"}', values: 1x15}
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="b",state="corrupt"}', values: 1x15}
      - {series: 'kvnode_checkpoint_corrupt{job="kvnode",cluster="bad",instance="c"}', values: 1x15}
      - {series: 'kvnode_state{job="kvnode",cluster="ok",instance="a",state="corrupt"}', values: 1x5 0x9}
      - {series: 'kvnode_checkpoint_corrupt{job="kvnode",cluster="ok",instance="a"}', values: 0x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KvnodeCorruptionUnrepaired",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeCorruptionUnrepaired",cluster="bad",instance="b"}', value: 1}
          - {labels: '{alertname="KvnodeCorruptionUnrepaired",cluster="bad",instance="c"}', value: 1}

  - name: members have diverged
    interval: 1m
    input_series:
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="a",state="diverged"}', values: 1x5}
      - {series: 'kvnode_peer_diverged{job="kvnode",cluster="bad",instance="b",peer="A"}', values: 1x5}
      - {series: 'kvnode_divergences_total{job="kvnode",cluster="bad",instance="c",kind="log"}', values: 0 1x4}
      - {series: 'kvnode_divergences_total{job="kvnode",cluster="bad",instance="d",kind="log"}', values: 1x5}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="bad",instance="d"}', values: 0x5}
      - {series: 'kvnode_state{job="kvnode",cluster="ok",instance="a",state="diverged"}', values: 0x5}
      - {series: 'kvnode_peer_diverged{job="kvnode",cluster="ok",instance="a",peer="B"}', values: 0x5}
      - {series: 'kvnode_divergences_total{job="kvnode",cluster="ok",instance="a",kind="log"}', values: 1x5}
      - {series: 'process_start_time_seconds{job="kvnode",cluster="ok",instance="a"}', values: -9000x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="KvnodeDiverged",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeDiverged",cluster="bad",instance="b"}', value: 1}
          - {labels: '{alertname="KvnodeDiverged",cluster="bad",instance="c"}', value: 1}
          - {labels: '{alertname="KvnodeDiverged",cluster="bad",instance="d"}', value: 1}

  - name: checkpoints keep failing
    interval: 1m
    input_series:
      - {series: 'kvnode_checkpoint_failing{job="kvnode",cluster="bad",instance="a"}', values: 1x20}
      - {series: 'kvnode_state{job="kvnode",cluster="bad",instance="b",state="no_checkpoints"}', values: 1x20}
      - {series: 'kvnode_checkpoint_failing{job="kvnode",cluster="ok",instance="a"}', values: 1x10 0x9}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="KvnodeCheckpointsFailing",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeCheckpointsFailing",cluster="bad",instance="b"}', value: 1}

  - name: a certificate expires in 20 days and a CA in 29, but not in 22 and 31
    interval: 1m
    input_series:
      - {series: 'kvnode_tls_certificate_expiry_timestamp_seconds{job="kvnode",cluster="bad",instance="a"}', values: 1728000x15}
      - {series: 'kvnode_tls_ca_expiry_timestamp_seconds{job="kvnode",cluster="bad",instance="a"}', values: 2505600x15}
      - {series: 'kvnode_tls_certificate_expiry_timestamp_seconds{job="kvnode",cluster="ok",instance="a"}', values: 1900800x15}
      - {series: 'kvnode_tls_ca_expiry_timestamp_seconds{job="kvnode",cluster="ok",instance="a"}', values: 2678400x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KvnodeCertificateExpiring",cluster="bad",instance="a"}', value: 1}
          - {labels: '{alertname="KvnodeCaExpiring",cluster="bad"}', value: 1}

  - name: a reload has failed
    interval: 1m
    input_series:
      - {series: 'kvnode_reload_failed{job="kvnode",cluster="bad",instance="a",part="users"}', values: 1x10}
      - {series: 'kvnode_reload_failed{job="kvnode",cluster="ok",instance="a",part="tls"}', values: 1x2 0x7}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="KvnodeReloadFailed",cluster="bad",instance="a"}', value: 1}

  - name: a queue grows and is not consumed, unlike one with slow or busy workers, an old one and a follower's view
    interval: 1m
    input_series:
      - {series: 'kvnode_is_leader{job="kvnode",cluster="bad",instance="a"}', values: 1x60}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="a"}', values: 1x60}
      - {series: 'kvnode_is_leader{job="kvnode",cluster="ok",instance="b"}', values: 0x60}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="bad",instance="a",queue="down"}', values: 0x39 0+50x20}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="bad",instance="a",queue="down"}', values: 0x39 0+60x20}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="bad",instance="a",queue="down"}', values: 0x60}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="bad",instance="a",queue="new"}', values: _x40 20000x20}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="bad",instance="a",queue="new"}', values: _x40 0+60x20}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="bad",instance="a",queue="new"}', values: _x40 0x20}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="ok",instance="a",queue="slow"}', values: 0+50x60}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="ok",instance="a",queue="slow"}', values: 20x60}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="ok",instance="a",queue="slow"}', values: 0x60}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="ok",instance="a",queue="busy"}', values: 0+50x60}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="ok",instance="a",queue="busy"}', values: 0+60x60}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="ok",instance="a",queue="busy"}', values: 4x60}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="ok",instance="a",queue="old"}', values: 7x60}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="ok",instance="a",queue="old"}', values: 0+60x60}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="ok",instance="a",queue="old"}', values: 0x60}
      - {series: 'kvnode_queue_depth{job="kvnode",cluster="ok",instance="b",queue="stale"}', values: 0+50x60}
      - {series: 'kvnode_queue_unconsumed_seconds{job="kvnode",cluster="ok",instance="b",queue="stale"}', values: 0+60x60}
      - {series: 'kvnode_queue_busy_workers{job="kvnode",cluster="ok",instance="b",queue="stale"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m, exp_samples: []}
      - expr: count by (alertname, cluster, queue) (ALERTS{alertstate="firing"})
        eval_time: 52m
        exp_samples:
          - {labels: '{alertname="KvnodeQueueNotConsumed",cluster="bad",queue="down"}', value: 1}
          - {labels: '{alertname="KvnodeQueueNotConsumed",cluster="bad",queue="new"}', value: 1}

  - name: workers wait for space, unlike those that wait only for a moment
    interval: 30s
    input_series:
      - {series: 'kvnode_workers_wait_for_space{job="kvnode",cluster="bad",instance="a"}', values: 1x6}
      - {series: 'kvnode_workers_wait_for_space{job="kvnode",cluster="bad",instance="b"}', values: 0x6}
      - {series: 'kvnode_workers_wait_for_space{job="kvnode",cluster="ok",instance="a"}', values: 0 0 0 0 0 0 1}
    promql_expr_test:
      - expr: count by (alertname, cluster) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="KvnodeWorkersWaitForSpace",cluster="bad"}', value: 1}
