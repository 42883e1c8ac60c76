//! How long a live push takes to reach the other peers of a space: 1,000 of them, 99 of 100
//! within 100 ms.
//!
//! `cargo bench -p holdfast --bench fan_out [PEERS]`. The host is the binary in a process of
//! its own, the devices are here, on the same machine.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::collections::HashMap;
use std::time::Duration;

use holdfast::load::schedule::Schedule;
use holdfast::load::signing::{Kind, ScriptPlan};
use member::clock::UnixTime;
use member::identity::Account;
use member::randomness::SystemRandomness;
use member::raw::{RawSocket, What};
use minca_record::content_id::ContentId;
use minca_sync::envelope::Envelope;
use minca_sync::frame::Frame;
use minca_sync::message::Message;
use support::{devices, processor_time};
use tokio::task::JoinSet;
use tokio::time::Instant;

const PEERS: usize = 1_000;
const BAR: Duration = Duration::from_millis(100);
/// Slow enough that a push is everywhere before the next.
const PUSHES: Schedule = Schedule {
    rate: 5,
    batch_size: 1,
    seconds: 20,
};
/// After so long without a word, nothing more comes.
const QUIET: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let peers: usize = given.map_or(PEERS, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::hold_a_space(folder.path(), &founder);
    let id = space.id().to_string();
    let (host, address) = devices::serve_many(folder.path());
    let plan = ScriptPlan {
        space,
        kind: Kind::Live,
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

    let before = processor_time(&host.process);
    let start = Instant::now();
    let mut sent = HashMap::new();
    for signed in &script.messages {
        tokio::time::sleep_until(start + signed.due).await;
        sent.insert(signed.ids[0], start + signed.due);
        pusher.send_binary(&signed.message).await.unwrap();
    }
    // All of it before any is looked into, which would take time from who still listens.
    let heard = listening.join_all().await;
    let mut took = Vec::new();
    let mut first: HashMap<ContentId, Duration> = HashMap::new();
    for (at, message) in heard.into_iter().flatten() {
        let id = pushed(&message);
        let after = at - sent[&id];
        took.push(after);
        let first = first.entry(id).or_insert(after);
        *first = after.min(*first);
    }
    // Committed by then, which is up to the disk.
    let mut first: Vec<Duration> = first.into_values().collect();
    first.sort_unstable();
    let each = (processor_time(&host.process) - before) / took.len() as u32;

    assert_eq!(took.len(), peers * script.messages.len(), "some never came");
    took.sort_unstable();
    let at = |share: f64| took[((took.len() - 1) as f64 * share) as usize];
    let verdict = if at(0.99) <= BAR { "met" } else { "MISSED" };
    println!(
        "a push to {peers} peers: p50 {:.1?}, p99 {:.1?}, last {:.1?}; the host computes {each:.1?} for each",
        at(0.5),
        at(0.99),
        at(1.0),
    );
    println!(
        "  at the first of them: p50 {:.1?}, last {:.1?}",
        first[first.len() / 2],
        first[first.len() - 1]
    );
    println!(
        "  p99 is {:.2} of the bar, {BAR:?}: {verdict}",
        at(0.99).as_secs_f64() / BAR.as_secs_f64()
    );
}

/// Hears so many pushes. They are looked into afterwards: here that would take time from others.
async fn listen(mut socket: RawSocket, count: usize) -> Vec<(Instant, Vec<u8>)> {
    let mut heard = Vec::with_capacity(count);
    while heard.len() < count {
        let Some(next) = socket.hear(QUIET).await else {
            break;
        };
        if let What::Binary(message) = next.what
            && message.windows(13).any(|it| it == b"\"push-update\"")
        {
            heard.push((Instant::now(), message));
        }
    }
    heard
}

/// The version that a message pushes.
fn pushed(message: &[u8]) -> ContentId {
    let envelope = Envelope::read(Frame::Binary(message)).unwrap().unwrap();
    let Ok(Message::PushUpdate(push)) = Message::read(envelope.payload) else {
        panic!("expected a push");
    };
    ContentId::parse(push.version.get("id").unwrap().as_str().unwrap()).unwrap()
}
