//! `serve` without options is a free host, for this machine only.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use minca_hosting::device::ParsedDescription;
use minca_record::derive::identity_key;
use testkit::raw_client::{HttpResponse, http};

use crate::support::{Kit, WAIT, config_from_flags, holdfast};

const DESCRIBE: &str = "GET /.well-known/minca-host";

/// The HTTP version and headers of requests that did not come directly from this machine.
const REMOTE: [&str; 12] = [
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nForwarded: for=192.0.2.1",
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Forwarded-For: 127.0.0.1",
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Forwarded-Proto: https",
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nVia: 1.1 proxy",
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nX-Real-IP: 192.0.2.1",
    "HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade",
    "HTTP/1.1\r\nConnection: close\r\nHost: 127.0.0.1",
    "HTTP/1.0\r\nHost: 127.0.0.1:4440",
    "HTTP/1.1\r\nHost: 192.0.2.1:4440",
    "HTTP/1.1\r\nHost: localhost.example.com",
    "HTTP/1.1\r\nHost: 127.0.0.1.example.com:4440",
    "HTTP/1.1\r\nAccept: */*",
];

async fn send(kit: &Kit, call: &str, rest: &str) -> HttpResponse {
    let request = format!("{call} {rest}\r\nConnection: close\r\n\r\n");
    let response = http(kit.host().address(), request.as_bytes(), WAIT).await;
    response.unwrap()
}

#[test]
fn hosting_defaults_to_free_only_on_an_unconfigured_local_host() {
    for (flags, is_free) in [
        ("--listen=127.0.0.1:1", Some(true)),
        ("--listen=[::1]:1", Some(true)),
        ("--listen=0.0.0.0:1", None),
        ("--listen=0.0.0.0:1 --hosting-local-only=true", Some(true)),
        ("--proxy-addresses=127.0.0.1", None),
        ("--proxy-addresses=::1 --hosting-local-only=true", None),
        ("--hosting-enabled=false", None),
        ("--hosting-enabled=true", Some(false)),
        ("--hosting-free=false", Some(false)),
    ] {
        let flags: Vec<&str> = flags.split(' ').collect();
        let policy = config_from_flags(&flags).hosting().unwrap();
        assert_eq!(policy.map(|policy| policy.is_free), is_free, "{flags:?}");
    }
}

#[test]
fn serve_prints_the_url_to_enter_in_the_app() {
    let folder = tempfile::tempdir().unwrap();
    let mut child = holdfast(folder.path(), "serve")
        .args(["--listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let lines: Vec<String> = lines
        .map(Result::unwrap)
        .skip_while(|line| line.contains("development build"))
        .take(6)
        .collect();
    child.kill().unwrap();
    child.wait().unwrap();
    let address = lines[2].split('/').nth(2).unwrap();
    let expected = format!("In the app, enter http://{address}");
    assert!(lines[0].ends_with(&expected), "{lines:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_default_host_rejects_remote_requests_and_serves_a_local_browser() {
    let kit = Kit::start().await;
    let path = format!("/host/subscriptions/{}", identity_key(&[7; 32]).did());
    for rest in REMOTE {
        for call in [
            DESCRIBE,
            &format!("GET {path}"),
            &format!("PUT {path}/carry"),
            "PUT /host/spaces/any/pass",
        ] {
            let response = send(&kit, call, rest).await;
            assert_eq!(response.status, 403, "{call} {rest}");
            assert_eq!(response.header("access-control-allow-origin"), Some("*"));
            let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
            assert!(body["error"].as_str().unwrap().contains("hosting.accounts"));
        }
        assert_eq!(
            send(&kit, &format!("OPTIONS {path}"), rest).await.status,
            204
        );
        assert_eq!(send(&kit, "GET /health", rest).await.status, 200);
    }
    for host in ["127.0.0.1:4440", "LocalHost", "[::1]:4440"] {
        let rest = format!("HTTP/1.1\r\nHost: {host}\r\nOrigin: https://app.example");
        let response = send(&kit, DESCRIBE, &rest).await;
        assert!(
            ParsedDescription::parse(&response.body).unwrap().is_free,
            "{host}"
        );
    }
    let warnings = kit.finish_with_warnings().await;
    // One warning is about the rejections, and the other about the undeclared proxy.
    assert_eq!(warnings.len(), 2, "{warnings:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn paid_hosts_and_hosts_for_named_accounts_accept_remote_requests() {
    let named = format!("--hosting-accounts={}", identity_key(&[7; 32]).did());
    for (earlier_hosts, flag) in ["--hosting-enabled=true", &named].into_iter().enumerate() {
        let kit = Kit::start_with(&[flag]).await;
        for rest in REMOTE {
            assert_eq!(send(&kit, DESCRIBE, rest).await.status, 200, "{rest}");
        }
        let warnings = kit.finish_with_warnings().await;
        // Each host warns once, and the hosts of this process share one log.
        assert_eq!(warnings.len(), earlier_hosts + 1, "{warnings:?}");
        let warning = &warnings[earlier_hosts];
        assert!(warning.contains("`proxy.addresses`"), "{warnings:?}");
    }
}
