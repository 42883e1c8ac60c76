//! Tests of the client over a real socket, against a fake host.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clock::UnixTime;
use minca_client::advanced::connection::DisconnectReason;
use minca_client::advanced::connection::{
    ConnectError, Connection, ConnectionError, ConnectionEvent, DialError, Options,
};
use minca_client::advanced::identity::Device;
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::SyncStatus;
use minca_client::{Account, Space, Visibility};
use minca_record::content_id::ContentId;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::url::NodeUrl;
use minca_sync::envelope::write_who;
use minca_sync::handshake::Nonce;
use testkit::raw_client::{
    BINARY, RawChallenge, RawFrame, RawHello, RawOpenError, RawSocket, SocketEvent, TEXT,
    UpgradeRequest, http,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::support::fake_host::{Behavior, FakeHost};

const TIMEOUT: Duration = Duration::from_secs(30);

fn account() -> Account {
    Account::from_seed([5; 16])
}

fn space(visibility: Visibility) -> Space {
    let founder = account().did().to_string();
    let now = UnixTime::from_milliseconds(1_790_424_000_000);
    Space::found(
        "Notes",
        visibility,
        &founder,
        now,
        &mut SeededRandomness::new(1),
    )
    .unwrap()
}

fn replica(space: Space, number: u64) -> Replica {
    let mut randomness = SeededRandomness::new(number);
    let device = account().new_device(&mut randomness).unwrap();
    Replica::new(space, device, LocalStore::in_memory(), Box::new(randomness))
}

fn body(text: &str) -> Value {
    Object::from([("text", text)]).into()
}

async fn open(host: &FakeHost, replica: &mut Replica) -> Connection {
    let url = NodeUrl::parse(&host.url()).unwrap();
    Connection::open(&url, replica, Options::default())
        .await
        .unwrap()
}

#[tokio::test]
async fn writes_are_acknowledged_and_reach_a_second_device() {
    for visibility in [Visibility::Public, Visibility::Private] {
        let space = space(visibility);
        let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
        let mut first = replica(space.clone(), 11);
        let mut keys = Vec::new();
        for number in 0..50 {
            let version = first.create("app.note", body(&number.to_string()), UnixTime::now());
            keys.push(version.unwrap().key().to_owned());
        }
        let mut connection = open(&host, &mut first).await;
        assert_eq!(connection.node(), host.node);
        connection
            .sync_until_level(&mut first, TIMEOUT)
            .await
            .unwrap();
        let version = first
            .edit(&keys[0], body("edited"), UnixTime::now())
            .unwrap();
        connection.push(&mut first, &version).await.unwrap();
        let id = version.id();
        let stored = |replica: &Replica| {
            replica
                .store()
                .confirmations()
                .is_stored_by(&id, &host.node)
        };
        connection.drive(&mut first, TIMEOUT, stored).await.unwrap();
        assert_eq!(first.store().confirmations().unconfirmed(), []);
        connection.close(&mut first).await;

        let mut second = replica(space, 12);
        let mut connection = open(&host, &mut second).await;
        connection
            .sync_until_level(&mut second, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(second.records(None), first.records(None));
        assert_eq!(second.records(None).len(), 50);
        connection.abort(&mut second);
        assert_eq!(second.sync().status(&host.node), SyncStatus::NoHello);
    }
}

#[tokio::test]
async fn observer_sees_timestamped_messages_starting_with_who() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let mut device = replica(space, 11);

    let events: Arc<Mutex<Vec<(Duration, ConnectionEvent)>>> = Arc::default();
    let log = Arc::clone(&events);
    let observer =
        move |at: Duration, event: &ConnectionEvent| log.lock().unwrap().push((at, event.clone()));
    let options = Options {
        observer: Some(Box::new(observer)),
        ..Options::default()
    };

    let url = NodeUrl::parse(&host.url()).unwrap();
    let mut connection = Connection::open(&url, &mut device, options).await.unwrap();
    connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap();

    let events = events.lock().unwrap();
    let kinds = |sent: bool| -> Vec<String> {
        let message_bytes = |event: &ConnectionEvent| match event {
            ConnectionEvent::Sent(bytes) if sent => Some(bytes.clone()),
            ConnectionEvent::Received(bytes) if !sent => Some(bytes.clone()),
            _ => None,
        };
        let kind = |bytes: Vec<u8>| {
            let message = from_slice(&bytes, MAX_MESSAGE_DEPTH)
                .unwrap()
                .into_object()
                .unwrap();
            message.get("type").unwrap().as_str().unwrap().to_owned()
        };
        events
            .iter()
            .filter_map(|(_, event)| message_bytes(event))
            .map(kind)
            .collect()
    };

    assert_eq!(kinds(true)[..2], ["who", "sync"]);
    assert_eq!(kinds(false)[..2], ["who", "sync"]);
    assert!(events.is_sorted_by_key(|(at, _)| *at));
}

#[tokio::test]
async fn node_that_does_not_match_the_pin_is_rejected() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let mut device = replica(space, 11);
    let other = Account::from_seed([77; 16]).did();
    let url = NodeUrl::parse(&format!("ws://{}/peer#{other}", host.address)).unwrap();
    let error = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap_err();
    let ConnectError::Dial(error @ DialError::PinMismatch { .. }) = &error else {
        panic!("{error}");
    };
    assert_eq!(error.disconnect_reason(), DisconnectReason::UntrustedNode);
}

