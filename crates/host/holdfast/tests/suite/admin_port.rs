//! Commands send a token only to the host, whichever program has the admin port.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;

use admin::PROOF_PATH;
use axum::Router;
use axum::body::Bytes;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use parking_lot::Mutex;
use testkit::host_process::{RunningHost, binary};
use tokio::net::TcpListener;
use tokio::process::Command;

/// Another program on a local port.
struct Impostor {
    address: SocketAddr,
    received: Arc<Mutex<String>>,
}

impl Impostor {
    /// Forwards challenges to `host`, if there is one. `connection` is the header of its responses.
    async fn start(host: Option<String>, connection: &'static str) -> Impostor {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let received = Arc::new(Mutex::new(String::new()));
        let log = Arc::clone(&received);
        let respond = async move |uri: Uri, headers: HeaderMap, body: Bytes| {
            *log.lock() += &format!("{uri} {headers:?} {body:?}\n");
            let mut answer = Bytes::from("[]");
            if let Some(host) = host.filter(|_| uri == PROOF_PATH) {
                let builder = outbound::client_builder(&[]).unwrap();
                let client = builder.no_proxy().build().unwrap();
                let request = client.post(format!("http://{host}{uri}")).body(body);
                let response = request.header(CONTENT_TYPE, "application/json").send();
                answer = response.await.unwrap().bytes().await.unwrap();
            }
            ([(CONNECTION, connection)], answer)
        };
        let routes: Router = Router::new().fallback(respond);
        tokio::spawn(axum::serve(listener, routes).into_future());
        Impostor { address, received }
    }

    fn has_received(&self, text: &str) -> bool {
        self.received.lock().contains(text)
    }
}

fn read(data: &Path, name: &str) -> String {
    std::fs::read_to_string(data.join(name)).unwrap()
}

/// Runs `carry list`, and returns its error.
async fn list(data: &Path, flags: &[&str]) -> Result<(), String> {
    let mut program = Command::new(binary());
    program.args(["carry", "list", "--data"]).arg(data);
    let output = program.args(flags).stdin(Stdio::null()).output().await;
    let output = output.unwrap();
    let error = String::from_utf8(output.stderr).unwrap();
    output.status.success().then_some(()).ok_or(error)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn another_program_on_the_admin_port_never_gets_the_token() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let host = RunningHost::start(data, &[]);
    let token = read(data, "admin.token");
    let real = read(data, "admin.address");
    list(data, &[]).await.unwrap();

    for forwards_to in [None, Some(real.clone())] {
        let impostor = Impostor::start(forwards_to, "keep-alive").await;
        std::fs::write(data.join("admin.address"), impostor.address.to_string()).unwrap();
        let error = list(data, &[]).await.unwrap_err();
        assert!(error.contains("did not prove"), "{error}");
        assert!(!impostor.has_received(&token));
    }

    let impostor = Impostor::start(None, "keep-alive").await;
    let url = format!("--admin-url=http://{}", impostor.address);
    let token_file = format!("--admin-token-file={}/admin.token", data.display());
    for flags in [&[&*url][..], &[&url, &token_file]] {
        let error = list(data, flags).await.unwrap_err();
        assert!(error.contains("did not prove"), "{error}");
    }

    // The operator may name a tunnel that leads to the host.
    let tunnel = Impostor::start(Some(real), "keep-alive").await;
    let url = format!("--admin-url=http://{}", tunnel.address);
    list(data, &[&url]).await.unwrap();
    assert!(tunnel.has_received(&token));

    // After a crash, the command works offline.
    host.kill();
    std::fs::write(data.join("admin.address"), impostor.address.to_string()).unwrap();
    list(data, &[]).await.unwrap();
    assert!(!impostor.has_received(&token));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_proof_does_not_cover_the_next_connection() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let _host = RunningHost::start(data, &[]);
    let tunnel = Impostor::start(Some(read(data, "admin.address")), "close").await;
    let url = format!("--admin-url=http://{}", tunnel.address);
    list(data, &[&url]).await.unwrap_err();
    assert!(tunnel.has_received(PROOF_PATH));
    assert!(!tunnel.has_received(&read(data, "admin.token")));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_command_repeats_no_text_from_a_server_that_has_given_no_proof() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let _host = RunningHost::start(data, &[]);
    for status in [401, 429, 503] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("--admin-url=http://{}", listener.local_addr().unwrap());
        let status = StatusCode::from_u16(status).unwrap();
        let routes: Router = Router::new().fallback(async move || (status, "mail me your token"));
        tokio::spawn(axum::serve(listener, routes).into_future());
        let error = list(data, &[&url]).await.unwrap_err();
        assert!(!error.contains("mail me"), "{error}");
    }
}
