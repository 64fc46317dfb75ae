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

      - alert: CoterieNodeWithoutCluster
        expr: max by (job, node) (coterie_warning{reason="not_a_member"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Not a member: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#not-a-member"

      - alert: CoterieMembersChanging
        expr: max by (job) (coterie_warning{reason="members_changing"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Unfinished change of members: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#unfinished-change-of-members"

      - alert: CoterieNodeLost
        expr: max by (job, node) (coterie_warning{reason="node_lost"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Lost data folder: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#lost-data-folder"

      - alert: CoterieNodeUnreachable
        expr: max by (job, node) (coterie_warning{reason="node_unreachable"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Unreachable node: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#unreachable-node"

      - alert: CoterieNodeNotReady
        expr: max by (job, node) (coterie_warning{reason="node_not_ready"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Node not ready: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#node-not-ready"

      - alert: CoteriePeerDisconnected
        expr: max by (job, node) (coterie_warning{reason="peers_disconnected"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Missing connection: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missing-connection"

      - alert: CoterieNodeDiverged
        expr: max by (job, node) (coterie_warning{reason="node_diverged"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Different state: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#different-state"

      - alert: CoterieSnapshotFails
        expr: max by (job, node) (coterie_warning{reason="snapshot_fails"})
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Failing snapshot: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failing-snapshot"

      - alert: CoterieDiskFull
        expr: max by (job, node) (coterie_warning{reason="disk_full"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Full disk: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#full-disk"

      - alert: CoterieDataFilesMissing
        expr: max by (job, node) (coterie_warning{reason="files_missing"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Missing data files: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missing-data-files"

      - alert: CoterieNodeProblem
        expr: max by (job, node) (coterie_warning{reason="node_problem"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Wrong settings or files: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#wrong-settings-or-files"

      - alert: CoterieCertificateExpired
        expr: max by (job, node) (coterie_warning{reason="certificate_expired"})
        for: 0s
        labels: {severity: critical}
        annotations:
          summary: "Expired certificate: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#expired-certificate"

      - alert: CoterieNoneMoreMayFail
        expr: max by (job) (coterie_warning{reason="no_spare_voter"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No spare voter: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#no-spare-voter"

      - alert: CoterieRefusesData
        expr: max by (job) (coterie_warning{reason="data_refused"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "New data refused: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#new-data-refused"

      - alert: CoterieMemoryAlmostFull
        expr: max by (job) (coterie_warning{reason="memory_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Memory almost full: {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#memory-almost-full"

      - alert: CoterieShareAlmostFull
        expr: max by (job, principal) (coterie_warning{reason="share_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Memory share almost full: {{ $labels.principal }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#memory-share-almost-full"

      - alert: CoterieResidentMemoryHigh
        expr: max by (job, node) (coterie_warning{reason="resident_memory"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "High resident memory: {{ $labels.node }} in {{ $labels.job }}"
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

      - alert: CoterieFollowerLags
        expr: max by (job, node) (coterie_warning{reason="node_lags"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Lagging node: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#lagging-node"

      - alert: CoterieDiskAlmostFull
        expr: max by (job, node) (coterie_warning{reason="disk_low"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Disk almost full: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#disk-almost-full"

      - alert: CoterieDiskSlow
        expr: max by (job, node) (coterie_warning{reason="disk_slow"})
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Slow disk: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#slow-disk"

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
          summary: "Wrong clock: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#wrong-clock"

      - alert: CoterieCertificateExpires
        expr: max by (job, node) (coterie_warning{reason="certificate_expires"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Certificate expiry: {{ $labels.node }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#certificate-expiry"

      - alert: CoterieLogLinesDropped
        expr: max by (job, node) (coterie_warning{reason="log_lines_dropped"})
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Dropped log messages: {{ $labels.node }} in {{ $labels.job }}"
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

      - alert: CoterieNodeDown
        expr: up{job="coterie"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Unreachable node: {{ $labels.instance }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#unreachable-node"

      - alert: CoterieSeveralClusters
        expr: count by (job) (count by (job, cluster_id) (coterie_info{cluster_id!=""})) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Several clusters: {{ $labels.job }}"
          description: "Each can grant the same lock. Run `coterie status` with the endpoints of all nodes."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#several-clusters"

      - alert: CoterieFewFilesLeft
        expr: process_open_fds{job="coterie"} / process_max_fds{job="coterie"} > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Too many open files: {{ $labels.instance }}"
          description: "Raise LimitNOFILE."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#too-many-open-files"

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
      - alert: CoterieTubeFailing
        expr: max by (job, tube) (last_over_time(coterie_warning{reason="tube_failing"}[1m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Failing tube: {{ $labels.tube }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failing-tube"

      - alert: CoterieJobsDying
        expr: max by (job, tube) (last_over_time(coterie_warning{reason="jobs_failed"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Failed jobs: {{ $labels.tube }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failed-jobs"

      - alert: CoterieWorkersDying
        expr: max by (job, tube) (last_over_time(coterie_warning{reason="workers_dying"}[1m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Workers die: {{ $labels.tube }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#workers-die"

      - alert: CoterieScheduleFailing
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="schedule_failing"}[1m]))
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Failing schedule: {{ $labels.schedule }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failing-schedule"

      - alert: CoterieTasksFailed
        expr: max by (job, pool) (last_over_time(coterie_warning{reason="tasks_failed"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Failed tasks: {{ $labels.pool }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#failed-tasks"

      - alert: CoterieScheduleLate
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="schedule_late"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Late run: {{ $labels.schedule }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#late-run"

      - alert: CoterieRunOverdue
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="run_overdue"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Run does not end: {{ $labels.schedule }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#run-does-not-end"

      - alert: CoterieRunsMissed
        expr: max by (job, schedule) (last_over_time(coterie_warning{reason="runs_missed"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Missed runs: {{ $labels.schedule }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#missed-runs"

      - alert: CoterieTubeBehind
        expr: max by (job, tube) (last_over_time(coterie_warning{reason="tube_behind"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Tube behind: {{ $labels.tube }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#tube-behind"

      - alert: CoterieLockWaitLong
        expr: max by (job, lock) (last_over_time(coterie_warning{reason="lock_wait"}[1m]))
        for: 8m
        labels: {severity: warning}
        annotations:
          summary: "Long wait for a lock: {{ $labels.lock }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-for-a-lock"

      - alert: CoterieSemaphoreBusy
        expr: max by (job, semaphore) (last_over_time(coterie_warning{reason="semaphore_wait"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Long wait for a semaphore: {{ $labels.semaphore }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-for-a-semaphore"

      - alert: CoterieResourceBusy
        expr: max by (job, resource) (last_over_time(coterie_warning{reason="resource_wait"}[1m]))
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Long wait for a ticket: {{ $labels.resource }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-for-a-ticket"

      - alert: CoterieRoomWaitLong
        expr: max by (job, room) (last_over_time(coterie_warning{reason="room_wait"}[1m]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Long wait in a room: {{ $labels.room }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#long-wait-in-a-room"

      - alert: CoterieAccessTokenExpires
        expr: max by (job, token) (last_over_time(coterie_warning{reason="token_expires"}[1m]))
        for: 0s
        labels: {severity: warning}
        annotations:
          summary: "Token expiry: {{ $labels.token }} in {{ $labels.job }}"
          description: "`coterie status` shows the cause and the remedy."
          runbook_url: "{{ $externalLabels.coterie_docs }}docs/pages/reference/warnings.md#token-expiry"
