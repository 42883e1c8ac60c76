# Tests that span days, for which an evaluation every 15 s would be too slow: promtool test rules days.test.yaml
rule_files: [../holdfast/rules/alerts.yaml]
evaluation_interval: 1h

tests:
  - name: an outage of the public address outlasts the day of the last success, and ends with the next
    interval: 1h
    input_series:
      - {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x80}
      - {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1 0x71 1}
    promql_expr_test:
      - {expr: 'max(holdfast:address_outage)', eval_time: 72h, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'max(holdfast:address_outage)', eval_time: 73h, exp_samples: [{labels: '{}', value: 0}]}

  - name: the successes of an old address do not count for a new one
    interval: 1h
    input_series:
      - {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x10}
      - {series: 'minca_host_public_address_healthy{job="holdfast", instance="f", address="old"}', values: 1x3 stale}
      - {series: 'minca_host_public_address_healthy{job="holdfast", instance="f", address="new"}', values: _x4 0x6}
    promql_expr_test:
      - {expr: 'max(holdfast:address_outage)', eval_time: 6h, exp_samples: [{labels: '{}', value: 0}]}
