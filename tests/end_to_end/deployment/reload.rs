//! SIGHUP applies changed secrets, and never stops the host.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair, date_time_ymd};
use testkit::postgres_server::Server;
use testkit::{eventually, signal};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{
    LOG, RunningHost, expect_failure, expect_success, holdfast, http_get, output_text,
};

#[tokio::test]
async fn a_hangup_applies_a_valid_secret_and_keeps_the_old_one_otherwise() {
    let folder = tempfile::tempdir().unwrap();
    let [served, old, new] = ["served", "old", "new"].map(|name| folder.path().join(name));
    std::fs::write(&old, "the-first-admin-token").unwrap();
    std::fs::write(&new, "the-second-admin-token").unwrap();
    std::fs::copy(&old, &served).unwrap();
    let flag = |file: &std::path::Path| format!("--admin-token-file={}", file.display());
    let data = folder.path().join("data");
    let host = RunningHost::start(&data, &[&flag(&served), "--limits-header-timeout=5m"]);
    let admin = |token| {
        let mut command = holdfast(&data, "admin cluster");
        command.arg(flag(token));
        command
    };
    let log = || std::fs::read_to_string(data.join(LOG)).unwrap();
    let mut connection = TcpStream::connect(host.address).await.unwrap();

    signal::send(host.pid(), "-HUP");
    eventually!(log().contains("reloaded certificates and secrets"));
    std::fs::write(&served, "short").unwrap();
    signal::send(host.pid(), "-HUP");
    eventually!(log().contains("keeping the previous ones"));
    expect_success(&mut admin(&old));
    let request = b"GET /health HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    connection.write_all(request).await.unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");

    std::fs::copy(&new, &served).unwrap();
    signal::send(host.pid(), "-HUP");
    eventually!(admin(&new).output().unwrap().status.success());
    assert!(expect_failure(&mut admin(&old)).contains("rejected the token"));
    TcpStream::connect(host.address).await.unwrap();
    assert!(host.stop());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_renewed_link_certificate_is_used_and_monitored_without_a_signal() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let key = KeyPair::generate().unwrap();
    std::fs::write(path("key"), key.serialize_pem()).unwrap();
    // Each certificate has its own authority, so a link needs the same renewal at both ends.
    let renew = |last_year| {
        let mut authority = CertificateParams::default();
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(authority, KeyPair::generate().unwrap()).unwrap();
        let mut leaf = CertificateParams::new(["link.holdfast.internal".to_owned()]).unwrap();
        leaf.not_after = date_time_ymd(last_year, 1, 1);
        std::fs::write(path("ca"), issuer.pem()).unwrap();
        std::fs::write(
            path("certificate"),
            leaf.signed_by(&key, &issuer).unwrap().pem(),
        )
        .unwrap();
    };
    let server = Server::start();
    let mut flags = vec![format!("--store-url={}", server.url())];
    flags.extend(
        ["ca", "certificate", "key"]
            .map(|name| format!("--link-{name}-file={}", path(name).display())),
    );
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let data = path("data");
    let doctor = || output_text(&holdfast(&data, "doctor").args(&flags).output().unwrap());
    renew(2100);
    expect_success(holdfast(&data, "migrate").args(&flags));
    let host = RunningHost::start(&data, &flags);

    renew(2200);
    let expiry = "minca_host_tls_certificate_expiry_timestamp_seconds{source=\"link\"} 7258118400";
    let metrics = async || http_get(host.metrics_address, "/metrics").await.body;
    eventually!(String::from_utf8_lossy(&metrics().await).contains(expiry));
    // `doctor` opens a new link to the worker.
    eventually!(doctor().contains("ok    cluster"));
    renew(2001);
    assert!(doctor().contains("fail  link TLS"));
}
