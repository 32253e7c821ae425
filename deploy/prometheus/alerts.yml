# Prometheus alert rules for kvnode. See docs/reference/METRICS.md.
# Targets with the same job, namespace and cluster labels are one cluster. The last two labels are optional.
# Test changes with: promtool test rules alerts_test.yml
groups:
  - name: kvnode-availability
    rules:
      - alert: KvnodeDown
        expr: up{job=~"kvnode.*"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Prometheus cannot scrape {{ $labels.instance }}. Start the node. If it is running, check the target's error
            for a wrong password or certificate. If it was removed from the cluster, remove the target.

      # This also catches a member that has vanished from service discovery, for which there is no `up`.
      - alert: KvnodePeerUnreachable
        expr: min by (job, namespace, cluster, peer) (kvnode_peer_reachable) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Other members cannot reach member {{ $labels.peer }}. Start it, or check the network and the certificates of
            its peer port. If it is gone for good, run `kvnode member replace`.

      - alert: KvnodeNoLeader
        expr: max by (job, namespace, cluster) (kvnode_has_leader) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has no leader and accepts no writes. Run `kvnode status`, which gives the reason.

      - alert: KvnodeWritesRefused
        expr: max by (job, namespace, cluster) (kvnode_accepts_writes and kvnode_is_leader == 1) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The leader refuses writes. Run `kvnode status`, which gives the reason.

      # These metrics count only voters, so a learner neither causes nor hides this alert.
      # The second condition keeps clusters of one or two members quiet while all of them are available.
      - alert: KvnodeQuorumAtRisk
        expr: >-
          max by (job, namespace, cluster) (
            kvnode_members_available <= kvnode_quorum and kvnode_members_available < kvnode_members
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: >-
            Only {{ $value }} members can acknowledge writes, so one more failure stops the cluster. Restore the members
            that `kvnode status` reports, and do not restart the others.

      # A rolling restart can change the leader once for each member.
      - alert: KvnodeFrequentElections
        expr: max by (job, namespace, cluster) (increase(kvnode_leader_changes_total[15m]) > kvnode_members + 2)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            The leader changed {{ $value | printf "%.0f" }} times in 15 minutes. Look for slow disks, swapping and CPU
            starvation. On a slow network, raise both election timeouts.

      - alert: KvnodePeerLagging
        expr: max by (job, namespace, cluster, peer) (kvnode_peer_lag_entries > 10000 and kvnode_peer_reachable == 1)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            Member {{ $labels.peer }} is {{ $value | printf "%.0f" }} entries behind the leader. Check its disk, CPU and
            network.

      - alert: KvnodeNotServing
        expr: max without (state) (kvnode_state{state=~"loading|catching_up|no_quorum|no_leader|incompatible"}) == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} has been loading, catching up or without a leader for 15 minutes. Run `kvnode status`
            and read the node's server log.

      - alert: KvnodeNonVoter
        expr: kvnode_is_voter == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} is a non-voter or a learner. It votes once it has been added, has caught up and has
            heard from all voters. Run `kvnode status`, which gives the reason.

  - name: kvnode-resources
    rules:
      - alert: KvnodeSlowFsync
        expr: histogram_quantile(0.99, rate(kvnode_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            1% of the fsyncs on {{ $labels.instance }} take over {{ $value | humanizeDuration }}. Find what else uses
            the disk, or move the data directory to a faster one.

      # An fsync that never returns does not appear in the histogram.
      - alert: KvnodeDiskStalled
        expr: kvnode_disk_stalled_seconds > 5
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.instance }} completes no writes. Check the kernel log and the volume.

      # A node reserves space for its next checkpoint, so it stops appending before the free space reaches 0.
      - alert: KvnodeDiskFilling
        expr: >-
          kvnode_disk_free_bytes < 0.1 * kvnode_disk_size_bytes
          or kvnode_disk_free_bytes < 2 * kvnode_checkpoint_size_bytes
          or (
            kvnode_disk_free_bytes < 0.4 * kvnode_disk_size_bytes
            and predict_linear(kvnode_disk_free_bytes[2h], 6 * 3600) < 0
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free and may fill up soon. Enlarge it,
            delete keys, or lower retain_bytes. Never delete files in the data directory.

      - alert: KvnodeDiskFull
        expr: kvnode_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            The disk of {{ $labels.instance }} is full. Add the space that `kvnode status` asks for, and writes resume
            automatically. Never delete files in the data directory.

      # A cache is meant to fill the memory. Nodes before release 0.6.0 report none.
      - alert: KvnodeNearMaxmemory
        expr: ((kvnode_dataset_bytes - kvnode_cache_bytes) or kvnode_dataset_bytes) / (kvnode_maxmemory_bytes > 0) > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Data that cannot be evicted uses {{ $value | humanizePercentage }} of maxmemory on {{ $labels.instance }}.
            `kvnode usage` shows what it is. Delete keys or raise the limit before writes are refused.

      - alert: KvnodeClockSkew
        expr: abs(kvnode_clock_skew_seconds) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The clock of {{ $labels.instance }} differs from cluster time by {{ $value | humanizeDuration }}. Check NTP
            on all members.

  - name: kvnode-data
    rules:
      # `increase` misses corruption that is found at startup, before the first scrape. The second line covers that.
      - alert: KvnodeCorruptionFound
        expr: >-
          increase(kvnode_corruptions_found_total[1h]) > 0
          or (kvnode_corruptions_found_total > 0 and ignoring (kind) time() - process_start_time_seconds < 3600)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} found corruption ({{ $labels.kind }}) in the last hour. It repairs itself if it can.
            Read its server log, and replace the disk if this recurs.

      - alert: KvnodeCorruptionUnrepaired
        expr: >-
          max without (state) (
            kvnode_state{state=~"repairing|corrupt"} == 1 or kvnode_checkpoint_corrupt == 1
          )
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} cannot repair its corrupt data. Start all other members, so that it can fetch an
            intact copy, and read its server log.

      - alert: KvnodeDiverged
        expr: >-
          max without (state, peer, kind) (
            kvnode_state{state="diverged"} == 1
            or kvnode_peer_diverged == 1
            or increase(kvnode_divergences_total[1h]) > 0
            or (kvnode_divergences_total > 0 and ignoring (kind) time() - process_start_time_seconds < 3600)
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ $labels.instance }} found that members hold different data. Copy all data directories, including
            discarded/, and follow "Logs have diverged" in docs/guide/TROUBLESHOOTING.md.

      - alert: KvnodeCheckpointsFailing
        expr: max without (state) (kvnode_checkpoint_failing == 1 or kvnode_state{state="no_checkpoints"} == 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} cannot make checkpoints, so its log keeps growing. Its server log gives the reason.

      # Only the leader counts, because a partitioned member misses the archiver's reports.
      - alert: KvnodeArchiveLagging
        expr: >-
          max by (job, namespace, cluster) (
            kvnode_archive_lag_seconds > (kvnode_archive_lag_warn_seconds > 0) and kvnode_is_leader == 1
          )
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive is {{ $value | humanizeDuration }} behind. Start `kvnode archive`, or read its errors. If you no
            longer archive this cluster, run `kvnode config unset archive_lag_warn_ms`.

  - name: kvnode-queues
    rules:
      # Only the leader counts, because a partitioned member sees no pops. A worker with a long job is busy.
      # A queue has no series until its first job, so one that was not there 30 minutes ago has grown too.
      - alert: KvnodeQueueNotConsumed
        expr: >-
          max by (job, namespace, cluster, db, library, queue, group) (
            (kvnode_queue_depth > min_over_time(kvnode_queue_depth[30m])
              or (kvnode_queue_depth unless kvnode_queue_depth offset 30m))
            and kvnode_queue_unconsumed_seconds > 300
            and kvnode_queue_busy_workers == 0
            and on (job, namespace, cluster, instance) kvnode_is_leader == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            A {{ $labels.library }} queue in database {{ $labels.db }} has grown to {{ $value }} jobs, and no worker
            takes them. Run `kvnode usage`, and start its workers or resume it.

      - alert: KvnodeWorkersWaitForSpace
        expr: max by (job, namespace, cluster) (kvnode_workers_wait_for_space) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: >-
            Workers get no jobs, because their writes could fail. Delete keys, raise maxmemory or add disk space.
            `kvnode status` says which is needed.

  - name: kvnode-security
    rules:
      - alert: KvnodeCertificateExpiring
        expr: kvnode_tls_certificate_expiry_timestamp_seconds - time() < 21 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}. Renew it with
            `kvnode cert renew`. The node reloads it without a restart.

      - alert: KvnodeCaExpiring
        expr: min by (job, namespace, cluster) (kvnode_tls_ca_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            The cluster's CA expires in {{ $value | humanizeDuration }}. Follow "Replace the CA" in
            docs/guide/SECURITY.md.

      - alert: KvnodeReloadFailed
        expr: kvnode_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            {{ $labels.instance }} could not reload its {{ $labels.part }} files and still uses the previous ones. Fix
            the error in its server log before the next restart.
