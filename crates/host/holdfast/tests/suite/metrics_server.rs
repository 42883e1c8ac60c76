//! Tests of the metrics port: `/metrics`, `/live` and `/ready`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use instrumentation::{Metric, Registry};
use prometheus::IntCounter;
use server::telemetry::metrics_server::{MetricsServer, NotReady};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

async fn get(address: SocketAddr, path: &str) -> (u16, String, String) {
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_ascii_lowercase(), body.to_owned())
}

#[tokio::test]
async fn metrics_and_health_are_served_until_shutdown() {
    let registry = Registry::new();
    let counter =
        IntCounter::register(&registry, "minca_host_versions_total", "Versions", &[]).unwrap();
    counter.inc_by(3);

    let is_ready = Arc::new(AtomicBool::new(false));
    let flag = Arc::clone(&is_ready);
    let ready = Arc::new(move || {
        if flag.load(Ordering::SeqCst) {
            Ok(())
        } else {
            Err(NotReady("the database is not responding".to_owned()))
        }
    });

    let server = MetricsServer::bind("127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    let address = server.local_address().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let (_, registry) = tokio::sync::watch::channel(registry);
    let serving = tokio::spawn(server.serve(registry, ready, async { drop(stopped.await) }));

    let (status, head, body) = get(address, "/metrics").await;
    assert_eq!(status, 200);
    assert!(
        head.contains("content-type: text/plain; version=0.0.4"),
        "{head}"
    );
    assert!(body.contains("\nminca_host_versions_total 3\n"), "{body}");
    counter.inc();
    assert!(
        get(address, "/metrics")
            .await
            .2
            .contains("\nminca_host_versions_total 4\n")
    );

    assert_eq!(get(address, "/live").await.0, 200);
    let (status, _, body) = get(address, "/ready").await;
    assert_eq!(
        (status, body.as_str()),
        (503, "the database is not responding\n")
    );
    is_ready.store(true, Ordering::SeqCst);
    assert_eq!(get(address, "/ready").await.0, 200);
    assert_eq!(get(address, "/peer").await.0, 404);

    stop.send(()).unwrap();
    serving.await.unwrap().unwrap();
    // A process that another test is starting holds a copy of the listener until it calls `exec`.
    testkit::eventually!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn an_incomplete_request_does_not_block_shutdown() {
    let server = MetricsServer::bind("127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    let address = server.local_address().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let ready = Arc::new(|| Ok(()));
    let registry = Registry::new();
    let (_, registry) = tokio::sync::watch::channel(registry);
    let serving = tokio::spawn(server.serve(registry, ready, async { drop(stopped.await) }));
    let mut socket = TcpStream::connect(address).await.unwrap();
    socket.write_all(b"GET /live HTTP/1.1\r\nho").await.unwrap();
    // Once this response arrives, the first connection has been accepted too.
    assert_eq!(get(address, "/live").await.0, 200);

    stop.send(()).unwrap();
    serving.await.unwrap().unwrap();
    drop(socket);
}

#[tokio::test]
async fn a_port_in_use_is_an_error() {
    let first = MetricsServer::bind("127.0.0.1:0".parse().unwrap())
        .await
        .unwrap();
    MetricsServer::bind(first.local_address().unwrap())
        .await
        .unwrap_err();
}
