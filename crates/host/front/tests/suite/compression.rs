//! `permessage-deflate` (04 §4, RFC 7692).

use crate::support::*;
use front::Rate;
use link::ConnectionId;
use minca_record::base64url;
use minca_record::files::FileId;
use minca_record::hash::sha256;
use minca_sync::envelope::write_sync;
use minca_sync::message::{Part, RequestId, write_file_bytes};
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec;
use std::process::Stdio;
use testkit::{eventually, eventually_eq};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

const COMPRESSED: u8 = 0x40;
const MAX_MESSAGE: usize = 16 << 20;

async fn dial(host: &Host) -> Client {
    let offer =
        "Host: host\r\nSec-WebSocket-Extensions: permessage-deflate; client_max_window_bits";
    let request = upgrade_request(&format!("/peer?space={}", public_space()));
    Client::request(host.address, &request.replace("Host: host", offer)).await
}

async fn admitted(host: &mut Host) -> (Client, ConnectionId) {
    let mut client = dial(host).await;
    client.log_in(&public_space(), 2, None).await;
    (client, host.worker.next_admit().await)
}

/// Ends with a final block, as RFC 7692 §7.2.3.4 allows.
fn deflate(message: &[u8]) -> Vec<u8> {
    [compress_to_vec(message, 1), vec![0]].concat()
}

fn noise(size: usize) -> Vec<u8> {
    let blocks = (0_u32..).flat_map(|number| sha256(&number.to_be_bytes()));
    blocks.take(size).collect()
}

/// Text that compresses to about half.
fn text(size: usize) -> Vec<u8> {
    let noise = noise(size);
    let lines = noise.chunks(48).map(base64url::encode);
    let lines = lines.flat_map(|line| format!("{line:-<100}").into_bytes());
    lines.take(size).collect()
}

#[tokio::test]
async fn only_large_messages_that_shrink_are_compressed_and_the_order_is_kept() {
    let mut host = Host::start(|_| {}).await;
    let (mut client, connection) = admitted(&mut host).await;
    let file = write_sync(&key(1).did(), |out| {
        let id = RequestId::from(1);
        let file = FileId::from_bytes([1; 32]);
        write_file_bytes(out, id, &file, Part::Chunk(0), 0, &[0; 60_000]);
    });
    let messages = [
        (text(500_000), true),
        (text((16 << 10) - 1), false),
        (text(16 << 10), true),
        (file, false),
        (noise(20_000), false),
        (vec![0; (4 << 20) + 1], false),
    ];

    for (message, _) in &messages {
        host.worker.send(connection, message.clone()).await;
    }

    for (message, is_compressed) in &messages {
        let (first, mut payload) = client.read_frame().await.unwrap();
        assert_eq!(first == FIN | COMPRESSED | BINARY, *is_compressed);
        if *is_compressed {
            assert!(payload.len() < message.len() * 2 / 3);
            // The trailer, and an empty final block. Each message inflates on its own.
            payload.extend([0, 0, 0xff, 0xff, 3, 0]);
            payload = decompress_to_vec(&payload).unwrap();
        }
        assert!(payload == *message);
    }

    // Flow control and metrics count inflated bytes.
    let total: usize = messages.iter().map(|(message, _)| message.len()).sum();
    let sent = host.metrics.socket_bytes.with_label_values(&["out"]);
    eventually_eq!(sent.get(), total as u64);

    // A close frame waits for a message that is being compressed.
    host.worker.send(connection, text(500_000)).await;
    host.worker.close(connection, 1001).await;
    let (first, _) = client.read_frame().await.unwrap();
    assert_eq!(first, FIN | COMPRESSED | BINARY);
    assert_eq!(client.closed().await, Some(1001));
    eventually_eq!(host.metrics.message_memory.get(), 0);
}

#[tokio::test]
async fn a_client_that_makes_no_offer_neither_gets_nor_may_send_compressed_messages() {
    let mut host = Host::start(|_| {}).await;
    let (mut client, connection) = host.admitted(2).await;
    host.worker.send(connection, text(100_000)).await;
    assert!(client.read_binary().await == text(100_000));
    client.send(FIN | COMPRESSED | BINARY, &deflate(b"x")).await;
    assert_eq!(client.closed().await, Some(1002));
}

#[tokio::test]
async fn the_examples_of_the_rfc_are_inflated_and_so_is_the_hello() {
    let mut host = Host::start(|_| {}).await;
    let mut client = dial(&host).await;
    let (node, nonce) = client.challenge().await;
    let hello = hello(&public_space().to_string(), &key(2), None, &node, &nonce);
    let hello = deflate(hello.as_bytes());
    client.send(FIN | COMPRESSED | TEXT, &hello).await;
    assert_eq!(client.read_text().await["type"], "welcome");
    for example in [
        &b"\xf2\x48\xcd\xc9\xc9\x07\x00"[..],
        b"\x00\x05\x00\xfa\xff\x48\x65\x6c\x6c\x6f\x00",
        b"\xf3\x48\xcd\xc9\xc9\x07\x00\x00",
        b"\xf2\x48\x05\x00\x00\x00\xff\xff\xca\xc9\xc9\x07\x00",
    ] {
        client.send(COMPRESSED | BINARY, &example[..3]).await;
        client.send(FIN | PING, b"between").await;
        client.send(FIN, &example[3..]).await;
        assert_eq!(host.worker.message().await, "Hello");
    }
    client.send(FIN | BINARY, b"plain").await;
    assert_eq!(host.worker.message().await, "plain");
}

