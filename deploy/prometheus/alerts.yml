# What an operator should hear of. docs/run/alerts.md says of each what it means and what to do.
#
# "page": users notice, or data is less safe than it should be. "ticket": look at it this week.
groups:
  - name: tidemark
    rules:
      # The first line is for prometheus.yml, the others for the pods of deploy/kubernetes. A pod that is gone, or cannot be
      # scheduled, has no `up`: the last part finds the voters that had one within a day.
      - alert: TidemarkNodeDown
        expr: |
          up{job="tidemark"} == 0
            or up{app_kubernetes_io_name="tidemark"} == 0
            or label_replace(
              max by (namespace, statefulset_kubernetes_io_pod_name) (
                max_over_time(up{app_kubernetes_io_name="tidemark", app_kubernetes_io_component="primary"}[1d])
              ) unless on (namespace, statefulset_kubernetes_io_pod_name) up,
              "instance", "$1", "statefulset_kubernetes_io_pod_name", "(.+)"
            )
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }}{{ with $labels.region }} in {{ . }}{{ end }} does not answer"

      - alert: TidemarkNoLeader
        expr: sum by (cluster, cell) (tidemark_log_leading) < 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "nobody leads the cell{{ with $labels.cell }} {{ . }}{{ end }} of {{ $labels.cluster }}: no write is answered"

      - alert: TidemarkTwoLeaders
        expr: sum by (cluster, cell) (tidemark_log_leading) > 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} voters of {{ $labels.cluster }} say that they lead"

      - alert: TidemarkSettingsOld
        expr: tidemark_primary_settings_age_seconds > 60 or tidemark_replica_settings_age_seconds > 60
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has not heard the cluster settings for {{ $value | humanizeDuration }}, and may accept revoked tokens"

      - alert: TidemarkClockWrong
        expr: |
          abs(tidemark_clock_offset_seconds) > 1
          or tidemark_clock_in_doubt == 1
          or abs(tidemark_clock_time_seconds - timestamp(tidemark_clock_time_seconds)) > 30
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the clock of {{ $labels.instance }} disagrees with others: reads and restores by time may be refused"

      - alert: TidemarkLeaderChanges
        expr: changes(tidemark_log_term[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value }} new terms within 15 minutes"

      - alert: TidemarkLeaderResigned
        expr: increase(tidemark_log_resignations_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} resigned as the leader, because it had no working link with a majority"

      - alert: TidemarkLinkBroken
        expr: tidemark_primary_broken_links > 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} does not reach {{ $value }} members of its cell"

      - alert: TidemarkVoterBehind
        expr: |
          max by (cluster, cell) (tidemark_log_committed_index)
            - on (cluster, cell) group_right () tidemark_log_applied_index > 10000
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} entries of the log"

      - alert: TidemarkVoterStalled
        expr: tidemark_primary_stalled_seconds >= 10
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} is behind its cell, and has been stalled for {{ $value | humanizeDuration }}"

      # `increase` misses damage that a new voter finds before its first scrape.
      - alert: TidemarkDatabaseDamaged
        expr: |
          increase(tidemark_primary_damaged_databases_total[1h]) > 0
            or (tidemark_primary_damaged_databases_total > 0 unless tidemark_primary_damaged_databases_total offset 1h)
        labels: {severity: page}
        annotations:
          summary: "a database is damaged, or its files failed, on {{ $labels.instance }}"

      - alert: TidemarkDatabaseCorrupt
        expr: tidemark_history_corrupt_databases > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} databases fail SQLite's integrity check on {{ $labels.instance }}, and so on every copy"

      - alert: TidemarkReplicaStorageFailed
        expr: increase(tidemark_replica_storage_failures_total[15m]) > 0
        labels: {severity: page}
        annotations:
          summary: "files of a replica failed on {{ $labels.instance }} in {{ $labels.region }}"

      - alert: TidemarkReplicaAlone
        expr: tidemark_replica_heartbeat_age_seconds > 10
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.region }} has not heard of the primary for {{ $value | humanizeDuration }}"

      - alert: TidemarkReplicaRefusesSource
        expr: tidemark_replica_refused_sources > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses the node that leads, and may have the newest copy: do not empty it"

      - alert: TidemarkCopiesSetAside
        expr: tidemark_replica_set_aside_folders > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has set aside copies with writes that a restore did not bring back"

      - alert: TidemarkReplicaLags
        expr: tidemark_primary_replica_confirm_lag_seconds > 10
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }} confirms what is {{ $value }} s old"

      - alert: TidemarkReplicaDelaysWrites
        expr: increase(tidemark_primary_holder_lapses_total[15m]) > 1.5
        labels: {severity: ticket}
        annotations:
          summary: "replica {{ $labels.node }} in {{ $labels.region }} keeps letting its read lease lapse, and writes wait for it"

      - alert: TidemarkReplicaBehind
        expr: tidemark_replica_behind_seconds > 30
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} in {{ $labels.region }} is {{ $value | humanizeDuration }} behind"

      - alert: TidemarkReplicaMissing
        expr: |
          count by (cluster) (tidemark_replica_databases)
            > sum by (cluster) (tidemark_primary_replicas or tidemark_replica_children)
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "of {{ $value }} replicas that run, some follow no leader or parent"

      - alert: TidemarkResyncs
        expr: sum by (instance, region) (increase(tidemark_replica_resyncs_total{reason=~"damaged|diverged"}[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }} found a copy that was not what it should be, and repaired it"

      - alert: TidemarkForwardsAbandoned
        expr: increase(tidemark_http_forwards_abandoned_total[10m]) > 0
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} keeps losing requests that it forwards to a leader"

      - alert: TidemarkScrubFailed
        expr: sum by (instance, region) (increase(tidemark_replica_audit_violations_total[1h])) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }} read a copy again and found other bytes than it had written"

      - alert: TidemarkScrubLate
        expr: max by (instance, region) (tidemark_replica_audit_age_seconds or tidemark_primary_audit_age_seconds) > 3 * 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.region }} has a copy that the scrub has not checked for {{ $value | humanizeDuration }}"

      - alert: TidemarkWritesSlow
        expr: |
          histogram_quantile(0.99, sum by (cluster, le) (rate(tidemark_primary_commit_duration_seconds_bucket[5m])))
            > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "one write in a hundred takes {{ $value }} s to commit"

      - alert: TidemarkDiskNearlyFull
        expr: tidemark_disk_free_bytes / tidemark_disk_size_bytes < 0.1
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"

      - alert: TidemarkDiskFull
        expr: tidemark_primary_disk_room_bytes == 0 or increase(tidemark_primary_disk_refusals_total[5m]) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no room for writes, or refuses them for a voter that has none"

      - alert: TidemarkMemoryNearlyFull
        expr: tidemark_memory_used_bytes / tidemark_memory_limit_bytes > 0.85
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its memory"

      - alert: TidemarkFileHandlesNearlyUsed
        expr: tidemark_file_handles_used / tidemark_file_handles_limit > 0.85
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file handles"

      - alert: TidemarkDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (instance, le) (rate(tidemark_log_flush_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "one flush of the log in a hundred takes {{ $value }} s on {{ $labels.instance }}"

      - alert: TidemarkWritesQueue
        expr: tidemark_primary_queued_writes > 100
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} writes queue on {{ $labels.instance }}"

      - alert: TidemarkOverlayGrows
        expr: tidemark_primary_overlay_bytes > 134217728
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} bytes await a majority on {{ $labels.instance }}"

      - alert: TidemarkLogGrows
        expr: tidemark_log_size_bytes > 2147483648
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "the log of {{ $labels.instance }} is not cut: {{ $value }} bytes"

      - alert: TidemarkHistoryPaused
        expr: tidemark_history_paused == 1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} does not keep past states: its disk has no room to spare, or failed"

      - alert: TidemarkHistoryUnproved
        expr: tidemark_history_unproved_databases > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the history of {{ $value }} databases on {{ $labels.instance }} is not what it was"

      - alert: TidemarkHistoryProofLate
        expr: time() - tidemark_history_proved_timestamp_seconds > 24 * 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a history that was not proved for {{ $value | humanizeDuration }}"

      # An incomplete check is repeated after 6 hours.
      - alert: TidemarkIntegrityUnchecked
        expr: tidemark_history_unchecked_databases > 0
        for: 24h
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} cannot finish the integrity check of {{ $value }} databases"

      - alert: TidemarkBackupLate
        expr: time() - (tidemark_history_copied_timestamp_seconds > 0) > 300
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has not backed up for {{ $value | humanizeDuration }}"

      - alert: TidemarkBackupStopped
        expr: tidemark_history_copy_stopped == 1
        for: 15m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} cannot back up: the store refuses, fails or is away"

      - alert: TidemarkBackupGrows
        expr: tidemark_history_copy_unremoved_objects > 0
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: "the store did not remove {{ $value }} old objects of the backup of {{ $labels.instance }}"

      - alert: TidemarkBackupUnproved
        expr: tidemark_history_copy_unproved_databases > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} databases cannot be restored out of the backup of {{ $labels.instance }}"

      - alert: TidemarkBackupProofLate
        expr: time() - (tidemark_history_copy_proved_timestamp_seconds > 0) > 24 * 3600
        for: 15m
        labels: {severity: ticket}
        annotations:
          summary: "nothing was restored out of the backup of {{ $labels.instance }} for {{ $value | humanizeDuration }}, to see whether it can be"

      - alert: TidemarkErrors
        expr: |
          sum by (cluster, region) (rate(tidemark_http_requests_total{status=~"5.."}[5m]))
            / sum by (cluster, region) (rate(tidemark_http_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail in {{ $labels.region }}"

      - alert: TidemarkOverloaded
        expr: sum by (instance, region) (rate(tidemark_http_requests_total{status="429"}[5m])) > 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} turns {{ $value }} requests a second away"

      - alert: TidemarkBookmarksMissed
        expr: |
          sum by (instance, region) (rate(tidemark_replica_waits_total{outcome="missed"}[5m]))
            / sum by (instance, region) (rate(tidemark_replica_waits_total[5m])) > 0.1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the waits for a bookmark are in vain in {{ $labels.region }}"

      - alert: TidemarkLiveQueriesLag
        expr: tidemark_queries_lagging > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "The live queries of {{ $value }} databases lag at {{ $labels.instance }}"

      - alert: TidemarkStreamsWait
        expr: tidemark_changes_waiting_replays > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} streams of changes wait to read the history at {{ $labels.instance }}"
