# Tests of alerts.yml:
#
#     promtool test rules deploy/prometheus/alerts.test.yml
rule_files: [alerts.yml]

tests:
  - name: a node that does not answer, by prometheus.yml and by the labels of deploy/kubernetes
    interval: 1m
    input_series:
      - {series: 'up{job="tidemark", instance="a"}', values: 1 0x5}
      - {series: 'up{job="kubernetes-pods", instance="b", app_kubernetes_io_name="tidemark"}', values: 1 0x5}
      - {series: 'up{job="kubernetes-pods", instance="c", app_kubernetes_io_name="tidemark"}', values: 1x6}
      - {series: 'up{job="kubernetes-pods", instance="d", app_kubernetes_io_name="other"}', values: 0x6}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TidemarkNodeDown", alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{instance="a"}', value: 1}, {labels: '{instance="b"}', value: 1}]

  - name: a leader that resigned, and a link that is broken for longer than a restart takes
    interval: 1m
    input_series:
      - {series: 'tidemark_log_resignations_total{instance="a"}', values: 0 0 1x3}
      - {series: 'tidemark_log_resignations_total{instance="b"}', values: 1x5}
      - {series: 'tidemark_primary_broken_links{instance="a"}', values: 0x4 1}
      - {series: 'tidemark_primary_broken_links{instance="b"}', values: 0 1x4}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="TidemarkLeaderResigned", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkLinkBroken", instance="b"}', value: 1}

  - name: a node that keeps giving up forwarded requests, and one that did so in one election
    interval: 1m
    input_series:
      - {series: 'tidemark_http_forwards_abandoned_total{instance="a"}', values: 0+1x20}
      - {series: 'tidemark_http_forwards_abandoned_total{instance="b"}', values: 0x12 50x8}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TidemarkForwardsAbandoned", alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: a voter whose pod is gone, and one that came back at another address
    interval: 1m
    input_series:
      - series: 'up{instance="a", app_kubernetes_io_name="tidemark", app_kubernetes_io_component="primary", statefulset_kubernetes_io_pod_name="tidemark-primary-0"}'
        values: 1 1 stale
      - series: 'up{instance="b", app_kubernetes_io_name="tidemark", app_kubernetes_io_component="primary", statefulset_kubernetes_io_pod_name="tidemark-primary-1"}'
        values: 1 1 stale
      - series: 'up{instance="c", app_kubernetes_io_name="tidemark", app_kubernetes_io_component="primary", statefulset_kubernetes_io_pod_name="tidemark-primary-1"}'
        values: _ _ _ 1x10
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TidemarkNodeDown", alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{instance="tidemark-primary-0"}', value: 1}]

  - name: each cell has a leader and a log of its own, and needs the home's settings
    interval: 1m
    input_series:
      - {series: 'tidemark_log_leading{cell="0"}', values: 0x5}
      - {series: 'tidemark_log_leading{cell="1"}', values: 1x5}
      - {series: 'tidemark_log_leading{cell="2"}', values: 1x5}
      - {series: 'tidemark_log_committed_index{cell="1"}', values: 90000x5}
      - {series: 'tidemark_log_applied_index{cell="2"}', values: 7x5}
      - {series: 'tidemark_primary_settings_age_seconds{cell="1"}', values: 0+60x5}
      - {series: 'tidemark_primary_settings_age_seconds{cell="2"}', values: 4x5}
      - {series: 'tidemark_replica_settings_age_seconds{cell="0"}', values: 0+60x5}
    promql_expr_test:
      - expr: count by (alertname, cell) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="TidemarkNoLeader", cell="0"}', value: 1}
          - {labels: '{alertname="TidemarkSettingsOld", cell="0"}', value: 1}
          - {labels: '{alertname="TidemarkSettingsOld", cell="1"}', value: 1}

  - name: a follower that stays stalled, and one that advances again
    interval: 1m
    input_series:
      - {series: 'tidemark_primary_stalled_seconds{instance="a"}', values: 0+60x5}
      - {series: 'tidemark_primary_stalled_seconds{instance="b"}', values: 0 30 0 0 0 30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="TidemarkVoterStalled", alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{instance="a"}', value: 1}]

  - name: a copy that has stopped, one that stopped for a moment, and one that only grows
    interval: 1m
    input_series:
      - {series: 'tidemark_history_copy_stopped{instance="a"}', values: 1x70}
      - {series: 'tidemark_history_copy_stopped{instance="b"}', values: 0x60 1x10}
      - {series: 'tidemark_history_copy_unremoved_objects{instance="c"}', values: 9x70}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 65m
        exp_samples:
          - {labels: '{alertname="TidemarkBackupStopped", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkBackupGrows", instance="c"}', value: 1}

  - name: what a disaster leaves, and damage that was found before the first scrape
    interval: 1m
    input_series:
      - {series: 'tidemark_replica_refused_sources{instance="a"}', values: 0 1x5}
      - {series: 'tidemark_replica_set_aside_folders{instance="b"}', values: 0 1x5}
      - {series: 'tidemark_primary_damaged_databases_total{instance="c"}', values: 1x6}
      - {series: 'tidemark_primary_damaged_databases_total{instance="d"}', values: 0x6}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="TidemarkReplicaRefusesSource", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkCopiesSetAside", instance="b"}', value: 1}
          - {labels: '{alertname="TidemarkDatabaseDamaged", instance="c"}', value: 1}

  - name: a replica that keeps failing, and one that has failed twice
    interval: 1m
    input_series:
      - {series: 'tidemark_primary_holder_lapses_total{node="a"}', values: 1+1x20}
      - {series: 'tidemark_primary_holder_lapses_total{node="b"}', values: 1x10 2x10}
    promql_expr_test:
      - expr: count by (alertname, node) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="TidemarkReplicaDelaysWrites", node="a"}', value: 1}

  - name: a node that runs out of everything, and one that has room
    interval: 1m
    input_series:
      - {series: 'tidemark_disk_free_bytes{instance="a"}', values: 9x6}
      - {series: 'tidemark_disk_size_bytes{instance="a"}', values: 100x6}
      - {series: 'tidemark_disk_free_bytes{instance="b"}', values: 11x6}
      - {series: 'tidemark_disk_size_bytes{instance="b"}', values: 100x6}
      - {series: 'tidemark_primary_disk_room_bytes{instance="a"}', values: 0x6}
      - {series: 'tidemark_primary_disk_room_bytes{instance="b"}', values: 5x6}
      - {series: 'tidemark_primary_disk_refusals_total{instance="b"}', values: 3x6}
      - {series: 'tidemark_memory_used_bytes{instance="a"}', values: 90x6}
      - {series: 'tidemark_memory_limit_bytes{instance="a"}', values: 100x6}
      - {series: 'tidemark_file_handles_used{instance="a"}', values: 90x6}
      - {series: 'tidemark_file_handles_limit{instance="a"}', values: 100x6}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="TidemarkDiskNearlyFull", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkDiskFull", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkMemoryNearlyFull", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkFileHandlesNearlyUsed", instance="a"}', value: 1}

  - name: a corrupt database, a check that never finishes, and one that finishes at its second try
    interval: 1m
    input_series:
      - {series: 'tidemark_history_corrupt_databases{instance="a"}', values: 0 1x1500}
      - {series: 'tidemark_history_unchecked_databases{instance="b"}', values: 0 1x1500}
      - {series: 'tidemark_history_corrupt_databases{instance="c"}', values: 0x1501}
      - {series: 'tidemark_history_unchecked_databases{instance="c"}', values: 1x360 0x1140}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="TidemarkDatabaseCorrupt", instance="a"}', value: 1}
          - {labels: '{alertname="TidemarkIntegrityUnchecked", instance="b"}', value: 1}