#[tokio::test]
async fn welcome_signed_by_another_key_is_rejected() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::WrongWelcome).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let mut device = replica(space, 11);
    let error = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap_err();
    assert_matches!(
        error,
        ConnectError::Dial(DialError::InvalidWelcome),
        "{error}"
    );
}

#[tokio::test]
async fn close_codes_are_reported_during_and_after_the_handshake() {
    let space = space(Visibility::Private);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    // A replica of a public space sends no read proof, which the private space requires.
    let mut other = replica(self::space(Visibility::Public), 11);
    let url = NodeUrl::parse(&host.url()).unwrap();
    let error = Connection::open(&url, &mut other, Options::default())
        .await
        .unwrap_err();
    let ConnectError::Dial(DialError::Closed {
        code: Some(4003),
        reason,
    }) = &error
    else {
        panic!("{error}");
    };
    assert_eq!(reason, "not a reader of this space");

    let host = FakeHost::start(space.constitution_json(), Behavior::ClosesWith(4009)).await;
    let mut device = replica(space, 11);
    let mut connection = open(&host, &mut device).await;
    let error = connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap_err();
    assert_eq!(error.disconnect_reason(), DisconnectReason::Closed(4009));
    assert_matches!(error, ConnectionError::Closed { reason, .. } if reason == "injected fault");
}

#[tokio::test]
async fn a_host_of_an_earlier_sync_version_fails_the_sync_and_is_named() {
    let space = space(Visibility::Private);
    let host = FakeHost::start(space.constitution_json(), Behavior::Speaks(8)).await;
    let mut device = replica(space, 11);
    let mut connection = open(&host, &mut device).await;
    let synced = connection.sync_until_level(&mut device, TIMEOUT).await;
    let error = synced.unwrap_err();
    assert_matches!(error, ConnectionError::OutdatedHost { version: 8 });
    assert!(error.to_string().contains("speaks sync version 8"));
}

#[tokio::test]
async fn older_read_keys_are_proven_too() {
    let space = space(Visibility::Private);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let url = NodeUrl::parse(&host.url()).unwrap();
    let newer = Account::from_seed([88; 16]).root_key().clone();
    let current = space.read_key().unwrap().clone();
    for (keys, is_admitted) in [
        (vec![newer.clone(), current], true),
        (vec![newer], false),
        (vec![], false),
    ] {
        let mut device = replica(space.clone(), 11);
        let options = Options {
            read_keys: Some(keys),
            ..Options::default()
        };
        let opened = Connection::open(&url, &mut device, options).await;
        assert_eq!(opened.is_ok(), is_admitted);
    }
}

#[tokio::test]
async fn rejected_upgrade_reports_status_and_retry_after() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
            let response = b"HTTP/1.1 503 Node full\r\nRetry-After: 9\r\n\
                Connection: close\r\nContent-Length: 0\r\n\r\n";
            let _ = stream.write_all(response).await;
        }
    });
    let url = NodeUrl::parse_user_input(&format!("ws://{address}/peer")).unwrap();
    let mut device = replica(space(Visibility::Public), 11);
    let error = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap_err();
    let ConnectError::Dial(error) = error else {
        panic!("{error}");
    };
    let retry_after = Some(Duration::from_secs(9));
    assert_eq!(
        error.disconnect_reason(),
        DisconnectReason::UpgradeRejected {
            status: 503,
            retry_after
        }
    );

    let raw = RawSocket::open(address, &UpgradeRequest::for_space("b"), TIMEOUT)
        .await
        .unwrap_err();
    let RawOpenError::Rejected(response) = raw else {
        panic!("{raw}");
    };
    assert_eq!(
        (response.status, response.reason.as_str()),
        (503, "Node full")
    );
    assert_eq!(response.header("retry-after"), Some("9"));
    let response = http(address, b"GET /health HTTP/1.1\r\n\r\n", TIMEOUT)
        .await
        .unwrap();
    assert_eq!((response.status, response.body), (503, Vec::new()));
}

/// Returns a raw socket that has received the challenge, and a valid hello for it.
async fn raw_hello(host: &FakeHost, space: ContentId) -> (RawSocket, RawHello) {
    let mut socket = RawSocket::open(host.address, &upgrade(space), TIMEOUT)
        .await
        .unwrap();
    let challenge = socket.recv_challenge(TIMEOUT).await.unwrap();
    assert_eq!(challenge.node, host.node);
    (socket, hello_to(&challenge, space))
}

