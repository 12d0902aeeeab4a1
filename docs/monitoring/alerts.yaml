# Alerts for Prometheus. They expect a job with the name rqlite, see docs/guide/monitoring.md.
groups:
  - name: rqlite
    rules:
      - alert: RqliteNodeDown
        expr: up{job="rqlite"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} doesn't answer"
          description: The last line of its log says why it has ended.
      - alert: RqliteNotReady
        expr: rqlite_ready == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} can't serve requests"
          description: "/readyz says why. Without a leader, most of the voting nodes can't reach each other."
      - alert: RqliteNodesDiffer
        expr: rqlite_nodes_different > 0
        for: 5m
        annotations:
          summary: "{{ $value }} nodes have other data than the rest"
          description: "/status?key=store.attestation on {{ $labels.instance }} names them. With two nodes, somebody has to decide which one is right."
      - alert: RqliteBackupsStopped
        expr: rqlite_backup_age_seconds - rqlite_backup_interval_seconds > 3600
        annotations:
          summary: "The next backup is overdue by {{ $value | humanizeDuration }}"
          description: "/status?key=auto_backups.last_error on {{ $labels.instance }} says why."
      - alert: RqliteHistoryStopped
        expr: rqlite_history_age_seconds > 600
        annotations:
          summary: "The log archive lacks the last {{ $value | humanizeDuration }} of writes"
          description: "/status?key=auto_backups.history on {{ $labels.instance }} says why."
      - alert: RqliteHistoryHasGap
        expr: delta(rqlite_history_gaps[1h]) > 0
        annotations:
          summary: "Objects of the log archive were removed or damaged"
          description: "/status?key=auto_backups.history.gaps on {{ $labels.instance }} names them. Check the lifecycle rules of the bucket."
      - alert: RqliteNodeUnreachable
        expr: rqlite_node_silence_seconds > 60
        annotations:
          summary: "Node {{ $labels.node }} has not answered the leader for {{ $value | humanizeDuration }}"
      - alert: RqliteNodeLags
        expr: rqlite_replication_lag_entries > 10000
        for: 10m
        annotations:
          summary: "Node {{ $labels.node }} lacks {{ $value }} entries of the log"
          description: Its disk or its network is too slow for the writes, or it is down.
      - alert: RqliteDiskFillsUp
        expr: rqlite_disk_free_bytes < 1e9
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space left"
          description: Without space, writes get 507, but reads go on.
