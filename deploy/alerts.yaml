# Alert rules for Prometheus, made by `make generate`. Scrape all nodes of a cluster in one job:
#
#     scrape_configs:
#       - job_name: coterie
#         static_configs: [{targets: ["10.0.0.1:7101", "10.0.0.2:7101", "10.0.0.3:7101"]}]
#
# The metric coterie_warning has the problems that the overview and `coterie status` show. In your copy, leave out
# objects by their labels, or require a higher value: coterie_warning{reason="tube_behind", tube!="bulk"}.
# The links are relative to the repository. For complete links, set the external label coterie_docs to the address
# of its files, with a slash at the end.
groups:
  - name: coterie
    rules:
      - alert: CoterieWithoutLeader
        expr: sum by (job) (coterie_raft_is_leader or 0 * up{job="coterie"}) == 0 or absent(up{job="coterie"})
        for: 15s
        labels: {severity: critical}
        annotations:
          summary: "No leader: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#no-leader"

      - alert: CoterieNodeWithoutData
        expr: max by (job, node) (coterie_warning{reason=~"not_a_member|node_lost"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Node without data: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#node-without-data"

      - alert: CoterieMembersChanging
        expr: max by (job) (coterie_warning{reason="members_changing"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Unfinished change of members: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#unfinished-change-of-members"

      - alert: CoterieNodeDown
        expr: max by (job, node) (coterie_warning{reason=~"node_unreachable|node_not_ready"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node down or not ready: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#node-down-or-not-ready"

      - alert: CoteriePeerDisconnected
        expr: max by (job, node) (coterie_warning{reason="peers_disconnected"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Missing connection: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missing-connection"

      - alert: CoterieNodeDiverged
        expr: max by (job, node) (coterie_warning{reason="node_diverged"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Different state: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#different-state"

      - alert: CoterieStorageFails
        expr: max by (job, node) (coterie_warning{reason=~"snapshot_fails|disk_full"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Failing storage: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failing-storage"

      - alert: CoterieDataFilesMissing
        expr: max by (job, node) (coterie_warning{reason="files_missing"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Missing data files: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missing-data-files"

      - alert: CoterieNodeProblem
        expr: max by (job, node) (coterie_warning{reason="node_problem"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Wrong settings or files: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#wrong-settings-or-files"

      - alert: CoterieCertificateExpired
        expr: max by (job, node) (coterie_warning{reason="certificate_expired"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Expired certificate: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#expired-certificate"

      - alert: CoterieNoneMoreMayFail
        expr: max by (job) (coterie_warning{reason="no_spare_voter"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "No spare voter: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#no-spare-voter"

      - alert: CoterieClusterFull
        expr: max by (job) (coterie_warning{reason="cluster_full"})
        for: 90s
        labels: {severity: critical}
        annotations:
          summary: "Cluster full: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#cluster-full"

      - alert: CoterieLimitReached
        expr: max by (job, object) (coterie_warning{reason="limit_reached"})
        for: 90s
        labels: {severity: warning}
        annotations:
          summary: "Limit reached: {{ with $labels.object }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#limit-reached"

      - alert: CoterieAlmostFull
        expr: max by (job, principal) (coterie_warning{reason=~"cluster_almost_full|share_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Almost full: {{ with $labels.principal }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#almost-full"

      - alert: CoterieResidentMemoryHigh
        expr: max by (job, node) (coterie_warning{reason="resident_memory"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "High resident memory: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#high-resident-memory"

      - alert: CoterieRefusesRequests
        expr: max by (job) (coterie_warning{reason="overloaded"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Overload: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#overload"

      - alert: CoterieDiskAlmostFull
        expr: max by (job, node) (coterie_warning{reason="disk_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Disk almost full: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#disk-almost-full"

      - alert: CoterieNodeSlow
        expr: max by (job, node) (coterie_warning{reason=~"node_lags|disk_slow"})
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Slow node: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#slow-node"

      - alert: CoterieLeaderChangesOften
        expr: max by (job) (coterie_warning{reason="leader_changes"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Frequent elections: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#frequent-elections"

      - alert: CoterieClocksDiffer
        expr: max by (job, node) (coterie_warning{reason="clocks_differ"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Wrong clock: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#wrong-clock"

      - alert: CoterieCertificateExpires
        expr: max by (job, node) (coterie_warning{reason="certificate_expires"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Certificate expiry: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#certificate-expiry"

      - alert: CoterieLogLinesDropped
        expr: max by (job, node) (coterie_warning{reason="log_lines_dropped"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Dropped log messages: {{ with $labels.node }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#dropped-log-messages"

      - alert: CoterieBackupMissing
        expr: max by (job) (coterie_warning{reason="backup_missing"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "No recent backup: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#no-recent-backup"

      - alert: CoterieSeveralClusters
        expr: count by (job) (count by (job, cluster_id) (coterie_info{cluster_id!=""})) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Several clusters: {{ $labels.job }}"
          description: "Each can grant the same lock. Run `coterie status` with the endpoints of all nodes."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#several-clusters"

      - alert: CoterieMetricsIncomplete
        expr: max by (job, kind) (coterie_warnings_incomplete)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Unchecked objects: {{ $labels.kind }} in {{ $labels.job }}"
          description: "There are too many to examine them all, so some have no alerts."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#unchecked-objects"

  - name: coterie-work
    rules:
      - alert: CoterieJobsFailing
        expr: max by (job, tube, schedule) (last_over_time(coterie_warning{reason=~"tube_failing|schedule_failing"}[1m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Failing jobs: {{ with $labels.tube }}{{ . }} in {{ end }}{{ with $labels.schedule }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failing-jobs"

      - alert: CoterieWorkGivenUp
        expr: max by (job, tube, pool) (last_over_time(coterie_warning{reason=~"jobs_failed|tasks_failed"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Failed jobs or tasks: {{ with $labels.tube }}{{ . }} in {{ end }}{{ with $labels.pool }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failed-jobs-or-tasks"

      - alert: CoterieWorkersDying
        expr: max by (job, tube) (last_over_time(coterie_warning{reason="workers_dying"}[1m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Workers die: {{ with $labels.tube }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#workers-die"

      - alert: CoterieJobsWaiting
        expr: max by (job, schedule, tube, pool) (last_over_time(coterie_warning{reason=~"schedule_late|tube_behind|pool_behind"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Waiting jobs: {{ with $labels.schedule }}{{ . }} in {{ end }}{{ with $labels.tube }}{{ . }} in {{ end }}{{ with $labels.pool }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#waiting-jobs"

      - alert: CoterieRunOverdue
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="run_overdue"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Run does not end: {{ with $labels.schedule }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#run-does-not-end"

      - alert: CoterieRunsMissed
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="runs_missed"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Missed runs: {{ with $labels.schedule }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missed-runs"

      - alert: CoterieLockWaitLong
        expr: max by (job, lock) (last_over_time(coterie_warning{reason="lock_wait"}[1m]))
        for: 8m
        labels: {severity: warning}
        annotations:
          summary: "Long wait for a lock: {{ with $labels.lock }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-for-a-lock"

      - alert: CoterieNothingFree
        expr: max by (job, semaphore, resource) (last_over_time(coterie_warning{reason=~"semaphore_wait|resource_wait"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Long wait for a semaphore or ticket: {{ with $labels.semaphore }}{{ . }} in {{ end }}{{ with $labels.resource }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-for-a-semaphore-or-ticket"

      - alert: CoterieRoomWaitLong
        expr: max by (job, room) (last_over_time(coterie_warning{reason="room_wait"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Long wait in a room: {{ with $labels.room }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-in-a-room"

      - alert: CoterieAccessTokenExpires
        expr: max by (job, token) (last_over_time(coterie_warning{reason="token_expires"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Token expiry: {{ with $labels.token }}{{ . }} in {{ end }}{{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#token-expiry"
