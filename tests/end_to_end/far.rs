//! Devices far away, on links that break.

use std::time::{Duration, Instant};

use member::client::{Connection, Options};
use member::raw::{RawChallenge, RawHello, RawSocket, Upgrade, What};
use minca_record::constitution::Visibility;
use minca_sync::envelope::{Envelope, write_sync};
use minca_sync::frame::Frame;
use minca_sync::handshake::Nonce;
use minca_sync::message::{Message, write_want_file};
use testkit::file_client::FileClient;

use crate::files::{Adding, content};
use crate::kit::{Kit, WAIT, body, found, now, replica, texts};
use crate::stores;
use testkit::far_link::{FarLink, Passed};

const LATENCY: Duration = Duration::from_millis(50);

/// Longer than anything here takes to be answered on a busy machine: what takes longer than the
/// link's latency can count as another round trip.
const LATENCY_TO_COUNT_BY: Duration = Duration::from_millis(250);

/// A device writes while its link breaks again and again, at any byte.
async fn get_level(initiates: bool) {
    let mut kit = Kit::start().await;
    let (account, space) = found(Visibility::Private);
    kit.carry(&space).await;
    let link = FarLink::start(kit.host().listening()).await;
    link.delay(Duration::from_millis(5));
    let mut near = kit.device(&account, &space, !initiates);
    let mut far = kit.device(&account, &space, initiates);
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
        let mut connection = kit.connect(&mut near).await;
        connection.sync_until_level(&mut near, WAIT).await.unwrap();
        connection.close(&mut near).await;

        link.cut_after(bytes);
        if let Ok(mut connection) = Connection::open(&url, &mut far, Options::default()).await {
            // It is level before the link breaks, or lost.
            let _ = connection.sync_until_level(&mut far, WAIT).await;
            connection.drop_silently(&mut far);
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
async fn a_device_on_a_slow_breaking_link_gets_level_and_loses_nothing() {
    get_level(true).await;
    get_level(false).await;
}

/// A device dials, hears nothing, and dials again; then its first dial gets through.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dial_that_was_overtaken_loses_nothing() {
    let mut kit = Kit::start().await;
    let (account, space) = found(Visibility::Private);
    kit.carry(&space).await;
    let link = FarLink::start(kit.host().listening()).await;
    let url = link.url(&kit.url());
    let mut device = kit.device(&account, &space, true);

    link.hold_next();
    let mut before = replica(&space, device.device().clone());
    let dialled = url.clone();
    let first = tokio::spawn(async move {
        let opened = Connection::open(&dialled, &mut before, Options::default()).await;
        opened.map(|connection| (connection, before))
    });
    link.until_held().await;
    let mut second = Connection::open(&url, &mut device, Options::default())
        .await
        .unwrap();
    second.sync_until_level(&mut device, WAIT).await.unwrap();
    link.let_through();
    let first = first.await.unwrap().unwrap();
    let version = device.create("app.note", body("kept"), now()).unwrap();
    // It goes to a socket that the host has closed, or is about to.
    let _ = second.push(&mut device, &version).await;
    let ended = second.drive(&mut device, WAIT, |_| false).await;
    assert!(ended.unwrap_err().to_string().contains("4009"));
    drop((first, second));

    let mut third = kit.connect(&mut device).await;
    third.sync_until_level(&mut device, WAIT).await.unwrap();
    third.close(&mut device).await;
    let mut other = kit.device(&account, &space, false);
    let mut connection = kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    connection.close(&mut other).await;
    assert_eq!(texts(&other), ["kept"]);
    kit.finish().await;
}

/// What it takes to bring a device level whose store differs from the host's by one version in
/// each collection: for the whole connection, and from its hello on.
async fn take(
    initiates: bool,
    (collections, each): (usize, usize),
    at_host: impl Fn(usize) -> bool,
    latency: Duration,
) -> (Passed, Passed) {
    let mut kit = Kit::start().await;
    let (account, space) = found(Visibility::Private);
    kit.carry(&space).await;
    let mut writer = kit.device(&account, &space, initiates);
    let mut away = kit.device(&account, &space, initiates);
    let stores = (&mut writer, &mut away);
    stores::differ_by_one(&kit.url(), stores, collections, each, at_host).await;

    let link = FarLink::start(kit.host().listening()).await;
    link.delay(latency);
    let url = link.url(&kit.url());
    let mut connection = Connection::open(&url, &mut away, Options::default())
        .await
        .unwrap();
    let opened = link.passed();
    connection.sync_until_level(&mut away, WAIT).await.unwrap();
    let level = link.passed() - opened;
    connection.close(&mut away).await;
    assert_eq!(away.holdings().len(), collections * (each + 1));
    let passed = link.passed();
    kit.finish().await;
    (passed, level)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn fifty_collections_that_differ_by_one_are_level_within_five_round_trips() {
    for initiates in [true, false] {
        let differ = |number| number % 2 == 0;
        let (_, level) = take(initiates, (50, 40), differ, LATENCY_TO_COUNT_BY).await;
        assert!(
            level.trips <= 10,
            "the device initiates: {initiates}, {level:?}"
        );
    }
}

/// All that goes over the connection is counted, from its first byte to its last.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_version_among_two_thousand_costs_less_than_eight_kilobytes() {
    for (initiates, at_host) in [(true, true), (true, false), (false, true), (false, false)] {
        let (passed, _) = take(initiates, (1, 2_000), |_| at_host, LATENCY).await;
        assert!(
            passed.bytes() < 8_000,
            "the device initiates: {initiates}, the host has it: {at_host}, {passed:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn twenty_mebibytes_and_a_second_file_download_over_three_megabits() {
    if std::env::var_os("HOLDFAST_SLOW_TESTS").is_none() {
        return;
    }
    let mut adding = Adding::start(&[]).await;
    let film = adding.add(&content(20 << 20)).await.named;
    let thumbnail = adding.add(&content(50_000)).await.named;
    adding.connection.close(&mut adding.device).await;
    let link = FarLink::start_narrow(adding.kit.host().listening(), 3_000_000 / 8).await;
    link.delay(LATENCY);

    let (id, key) = (adding.space.id().to_string(), adding.device.device().key());
    let mut socket = RawSocket::open(link.address(), &Upgrade::for_space(&id), WAIT)
        .await
        .unwrap();
    let hello = |it: &RawChallenge| {
        RawHello::new(&id, &it.node, &it.nonce, key, &Nonce([7; 16]))
            .reads_with(adding.space.read_key().unwrap())
    };
    socket.enter(WAIT, hello).await.unwrap();

    let mut client = FileClient::default();
    client.download(film, 0);
    client.download(thumbnail, 8_000);
    let started = Instant::now();
    let millis = || started.elapsed().as_millis() as u64;
    while !client.has(&film) {
        for want in client.poll(millis()) {
            let write = |out: &mut Vec<u8>| write_want_file(out, want.id, &want.file, &want.asked);
            socket
                .send_binary(&write_sync(&key.did(), write))
                .await
                .unwrap();
        }
        if let What::Binary(bytes) = socket.hear(WAIT).await.expect("a frame").what {
            let envelope = Envelope::read(Frame::Binary(&bytes)).unwrap().unwrap();
            if let Ok(message) = Message::read(envelope.payload) {
                client.receive(message, millis());
            }
        }
    }
    assert!(client.has(&thumbnail));
    assert_eq!(client.empty_replies(), 0);
    drop((socket, link));
    adding.kit.finish().await;
}
