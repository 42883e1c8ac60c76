//! Measures the latency of a live push to 1,000 other peers in a space. The target is a p99 of 100
//! ms.
//!
//! `cargo bench -p holdfast --bench fan_out [PEERS]`. The host runs in a separate process on the
//! same machine as the devices.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::collections::HashMap;
use std::time::Duration;

use clock::UnixTime;
use holdfast::commands::load::schedule::Schedule;
use holdfast::commands::load::signing::{PushKind, ScriptPlan};
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use minca_record::content_id::ContentId;
use minca_sync::envelope::Envelope;
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use testkit::raw_client::{RawSocket, SocketEvent};
use tokio::task::JoinSet;
use tokio::time::Instant;

use support::{argument, cpu_time, devices, report_duration};

const PEERS: usize = 1_000;
const TARGET: Duration = Duration::from_millis(100);
/// Slow enough for each push to reach every peer before the next is sent.
const PUSHES: Schedule = Schedule {
    rate: 5,
    batch_size: 1,
    seconds: 20,
};
/// A listener gives up after this long without a message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let peers: usize = argument().unwrap_or(PEERS);
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::host_public_space(folder.path(), &founder);
    let id = space.id().to_string();
    let (host, address) = devices::serve_unlimited(folder.path());
    let plan = ScriptPlan {
        space,
        kind: PushKind::Live,
        device: founder.new_device(&mut SystemRandomness).unwrap(),
        schedule: PUSHES,
        socket: (0, 1),
        text_bytes: 800,
        max_bytes: u64::MAX,
    };
    let script = plan.sign(UnixTime::now(), &mut SystemRandomness).unwrap();
    let mut pusher = devices::admit(address, &script.device, &id).await;

    let mut listening = JoinSet::new();
    for _ in 0..peers {
        let device = founder.new_device(&mut SystemRandomness).unwrap();
        let socket = devices::admit(address, &device, &id).await;
        listening.spawn(listen(socket, script.messages.len()));
    }
    tokio::time::sleep(Duration::from_secs(2)).await;

    let before = cpu_time(&host.process);
    let start = Instant::now();
    let mut sent = HashMap::new();
    for signed in &script.messages {
        tokio::time::sleep_until(start + signed.due).await;
        sent.insert(signed.ids[0], start + signed.due);
        pusher.send_binary(&signed.message).await.unwrap();
    }
    // Parse only after all listeners have finished, so that parsing does not delay them.
    let received = listening.join_all().await;
    let mut latencies = Vec::new();
    let mut first: HashMap<ContentId, Duration> = HashMap::new();
    for (at, message) in received.into_iter().flatten() {
        let id = pushed_id(&message);
        let latency = at - sent[&id];
        latencies.push(latency);
        let first = first.entry(id).or_insert(latency);
        *first = latency.min(*first);
    }
    // The first delivery follows the commit, so it reflects disk latency.
    let mut first: Vec<Duration> = first.into_values().collect();
    first.sort_unstable();
    let cpu_per_delivery = (cpu_time(&host.process) - before) / latencies.len() as u32;

    assert_eq!(
        latencies.len(),
        peers * script.messages.len(),
        "some pushes were not delivered"
    );
    latencies.sort_unstable();
    let percentile = |quantile: f64| latencies[((latencies.len() - 1) as f64 * quantile) as usize];
    println!(
        "a push to {peers} peers: p50 {:.1?}, p99 {:.1?}, max {:.1?}; host CPU per delivery {cpu_per_delivery:.1?}",
        percentile(0.5),
        percentile(0.99),
        percentile(1.0),
    );
    println!(
        "  first delivery: p50 {:.1?}, max {:.1?}",
        first[first.len() / 2],
        first[first.len() - 1]
    );
    report_duration("  p99", percentile(0.99), TARGET);
}

/// Receives `count` pushes with their arrival times. Parsing them here would delay other listeners.
async fn listen(mut socket: RawSocket, count: usize) -> Vec<(Instant, Vec<u8>)> {
    let mut received = Vec::with_capacity(count);
    while received.len() < count {
        let Some(next) = socket.recv(IDLE_TIMEOUT).await else {
            break;
        };
        if let SocketEvent::Binary(message) = next.event
            && message
                .windows(13)
                .any(|window| window == b"\"push-update\"")
        {
            received.push((Instant::now(), message));
        }
    }
    received
}

/// The id of the version in a push message.
fn pushed_id(message: &[u8]) -> ContentId {
    let envelope = Envelope::parse(Frame::Binary(message)).unwrap().unwrap();
    let Ok(Message::PushUpdate(push)) = Message::from_json(envelope.payload) else {
        panic!("expected a push");
    };
    ContentId::parse(push.version.get("id").unwrap().as_str().unwrap()).unwrap()
}
