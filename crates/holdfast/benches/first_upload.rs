//! Measures the traffic when a new device uploads 100,000 versions and 1,000 access changes to an
//! empty host. Each should be sent only once.
//!
//! `cargo bench -p holdfast --bench first_upload [VERSIONS]`. The host runs in a separate process.

#![allow(clippy::print_stdout, clippy::unwrap_used, clippy::expect_used)]

mod support;

use std::time::Duration;

use clock::UnixTime;
use member::client::{Connection, Options};
use member::identity::Account;
use member::identity::randomness::SystemRandomness;
use member::replica::Replica;
use member::replica::access;
use member::space::Space;
use member::space::draft::{Draft, Position, new_record_key};
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_record::version::{LogPosition, Version};
use testkit::wan_proxy::WanProxy;
use tokio::time::Instant;

use support::{against_target, argument, devices};

const VERSIONS: usize = 100_000;
const CHANGES: usize = 1_000;
const COLLECTIONS: usize = 10;
/// Target number of bytes on the wire per canonical byte of the space.
const TARGET: f64 = 1.1;
const TIMEOUT: Duration = Duration::from_secs(600);

#[tokio::main]
async fn main() {
    let versions: usize = argument().unwrap_or(VERSIONS);
    let folder = tempfile::tempdir().unwrap();
    let founder = Account::new(&mut SystemRandomness).unwrap();
    for initiates in [true, false] {
        let space = devices::host_space(folder.path(), &founder, Visibility::Private);
        let (host, address) = devices::serve_unlimited(folder.path());
        let url = NodeUrl::parse(&host.url).unwrap();
        let mut device = devices::replica(&url, &founder, &space, initiates);
        populate(&mut device, &space, versions).await;
        let canonical = |version: &std::sync::Arc<Version>| version.canonical().len() as u64;
        let bytes: u64 = device.store().versions().map(canonical).sum();

        let link = WanProxy::start(address).await;
        let started_at = Instant::now();
        let mut connection = Connection::open(&link.url(&url), &mut device, Options::default())
            .await
            .unwrap();
        connection
            .sync_until_level(&mut device, TIMEOUT)
            .await
            .unwrap();
        let elapsed = started_at.elapsed();
        connection.close(&mut device).await;
        let traffic = link.traffic();
        let overhead = traffic.up as f64 / bytes as f64;
        println!(
            "first upload of {versions} versions and {CHANGES} changes, the {} initiates: {overhead:.3} bytes uploaded per canonical byte ({bytes} in total), {}; {:.3} downloaded; level after {elapsed:.1?}",
            if initiates { "device" } else { "host" },
            against_target(overhead / TARGET, TARGET),
            traffic.down as f64 / bytes as f64,
        );
    }
}

/// Fills a device with role assignments, followed by versions that have seen them.
async fn populate(device: &mut Replica, space: &Space, versions: usize) {
    let now = UnixTime::now();
    for minutes_ago in (0..CHANGES as u64).rev() {
        let member = Account::new(&mut SystemRandomness).unwrap();
        let change = access::assign(&member.did().to_string(), "editor");
        let written_at = UnixTime::from_milliseconds(now.milliseconds() - minutes_ago * 60_000);
        device.write(change, written_at).unwrap();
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
                let mut log = LogPosition { n: 0, prev: None };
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
                    let version = Version::from_json(version.into()).unwrap();
                    log = LogPosition {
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
            device.insert_own(version).unwrap();
        }
    }
}