fn upgrade(space: ContentId) -> UpgradeRequest {
    UpgradeRequest::for_space(&space.to_string())
}

fn hello_to(challenge: &RawChallenge, space: ContentId) -> RawHello {
    let session = Account::from_seed([42; 16]).root_key().clone();
    let RawChallenge { node, nonce } = challenge;
    RawHello::new(&space.to_string(), node, nonce, &session, &Nonce([3; 16]))
}

#[tokio::test]
async fn raw_client_is_admitted_with_a_fragmented_or_byte_by_byte_hello() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;

    let (mut socket, hello) = raw_hello(&host, space.id()).await;
    for frame in RawFrame::fragments(TEXT, hello.to_json().as_bytes(), 7) {
        socket.send(&frame).await.unwrap();
    }
    assert!(socket.recv_text(TIMEOUT).await.unwrap().contains("welcome"));
    assert_matches!(
        socket.recv(TIMEOUT).await.unwrap().event,
        SocketEvent::Binary(_)
    );

    let (mut socket, hello) = raw_hello(&host, space.id()).await;
    let bytes = RawFrame::new(TEXT, hello.to_json()).encode();
    socket
        .send_byte_by_byte(&bytes, Duration::ZERO)
        .await
        .unwrap();
    assert!(socket.recv_text(TIMEOUT).await.unwrap().contains("welcome"));
    let did = Account::from_seed([42; 16]).did();
    socket
        .send(&RawFrame::new(BINARY, write_who(&did, None)))
        .await
        .unwrap();
    socket.send(&RawFrame::close(1000, "done")).await.unwrap();
    let end = socket.recv_close(TIMEOUT).await;
    assert_matches!(end, Some(SocketEvent::Close(Some(1000), _)));
}

#[tokio::test]
async fn raw_client_receives_the_exact_close_for_a_bad_signature() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let other = Account::from_seed([43; 16]).root_key().clone();
    let mut socket = RawSocket::open(host.address, &upgrade(space.id()), TIMEOUT)
        .await
        .unwrap();
    let result = socket
        .handshake(TIMEOUT, |challenge| {
            let hello = hello_to(challenge, space.id());
            let signature = hello.signature_by(&other);
            hello.set("sig", signature)
        })
        .await;
    let refused = SocketEvent::Close(Some(4003), "not a reader of this space".to_owned());
    assert_eq!(result, Err(Some(refused)));

    let mut socket = RawSocket::open(host.address, &upgrade(space.id()), TIMEOUT)
        .await
        .unwrap();
    let result = socket
        .handshake(TIMEOUT, |challenge| hello_to(challenge, space.id()))
        .await;
    assert!(result.unwrap().contains("welcome"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn large_bidirectional_sync_does_not_deadlock() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let big = "x".repeat(400_000);
    let mut device = replica(space.clone(), 11);
    let mut other = replica(space, 12);
    for _ in 0..20 {
        let version = other
            .create("app.note", body(&big), UnixTime::now())
            .unwrap();
        let hosted = host.hosted();
        hosted.space.lock().store.stage(version, false);
        device
            .create("app.note", body(&big), UnixTime::now())
            .unwrap();
    }
    let mut connection = open(&host, &mut device).await;
    connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap();
    assert_eq!(device.store().len(), 40);
    assert_eq!(host.hosted().space.lock().store.len(), 40);
}

#[tokio::test]
async fn refused_version_is_reported_as_unacknowledged() {
    let space = space(Visibility::Public);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let mut device = replica(space, 11);
    let mut connection = open(&host, &mut device).await;
    connection
        .sync_until_level(&mut device, TIMEOUT)
        .await
        .unwrap();
    // The version is signed with a key other than its author's.
    let draft = device.drafter().draft(
        minca_client::Write {
            collection: "app.note".to_owned(),
            body: Some(body("forged")),
            ..Default::default()
        },
        UnixTime::now(),
    );
    let author = device.device().did().to_string();
    let stranger = Account::from_seed([66; 16]);
    let forger = Device::with_key(stranger.clone(), stranger.root_key().clone());
    let forged = draft.unwrap().set("author", author).sign(forger.key());
    let forged = minca_record::version::Version::from_json(forged.into()).unwrap();
    device.insert_own(forged.clone()).unwrap();
    connection.push(&mut device, &forged).await.unwrap();
    let error = connection
        .sync_until_level(&mut device, Duration::from_millis(300))
        .await
        .unwrap_err();
    let ConnectionError::TimedOut { status, .. } = error else {
        panic!("{error}");
    };
    assert_eq!(status, SyncStatus::Unacknowledged(1));
    assert_eq!(device.sync().unacknowledged_count(&host.node), 1);
    assert!(device.unconfirmed_writes().contains(&forged.id()));
}
