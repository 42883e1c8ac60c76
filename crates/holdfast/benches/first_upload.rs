//! What a new device sends to an empty host: 100,000 versions and 1,000 changes of access, each
//! once.
//!
//! `cargo bench -p holdfast --bench first_upload [VERSIONS]`. The host is the binary in a
//! process of its own.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::time::Duration;

use member::access;
use member::client::{Connection, Options};
use member::clock::UnixTime;
use member::identity::Account;
use member::randomness::SystemRandomness;
use member::replica::Replica;
use member::space::Space;
use member::write::{Draft, Position, new_record_key};
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_record::version::{LogPlace, Version};
use support::{devices, verdict};
use testkit::far_link::FarLink;
use tokio::time::Instant;

const VERSIONS: usize = 100_000;
const CHANGES: usize = 1_000;
const COLLECTIONS: usize = 10;
/// Bytes on the wire for each canonical byte of the space.
const BAR: f64 = 1.1;
const WAIT: Duration = Duration::from_secs(600);

#[tokio::main]
async fn main() {
    let given = std::env::args().skip(1).find(|text| text != "--bench");
    let versions: usize = given.map_or(VERSIONS, |text| text.parse().unwrap());
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    for initiates in [true, false] {
        let space = devices::hold(folder.path(), &founder, Visibility::Private);
        let (host, address) = devices::serve_many(folder.path());
        let url = NodeUrl::parse(&host.url).unwrap();
        let mut device = devices::replica(&url, &founder, &space, initiates);
        write(&mut device, &space, versions).await;
        let canonical = |version: &std::sync::Arc<Version>| version.canonical().len() as u64;
        let bytes: u64 = device.holdings().versions().map(canonical).sum();

        let link = FarLink::start(address).await;
        let begun = Instant::now();
        let mut connection = Connection::open(&link.url(&url), &mut device, Options::default())
            .await
            .unwrap();
        connection
            .sync_until_level(&mut device, WAIT)
            .await
            .unwrap();
        let took = begun.elapsed();
        connection.close(&mut device).await;
        let passed = link.passed();
        let times = passed.up as f64 / bytes as f64;
        println!(
            "first upload of {versions} versions and {CHANGES} changes, the {} initiates: {times:.3} bytes in for each canonical byte of {bytes}, {:.2} of the bar, {BAR}: {}; {:.3} out; level after {took:.1?}",
            if initiates { "device" } else { "host" },
            times / BAR,
            verdict(times / BAR),
            passed.down as f64 / bytes as f64,
        );
    }
}

/// Has a device hold members it took in, and versions that were written after that.
async fn write(device: &mut Replica, space: &Space, versions: usize) {
    let now = UnixTime::now();
    for before in (0..CHANGES as u64).rev() {
        let member = Account::new(&mut SystemRandomness).unwrap();
        let change = access::assign(&member.did().to_string(), "editor");
        let minutes = UnixTime::from_milliseconds(now.milliseconds() - before * 60_000);
        device.write(change, minutes).unwrap();
    }
    let seen = Value::from(
        device
            .heads("app.note0")
            .iter()
            .map(|id| id.to_string().into())
            .collect::<Vec<Value>>(),
    );
    let proof = device.note(now).unwrap().unwrap();
    let signing: Vec<_> = (0..COLLECTIONS)
        .map(|number| {
            let (space, signer) = (space.clone(), device.device().clone());
            let (seen, proof) = (seen.clone(), proof.clone());
            tokio::task::spawn_blocking(move || {
                let collection = format!("app.note{number}");
                let mut log = LogPlace { n: 0, prev: None };
                let mut written = Vec::new();
                for _ in 0..versions / COLLECTIONS {
                    let random = &mut SystemRandomness;
                    let key = new_record_key(&signer.account().did(), random).unwrap();
                    let body: Value = Object::from([("text", "a note of some words")]).into();
                    let body = space.seal(&collection, &key, body, Vec::new(), random);
                    let version =
                        Draft::new(space.id(), &collection, &key, Position::FIRST, log, now)
                            .body(body.unwrap())
                            .set("seen", seen.clone())
                            .set("proof", proof.clone())
                            .sign(signer.key());
                    let version = Version::shape(version.into()).unwrap();
                    log = LogPlace {
                        n: log.n + 1,
                        prev: Some(version.id()),
                    };
                    written.push(version);
                }
                written
            })
        })
        .collect();
    for signed in signing {
        for version in signed.await.unwrap() {
            device.adopt(version).unwrap();
        }
    }
}
