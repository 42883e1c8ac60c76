//! Runs nginx, Caddy and Apache in front of the binary, with the configurations of
//! `docs/operations/tls.md`.
//!
//! The tests replace only the guide's host name, ports and certificate.

use std::fs::File;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use minca_hosting::request::Request;
use minca_record::derive::identity_key;
use minca_record::file_name::encode_uri_component;
use reqwest::{Client, ClientBuilder, Response};
use tempfile::TempDir;
use testkit::eventually;
use testkit::port::{ReservedPort, reserve_port};
use testkit::raw_client::{PING, PONG, RawFrame, parse_frame};
use testkit::tls_proxy::{SelfSigned, self_signed};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{
    BINARY, LOG, Process, RunningHost, expect_failure, expect_success, holdfast, http_get,
    output_text,
};

const GUIDE: &str = include_str!("../../../docs/operations/tls.md");

/// The host's address in the guide.
const UPSTREAM: &str = "127.0.0.1:4440";

/// Returns the first code block in `language` from the guide's section on proxies.
fn guide_block(language: &str) -> String {
    let (_, section) = GUIDE.split_once("\n## Reverse proxies\n").unwrap();
    let (_, rest) = section.split_once(&format!("```{language}\n")).unwrap();
    let (block, _) = rest.split_once("```").unwrap();
    block.to_owned()
}

/// Like `str::replace`, but fails if the guide no longer contains `from`.
#[track_caller]
fn replace(text: &str, from: &str, to: &str) -> String {
    assert!(text.contains(from), "no `{from}` in:\n{text}");
    text.replace(from, to)
}

/// A proxy and its block of configuration, as an operator would paste it.
enum Proxy {
    Nginx(String),
    Caddy(String),
    Apache(String),
}

impl Proxy {
    fn nginx() -> Proxy {
        Proxy::Nginx(guide_block("nginx"))
    }

    fn caddy() -> Proxy {
        Proxy::Caddy(guide_block("caddyfile"))
    }

    /// Starts the proxy on `port` of 127.0.0.1, with the certificate in `folder`.
    fn spawn(&self, folder: &Path, port: u16, upstream: SocketAddr) -> Child {
        // With `setpriv`, a killed test leaves no server.
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL"]).current_dir(folder);
        let configuration = match self {
            Proxy::Nginx(block) => {
                testkit::services::require("nginx");
                command.args(["nginx", "-e", "stderr", "-c", "proxy.conf", "-p"]);
                command.arg(folder);
                nginx_configuration(block, port)
            }
            Proxy::Caddy(block) => {
                testkit::services::require("caddy");
                command.args(["caddy", "run", "--adapter=caddyfile", "--config=proxy.conf"]);
                command.env("XDG_CONFIG_HOME", folder);
                command.env("XDG_DATA_HOME", folder);
                caddy_configuration(block, port)
            }
            Proxy::Apache(block) => {
                testkit::services::require("apache");
                command.args(["apache2", "-X", "-f", "proxy.conf", "-d"]);
                command.arg(folder);
                apache_configuration(block, port)
            }
        };
        let configuration = replace(&configuration, UPSTREAM, &upstream.to_string());
        std::fs::write(folder.join("proxy.conf"), configuration).unwrap();
        let log = File::create(folder.join("proxy.log")).unwrap();
        command.stderr(log).spawn().unwrap()
    }
}

fn nginx_configuration(block: &str, port: u16) -> String {
    // The test machine may lack IPv6.
    let block = replace(block, "listen [::]:443 ssl;", "");
    let block = replace(&block, "listen 443", &format!("listen 127.0.0.1:{port}"));
    let block = replace(&block, "/etc/letsencrypt/live/host.example/", "");
    let block = replace(&block, "host.example", "host.example localhost");
    format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{
             client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path fastcgi;
             uwsgi_temp_path uwsgi; scgi_temp_path scgi;
             {block}
         }}"
    )
}

