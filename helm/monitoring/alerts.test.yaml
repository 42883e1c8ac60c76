# Unit tests of the alerting rules: promtool test rules alerts.test.yaml
#
# Each test lists ALL firing alerts, so it also shows that no other alert fires.
# Samples are a minute apart: `5x10` is eleven samples of 5, and `0+2x10` counts from 0 to 20.
rule_files: [../holdfast/rules/alerts.yaml]
evaluation_interval: 1m
group_eval_order: [holdfast-health, holdfast-slo, holdfast-cluster, holdfast-storage, holdfast-saturation, holdfast-billing]

tests:
  - name: an idle host
    interval: 1m
    input_series:
      - &up {series: 'up{job="holdfast", instance="a"}', values: 1x480}
      - &role {series: 'minca_host_build_info{job="holdfast", instance="a", role="all"}', values: 1x480}
      - &shards {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 64x480}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0x60}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x60}
      - {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0x60}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0x60}
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x60}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x60}
      - {series: 'minca_host_handshakes_waiting{job="holdfast", instance="a"}', values: 0x60}
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="error"}', values: 0x60}
      - {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="error"}', values: 0x60}
      - {series: 'minca_host_database_rollbacks_total{job="holdfast", instance="a"}', values: 0x60}
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x60}
    promql_expr_test:
      - {expr: &firing 'sum without (alertstate) (ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: []}
      - {expr: *firing, eval_time: 1h, exp_samples: []}

  - name: a quiet host whose few requests all fail or are slow
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0+0.25x60}
      - {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0+1x60}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: []}
      - {expr: *firing, eval_time: 1h, exp_samples: []}

  - name: a busy, healthy host with misbehaving clients
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+1000x120}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0+1x120}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="client", result="unauthorized"}', values: 0+5000x120}
      - {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0+1000x120}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0+990x120}
      - {series: 'minca_host_http_requests_total{job="holdfast", instance="a", route="host", code="200"}', values: 0+100x120}
      - {series: 'minca_host_http_requests_total{job="holdfast", instance="a", route="host", code="429"}', values: 0+100x120}
      - {series: 'minca_host_http_requests_total{job="holdfast", instance="a", route="host", code="503"}', values: 0+1x120}
      - {series: 'minca_host_connection_limit_hits_total{job="holdfast", instance="a", limit="sockets_per_address"}', values: 0+100x120}
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="ok"}', values: 0+1000x120}
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="error"}', values: 0+1x120}
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="ok"}', values: 0+1000x120}
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="cancelled"}', values: 0+10x120}
      - {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="ok"}', values: 0+100x120}
      - {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="error"}', values: 0+1x120}
      - {series: 'minca_host_backup_lag_seconds{job="holdfast", instance="a", operation="flush"}', values: 300x120}
      - {series: 'minca_host_backup_lag_threshold_seconds{job="holdfast", instance="a", operation="flush"}', values: 660x120}
      - {series: 'minca_host_backup_lag_seconds{job="holdfast", instance="a", operation="compaction"}', values: 43200x120}
      - {series: 'minca_host_backup_lag_threshold_seconds{job="holdfast", instance="a", operation="compaction"}', values: 86400x120}
      - {series: 'minca_host_scrubs_total{job="holdfast", instance="a", result="ok"}', values: 0+1x120}
      - {series: 'minca_host_scrub_oldest_age_seconds{job="holdfast", instance="a"}', values: 604800x120}
      - {series: 'minca_host_retention_clock_lag_seconds{job="holdfast", instance="a"}', values: 60x120}
      - {series: 'minca_host_sockets{job="holdfast", instance="a", state="open"}', values: 800x120}
      - {series: 'minca_host_sockets_limit{job="holdfast", instance="a"}', values: 1000x120}
      - {series: 'minca_host_cpu_pool_busy_seconds_total{job="holdfast", instance="a"}', values: 0+90x120}
      - {series: 'minca_host_cpu_pool_threads{job="holdfast", instance="a"}', values: 2x120}
      - {series: 'minca_host_database_pool_wait_duration_seconds_sum{job="holdfast", instance="a", pool="general"}', values: 0+10x120}
      - {series: 'minca_host_database_pool_wait_duration_seconds_count{job="holdfast", instance="a", pool="general"}', values: 0+1000x120}
    promql_expr_test:
      - {expr: *firing, eval_time: 2h, exp_samples: []}

  - name: a rolling update
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1x30 0 1x20}
      - {series: 'minca_host_build_info{job="holdfast", instance="a", role="front"}', values: 1x30 stale 1x20}
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x30 stale 1860x20}
      - {series: 'up{job="holdfast", instance="b"}', values: 1x32 0 stale}
      - {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 64x32 stale}
      - {series: 'up{job="holdfast", instance="c"}', values: _x33 0 1x20}
      - {series: 'minca_host_shards_owned{job="holdfast", instance="c"}', values: _x34 0 64x20}
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="c"}', values: _x34 64 0x20}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+100x30 stale 2000+100x20}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x30 stale 0 0 25x18}
      - {series: 'minca_host_link_failures_total{job="holdfast", instance="a", reason="connect"}', values: 0x32 5 9x18}
    promql_expr_test:
      - {expr: *firing, eval_time: 31m, exp_samples: []}
      - {expr: *firing, eval_time: 33m, exp_samples: []}
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - {expr: *firing, eval_time: 35m, exp_samples: []}
      - {expr: *firing, eval_time: 36m, exp_samples: []}
      - {expr: *firing, eval_time: 37m, exp_samples: []}
      - {expr: *firing, eval_time: 40m, exp_samples: []}
      - {expr: *firing, eval_time: 50m, exp_samples: []}

  - name: a one-minute database failover
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="ok"}', values: 0+100x10 1000+100x20}
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="error"}', values: 0x10 500x20}
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="error"}', values: 0x10 500x20}
      - {series: 'minca_host_job_failing_items{job="holdfast", instance="a", name="flush"}', values: 0x10 3 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 11m, exp_samples: []}
      - {expr: *firing, eval_time: 12m, exp_samples: []}
      - {expr: *firing, eval_time: 16m, exp_samples: []}

  - name: a burst of failed handshakes is critical, and becomes a warning when it ends
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+100x90}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x60 50+50x9 500x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 1h, exp_samples: []}
      - expr: *firing
        eval_time: 68m
        exp_samples:
          - {labels: '{alertname="HoldfastAvailabilityBudgetBurn", severity="critical", job="holdfast"}', value: 1}
      - expr: *firing
        eval_time: 76m
        exp_samples:
          - {labels: '{alertname="HoldfastAvailabilityBudgetBurn", severity="warning", job="holdfast"}', value: 1}

  - name: 1% of handshakes fail
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+990x360}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0+10x360}
    promql_expr_test:
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="HoldfastAvailabilityBudgetBurn", severity="warning", job="holdfast"}', value: 1}

  - name: a burst of slow writes is critical, and becomes a warning when it ends
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0+100x90}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0+100x60 6000x14 6100+100x15}
    promql_expr_test:
      - {expr: *firing, eval_time: 1h, exp_samples: []}
      - expr: *firing
        eval_time: 74m
        exp_samples:
          - {labels: '{alertname="HoldfastWriteLatencyBudgetBurn", severity="critical", job="holdfast"}', value: 1}
      - expr: *firing
        eval_time: 81m
        exp_samples:
          - {labels: '{alertname="HoldfastWriteLatencyBudgetBurn", severity="warning", job="holdfast"}', value: 1}

  - name: 10% of writes are slow, in Prometheus 3
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0+100x360}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1.0"}', values: 0+90x360}
      - {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="10.0"}', values: 0+100x360}
    promql_expr_test:
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="HoldfastWriteLatencyBudgetBurn", severity="warning", job="holdfast"}', value: 1}

  - name: the hosting API fails
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_http_requests_total{job="holdfast", instance="a", route="host", code="200"}', values: 0+9x20}
      - {series: 'minca_host_http_requests_total{job="holdfast", instance="a", route="host", code="503"}', values: 0+1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastHostingApiErrors", severity="warning", job="holdfast"}', value: 1}

  - name: one of two installations is down
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'up{job="holdfast/other", instance="b"}', values: 0x20}
      - {series: 'up{job="unrelated", instance="c"}', values: 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 3m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastDown", severity="critical", job="holdfast/other"}', value: 1}

  - name: all targets have disappeared
    interval: 1m
    input_series:
      - {series: 'up{job="holdfast", instance="a"}', values: 1 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="HoldfastDown", severity="critical"}', value: 1}

  - name: one process is down
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'up{job="holdfast", instance="b"}', values: 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastTargetDown", severity="warning", job="holdfast", instance="b"}', value: 1}

  - name: a crash loop
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x4 300x4 600x4 900x4 1200x4}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HoldfastRestarting", severity="warning", job="holdfast", instance="a"}', value: 1}

  - name: only workers are left
    interval: 1m
    input_series:
      - *up
      - *shards
      - {series: 'minca_host_build_info{job="holdfast", instance="a", role="worker"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastNoFrontEnd", severity="critical", job="holdfast"}', value: 1}

  - name: only front-ends are left, while another installation has workers
    interval: 1m
    input_series:
      - *up
      - {series: 'minca_host_build_info{job="holdfast", instance="a", role="front"}', values: 1x10}
      - {series: 'minca_host_shards_owned{job="holdfast/other", instance="b"}', values: 64x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}

  - name: the workers have lost their leases
    interval: 1m
    input_series:
      - *up
      - *role
      - {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}

  - name: shards stay unowned
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 8x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - {labels: '{alertname="HoldfastShardsUnowned", severity="critical", job="holdfast"}', value: 1}

  - name: the link is blocked
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_link_failures_total{job="holdfast", instance="a", reason="connect"}', values: 0+10x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="HoldfastWorkerUnreachable", severity="warning", job="holdfast", instance="a"}', value: 1}

  - name: every front-end is running but unready
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="HoldfastNoFrontEnd", severity="critical", job="holdfast"}', value: 1}

  - name: one front-end is cut off from a worker, and later all are
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="a"}', values: 32x10}
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="b"}', values: 0x4 32x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - expr: *firing
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="HoldfastWorkerUnreachable", severity="critical", job="holdfast"}', value: 1}

  - name: a long rolling restart of the workers, with detached sockets at every scrape
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x4 2000x19 0x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x4 10000+10000x19 200000x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="busy"}', values: 0x4 50+50x19 1000x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x35}
    promql_expr_test:
      - {expr: &ever_fired 'max_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 35m, exp_samples: []}

  - name: a worker crashes, and the others take over within the lease TTL
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x9 21 0x20}
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="a"}', values: 0x9 21 0x20}
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x9 30000 0x20}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x10 30000x19}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x30}
    promql_expr_test:
      - {expr: *ever_fired, eval_time: 30m, exp_samples: []}

  - name: a few handshakes fail while many sockets re-attach
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+10x30}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x9 25x20}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x9 10000x20}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x30}
    promql_expr_test:
      - {expr: *ever_fired, eval_time: 30m, exp_samples: []}

  - name: sockets re-attach slowly, and none expires
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x25}
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="a"}', values: 0x25}
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x4 15000-1000x15 0x4}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x4 0+1000x15 15000x4}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x25}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastSocketsDetached", severity="critical", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 20m, exp_samples: []}

  - name: brief handovers do not hide sockets that stay detached
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0 8 0 8 0 8 0 8 0 8 0}
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="a"}', values: 8 0 8 0 8 0 8 0 8 0 8}
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 500x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="HoldfastSocketsDetached", severity="critical", job="holdfast"}', value: 1}

  - name: a few sockets expire on a quiet host
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x9 3 0x35}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x45}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x10 3x34}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="HoldfastSocketsDetached", severity="warning", job="holdfast"}', value: 1}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HoldfastSocketsDetached", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 42m, exp_samples: []}

  - name: many sockets expire, and the outage ends before a handshake fails
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0x11 5000x10}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x22}
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 0x9 5000 0x11}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x22}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0x10 5000x11}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="HoldfastAvailabilityBudgetBurn", severity="critical", job="holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastSocketsDetached", severity="warning", job="holdfast"}', value: 1}

  - name: sockets keep expiring, at 1% of the re-attachments
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0+990x360}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="expired"}', values: 0+10x360}
    promql_expr_test:
      - expr: *firing
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="HoldfastAvailabilityBudgetBurn", severity="warning", job="holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastSocketsDetached", severity="warning", job="holdfast"}', value: 1}

  # With a long lease, sockets stay detached for minutes before they expire.
  - name: detached sockets do not page again while shards are unowned
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 500x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x10}
      - {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 8x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastShardsUnowned", severity="critical", job="holdfast"}', value: 1}

  - name: detached sockets do not page again while shards are unreachable
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 500x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x10}
      - {series: 'minca_host_shards_unreachable{job="holdfast", instance="a"}', values: 8x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastWorkerUnreachable", severity="critical", job="holdfast"}', value: 1}

  - name: detached sockets do not page again while no worker owns a shard
    interval: 1m
    input_series:
      - *up
      - *role
      - {series: 'minca_host_sockets_detached{job="holdfast", instance="a"}', values: 500x10}
      - {series: 'minca_host_reattachments_total{job="holdfast", instance="a", result="attached"}', values: 0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}

  - name: a worker is unhealthy
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_worker_withdrawn{job="holdfast", instance="a"}', values: 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="HoldfastWorkerWithdrawn", severity="warning", job="holdfast", instance="a"}', value: 1}

  - name: settings differ for longer than a rolling update takes
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_settings_differing{job="holdfast", instance="a"}', values: 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastSettingsDiffer", severity="warning", job="holdfast"}', value: 1}

  - name: a certificate is valid for 20 days, then for 5, and then missing
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_tls_certificate_expiry_timestamp_seconds{job="holdfast", instance="a", source="acme"}', values: 1728000x69 432000x69 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 69m, exp_samples: []}
      - expr: *firing
        eval_time: 131m
        exp_samples:
          - {labels: '{alertname="HoldfastCertificateExpiring", severity="warning", job="holdfast"}', value: 1}
      - expr: *firing
        eval_time: 156m
        exp_samples:
          - {labels: '{alertname="HoldfastCertificateExpiring", severity="warning", job="holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastCertificateExpiring", severity="critical", job="holdfast"}', value: 1}

  - name: a scrub repairs a backup
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_scrubs_total{job="holdfast", instance="a", result="repaired"}', values: 0x4 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="HoldfastScrubFoundDamage", severity="warning", job="holdfast"}', value: 1}

  - name: a scrub cannot read an object
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_scrubs_total{job="holdfast", instance="a", result="unreadable"}', values: 0x4 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="HoldfastObjectsUnreadable", severity="warning", job="holdfast"}', value: 1}

  - name: the bucket is replaced by an older copy
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_bucket_outdated_total{job="holdfast", instance="a"}', values: 0x4 1x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="HoldfastBucketOutdated", severity="critical", job="holdfast"}', value: 1}

  - name: a job keeps failing
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_job_failing_items{job="holdfast", instance="a", name="flush"}', values: 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastJobFailing", severity="warning", job="holdfast", name="flush"}', value: 1}

  - name: a space stays stalled
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_stalled_spaces{job="holdfast", instance="a", dependency="refused"}', values: 1x60}
      - {series: 'minca_host_stalled_spaces{job="holdfast", instance="a", dependency="missing"}', values: 1x30 0 1x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="HoldfastSpacesStalled", severity="warning", job="holdfast", dependency="refused"}', value: 1}

  - name: database operations time out
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="ok"}', values: 0+10x10}
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", result="cancelled"}', values: 0+10x10}
      - {series: 'minca_host_database_operations_total{job="holdfast", instance="a", operation="mailbox", result="ok"}', values: 0+1000x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="HoldfastDatabaseErrors", severity="critical", job="holdfast", instance="a"}', value: 1}

  - name: commits fail
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="ok"}', values: 0+9x10}
      - {series: 'minca_host_commits_total{job="holdfast", instance="a", result="error"}', values: 0+1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="HoldfastCommitsFailing", severity="critical", job="holdfast"}', value: 1}

  - name: a rollback while running
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x180}
      - {series: 'minca_host_database_rollbacks_total{job="holdfast", instance="a"}', values: 0x90 1x90}
    promql_expr_test:
      - {expr: *firing, eval_time: 90m, exp_samples: []}
      - expr: *firing
        eval_time: 91m
        exp_samples:
          - {labels: '{alertname="HoldfastDatabaseRollback", severity="critical", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 3h, exp_samples: []}

  - name: a rollback before the first scrape
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x90}
      - {series: 'minca_host_database_rollbacks_total{job="holdfast", instance="a"}', values: 1x90}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastDatabaseRollback", severity="critical", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 90m, exp_samples: []}

  - name: scrubs find damage, at start-up and later
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x480}
      - {series: 'minca_host_scrubs_total{job="holdfast", instance="a", result="damaged"}', values: 1x420 2x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastScrubFoundDamage", severity="critical", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 7h, exp_samples: []}
      - expr: *firing
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="HoldfastScrubFoundDamage", severity="critical", job="holdfast"}', value: 1}

  - name: restores lose segments, at start-up and later
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x480}
      - {series: 'minca_host_segments_lost_total{job="holdfast", instance="a"}', values: 1x420 2x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastSegmentsLost", severity="critical", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 7h, exp_samples: []}
      - expr: *firing
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="HoldfastSegmentsLost", severity="critical", job="holdfast"}', value: 1}

  - name: versions are dropped, at start-up and later
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'process_start_time_seconds{job="holdfast", instance="a"}', values: 0x480}
      - {series: 'minca_host_versions_dropped_total{job="holdfast", instance="a"}', values: 1x420 2x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastVersionsDropped", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 7h, exp_samples: []}
      - expr: *firing
        eval_time: 8h
        exp_samples:
          - {labels: '{alertname="HoldfastVersionsDropped", severity="warning", job="holdfast"}', value: 1}

  - name: devices use another sync version for an hour
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sync_limit_hits_total{job="holdfast", instance="a", limit="unknown_version"}', values: 0+2x60 120x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="HoldfastUnknownSyncVersion", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 80m, exp_samples: []}

  - name: the bucket refuses writes only
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="get", result="ok"}', values: 0+1000x20}
      - {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="error"}', values: 0+5x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HoldfastBucketErrors", severity="warning", job="holdfast", operation="put"}', value: 1}

  - name: backups fall behind
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_backup_lag_seconds{job="holdfast", instance="a", operation="flush"}', values: 0+60x30}
      - {series: 'minca_host_backup_lag_threshold_seconds{job="holdfast", instance="a", operation="flush"}', values: 660x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="HoldfastBackupLag", severity="critical", job="holdfast"}', value: 1}

  - name: compaction falls behind
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_backup_lag_seconds{job="holdfast", instance="a", operation="compaction"}', values: 90000x60}
      - {series: 'minca_host_backup_lag_threshold_seconds{job="holdfast", instance="a", operation="compaction"}', values: 86400x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="HoldfastCompactionLag", severity="warning", job="holdfast"}', value: 1}

  - name: scrubs fall behind
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_scrub_oldest_age_seconds{job="holdfast", instance="a"}', values: 1300000x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 1h
        exp_samples:
          - {labels: '{alertname="HoldfastScrubOverdue", severity="warning", job="holdfast"}', value: 1}

  - name: the clock jumps forward
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_retention_clock_lag_seconds{job="holdfast", instance="a"}', values: 86400x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastRetentionClockLag", severity="warning", job="holdfast"}', value: 1}

  - name: a crowd is admitted slowly, and no handshake fails
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_waiting{job="holdfast", instance="a"}', values: 0x4 30000-1000x20}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0x4 0+1000x20}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x25}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastAdmissionQueueSlow", severity="warning", job="holdfast"}', value: 1}

  - name: a busy admission queue keeps up
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_handshakes_waiting{job="holdfast", instance="a"}', values: 500x30}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="none", result="admitted"}', values: 0+6000x30}
      - {series: 'minca_host_handshakes_total{job="holdfast", instance="a", fault="host", result="unavailable"}', values: 0x30}
    promql_expr_test:
      - {expr: *ever_fired, eval_time: 30m, exp_samples: []}

  - name: a front-end and a worker run out of sockets
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_sockets{job="holdfast", instance="a", state="open"}', values: 800x20}
      - {series: 'minca_host_sockets{job="holdfast", instance="a", state="handshake"}', values: 100x20}
      - {series: 'minca_host_sockets_limit{job="holdfast", instance="a"}', values: 1000x20}
      - {series: 'minca_host_worker_connections{job="holdfast", instance="b"}', values: 900x20}
      - {series: 'minca_host_worker_connections_limit{job="holdfast", instance="b"}', values: 1000x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastSocketsSaturated", severity="warning", job="holdfast", instance="a"}', value: 1}
          - {labels: '{alertname="HoldfastSocketsSaturated", severity="warning", job="holdfast", instance="b"}', value: 1}

  - name: a front-end sheds load
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_connection_limit_hits_total{job="holdfast", instance="a", limit="message_memory"}', values: 0+5x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastFrontEndSaturated", severity="warning", job="holdfast", instance="a", limit="message_memory"}', value: 1}

  - name: verification uses every thread
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_cpu_pool_busy_seconds_total{job="holdfast", instance="a"}', values: 0+115x30}
      - {series: 'minca_host_cpu_pool_threads{job="holdfast", instance="a"}', values: 2x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="HoldfastCpuPoolSaturated", severity="warning", job="holdfast", instance="a"}', value: 1}

  - name: queries wait for connections
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_pool_wait_duration_seconds_sum{job="holdfast", instance="a", pool="general"}', values: 0+200x20}
      - {series: 'minca_host_database_pool_wait_duration_seconds_count{job="holdfast", instance="a", pool="general"}', values: 0+1000x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="HoldfastDatabasePoolSaturated", severity="warning", job="holdfast", instance="a", pool="general"}', value: 1}

  - name: spaces wait for memory intermittently
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_spaces_waiting_for_memory{job="holdfast", instance="a"}', values: 3 0 2 0 4 0 1 0 2 0 3}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="HoldfastSpaceMemorySaturated", severity="warning", job="holdfast", instance="a"}', value: 1}

  - name: billing works despite forged webhooks, some failures and short backlogs
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="created"}', values: 0+2x60}
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="unavailable"}', values: 0+1x60}
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="applied"}', values: 0+1x60}
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="unverified"}', values: 0+50x60}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="sent"}', values: 0+2x60}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="failed"}', values: 0+1x60}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="rejected"}', values: 0+5x60}
      - {series: 'minca_host_reviews_overdue{job="holdfast", instance="a"}', values: 90000x20 300x40}
      - {series: 'minca_host_ledger_entries_awaiting_backup{job="holdfast", instance="a"}', values: 9000x20 30x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - {expr: *firing, eval_time: 1h, exp_samples: []}

  - name: a quiet host has two failures of each kind
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="created"}', values: 0x60}
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="unavailable"}', values: 0x5 2x55}
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="failed"}', values: 0x5 2x55}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="sent"}', values: 0x60}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="failed"}', values: 0x5 2x55}
    promql_expr_test:
      - {expr: *firing, eval_time: 45m, exp_samples: []}

  - name: the Stripe API key is wrong
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="created"}', values: 7x120}
      - {series: 'minca_host_checkouts_total{job="holdfast", instance="a", outcome="rejected"}', values: 0x10 3x110}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="HoldfastCheckoutsFailing", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 90m, exp_samples: []}

  - name: the webhook secret is wrong until a retry succeeds
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="applied"}', values: 7x60 8x10}
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="unverified"}', values: 0x10 3x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastWebhooksFailing", severity="warning", job="holdfast", outcome="unverified"}', value: 1}
      - {expr: *firing, eval_time: 65m, exp_samples: []}

  - name: a payment has the wrong currency
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="invalid"}', values: 0x10 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="HoldfastWebhookInvalid", severity="warning", job="holdfast"}', value: 1}

  - name: a proxy drops the webhooks until Stripe repeats one
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_reconciliation_differences_total{job="holdfast", instance="a", kind="missed"}', values: 0x10 1x60}
      - {series: 'minca_host_webhooks_total{job="holdfast", instance="a", outcome="duplicate"}', values: 0x40 1x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastWebhooksMissed", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 45m, exp_samples: []}

  - name: the workers cannot reach Stripe for three hours
    interval: 1m
    input_series:
      - {series: 'minca_host_reconciliations_total{job="holdfast", instance="a", outcome="failed"}', values: 0+1x180 180x20}
      - {series: 'minca_host_reconciliations_total{job="holdfast", instance="a", outcome="ok"}', values: 7x180 8x20}
    promql_expr_test:
      - {expr: &reconciliation 'sum by (alertname, severity, job) (ALERTS{alertname="HoldfastReconciliationFailing", alertstate="firing"})', eval_time: 110m, exp_samples: []}
      - expr: *reconciliation
        eval_time: 130m
        exp_samples:
          - {labels: '{alertname="HoldfastReconciliationFailing", severity="warning", job="holdfast"}', value: 1}
      - {expr: *reconciliation, eval_time: 185m, exp_samples: []}

  - name: a wallet transfer stays unmatched across a change of leader, until an operator assigns it
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_wallet_unmatched_transfers{job="holdfast", instance="a"}', values: 0x9 1x9 0x20}
      - {series: 'minca_host_wallet_unmatched_transfers{job="holdfast", instance="b"}', values: 0x21 1x7 0x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: &unmatched
          - {labels: '{alertname="HoldfastWalletTransfersUnmatched", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 21m, exp_samples: *unmatched}
      - {expr: *firing, eval_time: 36m, exp_samples: []}

  - name: the leader cannot read the chain for over an hour
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_wallet_lag_seconds{job="holdfast", instance="a"}', values: 3000+60x30 300x10}
      - {series: 'minca_host_wallet_lag_seconds{job="holdfast", instance="b"}', values: 0x41}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="HoldfastWalletScanBehind", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 37m, exp_samples: []}

  - name: a read of the chain fails once, and later for a long time
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_wallet_scan_fault{job="holdfast", instance="a", cause="node_error"}', values: 1 0x50}
      - {series: 'minca_host_wallet_scan_fault{job="holdfast", instance="a", cause="rate_limit"}', values: 0x9 1x20 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="HoldfastWalletScanFault", severity="warning", job="holdfast", cause="rate_limit"}', value: 1}
      - {expr: *firing, eval_time: 37m, exp_samples: []}

  - name: an erasure stalls, and then continues
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_deletion_stall_seconds{job="holdfast", instance="a"}', values: 6600+60x30 1x10}
    promql_expr_test:
      - {expr: *firing, eval_time: 25m, exp_samples: []}
      - expr: *firing
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="HoldfastDeletionStalled", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 31m, exp_samples: []}

  - name: a disk fills, and is enlarged
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_setup_fault{job="holdfast", instance="a", cause="disk"}', values: 0x4 1x20 0x5}
    promql_expr_test:
      - {expr: *firing, eval_time: 19m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="HoldfastSetupFault", severity="warning", job="holdfast", cause="disk"}', value: 1}
      - {expr: *firing, eval_time: 27m, exp_samples: []}

  - name: a standby holds a snapshot on a busy host
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_snapshot_age_transactions{job="holdfast", instance="a"}', values: 0+50000x20 3x10}
      - {series: 'minca_host_database_snapshot_age_seconds{job="holdfast", instance="a"}', values: 0x30}
    promql_expr_test:
      - {expr: *firing, eval_time: 12m, exp_samples: []}
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="HoldfastLongSnapshot", severity="warning", job="holdfast"}', value: 1}
      - {expr: *firing, eval_time: 21m, exp_samples: []}

  - name: a dump runs for over an hour on a quiet host
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_snapshot_age_transactions{job="holdfast", instance="a"}', values: 0+60x80}
      - {series: 'minca_host_database_snapshot_age_seconds{job="holdfast", instance="a"}', values: 0+60x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 70m, exp_samples: []}
      - expr: *firing
        eval_time: 71m
        exp_samples:
          - {labels: '{alertname="HoldfastLongSnapshot", severity="warning", job="holdfast"}', value: 1}

  - name: vacuum does not freeze transaction ids
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_database_transaction_id_age{job="holdfast", instance="a"}', values: 200000000x19 1100000000x19 1600000000x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastTransactionIdsOld", severity="warning", job="holdfast"}', value: 1}
      - expr: *firing
        eval_time: 50m
        exp_samples:
          - {labels: '{alertname="HoldfastTransactionIdsOld", severity="warning", job="holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastTransactionIdsOld", severity="critical", job="holdfast"}', value: 1}

  - name: the leader cannot keep up
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_reviews_overdue{job="holdfast", instance="a"}', values: 6000+100x40}
      - {series: 'minca_host_ledger_entries_awaiting_backup{job="holdfast", instance="a"}', values: 2000+100x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastLedgerBackupBehind", severity="warning", job="holdfast"}', value: 1}
          - {labels: '{alertname="HoldfastReviewsOverdue", severity="warning", job="holdfast"}', value: 1}

  - name: the SMTP server is down
    interval: 1m
    input_series:
      - *up
      - *role
      - *shards
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="sent"}', values: 40x60}
      - {series: 'minca_host_mails_total{job="holdfast", instance="a", kind="notice", outcome="failed"}', values: 0x10 4x50}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="HoldfastMailFailing", severity="warning", job="holdfast"}', value: 1}
