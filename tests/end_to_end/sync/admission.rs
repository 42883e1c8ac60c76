//! Which peers a host admits, and how it closes the other connections (04 §4, §5.3).

use std::time::Duration;

use minca_client::SystemRandomness;
use minca_client::advanced::connection::{Connection, ConnectionEvent, Options};
use minca_record::base64url;
use minca_record::constitution::Visibility;
use minca_sync::handshake::Nonce;
use testkit::raw_client::{
    RawChallenge, RawFrame, RawHello, RawSocket, SocketEvent, UpgradeRequest,
};

use crate::support::{
    ConnectedDevice, Initiator, Kit, WAIT, body, new_account_with_space, now, replica,
};

/// Sends a hello that must be rejected, and returns the host's response.
async fn rejection(
    kit: &Kit,
    space: &str,
    hello: impl FnOnce(&RawChallenge) -> RawHello,
) -> SocketEvent {
    let upgrade = UpgradeRequest::for_space(space);
    let mut socket = RawSocket::open(kit.host().address(), &upgrade, WAIT)
        .await
        .unwrap();
    socket
        .handshake(WAIT, hello)
        .await
        .unwrap_err()
        .expect("a response")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_space_a_missing_proof_and_a_bad_signature_get_the_same_refusal() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let device = account.new_device(&mut SystemRandomness).unwrap();
    let read_key = space.read_key().unwrap().clone();
    let id = space.id().to_string();
    let hello = |space: &str, challenge: &RawChallenge| {
        RawHello::new(
            space,
            &challenge.node,
            &challenge.nonce,
            device.key(),
            &Nonce([7; 16]),
        )
    };
    let refused = SocketEvent::Close(Some(4003), "not a reader of this space".to_owned());
    let (_, other) = new_account_with_space(Visibility::Private);
    let other_id = other.id().to_string();
    let not_hosted = rejection(&kit, &other_id, |challenge| {
        hello(&other_id, challenge).with_read_key(&read_key)
    })
    .await;
    assert_eq!(not_hosted, refused);
    let invalid_id = rejection(&kit, "not-a-space", |challenge| {
        hello("not-a-space", challenge)
    })
    .await;
    assert_eq!(invalid_id, refused);
    assert_eq!(
        rejection(&kit, &id, |challenge| hello(&id, challenge)).await,
        refused
    );
    assert_eq!(
        rejection(&kit, &id, |challenge| hello(&id, challenge)
            .with_read_key(other.read_key().unwrap()))
        .await,
        refused
    );
    let forged = rejection(&kit, &id, |challenge| {
        hello(&id, challenge)
            .with_read_key(&read_key)
            .set("sig", base64url::encode(&[1; 64]))
    });
    assert_eq!(forged.await, refused);

    let upgrade = UpgradeRequest::for_space(&id);
    let mut socket = RawSocket::open(kit.host().address(), &upgrade, WAIT)
        .await
        .unwrap();
    let welcome = socket
        .handshake(WAIT, |challenge| {
            hello(&id, challenge).with_read_key(&read_key)
        })
        .await
        .unwrap();
    assert!(
        welcome.contains("\"welcome\""),
        "the same hello, correctly signed: {welcome}"
    );
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malformed_late_or_oversized_hello_has_its_own_close_code() {
    let mut kit = Kit::start_with(&["--limits-handshake-timeout", "1s"]).await;
    let (_, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let address = kit.host().address();
    let close_frame = async |upgrade: UpgradeRequest, text: Option<String>| {
        let mut socket = RawSocket::open(address, &upgrade, WAIT).await.unwrap();
        if let Some(text) = text {
            socket.recv_challenge(WAIT).await.unwrap();
            socket.send_text(&text).await.unwrap();
        }
        match socket.recv_close(WAIT).await {
            Some(SocketEvent::Close(code, reason)) => (code.unwrap_or_default(), reason),
            other => panic!("expected a close, got {other:?}"),
        }
    };
    let id = space.id().to_string();
    let here = || UpgradeRequest::for_space(&id);
    assert_eq!(
        close_frame(UpgradeRequest::new("/peer"), None).await,
        (4000, "missing ?space=".to_owned())
    );
    assert_eq!(
        close_frame(here(), Some("{}".to_owned())).await,
        (4002, "expected a hello frame".to_owned())
    );
    assert_eq!(
        close_frame(here(), None).await,
        (4008, "no hello".to_owned())
    );
    assert_eq!(
        close_frame(here(), Some("x".repeat(65_537))).await,
        (1009, "message too big".to_owned())
    );
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn text_after_the_handshake_is_ignored_and_fragments_are_reassembled() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let device = account.new_device(&mut SystemRandomness).unwrap();

    let id = space.id().to_string();
    let upgrade = UpgradeRequest::for_space(&id);
    let mut socket = RawSocket::open(kit.host().address(), &upgrade, WAIT)
        .await
        .unwrap();
    let hello = |challenge: &RawChallenge| {
        RawHello::new(
            &id,
            &challenge.node,
            &challenge.nonce,
            device.key(),
            &Nonce([7; 16]),
        )
    };
    socket.handshake(WAIT, hello).await.unwrap();

    socket
        .send_text(r#"{"type":"sync","payload":{"v":8,"type":"want","id":1,"ids":[]}}"#)
        .await
        .unwrap();
    let want = br#"{"type":"sync","payload":{"v":8,"type":"want","id":2,"ids":[]}}"#;
    for frame in RawFrame::fragments(2, want, 1) {
        socket.send(&frame).await.unwrap();
    }

    loop {
        let SocketEvent::Binary(response) = socket.recv(WAIT).await.expect("a response").event
        else {
            continue;
        };
        let response = String::from_utf8(response).unwrap();
        if response.contains(r#""type":"versions""#) {
            assert!(
                response.contains(r#""id":2"#),
                "the text was answered: {response}"
            );
            break;
        }
    }

    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_newer_socket_of_one_device_replaces_the_older() {
    let mut older = ConnectedDevice::start(Visibility::Private, Initiator::Device).await;
    let mut second = replica(&older.space, older.device.device().clone());
    let mut newer = older.kit.connect(&mut second).await;
    let ended = older.until_closed().await;
    assert!(ended.contains("4009"), "{ended}");
    newer.sync_until_level(&mut second, WAIT).await.unwrap();
    newer.close(&mut second).await;
    older.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_are_disconnected_when_their_space_is_no_longer_hosted() {
    let mut host = ConnectedDevice::start(Visibility::Public, Initiator::Device).await;
    let space = host.space.id();
    assert!(host.kit.host().control().unhost_space(space).await.unwrap());
    let ended = host.until_closed().await;
    assert!(ended.contains("4003"), "{ended}");
    let refused = Connection::open(&host.kit.url(), &mut host.device, Options::default()).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("4003")));

    // Once the space is hosted again, its data is still there.
    host.kit.host_space(&host.space).await;
    let mut connection = host.kit.connect(&mut host.device).await;
    connection
        .sync_until_level(&mut host.device, WAIT)
        .await
        .unwrap();
    connection.close(&mut host.device).await;
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_closes_sockets_with_1001() {
    let ConnectedDevice {
        mut kit,
        mut device,
        mut connection,
        ..
    } = ConnectedDevice::start(Visibility::Private, Initiator::Host).await;
    let (_, ended) = tokio::join!(kit.stop(), connection.drive(&mut device, WAIT, |_| false));
    let ended = ended.unwrap_err().to_string();
    assert!(ended.contains("1001"), "{ended}");
    kit.restart().await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_hundred_and_first_malformed_message_closes_the_socket() {
    let mut host = ConnectedDevice::start(Visibility::Public, Initiator::Device).await;
    for _ in 0..100 {
        host.connection
            .send(&mut host.device, b"no json".to_vec())
            .await
            .unwrap();
    }
    host.device
        .create("app.note", body("after them"), now())
        .unwrap();
    host.connection
        .sync_until_level(&mut host.device, WAIT)
        .await
        .unwrap();
    host.connection
        .send(&mut host.device, b"no json".to_vec())
        .await
        .unwrap();
    let ended = host.until_closed().await;
    assert!(ended.contains("1008"), "{ended}");
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_replaces_its_own_socket_repeatedly_is_throttled() {
    let host = ConnectedDevice::start(Visibility::Public, Initiator::Device).await;
    let device = host.device.device().clone();
    let mut open = Vec::new();
    let error = loop {
        let mut twin = replica(&host.space, device.clone());
        match Connection::open(&host.kit.url(), &mut twin, Options::default()).await {
            Ok(connection) => open.push((twin, connection)),
            Err(error) => break error.to_string(),
        }
        assert!(open.len() <= 10, "admitted {} times", open.len());
    };
    assert!(error.contains("1013"), "{error}");
    assert_eq!(open.len(), 10);
    let (twin, last) = open.last_mut().unwrap();
    last.sync_until_level(twin, WAIT).await.unwrap();
    host.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_message_size_limit_is_exactly_sixteen_mebibytes() {
    let mut host = ConnectedDevice::start(Visibility::Public, Initiator::Device).await;
    let padded = |bytes: usize| {
        let mut message = br#"{"type":"other","pad":""#.to_vec();
        message.resize(bytes - 2, b'x');
        message.extend_from_slice(b"\"}");
        message
    };
    host.connection
        .send(&mut host.device, padded(16 << 20))
        .await
        .unwrap();
    host.device
        .create("app.note", body("after it"), now())
        .unwrap();
    host.connection
        .sync_until_level(&mut host.device, WAIT)
        .await
        .unwrap();
    let sent = host
        .connection
        .send(&mut host.device, padded((16 << 20) + 1))
        .await;
    let ended = match sent {
        Ok(()) => host.until_closed().await,
        Err(error) => error.to_string(),
    };
    assert!(ended.contains("1009"), "{ended}");
    host.kit.finish().await;
}

/// The peer requests a lot of data and reads none of it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_that_never_reads_does_not_block_others() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, Initiator::Device);
    let mut silent = kit.device(&account, &space, Initiator::Device);
    let mut connection = kit.connect(&mut writer).await;
    let mut never_read = kit.connect(&mut silent).await;

    for n in 0..40 {
        let long = format!("{n}{}", "x".repeat(100_000));
        let version = writer.create("app.note", body(&long), now()).unwrap();
        connection.push(&mut writer, &version).await.unwrap();
    }
    connection
        .sync_until_level(&mut writer, WAIT)
        .await
        .unwrap();

    let want = |n: usize| {
        let ids: Vec<String> = writer
            .store()
            .current_versions()
            .map(|version| format!("\"{}\"", version.id()))
            .collect();
        format!(
            r#"{{"type":"sync","payload":{{"v":8,"type":"want","id":{n},"ids":[{}]}}}}"#,
            ids.join(",")
        )
    };
    for n in 0..20 {
        never_read
            .send(&mut silent, want(n).into_bytes())
            .await
            .unwrap();
    }

    let mut late = kit.device(&account, &space, Initiator::Host);
    let mut to_late = kit.connect(&mut late).await;
    to_late.sync_until_level(&mut late, WAIT).await.unwrap();
    assert_eq!(late.store().len(), 40);

    to_late.close(&mut late).await;
    connection.close(&mut writer).await;
    never_read.abort(&mut silent);
    kit.finish().await;
}

/// The host's first message is a `who` without an account.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_sends_an_empty_who_and_then_its_hello() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut device = kit.device(&account, &space, Initiator::Device);
    let received = std::sync::Arc::new(parking_lot::Mutex::new(Vec::new()));
    let watched = received.clone();
    let watch = move |_: Duration, seen: &ConnectionEvent| {
        if let ConnectionEvent::Received(message) = seen {
            watched
                .lock()
                .push(String::from_utf8(message.clone()).unwrap());
        }
    };
    let options = Options {
        observer: Some(Box::new(watch)),
        ..Options::default()
    };
    let mut connection = Connection::open(&kit.url(), &mut device, options)
        .await
        .unwrap();
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    connection.close(&mut device).await;
    let received = received.lock().clone();
    assert!(
        received[0].starts_with(r#"{"type":"who","#) && received[0].ends_with(r#""payload":{}}"#),
        "{}",
        received[0]
    );
    assert!(received[1].contains(r#""type":"hello""#), "{}", received[1]);
    kit.finish().await;
}