fn apache_configuration(block: &str, port: u16) -> String {
    let block = replace(block, "*:443", &format!("*:{port}"));
    let block = replace(&block, "/etc/letsencrypt/live/host.example/", "");
    let modules = ["mpm_event", "authz_core", "ssl", "proxy", "proxy_http"]
        .map(|name| format!("LoadModule {name}_module /usr/lib/apache2/modules/mod_{name}.so\n"));
    format!(
        "{}Listen 127.0.0.1:{port}\nServerName localhost\nPidFile apache.pid\nDefaultRuntimeDir .\n\
         ErrorLog proxy.log\n{block}",
        modules.concat()
    )
}

fn caddy_configuration(block: &str, port: u16) -> String {
    let site = format!("host.example:{port}, localhost:{port} {{\ntls fullchain.pem privkey.pem");
    let block = replace(block, "host.example {", &site);
    // Caddy must neither order certificates nor add its own authority to the machine's trust store.
    let options = "admin off\nauto_https off\nskip_install_trust\ndefault_bind 127.0.0.1";
    format!("{{\n{options}\n}}\n{block}")
}

/// A host behind a proxy. Dropping it stops both.
struct Deployment {
    proxy: Child,
    host: RunningHost,
    certificate: SelfSigned,
    /// The proxy's address, such as `https://localhost:8443`.
    origin: String,
    /// The proxy's name in the guide, with its port. No resolver knows this name, so only the
    /// `Host` header of a browser uses it.
    public_authority: String,
    folder: TempDir,
    _reserved_port: ReservedPort,
}

impl Deployment {
    /// Starts a host with `settings` in TOML, and waits until it answers through the proxy.
    async fn start(proxy: &Proxy, settings: &str) -> Deployment {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let certificate = self_signed();
        std::fs::write(path("fullchain.pem"), certificate.certificate.pem()).unwrap();
        std::fs::write(path("privkey.pem"), &certificate.key_pem).unwrap();
        let reserved_port = reserve_port();
        let port = reserved_port.address().port();
        let origin = format!("https://localhost:{port}");
        let public_authority = format!("host.example:{port}");

        let settings = settings.replace("https://localhost", &origin);
        let settings = settings.replace("host.example", &public_authority);
        std::fs::write(path("holdfast.toml"), settings).unwrap();
        let flag = format!("--config={}", path("holdfast.toml").display());
        let mut serve = holdfast(&path("data"), "serve");
        serve.env("SSL_CERT_FILE", path("fullchain.pem"));
        let host = Process::spawn(serve, &path("data"), &[&flag]).until_serving();
        let deployment = Deployment {
            proxy: proxy.spawn(folder.path(), port, host.address),
            host,
            certificate,
            origin,
            public_authority,
            folder,
            _reserved_port: reserved_port,
        };
        let client = deployment.client();
        let health = deployment.url("/health");
        eventually!(client.get(&health).send().await.is_ok());
        let response = deployment.get("/health").await;
        assert_eq!(response.text().await.unwrap(), r#"{"ok":true}"#);
        deployment
    }

    fn url(&self, target: &str) -> String {
        format!("{}{target}", self.origin)
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).unwrap()
    }

    fn host_log(&self) -> String {
        self.read(&format!("data/{LOG}"))
    }

    /// The report of `doctor`, and whether it passed.
    fn doctor(&self) -> (String, bool) {
        let mut doctor = holdfast(Path::new("data"), "doctor --config=holdfast.toml");
        doctor.current_dir(self.folder.path());
        let output = doctor.output().unwrap();
        (output_text(&output), output.status.success())
    }

    fn client_builder(&self) -> ClientBuilder {
        let roots = [self.certificate.certificate.der().clone()];
        outbound::client_builder(&roots).unwrap().no_proxy()
    }

    fn client(&self) -> Client {
        self.client_builder().build().unwrap()
    }

    /// Returns a client that connects from `127.0.1.<number>`.
    fn client_at(&self, number: u8) -> Client {
        let address = IpAddr::from([127, 0, 1, number]);
        let builder = self.client_builder().local_address(address);
        builder.build().unwrap()
    }

