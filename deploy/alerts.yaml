# Alert rules for Prometheus. Scrape all nodes of a cluster in one job:
#
#     scrape_configs:
#       - job_name: coterie
#         static_configs: [{targets: ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]}]
groups:
  - name: coterie
    rules:
      - alert: CoterieWithoutLeader
        # A node that is down has no metrics, and absent() is for a cluster without any targets.
        expr: >-
          sum by (job) (coterie_raft_is_leader or 0 * up{job="coterie"}) == 0
          or absent(up{job="coterie"})
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader; writes are not possible."
          description: >-
            An election takes about a second. If there is still no leader, fewer than a majority of
            the nodes run, or they cannot reach each other. See coterie_ready,
            coterie_peer_connected and `coterie status`.

      - alert: CoterieNoneMoreMayFail
        # A cluster of one node is meant to be like this.
        expr: max by (job) (coterie_failures_tolerated) == 0 and max by (job) (coterie_members) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} tolerates no further failure of a voter."
          description: >-
            `coterie status` shows why. Repair the failed voters. If there are fewer than three, promote
            learners or add nodes.

      - alert: CoterieSeveralClusters
        expr: count by (job) (count by (job, cluster_id) (coterie_info{cluster_id!=""})) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The nodes of {{ $labels.job }} belong to {{ $value }} different clusters.
          description: Each can grant the same lock. Run `coterie status` with the endpoints of all nodes.

      - alert: CoterieBackupMissing
        expr: time() - max by (job) (coterie_last_backup_timestamp_seconds) > 86400
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has had no complete backup for more than a day, or never had one."
          description: Check the job that runs `coterie backup`.

      - alert: CoterieNodeDown
        expr: up{job="coterie"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not respond."
          description: >-
            If its process exited with code 65, its data folder must not be used as it is. Read the
            last line of its log before you start it again.

      - alert: CoterieNodeNotReady
        expr: coterie_ready == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but is not ready; its /readyz shows the reason."

      - alert: CoteriePeerDisconnected
        expr: coterie_peer_connected == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not connected to {{ $labels.peer }}."

      - alert: CoterieClocksDiffer
        expr: abs(coterie_peer_clock_skew_seconds) > 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The wall clocks of {{ $labels.instance }} and {{ $labels.peer }} differ by {{ $value }} s."
          description: Check NTP. Schedules depend on wall clocks; locks and sessions do not.

      - alert: CoterieNodeDiverged
        expr: coterie_diverged_nodes > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has another state than other nodes."
          description: >-
            `coterie status` names the node. If its state differs from that of most nodes, it does not
            serve requests. If you have just upgraded it, go back to the earlier version. Otherwise restart it, and
            replace it if it differs again.

      - alert: CoterieDataFilesMissing
        expr: coterie_data_files_missing == 1
        labels: {severity: critical}
        annotations:
          summary: Data files of {{ $labels.instance }} were deleted or replaced.
          description: It still has the data in memory. Run `coterie backup` now, before any node restarts.

      - alert: CoterieNodeProblem
        expr: coterie_problems > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} works, but could not restart or connect to its peers again."
          description: Its secret or its certificates are usually the cause. `coterie status` shows the reason.

      - alert: CoterieLogLinesDropped
        expr: increase(coterie_log_lines_dropped_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has dropped log messages, which may include lines of the audit log."
          description: The reader of its standard error is too slow or has stopped, or its disk is full.

      - alert: CoterieCertificateExpires
        expr: coterie_tls_certificate_expires_seconds - time() > 0 < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: >-
            The certificate in {{ $labels.setting }} of {{ $labels.instance }} expires within 14 days.
          description: Replace the files; running nodes load them.

      - alert: CoterieCertificateExpired
        expr: coterie_tls_certificate_expires_seconds <= time()
        labels: {severity: critical}
        annotations:
          summary: The certificate in {{ $labels.setting }} of {{ $labels.instance }} has expired.
          description: >-
            Without valid certificates, the nodes cannot connect to each other, and clients cannot connect to the
            nodes. Replace the files; running nodes load them.

      - alert: CoterieAccessTokenExpires
        expr: min by (job, id, principal) (coterie_access_token_expires_seconds)
        labels: {severity: warning}
        annotations:
          summary: >-
            The access token {{ $labels.id }} of {{ $labels.principal }} ends at {{ $value | humanizeTimestamp }}.
          description: Give its clients a new one (coterie tokens create), and then delete it.

      - alert: CoterieFollowerLags
        expr: coterie_peer_lag_entries > 10000 and on (job, instance) coterie_raft_is_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is {{ $value }} entries behind."
          description: Its disk or its network is too slow for the load, or it is loading a snapshot.

      - alert: CoterieStale
        expr: coterie_stale_seconds > 10
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: The state of {{ $labels.instance }} may be {{ $value }} s old.

      - alert: CoterieLeaderChangesOften
        expr: max by (job) (increase(coterie_node_leader_changes_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The leader changed {{ $value }} times in 15 minutes.
          description: >-
            Machines pause for longer than the election timeout, or the network loses packets.

      - alert: CoterieRefusesRequests
        expr: rate(coterie_http_refused_total[5m]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses {{ $value }} requests per second (503)."
          description: Requests wait too long, or more than requests_max are in progress; the cluster is overloaded.

      - alert: CoterieMemoryAlmostFull
        expr: >-
          max by (job, principal) (
            coterie_shared_used{pool="memory-bytes"} / coterie_shared_limit
            or coterie_principal_used{pool="memory-bytes", principal!="root"} / coterie_principal_limit
          ) > 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ or $labels.principal "The cluster" }} uses {{ $value | humanizePercentage }} of its memory for objects.'
          description: >-
            At 100 %, new jobs and other data are refused. coterie status shows what fills the memory.
            Start workers, delete something, or raise memory_max on all nodes.

      - alert: CoterieResidentMemoryHigh
        expr: coterie_memory_ratio > 1.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory_max."
          description: >-
            It has very many connections, or has not returned freed memory. If no room remains for a snapshot,
            the cluster refuses new data. Restart the node, or raise memory_max.

      - alert: CoterieDiskAlmostFull
        expr: coterie_disk_free_bytes < 2 * 1024^3
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B left."
          description: A node with a full disk stops. Free some space, or use a larger disk.

      - alert: CoterieDiskSlow
        expr: rate(coterie_node_sync_seconds_total[5m]) / rate(coterie_node_syncs_total[5m]) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} needs {{ $value }} s for a sync."
          description: >-
            All writes wait for the disk of the leader, and a leader with a much slower disk than a
            follower hands over.

      - alert: CoterieSnapshotFails
        expr: coterie_snapshot_failing == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write a snapshot."
          description: >-
            Nothing is lost, but its log grows until the memory or the disk is full. coterie status
            shows the reason.

      - alert: CoterieLogGrows
        expr: coterie_log_bytes > 1024^3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a log of {{ $value | humanize1024 }}B."
          description: It cannot write snapshots; its log shows the reason.

      - alert: CoterieFewFilesLeft
        expr: process_open_fds{job="coterie"} / process_max_fds{job="coterie"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is close to its limit of open files; raise LimitNOFILE."

  # Alerts on your own work. Adapt the thresholds, and select objects by their labels.
  # All nodes report the same objects. The median ignores a node that lags.
  - name: coterie-work
    rules:
      - alert: CoterieTubeBehind
        expr: quantile by (job, tube) (0.5, coterie_tube_oldest_ready_seconds) > 600
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Tube {{ $labels.tube }} is {{ $value | humanizeDuration }} behind.
          description: >-
            It has too few workers, is paused, is at its rate, or has a blocked group or waiting suspects. See `coterie jobs tube`.

      - alert: CoterieTubeFailing
        # The average keeps the alert steady if about half of the attempts fail.
        expr: quantile by (job, tube) (0.5, avg_over_time(coterie_tube_failing[2m])) > 0.5
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Most attempts in tube {{ $labels.tube }} fail, or many of its jobs keep failing.
          description: "`coterie jobs failures` shows the errors. After a fix, `coterie jobs retry` ends the backoffs."

      - alert: CoterieJobsDying
        # increase() would miss the first job of a new series.
        expr: >-
          time() - max by (job, tube) (max_over_time(coterie_tube_last_given_up_timestamp_seconds[15m]))
          < 900
        labels: {severity: warning}
        annotations:
          summary: Jobs of tube {{ $labels.tube }} have failed, and were given up.
          description: The dashboard shows their errors. `coterie jobs retry` runs them again.

      - alert: CoterieScheduleLate
        expr: quantile by (job, pool) (0.5, coterie_pool_late_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A scheduled run of pool {{ $labels.pool }} has had no worker for {{ $value | humanizeDuration }}.

      - alert: CoterieScheduleFailing
        expr: quantile by (job, pool) (0.5, coterie_pool_failing_schedules) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: The runs of a schedule of pool {{ $labels.pool }} keep failing.
          description: The page of the pool in the dashboard shows the last error of each schedule.

      - alert: CoterieRunsMissed
        expr: >-
          time() - max by (job, pool) (max_over_time(coterie_pool_last_missed_timestamp_seconds[1h]))
          < 3600
        labels: {severity: warning}
        annotations:
          summary: Scheduled runs of pool {{ $labels.pool }} were left out, because they were too late.

      - alert: CoterieRunsFailed
        expr: quantile by (job, pool) (0.5, coterie_pool_runs{state="failed"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: Runs of pool {{ $labels.pool }} have failed too often, and were given up.

      - alert: CoterieRoomWaitLong
        expr: >-
          quantile by (job, room) (0.5, coterie_room_estimated_wait_seconds) > 3600
          and on (job, room) max by (job, room) (coterie_room_admitted) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New visitors of room {{ $labels.room }} have to wait for {{ $value | humanizeDuration }}.

      - alert: CoterieSemaphoreBusy
        expr: quantile by (job, semaphore) (0.5, coterie_semaphore_waiting) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Semaphore {{ $labels.semaphore }} has had waiters for half an hour.

      - alert: CoterieResourceBusy
        expr: quantile by (job, resource) (0.5, coterie_resource_waiting) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Claims have waited for tickets of {{ $labels.resource }} for half an hour.

      - alert: CoterieMetricsIncomplete
        expr: max by (job, kind) (coterie_objects_without_metrics) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} objects of the kind {{ $labels.kind }} have no metrics, and so no alerts."
          description: Raise the setting metrics_objects_max.
