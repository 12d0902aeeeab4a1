# Alerts for Prometheus. They expect a job with the name rqlite, see docs/guide/monitoring.md.
# /status?key=health on the node describes each problem.
#
# If the job has several clusters, give the targets of each one a label `cluster`. Rules for what only the leader reports
# aggregate by that label, so that a change of the leader doesn't restart their wait.
groups:
  - name: rqlite
    rules:
      # A node that is down has no series but `up`, and a target that has left service discovery has none at all. So this
      # rule looks for a cluster that had targets in the last hour and has no ready node, or for a job without targets.
      - alert: RqliteClusterDown
        expr: |
          (group by (job, cluster) (last_over_time(up{job="rqlite"}[1h])) unless on (job, cluster) rqlite_ready == 1)
          or absent(up{job="rqlite"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of cluster {{ or $labels.cluster $labels.job }} is up and ready"
          runbook: docs/guide/troubleshooting.md#the-cluster-is-down
      - alert: RqliteNodeDown
        expr: up{job="rqlite"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} doesn't answer"
          runbook: docs/guide/troubleshooting.md#a-node-has-exited
      - alert: RqliteNotReady
        expr: rqlite_ready == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} can't serve requests"
          runbook: docs/guide/troubleshooting.md#a-node-isnt-ready
      - alert: RqliteNodeUnreachable
        expr: rqlite_node_silence_seconds > 60
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} has not answered the leader for {{ $value | humanizeDuration }}"
          runbook: docs/guide/troubleshooting.md#a-node-doesnt-answer
      - alert: RqliteNodeLags
        expr: max by (job, cluster, node) (last_over_time(rqlite_replication_lag_entries[2m])) > 10000
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.node }} lacks {{ $value }} entries of the log"
          runbook: docs/guide/troubleshooting.md#a-node-lags-behind
      - alert: RqliteFrequentElections
        expr: rqlite_problem{kind="frequent_elections"} == 1
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} sees the leader change often"
          runbook: docs/guide/troubleshooting.md#the-leader-changes-often
      - alert: RqliteWritesStalled
        expr: max by (job, cluster) (rqlite_problem{kind="writes_stalled"}) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Cluster {{ or $labels.cluster $labels.job }} completes no writes"
          runbook: docs/guide/troubleshooting.md#no-write-is-completed
      # This problem and the next one come and go with the load, so a pause of less than five minutes doesn't count.
      - alert: RqliteDiskSlow
        expr: max_over_time(rqlite_problem{kind="disk_slow"}[5m]) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of {{ $labels.instance }} is too slow for Raft's timeouts"
          runbook: docs/guide/troubleshooting.md#a-disk-is-slow
      - alert: RqliteLinkSlow
        expr: max by (job, cluster) (max_over_time(rqlite_problem{kind="link_slow"}[5m])) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A link between nodes of cluster {{ or $labels.cluster $labels.job }} is too slow for Raft's timeouts"
          runbook: docs/guide/troubleshooting.md#a-link-is-slow
      - alert: RqliteDataDamaged
        expr: rqlite_problem{kind="damaged"} == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The database file of {{ $labels.instance }} is damaged, and isn't repaired yet"
          runbook: docs/guide/troubleshooting.md#the-database-file-is-damaged
      - alert: RqliteNodeRepaired
        expr: rqlite_problem{kind="repaired"} == 1
        labels:
          severity: warning
        annotations:
          summary: "The data of {{ $labels.instance }} was wrong, and was replaced: its disk or memory may be failing"
          runbook: docs/guide/troubleshooting.md#a-node-was-repaired
      - alert: RqliteNodesDiffer
        expr: rqlite_nodes_different > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} nodes have other data than the rest"
          runbook: docs/guide/troubleshooting.md#nodes-have-different-data
      - alert: RqliteDiskFillsUp
        expr: rqlite_disk_free_bytes < 1e9 or rqlite_disk_free_bytes and ignoring (kind) rqlite_problem{kind="disk_low"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space left"
          runbook: docs/guide/troubleshooting.md#the-disk-fills-up
      # A new leader reports a failure only after its own first attempt, so the report of a former leader counts for two more
      # minutes. RqliteHistoryStopped and RqliteChangesNotDelivered work in the same way.
      - alert: RqliteBackupsStopped
        expr: |
          max by (job, cluster) (
            rqlite_problem{kind="backups_fail"} == 1
            or (max_over_time(rqlite_problem{kind="backups_fail"}[2m]) == 1 unless ignoring(kind) rqlite_leader == 1)
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The automatic backups of cluster {{ or $labels.cluster $labels.job }} fail, or are overdue"
          runbook: docs/guide/troubleshooting.md#backups-fail
      - alert: RqliteHistoryStopped
        expr: |
          max by (job, cluster) (
            rqlite_problem{kind="archive_fails"} == 1
            or (max_over_time(rqlite_problem{kind="archive_fails"}[2m]) == 1 unless ignoring(kind) rqlite_leader == 1)
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The log archive of cluster {{ or $labels.cluster $labels.job }} lacks the latest writes"
          runbook: docs/guide/troubleshooting.md#backups-fail
      - alert: RqliteRecoveryInDoubt
        expr: rqlite_problem{kind=~"backups_not_current|backup_store_lost"} == 1
        labels:
          severity: critical
        annotations:
          summary: "A recovery would not get the writes of {{ $labels.instance }}"
          runbook: docs/guide/troubleshooting.md#a-recovery-wouldnt-take-this-cluster
      # The node may have replaced the backup before the next scrape. `increase` misses a failure before the first scrape.
      - alert: RqliteVerificationFailed
        expr: |
          rqlite_problem{kind="backup_damaged"} == 1
          or ignoring(kind) increase(rqlite_uploader_num_verifications_fail_total[1h]) > 0
          or ignoring(kind) (
            rqlite_uploader_num_verifications_fail_total > 0
            unless last_over_time(rqlite_uploader_num_verifications_fail_total[1h] offset 1h)
          )
        labels:
          severity: warning
        annotations:
          summary: "A backup of {{ $labels.instance }} could not be read back"
          runbook: docs/guide/troubleshooting.md#a-backup-is-damaged
      # The leader reports a gap until it leaves the recovery window. This rule fires only for gaps that weren't known an hour ago.
      - alert: RqliteHistoryHasGap
        expr: |
          max by (job, cluster) (max_over_time(rqlite_history_gaps[5m])) > 0
          unless
            max by (job, cluster) (max_over_time(rqlite_history_gaps[5m]))
            <= max by (job, cluster) (max_over_time(rqlite_history_gaps[5m] offset 1h))
        labels:
          severity: warning
        annotations:
          summary: "Objects of the log archive of cluster {{ or $labels.cluster $labels.job }} were removed or damaged"
          runbook: docs/guide/troubleshooting.md#the-log-archive-has-a-gap
      - alert: RqliteStandbyBehind
        expr: max without (kind) (rqlite_problem{kind="standby_stalled"} or rqlite_problem{kind="standby_behind"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The standby {{ $labels.instance }} may lack writes of production"
          runbook: docs/guide/troubleshooting.md#a-standby-doesnt-follow
      - alert: RqliteFlagIgnored
        expr: rqlite_problem{kind="flag_ignored"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has other data than its flags ask for"
          runbook: docs/guide/troubleshooting.md#a-flag-is-ignored
      - alert: RqliteFileRejected
        expr: rqlite_problem{kind="file_rejected"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't use a changed file, and wouldn't start with it"
          runbook: docs/guide/troubleshooting.md#a-changed-file-is-rejected
      - alert: RqliteChangesNotDelivered
        expr: |
          max by (job, cluster) (
            rqlite_problem{kind="changes_fail"} == 1
            or (max_over_time(rqlite_problem{kind="changes_fail"}[2m]) == 1 unless ignoring(kind) rqlite_leader == 1)
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Cluster {{ or $labels.cluster $labels.job }} can't deliver changes to the endpoint of -cdc-config"
          runbook: docs/guide/troubleshooting.md#changes-arent-delivered
