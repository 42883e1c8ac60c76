//! Syncing over slow and unreliable network links.

use std::time::{Duration, Instant};

use minca_client::advanced::connection::{Connection, Options};
use minca_record::constitution::Visibility;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{Message, write_want_file};
use testkit::file_client::{Failures, FileClient};
use testkit::raw_client::{RawChallenge, RawHello, RawSocket, SocketEvent, UpgradeRequest};
use testkit::tcp_proxy::{TcpProxy, Traffic};

use crate::support::{
    FileFixture, Initiator, Kit, WAIT, body, content, diverged_stores, new_account_with_space, now,
    replica, texts,
};

const LATENCY: Duration = Duration::from_millis(50);

/// Longer than any response time on a busy machine. A response slower than the link's latency can
/// be miscounted as an extra round trip.
const ROUND_TRIP_COUNTING_LATENCY: Duration = Duration::from_millis(250);

/// A device keeps writing while its link is cut repeatedly, at varying byte offsets.
async fn sync_over_flaky_link(initiator: Initiator) {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let link = TcpProxy::start(kit.host().address());
    link.set_latency(Duration::from_millis(5));
    let mut near = kit.device(&account, &space, initiator.other());
    let mut far = kit.device(&account, &space, initiator);
    let url = link.url(&kit.url());
    let mut written = 0;
    for bytes in (1_000..120_000).step_by(7_001) {
        for device in [&mut near, &mut far] {
            for _ in 0..5 {
                written += 1;
                let text = format!("written at some time {written:04}");
                device.create("app.note", body(&text), now()).unwrap();
            }
        }
        kit.sync(&mut near).await;

        link.cut_after(bytes);
        if let Ok(mut connection) = Connection::open(&url, &mut far, Options::default()).await {
            // The link may be cut before the sync completes.
            let _ = connection.sync_until_level(&mut far, WAIT).await;
            connection.abort(&mut far);
        }
    }
    assert!(link.cuts() > 3, "{} cuts", link.cuts());
    link.cut_after(u64::MAX);
    for device in [&mut far, &mut near] {
        let mut connection = Connection::open(&url, device, Options::default())
            .await
            .unwrap();
        connection.sync_until_level(device, WAIT).await.unwrap();
        connection.close(device).await;
    }
    assert_eq!(texts(&far).len(), written);
    assert_eq!(texts(&far), texts(&near));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_on_a_slow_flaky_link_converges_without_losing_versions() {
    sync_over_flaky_link(Initiator::Device).await;
    sync_over_flaky_link(Initiator::Host).await;
}

/// A device's first connection attempt stalls, and completes only after its second one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_connection_that_replaces_a_newer_one_loses_no_version() {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let link = TcpProxy::start(kit.host().address());
    let url = link.url(&kit.url());
    let mut device = kit.device(&account, &space, Initiator::Device);

    link.stall_next();
    let mut before = replica(&space, device.device().clone());
    let dialled = url.clone();
    let first = tokio::spawn(async move {
        let opened = Connection::open(&dialled, &mut before, Options::default()).await;
        opened.map(|connection| (connection, before))
    });
    link.until_stalled().await;
    let mut second = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap();
    second.sync_until_level(&mut device, WAIT).await.unwrap();
    link.release();
    let first = first.await.unwrap().unwrap();
    let version = device.create("app.note", body("kept"), now()).unwrap();
    // The host has closed this socket, or is about to.
    let _ = second.push(&mut device, &version).await;
    let ended = second.drive(&mut device, WAIT, |_| false).await;
    assert!(ended.unwrap_err().to_string().contains("4009"));
    drop((first, second));

    let mut third = kit.connect(&mut device).await;
    third.sync_until_level(&mut device, WAIT).await.unwrap();
    third.close(&mut device).await;
    let mut other = kit.device(&account, &space, Initiator::Host);
    kit.sync(&mut other).await;
    assert_eq!(texts(&other), ["kept"]);
    kit.finish().await;
}

