# Prometheus alert rules. Annotations: `runbook` is a page in this repository, `run` the first command to run, `page` the dashboard view.
# In `run`, JOB stands for the job's own command line. A notification can include it as {{ .CommonAnnotations.run }}.
#   promtool check rules alerts.yml; promtool test rules alerts*_test.yml

groups:
  - name: ratified
    rules:
      # Availability.

      - alert: RatifiedDown
        expr: up{job="ratifyd"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is down"
          description: Jobs cannot commit through it. Check its log and exit code, then restart it; it resumes from its store.
          runbook: docs/operations/monitoring.md#alerts
          run: ratify status

      # With etcd, RatifiedEtcdUnavailable gives the cause.
      - alert: RatifiedStoreUnavailable
        expr: ratified_store_up == 0 unless on (job, instance) ratified_etcd_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use its store"
          description: Jobs cannot commit through it. Check its PostgreSQL server or its disk; its log gives the cause.
          runbook: docs/operations/monitoring.md#alerts
          run: ratify status

      - alert: RatifiedTransactionStuck
        expr: ratified_oldest_prepared_age_seconds > 600
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a transaction has been PREPARED for {{ $value | humanizeDuration }}"
          description: Its job stopped between checkpoint and commit, or cannot reach the destination that decides it. A running job that reaches its sinks finishes it without loss. The command shows the owner and the alternatives.
          runbook: docs/operations/backup.md#resolve-a-stuck-transaction
          run: ratify stuck --older-than 10m
          page: "{{ $labels.instance }}/ui#/stuck?olderThanMs=600000"

      - alert: RatifiedDecisionNotApplied
        expr: ratified_oldest_ending_age_seconds > 600
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "a decision has been unacknowledged for {{ $value | humanizeDuration }}"
          description: A participant has not applied it. The command shows which one and when it last polled.
          runbook: docs/operations/backup.md#resolve-a-stuck-transaction
          run: ratify participants
          page: "{{ $labels.instance }}/ui#/participants"

      - alert: RatifiedPartitionUnserved
        expr: ratified_partitions{state="FREE"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} partitions without an owner"
          description: Jobs in these partitions cannot commit. Check etcd, then the coordinators' logs.
          runbook: docs/operations/high-availability.md#failover
          run: ratify status

      - alert: RatifiedDiskShort
        expr: ratified_store_short_of_room == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is out of storage space and rejects new transactions"
          description: Free space on the disk of data_dir, or defragment etcd. The coordinator resumes by itself, but exits with code 3 if its disk fills completely.
          runbook: docs/operations/backup.md#disk-full
          run: ratify status

      - alert: RatifiedDiskFillsUp
        expr: >-
          ratified_disk_free_bytes < 0.1 * ratified_disk_size_bytes
          or ratified_disk_free_bytes and predict_linear(ratified_disk_free_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "the disk of {{ $labels.instance }} has {{ $value | humanize1024 }}B free"
          description: It is over 90% full or will fill within a day. Free space before transactions are rejected.
          runbook: docs/operations/backup.md#disk-full
          run: ratify status

      - alert: RatifiedDiskSlow
        expr: histogram_quantile(0.99, rate(ratified_sync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p99 write latency is {{ $value | humanizeDuration }}"
          description: Every commit waits for this write. Check for other load on the disk or on etcd.
          runbook: docs/operations/monitoring.md#alerts
          run: ratify top

      - alert: RatifiedOverloaded
        expr: sum without (code) (rate(ratified_refusals_total{code=~"OVERLOADED|TOO_MANY_CLIENTS|TOO_MANY_OPEN"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejects requests that exceed its limits"
          description: The error responses name the limit. The command shows the current values.
          runbook: docs/operations/deployment.md#overload
          run: ratify config

      - alert: RatifiedRestartsAgainAndAgain
        expr: changes(process_start_time_seconds{job="ratifyd"}[1h]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} restarted {{ $value }} times in an hour"
          description: The last log line of each run gives the cause.
          runbook: docs/operations/monitoring.md#alerts
          run: ratify status

      # Clusters on etcd.

      - alert: RatifiedEtcdUnavailable
        expr: ratified_etcd_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot use etcd"
          description: This coordinator cannot commit. The command gives the cause.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedEtcdFull
        expr: ratified_etcd_problem{kind=~"quota|alarm"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "etcd is at its quota or has raised an alarm"
          description: New transactions are rejected. Compact and defragment etcd, then disarm the alarm.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedEtcdFillsUp
        expr: ratified_etcd_db_bytes{kind="total"} / ignoring (kind) ratified_etcd_quota_bytes > 0.75
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "an etcd member's file is at {{ $value | humanizePercentage }} of the quota"
          description: New transactions are rejected at 90%. Check compaction, then defragment etcd.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedEtcdCompactionFailing
        expr: ratified_etcd_problem{kind="compaction"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot compact etcd"
          description: etcd will fill up. Enable etcd's auto-compaction and set etcd_compact_interval_seconds = 0, or grant etcd_user the root role.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedEtcdSizeUnknown
        expr: ratified_etcd_problem{kind="size_unknown"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may not read etcd's database size"
          description: The quota guard cannot work. Grant etcd_user the root role, or replace this rule with one on etcd's own metrics.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedEtcdEndpointUnusable
        expr: ratified_etcd_problem{kind="endpoint"} == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot use one of its etcd endpoints"
          description: The member is down, misconfigured or in another etcd cluster. The command names it.
          runbook: docs/operations/high-availability.md#etcd-problems
          run: ratify status

      - alert: RatifiedPeerUnreachable
        expr: sum without (result) (rate(ratified_forwards_total{result=~"unreached|cut"}[5m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot forward requests to another coordinator"
          description: Check advertise_url, peers and the certificates. The command gives the cause.
          runbook: docs/operations/high-availability.md#set-up-three-coordinators
          run: ratify status

      # Risk of lost or duplicated output.

      - alert: RatifiedStoreChanged
        expr: increase(ratified_refusals_total{code=~"STORE_CHANGED|EPOCH_UNKNOWN"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a job expects a different store than the one at {{ $labels.instance }}"
          description: The store was rolled back, or the job uses the wrong coordinator, and the job has stopped. Find the right store. Renaming the job would duplicate output.
          runbook: docs/operations/backup.md#store-changed
          run: ratify clients

      - alert: RatifiedOutcomeGone
        expr: increase(ratified_outcome_lookups_total{result="expired"}[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a client requested an expired outcome"
          description: A job resumed from a checkpoint older than the retention. Raise transaction_meta_persist_count and transaction_meta_persist_time_in_hour.
          runbook: docs/guarantees.md#retention
          run: ratify config

      - alert: RatifiedTwoOwners
        expr: increase(ratified_fenced_calls_total[10m]) > 5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "two jobs use the same client name"
          description: They keep fencing each other. The coordinator's log names both; stop one.
          runbook: docs/operations/runbook.md#a-second-copy
          run: ratify watch

      - alert: RatifiedBackupMissing
        expr: >-
          time() - max_over_time(ratified_last_backup_timestamp_seconds[2d]) > 36 * 3600
          and on (instance, job) up{job="ratifyd"} offset 36h == 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had no backup for 36 hours"
          description: A disk failure would lose everything since the last backup. Remove this rule if the store is in etcd.
          runbook: docs/operations/backup.md#back-up
          run: ratify backup ratified.rbk

      # Security.

      - alert: RatifiedCertificateExpires
        expr: ratified_certificate_expires_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: Replace tls_certificate and tls_key before clients reject them. No restart is needed.
          runbook: docs/operations/deployment.md#rotation
          run: ratify status

      - alert: RatifiedFileNotTaken
        expr: ratified_reload_success == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot reload a changed file"
          description: The token file or a TLS file is invalid; the log names it. The previous version stays in use, but a restart would fail.
          runbook: docs/operations/deployment.md#rotation
          run: ratify config

      - alert: RatifiedCallersTurnedAway
        expr: sum without (code) (increase(ratified_refusals_total{code=~"UNAUTHENTICATED|FORBIDDEN"}[10m])) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} rejected {{ $value | humanize }} unauthorized requests in ten minutes"
          description: Check for an expired or removed token, a missing permission or an unknown caller. An affected job cannot commit.
          runbook: docs/operations/deployment.md#permissions
          run: ratify stuck

      - alert: RatifiedOpenToStrangers
        expr: ratified_insecure_listener == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} accepts remote connections with TLS or authentication disabled"
          description: Anyone on the network may be able to commit or abort transactions. Set tls_certificate, tls_key and token_file, or silence this on a trusted network.
          runbook: docs/operations/deployment.md#tls
          run: ratify config

      - alert: RatifiedLogIncomplete
        expr: increase(ratified_log_lines_dropped_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped log lines"
          description: The reader of its stderr is stopped or too slow. Operator actions are still in the audit log.
          runbook: docs/operations/monitoring.md#alerts
          run: ratify audit

  # Jobs export these metrics, so scrape them too.
  - name: ratified-jobs
    rules:
      - alert: RatifiedJobDown
        expr: up == 0 and on (job, instance) last_over_time(ratified_job_fenced[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the job at {{ $labels.instance }} is down"
          description: Its last log line gives the cause and the command that resolves it. Silence this for a day if the job was stopped on purpose.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      # This also covers a pod that is gone, and whose replacement cannot start.
      - alert: RatifiedJobNotActive
        expr: >-
          group by (job, client) (last_over_time(ratified_job_active[1d]))
          unless on (job, client) ratified_job_active == 1
          unless on (job, client) last_over_time((max by (job, client) (ratified_job_parked))[1h:30s]) == 1
          unless on (job, client) last_over_time((max by (job, client) (ratified_job_paused))[1h:30s]) == 1
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "no copy runs the job {{ $labels.client }}"
          description: Every copy is down, fenced or waiting. If status names a command that holds the job, wait for that command or end it; a restart does not help. Otherwise read the copies' logs, and restart one. Silence this for a day if the job was stopped on purpose.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      # The subquery keeps the last state for an hour while no pod reports one.
      - alert: RatifiedJobParked
        expr: last_over_time((max by (job, client) (ratified_job_parked))[1h:30s]) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "an error has parked the job {{ $labels.client }}"
          description: Its processes are up, but it commits nothing. The command shows the cause and the remedy.
          runbook: docs/operations/runbook.md#a-parked-job
          run: JOB status

      - alert: RatifiedJobPaused
        expr: last_over_time((max by (job, client) (ratified_job_paused))[1h:30s]) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "the job {{ $labels.client }} has been paused for an hour"
          description: Its unread input can expire, and a replication slot keeps growing. The command shows who paused it and why.
          runbook: docs/operations/runbook.md#pause
          run: JOB status

      # The lag of an unreachable source is unknown, so RatifiedJobNoProgress cannot see its input.
      # A parked or paused job has its own alert, and a pause is often for the source's maintenance.
      - alert: RatifiedJobOutage
        expr: >-
          group by (job, instance) (
            ratified_job_outage == 1
            or (ratified_sdk_source_unreachable > 0 unless on (job, instance) (ratified_job_parked == 1 or ratified_job_paused == 1))
          )
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "the job at {{ $labels.instance }} cannot reach its source or its destination"
          description: It retries by itself. The job's log names the server and the cause.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      # An idle job has no lag. Raise both durations for a job whose checkpoint interval exceeds ten minutes.
      # The lag covers a whole process, so it is ignored while any job of that process is parked or paused.
      - alert: RatifiedJobNoProgress
        expr: >-
          (
            group by (job, instance) (
              ratified_sdk_source_lag_records > 0 or ratified_sdk_source_lag_bytes > 0 or ratified_sdk_source_lag_seconds > 0
            )
            unless on (job, instance) increase(ratified_sdk_job_records_in_total[5m]) > 0
            unless on (job, instance) (ratified_job_parked == 1 or ratified_job_paused == 1)
          )
          or group by (job, instance) (ratified_sdk_oldest_pending_age_seconds > 300 and on (job, instance) ratified_job_fenced)
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "the job at {{ $labels.instance }} has input waiting and publishes nothing"
          description: Its destination, coordinator or transform is blocked. The job's log names the call that it retries.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      # A backlog that shrinks needs no operator. This also fires for a parked or paused job, whose input can expire.
      - alert: RatifiedJobLagging
        expr: >-
          group by (job, instance) (
            (ratified_sdk_source_lag_seconds > 900 and deriv(ratified_sdk_source_lag_seconds[15m]) >= 0)
            or (ratified_sdk_source_lag_records > 1e6 and deriv(ratified_sdk_source_lag_records[15m]) >= 0)
            or (ratified_sdk_source_lag_bytes > 1024 ^ 3 and deriv(ratified_sdk_source_lag_bytes[15m]) >= 0)
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "the job at {{ $labels.instance }} lags and is not catching up"
          description: The lag exceeds 15 minutes, a million records or 1 GiB. The job is too slow, blocked, parked or paused. Unread input is lost when the source's retention ends.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      - alert: RatifiedJobRestarting
        expr: >-
          max by (job, instance) (increase(ratified_job_restarts_total[15m])) > 5
          or max by (job, instance) (resets(ratified_sdk_job_records_in_total[1h])) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "the job at {{ $labels.instance }} keeps restarting"
          description: It reopens after temporary failures, or its process exits. The job's log gives each cause.
          runbook: docs/operations/runbook.md#a-stalled-job
          run: JOB status

      - alert: RatifiedJobFenced
        expr: ratified_job_fenced == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "another instance has taken {{ $labels.client }} over from {{ $labels.instance }}"
          description: Two processes use this job name. The command shows the current owner; stop the copy that should not run.
          runbook: docs/operations/runbook.md#a-second-copy
          run: JOB status

      # The second half covers a counter whose first sample is above zero.
      - alert: RatifiedJobDeadLetters
        expr: >-
          increase(ratified_sdk_rejected_total[1h]) > 0
          or (ratified_sdk_rejected_total > 0 unless last_over_time(ratified_sdk_rejected_total[1d] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: "the job at {{ $labels.instance }} wrote dead letters in the last hour"
          description: These inputs are missing from the output. Fix them or the job, then redrive them.
          runbook: docs/operations/runbook.md#redrive
          run: JOB redrive FILE --dry-run

      - alert: RatifiedKafkaForeignConsumer
        expr: ratified_kafka_foreign_consumers > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "another consumer holds partitions in the Kafka group of the job at {{ $labels.instance }}"
          description: The job does not read those partitions. Its log names the consumer; stop it, or give it another group id.
          runbook: docs/operations/runbook.md#a-second-copy
          run: JOB status

      - alert: RatifiedSlotRetainsWal
        expr: ratified_sdk_cdc_retained_wal_bytes > 5 * 1024 ^ 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "replication slot {{ $labels.slot }} retains {{ $value | humanize1024 }}B of WAL"
          description: The job is blocked or lagging, or the source has a long transaction. The source's disk can fill, or the slot can be lost.
          runbook: docs/connectors/postgresql-cdc.md#the-slot
          run: ratify stuck

      - alert: RatifiedSlotUnattended
        expr: group by (slot) (last_over_time(ratified_sdk_cdc_retained_wal_bytes[1d])) unless on (slot) ratified_sdk_cdc_retained_wal_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "no job reports on replication slot {{ $labels.slot }}"
          description: The source retains WAL while the job is down. Restart the job, or retire the slot and silence this for a day.
          runbook: docs/connectors/postgresql-cdc.md#the-slot
          run: ratify stuck
