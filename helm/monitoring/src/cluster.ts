// Processes, shards, the database and the bucket.

import { by, dashboard, graph, max, metric, nonZero, p99By, percentiles, rate, rateBy, ready, series, stat, sum, utilization } from "./panels.js";

const GENERAL_POOL = 'pool="general"';

const lagOf = (operation: string) => ({
  lag: max(metric("backup_lag_seconds", `operation="${operation}"`)),
  "alert threshold": max(metric("backup_lag_threshold_seconds", `operation="${operation}"`)),
});

export default dashboard("holdfast-cluster", "Holdfast / Cluster and storage", {
  Summary: [
    [
      stat("Ready front-ends", "short", "Ready processes with the role front or all.",
        ready("worker"), { goodFrom: 1, missing: "None" }),
      stat("Ready workers", "short", "Ready processes with the role worker or all.",
        ready("front"), { goodFrom: 1, missing: "None" }),
      stat("Processes not ready", "short", "Targets that are unready, or that Prometheus cannot scrape.",
        `count(${series("up")}) - ${sum(metric("ready"))}`, { badFrom: 1, missing: "All" }),
      stat("Owned shards", "percentunit", "The share of the shards on which a worker has a valid lease.",
        `${sum(metric("shards_owned"))} / ${max(metric("shards"))}`, { goodFrom: 1, missing: "No worker" }),
    ],
    [
      stat("Differing settings", "short", "Hosting and billing settings on which the processes disagree.",
        max(metric("settings_differing")), { badFrom: 1 }),
      stat("Failing job items", "short", "Items, such as spaces, whose last background job run failed.",
        sum(metric("job_failing_items")), { badFrom: 1 }),
      stat("Stored spaces", "short", "Includes spaces that await deletion.",
        max(metric("stored_spaces"))),
      stat("Maintenance paused", "short", "1 from `holdfast bucket pause` until `holdfast bucket resume`.",
        max(metric("maintenance_paused")), { badFrom: 1 }),
    ],
  ],
  "Shards and link": [
    [
      graph("Shards per worker", "short", "Shares should be even, except on draining workers.",
        { ...by("instance", metric("shards_owned")), unowned: max(metric("shards_unowned")) }),
      graph("Lease changes", "ops", "Released is a planned handover. Lost means that a lease expired and was taken over.",
        rateBy("event", "shard_lease_changes_total")),
      graph("Handover duration", "s", "Time to finish a shard's commits and close its spaces.",
        percentiles("shard_handover_duration_seconds")),
      graph("Leader", "short", "1 for the worker that runs the host-wide jobs. Exactly one worker should be the leader.",
        by("instance", metric("leader"))),
    ],
    [
      graph("Link requests", "reqps", "Requests from front-ends to workers. Some errors are normal during a handover.",
        rateBy("result", "link_requests_total")),
      graph("Link latency, p99", "s", "Round trips to a worker, without the wait in the admission queue. Admit includes opening the space.",
        p99By("operation", "link_request_duration_seconds")),
      graph("Link failures", "ops", "Failed connection attempts and lost sessions to workers.",
        rateBy("reason", "link_failures_total")),
      graph("Link sessions", "short", "Open sessions from each front-end to workers.",
        by("instance", metric("link_sessions"))),
    ],
    [
      graph("Detached sockets", "short", "Open sockets that have had no worker for over a second, by front-end. Their devices do not sync. A brief peak is normal when shards move.",
        by("instance", metric("sockets_detached"))),
      graph("Re-attachments", "ops", "Attempts to move a socket to a new worker. Every result except attached closes the socket. Expired counts against availability.",
        rateBy("result", "reattachments_total")),
      graph("Admission queue", "short", "Requests for handshakes and re-attachments. Queued requests wait for their turn, sent ones for the worker's answer, and deferred ones for a reachable owner.",
        by("state", metric("admission_requests"))),
    ],
    [
      graph("Parked sockets", "short", "Idle sockets whose space is closed in the worker, by front-end. Parking is normal, and their devices miss no changes.",
        by("instance", metric("sockets_parked"))),
      graph("Socket wake-ups", "ops", "Parked sockets that became active. Device means that the device sent something, and space that the space changed or was opened.",
        rateBy("cause", "socket_wakeups_total")),
      graph("Abandoned writes", "ops", "Messages of closed sockets that no worker is known to have stored. Their devices send them again at their next sync. Superseded is harmless.",
        rateBy("cause", "abandoned_writes_total")),
    ],
  ],
  Saturation: [
    [
      graph("CPU", "short", "Cores used by each process.",
        by("instance", rate(series("process_cpu_seconds_total")))),
      graph("Memory", "bytes", "Resident memory of each process.",
        by("instance", series("process_resident_memory_bytes"))),
      graph("Processes by version", "short", "Shows the progress of an upgrade.",
        by("version", metric("build_info"))),
    ],
    [
      graph("Verification threads", "percentunit", "Busy share of verify-threads. Add workers or CPU above 90%.",
        utilization(rate(metric("cpu_pool_busy_seconds_total")), metric("cpu_pool_threads"))),
      graph("Verification queue", "short", "Verification and parsing tasks that wait for a thread.",
        by("instance", metric("cpu_pool_queued_tasks"))),
    ],
    [
      graph("Sockets", "percentunit", "Share of limits.sockets in use. Parked sockets count on both front-ends and workers.", {
        ...utilization(metric("sockets"), metric("sockets_limit"), " front-end"),
        ...utilization(metric("worker_connections"), metric("worker_connections_limit"), " worker"),
      }),
      graph("Message memory", "percentunit", "Share of limits.message-memory in use on each front-end.",
        utilization(metric("message_memory_bytes"), metric("message_memory_limit_bytes"))),
      graph("Space memory", "percentunit", "Share of space-memory in use. A high value is harmless unless spaces wait.",
        utilization(metric("space_memory_bytes"), metric("space_memory_limit_bytes"))),
      graph("Spaces waiting for memory", "short", "Their devices cannot connect or sync until memory is free.",
        by("instance", metric("spaces_waiting_for_memory"))),
    ],
  ],
  Database: [
    [
      graph("Database operations", "ops", "All results, by operation.",
        rateBy("operation", "database_operations_total")),
      graph("Database latency, p99", "s", "Includes the wait for a connection.",
        p99By("operation", "database_operation_duration_seconds")),
      graph("Database failures", "ops", "Cancelled means that the caller timed out or stopped. A few are normal.",
        rateBy("result", "database_operations_total", 'result!="ok"')),
    ],
    [
      graph("Connection pool", "percentunit", "Share of the general pool in use. Postgres only.",
        utilization(metric("database_pool_connections_in_use", GENERAL_POOL), metric("database_pool_connections_limit", GENERAL_POOL))),
      graph("Connection wait, p99", "s", "Wait for a free connection, which times out after 5 s. Postgres only.",
        p99By("pool", "database_pool_wait_duration_seconds")),
      graph("Connection timeouts", "ops", "Operations that failed because no connection became free. Postgres only.",
        rateBy("pool", "database_pool_timeouts_total")),
      graph("Group commit size", "short", "Mean batches per transaction. It grows when the database is the bottleneck.",
        { mean: `${sum(rate(metric("commit_group_size_sum")))} / ${sum(rate(metric("commit_group_size_count")))}` }),
    ],
  ],
  Bucket: [
    [
      graph("Bucket requests", "reqps", "All results, by operation.",
        rateBy("operation", "bucket_operations_total")),
      graph("Bucket latency, p99", "s", "Includes retries. For get and list, the time to the first response.",
        p99By("operation", "bucket_operation_duration_seconds")),
      graph("Bucket errors", "reqps", "Requests that failed after retries.",
        rateBy("operation", "bucket_operations_total", 'result="error"')),
      graph("Bucket traffic", "Bps", "Bytes read from and written to the bucket.",
        rateBy("direction", "bucket_bytes_total")),
    ],
  ],
  "Backup and retention": [
    [
      graph("Backup lag", "s", "Age of the oldest write that is not in the bucket.", lagOf("flush")),
      graph("Compaction lag", "s", "Age of the oldest change that awaits a segment rewrite, such as a deleted record.", lagOf("compaction")),
      graph("Stored data", "bytes", "Logical size of records (database) and files (bucket), as quotas count it.",
        by("kind", metric("stored_bytes"), "max")),
    ],
    [
      graph("Segments written", "ops", "Segments written to the bucket.",
        { segments: sum(rate(metric("segments_written_total"))) }),
      graph("Compactions", "ops", "Rewrites of one space's segments. Errors are retried.",
        rateBy("result", "compactions_total")),
      graph("Other writers' data", "ops", "Segments that other clients wrote to the bucket, by the result of their import, and their damaged files.",
        { ...rateBy("result", "segments_pulled_total"), "damaged files": sum(rate(metric("damaged_file_copies_total"))) }),
    ],
    [
      graph("Scrubs", "ops", "Spaces compared with their backup. Damaged needs an operator.",
        rateBy("result", "scrubs_total")),
      graph("Oldest scrub", "s", "Longest time since a space was scrubbed. The schedule is bucket.scrub-interval.",
        { age: max(metric("scrub_oldest_age_seconds")) }),
      graph("Deletions and restores", "ops", "Items deleted after their retention period, and spaces restored from the bucket.",
        { ...rateBy("kind", "deletions_total"), "restored spaces": sum(rate(metric("spaces_restored_total"))) }),
    ],
  ],
  "Background jobs": [
    [
      graph("Job runs", "ops", "All results, by job.", nonZero(rateBy("name", "job_runs_total"))),
      graph("Job duration, p99", "s", "Includes time paused or waiting for a lock.", nonZero(p99By("name", "job_duration_seconds"))),
      graph("Job failures", "ops", "Runs that failed, panicked or timed out. They are retried with backoff.",
        nonZero(rateBy("name", "job_runs_total", 'result!="ok"'))),
    ],
  ],
});
