//! Floods of mail and of sockets.

use futures::future::join_all;
use holdfast::admin::client::AdminClient;
use hyper::Method;
use minca_record::constitution::Visibility;
use serde_json::Value;
use testkit::eventually;
use testkit::raw_client::SocketEvent;

use super::client::{Client, blob, topic};
use crate::support::{Initiator, Kit, WAIT, body, new_account_with_space, now, texts};

/// Drops large blobs from one address until one is refused. Returns their number and the reason.
async fn fill(kit: &Kit, address: u8) -> (u32, String) {
    let mut client = Client::connect(kit.host(), address).await;
    let mut count = 0;
    loop {
        let topic = topic(u32::from(address) * 1000 + count);
        match client.drop(&topic, &blob(count, 12_000)).await["reason"].as_str() {
            // A slow machine may not finish all writes within the timeout.
            Some(reason) if reason.contains("unavailable") => {}
            Some(reason) => return (count, reason.to_owned()),
            None => count += 1,
        }
    }
}

/// Writes a record in a new space, and reads it on a second device.
async fn assert_sync_works(kit: &Kit, devices: &mut [member::replica::Replica; 2]) {
    let [writer, reader] = devices;
    writer.create("app.note", body("written"), now()).unwrap();
    kit.sync(writer).await;
    kit.sync(reader).await;
    assert_eq!(texts(reader), ["written"]);
}

async fn host_with_devices(flags: &[&str]) -> (Kit, [member::replica::Replica; 2]) {
    let mut kit = Kit::start_with(flags).await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let devices = [(); 2].map(|()| kit.device(&account, &space, Initiator::Device));
    (kit, devices)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_mail_is_bounded_and_does_not_block_sync() {
    let (mut kit, mut devices) = host_with_devices(&["--mailbox-storage=1MiB"]).await;
    let (first, reason) = fill(&kit, 1).await;
    assert_eq!(first, 2);
    assert!(reason.contains("this address"), "{reason}");

    let flood = join_all((2..=100).map(|address| fill(&kit, address)));
    let (filled, ()) = tokio::join!(flood, assert_sync_works(&kit, &mut devices));
    assert!(
        filled
            .iter()
            .any(|(_, reason)| reason.contains("mailbox is full"))
    );
    let stored = first + filled.iter().map(|(count, _)| count).sum::<u32>();
    assert_eq!(stored, (1 << 20) / 12_512);

    // The gauge is read from the database at start-up.
    kit.restart().await;
    let line = format!("minca_host_mailbox_stored_bytes {}\n", stored * 12_512);
    eventually!(kit.metrics().await.contains(&line));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flood_of_sockets_locks_out_neither_sync_nor_other_addresses() {
    let flags = ["--limits-http-connections=160", "--limits-sockets=4"];
    let (kit, mut devices) = host_with_devices(&flags).await;
    let mut flood = Vec::new();
    for _ in 0..32 {
        flood.push(Client::connect(kit.host(), 1).await);
    }
    assert_eq!(Client::try_connect(kit.host(), 1).await.err(), Some(429));

    // The mailbox has 40 sockets, so the last of these evicts the flood's oldest.
    let mut others = Vec::new();
    for address in 2..=10 {
        others.push(Client::connect(kit.host(), address).await);
    }
    assert!(flood[0].socket.recv_close(WAIT).await.is_some());
    for client in others.iter_mut().chain(&mut flood[1..]) {
        client.assert_idle().await;
    }
    assert_sync_works(&kit, &mut devices).await;
    drop((flood, others));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_messages_and_suspended_addresses_are_disconnected() {
    let kit = Kit::start().await;
    let mut client = Client::connect(kit.host(), 1).await;
    client.socket.send_text(&" ".repeat(65_537)).await.unwrap();
    let closed = client.socket.recv_close(WAIT).await;
    assert!(matches!(closed, Some(SocketEvent::Close(Some(1009), _))));

    client = Client::connect(kit.host(), 1).await;
    let admin = AdminClient::new(&kit.config().data);
    let path = "/admin/suspensions/127.0.1.1";
    admin
        .call::<Value>(Method::PUT, path, Vec::new())
        .await
        .unwrap();
    let closed = client.socket.recv_close(WAIT).await;
    assert!(matches!(closed, Some(SocketEvent::Close(Some(1013), _))));
    assert_eq!(Client::try_connect(kit.host(), 1).await.err(), Some(429));
    drop(client);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fast_sender_is_throttled_but_stays_connected() {
    let kit = Kit::start().await;
    let mut client = Client::connect(kit.host(), 1).await;
    let mut is_throttled = async || {
        for _ in 0..10 {
            client.socket.send_binary(&[0; 60_000]).await.unwrap();
        }
        client.assert_idle().await;
        let series = r#"minca_host_mailbox_limit_hits_total{limit="read_bytes"}"#;
        kit.metrics().await.contains(series)
    };
    eventually!(is_throttled().await);
    let sync_series = r#"minca_host_connection_limit_hits_total{limit="read_bytes"} 0"#;
    assert!(kit.metrics().await.contains(sync_series));
    drop(client);
    kit.finish().await;
}
