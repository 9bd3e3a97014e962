# promtool test rules alerts_days_test.yml
# What takes days: in steps of an hour.

rule_files: [alerts.yml]
evaluation_interval: 1h

tests:
  # Three days. `well` backs up each day, also over a restart, after which the number is 0 until the next backup; `new` has
  # been there for a day.
  - interval: 1h
    input_series:
      - {series: 'up{job="ratifyd", instance="well"}', values: '1x72'}
      - {series: 'up{job="ratifyd", instance="ill"}', values: '1x72'}
      - {series: 'up{job="ratifyd", instance="new"}', values: '_x47 1x24'}
      - {series: 'ratified_last_backup_timestamp_seconds{job="ratifyd", instance="well"}', values: '0x23 86400x23 172800x20 0x3'}
      - {series: 'ratified_last_backup_timestamp_seconds{job="ratifyd", instance="ill"}', values: '0x23 86400x48'}
      - {series: 'ratified_last_backup_timestamp_seconds{job="ratifyd", instance="new"}', values: '_x47 0x24'}
    promql_expr_test:
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 72h
        exp_samples:
          - {labels: '{alertname="RatifiedBackupMissing", instance="ill"}', value: 1}
