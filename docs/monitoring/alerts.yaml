# Alerts for Prometheus. They expect a job with the name rqlite, see docs/guide/monitoring.md.
# /status?key=health on the node describes each problem.
groups:
  - name: rqlite
    rules:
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
        expr: rqlite_replication_lag_entries > 10000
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
        expr: rqlite_disk_free_bytes < 1e9
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space left"
          runbook: docs/guide/troubleshooting.md#the-disk-fills-up
      - alert: RqliteBackupsStopped
        expr: rqlite_problem{kind="backups_fail"} == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The automatic backups of {{ $labels.instance }} fail, or are overdue"
          runbook: docs/guide/troubleshooting.md#backups-fail
      - alert: RqliteHistoryStopped
        expr: rqlite_problem{kind="archive_fails"} == 1
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "The log archive of {{ $labels.instance }} lacks the latest writes"
          runbook: docs/guide/troubleshooting.md#backups-fail
      # The node may have replaced the backup before the next scrape.
      - alert: RqliteVerificationFailed
        expr: rqlite_problem{kind="backup_damaged"} == 1 or ignoring(kind) increase(rqlite_uploader_num_verifications_fail_total[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "A backup of {{ $labels.instance }} could not be read back"
          runbook: docs/guide/troubleshooting.md#a-backup-is-damaged
      # A gap is reported by the node until it leaves the recovery window.
      - alert: RqliteHistoryHasGap
        expr: delta(rqlite_history_gaps[1h]) > 0
        labels:
          severity: warning
        annotations:
          summary: "Objects of the log archive were removed or damaged"
          runbook: docs/guide/troubleshooting.md#the-log-archive-has-a-gap
      - alert: RqliteFileRejected
        expr: rqlite_problem{kind="file_rejected"} == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't use a changed file, and wouldn't start with it"
          runbook: docs/guide/troubleshooting.md#a-changed-file-is-rejected
      - alert: RqliteChangesNotDelivered
        expr: rqlite_problem{kind="changes_fail"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} can't deliver changes to the endpoint of -cdc-config"
          runbook: docs/guide/troubleshooting.md#changes-arent-delivered