#[tokio::test]
async fn invalid_compressed_input_closes_the_socket() {
    let mut host = Host::start(|_| {}).await;
    let continued = [frame(BINARY, b"a"), frame(FIN | COMPRESSED, b"\0")].concat();
    for (bytes, code) in [
        (frame(FIN | COMPRESSED | BINARY, b"\x07garbage"), 1002),
        // A reference to an earlier message (RFC 7692 §7.2.3.2).
        (
            frame(FIN | COMPRESSED | BINARY, b"\xf2\x00\x11\x00\x00"),
            1002,
        ),
        (frame(FIN | COMPRESSED | PING, b"\0"), 1002),
        (continued, 1002),
        (frame(FIN | COMPRESSED | TEXT, &deflate(b"\xff")), 1007),
    ] {
        let (mut client, _) = admitted(&mut host).await;
        client.send_raw(&bytes).await;
        assert_eq!(client.closed().await, Some(code));
    }
}

#[tokio::test]
async fn size_limits_count_inflated_bytes() {
    let mut host = Host::start(|config| config.limits.message = 100_000).await;
    let mut client = dial(&host).await;
    let bomb = deflate(&[b' '; 65_537]);
    client.send(FIN | COMPRESSED | TEXT, &bomb).await;
    assert_eq!(client.closed().await, Some(1009));

    let (mut client, _) = admitted(&mut host).await;
    // This message grows when it is compressed.
    let largest = noise(100_000);
    assert!(deflate(&largest).len() > largest.len());
    client
        .send(FIN | COMPRESSED | BINARY, &deflate(&largest))
        .await;
    assert!(host.worker.message().await == largest);
    let bomb = deflate(&vec![0; 100_001]);
    client.send(FIN | COMPRESSED | BINARY, &bomb).await;
    assert_eq!(client.closed().await, Some(1009));
}

#[tokio::test]
async fn a_bomb_is_evicted_before_it_exceeds_the_memory_budget() {
    let mut host = Host::start(|config| config.limits.message_memory_per_address = 1 << 20).await;
    let (mut client, _) = admitted(&mut host).await;
    let bomb = deflate(&vec![0; MAX_MESSAGE]);
    client.try_send(FIN | COMPRESSED | BINARY, &bomb).await;
    assert_eq!(client.closed().await, None);
    assert_eq!(host.limit_hits("message_memory_per_address"), 1);
    assert_eq!(
        host.metrics.socket_bytes.with_label_values(&["in"]).get(),
        0
    );
}

#[tokio::test]
async fn inflated_bytes_and_empty_blocks_are_charged_to_the_rate_limit() {
    // Four empty blocks with fixed codes take five bytes.
    let empty_blocks = b"\x02\x08\x20\x80\x00".repeat(1_000);
    for payload in [deflate(&vec![0; 2 << 20]), empty_blocks] {
        let read_bytes = Rate {
            per_second: 0,
            burst: 1 << 20,
        };
        let mut host = Host::start(|config| config.limits.read_bytes = read_bytes).await;
        let (mut client, _) = admitted(&mut host).await;
        assert!(payload.len() < 20_000);
        client.send(FIN | COMPRESSED | BINARY, &payload).await;
        eventually!(host.limit_hits("read_bytes") == 1);
        let messages = host.metrics.messages.with_label_values(&["binary"]);
        assert_eq!(messages.get(), 0);
    }
}

/// Has `client` echo messages. Returns their bytes, and the bytes on the wire from and to `client`.
async fn echo_through(client: &str) -> [u64; 3] {
    testkit::services::require("node");
    let mut host = Host::start(|_| {}).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = listener.local_addr().unwrap();
    let address = host.address;
    let counted = tokio::spawn(async move {
        let mut device = listener.accept().await.unwrap().0;
        let mut front = TcpStream::connect(address).await.unwrap();
        copy_bidirectional(&mut device, &mut front).await.unwrap()
    });
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/browser/echo.js"
    );
    let url = format!("ws://{proxy}/peer?space={}", public_space());
    let mut process = tokio::process::Command::new("node")
        .args(["--experimental-websocket", script, client, &url])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
    let nonce = lines.next_line().await.unwrap().expect("a challenge");
    let hello = hello(
        &public_space().to_string(),
        &key(2),
        None,
        &host.node,
        &nonce,
    );
    let mut input = process.stdin.take().unwrap();
    input.write_all(hello.as_bytes()).await.unwrap();
    drop(input);

    let connection = host.worker.next_admit().await;
    let sizes = [0, 100, 16 << 10, 1 << 20, 1 << 20, 4 << 20];
    for size in sizes {
        host.worker.send(connection, text(size)).await;
        assert!(host.worker.message().await == text(size), "{size}");
    }
    host.worker.close(connection, 1000).await;
    assert!(process.wait().await.unwrap().success());
    let (from, to) = counted.await.unwrap();
    [sizes.iter().sum::<usize>() as u64, from, to]
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn real_clients_chromium_compresses_in_both_directions() {
    testkit::services::require("chromium");
    let [plain, from, to] = echo_through("chromium").await;
    assert!(from.max(to) < plain * 2 / 3, "{plain} {from} {to}");
}

#[tokio::test]
#[ignore = "needs Node"]
async fn real_clients_node_receives_compressed_messages() {
    let [plain, _, to] = echo_through("node").await;
    assert!(to < plain * 2 / 3, "{plain} {to}");
}
