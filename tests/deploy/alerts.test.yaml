# Run by promtool: which alerts fire for given metrics.
rule_files: [../../deploy/alerts.yaml]
evaluation_interval: 15s

tests:
  - name: all nodes go down after half a minute
    interval: 15s
    input_series:
      - {series: 'up{job="coterie", instance="n1"}', values: "1 1 0x20"}
      - {series: 'up{job="coterie", instance="n2"}', values: "1 1 0x20"}
      - {series: 'up{job="coterie", instance="n3"}', values: "1 1 0x20"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n1"}', values: "1 1 stale"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n2"}', values: "0 0 stale"}
      - {series: 'coterie_ready{job="coterie", instance="n1"}', values: "1 1 stale"}
      - {series: 'coterie_ready{job="coterie", instance="n2"}', values: "1 1 stale"}
    promql_expr_test:
      - {eval_time: 15s, expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})'}
      - eval_time: 2m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="CoterieWithoutLeader"}', value: 1}
          - {labels: '{alertname="CoterieNodeDown"}', value: 3}

  - name: Prometheus finds no nodes
    interval: 15s
    input_series: []
    promql_expr_test:
      - eval_time: 2m
        expr: *firing
        exp_samples: [{labels: '{alertname="CoterieWithoutLeader"}', value: 1}]

  - name: one of three nodes is down, and the disks and memory of the others are almost full
    interval: 15s
    input_series:
      - {series: 'up{job="coterie", instance="n1"}', values: "1x40"}
      - {series: 'up{job="coterie", instance="n2"}', values: "1x40"}
      - {series: 'up{job="coterie", instance="n3"}', values: "0x40"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n1"}', values: "1x40"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n2"}', values: "0x40"}
      - {series: 'coterie_ready{job="coterie", instance="n1"}', values: "1x40"}
      - {series: 'coterie_ready{job="coterie", instance="n2"}', values: "1x40"}
      - {series: 'coterie_failures_tolerated{job="coterie", instance="n1"}', values: "0x40"}
      - {series: 'coterie_members{job="coterie", instance="n1"}', values: "3x40"}
      - {series: 'coterie_memory_ratio{job="coterie", instance="n1"}', values: "1.3x40"}
      - {series: 'coterie_memory_ratio{job="coterie", instance="n2"}', values: "0.9x40"}
      - {series: 'coterie_shared_used{job="coterie", instance="n1", pool="memory-bytes"}', values: "85x40"}
      - {series: 'coterie_shared_limit{job="coterie", instance="n1", pool="memory-bytes"}', values: "100x40"}
      - {series: 'coterie_principal_used{job="coterie", pool="memory-bytes", principal="ann"}', values: "9x40"}
      - {series: 'coterie_principal_limit{job="coterie", pool="memory-bytes", principal="ann"}', values: "10x40"}
      - {series: 'coterie_disk_free_bytes{job="coterie", instance="n1"}', values: "1e9x40"}
      - {series: 'coterie_disk_free_bytes{job="coterie", instance="n2"}', values: "9e9x40"}
      - {series: 'coterie_node_syncs_total{job="coterie", instance="n1"}', values: "0+100x40"}
      - {series: 'coterie_node_syncs_total{job="coterie", instance="n2"}', values: "0+100x40"}
      - {series: 'coterie_node_sync_seconds_total{job="coterie", instance="n1"}', values: "0+1x40"}
      - {series: 'coterie_node_sync_seconds_total{job="coterie", instance="n2"}', values: "0+11x40"}
    promql_expr_test:
      - eval_time: 10m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="CoterieNoneMoreMayFail"}', value: 1}
          - {labels: '{alertname="CoterieNodeDown"}', value: 1}
          - {labels: '{alertname="CoterieMemoryAlmostFull"}', value: 2}
          - {labels: '{alertname="CoterieResidentMemoryHigh"}', value: 1}
          - {labels: '{alertname="CoterieDiskAlmostFull"}', value: 1}
          - {labels: '{alertname="CoterieDiskSlow"}', value: 1}

  - name: one voter and two learners, beside a cluster of one node
    interval: 15s
    input_series:
      - {series: 'up{job="coterie", instance="n1"}', values: "1x10"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n1"}', values: "1x10"}
      - {series: 'coterie_failures_tolerated{job="coterie", instance="n1"}', values: "0x10"}
      - {series: 'coterie_members{job="coterie", instance="n1"}', values: "3x10"}
      - {series: 'coterie_failures_tolerated{job="single", instance="n1"}', values: "0x10"}
      - {series: 'coterie_members{job="single", instance="n1"}', values: "1x10"}
    promql_expr_test:
      - eval_time: 2m
        expr: &firing_by_job 'count by (alertname, job) (ALERTS{alertstate="firing", alertname!="CoterieWithoutLeader"})'
        exp_samples: [{labels: '{alertname="CoterieNoneMoreMayFail", job="coterie"}', value: 1}]

  - name: two clusters in one job; a node without a cluster is not a second one
    interval: 15s
    input_series:
      - {series: 'coterie_info{job="split", instance="n1", cluster_id="a"}', values: "1x10"}
      - {series: 'coterie_info{job="split", instance="n2", cluster_id="b"}', values: "1x10"}
      - {series: 'coterie_info{job="whole", instance="n1", cluster_id="a"}', values: "1x10"}
      - {series: 'coterie_info{job="whole", instance="n2", cluster_id="a"}', values: "1x10"}
      - {series: 'coterie_info{job="whole", instance="n3"}', values: "1x10"}
    promql_expr_test:
      - eval_time: 2m
        expr: *firing_by_job
        exp_samples: [{labels: '{alertname="CoterieSeveralClusters", job="split"}', value: 1}]

  - name: no backup at all, and one backup after 5 hours, which only one node knows of
    interval: 5m
    input_series:
      - {series: 'coterie_last_backup_timestamp_seconds{job="never", instance="n1"}', values: "0x400"}
      - {series: 'coterie_last_backup_timestamp_seconds{job="once", instance="n1"}', values: "0x59 18000x340"}
      - {series: 'coterie_last_backup_timestamp_seconds{job="once", instance="n2"}', values: "0x400"}
    promql_expr_test:
      - eval_time: 32h
        expr: *firing_by_job
        exp_samples:
          - {labels: '{alertname="CoterieBackupMissing", job="never"}', value: 1}
          - {labels: '{alertname="CoterieBackupMissing", job="once"}', value: 1}
      - eval_time: 28h
        expr: *firing_by_job
        exp_samples: [{labels: '{alertname="CoterieBackupMissing", job="never"}', value: 1}]

  - name: a certificate expires
    interval: 1m
    input_series:
      - {series: 'coterie_tls_certificate_expires_seconds{job="coterie", instance="n1"}', values: "150x10"}
    promql_expr_test:
      - eval_time: 2m
        expr: *firing_by_job
        exp_samples: [{labels: '{alertname="CoterieCertificateExpires", job="coterie"}', value: 1}]
      - eval_time: 3m
        expr: *firing_by_job
        exp_samples: [{labels: '{alertname="CoterieCertificateExpired", job="coterie"}', value: 1}]

  - name: an access token expires
    interval: 1m
    input_series:
      - {series: 'coterie_access_token_expires_seconds{job="coterie", instance="n1", id="a7", principal="cron"}', values: "900x10"}
      - {series: 'coterie_access_token_expires_seconds{job="coterie", instance="n2", id="a7", principal="cron"}', values: "900x10"}
    promql_expr_test:
      - eval_time: 2m
        expr: *firing_by_job
        exp_samples: [{labels: '{alertname="CoterieAccessTokenExpires", job="coterie"}', value: 1}]

  - name: the work of users is in trouble
    interval: 1m
    input_series:
      - {series: 'up{job="coterie", instance="n1"}', values: "1x60"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n1"}', values: "1x60"}
      - {series: 'coterie_tube_oldest_ready_seconds{job="coterie", instance="n1", tube="mail"}', values: "0+60x60"}
      - {series: 'coterie_tube_last_given_up_timestamp_seconds{job="coterie", instance="n1", tube="mail"}', values: "_x30 1800x2 0x28"}
      - {series: 'coterie_pool_late_seconds{job="coterie", instance="n1", pool="p"}', values: "0+60x60"}
      - {series: 'coterie_pool_last_missed_timestamp_seconds{job="coterie", instance="n1", pool="p"}', values: "_x30 1800x30"}
      - {series: 'coterie_pool_runs{job="coterie", instance="n1", pool="p", state="failed"}', values: "1x60"}
      - {series: 'coterie_tube_failing{job="coterie", instance="n1", tube="mail"}', values: "0x29 1x30"}
      - {series: 'coterie_pool_failing_schedules{job="coterie", instance="n1", pool="p"}', values: "0x29 1x30"}
      - {series: 'coterie_room_estimated_wait_seconds{job="coterie", instance="n1", room="sale"}', values: "4000x60"}
      - {series: 'coterie_room_admitted{job="coterie", instance="n1", room="sale"}', values: "5x60"}
      - {series: 'coterie_semaphore_waiting{job="coterie", instance="n1", semaphore="s"}', values: "1x60"}
      - {series: 'coterie_resource_waiting{job="coterie", instance="n1", resource="r"}', values: "1x60"}
      - {series: 'coterie_objects_without_metrics{job="coterie", instance="n1", kind="tube"}', values: "7x60"}
    promql_expr_test:
      - eval_time: 35m
        expr: *firing
        exp_samples:
          - {labels: '{alertname="CoterieTubeBehind"}', value: 1}
          - {labels: '{alertname="CoterieJobsDying"}', value: 1}
          - {labels: '{alertname="CoterieScheduleLate"}', value: 1}
          - {labels: '{alertname="CoterieRunsMissed"}', value: 1}
          - {labels: '{alertname="CoterieRunsFailed"}', value: 1}
          - {labels: '{alertname="CoterieTubeFailing"}', value: 1}
          - {labels: '{alertname="CoterieScheduleFailing"}', value: 1}
          - {labels: '{alertname="CoterieRoomWaitLong"}', value: 1}
          - {labels: '{alertname="CoterieSemaphoreBusy"}', value: 1}
          - {labels: '{alertname="CoterieResourceBusy"}', value: 1}
          - {labels: '{alertname="CoterieMetricsIncomplete"}', value: 1}

  - name: one node lags, a job was given up long ago, and a room has not opened yet
    interval: 1m
    input_series:
      - {series: 'up{job="coterie", instance="n1"}', values: "1x60"}
      - {series: 'coterie_raft_is_leader{job="coterie", instance="n1"}', values: "1x60"}
      - {series: 'coterie_tube_oldest_ready_seconds{job="coterie", instance="n1", tube="mail"}', values: "1x60"}
      - {series: 'coterie_tube_oldest_ready_seconds{job="coterie", instance="n2", tube="mail"}', values: "1x60"}
      - {series: 'coterie_tube_oldest_ready_seconds{job="coterie", instance="n3", tube="mail"}', values: "0+60x60"}
      - {series: 'coterie_tube_last_given_up_timestamp_seconds{job="coterie", instance="n1", tube="mail"}', values: "60x60"}
      - {series: 'coterie_room_estimated_wait_seconds{job="coterie", instance="n1", room="sale"}', values: "9000x60"}
      - {series: 'coterie_room_admitted{job="coterie", instance="n1", room="sale"}', values: "0x60"}
    promql_expr_test:
      - {eval_time: 35m, expr: *firing}
