# What should wake somebody up, and what should be looked at in the morning. Rules without a series keelson_* use
# etcd's, so they watch Go members as well; there is none about fragmentation, which the store takes care of itself.
groups:
  - name: etcd
    rules:
      - alert: etcdMemberDown
        expr: up{job=~".*etcd.*"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't be scraped"
          description: One more like it and a cluster of three stands still. Look at the process and its log.
      - alert: etcdQuorumLost
        expr: sum by (job) (up{job=~".*etcd.*"}) < (count by (job) (up{job=~".*etcd.*"}) + 1) / 2
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Fewer than half of the members of {{ $labels.job }} are up
          description: Nothing can be written. Start the members that are down. etcdctl doctor names the next step.
      - alert: etcdNoLeader
        expr: etcd_server_has_leader{job=~".*etcd.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees no leader"
          description: It serves neither writes nor linearizable reads. Check its network to the other members.
      - alert: etcdMemberReplaced
        expr: time() - keelson_replaced_time_seconds{job=~".*etcd.*"} < 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} had no data, and was replaced by a new member"
          description: If no disk was lost, check --data-dir and the mounts before any other member is restarted.
      - alert: etcdContentsDiffer
        expr: keelson_contents_differ{job=~".*etcd.*"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has other data than other members"
          description: Clients get different answers. Find the right data, and run etcdctl endpoint refetch at the wrong member.
      - alert: etcdLeaderChangesOften
        expr: increase(etcd_server_leader_changes_seen_total{job=~".*etcd.*"}[15m]) >= 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen four or more new leaders in 15 minutes"
          description: Disks or network are too slow for the election timeout.
      - alert: etcdProposalsFail
        expr: rate(etcd_server_proposals_failed_total{job=~".*etcd.*"}[15m]) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Proposals fail on {{ $labels.instance }}
          description: Leaders are lost, or there is no quorum for a while.
      - alert: etcdProposalsPile
        expr: etcd_server_proposals_pending{job=~".*etcd.*"} > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} proposals wait on {{ $labels.instance }}"
          description: More is written than the disks of a quorum take.
      - alert: etcdFsyncSlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Syncing the log takes {{ $value | humanizeDuration }} on {{ $labels.instance }} (99th percentile)
          description: Every write waits for this. Give the member a disk of its own.
      - alert: etcdFsyncVerySlow
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(etcd_disk_wal_fsync_duration_seconds_bucket{job=~".*etcd.*"}[5m]))) > 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Syncing the log takes {{ $value | humanizeDuration }} on {{ $labels.instance }} (99th percentile)
          description: Leaders will be lost over this.
      - alert: etcdMembersFarApart
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, To, le)
          (rate(etcd_network_peer_round_trip_time_seconds_bucket{job=~".*etcd.*"}[5m]))) > 0.15
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} to {{ $labels.To }} and back"
          description: Raise --heartbeat-interval and --election-timeout, or bring the members closer.
      - alert: etcdMessagesLost
        expr: rate(etcd_network_peer_sent_failures_total{job=~".*etcd.*"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't send to {{ $labels.To }}"
          description: The member is down or the way to its peer port is closed.
      - alert: etcdCallsFail
        expr: >-
          100 * sum by (job, instance, grpc_method)
          (rate(grpc_server_handled_total{job=~".*etcd.*", grpc_code=~"Unknown|FailedPrecondition|ResourceExhausted|Internal|Unavailable|DataLoss|DeadlineExceeded"}[5m]))
          / sum by (job, instance, grpc_method) (rate(grpc_server_handled_total{job=~".*etcd.*"}[5m])) > 5
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ printf "%.0f" $value }} % of {{ $labels.grpc_method }} fail on {{ $labels.instance }}'
          description: The codes of grpc_server_handled_total tell why.
      - alert: etcdSpaceLow
        expr: >-
          100 * etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}
          / etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 80
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ printf "%.0f" $value }} % of the quota are used on {{ $labels.instance }}'
          description: Compact old revisions (--auto-compaction-retention), remove keys, or raise --quota-backend-bytes.
      - alert: etcdSpaceVeryLow
        expr: >-
          100 * etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}
          / etcd_server_quota_backend_bytes{job=~".*etcd.*"} > 95
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: '{{ printf "%.0f" $value }} % of the quota are used on {{ $labels.instance }}'
          description: At 100 % nothing more is written until the alarm is disarmed.
      - alert: etcdGrowsFast
        expr: >-
          predict_linear(etcd_mvcc_db_total_size_in_bytes{job=~".*etcd.*"}[4h], 4 * 3600)
          > etcd_server_quota_backend_bytes{job=~".*etcd.*"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reaches its quota within four hours"
          description: Find out who writes, before it stands still.
      - alert: etcdPrefixQuotaLow
        expr: 100 * max without (instance, pod) (keelson_prefix_quota_fullest_ratio{job=~".*etcd.*"}) > 80 <= 100
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A prefix uses {{ printf "%.0f" $value }} % of its quota'
          description: etcdctl doctor names it. Above 100 %, new keys below it are refused.
      - alert: etcdPrefixQuotaExceeded
        expr: max without (instance, pod) (max_over_time(keelson_prefix_quota_fullest_ratio{job=~".*etcd.*"}[5m])) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: New keys below a prefix are refused
          description: etcdctl doctor names it. Delete keys below it, or raise --prefix-quota.
      - alert: etcdCertificateEndsSoon
        expr: >-
          keelson_certificate_end_time_seconds{job=~".*etcd.*"} - time()
          < clamp_max((keelson_certificate_end_time_seconds{job=~".*etcd.*"}
          - keelson_certificate_start_time_seconds{job=~".*etcd.*"}) / 4, 30 * 86400)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A certificate in --{{ $labels.flag }} of {{ $labels.instance }} is due for renewal"
          description: Renew it; the member's log has its name. A member that restarts with an expired one cannot return.
      - alert: etcdCertificateEnds
        expr: >-
          keelson_certificate_end_time_seconds{job=~".*etcd.*"} - time()
          < clamp_max((keelson_certificate_end_time_seconds{job=~".*etcd.*"}
          - keelson_certificate_start_time_seconds{job=~".*etcd.*"}) / 10, 7 * 86400)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A certificate in --{{ $labels.flag }} of {{ $labels.instance }} is about to end, or has ended"
          description: Renew it; the member's log has its name. A member that restarts with an expired one cannot return.
      - alert: etcdArchiveFails
        expr: keelson_archive_failing{job=~".*etcd.*"} == 1 or keelson_archive_lag_seconds{job=~".*etcd.*"} > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot confirm that the archive restores the cluster"
          description: etcdctl archive status tells why. The cluster is not affected, but a restore may fail or lack changes.
      - alert: etcdArchiveDamaged
        expr: max by (job) (keelson_archive_check_failed{job=~".*etcd.*"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The check of the archive has failed
          description: etcdctl archive status names the object. Find out what has changed or removed it.
      - alert: etcdArchiveNotChecked
        expr: time() - max by (job) (keelson_archive_check_time_seconds{job=~".*etcd.*"}) > 27 * 3600
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The archive has not been checked for more than a day
          description: Run etcdctl archive check.
      - alert: etcdArchiveHasGap
        expr: max by (job) (delta(keelson_archive_gaps{job=~".*etcd.*"}[1h])) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Some moments cannot be restored from the archive
          description: etcdctl archive status shows which moments can be restored.
      - alert: etcdArchiveGrows
        expr: max by (job) (keelson_archive_removal_failing{job=~".*etcd.*"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Old objects are not removed from the archive
          description: etcdctl archive status tells why. Usually the members lack the permission to delete.
      - alert: etcdArchiveShortened
        expr: max by (job) (keelson_archive_shortened{job=~".*etcd.*"}) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The archive does not reach back as far as its retention
          description: Unless you have raised the retention, look for a lifecycle rule that expires objects.
