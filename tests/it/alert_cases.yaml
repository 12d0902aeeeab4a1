# Cases for `promtool test rules`, which tests/it/alerts.rs runs.
#
# A series has one sample a minute, from minute 0 on. `1x4` is five samples of 1, `_x4` is four minutes without a sample, and
# `stale` is the marker with which Prometheus ends a series when a scrape fails or lacks it.
rule_files:
  - ../../docs/monitoring/alerts.yaml
evaluation_interval: 1m
tests:
  - name: all nodes are down, and one comes back ready
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", instance="n1"}', values: 1x4 0x94 1x9}
      - {series: 'rqlite_ready{job="rqlite", instance="n1"}', values: 1x4 stale _x94 1x9}
      - {series: 'up{job="rqlite", instance="n2"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", instance="n2"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", instance="n3"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", instance="n3"}', values: 1x4 stale}
    promql_expr_test:
      - expr: &firing count by (alertname, cluster, severity) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNodeDown", severity="warning"}', value: 3}
      - expr: *firing
        eval_time: 99m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNodeDown", severity="warning"}', value: 3}
      - expr: *firing
        eval_time: 100m
        exp_samples:
          - {labels: '{alertname="RqliteNodeDown", severity="warning"}', value: 2}

  - name: all targets leave service discovery
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", instance="n1"}', values: 1x4 stale}
      - {series: 'rqlite_ready{job="rqlite", instance="n1"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", instance="n2"}', values: 1x4 stale}
      - {series: 'rqlite_ready{job="rqlite", instance="n2"}', values: 1x4 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 66m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 180m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}

  - name: the job never had a target
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", severity="critical"}', value: 1}

  - name: one cluster is down, one leaves service discovery, and one is healthy
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", cluster="a", instance="a2"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a2"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", cluster="b", instance="b1"}', values: 1x4 stale}
      - {series: 'rqlite_ready{job="rqlite", cluster="b", instance="b1"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", cluster="c", instance="c1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="c", instance="c1"}', values: 1x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteClusterDown", cluster="b", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNodeDown", cluster="a", severity="warning"}', value: 2}
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNodeDown", cluster="a", severity="warning"}', value: 2}

  - name: the only node that is left has no leader
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x4 0x15}
      - {series: 'up{job="rqlite", cluster="a", instance="a2"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a2"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", cluster="a", instance="a3"}', values: 1x4 stale}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a3"}', values: 1x4 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNotReady", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteNodeDown", cluster="a", severity="warning"}', value: 1}

  - name: a node crashes again and again before it is ready
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1 0 1 0 1 0}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 0 stale 0 stale 0 stale}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="RqliteClusterDown", cluster="a", severity="critical"}', value: 1}

  - name: one node of three is down
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'up{job="rqlite", cluster="a", instance="a2"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a2"}', values: 1x200}
      - {series: 'up{job="rqlite", cluster="a", instance="a3"}', values: 1x4 0x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a3"}', values: 1x4 stale}
    promql_expr_test:
      - expr: &ever count by (alertname, cluster, severity) (count_over_time(ALERTS{alertstate="firing"}[1d]))
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="RqliteNodeDown", cluster="a", severity="warning"}', value: 1}

  - name: a rolling restart, with an election that one scrape sees, and the restart of a single node
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1 0 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1 stale 0 1 1 0 1x16}
      - {series: 'up{job="rqlite", cluster="a", instance="a2"}', values: 1x2 0 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a2"}', values: 1x2 stale 0 0 1x16}
      - {series: 'up{job="rqlite", cluster="a", instance="a3"}', values: 1x4 0 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a3"}', values: 1x4 stale 0 1x16}
      - {series: 'up{job="rqlite", cluster="b", instance="b1"}', values: 1 0 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="b", instance="b1"}', values: 1 stale 0 1x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples: []

  - name: a rolling restart gives each node a new address
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x2 stale}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x2 stale}
      - {series: 'up{job="rqlite", cluster="a", instance="a2"}', values: 1x4 stale}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a2"}', values: 1x4 stale}
      - {series: 'up{job="rqlite", cluster="a", instance="a3"}', values: _x3 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a3"}', values: _x3 0 1x20}
      - {series: 'up{job="rqlite", cluster="a", instance="a4"}', values: _x5 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a4"}', values: _x5 0 1x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 20m
        exp_samples: []

  - name: failures and lag last through a change of the leader
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_leader{job="rqlite", cluster="a", instance="a1"}', values: 1x5 0x20}
      - {series: 'rqlite_leader{job="rqlite", cluster="a", instance="a2"}', values: 0x5 1x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="backups_fail"}', values: 1x5 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a2", kind="backups_fail"}', values: 0x6 1x7 0x9}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="archive_fails"}', values: 1x5 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a2", kind="archive_fails"}', values: 0x6 1x7 0x9}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="changes_fail"}', values: 1x5 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a2", kind="changes_fail"}', values: 0x6 1x7 0x9}
      - {series: 'rqlite_replication_lag_entries{job="rqlite", cluster="a", instance="a1", node="3"}', values: 20000x5 stale}
      - {series: 'rqlite_replication_lag_entries{job="rqlite", cluster="a", instance="a2", node="3"}', values: _x7 20000x7 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RqliteBackupsStopped", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteHistoryStopped", cluster="a", severity="critical"}', value: 1}
          - {labels: '{alertname="RqliteChangesNotDelivered", cluster="a", severity="warning"}', value: 1}
          - {labels: '{alertname="RqliteNodeLags", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 15m
        exp_samples: []

  - name: failures and lag that end in between, or with a new leader, fire nothing
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_leader{job="rqlite", cluster="a", instance="a1"}', values: 1x15 0x20}
      - {series: 'rqlite_leader{job="rqlite", cluster="a", instance="a2"}', values: 0x15 1x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="backups_fail"}', values: 1x7 0 1x6 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="archive_fails"}', values: 1x7 0 1x6 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="changes_fail"}', values: 1x7 0 1x6 0x20}
      - {series: 'rqlite_replication_lag_entries{job="rqlite", cluster="a", instance="a1", node="3"}', values: 20000x7 0 20000x6 stale}
    promql_expr_test:
      - expr: *ever
        eval_time: 30m
        exp_samples: []

  - name: a gap is there at the first sample
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples:
          - {labels: '{alertname="RqliteHistoryHasGap", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 59m
        exp_samples:
          - {labels: '{alertname="RqliteHistoryHasGap", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 61m
        exp_samples: []

  - name: a new leader has a gap at its first sample
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="a", instance="a1"}', values: 0x89 stale}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="a", instance="a2"}', values: _x91 1x100}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="b", instance="b1"}', values: 3x200}
    promql_expr_test:
      - expr: *firing
        eval_time: 90m
        exp_samples: []
      - expr: *firing
        eval_time: 91m
        exp_samples:
          - {labels: '{alertname="RqliteHistoryHasGap", cluster="a", severity="warning"}', value: 1}

  - name: a new leader finds an old gap again, and later a second one
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="a", instance="a1"}', values: 1x89 stale}
      - {series: 'rqlite_history_gaps{job="rqlite", cluster="a", instance="a2"}', values: _x91 0 1x67 2x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 95m
        exp_samples: []
      - expr: *firing
        eval_time: 152m
        exp_samples: []
      - expr: *firing
        eval_time: 160m
        exp_samples:
          - {labels: '{alertname="RqliteHistoryHasGap", cluster="a", severity="warning"}', value: 1}

  - name: a verification has failed before the first sample, and another one fails later
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_uploader_num_verifications_fail_total{job="rqlite", cluster="a", instance="a1"}', values: 1x69 stale 1x78 2x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 0m
        exp_samples:
          - {labels: '{alertname="RqliteVerificationFailed", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 61m
        exp_samples: []
      - expr: *firing
        eval_time: 130m
        exp_samples: []
      - expr: *firing
        eval_time: 150m
        exp_samples:
          - {labels: '{alertname="RqliteVerificationFailed", cluster="a", severity="warning"}', value: 1}

  - name: a conflict between two clusters lasts until a promotion
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="backups_not_current"}', values: 0 1x2 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="RqliteRecoveryInDoubt", cluster="a", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 5m
        exp_samples: []

  - name: a slow disk flaps
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="disk_slow"}', values: 1 0x2 1 0x2 1 0x2 1 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RqliteDiskSlow", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RqliteDiskSlow", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 18m
        exp_samples: []

  - name: all nodes report that writes stall
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="writes_stalled"}', values: 1x3 0x9}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a2", kind="writes_stalled"}', values: 1x3 0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="RqliteWritesStalled", cluster="a", severity="critical"}', value: 1}
      - expr: *firing
        eval_time: 5m
        exp_samples: []

  - name: a slow link flaps, and the leader changes
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="link_slow"}', values: 1 0x2 1 0x30}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a2", kind="link_slow"}', values: 0x7 1 0x2 1 0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="RqliteLinkSlow", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="RqliteLinkSlow", cluster="a", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 18m
        exp_samples: []

  - name: a disk and a link are slow for a short time, twice
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x200}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="disk_slow"}', values: 1x2 0x9 1x2 0x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="link_slow"}', values: 1x2 0x9 1x2 0x20}
    promql_expr_test:
      - expr: *ever
        eval_time: 30m
        exp_samples: []

  - name: a node ignores a flag
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="flag_ignored"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RqliteFlagIgnored", cluster="a", severity="warning"}', value: 1}

  - name: a standby is behind
    interval: 1m
    input_series:
      - {series: 'up{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_ready{job="rqlite", cluster="a", instance="a1"}', values: 1x20}
      - {series: 'rqlite_problem{job="rqlite", cluster="a", instance="a1", kind="standby_behind"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RqliteStandbyBehind", cluster="a", severity="warning"}', value: 1}