/// Measures the traffic needed to sync a device that differs from the host by one version per
/// collection. Returns the totals for the whole connection and for the part after the handshake.
async fn measure_sync(
    initiator: Initiator,
    (collections, per_collection): (usize, usize),
    host_has_extra: impl Fn(usize) -> bool,
    latency: Duration,
) -> (Traffic, Traffic) {
    let mut kit = Kit::start().await;
    let (account, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, initiator);
    let mut remote = kit.device(&account, &space, initiator);
    let stores = (&mut writer, &mut remote);
    diverged_stores::differ_by_one(
        &kit.url(),
        stores,
        collections,
        per_collection,
        host_has_extra,
    )
    .await;

    let link = TcpProxy::start(kit.host().address());
    link.set_latency(latency);
    let url = link.url(&kit.url());
    let mut connection = Connection::open(&url, &mut remote, Options::default())
        .await
        .unwrap();
    let opened = link.traffic();
    connection
        .sync_until_level(&mut remote, WAIT)
        .await
        .unwrap();
    let sync_traffic = link.traffic() - opened;
    connection.close(&mut remote).await;
    assert_eq!(remote.store().len(), collections * (per_collection + 1));
    let total = link.traffic();
    kit.finish().await;
    (total, sync_traffic)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_collections_that_differ_by_one_sync_within_five_round_trips() {
    for initiator in Initiator::BOTH {
        let differ = |number| number % 2 == 0;
        let (_, sync_traffic) =
            measure_sync(initiator, (50, 40), differ, ROUND_TRIP_COUNTING_LATENCY).await;
        assert!(
            sync_traffic.trips <= 10,
            "{initiator:?} initiates, {sync_traffic:?}"
        );
    }
}

/// Counts every byte of the connection, including the handshake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_version_among_two_thousand_costs_less_than_eight_kilobytes() {
    for (initiator, host_has_extra) in Initiator::BOTH
        .into_iter()
        .flat_map(|side| [(side, true), (side, false)])
    {
        let (total, _) = measure_sync(initiator, (1, 2_000), |_| host_has_extra, LATENCY).await;
        assert!(
            total.bytes() < 8_000,
            "{initiator:?} initiates, host has the extra version: {host_has_extra}, {total:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_mebibytes_and_a_second_file_download_over_three_megabits() {
    let mut host = FileFixture::start(&[]).await;
    let film = host.upload(&content(20 << 20)).await.reference;
    let thumbnail = host.upload(&content(50_000)).await.reference;
    host.connection.close(&mut host.device).await;
    let link = TcpProxy::start_with_bandwidth(host.kit.host().address(), 3_000_000 / 8);
    link.set_latency(LATENCY);

    let id = host.space.id().to_string();
    let key = host.device.device().key();
    let mut socket = RawSocket::open(link.address(), &UpgradeRequest::for_space(&id), WAIT)
        .await
        .unwrap();
    let hello = |challenge: &RawChallenge| {
        RawHello::new(&id, &challenge.node, &challenge.nonce, key, &Nonce([7; 16]))
            .with_read_key(host.space.read_key().unwrap())
    };
    socket.handshake(WAIT, hello).await.unwrap();

    let mut client = FileClient::connected();
    client.open(film, 0);
    client.open(thumbnail, 8_000);
    let started = Instant::now();
    let millis = || started.elapsed().as_millis() as u64;
    while !client.has(&film) {
        for want in client.poll(millis()) {
            let write =
                |out: &mut Vec<u8>| write_want_file(out, want.id, &want.file, &want.selection);
            socket
                .send_binary(&write_sync(&key.did(), write))
                .await
                .unwrap();
        }
        if let SocketEvent::Binary(bytes) = socket.recv(WAIT).await.expect("a frame").event {
            let envelope = Envelope::parse(Frame::Binary(&bytes)).unwrap().unwrap();
            if let Ok(message) = Message::from_json(envelope.payload) {
                client.receive(message, millis());
            }
        }
    }
    assert!(client.has(&thumbnail));
    assert_eq!(client.failures(), Failures::default());
    drop((socket, link));
    host.kit.finish().await;
}
