//! Shutdown (04 §7.4).

use crate::support::*;
use futures::FutureExt;
use std::time::Duration;
use testkit::eventually;
use tokio::net::TcpStream;
use tokio::time::timeout;

#[tokio::test]
async fn shutdown_closes_1001_after_queued_output() {
    let mut host = Host::start(|config| config.timeouts.grace = Duration::from_millis(50)).await;
    let (mut admitted, connection) = host.admitted(2).await;
    let mut pending = host.dial(&public_space().to_string()).await;
    pending.challenge().await;
    let idle = TcpStream::connect(host.address).await.unwrap();
    host.worker.send(connection, vec![1; 2_000_000]).await;
    host.worker.send(connection, "stored").await;
    eventually!(host.metrics.message_memory.get() >= 2_000_006);
    let shutdown = tokio::spawn(host.handle.shutdown());
    assert_eq!(admitted.read_binary().await.len(), 2_000_000);
    assert_eq!(admitted.closed_after(b"stored").await, Some(1001));
    assert_eq!(pending.closed().await, Some(1001));
    assert_eq!(host.worker.next_closed().await, connection);
    drop(idle);
    timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
    // The link and the listener are closed.
    assert_eq!(
        timeout(TIMEOUT, host.worker.received.recv()).await.unwrap(),
        None
    );
    assert!(TcpStream::connect(host.address).await.is_err());
}

/// A worker in the same process closes the link next, which a session would report as a fault.
#[tokio::test]
async fn no_link_session_outlasts_the_shutdown() {
    let host = Host::start(|_| {}).await;
    eventually!(host.metrics.link_sessions.get() == 1);

    host.handle.shutdown().await;
    assert_eq!(host.metrics.link_sessions.get(), 0);
}

#[tokio::test]
async fn health_and_new_upgrades_get_503_during_shutdown() {
    let mut host = Host::start(|config| config.timeouts.close = Duration::from_secs(10)).await;
    // An unanswered close frame keeps the shutdown in progress.
    let (mut unresponsive, _) = host.admitted(2).await;
    let shutdown = tokio::spawn(host.handle.shutdown());
    let (first, close) = unresponsive.read_frame().await.unwrap();
    assert_eq!(first, FIN | CLOSE);
    let health = b"GET /health HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let response = http_request(host.address, health).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");
    assert!(response.ends_with(r#"{"ok":false}"#), "{response}");
    let response = http_request(host.address, upgrade_request("/peer?space=x").as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 503 Node full"), "{response}");
    assert!(response.contains("retry-after: 1\r\n"), "{response}");
    unresponsive.send(FIN | CLOSE, &close).await;
    timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_drain_refuses_new_sockets_and_serves_the_others_until_their_turn() {
    let mut host = Host::start(|config| config.timeouts.drain = 2 * TIMEOUT).await;
    let mut sockets = Vec::new();
    for session in 2..14 {
        sockets.push(host.admitted(session).await);
    }
    // The first poll closes one batch of ten. The drain is then cancelled, as by a second signal.
    assert_eq!(host.handle.drain().now_or_never(), None);
    let response = http_request(host.address, upgrade_request("/peer?space=x").as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 503 "), "{response}");

    let mut waiting = Vec::new();
    for (mut client, connection) in sockets {
        host.worker.send(connection, "forwarded").await;
        let (first_byte, payload) = client.read_frame().await.unwrap();
        if first_byte == FIN | CLOSE {
            assert_eq!(payload[..2], 1001_u16.to_be_bytes());
            continue;
        }
        assert_eq!(payload, b"forwarded");
        client.send(FIN | BINARY, b"written").await;
        assert_eq!(host.worker.message().await, "written");
        waiting.push(client);
    }
    assert_eq!(waiting.len(), 2);

    let shutdown = tokio::spawn(host.handle.shutdown());
    for mut client in waiting {
        assert_eq!(client.closed().await, Some(1001));
    }
    timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
}

#[tokio::test]
async fn the_drain_timeout_aborts_remaining_sockets() {
    let mut host = Host::start(|config| {
        config.timeouts.drain = Duration::from_millis(200);
        config.timeouts.close = Duration::from_secs(3600);
        config.timeouts.send = Duration::from_secs(3600);
    })
    .await;
    let (unresponsive, connection) = host.admitted(2).await;
    for _ in 0..8 {
        host.worker.send(connection, vec![0; 1 << 20]).await;
    }
    timeout(TIMEOUT, host.handle.shutdown()).await.unwrap();
    assert_eq!(host.worker.next_closed().await, connection);
    drop(unresponsive);
}

#[tokio::test]
async fn connections_accepted_before_shutdown_are_welcomed_and_then_closed() {
    let mut host = Host::start(|config| {
        config.timeouts.grace = TIMEOUT;
        config.timeouts.drain = 2 * TIMEOUT;
    })
    .await;
    let space = public_space();
    let connected = TcpStream::connect(host.address).await.unwrap();
    let upgraded = host.dial(&space.to_string()).await;
    let (mut admitted, _) = host.admitted(2).await;
    let shutdown = tokio::spawn(host.handle.shutdown());
    assert_eq!(admitted.closed().await, Some(1001));
    let request = upgrade_request(&format!("/peer?space={space}"));
    for mut client in [upgraded, Client::upgrade_stream(connected, &request).await] {
        client.log_in(&space, 3, None).await;
        assert_eq!(client.closed().await, Some(1001));
    }
    timeout(TIMEOUT, shutdown).await.unwrap().unwrap();
}

#[tokio::test]
async fn dropping_the_handle_closes_all_sockets() {
    let mut host = Host::start(|_| {}).await;
    let (mut client, _) = host.admitted(2).await;
    drop(host.handle);
    assert_eq!(client.read_frame().await, None);
}

#[tokio::test]
async fn an_announced_shutdown_fails_health_and_writes_but_serves_sockets() {
    let mut host = Host::start(|_| {}).await;
    let (mut client, connection) = host.admitted(2).await;
    host.handle.announce_shutdown();
    for (line, status) in [("GET /health", "503"), ("PUT /x", "503"), ("GET /x", "426")] {
        let request = format!("{line} HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n");
        let response = http_request(host.address, request.as_bytes()).await;
        assert_eq!(response.split(' ').nth(1), Some(status), "{line}");
    }
    host.worker.send(connection, "ack").await;
    assert_eq!(client.read_binary().await, b"ack");
}
