//! Sends prepared requests over WebSockets, one at a time per socket.

use std::time::{Duration, Instant};

use testkit::raw_client::{RawSocket, SocketEvent};
use tokio::task::JoinSet;

/// Longer than any delay of a working server.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);

/// A message that is encoded in advance, so that sending it costs little CPU.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) frame: Vec<u8>,
    /// The response is the first message that contains both strings.
    pub(crate) response: (&'static str, String),
    /// The number of versions or events in the message.
    pub(crate) writes: usize,
}

impl Request {
    /// Sends the request and waits for its response.
    pub(crate) async fn call(&self, socket: &mut RawSocket) -> Result<(), String> {
        let sent = socket.send_bytes(&self.frame).await;
        sent.map_err(|error| error.to_string())?;
        let (kind, detail) = &self.response;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            let received = socket.recv(remaining).await;
            match received.ok_or_else(|| format!("no {kind}"))?.event {
                SocketEvent::Binary(message) | SocketEvent::Text(message) => {
                    let text = str::from_utf8(&message).unwrap();
                    if text.contains(kind) && text.contains(detail) {
                        return Ok(());
                    }
                }
                SocketEvent::Ping(_) => {}
                end => return Err(format!("{end:?}")),
            }
        }
    }
}

/// A socket and the requests that it has yet to send.
pub(crate) struct Client {
    pub(crate) socket: RawSocket,
    pub(crate) requests: std::vec::IntoIter<Request>,
}

/// The outcome of [`run`].
#[derive(Default)]
pub(crate) struct Round {
    pub(crate) writes: usize,
    pub(crate) elapsed: Duration,
    /// Of the requests with writes, in ascending order.
    latencies: Vec<Duration>,
}

impl Round {
    pub(crate) fn latency_ms(&self, percentile: usize) -> f64 {
        self.latencies[(self.latencies.len() - 1) * percentile / 100].as_secs_f64() * 1e3
    }
}

/// Sends up to `count` requests from each client, all clients concurrently.
pub(crate) async fn run(clients: &mut Vec<Client>, count: usize) -> Round {
    let started = Instant::now();
    let tasks = clients.drain(..).map(|mut client| async move {
        let mut timings = Vec::new();
        for request in client.requests.by_ref().take(count) {
            let sent = Instant::now();
            request.call(&mut client.socket).await.unwrap();
            timings.push((request.writes, sent.elapsed()));
        }
        (client, timings)
    });
    let mut round = Round::default();
    for (client, timings) in tasks.collect::<JoinSet<_>>().join_all().await {
        clients.push(client);
        for (writes, latency) in timings.into_iter().filter(|(writes, _)| *writes > 0) {
            round.writes += writes;
            round.latencies.push(latency);
        }
    }
    round.elapsed = started.elapsed();
    round.latencies.sort_unstable();
    round
}
