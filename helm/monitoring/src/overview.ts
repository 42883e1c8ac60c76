// The service as devices and subscribers experience it.

import { by, dashboard, graph, max, metric, nonZero, p99By, percentiles, rate, rateBy, ready, series, stat, sum, total } from "./panels.js";

/** The number of matching handshakes and re-attachments in the selected period. */
function attempts(handshakes: string, reattachments: string): string {
  const increase = (name: string, matchers: string) => `increase(${metric(name, matchers)}[$__range])`;
  return sum(`${increase("handshakes_total", handshakes)} or ${increase("reattachments_total", reattachments)}`);
}

const admitted = `${attempts('fault="none"', 'result="attached"')} / ${attempts('fault!="client"', 'result=~"attached|expired"')}`;
const timeServed = `avg_over_time(clamp_max(${ready("worker")}, 1)[$__range:15s])`;

export default dashboard("holdfast-overview", "Holdfast / Overview", {
  Summary: [
    [
      stat("Availability", "percentunit", "The share of the selected period with a ready front-end, times the share of handshakes and re-attachments that succeeded, excluding client errors. Objective: 99.9%.",
        `${timeServed} * (${admitted} >= 0 or clamp_max(count(${series("up")}), 1))`,
        { goodFrom: 0.999 }).decimals(3),
      stat("Writes within 1 s", "percentunit", "Writes acknowledged within a second in the selected period. Objective: 99%.",
        `${total("write_ack_duration_seconds_bucket", 'le=~"1(.0)?"')} / ${total("write_ack_duration_seconds_count")}`,
        { goodFrom: 0.99 }).decimals(2),
      stat("Open sockets", "short", "A device opens one WebSocket per space. Includes parked sockets, which are idle, and detached sockets, which have no worker.",
        sum(metric("sockets", 'state="open"'))),
      stat("Writes", "wps", "Versions acknowledged per second.",
        sum(rate(metric("write_ack_duration_seconds_count")))),
    ],
    [
      stat("Ready front-ends", "short", "Without one, no device can connect.", ready("worker"), { goodFrom: 1, missing: "None" }),
      stat("Unowned shards", "short", "The spaces of an unowned shard are unavailable.",
        `${max(metric("shards"))} - ${sum(metric("shards_owned"))}`, { badFrom: 1, missing: "No worker" }),
      stat("Unreachable shards", "short", "Shards whose owner some front-end cannot reach.",
        max(metric("shards_unreachable")), { badFrom: 1, missing: "No front-end" }),
      stat("Backup lag", "s", "Age of the oldest write that is not in the bucket. It is red from 11 minutes, the alert's threshold with the default bucket.flush-interval.",
        max(metric("backup_lag_seconds", 'operation="flush"')), { badFrom: 660, missing: "No worker" }),
    ],
    [
      graph("Firing alerts", "short", "Each has a runbook in docs/operations/runbooks.md.",
        by("alertname", series("ALERTS", 'alertstate="firing"'))),
    ],
  ],
  Connections: [
    [
      graph("Handshakes", "ops", "Connection attempts. Unavailable, overloaded, shutdown and internal_error count against availability.",
        rateBy("result", "handshakes_total")),
      graph("Handshake latency", "s", "Admitted handshakes, excluding the wait for the client's hello.",
        percentiles("handshake_duration_seconds")),
      graph("Sockets", "short", "WebSockets by state. Waiting handshakes and detached sockets have had no worker for over a second. Parked sockets are idle. Detached and parked sockets also count as open.", {
        ...by("state", metric("sockets")),
        "waiting handshakes": sum(metric("handshakes_waiting")),
        detached: sum(metric("sockets_detached")),
        parked: sum(metric("sockets_parked")),
      }),
      graph("TLS failures", "ops", "TLS handshakes that timed out or failed. A rise after a renewal suggests that clients reject the certificate.",
        { failed: sum(rate(metric("tls_handshake_failures_total"))) }),
    ],
    [
      graph("Traffic", "Bps", "Message payloads from and to devices.",
        rateBy("direction", "socket_bytes_total")),
      graph("Messages", "ops", "WebSocket messages from devices.",
        rateBy("kind", "socket_messages_total")),
      graph("Closed sockets", "ops", "By close code. 1001 and 1011 follow a front-end's restart or a failed re-attachment; 1013 means try again later.",
        rateBy("code", "socket_closes_total")),
      graph("Connection limits", "ops", "Requests refused or throttled by a front-end.",
        rateBy("limit", "connection_limit_hits_total")),
    ],
  ],
  Writes: [
    [
      graph("Versions", "ops", "Received versions by verdict. Later means that a dependency has not arrived yet.",
        rateBy("result", "versions_total")),
      graph("Write latency", "s", "From a worker receiving a version to acknowledging its commit. Excludes the time that a socket is detached or waking up.",
        percentiles("write_ack_duration_seconds")),
      graph("Sync limits", "ops", "Messages throttled or dropped by a worker.",
        nonZero(rateBy("limit", "sync_limit_hits_total"))),
    ],
    [
      graph("Commits", "ops", "Batches of versions. Errors are retried; fenced commits are normal during a takeover.",
        rateBy("result", "commits_total")),
      graph("Commit latency", "s", "Includes the wait for a group commit.",
        percentiles("commit_duration_seconds")),
      graph("Verifications", "ops", "Versions whose format and signature were checked. Invalid ones come from a faulty or hostile client.",
        rateBy("result", "verifications_total")),
      graph("Verification latency", "s", "Signature and format checks per message, including queueing.",
        percentiles("verification_duration_seconds")),
    ],
  ],
  "Spaces and files": [
    [
      graph("Spaces", "short", "Spaces in memory, and those whose writes are stalled on a dependency. A space whose sockets are all parked is not in memory.",
        { open: sum(metric("open_spaces")), stalled: sum(metric("stalled_spaces")) }),
      graph("Space opens", "ops", "Spaces loaded from the database, for example for a handshake or a parked socket's wake-up. Unavailable is retried.",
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
      graph("Oldest pending file", "s", "A file stays pending until a device that has it connects.",
        { age: max(metric("files_pending_oldest_age_seconds")) }),
    ],
  ],
  Hosting: [
    [
      graph("Subscriptions", "short", "Updated about once a minute. No data if hosting is off.",
        by("state", metric("subscriptions"), "max")),
      graph("Passes", "ops", "Passes read in carry spaces. Unreadable ones suggest that clients use a newer format.",
        rateBy("result", "passes_total")),
      graph("Hosting API requests", "reqps", "Requests to /host by status code.",
        rateBy("code", "http_requests_total", 'route="host"')),
      graph("HTTP latency, p99", "s", "Requests to the public port by route.",
        p99By("route", "http_request_duration_seconds")),
    ],
  ],
  Mailbox: [
    [
      graph("Mailbox sockets", "short", "Each online app keeps one socket.",
        by("instance", metric("mailbox_sockets"))),
      graph("Mailbox traffic", "Bps", "Payloads sent by each front-end.",
        rateBy("instance", "mailbox_sent_bytes_total")),
      graph("Mailbox memory", "bytes", "Buffered messages on each front-end.",
        by("instance", metric("mailbox_memory_bytes"))),
      graph("Mailbox pings and pongs", "ops", "A rise without more sockets suggests a flood.",
        rateBy("kind", "mailbox_control_frames_total")),
    ],
  ],
});
