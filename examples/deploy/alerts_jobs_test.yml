# promtool test rules alerts_jobs_test.yml
# Each instance is a job in one situation. The tests list every alert that fires, so the other instances must be quiet.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: progress and lag
    interval: 1m
    input_series:
      - {series: 'ratified_sdk_source_lag_records{instance="idle"}', values: '0x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="idle"}', values: '7x40'}
      - {series: 'ratified_sdk_source_lag_records{instance="busy"}', values: '1000000x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="busy"}', values: '0+100x40'}
      - {series: 'ratified_sdk_source_lag_records{instance="just-woken"}', values: '0x35 3x4'}
      - {series: 'ratified_sdk_job_records_in_total{instance="just-woken"}', values: '7x40'}
      - {series: 'ratified_sdk_source_lag_records{instance="catching-up"}', values: '9000000-1000x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="catching-up"}', values: '0+1000x40'}
      - {series: 'ratified_sdk_source_lag_records{instance="sink-down"}', values: '0x20 10000x19'}
      - {series: 'ratified_sdk_job_records_in_total{instance="sink-down"}', values: '0+5x20 100x19'}
      - {series: 'ratified_sdk_source_lag_bytes{instance="never-committed"}', values: '512x40'}
      - {series: 'ratified_job_fenced{instance="unpublished"}', values: '0x40'}
      - {series: 'ratified_sdk_oldest_pending_age_seconds{instance="unpublished"}', values: '0+60x40'}
      - {series: 'ratified_sdk_source_lag_records{instance="slow-records"}', values: '1000001+10x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="slow-records"}', values: '0+5x40'}
      - {series: 'ratified_sdk_source_lag_seconds{instance="slow-seconds"}', values: '901+1x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="slow-seconds"}', values: '0+5x40'}
      - {series: 'ratified_sdk_source_lag_bytes{instance="slow-bytes"}', values: '1073741825x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="slow-bytes"}', values: '0+5x40'}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RatifiedJobNoProgress", instance="sink-down"}', value: 1}
          - {labels: '{alertname="RatifiedJobNoProgress", instance="never-committed"}', value: 1}
          - {labels: '{alertname="RatifiedJobNoProgress", instance="unpublished"}', value: 1}
          - {labels: '{alertname="RatifiedJobLagging", instance="slow-records"}', value: 1}
          - {labels: '{alertname="RatifiedJobLagging", instance="slow-seconds"}', value: 1}
          - {labels: '{alertname="RatifiedJobLagging", instance="slow-bytes"}', value: 1}

  - name: exits, restarts and second copies
    interval: 1m
    input_series:
      - {series: 'up{job="node", instance="not-a-job"}', values: '0x40'}
      - {series: 'up{job="orders", instance="exited"}', values: '1x10 0x29'}
      - {series: 'ratified_job_fenced{job="orders", instance="exited", client="orders"}', values: '0x10'}
      - {series: 'ratified_job_restarts_total{instance="one-outage", client="a.t-0"}', values: '0x30 3x9'}
      - {series: 'ratified_job_restarts_total{instance="one-outage", client="a.t-1"}', values: '0x30 3x9'}
      - {series: 'ratified_job_restarts_total{instance="reopening", client="a"}', values: '0+1x40'}
      - {series: 'ratified_sdk_job_records_in_total{instance="deployed"}', values: '0+5x20 0+5x19'}
      - {series: 'ratified_sdk_job_records_in_total{instance="crashing"}', values: '9 1 9 1 9 1 9 1+1x33'}
      - {series: 'ratified_job_fenced{instance="owner", client="a"}', values: '0x40'}
      - {series: 'ratified_job_fenced{instance="loser", client="a"}', values: '0x30 1x9'}
      - {series: 'ratified_kafka_foreign_consumers{instance="alone"}', values: '0x39 1'}
      - {series: 'ratified_kafka_foreign_consumers{instance="shared"}', values: '0x30 1x9'}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RatifiedJobDown", instance="exited"}', value: 1}
          - {labels: '{alertname="RatifiedJobRestarting", instance="reopening"}', value: 1}
          - {labels: '{alertname="RatifiedJobRestarting", instance="crashing"}', value: 1}
          - {labels: '{alertname="RatifiedJobFenced", instance="loser"}', value: 1}
          - {labels: '{alertname="RatifiedKafkaForeignConsumer", instance="shared"}', value: 1}

  - name: standbys and outages
    interval: 1m
    input_series:
      - {series: 'ratified_job_active{job="healthy", instance="active", client="a"}', values: '1x40'}
      - {series: 'ratified_job_active{job="healthy", instance="waiting", client="a"}', values: '0x40'}
      - {series: 'ratified_job_fenced{job="healthy", instance="waiting", client="a"}', values: '0x40'}
      - {series: 'ratified_job_active{job="failover", instance="old", client="a"}', values: '1x37 stale'}
      - {series: 'ratified_job_active{job="failover", instance="new", client="a"}', values: '0x39 1'}
      - {series: 'ratified_job_active{job="only-waiting", instance="idle", client="a"}', values: '1x30 0x9'}
      - {series: 'ratified_job_active{job="gone", instance="lost", client="a"}', values: '1x30 stale'}
      - {series: 'ratified_sdk_source_unreachable{job="source-down", instance="i"}', values: '0x30 1x9'}
      - {series: 'ratified_job_outage{job="retrying", instance="i", client="a"}', values: '0x30 1x9'}
      - {series: 'ratified_job_outage{job="short-outage", instance="i", client="a"}', values: '0x37 1x2'}
      - {series: 'ratified_store_up{job="ratifyd", instance="postgres"}', values: '1x30 0x9'}
      - {series: 'ratified_store_up{job="ratifyd-up", instance="disk"}', values: '1x40'}
    promql_expr_test:
      - expr: group by (alertname, job, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RatifiedJobNotActive", job="only-waiting", severity="critical"}', value: 1}
          - {labels: '{alertname="RatifiedJobNotActive", job="gone", severity="critical"}', value: 1}
          - {labels: '{alertname="RatifiedJobOutage", job="source-down", severity="critical"}', value: 1}
          - {labels: '{alertname="RatifiedJobOutage", job="retrying", severity="critical"}', value: 1}
          - {labels: '{alertname="RatifiedStoreUnavailable", job="ratifyd", severity="critical"}', value: 1}

  - name: parking and pause
    interval: 1m
    input_series:
      - {series: 'ratified_job_active{job="parked", instance="old", client="a"}', values: '0x30 stale'}
      - {series: 'ratified_job_parked{job="parked", instance="old", client="a"}', values: '1x30 stale'}
      - {series: 'ratified_job_parked{job="parked", instance="new", client="a"}', values: '_x40 1x20 0x20'}
      - {series: 'ratified_job_active{job="parked", instance="new", client="a"}', values: '_x40 0x20 1x20'}
      - {series: 'ratified_job_active{job="paused", instance="i", client="a"}', values: '0x80'}
      - {series: 'ratified_job_paused{job="paused", instance="i", client="a"}', values: '1x80'}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 38m
        exp_samples:
          - {labels: '{alertname="RatifiedJobParked", severity="critical"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 41m
        exp_samples:
          - {labels: '{alertname="RatifiedJobParked", severity="critical"}', value: 1}
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="RatifiedJobPaused", severity="warning"}', value: 1}

  - name: the lag and the source of a parked or paused job
    interval: 1m
    input_series:
      - {series: 'ratified_job_parked{job="parked", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_sdk_source_lag_bytes{job="parked", instance="i"}', values: '0+1000x40'}
      - {series: 'ratified_job_parked{job="parked-source-down", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_sdk_source_unreachable{job="parked-source-down", instance="i"}', values: '1x40'}
      - {series: 'ratified_job_paused{job="paused", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_sdk_source_lag_bytes{job="paused", instance="i"}', values: '0+1000x40'}
      - {series: 'ratified_job_paused{job="paused-source-down", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_sdk_source_unreachable{job="paused-source-down", instance="i"}', values: '1x40'}
      - {series: 'ratified_job_paused{job="paused-far-behind", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_sdk_source_lag_seconds{job="paused-far-behind", instance="i"}', values: '0+60x40'}
      - {series: 'ratified_job_paused{job="just-resumed", instance="i", client="a"}', values: '1x37 0x2'}
      - {series: 'ratified_sdk_source_lag_bytes{job="just-resumed", instance="i"}', values: '0+1000x40'}
      - {series: 'ratified_job_paused{job="stalled-after-resume", instance="i", client="a"}', values: '1x20 0x19'}
      - {series: 'ratified_sdk_source_lag_bytes{job="stalled-after-resume", instance="i"}', values: '0+1000x40'}
      - {series: 'ratified_job_paused{job="outage-beside-pause", instance="i", client="a"}', values: '1x40'}
      - {series: 'ratified_job_outage{job="outage-beside-pause", instance="i", client="b"}', values: '1x40'}
    promql_expr_test:
      - expr: group by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RatifiedJobParked", job="parked"}', value: 1}
          - {labels: '{alertname="RatifiedJobParked", job="parked-source-down"}', value: 1}
          - {labels: '{alertname="RatifiedJobLagging", job="paused-far-behind"}', value: 1}
          - {labels: '{alertname="RatifiedJobNoProgress", job="stalled-after-resume"}', value: 1}
          - {labels: '{alertname="RatifiedJobOutage", job="outage-beside-pause"}', value: 1}

  - name: dead letters
    interval: 1m
    input_series:
      - {series: 'ratified_sdk_rejected_total{instance="none"}', values: '0x90'}
      - {series: 'ratified_sdk_rejected_total{instance="long-ago"}', values: '0x5 4x84'}
      - {series: 'ratified_sdk_rejected_total{instance="recent"}', values: '0x80 1x9'}
      - {series: 'ratified_sdk_rejected_total{instance="first-commit"}', values: '_x80 1x10'}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples:
          - {labels: '{alertname="RatifiedJobDeadLetters", instance="recent"}', value: 1}
          - {labels: '{alertname="RatifiedJobDeadLetters", instance="first-commit"}', value: 1}