    async fn get(&self, target: &str) -> Response {
        self.client().get(self.url(target)).send().await.unwrap()
    }

    async fn home_page(&self) -> String {
        let request = self.client().get(self.url("/"));
        let request = request.header("host", &self.public_authority);
        let response = request.header("accept", "text/html").send().await;
        response.unwrap().text().await.unwrap()
    }

    /// Requests a subscription's status as an app does, with the DID percent-encoded.
    async fn signed_status(&self, query: &str) -> Response {
        let key = identity_key(&[7; 32]);
        let did = encode_uri_component(&key.did().to_string());
        let target = format!("/host/subscriptions/{did}{query}");
        let signed = Request {
            method: "GET",
            target: &target,
            body: b"",
        };
        let authorization = signed.authorize(&key, clock::unix_seconds());
        let request = self.client().get(self.url(&target));
        let request = request.header("authorization", authorization);
        request.send().await.unwrap()
    }

    fn member(&self, arguments: &str) -> Command {
        let mut command = Command::new(BINARY);
        command.arg("member").args(arguments.split(' '));
        command.current_dir(self.folder.path());
        command.env("HOLDFAST_MEMBER", "member");
        command.env("HOLDFAST_MEMBER_STATE", "state");
        command.env("SSL_CERT_FILE", "fullchain.pem");
        command
    }
}

#[allow(clippy::print_stderr, reason = "the log explains a failure")]
impl Drop for Deployment {
    fn drop(&mut self) {
        // The proxy has already exited if it refused its configuration.
        let _ = self.proxy.kill();
        let _ = self.proxy.wait();
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.folder.path().join("proxy.log"));
            eprintln!("{}", log.unwrap_or_default());
        }
    }
}

async fn assert_apps_work(proxy: &Proxy) {
    let deployment = Deployment::start(proxy, &guide_block("toml")).await;
    assert_the_page_names_the_proxy(&deployment).await;
    for query in ["", "?note=a%2Fb"] {
        let response = deployment.signed_status(query).await;
        assert_eq!(response.status(), 200);
        // Browsers reject a response that repeats this header.
        let origins = response.headers().get_all("access-control-allow-origin");
        assert_eq!(origins.iter().count(), 1);
    }
    assert_devices_subscribe_and_sync(&deployment);
    assert_the_largest_body_reaches_the_host(&deployment).await;
    assert_limits_apply_to_each_client(&deployment).await;
    assert_private_ports_are_not_exposed(&deployment).await;
    let log = deployment.host_log();
    assert!(!log.contains("logged once"), "{log}");
}

fn assert_devices_subscribe_and_sync(deployment: &Deployment) {
    let folder = deployment.folder.path();
    let member = |arguments: &str| expect_success(&mut deployment.member(arguments));
    member("init");
    member("found notes");
    let subscribe = format!("host use {}", deployment.origin);
    let refusal = expect_failure(&mut deployment.member(&subscribe));
    let (_, rest) = refusal.split_once("Give the code ").expect(&refusal);
    let code = rest.split(' ').next().unwrap();
    expect_success(holdfast(&folder.join("data"), "admin allow").arg(code));
    member(&subscribe);

    // The file is larger than the proxy's limit on request bodies.
    let content: Vec<u8> = (0..1 << 19).flat_map(u32::to_le_bytes).collect();
    std::fs::write(folder.join("film"), &content).unwrap();
    member("sync");
    member("file put film");
    member("card --with-account notes.card");
    member("--folder second join notes.card");
    member("--folder second sync");
    let list = member("--folder second list");
    let key = list.split_whitespace().next().unwrap();
    member(&format!("--folder second file get {key} copy"));
    assert!(std::fs::read(folder.join("copy")).unwrap() == content);
}

