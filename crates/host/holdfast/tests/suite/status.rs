//! What systemd, `health` and `doctor` report about the real binary.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use axum::Router;
use server::status::{UrlError, check_url};
use testkit::eventually;
use testkit::host_process::{Process, RunningHost, binary};
use testkit::poll::TIMEOUT;
use testkit::port::reserve_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixDatagram};
use tokio::process::Command;

/// systemd's end of `NOTIFY_SOCKET`.
struct Supervisor {
    socket: UnixDatagram,
    folder: tempfile::TempDir,
}

impl Supervisor {
    fn new() -> Supervisor {
        let folder = tempfile::tempdir().unwrap();
        let socket = UnixDatagram::bind(folder.path().join("notify")).unwrap();
        Supervisor { socket, folder }
    }

    fn serve(&self, flags: &[&str]) -> Process {
        let data = self.folder.path().join("data");
        let mut serve = std::process::Command::new(binary());
        serve.env("NOTIFY_SOCKET", self.folder.path().join("notify"));
        serve.args(["serve", "--data"]).arg(&data);
        Process::spawn(serve, &data, flags)
    }

    /// Returns all further messages, up to the first that contains `text`.
    async fn until(&self, text: &str) -> String {
        let mut messages = String::new();
        let receive = async {
            while !messages.contains(text) {
                let mut buffer = vec![0; 4_096];
                let length = self.socket.recv(&mut buffer).await.unwrap();
                messages += str::from_utf8(&buffer[..length]).unwrap();
            }
        };
        let received = tokio::time::timeout(TIMEOUT, receive).await;
        assert!(received.is_ok(), "no `{text}` in: {messages}");
        messages
    }
}

/// Runs a command on the data folder `data`, and returns whether it succeeded and what it printed.
async fn run(command: &str, data: &Path, flags: &[&str]) -> (bool, String) {
    let mut program = Command::new(binary());
    program.args([command, "--data"]).arg(data).args(flags);
    // Another host on this machine may have the default ports.
    program.env("HOLDFAST_LISTEN", "127.0.0.1:0");
    program.env("HOLDFAST_METRICS_LISTEN", "127.0.0.1:0");
    let output = program.stdin(Stdio::null()).output().await.unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.success(), text)
}

async fn assert_fails(command: &str, data: &Path, flags: &[&str], expected: &str) {
    let (has_passed, text) = run(command, data, flags).await;
    assert!(!has_passed && text.contains(expected), "{command}: {text}");
}

/// Logs in to the console of the host in `data`, and returns its overview page.
async fn overview(data: &Path) -> String {
    let read = |name: &str| std::fs::read_to_string(data.join(name)).unwrap();
    let console = format!("http://{}/console", read("admin.address"));
    let builder = outbound::client_builder(&[]).unwrap();
    let client = builder.no_proxy().build().unwrap();
    let login = client
        .post(format!("{console}/login"))
        .header("sec-fetch-site", "same-origin")
        .form(&[("token", read("admin.token"))]);
    let login = login.send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap();
    let (cookie, _) = cookie.split_once(';').unwrap();
    let page = client.get(console).header("cookie", cookie).send().await;
    page.unwrap().text().await.unwrap()
}

/// Starts a web server that answers every request with 200.
async fn other_program() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let routes: Router = Router::new().fallback(async || "Welcome");
    tokio::spawn(axum::serve(listener, routes).into_future());
    address
}

/// What a proxy does with WebSocket upgrades.
#[derive(Clone, Copy, Debug)]
enum Upgrades {
    /// Tunnels them to an address, without the named header.
    Forward(SocketAddr, &'static str),
    /// Answers with a status, which headers may follow.
    Answer(&'static str),
    /// Sends a valid `101` and these bytes, and then closes the connection.
    AcceptAndSend(&'static [u8]),
    Close,
    Ignore,
}

/// Starts a proxy that forwards plain requests to `host`.
async fn proxy(host: SocketAddr, upgrades: Upgrades) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, host, upgrades));
        }
    });
    address
}

/// Starts a proxy that forwards everything to `host`, but upgrades without the header `dropped`.
async fn proxy_without(dropped: &'static str, host: SocketAddr) -> SocketAddr {
    proxy(host, Upgrades::Forward(host, dropped)).await
}

