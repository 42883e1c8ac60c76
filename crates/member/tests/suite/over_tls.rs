//! The client over TLS, with a certificate of the test's own in front of the tests' host.

use std::io;
use std::time::Duration;

use member::client::{ConnectError, Connection, DialError, Options};
use member::clock::UnixTime;
use member::holdings::Holdings;
use member::hosts::call::{CallError, HostClient};
use member::identity::Account;
use member::randomness::FixedRandomness;
use member::replica::Replica;
use member::space::{Space, Visibility};
use minca_record::url::NodeUrl;
use testkit::tls_proxy::tls_proxy;

use crate::carrier::Carrier;
use crate::support::{Host, Manner};

fn replica(space: Space) -> Replica {
    let mut randomness = FixedRandomness::new(11);
    let device = Account::from_seed([5; 16])
        .new_device(&mut randomness)
        .unwrap();
    Replica::new(space, device, Holdings::in_memory(), Box::new(randomness))
}

#[tokio::test]
async fn a_host_behind_tls_is_reached_where_its_certificate_is_trusted_and_only_there() {
    let founder = Account::from_seed([5; 16]).did().to_string();
    let mut randomness = FixedRandomness::new(1);
    let now = UnixTime::now();
    let space = Space::found("Notes", Visibility::Private, &founder, now, &mut randomness).unwrap();
    let host = Host::start(space.as_handed_around(), Manner::Well).await;
    let (port, certificate) = tls_proxy(host.address).await;
    let url = format!("wss://localhost:{port}/peer#{}", host.node);
    let url = NodeUrl::parse(&url).unwrap();

    let mut device = replica(space);
    let refused = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap_err();
    let ConnectError::Dial(DialError::Io(refused)) = refused else {
        panic!("{refused}");
    };
    assert_eq!(refused.kind(), io::ErrorKind::InvalidData, "{refused}");

    let options = Options {
        extra_roots: vec![certificate.der().clone()],
        ..Options::default()
    };
    let mut connection = Connection::open(&url, &mut device, options).await.unwrap();
    let version = device.create("app.note", "over TLS".into(), now).unwrap();
    connection.push(&mut device, &version).await.unwrap();
    connection
        .sync_until_level(&mut device, Duration::from_secs(30))
        .await
        .unwrap();
    assert!(device.holdings().is_stored_by(&version.id(), &host.node));
}

#[tokio::test]
async fn calls_go_over_tls_too() {
    let carrier = Carrier::start().await;
    let inside = carrier.url.trim_start_matches("http://").parse().unwrap();
    let (port, certificate) = tls_proxy(inside).await;
    let client = HostClient::new(&format!("https://localhost:{port}"));
    let refused = client.describe().await.unwrap_err();
    assert!(matches!(refused, CallError::Connect(_)), "{refused}");
    let described = client
        .trust(vec![certificate.der().clone()])
        .describe()
        .await
        .unwrap();
    assert_eq!(described.name, "Test hosting");
}