async fn assert_the_largest_body_reaches_the_host(deployment: &Deployment) {
    let url = deployment.url("/host/spaces/unknown/pass");
    let request = deployment.client().put(url).body(vec![b' '; 1 << 20]);
    let response = request.send().await.unwrap();
    assert_eq!(response.text().await.unwrap(), r#"{"error":"not found"}"#);
}

/// One client exhausts its limit on unsigned requests while it forges addresses. Another is
/// unaffected.
async fn assert_limits_apply_to_each_client(deployment: &Deployment) {
    let did = identity_key(&[7; 32]).did();
    let url = deployment.url(&format!("/host/subscriptions/{did}/carry"));
    let send_unsigned = async |client: &Client, forged: u8| {
        let request = client.delete(&url);
        let request = request.header("x-forwarded-for", format!("203.0.113.{forged}"));
        request.send().await.unwrap().status().as_u16()
    };
    let abuser = deployment.client_at(1);
    let mut statuses = Vec::new();
    for forged in 0..100 {
        statuses.push(send_unsigned(&abuser, forged).await);
    }
    assert!(statuses.contains(&429), "{statuses:?}");
    assert_eq!(send_unsigned(&deployment.client_at(2), 0).await, 401);
}

async fn assert_private_ports_are_not_exposed(deployment: &Deployment) {
    let admin_address = deployment.read("data/admin.address");
    let admin_address: SocketAddr = admin_address.trim().parse().unwrap();
    for (address, path, direct_status) in [
        (admin_address, "/admin/cluster", 401),
        (admin_address, "/console", 303),
        (deployment.host.metrics_address, "/metrics", 200),
    ] {
        assert_eq!(http_get(address, path).await.status, direct_status);
        // The public port answers unknown paths with 426.
        assert_eq!(deployment.get(path).await.status(), 426, "{path}");
    }
}

/// Without `hosting.url`, the page depends on the `Host` header, which must keep its port.
async fn assert_the_page_names_the_proxy_without_a_url(proxy: &Proxy) {
    let settings = replace(&guide_block("toml"), "url =", "# url =");
    let deployment = Deployment::start(proxy, &settings).await;
    assert_the_page_names_the_proxy(&deployment).await;
}

async fn assert_the_page_names_the_proxy(deployment: &Deployment) {
    let page = deployment.home_page().await;
    let address = format!("<code>https://{}</code>", deployment.public_authority);
    assert!(page.contains(&address), "{page}");
}

/// Waits for two of the host's pings, so that the socket is idle for longer than a minute.
async fn assert_an_idle_socket_stays_open(proxy: &Proxy) {
    let deployment = Deployment::start(proxy, &guide_block("toml")).await;
    let client = deployment.client_builder().http1_only().build().unwrap();
    let request = client
        .get(deployment.url("/"))
        .header("connection", "Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), 101);
    let mut socket = response.upgrade().await.unwrap();
    let mut unread = Vec::new();
    let mut pings = 0;
    while pings < 2 {
        let read = tokio::time::timeout(Duration::from_secs(120), socket.read_buf(&mut unread));
        assert_ne!(read.await.unwrap().unwrap(), 0, "the socket was closed");
        while let Some((frame, length)) = parse_frame(&unread) {
            unread.drain(..length);
            if frame.opcode == PING {
                pings += 1;
                let pong = RawFrame::new(PONG, frame.payload).encode();
                socket.write_all(&pong).await.unwrap();
                socket.flush().await.unwrap();
            }
        }
    }
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn apps_work_behind_nginx() {
    assert_apps_work(&Proxy::nginx()).await;
    assert_the_page_names_the_proxy_without_a_url(&Proxy::nginx()).await;
}

#[tokio::test]
#[ignore = "needs Caddy"]
async fn apps_work_behind_caddy() {
    assert_apps_work(&Proxy::caddy()).await;
    assert_the_page_names_the_proxy_without_a_url(&Proxy::caddy()).await;
}

#[tokio::test]
#[ignore = "needs nginx and Caddy, and waits for over a minute"]
async fn idle_sockets_stay_open_behind_both_proxies() {
    let nginx = Proxy::nginx();
    let caddy = Proxy::caddy();
    tokio::join!(
        assert_an_idle_socket_stays_open(&nginx),
        assert_an_idle_socket_stays_open(&caddy),
    );
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn the_host_explains_common_mistakes() {
    let block = replace(&guide_block("nginx"), UPSTREAM, &format!("{UPSTREAM}/"));
    let block = replace(&block, "proxy_set_header Host $http_host;", "");
    let settings = replace(&guide_block("toml"), "url =", "# url =");
    let settings = replace(&settings, "addresses =", "# addresses =");
    let deployment = Deployment::start(&Proxy::Nginx(block), &settings).await;

    let page = deployment.home_page().await;
    assert!(page.contains("the address of this page"), "{page}");

    let cause = "a proxy decoded the request's path";
    assert!(GUIDE.contains(cause));
    let response = deployment.signed_status("").await;
    assert_eq!(response.status(), 401);
    assert!(response.text().await.unwrap().contains(cause));
    expect_success(&mut deployment.member("init"));
    let subscribe = format!("host use {}", deployment.origin);
    let refusal = expect_failure(&mut deployment.member(&subscribe));
    assert!(refusal.contains(cause), "{refusal}");

    eventually!(deployment.host_log().contains(cause));
    eventually!(deployment.host_log().contains("`proxy.addresses`"));
}

/// The guide's settings, with a public address that the host itself can reach.
fn checked_settings() -> String {
    replace(&guide_block("toml"), "host.example", "localhost")
}

#[tokio::test]
#[ignore = "needs Apache"]
async fn apps_work_behind_apache_and_doctor_notices_a_missing_nocanon() {
    let block = guide_block("apache");
    let deployment = Deployment::start(&Proxy::Apache(block.clone()), &checked_settings()).await;
    assert_devices_subscribe_and_sync(&deployment);
    eventually!(deployment.doctor().1);

    let decoding = Proxy::Apache(replace(&block, " nocanon", ""));
    let deployment = Deployment::start(&decoding, &checked_settings()).await;
    eventually!(matches!(deployment.doctor(), (text, false) if text.contains("`nocanon`")));
    expect_success(&mut deployment.member("init"));
    let refusal =
        expect_failure(&mut deployment.member(&format!("host use {}", deployment.origin)));
    assert!(
        refusal.contains("nocanon") && !refusal.contains("clock"),
        "{refusal}"
    );
}

#[tokio::test]
#[ignore = "needs nginx"]
async fn doctor_and_the_log_name_a_proxy_that_sends_another_header() {
    let block = replace(&guide_block("nginx"), "X-Forwarded-For", "X-Real-IP");
    let deployment = Deployment::start(&Proxy::Nginx(block), &checked_settings()).await;
    eventually!(deployment.doctor().0.contains("warn  proxy "));
    assert_eq!(
        deployment.host_log().matches("such as X-Real-IP").count(),
        1
    );
}

#[tokio::test]
#[ignore = "needs nginx and MinIO"]
async fn doctor_suspects_a_proxy_before_the_bucket() {
    let host = super::set_ups::OnMinio::new();
    let folder = host.folder.path();
    let certificate = self_signed();
    std::fs::write(folder.join("fullchain.pem"), certificate.certificate.pem()).unwrap();
    std::fs::write(folder.join("privkey.pem"), &certificate.key_pem).unwrap();
    let block = replace(
        &guide_block("nginx"),
        "proxy_set_header Host $http_host;",
        "",
    );
    let reserved = reserve_port();
    let port = reserved.address().port();
    let mut proxy = Proxy::Nginx(block).spawn(folder, port, host.minio.address());

    let mut doctor = host.command("doctor");
    doctor.env(
        "HOLDFAST_BUCKET_ENDPOINT",
        format!("https://localhost:{port}"),
    );
    doctor.env("SSL_CERT_FILE", folder.join("fullchain.pem"));
    eventually!(expect_failure(&mut doctor).contains("changes the `Host` header"));
    proxy.kill().unwrap();
    proxy.wait().unwrap();
}