async fn relay(mut client: TcpStream, host: SocketAddr, upgrades: Upgrades) -> std::io::Result<()> {
    let head = read_head(&mut client).await?;
    if !head.starts_with("GET /peer") {
        return tunnel(client, host, &head).await;
    }

    match upgrades {
        Upgrades::Forward(target, dropped) => {
            let lines = head.split_inclusive('\n');
            let kept: String = lines.filter(|line| !line.starts_with(dropped)).collect();
            tunnel(client, target, &kept).await
        }
        Upgrades::Answer(status) => {
            let answer = format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
            client.write_all(answer.as_bytes()).await
        }
        Upgrades::AcceptAndSend(bytes) => {
            let mut server = TcpStream::connect(host).await?;
            server.write_all(head.as_bytes()).await?;
            let answer = read_head(&mut server).await?;
            client.write_all(&[answer.as_bytes(), bytes].concat()).await
        }
        Upgrades::Close => Ok(()),
        Upgrades::Ignore => client.read_u8().await.map(drop),
    }
}

async fn tunnel(mut client: TcpStream, target: SocketAddr, head: &str) -> std::io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    server.write_all(head.as_bytes()).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

/// Reads the head of a request or a response, and nothing after it.
async fn read_head(stream: &mut TcpStream) -> std::io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await?.into());
    }
    Ok(head)
}

#[tokio::test]
async fn systemd_is_told_of_the_start_and_the_stop() {
    let supervisor = Supervisor::new();
    let process = supervisor.serve(&[]);
    let messages = supervisor.until("READY=1").await;
    assert!(messages.contains("EXTEND_TIMEOUT_USEC="), "{messages}");
    assert!(messages.contains("STATUS=Started"), "{messages}");
    let host = process.until_serving();
    let messages = supervisor.until("STATUS=Ready: host did:key:").await;
    assert!(messages.contains(&host.address.to_string()), "{messages}");
    testkit::signal::send(host.pid(), "-TERM");
    supervisor.until("STOPPING=1").await;
}

#[tokio::test]
async fn systemd_is_told_why_a_start_failed() {
    let taken = format!("--listen={}", other_program().await);
    for (flag, cause) in [
        (taken.as_str(), "cannot listen on"),
        ("--config=/missing/holdfast.toml", "holdfast.toml"),
    ] {
        let supervisor = Supervisor::new();
        let _process = supervisor.serve(&[flag]);
        let messages = supervisor.until("STATUS=Failed: ").await;
        assert!(messages.contains(cause), "{messages}");
        assert!(!messages.contains("READY=1"), "{messages}");
    }
}

