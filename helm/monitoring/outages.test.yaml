# Tests of the parts' health, the availability and the pages during outages: promtool test rules outages.test.yaml
#
# The cluster has a front-end `f` and the workers `a` and `b`. Samples are 15 s apart. A fault begins at
# minute 2, after the eight samples of `1x7`. Health is 0 (failing), 1 (degraded), 2 (waiting) or 3 (healthy).
rule_files: [../holdfast/rules/alerts.yaml]
evaluation_interval: 15s
group_eval_order: [holdfast-health, holdfast-slo, holdfast-cluster, holdfast-storage, holdfast-saturation, holdfast-billing]

tests:
  - name: an idle cluster is healthy
    interval: 15s
    input_series: [
      &f_up {series: 'up{job="holdfast", instance="f"}', values: 1x100},
      &f_role {series: 'minca_host_build_info{job="holdfast", instance="f", role="front"}', values: 1x100},
      &f_ready {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x100},
      &f_database {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x100},
      &f_bucket {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: 1x100},
      &f_unreachable {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x100},
      &a_up {series: 'up{job="holdfast", instance="a"}', values: 1x100},
      &a_role {series: 'minca_host_build_info{job="holdfast", instance="a", role="worker"}', values: 1x100},
      &a_ready {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x100},
      &a_database {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x100},
      &a_bucket {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x100},
      &a_shards {series: 'minca_host_shards{job="holdfast", instance="a"}', values: 64x100},
      &a_owned {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x100},
      &a_unowned {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x100},
      &b_up {series: 'up{job="holdfast", instance="b"}', values: 1x100},
      &b_role {series: 'minca_host_build_info{job="holdfast", instance="b", role="worker"}', values: 1x100},
      &b_ready {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x100},
      &b_database {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x100},
      &b_bucket {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x100},
      &b_shards {series: 'minca_host_shards{job="holdfast", instance="b"}', values: 64x100},
      &b_owned {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 32x100},
      &b_unowned {series: 'minca_host_shards_unowned{job="holdfast", instance="b"}', values: 0x100},
    ]
    promql_expr_test:
      - {expr: &healthy_parts 'count(holdfast:health == 3)', eval_time: 3m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: &serving 'max(holdfast:serving:ratio)', eval_time: 3m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: &pages 'group by (alertname, severity, job) (max_over_time(ALERTS{alertstate="firing", severity="critical"}[1h]))', eval_time: 5m, exp_samples: []}

  - name: the first scrapes of a new installation are no outage
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'up{job="holdfast", instance="f"}', values: _x2 1x20},
      {series: 'minca_host_build_info{job="holdfast", instance="f", role="front"}', values: _x2 1x20},
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: _x2 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: _x2 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: _x2 1x20},
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: _x2 0x20},
    ]
    promql_expr_test:
      - {expr: &ever_failing 'max by (part) (min_over_time(holdfast:health[1h])) == 0', eval_time: 3m, exp_samples: []}
      - {expr: &seconds_lost '15 * max(count_over_time(holdfast:serving:ratio[1h]) - sum_over_time(holdfast:serving:ratio[1h]))', eval_time: 3m, exp_samples: [{labels: '{}', value: 0}]}

  - name: the bucket fails, which the checks notice after a minute, and one check passes
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_unreachable, *a_up, *a_role, *a_ready, *a_database, *a_shards, *a_owned,
      *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: 1x11 0x7 1 0x14 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x11 0x7 1 0x14 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x11 0x7 1 0x14 1x20},
    ]
    promql_expr_test:
      - {expr: &unhealthy 'max by (part) (holdfast:health) != 3', eval_time: 3m, exp_samples: [{labels: '{part="bucket"}', value: 0}]}
      - {expr: *serving, eval_time: 3m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastBucketDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *healthy_parts, eval_time: 9m, exp_samples: [{labels: '{}', value: 4}]}

  - name: one worker cannot use the bucket
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_ready, *a_database,
      *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned,
      *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x7 0x40},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 8m, exp_samples: [{labels: '{part="bucket"}', value: 1}]}
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: all processes fail one check
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_unreachable, *a_up, *a_role, *a_ready, *a_shards, *a_owned, *a_unowned, *b_up,
      *b_role, *b_ready, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x7 0 1x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: 1x7 0 1x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0 1x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x7 0 1x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 0 1x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x7 0 1x30},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: the database hangs, and the processes are unready before their checks time out
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_bucket, *a_up, *a_role, *a_bucket, *a_shards, *b_up, *b_role, *b_bucket, *b_shards, *b_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x7 0x32 1x40},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x9 0x29 1x40},
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x7 8x32 0x40},
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 0x32 1x40},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x9 0x29 1x40},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x7 0x32 32x40},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x7 8x32 0x40},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x7 0x32 1x40},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x9 0x29 1x40},
      {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 32x7 0x32 32x40},
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="host"}', values: 0x8 100+100x31 3200x40},
      {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0x40 1000x40},
      {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0x80},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="database"}', value: 0}, {labels: '{part="workers"}', value: 2}, {labels: '{part="front-ends"}', value: 2}]}
      - {expr: *serving, eval_time: 3m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDatabaseDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *healthy_parts, eval_time: 11m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *ever_failing, eval_time: 18m, exp_samples: [{labels: '{part="database"}', value: 0}]}
      - {expr: *pages, eval_time: 18m, exp_samples: [{labels: '{alertname="HoldfastDatabaseDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *seconds_lost, eval_time: 18m, exp_samples: [{labels: '{}', value: 495}]}

  - name: the database's disk is full, which only the workers notice
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_bucket, *a_shards, *a_owned,
      *a_unowned, *b_up, *b_role, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 0x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0x30},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x7 0x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 0x30},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="database"}', value: 0}, {labels: '{part="workers"}', value: 2}]}
      - {expr: *serving, eval_time: 3m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDatabaseDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: all workers are killed
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x8 0x40},
      {series: 'up{job="holdfast", instance="a"}', values: 1x7 0x40},
      {series: 'minca_host_build_info{job="holdfast", instance="a", role="worker"}', values: 1x7 stale},
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x7 stale},
      {series: 'minca_host_shards{job="holdfast", instance="a"}', values: 64x7 stale},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x7 stale},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x7 stale},
      {series: 'up{job="holdfast", instance="b"}', values: 1x7 0x40},
      {series: 'minca_host_build_info{job="holdfast", instance="b", role="worker"}', values: 1x7 stale},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x7 stale},
      {series: 'minca_host_shards{job="holdfast", instance="b"}', values: 64x7 stale},
      {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 32x7 stale},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="b"}', values: 0x7 stale},
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="host"}', values: 0x8 100+100x31 3200x40},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="workers"}', value: 0}, {labels: '{part="front-ends"}', value: 2}]}
      - {expr: *serving, eval_time: 2m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *pages, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *ever_failing, eval_time: 10m, exp_samples: [{labels: '{part="workers"}', value: 0}]}

  - name: no worker is reachable
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_database, *f_bucket, *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned,
      *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x8 0x40},
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x7 64x40},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="workers"}', value: 0}, {labels: '{part="front-ends"}', value: 2}]}
      - {expr: *serving, eval_time: 2m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastWorkerUnreachable", severity="critical", job="holdfast"}', value: 1}]}

  - name: the front-end disappears
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'up{job="holdfast", instance="f"}', values: 1x7 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="f", role="front"}', values: 1x7 stale},
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: 1x7 stale},
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x7 stale},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 2m, exp_samples: [{labels: '{part="front-ends"}', value: 0}]}
      - {expr: *serving, eval_time: 2m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastNoFrontEnd", severity="critical", job="holdfast"}', value: 1}]}

  - name: one worker is killed
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards,
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x7 32 0x40},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x9 64x40},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x8 32 0x40},
      {series: 'up{job="holdfast", instance="b"}', values: 1x7 0x40},
      {series: 'minca_host_build_info{job="holdfast", instance="b", role="worker"}', values: 1x7 stale},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 stale},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x7 stale},
      {series: 'minca_host_shards{job="holdfast", instance="b"}', values: 64x7 stale},
      {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 32x7 stale},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="b"}', values: 0x7 stale},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 4m, exp_samples: [{labels: '{part="workers"}', value: 1}]}
      - {expr: *seconds_lost, eval_time: 8m, exp_samples: [{labels: '{}', value: 15}]}
      - {expr: *ever_failing, eval_time: 8m, exp_samples: []}
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: scrapes at different times miscount the handovers of a rolling upgrade
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_database, *a_bucket,
      *a_shards, *a_unowned, *b_up, *b_role, *b_database, *b_bucket, *b_shards, *b_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 0x2 1x30},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x7 0x3 64x4 32x20},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 1x11 0x2 1x30},
      {series: 'minca_host_shards_owned{job="holdfast", instance="b"}', values: 32x8 64x3 0x4 32x20},
    ]
    promql_expr_test:
      - {expr: *seconds_lost, eval_time: 8m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *ever_failing, eval_time: 8m, exp_samples: []}
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: the database fails for one minute in every three
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_bucket, *f_unreachable, *a_up, *a_role, *a_ready, *a_bucket, *a_shards, *a_owned,
      *a_unowned, *b_up, *b_role, *b_ready, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3 1x7 0x3},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 18m, exp_samples: [{labels: '{alertname="HoldfastServiceInterrupted", severity="critical", job="holdfast"}', value: 1}]}

  - name: a tenant's bulk upload is slow, and its devices reach their limits
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_ready, *a_database,
      *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned,
      *b_unowned,
      {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="a"}', values: 0+100x40},
      {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0+10x40},
      {series: 'minca_host_sync_limit_hits_total{job="holdfast", instance="a", limit="cpu"}', values: 0+10x40},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="0.1"}', values: 0+50x40},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="+Inf"}', values: 0+50x40},
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="client"}', values: 0+100x40},
    ]
    promql_expr_test:
      - {expr: *healthy_parts, eval_time: 8m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *seconds_lost, eval_time: 8m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: the database and the bucket fail for two minutes in every three
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_unreachable, *a_up, *a_role, *a_ready, *a_shards, *a_owned, *a_unowned, *b_up,
      *b_role, *b_ready, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x7 0x7 1x3 0x7 1x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="bucket"}', values: 1x7 0x7 1x3 0x7 1x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0x7 1x3 0x7 1x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="bucket"}', values: 1x7 0x7 1x3 0x7 1x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 1x7 0x7 1x3 0x7 1x3},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="bucket"}', values: 1x7 0x7 1x3 0x7 1x3},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDatabaseDown", severity="critical", job="holdfast"}', value: 1}, {labels: '{alertname="HoldfastBucketDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: single failed checks of the database do not hide unreachable shards
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_bucket, *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned,
      *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 1x7 0 1x6 0 1x6 0 1x6},
      {series: 'minca_host_shards_unreachable{job="holdfast", instance="f"}', values: 0x7 32x40},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastWorkerUnreachable", severity="critical", job="holdfast"}', value: 1}]}

  - name: one worker loses the database during a handover
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_ready, *a_bucket, *a_shards,
      *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0x30},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 32x7 0x30},
      {series: 'minca_host_shards_unowned{job="holdfast", instance="a"}', values: 0x7 4x30},
    ]
    promql_expr_test:
      - {expr: *serving, eval_time: 6m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *pages, eval_time: 6m, exp_samples: []}

  - name: a slow first start is no downtime
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_bucket, *f_unreachable, *a_up, *a_role, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up,
      *b_role, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 0x9 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="f", part="database"}', values: 0x9 1x20},
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 0x9 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 0x9 1x20},
      {series: 'minca_host_ready{job="holdfast", instance="b"}', values: 0x9 1x20},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="b", part="database"}', values: 0x9 1x20},
    ]
    promql_expr_test:
      - {expr: *seconds_lost, eval_time: 5m, exp_samples: [{labels: '{}', value: 0}]}

  - name: a throttled tenant does not hide the slow writes of another worker
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_ready, *a_database,
      *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready, *b_database, *b_bucket, *b_shards, *b_owned,
      *b_unowned,
      {series: 'minca_host_write_ack_duration_seconds_count{job="holdfast", instance="b"}', values: 0+100x40},
      {series: 'minca_host_write_ack_duration_seconds_bucket{job="holdfast", instance="b", le="1"}', values: 0+10x40},
      {series: 'minca_host_sync_limit_hits_total{job="holdfast", instance="a", limit="cpu"}', values: 0+10x40},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="0.1"}', values: 0+50x40},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="+Inf"}', values: 0+50x40},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 5m, exp_samples: [{labels: '{alertname="HoldfastWriteLatencyBudgetBurn", severity="critical", job="holdfast"}', value: 1}]}

  - name: a front-end has a former worker's address when the database's disk fills
    interval: 15s
    input_series: [
      *f_up, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_up, *a_role, *a_bucket, *a_shards, *a_owned, *a_unowned,
      {series: 'minca_host_build_info{job="holdfast", instance="f", role="worker"}', values: 1x1 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="f", role="front"}', values: _x2 1x40},
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 0x30},
      {series: 'minca_host_storage_healthy{job="holdfast", instance="a", part="database"}', values: 1x7 0x30},
    ]
    promql_expr_test:
      - {expr: *serving, eval_time: 3m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDatabaseDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: a worker has a former front-end's address, and no front-end runs
    interval: 15s
    input_series: [
      *a_up, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned,
      {series: 'minca_host_build_info{job="holdfast", instance="a", role="front"}', values: 1x7 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="a", role="worker"}', values: _x8 1x40},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="front-ends"}', value: 0}]}
      - {expr: *serving, eval_time: 3m, exp_samples: [{labels: '{}', value: 0}]}

  - name: all targets of one of two installations disappear
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *a_up, *a_role, *a_ready, *a_owned,
      {series: 'up{job="holdfast/other", instance="c"}', values: 1x7 stale},
      {series: 'minca_host_build_info{job="holdfast/other", instance="c", role="all"}', values: 1x7 stale},
      {series: 'minca_host_shards_owned{job="holdfast/other", instance="c"}', values: 64x7 stale},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDown", severity="critical", job="holdfast/other"}', value: 1}]}

  - name: all targets of the only installation disappear
    interval: 15s
    input_series: [
      {series: 'up{job="holdfast", instance="c"}', values: 1x7 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="c", role="all"}', values: 1x7 stale},
      {series: 'minca_host_shards_owned{job="holdfast", instance="c"}', values: 64x7 stale},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: the only worker keeps crashing, and owns its shards for one scrape after each start
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'up{job="holdfast", instance="a"}', values: 1x7 0x2 1 0x3 1 0x5 1 0x9 1 0x9},
      {series: 'minca_host_build_info{job="holdfast", instance="a", role="worker"}', values: 1x7 stale _x2 1 stale _x3 1 stale _x5 1 stale _x9 1 stale},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 64x7 stale _x2 64 stale _x3 64 stale _x5 64 stale _x9 64 stale},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastNoShardOwner", severity="critical", job="holdfast"}', value: 1}]}

  - name: the workers are down for two minutes
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable, *a_role,
      {series: 'up{job="holdfast", instance="a"}', values: 1x7 0x7 1x30},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 64x7 stale _x7 64x30},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: draining front-ends refuse redials throughout a rolling upgrade
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *a_up, *a_role, *a_ready, *a_owned,
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="none", result="admitted"}', values: 0x7 100+100x19 2000x10},
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="host", result="shutdown"}', values: 0x7 20+20x19 400x10},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: devices abandon their handshakes while a killed worker's leases expire
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_ready, *a_up, *a_role, *a_ready, *a_owned,
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="none", result="admitted"}', values: 0+10x40},
      {series: 'minca_host_handshakes_total{job="holdfast", instance="f", fault="host", result="unavailable"}', values: 0x7 30 60 70x30},
    ]
    promql_expr_test:
      - {expr: *pages, eval_time: 8m, exp_samples: []}

  - name: the public address breaks, which the check notices after 45 s
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1x10 0x28 1x20},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="front-ends"}', value: 1}]}
      - {expr: *unhealthy, eval_time: 4m, exp_samples: [{labels: '{part="front-ends"}', value: 0}]}
      - {expr: &firing 'group by (alertname, severity, job) (ALERTS{alertstate="firing"})', eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *healthy_parts, eval_time: 10m15s, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *firing, eval_time: 10m15s, exp_samples: []}

  - name: the front-end is replaced twice while the public address is broken
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      {series: 'up{job="holdfast", instance="f"}', values: 1x15 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="f", role="front"}', values: 1x15 stale},
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x15 stale},
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1x10 0x4 stale},
      {series: 'up{job="holdfast", instance="g"}', values: _x22 1x13 stale},
      {series: 'minca_host_build_info{job="holdfast", instance="g", role="front"}', values: _x22 1x13 stale},
      {series: 'minca_host_ready{job="holdfast", instance="g"}', values: _x22 1x13 stale},
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="g"}', values: _x23 0x12 stale},
      {series: 'up{job="holdfast", instance="h"}', values: _x42 1x30},
      {series: 'minca_host_build_info{job="holdfast", instance="h", role="front"}', values: _x42 1x30},
      {series: 'minca_host_ready{job="holdfast", instance="h"}', values: _x42 1x30},
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="h"}', values: _x43 0x30},
    ]
    promql_expr_test:
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *firing, eval_time: 10m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *firing, eval_time: 11m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *unhealthy, eval_time: 11m, exp_samples: [{labels: '{part="front-ends"}', value: 0}]}
      - {expr: *pages, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: the host could never reach its public address
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 0x60},
      {series: 'minca_host_public_address_reachable{job="holdfast", instance="f"}', values: 0x60},
    ]
    promql_expr_test:
      - {expr: *healthy_parts, eval_time: 10m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *pages, eval_time: 10m, exp_samples: []}

  - name: the proxy has refused WebSockets from the start
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 0x60},
      {series: 'minca_host_public_address_reachable{job="holdfast", instance="f"}', values: 1x60},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 2m, exp_samples: [{labels: '{part="front-ends"}', value: 0}]}
      - {expr: *pages, eval_time: 4m, exp_samples: [{labels: '{alertname="HoldfastPublicAddressDown", severity="critical", job="holdfast"}', value: 1}]}

  - name: only one front-end cannot reach the public address
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1x7 0x60},
      {series: 'up{job="holdfast", instance="g"}', values: 1x60},
      {series: 'minca_host_build_info{job="holdfast", instance="g", role="front"}', values: 1x60},
      {series: 'minca_host_ready{job="holdfast", instance="g"}', values: 1x60},
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="g"}', values: 1x60},
    ]
    promql_expr_test:
      - {expr: *healthy_parts, eval_time: 10m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *pages, eval_time: 10m, exp_samples: []}

  - name: single checks of the public address fail
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1x7 0x1 1x7 0x1 1x40},
    ]
    promql_expr_test:
      - {expr: *ever_failing, eval_time: 10m, exp_samples: []}
      - {expr: *pages, eval_time: 10m, exp_samples: []}

  - name: the public address fails while no front-end is ready, and for a minute afterwards
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x7 0x31 1x30},
      {series: 'minca_host_public_address_healthy{job="holdfast", instance="f"}', values: 1x7 0x35 1x30},
    ]
    promql_expr_test:
      - {expr: *healthy_parts, eval_time: 12m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *pages, eval_time: 15m, exp_samples: [{labels: '{alertname="HoldfastNoFrontEnd", severity="critical", job="holdfast"}', value: 1}]}

  - name: the database is slow for the only worker that commits
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0+10x7 70x23 80+10x20},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="5"}', values: 0+10x52},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="+Inf"}', values: 0+10x52},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="1"}', values: 0x52},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="5"}', values: 0x52},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="+Inf"}', values: 0x52},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 4m, exp_samples: [{labels: '{part="database"}', value: 1}]}
      - {expr: *healthy_parts, eval_time: 10m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *pages, eval_time: 10m, exp_samples: []}

  - name: commits are slow on one of two workers
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="1"}', values: 0x30},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="5"}', values: 0+10x30},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="a", le="+Inf"}', values: 0+10x30},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="1"}', values: 0+10x30},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="5"}', values: 0+10x30},
      {series: 'minca_host_commit_duration_seconds_bucket{job="holdfast", instance="b", le="+Inf"}', values: 0+10x30},
    ]
    promql_expr_test:
      - {expr: *healthy_parts, eval_time: 5m, exp_samples: [{labels: '{}', value: 4}]}

  - name: the bucket refuses some uploads
    interval: 15s
    input_series: [
      *a_up, *a_role, *a_ready, *a_database, *a_bucket, *a_shards, *a_owned, *a_unowned, *b_up, *b_role, *b_ready,
      *b_database, *b_bucket, *b_shards, *b_owned, *b_unowned,
      *f_up, *f_role, *f_ready, *f_database, *f_bucket, *f_unreachable,
      {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="get", result="ok"}', values: 0+1000x52},
      {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="ok"}', values: 0+10x52},
      {series: 'minca_host_bucket_operations_total{job="holdfast", instance="a", operation="put", result="error"}', values: 0x7 5+5x19 100x24},
    ]
    promql_expr_test:
      - {expr: *unhealthy, eval_time: 3m, exp_samples: [{labels: '{part="bucket"}', value: 1}]}
      - {expr: *healthy_parts, eval_time: 10m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *pages, eval_time: 10m, exp_samples: []}

  - name: a recovery merges for six minutes, restores spaces, and compares the administrative records
    interval: 15s
    input_series: [
      *f_up, *f_role, *f_database, *f_bucket, *f_unreachable,
      *a_up, *a_role, *a_database, *a_bucket, *a_shards, *a_unowned,
      {series: 'minca_host_ready{job="holdfast", instance="f"}', values: 1x7 0x23 1x68},
      {series: 'minca_host_ready{job="holdfast", instance="a"}', values: 1x7 0x23 1x68},
      {series: 'minca_host_shards_owned{job="holdfast", instance="a"}', values: 64x7 0x23 64x68},
      {series: 'minca_host_recovering{job="holdfast", instance="a"}', values: 0x7 1x23 0x68},
      {series: 'minca_host_spaces_to_restore{job="holdfast", instance="a"}', values: 0x7 stale _x23 900-20x45 0x22},
      {series: 'minca_host_restoring{job="holdfast", instance="a"}', values: 0x7 stale _x23 1x63 0x4},
    ]
    promql_expr_test:
      - {expr: &phase 'max(holdfast:recovery)', eval_time: 1m, exp_samples: [{labels: '{}', value: 0}]}
      - {expr: *phase, eval_time: 4m, exp_samples: [{labels: '{}', value: 3}]}
      - {expr: *unhealthy, eval_time: 4m, exp_samples: [{labels: '{part="database"}', value: 0}, {labels: '{part="workers"}', value: 2}, {labels: '{part="front-ends"}', value: 2}]}
      - {expr: *firing, eval_time: 6m, exp_samples: [{labels: '{alertname="HoldfastRecoveryRunning", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *phase, eval_time: 10m, exp_samples: [{labels: '{}', value: 2}]}
      - {expr: *healthy_parts, eval_time: 10m, exp_samples: [{labels: '{}', value: 4}]}
      - {expr: *phase, eval_time: 21m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: *firing, eval_time: 23m30s, exp_samples: [{labels: '{alertname="HoldfastRecoveryRunning", severity="warning", job="holdfast"}', value: 1}]}
      - {expr: *ever_failing, eval_time: 24m, exp_samples: [{labels: '{part="database"}', value: 0}]}
      - {expr: *pages, eval_time: 24m, exp_samples: [{labels: '{alertname="HoldfastRecoveryRunning", severity="critical", job="holdfast"}', value: 1}]}
      - {expr: *firing, eval_time: 24m30s, exp_samples: []}
