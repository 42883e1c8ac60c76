# Prometheus recording and alerting rules. Runbooks: docs/operations/runbooks.md. Tests: tests/deploy/monitoring.
#
# All processes of an installation share one `job` label. The Helm chart scopes these rules by
# replacing the job matcher as text, so spell it identically in every selector.
groups:
  # The Overview dashboard and the alerts share these series, so they blame the same part. A rule uses the
  # results of those above it.
  - name: holdfast-health
    interval: 15s
    rules:
      # Exists from a minute after an installation's first scrape until a day after its last. Before that,
      # a missing process may only be starting, or not scraped yet.
      - record: holdfast:installed
        expr: |
          group by (job) (last_over_time(minca_host_build_info{job=~"holdfast.*"}[1d] offset 1m))

      # One series per process and role, which is 1 if the process is scraped and 0 if it is down. A process
      # with the role `all` has both. A process that is down keeps the roles that its instance has reported. A
      # running process has only its current role, because a container can get the address of another role.
      - record: holdfast:process_up
        labels: {role: front}
        expr: |
          max by (job, instance) (up{job=~"holdfast.*"})
            and on (job, instance) last_over_time(minca_host_build_info{job=~"holdfast.*", role!="worker"}[1d])
            unless on (job, instance) minca_host_build_info{job=~"holdfast.*", role="worker"}
      - record: holdfast:process_up
        labels: {role: worker}
        expr: |
          max by (job, instance) (up{job=~"holdfast.*"})
            and on (job, instance) last_over_time(minca_host_build_info{job=~"holdfast.*", role!="front"}[1d])
            unless on (job, instance) minca_host_build_info{job=~"holdfast.*", role="front"}

      - record: holdfast:process_ready
        expr: |
          holdfast:process_up{job=~"holdfast.*"}
            unless on (job, instance) minca_host_ready{job=~"holdfast.*"} == 0
          or 0 * holdfast:process_up{job=~"holdfast.*"}

      # 1 if no front-end or no worker can use the database or the bucket. A majority of all processes would
      # miss a full disk, which only the workers notice.
      - record: holdfast:storage_outage
        expr: |
          group by (job, part) (
            max by (job, part) (
              minca_host_storage_healthy{job=~"holdfast.*"}
                and on (job, instance) holdfast:process_up{job=~"holdfast.*", role="worker"}
            ) == 0
            or max by (job, part) (
              minca_host_storage_healthy{job=~"holdfast.*"}
                and on (job, instance) holdfast:process_up{job=~"holdfast.*", role="front"}
            ) == 0
          )
          or 0 * group by (job, part) (minca_host_storage_healthy{job=~"holdfast.*"})

      # The phase of a recovery: 3 (merging the bucket, while nobody is served), 2 (restoring spaces),
      # 1 (comparing administrative records) or 0 (none).
      - record: holdfast:recovery
        expr: |
          3 * group by (job) (minca_host_recovering{job=~"holdfast.*"} == 1)
          or 2 * group by (job) (minca_host_spaces_to_restore{job=~"holdfast.*"} > 0)
          or max by (job) (minca_host_restoring{job=~"holdfast.*"})
          or 0 * group by (job) (minca_host_spaces_to_restore{job=~"holdfast.*"})

      # 1 if a plain request to the public address has ever found the host, whatever became of the upgrade.
      # Some networks always forbid that request.
      # The result is kept while the address is in use, so a long outage does not end by itself.
      - record: holdfast:address_proven
        expr: |
          max by (job, address) (
            max_over_time(minca_host_public_address_reachable{job=~"holdfast.*"}[1d]) == 1
              or max_over_time(minca_host_public_address_healthy{job=~"holdfast.*"}[1d])
              or max_over_time(holdfast:address_proven{job=~"holdfast.*"}[1d])
                and on (job, address) last_over_time(minca_host_public_address_healthy{job=~"holdfast.*"}[1d])
          )

      # 1 if every ready front-end fails its check of a proven public address. The series is absent
      # while no ready front-end has a result.
      - record: holdfast:address_outage
        expr: |
          (
            1 - max by (job) (
              minca_host_public_address_healthy{job=~"holdfast.*"}
                and on (job, instance) minca_host_ready{job=~"holdfast.*"} == 1
            )
          ) * max by (job) (
            holdfast:address_proven{job=~"holdfast.*"}
              and on (job, address) minca_host_public_address_healthy{job=~"holdfast.*"}
          )

      # 1 if processes run and can use the database, but no worker owns a shard.
      - record: holdfast:worker_outage
        expr: |
          group by (job) (up{job=~"holdfast.*"} == 1)
            unless sum by (job) (minca_host_shards_owned{job=~"holdfast.*"}) > 0
            unless on (job) holdfast:storage_outage{job=~"holdfast.*", part="database"} == 1
            unless on (job) holdfast:recovery{job=~"holdfast.*"} == 3
          or 0 * group by (job) (up{job=~"holdfast.*"})

      # The share of the shards that have an owner which the front-ends reach. It does not add up the
      # workers' own shards, because scrapes at different times miscount a handover. A worker without the
      # database has an outdated view, and an unready front-end gets no new devices.
      - record: holdfast:shards_served:ratio
        expr: |
          clamp_min(
            1 - (
              (
                max by (job) (
                  minca_host_shards_unowned{job=~"holdfast.*"}
                    unless on (job, instance) minca_host_storage_healthy{job=~"holdfast.*", part="database"} == 0
                )
                or 0 * group by (job) (up{job=~"holdfast.*"})
              ) + (
                avg by (job) (
                  minca_host_shards_unreachable{job=~"holdfast.*"}
                    unless on (job, instance) minca_host_ready{job=~"holdfast.*"} == 0
                )
                or min by (job) (minca_host_shards_unreachable{job=~"holdfast.*"})
                or 0 * group by (job) (up{job=~"holdfast.*"})
              )
            ) / max by (job) (minca_host_shards{job=~"holdfast.*"} > 0),
            0
          ) and sum by (job) (minca_host_shards_owned{job=~"holdfast.*"}) > 0
          or group by (job) (minca_host_shards_owned{job=~"holdfast.*"} > 0)
          or 0 * holdfast:installed{job=~"holdfast.*"}

      # The share of the spaces that can sync. No tenant's traffic or limit is an input. The series begins when
      # the installation first serves, so a slow first start is no downtime.
      - record: holdfast:serving:ratio
        expr: |
          holdfast:shards_served:ratio{job=~"holdfast.*"}
            and holdfast:installed{job=~"holdfast.*"}
            and on (job) holdfast:process_ready{job=~"holdfast.*", role="front"} == 1
            unless on (job) holdfast:storage_outage{job=~"holdfast.*", part="database"} == 1
          or 0 * holdfast:installed{job=~"holdfast.*"} and last_over_time(holdfast:serving:ratio{job=~"holdfast.*"}[1d])

      # A part's health is 0 (failing), 1 (degraded), 2 (waiting for another part) or 3 (healthy). In each of
      # the three rules, the first operand of `or` that has a value decides.
      #
      # The processes' checks ignore latency and write little. Slow commits and failing requests therefore
      # have operands of their own. `>= 0` leaves out a worker without commits, whose median is NaN.
      - record: holdfast:health
        expr: |
          0 * (holdfast:storage_outage{job=~"holdfast.*"} == 1)
          or 0 * label_replace(holdfast:recovery{job=~"holdfast.*"} == 3, "part", "database", "", "")
          or 1 * group by (job, part) (minca_host_storage_healthy{job=~"holdfast.*"} == 0)
          or label_replace(
            group by (job) (
              min by (job) (
                histogram_quantile(0.5, rate(minca_host_commit_duration_seconds_bucket{job=~"holdfast.*"}[2m])) >= 0
              ) > 1
            ),
            "part", "database", "", ""
          )
          or label_replace(
            group by (job) (
              sum by (job, operation) (rate(minca_host_bucket_operations_total{job=~"holdfast.*", result="error"}[2m]))
                / sum by (job, operation) (rate(minca_host_bucket_operations_total{job=~"holdfast.*"}[2m])) > 0.1
            ),
            "part", "bucket", "", ""
          )
          or 3 * group by (job, part) (minca_host_storage_healthy{job=~"holdfast.*"})

      # A role whose processes run is failing only after a minute. The check of the database needs some of
      # that time to notice a hang, and the processes need it to recover afterwards.
      - record: holdfast:health
        labels: {part: workers}
        expr: |
          0 * holdfast:installed{job=~"holdfast.*"}
            unless on (job) holdfast:process_up{job=~"holdfast.*", role="worker"} == 1
          or 2 * group by (job) (holdfast:storage_outage{job=~"holdfast.*", part="database"} == 1)
          or 2 * group by (job) (holdfast:recovery{job=~"holdfast.*"} == 3)
          or 0 * (max_over_time(holdfast:shards_served:ratio{job=~"holdfast.*"}[1m]) < 1)
            and holdfast:installed{job=~"holdfast.*"}
            unless on (job) max_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) == 1
            unless on (job) max_over_time(holdfast:recovery{job=~"holdfast.*"}[1m]) == 3
          or 1 * group by (job) (holdfast:shards_served:ratio{job=~"holdfast.*"} < 1)
          or 1 * group by (job) (holdfast:process_ready{job=~"holdfast.*", role="worker"} == 0)
          or 1 * group by (job) (minca_host_worker_withdrawn{job=~"holdfast.*"} == 1)
          or 3 * group by (job) (holdfast:process_ready{job=~"holdfast.*", role="worker"})

      # One failed check of the public address lasts for about two samples, and shows as degraded.
      - record: holdfast:health
        labels: {part: front-ends}
        expr: |
          0 * holdfast:installed{job=~"holdfast.*"}
            unless on (job) holdfast:process_up{job=~"holdfast.*", role="front"} == 1
          or 0 * (holdfast:address_outage{job=~"holdfast.*"} == 1)
            and sum_over_time(holdfast:address_outage{job=~"holdfast.*"}[6m]) > 4
          or holdfast:address_outage{job=~"holdfast.*"} == 1
          or 3 * (min by (job) (holdfast:process_ready{job=~"holdfast.*", role="front"}) == 1)
          or 2 * group by (job) (max_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) == 1)
          or 2 * group by (job) (min_over_time(holdfast:shards_served:ratio{job=~"holdfast.*"}[1m]) == 0)
          or max by (job) (max_over_time(holdfast:process_ready{job=~"holdfast.*", role="front"}[1m])) == 0
            and holdfast:installed{job=~"holdfast.*"}
          or 1 * group by (job) (holdfast:process_ready{job=~"holdfast.*", role="front"})

  - name: holdfast-slo
    rules:
      # Burn rate: the long window shows that the problem is significant, and the short one that it
      # continues. The minimum count keeps a few failures on a quiet host from alerting.
      #
      # A complete outage pages under the name of the failing part instead, and a brief one pages nobody.
      # The handshakes' short window is shorter than the delay, so one burst of failures does not page either. That
      # window leaves out the refusals of a draining front-end, which are normal in a rolling upgrade.
      #
      # `or` combines the series of the two counters. Unlike `+`, it works if one counter is absent.
      - alert: HoldfastAvailabilityBudgetBurn
        expr: |
          sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault="host"}[1h])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[1h])
          ) / sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault!="client"}[1h])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result=~"attached|expired"}[1h])
          ) > 14.4 * 0.001
          and
          sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault="host", result!="shutdown"}[90s])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[5m])
          ) / sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault!="client"}[90s])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result=~"attached|expired"}[5m])
          ) > 14.4 * 0.001
          and
          sum by (job) (
            increase(minca_host_handshakes_total{job=~"holdfast.*", fault="host"}[1h])
              or increase(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[1h])
          ) > 20
          unless
          min_over_time(holdfast:serving:ratio{job=~"holdfast.*"}[6m]) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Devices cannot connect
          description: "{{ $value | humanizePercentage }} of handshakes and re-attachments on {{ $labels.job }} failed in the last 1h. The objective allows 0.1%."
          runbook_url: docs/operations/runbooks.md#holdfastavailabilitybudgetburn

      - alert: HoldfastAvailabilityBudgetBurn
        expr: |
          sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault="host"}[6h])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[6h])
          ) / sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault!="client"}[6h])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result=~"attached|expired"}[6h])
          ) > 6 * 0.001
          and
          sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault="host"}[30m])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[30m])
          ) / sum by (job) (
            rate(minca_host_handshakes_total{job=~"holdfast.*", fault!="client"}[30m])
              or rate(minca_host_reattachments_total{job=~"holdfast.*", result=~"attached|expired"}[30m])
          ) > 6 * 0.001
          and
          sum by (job) (
            increase(minca_host_handshakes_total{job=~"holdfast.*", fault="host"}[6h])
              or increase(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[6h])
          ) > 20
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Devices cannot connect
          description: "{{ $value | humanizePercentage }} of handshakes and re-attachments on {{ $labels.job }} failed in the last 6h. The objective allows 0.1%."
          runbook_url: docs/operations/runbooks.md#holdfastavailabilitybudgetburn

      # The same burn rate for the time without service. It detects outages that keep recurring, but end
      # before their part's alert fires. The handovers of an upgrade stay below the short window's threshold.
      # `resets` counts the times that service dropped.
      - alert: HoldfastServiceInterrupted
        expr: |
          1 - avg_over_time(holdfast:serving:ratio{job=~"holdfast.*"}[1h]) > 14.4 * 0.001
          and
          1 - avg_over_time(holdfast:serving:ratio{job=~"holdfast.*"}[7m]) > 0.05
          and
          resets(holdfast:serving:ratio{job=~"holdfast.*"}[7m]) > 0
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: Sync keeps being interrupted
          description: "Spaces on {{ $labels.job }} could not sync for {{ $value | humanizePercentage }} of the last 1h. The objective allows 0.1%."
          runbook_url: docs/operations/runbooks.md#holdfastserviceinterrupted

      # A bulk upload queues behind itself, and fair queueing keeps it from delaying others. The short window
      # therefore leaves out a worker that throttles a tenant while its commits are fast. The warning does not.
      #
      # Prometheus 3 stores le="1" as le="1.0".
      - alert: HoldfastWriteLatencyBudgetBurn
        expr: |
          1 - sum by (job) (rate(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[1h]))
            / sum by (job) (rate(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[1h])) > 14.4 * 0.01
          and
          sum by (job) (
            rate(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[5m])
              - ignoring (le) rate(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[5m])
            unless on (job, instance) (
              rate(minca_host_sync_limit_hits_total{job=~"holdfast.*", limit="cpu"}[5m]) > 0
                and on (job, instance) histogram_quantile(0.9, rate(minca_host_commit_duration_seconds_bucket{job=~"holdfast.*"}[5m])) < 0.5
            )
          ) / sum by (job) (rate(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[5m])) > 14.4 * 0.01
          and
          sum by (job) (increase(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[1h]))
            - sum by (job) (increase(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[1h])) > 100
          unless
          min_over_time(holdfast:serving:ratio{job=~"holdfast.*"}[6m]) == 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Writes are slow
          description: "{{ $value | humanizePercentage }} of writes to {{ $labels.job }} took over 1 s in the last 1h. The objective allows 1%."
          runbook_url: docs/operations/runbooks.md#holdfastwritelatencybudgetburn

      - alert: HoldfastWriteLatencyBudgetBurn
        expr: |
          1 - sum by (job) (rate(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[6h]))
            / sum by (job) (rate(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[6h])) > 6 * 0.01
          and
          1 - sum by (job) (rate(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[30m]))
            / sum by (job) (rate(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[30m])) > 6 * 0.01
          and
          sum by (job) (increase(minca_host_write_ack_duration_seconds_count{job=~"holdfast.*"}[6h]))
            - sum by (job) (increase(minca_host_write_ack_duration_seconds_bucket{job=~"holdfast.*", le=~"1(.0)?"}[6h])) > 100
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Writes are slow
          description: "{{ $value | humanizePercentage }} of writes to {{ $labels.job }} took over 1 s in the last 6h. The objective allows 1%."
          runbook_url: docs/operations/runbooks.md#holdfastwritelatencybudgetburn

      - alert: HoldfastHostingApiErrors
        expr: |
          sum by (job) (rate(minca_host_http_requests_total{job=~"holdfast.*", route="host", code=~"5.."}[5m]))
            / sum by (job) (rate(minca_host_http_requests_total{job=~"holdfast.*", route="host"}[5m])) > 0.05
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The hosting API is failing
          description: "{{ $value | humanizePercentage }} of hosting API requests to {{ $labels.job }} return a server error."
          runbook_url: docs/operations/runbooks.md#holdfasthostingapierrors

  # This group and the next page for outages. Prometheus's default interval could add two minutes to their delays.
  - name: holdfast-cluster
    interval: 15s
    rules:
      # Service discovery removes the targets of a stopped installation, and `absent` misses that while another
      # installation runs.
      - alert: HoldfastDown
        expr: |
          max by (job) (up{job=~"holdfast.*"}) == 0
          or
          holdfast:installed{job=~"holdfast.*"} unless on (job) up{job=~"holdfast.*"}
          or
          absent(up{job=~"holdfast.*"}) unless on () holdfast:installed{job=~"holdfast.*"}
        for: 4m
        labels:
          severity: critical
        annotations:
          summary: No Holdfast process is reachable
          description: Prometheus cannot scrape any process of {{ or $labels.job "Holdfast" }}.
          runbook_url: docs/operations/runbooks.md#holdfastdown

      - alert: HoldfastTargetDown
        expr: |
          up{job=~"holdfast.*"} == 0
          and on (job)
          up{job=~"holdfast.*"} == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A process is unreachable
          description: Prometheus cannot scrape {{ $labels.instance }} of {{ $labels.job }}.
          runbook_url: docs/operations/runbooks.md#holdfasttargetdown

      - alert: HoldfastRestarting
        expr: |
          changes(process_start_time_seconds{job=~"holdfast.*"}[30m]) > 3
        labels:
          severity: warning
        annotations:
          summary: A process keeps restarting
          description: "{{ $labels.instance }} of {{ $labels.job }} restarted {{ $value }} times in 30 minutes."
          runbook_url: docs/operations/runbooks.md#holdfastrestarting

      # Failed handshakes are counted by front-ends, so the availability alert cannot detect this.
      # Here and below, the last clause leaves the page to the part that causes the outage.
      - alert: HoldfastNoFrontEnd
        expr: |
          count by (job) (up{job=~"holdfast.*"} == 1)
          unless
          count by (job) (
            minca_host_build_info{job=~"holdfast.*", role!="worker"}
              unless on (job, instance) minca_host_ready{job=~"holdfast.*"} == 0
          )
          unless on (job)
          holdfast:health{job=~"holdfast.*", part="front-ends"} == 2
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: No front-end is ready
          description: "{{ $labels.job }} has no process that accepts devices."
          runbook_url: docs/operations/runbooks.md#holdfastnofrontend

      # No check has passed for three minutes, and the failures add up to two minutes of samples. The
      # alert has no `for`, because a restart of the front-ends would restart that delay. A load balancer
      # that is slow to notice ready front-ends causes too few failures.
      - alert: HoldfastPublicAddressDown
        expr: |
          min_over_time(holdfast:address_outage{job=~"holdfast.*"}[3m]) == 1
          and
          sum_over_time(holdfast:address_outage{job=~"holdfast.*"}[6m]) >= 8
        labels:
          severity: critical
        annotations:
          summary: The public address does not work
          description: "The public address of {{ $labels.job }} is unreachable, leads elsewhere or does not forward WebSockets."
          runbook_url: docs/operations/runbooks.md#holdfastpublicaddressdown

      # Only workers report unowned shards, so the next alert cannot detect this. The averages keep workers in a
      # crash loop from restarting the delay.
      - alert: HoldfastNoShardOwner
        expr: |
          (
            avg_over_time(holdfast:worker_outage{job=~"holdfast.*"}[1m]) >= 0.5
            or
            avg_over_time(holdfast:worker_outage{job=~"holdfast.*"}[3m]) > 0.6
          )
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: The workers are down, or own no shard
          description: "{{ $labels.job }} has no working worker and serves no space."
          runbook_url: docs/operations/runbooks.md#holdfastnoshardowner

      - alert: HoldfastShardsUnowned
        expr: |
          max by (job) (
            minca_host_shards_unowned{job=~"holdfast.*"}
              unless on (job, instance) minca_host_storage_healthy{job=~"holdfast.*", part="database"} == 0
          ) > 0
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: Some shards have no owner
          description: "{{ $value }} shards of {{ $labels.job }} have no owner, so their spaces are unavailable."
          runbook_url: docs/operations/runbooks.md#holdfastshardsunowned

      - alert: HoldfastWorkerUnreachable
        expr: |
          sum by (job, instance) (rate(minca_host_link_failures_total{job=~"holdfast.*", reason="connect"}[2m])) > 0
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A front-end cannot reach a worker
          description: "{{ $labels.instance }} of {{ $labels.job }} keeps failing to connect to a worker."
          runbook_url: docs/operations/runbooks.md#holdfastworkerunreachable

      - alert: HoldfastWorkerUnreachable
        expr: |
          min by (job) (minca_host_shards_unreachable{job=~"holdfast.*"}) > 0
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: No front-end can reach some shards
          description: "Every front-end of {{ $labels.job }} is cut off from {{ $value }} shards or more."
          runbook_url: docs/operations/runbooks.md#holdfastworkerunreachable

      # During a long rolling restart, some sockets are detached at every scrape. The first clause
      # therefore requires a backlog that would take over a minute to clear at the current rate.
      # The other clauses exclude the outages for which the critical shard alerts above already page.
      - alert: HoldfastSocketsDetached
        expr: |
          sum by (job) (minca_host_sockets_detached{job=~"holdfast.*"})
            > 60 * sum by (job) (rate(minca_host_reattachments_total{job=~"holdfast.*"}[2m]))
          and
          sum by (job) (max_over_time(minca_host_shards_owned{job=~"holdfast.*"}[3m])) > 0
          unless
          max by (job) (min_over_time(minca_host_shards_unowned{job=~"holdfast.*"}[2m])) > 0
          unless
          min by (job) (min_over_time(minca_host_shards_unreachable{job=~"holdfast.*"}[2m])) > 0
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Connected devices have no worker
          description: "{{ $value }} sockets of {{ $labels.job }} are waiting for a worker, so their devices do not sync."
          runbook_url: docs/operations/runbooks.md#holdfastsocketsdetached

      # A socket that makes no progress expires before the previous alert can fire. This is only a
      # warning, because the availability alert pages if many sockets expire.
      - alert: HoldfastSocketsDetached
        expr: |
          round(sum by (job) (increase(minca_host_reattachments_total{job=~"holdfast.*", result="expired"}[30m]))) > 0
        labels:
          severity: warning
        annotations:
          summary: Sockets were closed for lack of a worker
          description: "{{ $labels.job }} closed {{ $value }} sockets in the last 30 minutes because no worker took them over in time."
          runbook_url: docs/operations/runbooks.md#holdfastsocketsdetached

      - alert: HoldfastWorkerWithdrawn
        expr: |
          minca_host_worker_withdrawn{job=~"holdfast.*"} > 0
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: A worker cannot serve shards
          description: "{{ $labels.instance }} of {{ $labels.job }} has left its shards to the other workers."
          runbook_url: docs/operations/runbooks.md#holdfastworkerwithdrawn

      - alert: HoldfastSettingsDiffer
        expr: |
          max by (job) (minca_host_settings_differing{job=~"holdfast.*"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The processes' settings differ
          description: "The processes of {{ $labels.job }} disagree on {{ $value }} hosting or billing settings."
          runbook_url: docs/operations/runbooks.md#holdfastsettingsdiffer

      # A host that has yet to obtain a certificate reports 0.
      - alert: HoldfastCertificateExpiring
        expr: |
          min by (job) (minca_host_tls_certificate_expiry_timestamp_seconds{job=~"holdfast.*"}) - time() < 10 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: The TLS certificate expires soon
          description: "The certificate of {{ $labels.job }} expires in less than 10 days, or is missing."
          runbook_url: docs/operations/runbooks.md#holdfastcertificateexpiring

      - alert: HoldfastCertificateExpiring
        expr: |
          min by (job) (minca_host_tls_certificate_expiry_timestamp_seconds{job=~"holdfast.*"}) - time() < 86400
        for: 15m
        labels:
          severity: critical
        annotations:
          summary: The TLS certificate expires within a day
          description: "The certificate of {{ $labels.job }} expires within a day, has expired, or is missing."
          runbook_url: docs/operations/runbooks.md#holdfastcertificateexpiring

      - alert: HoldfastJobFailing
        expr: |
          sum by (job, name) (minca_host_job_failing_items{job=~"holdfast.*"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A background job is failing
          description: The {{ $labels.name }} job of {{ $labels.job }} is failing for {{ $value }} items.
          runbook_url: docs/operations/runbooks.md#holdfastjobfailing

      - alert: HoldfastSpacesStalled
        expr: |
          sum by (job, dependency) (minca_host_stalled_spaces{job=~"holdfast.*"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Spaces cannot store new writes
          description: "{{ $value }} spaces of {{ $labels.job }} are waiting for a {{ $labels.dependency }} dependency."
          runbook_url: docs/operations/runbooks.md#holdfastspacesstalled

  - name: holdfast-storage
    interval: 15s
    rules:
      # In this alert and the next, the averages keep a brief recovery from restarting the delay.
      - alert: HoldfastDatabaseDown
        expr: |
          max by (job) (avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m])) >= 0.5
          or
          max by (job) (avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[3m])) > 0.6
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: The database is down
          description: "{{ $labels.job }} cannot use its database, so no device can sync."
          runbook_url: docs/operations/runbooks.md#holdfastdatabasedown

      - alert: HoldfastBucketDown
        expr: |
          max by (job) (avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="bucket"}[1m])) >= 0.5
          or
          max by (job) (avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="bucket"}[3m])) > 0.6
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: The bucket is down
          description: "{{ $labels.job }} cannot use its bucket. Records sync, but files, sign-ups, payments and backups fail."
          runbook_url: docs/operations/runbooks.md#holdfastbucketdown

      # Includes cancelled operations, which is how timeouts are counted. Anonymous mailbox traffic would dilute the ratio.
      - alert: HoldfastDatabaseErrors
        expr: |
          sum by (job, instance) (rate(minca_host_database_operations_total{job=~"holdfast.*", operation!="mailbox", result!="ok"}[2m]))
            / sum by (job, instance) (rate(minca_host_database_operations_total{job=~"holdfast.*", operation!="mailbox"}[2m])) > 0.1
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Database operations are failing
          description: "{{ $value | humanizePercentage }} of database operations fail on {{ $labels.instance }} of {{ $labels.job }}."
          runbook_url: docs/operations/runbooks.md#holdfastdatabaseerrors

      # These writes are never acknowledged, so the latency alert cannot detect them.
      - alert: HoldfastCommitsFailing
        expr: |
          sum by (job) (rate(minca_host_commits_total{job=~"holdfast.*", result="error"}[2m]))
            / sum by (job) (rate(minca_host_commits_total{job=~"holdfast.*"}[2m])) > 0.05
          unless on (job)
          avg_over_time(holdfast:storage_outage{job=~"holdfast.*", part="database"}[1m]) >= 0.5
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: Writes cannot be committed
          description: "{{ $value | humanizePercentage }} of commits of {{ $labels.job }} fail."
          runbook_url: docs/operations/runbooks.md#holdfastcommitsfailing

      # Here and in the next three alerts, the second operand catches an event at start-up: increase()
      # misses an increment that precedes the first scrape.
      - alert: HoldfastDatabaseRollback
        expr: |
          sum by (job) (
            increase(minca_host_database_rollbacks_total{job=~"holdfast.*"}[1h]) > 0
            or
            minca_host_database_rollbacks_total{job=~"holdfast.*"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 3600
          )
        labels:
          severity: critical
        annotations:
          summary: The database has lost commits
          description: "{{ $labels.job }} detected a database rollback in the last hour."
          runbook_url: docs/operations/runbooks.md#holdfastdatabaserollback

      # The windows keep a retried start-up, or a new leader, from restarting the delays.
      - alert: HoldfastRecoveryRunning
        expr: |
          max_over_time(holdfast:recovery{job=~"holdfast.*"}[1m]) == 3
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: No device is served until a recovery ends
          description: "{{ $labels.job }} is merging the bucket into its database."
          runbook_url: docs/operations/runbooks.md#holdfastrecoveryrunning

      - alert: HoldfastRecoveryRunning
        expr: |
          (last_over_time(holdfast:recovery{job=~"holdfast.*"}[2m]) > 0) < 3
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A recovery continues in the background
          description: "{{ $labels.job }} serves devices, but is still restoring spaces or comparing administrative records."
          runbook_url: docs/operations/runbooks.md#holdfastrecoveryrunning

      - alert: HoldfastScrubFoundDamage
        expr: |
          sum by (job) (
            increase(minca_host_scrubs_total{job=~"holdfast.*", result="damaged"}[6h]) > 0
            or
            minca_host_scrubs_total{job=~"holdfast.*", result="damaged"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: critical
        annotations:
          summary: The database and the backup differ
          description: A scrub of {{ $labels.job }} found damaged or missing data in the last 6 hours.
          runbook_url: docs/operations/runbooks.md#holdfastscrubfounddamage

      - alert: HoldfastScrubFoundDamage
        expr: |
          sum by (job) (
            increase(minca_host_scrubs_total{job=~"holdfast.*", result="repaired"}[6h]) > 0
            or
            minca_host_scrubs_total{job=~"holdfast.*", result="repaired"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: warning
        annotations:
          summary: The database and the backup differed
          description: "{{ $labels.job }} repaired damaged or missing data in the last 6 hours."
          runbook_url: docs/operations/runbooks.md#holdfastscrubfounddamage

      - alert: HoldfastObjectsUnreadable
        expr: |
          sum by (job) (
            increase(minca_host_scrubs_total{job=~"holdfast.*", result="unreadable"}[6h]) > 0
            or
            minca_host_scrubs_total{job=~"holdfast.*", result="unreadable"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: warning
        annotations:
          summary: The bucket fails to read some objects
          description: A scrub of {{ $labels.job }} could not read some objects in the last 6 hours.
          runbook_url: docs/operations/runbooks.md#holdfastobjectsunreadable

      - alert: HoldfastBucketOutdated
        expr: |
          sum by (job) (
            increase(minca_host_bucket_outdated_total{job=~"holdfast.*"}[6h]) > 0
            or
            minca_host_bucket_outdated_total{job=~"holdfast.*"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: critical
        annotations:
          summary: The bucket lacks recent writes
          description: "{{ $labels.job }} found its bucket to be older than its database in the last 6 hours."
          runbook_url: docs/operations/runbooks.md#holdfastbucketoutdated

      - alert: HoldfastSegmentsLost
        expr: |
          sum by (job) (
            increase(minca_host_segments_lost_total{job=~"holdfast.*"}[6h]) > 0
            or
            minca_host_segments_lost_total{job=~"holdfast.*"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: critical
        annotations:
          summary: A restore is incomplete
          description: "{{ $labels.job }} could not read some backup segments during a restore in the last 6 hours."
          runbook_url: docs/operations/runbooks.md#holdfastsegmentslost

      - alert: HoldfastVersionsDropped
        expr: |
          sum by (job) (
            increase(minca_host_versions_dropped_total{job=~"holdfast.*"}[6h]) > 0
            or
            minca_host_versions_dropped_total{job=~"holdfast.*"} > 0
              and on (job, instance) time() - process_start_time_seconds{job=~"holdfast.*"} < 6 * 3600
          )
        labels:
          severity: warning
        annotations:
          summary: Valid versions could not be stored
          description: "{{ $labels.job }} dropped valid versions in the last 6 hours. This is a bug."
          runbook_url: docs/operations/runbooks.md#holdfastversionsdropped

      - alert: HoldfastUnknownSyncVersion
        expr: |
          sum by (job) (rate(minca_host_sync_limit_hits_total{job=~"holdfast.*", limit="unknown_version"}[10m])) > 0
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Devices use an unsupported version of the sync protocol
          description: "{{ $labels.job }} has been dropping sync messages of another protocol version for 30 minutes."
          runbook_url: docs/operations/runbooks.md#holdfastunknownsyncversion

      - alert: HoldfastBucketErrors
        expr: |
          sum by (job, operation) (rate(minca_host_bucket_operations_total{job=~"holdfast.*", result="error"}[5m]))
            / sum by (job, operation) (rate(minca_host_bucket_operations_total{job=~"holdfast.*"}[5m])) > 0.1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Bucket requests are failing
          description: "{{ $value | humanizePercentage }} of {{ $labels.operation }} requests from {{ $labels.job }} to the bucket fail."
          runbook_url: docs/operations/runbooks.md#holdfastbucketerrors

      - alert: HoldfastBackupLag
        expr: |
          max by (job) (
            minca_host_backup_lag_seconds{job=~"holdfast.*", operation="flush"}
              > minca_host_backup_lag_threshold_seconds{job=~"holdfast.*", operation="flush"}
          )
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Backups are behind
          description: The oldest write to {{ $labels.job }} that is not in the bucket is {{ $value | humanizeDuration }} old.
          runbook_url: docs/operations/runbooks.md#holdfastbackuplag

      - alert: HoldfastCompactionLag
        expr: |
          max by (job) (
            minca_host_backup_lag_seconds{job=~"holdfast.*", operation="compaction"}
              > minca_host_backup_lag_threshold_seconds{job=~"holdfast.*", operation="compaction"}
          )
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Deleted data remains in the bucket
          description: Compaction of {{ $labels.job }} is {{ $value | humanizeDuration }} behind.
          runbook_url: docs/operations/runbooks.md#holdfastcompactionlag

      - alert: HoldfastScrubOverdue
        expr: |
          max by (job) (minca_host_scrub_oldest_age_seconds{job=~"holdfast.*"}) > 14 * 86400
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: Backups are not being verified
          description: A space of {{ $labels.job }} was last scrubbed {{ $value | humanizeDuration }} ago. The default schedule is weekly.
          runbook_url: docs/operations/runbooks.md#holdfastscruboverdue

      - alert: HoldfastRetentionClockLag
        expr: |
          max by (job) (minca_host_retention_clock_lag_seconds{job=~"holdfast.*"}) > 3600
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The system clock may be wrong
          description: The retention clock of {{ $labels.job }} is {{ $value | humanizeDuration }} behind the system clock.
          runbook_url: docs/operations/runbooks.md#holdfastretentionclocklag

      - alert: HoldfastDeletionStalled
        expr: |
          max by (job) (minca_host_deletion_stall_seconds{job=~"holdfast.*"}) > 7200
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: An erasure makes no progress
          description: The erasure or deletion of a space of {{ $labels.job }} has made no progress for {{ $value | humanizeDuration }}.
          runbook_url: docs/operations/runbooks.md#holdfastdeletionstalled

      - alert: HoldfastSetupFault
        expr: |
          max by (job, cause) (minca_host_setup_fault{job=~"holdfast.*"}) == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The host sees a fault in its set-up
          description: "{{ $labels.job }} has signs of the fault `{{ $labels.cause }}`. `holdfast doctor` has the remedy."
          runbook_url: docs/operations/runbooks.md#holdfastsetupfault

      - alert: HoldfastLongSnapshot
        expr: |
          max by (job) (minca_host_database_snapshot_age_transactions{job=~"holdfast.*"}) > 100000
            or max by (job) (minca_host_database_snapshot_age_seconds{job=~"holdfast.*"}) > 3600
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A long snapshot slows every write
          description: Postgres cannot remove the old row versions of {{ $labels.job }}. `holdfast doctor` names the cause.
          runbook_url: docs/operations/runbooks.md#holdfastlongsnapshot

      - alert: HoldfastTransactionIdsOld
        expr: |
          max by (job) (minca_host_database_transaction_id_age{job=~"holdfast.*"}) > 1e9
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Postgres is not freezing its transaction ids
          description: The oldest transaction id of {{ $labels.job }} is {{ $value | humanize }} transactions old.
          runbook_url: docs/operations/runbooks.md#holdfasttransactionidsold

      - alert: HoldfastTransactionIdsOld
        expr: |
          max by (job) (minca_host_database_transaction_id_age{job=~"holdfast.*"}) > 1.5e9
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: Postgres will soon refuse writes
          description: The oldest transaction id of {{ $labels.job }} is {{ $value | humanize }} transactions old, of at most 2.1 billion.
          runbook_url: docs/operations/runbooks.md#holdfasttransactionidsold

  - name: holdfast-saturation
    rules:
      - alert: HoldfastSocketsSaturated
        expr: |
          sum by (job, instance) (minca_host_sockets{job=~"holdfast.*"})
            / sum by (job, instance) (minca_host_sockets_limit{job=~"holdfast.*"}) > 0.85
          or
          sum by (job, instance) (minca_host_worker_connections{job=~"holdfast.*"})
            / sum by (job, instance) (minca_host_worker_connections_limit{job=~"holdfast.*"}) > 0.85
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A process is near its socket limit
          description: "{{ $labels.instance }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its sockets."
          runbook_url: docs/operations/runbooks.md#holdfastsocketssaturated

      # Capacity limits only. Limits on a single client need no action.
      - alert: HoldfastFrontEndSaturated
        expr: |
          sum by (job, instance, limit) (rate(minca_host_connection_limit_hits_total{job=~"holdfast.*", limit=~"sockets|http_connections|message_memory"}[2m])) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A front-end is shedding load
          description: "{{ $labels.instance }} of {{ $labels.job }} keeps reaching its {{ $labels.limit }} limit."
          runbook_url: docs/operations/runbooks.md#holdfastfrontendsaturated

      # Handshakes do not fail while the admission queue moves, so the availability alert cannot detect
      # a slow queue. This alert requires a backlog that would take over two minutes to clear.
      - alert: HoldfastAdmissionQueueSlow
        expr: |
          sum by (job) (minca_host_handshakes_waiting{job=~"holdfast.*"})
            > 120 * sum by (job) (rate(minca_host_handshakes_total{job=~"holdfast.*", fault!="client"}[5m]))
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Devices wait minutes to connect
          description: "{{ $value }} handshakes with {{ $labels.job }} are waiting for a worker."
          runbook_url: docs/operations/runbooks.md#holdfastadmissionqueueslow

      - alert: HoldfastCpuPoolSaturated
        expr: |
          rate(minca_host_cpu_pool_busy_seconds_total{job=~"holdfast.*"}[5m])
            / minca_host_cpu_pool_threads{job=~"holdfast.*"} > 0.9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: A worker is short of CPU
          description: The verification threads on {{ $labels.instance }} of {{ $labels.job }} are {{ $value | humanizePercentage }} busy.
          runbook_url: docs/operations/runbooks.md#holdfastcpupoolsaturated

      - alert: HoldfastDatabasePoolSaturated
        expr: |
          rate(minca_host_database_pool_wait_duration_seconds_sum{job=~"holdfast.*", pool="general"}[5m])
            / rate(minca_host_database_pool_wait_duration_seconds_count{job=~"holdfast.*", pool="general"}[5m]) > 0.1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Queries are waiting for database connections
          description: Queries on {{ $labels.instance }} of {{ $labels.job }} wait {{ $value | humanizeDuration }} for a connection on average.
          runbook_url: docs/operations/runbooks.md#holdfastdatabasepoolsaturated

      - alert: HoldfastSpaceMemorySaturated
        expr: |
          max_over_time(minca_host_spaces_waiting_for_memory{job=~"holdfast.*"}[2m]) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: A worker is short of memory for spaces
          description: "{{ $value }} spaces on {{ $labels.instance }} of {{ $labels.job }} are waiting for memory."
          runbook_url: docs/operations/runbooks.md#holdfastspacememorysaturated

  # Payments and mails are rare on a small host, so these alerts count events over long windows.
  - name: holdfast-billing
    rules:
      - alert: HoldfastCheckoutsFailing
        expr: |
          round(sum by (job) (increase(minca_host_checkouts_total{job=~"holdfast.*", outcome!="created"}[1h]))) >= 3
            > sum by (job) (increase(minca_host_checkouts_total{job=~"holdfast.*", outcome="created"}[1h]))
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Users cannot start payments
          description: "{{ $value }} checkouts of {{ $labels.job }} failed in the last hour, more than succeeded."
          runbook_url: docs/operations/runbooks.md#holdfastcheckoutsfailing

      # Anyone can send an unverified webhook, so failures count only while no payment arrives.
      - alert: HoldfastWebhooksFailing
        expr: |
          round(sum by (job, outcome) (increase(minca_host_webhooks_total{job=~"holdfast.*", outcome=~"failed|unverified"}[6h]))) >= 3
          unless on (job)
          sum by (job) (increase(minca_host_webhooks_total{job=~"holdfast.*", outcome=~"applied|duplicate"}[6h])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Payments are not being credited
          description: "{{ $labels.job }} had {{ $value }} {{ $labels.outcome }} webhooks in the last 6 hours, and no successful one."
          runbook_url: docs/operations/runbooks.md#holdfastwebhooksfailing

      - alert: HoldfastWebhookInvalid
        expr: |
          sum by (job) (increase(minca_host_webhooks_total{job=~"holdfast.*", outcome="invalid"}[6h])) > 0
          or
          sum by (job) (increase(minca_host_reconciliation_differences_total{job=~"holdfast.*", kind="invalid"}[6h])) > 0
        labels:
          severity: warning
        annotations:
          summary: A payment event could not be applied
          description: "{{ $labels.job }} rejected an event that Stripe signed in the last 6 hours."
          runbook_url: docs/operations/runbooks.md#holdfastwebhookinvalid

      # A webhook that was in transit during a reconciliation arrives as a duplicate.
      - alert: HoldfastWebhooksMissed
        expr: |
          round(sum by (job) (increase(minca_host_reconciliation_differences_total{job=~"holdfast.*", kind="missed"}[6h])))
            > sum by (job) (increase(minca_host_webhooks_total{job=~"holdfast.*", outcome="duplicate"}[6h]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Webhooks are not arriving
          description: "{{ $labels.job }} found {{ $value }} entries in Stripe's records that no webhook had delivered."
          runbook_url: docs/operations/runbooks.md#holdfastwebhooksmissed

      - alert: HoldfastReconciliationFailing
        expr: |
          sum by (job) (increase(minca_host_reconciliations_total{job=~"holdfast.*", outcome="failed"}[15m])) > 0
          unless on (job)
          sum by (job) (increase(minca_host_reconciliations_total{job=~"holdfast.*", outcome="ok"}[1h])) > 0
        for: 2h
        labels:
          severity: warning
        annotations:
          summary: Stripe's records cannot be read
          description: "{{ $labels.job }} cannot compare its ledgers with Stripe, so lost webhooks go unnoticed and nothing is deleted."
          runbook_url: docs/operations/runbooks.md#holdfastreconciliationfailing

      # Only the leader reports the wallet gauges. The range keeps this alert firing while the leader changes.
      - alert: HoldfastWalletTransfersUnmatched
        expr: |
          max by (job) (max_over_time(minca_host_wallet_unmatched_transfers{job=~"holdfast.*"}[5m])) > 0
        labels:
          severity: warning
        annotations:
          summary: A wallet transfer matches no invoice
          description: "{{ $labels.job }} has {{ $value }} transfers of at least $1 that an operator must assign or dismiss."
          runbook_url: docs/operations/runbooks.md#holdfastwallettransfersunmatched

      - alert: HoldfastWalletScanBehind
        expr: |
          max by (job) (max_over_time(minca_host_wallet_lag_seconds{job=~"holdfast.*"}[5m])) > 3600
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Wallet payments are not being credited
          description: "{{ $labels.job }} has not read the last {{ $value | humanizeDuration }} of the chain."
          runbook_url: docs/operations/runbooks.md#holdfastwalletscanbehind

      - alert: HoldfastWalletScanFault
        expr: |
          max by (job, cause) (max_over_time(minca_host_wallet_scan_fault{job=~"holdfast.*"}[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The host cannot read the chain
          description: "{{ $labels.job }} may miss wallet payments. The cause is {{ $labels.cause }}."
          runbook_url: docs/operations/runbooks.md#holdfastwalletscanfault

      # This alert and the next detect a backlog. HoldfastJobFailing detects individual failures.
      - alert: HoldfastLedgerBackupBehind
        expr: |
          max by (job) (minca_host_ledger_entries_awaiting_backup{job=~"holdfast.*"}) > 1000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Ledger backups are behind
          description: "{{ $value }} ledger entries of {{ $labels.job }} are not in the bucket."
          runbook_url: docs/operations/runbooks.md#holdfastledgerbackupbehind

      - alert: HoldfastReviewsOverdue
        expr: |
          max by (job) (minca_host_reviews_overdue{job=~"holdfast.*"}) > 5000
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: Usage reviews are behind
          description: "{{ $value }} subscriptions of {{ $labels.job }} are waiting for a usage review."
          runbook_url: docs/operations/runbooks.md#holdfastreviewsoverdue

      - alert: HoldfastMailFailing
        expr: |
          round(sum by (job) (increase(minca_host_mails_total{job=~"holdfast.*", outcome="failed"}[3h]))) >= 3
            > sum by (job) (increase(minca_host_mails_total{job=~"holdfast.*", outcome="sent"}[3h]))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Mail cannot be sent
          description: "{{ $value }} mails of {{ $labels.job }} failed in the last 3 hours, more than were sent."
          runbook_url: docs/operations/runbooks.md#holdfastmailfailing