#[tokio::test]
async fn a_wait_for_the_database_is_reported_and_does_not_extend_the_start() {
    let closed = reserve_port();
    let address = closed.address();
    let supervisor = Supervisor::new();
    let _process = supervisor.serve(&[&format!("--store-url=postgres://user@{address}/db")]);
    let waiting = "STATUS=Not ready: waiting for the database: ";
    assert!(!supervisor.until(waiting).await.contains("READY=1"));
    let next = supervisor.until(waiting).await;
    assert!(next.starts_with(waiting), "{next}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_host_without_a_certificate_starts_but_is_not_ready() {
    let closed = reserve_port();
    let authority = format!("--tls-acme-url=https://{}", closed.address());
    let supervisor = Supervisor::new();
    let _process = supervisor.serve(&["--tls-domain=host.example", &authority]);
    supervisor.until("READY=1").await;
    let cause = "there is no TLS certificate yet";
    let messages = supervisor.until(cause).await;
    assert!(!messages.contains("STATUS=Ready"), "{messages}");
    let data = supervisor.folder.path().join("data");
    assert_fails("health", &data, &[], cause).await;
    assert_fails("doctor", &data, &[], cause).await;
    let page = overview(&data).await;
    assert!(page.contains(cause) && page.contains(">Outage<"), "{page}");
    assert!(page.contains("https://host.example"), "{page}");
}

#[tokio::test]
async fn a_later_fault_and_its_end_change_only_the_status_text() {
    let supervisor = Supervisor::new();
    let file = supervisor.folder.path().join("tls.pem");
    let write_certificate = |last_year| {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
        std::fs::write(&file, pem).unwrap();
    };
    write_certificate(3000);
    let certificate = format!("--tls-certificate-file={}", file.display());
    let key = format!("--tls-key-file={}", file.display());
    let mut host = supervisor.serve(&[&certificate, &key]).until_serving();
    supervisor.until("STATUS=Ready: ").await;
    for (last_year, status) in [
        (2000, "STATUS=Not ready: the TLS certificate expired"),
        (3000, "STATUS=Ready: "),
    ] {
        write_certificate(last_year);
        testkit::signal::send(host.pid(), "-HUP");
        let messages = supervisor.until(status).await;
        assert!(
            messages.lines().all(|line| line.starts_with("STATUS=")),
            "{messages}"
        );
    }
    assert!(!host.has_exited());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn commands_pass_only_while_their_own_host_runs() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let (has_passed, text) = run("doctor", &data, &[]).await;
    assert!(has_passed && text.contains("warn  host "), "{text}");

    let taken = other_program().await;
    let listen = format!("--listen={taken}");
    let metrics = format!("--metrics-listen={taken}");
    assert_fails("doctor", &data, &[&listen], "fail  ports ").await;
    assert_fails("health", &data, &[&metrics], "another program").await;

    let host = RunningHost::start(&data, &[]);
    eventually!(run("health", &data, &[]).await.1.starts_with("Ready: "));
    let (_, did) = run("key", &data, &[]).await;
    let own_port = format!("--listen={}", host.address);
    let (has_passed, text) = run("doctor", &data, &[&own_port]).await;
    assert!(has_passed && text.contains(did.trim()), "{text}");
    // The running host does not excuse a conflict that its next start would meet.
    assert_fails("doctor", &data, &[&listen], "fail  ports ").await;

    let other_data = root.path().join("other");
    let metrics = format!("--metrics-listen={}", host.metrics_address);
    for command in ["health", "doctor"] {
        assert_fails(command, &other_data, &[&metrics], did.trim()).await;
    }

    host.kill();
    for command in ["health", "doctor"] {
        assert_fails(command, &data, &[], "is not running").await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_public_address_must_lead_to_this_host() {
    let root = tempfile::tempdir().unwrap();
    let start = |name: &str, address: SocketAddr, public: SocketAddr| {
        let data = root.path().join(name);
        (start_behind(&data, address, public, &[]), data)
    };
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let reserved = reserve_port();
    let address = reserved.address();
    let (_host, data) = start("right", address, address);
    let ready = async || run("health", &data, &[]).await.1;
    eventually!(ready().await.starts_with("Ready: "));
    assert!(ready().await.contains(&format!("at http://{address}")));

    let (_host, data) = start("other-host", any_port, address);
    let health = async || run("health", &data, &[]).await.1;
    eventually!(health().await.contains("leads to another host"));
    assert_fails("health", &data, &[], "leads to another host").await;

    // A proxy may wait for the container's health check before it forwards any request.
    let (_host, data) = start("other-program", any_port, other_program().await);
    eventually!(run("health", &data, &[]).await.0);
    assert!(run("health", &data, &[]).await.1.starts_with("Degraded: "));
    assert_fails("doctor", &data, &[], "not a host's description").await;
    assert_fails("doctor", &data, &[], "NAT loopback").await;
    assert!(overview(&data).await.contains(">Address unreachable<"));

    for (dropped, expected) in [
        ("upgrade", "does not forward WebSockets"),
        ("connection", "does not forward WebSockets"),
        // The host then takes the check for an ordinary client.
        ("user-agent", "Ready: "),
    ] {
        let reserved = reserve_port();
        let address = reserved.address();
        let proxy = proxy_without(dropped, address).await;
        let (_host, data) = start(dropped, address, proxy);
        eventually!(run("health", &data, &[]).await.1.contains(expected));
    }
}

/// Starts a host that listens on `address`, and has `public` as its public address.
fn start_behind(
    data: &Path,
    address: SocketAddr,
    public: SocketAddr,
    more: &[&str],
) -> RunningHost {
    let listen = format!("--listen={address}");
    let url = format!("--hosting-url=http://{public}");
    let flags = [
        listen.as_str(),
        url.as_str(),
        "--hosting-enabled=true",
        "--hosting-free=true",
        "--hosting-approval=true",
    ];
    RunningHost::start(data, &[&flags, more].concat())
}

/// Runs the address check of the host in `data` through `proxy`.
async fn check_through(proxy: SocketAddr, data: &Path) -> Result<(), UrlError> {
    let did = server::storage::host_key::read_did(&data.join("host.key")).unwrap();
    check_url(&format!("http://{proxy}"), &did).await
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn only_the_hosts_own_answer_to_an_upgrade_passes() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let reserved = reserve_port();
    let address = reserved.address();
    let public = proxy(address, Upgrades::Answer("502 Bad Gateway")).await;
    let host = start_behind(&data, address, public, &[]);
    let other = RunningHost::start(&root.path().join("other"), &[]);

    let series = |name| format!("public_address_{name}{{address=\"http://{public}\"}}");
    eventually!(metric(&host, &series("reachable")).await == Some(1));
    eventually!(metric(&host, &series("healthy")).await == Some(0));
    assert_fails("doctor", &data, &[], "answered with 502").await;
    assert!(
        overview(&data)
            .await
            .contains("danger\">Blocked by the proxy<")
    );

    assert!(check_through(address, &data).await.is_ok());
    let no_frame = "the host's answer did not arrive";
    for (upgrades, expected) in [
        (Upgrades::Answer("403 Forbidden"), "403"),
        (Upgrades::Answer("200 OK"), "200"),
        (Upgrades::Answer("429 Busy\r\nRetry-After: 5"), "429"),
        (Upgrades::Answer("503 Node full\r\nRetry-After: 5"), "503"),
        (Upgrades::Answer("101 OK\r\nUpgrade: websocket"), "lacks"),
        (Upgrades::AcceptAndSend(b""), no_frame),
        (Upgrades::AcceptAndSend(b"\x88\x02\x03\xf5"), no_frame),
        (Upgrades::AcceptAndSend(b"\x81\x02hi"), no_frame),
        (Upgrades::Close, "the upgrade failed"),
        (Upgrades::Ignore, "the upgrade"),
        (Upgrades::Forward(other.address, "accept"), "another host"),
    ] {
        let result = check_through(proxy(address, upgrades).await, &data).await;
        let Err(UrlError::NoWebSockets { cause, .. }) = result else {
            panic!("{upgrades:?}: {result:?}");
        };
        assert!(cause.contains(expected), "{upgrades:?}: {cause}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_hosts_refusal_of_a_further_socket_passes_and_counts_as_no_handshake() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path();
    let reserved = reserve_port();
    let address = reserved.address();
    let host = start_behind(data, address, address, &["--limits-sockets-per-address=1"]);
    let series = format!("public_address_healthy{{address=\"http://{address}\"}}");
    eventually!(metric(&host, &series).await == Some(1));
    eventually!(metric(&host, "sockets{state=\"closing\"}").await == Some(0));

    // This socket waits for its hello, and so takes the only one of this address.
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = "GET /peer?space=x HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\n\
                   Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                   Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
    socket.write_all(request.as_bytes()).await.unwrap();
    assert!(read_head(&mut socket).await.unwrap().contains(" 101 "));

    let refusals = "http_requests_total{code=\"429\",route=\"address_check\"}";
    let limited = "handshakes_total{fault=\"client\",result=\"limited\"}";
    check_through(address, data).await.unwrap();
    assert!(metric(&host, refusals).await > Some(0));
    assert_eq!(metric(&host, limited).await, Some(0));

    // Without the user agent, the host takes the check for an ordinary client.
    let proxy = proxy_without("user-agent", address).await;
    check_through(proxy, data).await.unwrap();
    assert_eq!(metric(&host, limited).await, Some(1));
}

/// The value of the series `minca_host_{name}`, if the host exports it.
async fn metric(host: &RunningHost, name: &str) -> Option<u64> {
    let text = metrics_port(host.metrics_address, "metrics").await;
    let prefix = format!("minca_host_{name} ");
    let value = text.lines().find_map(|line| line.strip_prefix(&prefix))?;
    Some(value.parse().unwrap())
}

/// The body of the answer to a request for `path`. Empty while the port is closed.
async fn metrics_port(address: SocketAddr, path: &str) -> String {
    let builder = outbound::client_builder(&[]).unwrap();
    let client = builder.no_proxy().build().unwrap();
    match client.get(format!("http://{address}/{path}")).send().await {
        Ok(response) => response.text().await.unwrap(),
        Err(_) => String::new(),
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_address_check_has_a_gauge_and_affects_neither_readiness_nor_other_metrics() {
    for (dropped, expected) in [("upgrade", 0), ("accept", 1)] {
        let folder = tempfile::tempdir().unwrap();
        let reserved = reserve_port();
        let address = reserved.address();
        let proxy = proxy_without(dropped, address).await;
        let host = start_behind(folder.path(), address, proxy, &[]);
        let series = format!("public_address_healthy{{address=\"http://{proxy}\"}}");
        eventually!(metric(&host, &series).await == Some(expected));
        assert_eq!(metric(&host, "ready").await, Some(1));

        let text = metrics_port(host.metrics_address, "metrics").await;
        let counters = [
            "http_requests",
            "handshakes",
            "connection_limit_hits",
            "socket_closes",
        ];
        let is_counted = |line: &&str| {
            let is_series = |name| line.starts_with(&format!("minca_host_{name}_total"));
            counters.into_iter().any(is_series) && !line.ends_with(" 0")
        };
        let counted: Vec<_> = text.lines().filter(is_counted).collect();
        assert_eq!(counted.len(), 3, "{counted:?}");
        assert!(counted.iter().all(|line| line.contains("address_check")));
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn anonymous_status_requests_share_a_check_and_learn_no_identity() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("--hosting-url=http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&requests);
    let count = async move || counter.fetch_add(1, Ordering::Relaxed).to_string();
    let routes: Router = Router::new().fallback(count);
    tokio::spawn(axum::serve(listener, routes).into_future());
    let folder = tempfile::tempdir().unwrap();
    let flags = [
        url.as_str(),
        "--hosting-enabled=true",
        "--hosting-free=true",
        "--hosting-approval=true",
    ];
    let host = RunningHost::start(folder.path(), &flags);
    let builder = outbound::client_builder(&[]).unwrap();
    let client = builder.no_proxy().build().unwrap();
    let status = async |name: &str| {
        let request = client.get(format!("http://{}/status", host.metrics_address));
        let response = request.header("host", name).send().await.unwrap();
        response.json::<admin::HostStatus>().await.unwrap()
    };
    eventually!(status("localhost").await.url_warning.is_some());
    assert!(status("localhost").await.data.is_some());
    for _ in 0..100 {
        let shown = status("attacker.example").await;
        assert!(shown.url_warning.is_some());
        assert_eq!((shown.did, shown.data, &*shown.machine), (None, None, ""));
    }
    assert!(requests.load(Ordering::Relaxed) < 50);
}

#[tokio::test]
async fn doctor_names_the_settings_that_were_edited_without_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let file = folder.path().join("holdfast.toml");
    let config = format!("--config={}", file.display());
    let write = |text: &str| std::fs::write(&file, text).unwrap();
    let restart_line = async |flags: &[&str]| {
        let (_, text) = run("doctor", &data, flags).await;
        assert!(text.contains("Ready: host"), "{text}");
        let line = text.lines().find(|line| line.starts_with("warn  restart"));
        line.map(str::to_owned)
    };

    write("[limits]\nsockets = 500\nnew-sockets-burst = 70\nnew-sockets-per-second = 7\n");
    let flags = [&config, "--limits-new-sockets-per-second=9"];
    let host = RunningHost::start(&data, &flags);
    assert_eq!(restart_line(&[&config]).await, None);
    assert_eq!(restart_line(&[]).await, None);

    // One setting is changed, one removed and one added. The host's flag overrides the fourth.
    write("[limits]\nsockets = 600\nnew-sockets-per-second = 8\n[hosting]\nname = 'Other'\n");
    let line = restart_line(&[&config]).await.unwrap();
    let expected = "for hosting.name, limits.new-sockets-burst, limits.sockets: restart it";
    assert!(line.contains(expected), "{line}");

    assert!(host.stop());
    let _host = RunningHost::start(&data, &flags);
    assert_eq!(restart_line(&[&config]).await, None);
}
