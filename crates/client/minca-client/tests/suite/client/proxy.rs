//! Tests of the proxy variables against a `CONNECT` proxy. A test cannot safely change its own
//! environment, so each case runs in a child process.

use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, io};

use data_encoding::BASE64;
use futures::{SinkExt, StreamExt};
use minca_client::Visibility;
use minca_client::advanced::connection::{Connection, Options, mailbox};
use minca_client::advanced::hosts::HostClient;
use minca_record::url::NodeUrl;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use crate::support::fake_host::{Behavior, FakeHost};
use crate::support::replicas::{device, found_space, write_note};
use crate::support::subscription_host::SubscriptionHost;

/// A name that only the proxy resolves.
const HOST: &str = "host.invalid";

/// Tells a child process which error to expect. An empty value means success.
const EXPECTED_ERROR: &str = "PROXY_TEST_EXPECTED_ERROR";

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn every_connection_follows_the_proxy_variables() {
    if let Ok(expected) = env::var(EXPECTED_ERROR) {
        return Box::pin(check_connections(&expected)).await;
    }

    let (tls, certificate) = tls_identity();
    let roots = tempfile::NamedTempFile::new().unwrap();
    fs::write(&roots, certificate).unwrap();
    let port = start_proxy(tls.clone(), false).await;
    let tls_port = start_proxy(tls, true).await;

    let proxy = format!("http://ada:p%40ss@127.0.0.1:{port}");
    let tls_proxy = format!("https://ada:p%40ss@localhost:{tls_port}");
    let wrong_password = format!("http://ada:wrong@127.0.0.1:{port}");
    let socks = "socks5://127.0.0.1:1";
    let cases: [(&[(&str, &str)], &str); 12] = [
        (&[("HTTPS_PROXY", &proxy), ("HTTP_PROXY", socks)], ""),
        (&[("https_proxy", &tls_proxy)], ""),
        (&[("ALL_PROXY", &proxy), ("NO_PROXY", "other.invalid")], ""),
        (&[("HTTPS_PROXY", &wrong_password)], "proxy authorization"),
        (&[("ALL_PROXY", socks)], "SOCKS"),
        (
            &[("HTTPS_PROXY", "socks://127.0.0.1:1")],
            "HTTPS_PROXY is not",
        ),
        (
            &[("https_proxy", "htp://127.0.0.1:1")],
            "https_proxy is not",
        ),
        (&[("ALL_PROXY", "http://127.0.0.1:1 ")], "ALL_PROXY is not"),
        (
            &[("HTTPS_PROXY", "http://ada:p ä@127.0.0.1:1")],
            "HTTPS_PROXY is not",
        ),
        (
            &[("HTTPS_PROXY", "a b"), ("ALL_PROXY", &proxy)],
            "HTTPS_PROXY is not",
        ),
        (&[("HTTPS_PROXY", ""), ("ALL_PROXY", &proxy)], ""),
        (
            &[
                ("HTTP_PROXY", socks),
                ("HTTPS_PROXY", &proxy),
                ("NO_PROXY", "0.0.0.0/8"),
            ],
            "",
        ),
    ];

    for (variables, expected) in cases {
        let mut child = Command::new(env::current_exe().unwrap());
        child
            .args(["--ignored", "every_connection_follows_the_proxy_variables"])
            .env_clear()
            .envs(variables.iter().copied())
            .env("SSL_CERT_FILE", roots.path())
            .env(EXPECTED_ERROR, expected);

        let output = tokio::task::spawn_blocking(move || child.output().unwrap());
        let output = String::from_utf8(output.await.unwrap().stdout).unwrap();
        assert!(output.contains("ok. 1 passed"), "{variables:?}: {output}");
    }
}

