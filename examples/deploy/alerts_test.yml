# promtool test rules alerts_test.yml
# `well` does what it should, `edge` is at the bound of each rule and not beyond, `ill` has everything at once.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="ratifyd", instance="well"}', values: '1x90'}
      - {series: 'up{job="ratifyd", instance="ill"}', values: '0x90'}
      - {series: 'ratified_oldest_prepared_age_seconds{instance="edge"}', values: '600x90'}
      - {series: 'ratified_oldest_prepared_age_seconds{instance="ill"}', values: '601x90'}
      - {series: 'ratified_oldest_ending_age_seconds{instance="edge"}', values: '600x90'}
      - {series: 'ratified_oldest_ending_age_seconds{instance="ill"}', values: '601x90'}
      - {series: 'ratified_partitions{instance="well", state="FREE"}', values: '0x90'}
      - {series: 'ratified_partitions{instance="well", state="HELD"}', values: '4x90'}
      - {series: 'ratified_partitions{instance="ill", state="FREE"}', values: '1x90'}
      - {series: 'ratified_store_short_of_room{instance="well"}', values: '0x90'}
      - {series: 'ratified_store_short_of_room{instance="ill"}', values: '1x90'}
      - {series: 'ratified_disk_size_bytes{instance="edge"}', values: '1000x90'}
      - {series: 'ratified_disk_free_bytes{instance="edge"}', values: '100x90'}
      - {series: 'ratified_disk_size_bytes{instance="ill"}', values: '1000x90'}
      - {series: 'ratified_disk_free_bytes{instance="ill"}', values: '99x90'}
      # Of a large disk, what is left in a day.
      - {series: 'ratified_disk_size_bytes{instance="well"}', values: '10000x90'}
      - {series: 'ratified_disk_free_bytes{instance="well"}', values: '9000-1x90'}
      - {series: 'ratified_disk_size_bytes{instance="soon"}', values: '10000x90'}
      - {series: 'ratified_disk_free_bytes{instance="soon"}', values: '9000-7x90'}
      - {series: 'ratified_sync_seconds_bucket{instance="edge", le="0.5"}', values: '0+99x90'}
      - {series: 'ratified_sync_seconds_bucket{instance="edge", le="+Inf"}', values: '0+100x90'}
      - {series: 'ratified_sync_seconds_bucket{instance="ill", le="0.5"}', values: '0+98x90'}
      - {series: 'ratified_sync_seconds_bucket{instance="ill", le="1"}', values: '0+100x90'}
      - {series: 'ratified_sync_seconds_bucket{instance="ill", le="+Inf"}', values: '0+100x90'}
      - {series: 'ratified_refusals_total{instance="well", code="OVERLOADED"}', values: '7x90'}
      - {series: 'ratified_refusals_total{instance="ill", code="OVERLOADED"}', values: '0+1x90'}
      - {series: 'ratified_refusals_total{instance="well", code="STORE_CHANGED"}', values: '7x90'}
      - {series: 'ratified_refusals_total{instance="ill", code="STORE_CHANGED"}', values: '0x85 1x5'}
      - {series: 'ratified_refusals_total{instance="edge", code="FORBIDDEN"}', values: '0+1x90'}
      - {series: 'ratified_refusals_total{instance="ill", code="FORBIDDEN"}', values: '0+1x90'}
      - {series: 'ratified_refusals_total{instance="ill", code="UNAUTHENTICATED"}', values: '0+1x90'}
      - {series: 'process_start_time_seconds{job="ratifyd", instance="edge"}', values: '0x60 1 2 3x30'}
      - {series: 'process_start_time_seconds{job="ratifyd", instance="ill"}', values: '0x60 1 2 3 4x30'}
      - {series: 'ratified_outcome_lookups_total{instance="well", result="expired"}', values: '7x90'}
      - {series: 'ratified_outcome_lookups_total{instance="ill", result="expired"}', values: '0x85 1x5'}
      - {series: 'ratified_fenced_calls_total{instance="edge"}', values: '0x74 1 2 3 4 5x15'}
      - {series: 'ratified_fenced_calls_total{instance="ill"}', values: '0+1x90'}
      # 14 days behind the 90th minute.
      - {series: 'ratified_certificate_expires_timestamp_seconds{instance="edge"}', values: '1215000x90'}
      - {series: 'ratified_certificate_expires_timestamp_seconds{instance="ill"}', values: '1214999x90'}
      - {series: 'ratified_reload_success{instance="well"}', values: '1x90'}
      - {series: 'ratified_reload_success{instance="ill"}', values: '0x90'}
      - {series: 'ratified_insecure_listener{instance="well"}', values: '0x90'}
      - {series: 'ratified_insecure_listener{instance="ill"}', values: '1x90'}
      - {series: 'ratified_log_lines_dropped_total{instance="well"}', values: '7x90'}
      - {series: 'ratified_log_lines_dropped_total{instance="ill"}', values: '0x85 1x5'}
      - {series: 'ratified_etcd_up{instance="well"}', values: '1x88 0 1'}
      - {series: 'ratified_etcd_up{instance="ill"}', values: '0x90'}
      - {series: 'ratified_etcd_problem{instance="well", kind="quota"}', values: '0x90'}
      - {series: 'ratified_etcd_problem{instance="ill", kind="quota"}', values: '1x90'}
      - {series: 'ratified_etcd_problem{instance="well", kind="compaction"}', values: '0x90'}
      - {series: 'ratified_etcd_problem{instance="ill", kind="compaction"}', values: '1x90'}
      - {series: 'ratified_etcd_problem{instance="well", kind="size_unknown"}', values: '0x90'}
      - {series: 'ratified_etcd_problem{instance="ill", kind="size_unknown"}', values: '1x90'}
      - {series: 'ratified_etcd_problem{instance="well", kind="endpoint"}', values: '0x90'}
      - {series: 'ratified_etcd_problem{instance="ill", kind="endpoint"}', values: '1x90'}
      - {series: 'ratified_etcd_quota_bytes{instance="edge"}', values: '1000x90'}
      - {series: 'ratified_etcd_db_bytes{instance="edge", kind="total"}', values: '750x90'}
      - {series: 'ratified_etcd_quota_bytes{instance="ill"}', values: '1000x90'}
      - {series: 'ratified_etcd_db_bytes{instance="ill", kind="total"}', values: '751x90'}
      - {series: 'ratified_forwards_total{instance="well", result="unreached"}', values: '0x85 9x5'}
      - {series: 'ratified_forwards_total{instance="ill", result="unreached"}', values: '0+1x90'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing", instance!="ill"}
        eval_time: 90m
        exp_samples:
          - {labels: 'ALERTS{alertname="RatifiedDiskFillsUp", alertstate="firing", instance="soon", severity="warning"}', value: 1}
      - expr: group by (alertname) (ALERTS{alertstate="firing", instance="ill"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RatifiedCallersTurnedAway"}', value: 1}
          - {labels: '{alertname="RatifiedCertificateExpires"}', value: 1}
          - {labels: '{alertname="RatifiedDecisionNotApplied"}', value: 1}
          - {labels: '{alertname="RatifiedDiskFillsUp"}', value: 1}
          - {labels: '{alertname="RatifiedDiskShort"}', value: 1}
          - {labels: '{alertname="RatifiedDiskSlow"}', value: 1}
          - {labels: '{alertname="RatifiedDown"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdUnavailable"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdFull"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdFillsUp"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdCompactionFailing"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdSizeUnknown"}', value: 1}
          - {labels: '{alertname="RatifiedEtcdEndpointUnusable"}', value: 1}
          - {labels: '{alertname="RatifiedPeerUnreachable"}', value: 1}
          - {labels: '{alertname="RatifiedFileNotTaken"}', value: 1}
          - {labels: '{alertname="RatifiedLogIncomplete"}', value: 1}
          - {labels: '{alertname="RatifiedOpenToStrangers"}', value: 1}
          - {labels: '{alertname="RatifiedOutcomeGone"}', value: 1}
          - {labels: '{alertname="RatifiedOverloaded"}', value: 1}
          - {labels: '{alertname="RatifiedPartitionUnserved"}', value: 1}
          - {labels: '{alertname="RatifiedRestartsAgainAndAgain"}', value: 1}
          - {labels: '{alertname="RatifiedStoreChanged"}', value: 1}
          - {labels: '{alertname="RatifiedTransactionStuck"}', value: 1}
          - {labels: '{alertname="RatifiedTwoOwners"}', value: 1}

  - interval: 1m
    input_series:
      - {series: 'ratified_sdk_cdc_retained_wal_bytes{slot="edge"}', values: '5368709120x40'}
      - {series: 'ratified_sdk_cdc_retained_wal_bytes{slot="blocked"}', values: '5368709121x40'}
      - {series: 'ratified_sdk_cdc_retained_wal_bytes{slot="down"}', values: '0x5'}
    promql_expr_test:
      - expr: group by (alertname, slot) (ALERTS{alertstate="firing", slot!=""})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RatifiedSlotRetainsWal", slot="blocked"}', value: 1}
          - {labels: '{alertname="RatifiedSlotUnattended", slot="down"}', value: 1}
