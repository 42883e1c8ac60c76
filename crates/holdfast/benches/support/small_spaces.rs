//! Benchmark fixture: small private spaces with one device each.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use api::admin::{CarriedView, CarryRequest};
use clock::UnixTime;
use holdfast::admin::client::AdminClient;
use holdfast::commands::load::schedule::Schedule;
use holdfast::commands::load::signing::{PushKind, Script, ScriptPlan};
use hyper::Method;
use member::identity::Account;
use member::identity::randomness::{SystemRandomness, random_bytes};
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_sync::envelope::{write_sync, write_who};
use minca_sync::handshake::Nonce;
use minca_sync::message::{Holds, write_hello};
use minca_sync::sum::Sum;
use testkit::raw_client::{RawHello, RawSocket, SocketEvent, UpgradeRequest};
use tokio::task::JoinSet;

use super::devices;

pub(crate) const RECORDS: u32 = 20;
/// The host's metrics address.
pub(crate) const METRICS_ADDRESS: &str = "127.0.0.1:24442";
const TIMEOUT: Duration = Duration::from_secs(60);
/// The number of spaces populated concurrently.
const CONCURRENCY: usize = 32;

/// A space, its device and the records that the device wrote.
pub(crate) struct SmallSpace {
    space: Space,
    script: Script,
}

/// Starts the host in `folder`, populates `spaces` spaces, and stops it.
pub(crate) async fn populate_spaces(folder: &Path, spaces: usize) -> Vec<SmallSpace> {
    let (host, address) = devices::serve_unlimited_at(folder, METRICS_ADDRESS);
    let mut tasks = JoinSet::new();
    let mut populated = Vec::new();
    for _ in 0..spaces {
        if tasks.len() >= CONCURRENCY {
            populated.push(tasks.join_next().await.unwrap().unwrap());
        }
        let folder = folder.to_owned();
        tasks.spawn(async move { populate_space(&folder, address).await });
    }
    populated.extend(tasks.join_all().await);
    drop(host);
    populated
}

/// Adds a new space to the host and uploads its records.
async fn populate_space(folder: &Path, address: SocketAddr) -> SmallSpace {
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::create_space(&founder, Visibility::Private);
    let json = space.constitution_json().canonical();
    let request = CarryRequest {
        space: String::from_utf8(json).unwrap(),
        read_key: None,
    };
    let body = serde_json::to_vec(&request).unwrap();
    AdminClient::new(folder)
        .call::<CarriedView>(Method::POST, "/admin/spaces", body)
        .await
        .unwrap();
    let plan = ScriptPlan {
        space: space.clone(),
        kind: PushKind::Bulk,
        device: founder.new_device(&mut SystemRandomness).unwrap(),
        schedule: Schedule {
            rate: RECORDS,
            batch_size: RECORDS,
            seconds: 1,
        },
        socket: (0, 1),
        text_bytes: 100,
        max_bytes: u64::MAX,
    };
    let script = plan.sign(UnixTime::now(), &mut SystemRandomness).unwrap();
    let fixture = SmallSpace { space, script };
    let mut socket = connect(address, &fixture).await;
    let records = &fixture.script.messages[0].message;
    socket.send_binary(records).await.unwrap();
    receive(&mut socket, "stored").await;
    fixture
}

/// Connects the space's device, completes the handshake and sends its `who`.
pub(crate) async fn connect(address: SocketAddr, fixture: &SmallSpace) -> RawSocket {
    let mut device = fixture.script.device.clone();
    let nonce = Nonce(random_bytes(&mut SystemRandomness).unwrap());
    let space = fixture.space.id().to_string();
    let mut socket = RawSocket::open(address, &UpgradeRequest::for_space(&space), TIMEOUT)
        .await
        .unwrap();
    let handshake = socket.handshake(TIMEOUT, |challenge| {
        let hello = RawHello::new(
            &space,
            &challenge.node,
            &challenge.nonce,
            device.key(),
            &nonce,
        );
        hello.with_read_key(fixture.space.read_key().unwrap())
    });
    handshake.await.unwrap();
    let note = device.note(UnixTime::now(), &mut SystemRandomness).unwrap();
    let who = write_who(&device.did(), note.as_ref());
    socket.send_binary(&who).await.unwrap();
    socket
}

/// Sends a hello with the device's fingerprint, and asserts that the host's hello matches it.
pub(crate) async fn exchange_hellos(socket: &mut RawSocket, fixture: &SmallSpace) {
    let mut sum = Sum::default();
    for id in &fixture.script.messages[0].ids {
        sum.add(id.digest());
    }
    let sums = [("app.load", sum.fingerprint())];
    let hello = write_sync(&fixture.script.device.did(), |out| {
        write_hello(out, &Holds::All, sums, false)
    });
    socket.send_binary(&hello).await.unwrap();
    let received = receive(socket, "hello").await;
    let expected = sums[0].1.iter().map(|byte| format!("{byte:02x}"));
    assert!(
        received.contains(&expected.collect::<String>()),
        "{received}"
    );
}

/// Returns the next message of the given type.
async fn receive(socket: &mut RawSocket, kind: &str) -> String {
    let kind = format!("\"type\":\"{kind}\"");
    loop {
        let received = socket
            .recv(TIMEOUT)
            .await
            .expect("timed out waiting for a message");
        if let SocketEvent::Binary(message) = received.event
            && let Ok(text) = String::from_utf8(message)
            && text.contains(&kind)
        {
            return text;
        }
    }
}