async fn check_connections(expected: &str) {
    for result in connect_to(HOST, "https", "wss").await {
        match result {
            Ok(()) => assert_eq!(expected, ""),
            Err(error) => assert!(
                !expected.is_empty() && format!("{error:#}").contains(expected),
                "{error:#}"
            ),
        }
    }
    // The proxy would refuse these hosts.
    for host in ["localhost", "127.0.0.1"] {
        for result in connect_to(host, "http", "ws").await {
            result.unwrap();
        }
    }
    // `0.0.0.0` reaches this machine without DNS, but is not a loopback address.
    if env::var("HTTP_PROXY").is_ok() {
        let result = call_api("http://0.0.0.0").await;
        assert_eq!(result.is_ok(), env::var("NO_PROXY").is_ok(), "{result:?}");
    }
}

/// Makes each kind of connection to a new local server, under the name `host`.
async fn connect_to(host: &str, http: &str, ws: &str) -> [anyhow::Result<()>; 3] {
    [
        call_api(&format!("{http}://{host}")).await,
        Box::pin(sync(&format!("{ws}://{host}"))).await,
        fetch_mail(&format!("{ws}://{host}")).await,
    ]
}

async fn call_api(base: &str) -> anyhow::Result<()> {
    let host = SubscriptionHost::start().await;
    let (_, port) = host.url.rsplit_once(':').unwrap();
    HostClient::new(&format!("{base}:{port}"))
        .describe()
        .await?;
    Ok(())
}

async fn sync(base: &str) -> anyhow::Result<()> {
    let space = found_space(Visibility::Private);
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let url = NodeUrl::parse(&format!(
        "{base}:{}/peer#{}",
        host.address.port(),
        host.node
    ))
    .unwrap();
    let mut replica = device(&space, 1, 11);
    let version = write_note(&mut replica, "text");
    let mut connection = Connection::open(&url, &mut replica, Options::default()).await?;
    connection
        .sync_until_level(&mut replica, Duration::from_secs(30))
        .await?;
    assert!(
        replica
            .store()
            .confirmations()
            .is_stored_by(&version.id(), &host.node)
    );
    Ok(())
}

async fn fetch_mail(base: &str) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let relay = format!("{base}:{}", listener.local_addr().unwrap().port());
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        let mut socket = tokio_tungstenite::accept_async(stream).await.unwrap();
        while let Some(Ok(_)) = socket.next().await {
            let mail = r#"{"type":"mail","items":[{"blob":"invite"}]}"#;
            socket.send(mail.into()).await.unwrap();
        }
    });
    assert_eq!(
        mailbox::fetch(&relay.parse().unwrap(), "topic").await?,
        ["invite"]
    );
    Ok(())
}

/// Returns an acceptor for [`HOST`] and `localhost`, and its certificate as PEM.
fn tls_identity() -> (TlsAcceptor, String) {
    let identity =
        rcgen::generate_simple_self_signed([HOST, "localhost"].map(String::from)).unwrap();
    let key = identity.signing_key.serialize_der().try_into().unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key)
        .unwrap();
    (Arc::new(config).into(), identity.cert.pem())
}

/// Starts a proxy and returns its port.
async fn start_proxy(tls: TlsAcceptor, listens_with_tls: bool) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let tls = tls.clone();
            tokio::spawn(async move {
                if listens_with_tls {
                    tunnel(tls.accept(stream).await?, tls).await
                } else {
                    tunnel(stream, tls).await
                }
            });
        }
    });
    port
}

/// Serves one `CONNECT` to a port of [`HOST`]. It also terminates TLS for the local server on that
/// port.
async fn tunnel(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    tls: TlsAcceptor,
) -> io::Result<()> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(client.read_u8().await?.into());
    }
    if !head.contains(&format!("Basic {}\r\n", BASE64.encode(b"ada:p@ss"))) {
        return client.write_all(b"HTTP/1.1 407 Denied\r\n\r\n").await;
    }
    let Some(rest) = head.strip_prefix(&format!("CONNECT {HOST}:")) else {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await;
    };
    let (port, _) = rest.split_once(' ').unwrap();
    let mut server = TcpStream::connect(format!("127.0.0.1:{port}")).await?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    let mut client = tls.accept(client).await?;
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
