// The service as devices and subscribers experience it.

import { by, dashboard, graph, max, metric, p99By, percentiles, rate, rateBy, stat, sum, total } from "./panels.js";

export default dashboard("holdfast-overview", "Holdfast / Overview", {
  Summary: [
    [
      stat("Availability", "percentunit", "Handshakes admitted in the selected period, excluding client errors. Objective: 99.9%.",
        `${total("handshakes_total", 'fault="none"')} / ${total("handshakes_total", 'fault!="client"')}`,
        { goodFrom: 0.999 }).decimals(3),
      stat("Writes within 1 s", "percentunit", "Writes acknowledged within a second in the selected period. Objective: 99%.",
        `${total("write_ack_duration_seconds_bucket", 'le=~"1(.0)?"')} / ${total("write_ack_duration_seconds_count")}`,
        { goodFrom: 0.99 }).decimals(2),
      stat("Open sockets", "short", "A device opens one WebSocket per space.",
        sum(metric("sockets", 'state="open"'))),
      stat("Writes", "wps", "Versions acknowledged per second.",
        sum(rate(metric("write_ack_duration_seconds_count")))),
      stat("Unowned shards", "short", "The spaces of an unowned shard are unavailable. No data means that no worker is running.",
        max(metric("shards_unowned")), { badFrom: 1 }),
      stat("Backup lag", "s", "Age of the oldest write that is not in the bucket. Normally below bucket.flush-interval.",
        max(metric("backup_lag_seconds", 'operation="flush"'))),
    ],
  ],
  Connections: [
    [
      graph("Handshakes", "ops", "Connection attempts. Unavailable, overloaded, shutdown and internal_error count against availability.",
        rateBy("result", "handshakes_total")),
      graph("Handshake latency", "s", "Admitted handshakes, excluding the wait for the client's hello.",
        percentiles("handshake_duration_seconds")),
      graph("Sockets", "short", "WebSockets by state, and handshakes that have waited over a second for a worker.",
        { ...by("state", metric("sockets")), "waiting for a worker": sum(metric("handshakes_waiting")) }),
    ],
    [
      graph("Traffic", "Bps", "Message payloads from and to devices.",
        rateBy("direction", "socket_bytes_total")),
      graph("Closed sockets", "ops", "By close code. 1001 and 1011 follow a restart or handover; 1013 means try again later.",
        rateBy("code", "socket_closes_total")),
      graph("Connection limits", "ops", "Requests refused or throttled by a front-end.",
        rateBy("limit", "connection_limit_hits_total")),
    ],
  ],
  Writes: [
    [
      graph("Versions", "ops", "Received versions by verdict. Later means that a dependency has not arrived yet.",
        rateBy("result", "versions_total")),
      graph("Write latency", "s", "From receiving a version to acknowledging its commit.",
        percentiles("write_ack_duration_seconds")),
      graph("Sync limits", "ops", "Messages throttled or dropped by a worker.",
        rateBy("limit", "sync_limit_hits_total")),
    ],
    [
      graph("Commits", "ops", "Batches of versions. Errors are retried; fenced commits are normal during a takeover.",
        rateBy("result", "commits_total")),
      graph("Commit latency", "s", "Includes the wait for a group commit.",
        percentiles("commit_duration_seconds")),
      graph("Verification latency", "s", "Signature and format checks per message, including queueing.",
        percentiles("verification_duration_seconds")),
    ],
  ],
  "Spaces and files": [
    [
      graph("Spaces", "short", "Spaces in memory, and those whose writes are stalled on a dependency.",
        { open: sum(metric("open_spaces")), stalled: sum(metric("stalled_spaces")) }),
      graph("Space opens", "ops", "Spaces loaded from the database. Unavailable is retried.",
        rateBy("result", "space_opens_total")),
      graph("Space open latency", "s", "Includes the wait for memory.",
        percentiles("space_open_duration_seconds")),
    ],
    [
      graph("File traffic", "Bps", "File contents stored (in) and served (out).",
        rateBy("direction", "file_bytes_total")),
      graph("File fetches", "ops", "Attempts to copy a file from a device to the bucket.",
        rateBy("result", "file_fetches_total")),
      graph("Pending files", "short", "Referenced files that are not in the bucket yet. Capped at 10,000 per worker.",
        { pending: sum(metric("files_pending")) }),
    ],
  ],
  Hosting: [
    [
      graph("Subscriptions", "short", "Updated about once a minute. No data if hosting is off.",
        by("state", metric("subscriptions"), "max")),
      graph("Hosting API requests", "reqps", "Requests to /host by status code.",
        rateBy("code", "http_requests_total", 'route="host"')),
      graph("HTTP latency, p99", "s", "Requests to the public port by route.",
        p99By("route", "http_request_duration_seconds")),
    ],
  ],
});
