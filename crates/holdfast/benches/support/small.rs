//! Private spaces of a few records with one device each.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use holdfast::admin::{CarriedView, CarryRequest};
use holdfast::admin_client::AdminClient;
use holdfast::load::schedule::Schedule;
use holdfast::load::signing::{Kind, Script, ScriptPlan};
use hyper::Method;
use member::clock::UnixTime;
use member::identity::Account;
use member::randomness::{SystemRandomness, random_bytes};
use member::raw::{RawHello, RawSocket, Upgrade, What};
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_sync::envelope::{write_sync, write_who};
use minca_sync::handshake::Nonce;
use minca_sync::message::{Holds, write_hello};
use minca_sync::sum::Sum;
use tokio::task::JoinSet;

use super::devices;

pub(crate) const RECORDS: u32 = 20;
/// Where the host's operator calls it.
pub(crate) const METRICS: &str = "127.0.0.1:24442";
const WAIT: Duration = Duration::from_secs(60);
/// Spaces filled side by side.
const AT_ONCE: usize = 32;

/// A space with its one device, and what that wrote.
pub(crate) struct Small {
    space: Space,
    script: Script,
}

/// Has the host of this folder hold so many, and stops it.
pub(crate) async fn fill_many(folder: &Path, spaces: usize) -> Vec<Small> {
    let (host, address) = devices::serve_many_at(folder, METRICS);
    let mut filling = JoinSet::new();
    let mut small = Vec::new();
    for _ in 0..spaces {
        if filling.len() >= AT_ONCE {
            small.push(filling.join_next().await.unwrap().unwrap());
        }
        let folder = folder.to_owned();
        filling.spawn(async move { fill(&folder, address).await });
    }
    small.extend(filling.join_all().await);
    drop(host);
    small
}

/// Has the host hold a new space and its records.
async fn fill(folder: &Path, address: SocketAddr) -> Small {
    let founder = Account::new(&mut SystemRandomness).unwrap();
    let space = devices::found(&founder, Visibility::Private);
    let json = space.as_handed_around().canonical();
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
        kind: Kind::Bulk,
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
    let small = Small { space, script };
    let mut socket = enter(address, &small).await;
    let records = &small.script.messages[0].message;
    socket.send_binary(records).await.unwrap();
    hear(&mut socket, "stored").await;
    small
}

/// The device's socket, admitted, its account shown.
pub(crate) async fn enter(address: SocketAddr, small: &Small) -> RawSocket {
    let mut device = small.script.device.clone();
    let nonce = Nonce(random_bytes(&mut SystemRandomness).unwrap());
    let space = small.space.id().to_string();
    let mut socket = RawSocket::open(address, &Upgrade::for_space(&space), WAIT)
        .await
        .unwrap();
    let entered = socket.enter(WAIT, |it| {
        let hello = RawHello::new(&space, &it.node, &it.nonce, device.key(), &nonce);
        hello.reads_with(small.space.read_key().unwrap())
    });
    entered.await.unwrap();
    let note = device.note(UnixTime::now(), &mut SystemRandomness).unwrap();
    let who = write_who(&device.did(), note.as_ref());
    socket.send_binary(&who).await.unwrap();
    socket
}

/// Says that the device has what the host has, and hears the host's hello.
pub(crate) async fn say_hello(socket: &mut RawSocket, small: &Small) {
    let mut sum = Sum::default();
    for id in &small.script.messages[0].ids {
        sum.add(id.digest());
    }
    let sums = [("app.load", sum.fingerprint())];
    let hello = write_sync(&small.script.device.did(), |out| {
        write_hello(out, &Holds::All, sums, false)
    });
    socket.send_binary(&hello).await.unwrap();
    let theirs = hear(socket, "hello").await;
    let ours = sums[0].1.iter().map(|byte| format!("{byte:02x}"));
    assert!(theirs.contains(&ours.collect::<String>()), "{theirs}");
}

/// The next message of this type.
async fn hear(socket: &mut RawSocket, kind: &str) -> String {
    let kind = format!("\"type\":\"{kind}\"");
    loop {
        let heard = socket.hear(WAIT).await.expect("an answer in time");
        if let What::Binary(message) = heard.what
            && let Ok(text) = String::from_utf8(message)
            && text.contains(&kind)
        {
            return text;
        }
    }
}
