//! The test harness: an in-process host, helpers for devices, and log capture.
//!
//! [`Kit::finish`] fails the test if a log line or metric contains an id, DID or body that the test
//! created. It also fails on any warning or error, because a peer must not be able to cause one.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use api::space_file;
use clock::UnixTime;
use holdfast::config::{Config, LoadedConfig};
use holdfast::roles::{Host, LinkKind};
use member::client::{Connection, Options};
use member::identity::{Account, Device};
use member::local_store::LocalStore;
use member::randomness::SystemRandomness;
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use tempfile::{NamedTempFile, TempDir};
use testkit::eventually;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Timeout for operations that should complete quickly.
pub const WAIT: Duration = Duration::from_secs(20);

/// Captures the host's logs at every level. Excludes the client's WebSocket library and the test S3
/// server, which log payloads but are not part of a host. `h2` logs many lines per frame of the
/// link, which slows file transfers.
pub const LOG_FILTER: &str =
    "trace,h2=info,tungstenite=off,tokio_tungstenite=off,s3s=off,s3s_fs=off";

/// `TEST_LINK=grpc` or `channel` selects the link of every host. By default, a [`Kit`] uses gRPC and
/// a spawned process uses a channel, so that one run covers both.
pub fn link_override() -> Option<String> {
    std::env::var("TEST_LINK").ok()
}

/// An in-process host, and the strings that must not appear in its logs or metrics.
pub struct Kit {
    folder: TempDir,
    link: LinkKind,
    flags: Vec<String>,
    host: Option<Host>,
    secrets: Vec<String>,
}

impl Kit {
    /// Starts a host in a temporary folder.
    pub async fn start() -> Kit {
        Kit::start_with(&[]).await
    }

    /// Starts a host with additional flags.
    pub async fn start_with(flags: &[&str]) -> Kit {
        Kit::start_with_link(LinkKind::Grpc, flags).await
    }

    /// Starts a host with a specific link.
    pub async fn start_with_link(link: LinkKind, flags: &[&str]) -> Kit {
        capture_logs();
        let mut kit = Kit {
            folder: tempfile::tempdir().unwrap(),
            link: link_override().map_or(link, |name| {
                clap::ValueEnum::from_str(&name, false).unwrap()
            }),
            flags: flags.iter().map(|flag| (*flag).to_owned()).collect(),
            host: None,
            secrets: Vec::new(),
        };
        kit.restart().await;
        let did = kit.host().did().to_string();
        kit.secrets.push(did);
        kit
    }

    /// Starts a host with its bucket on Garage. The returned file contains the bucket secret, and
    /// must be kept for restarts.
    pub async fn start_on_garage() -> (Kit, NamedTempFile) {
        let mut secret = NamedTempFile::new().unwrap();
        secret.write_all(OWNER.1.as_bytes()).unwrap();
        let flags = [
            "--bucket-allow-http=true",
            &format!("--bucket-url=s3://{BUCKET}/{}", fresh_prefix()),
            &format!("--bucket-endpoint={}", garage().endpoint()),
            &format!("--bucket-region={REGION}"),
            &format!("--bucket-key-id={}", OWNER.0),
            &format!("--bucket-secret-file={}", secret.path().display()),
        ];
        let mut kit = Kit::start_with(&flags).await;
        kit.register_secret(OWNER.1);
        (kit, secret)
    }

    pub fn config(&self) -> Config {
        let mut flags: Vec<&str> = vec!["--data", self.folder.path().to_str().unwrap()];
        flags.extend(["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"]);
        flags.extend(self.flags.iter().map(String::as_str));
        config_from_flags(&flags)
    }

    /// The value of a flag that was passed as two arguments.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let index = self.flags.iter().position(|flag| flag == name)?;
        self.flags.get(index + 1).map(String::as_str)
    }

    pub fn host(&self) -> &Host {
        self.host.as_ref().unwrap()
    }

    /// Stops the host if it is running, and starts it on the same folder.
    pub async fn restart(&mut self) {
        self.stop().await;
        // Boxed, to keep the futures of tests that start several hosts small.
        let started = Box::pin(Host::start(&self.config(), self.link)).await;
        self.host = Some(started.unwrap());
    }

    /// Shuts the host down gracefully.
    pub async fn stop(&mut self) {
        if let Some(host) = self.host.take() {
            assert!(host.stop().await, "the final flush was incomplete");
        }
    }

    /// The host's WebSocket URL, with its DID pinned.
    pub fn url(&self) -> NodeUrl {
        let host = self.host();
        NodeUrl::parse(&format!("ws://{}/peer#{}", host.address(), host.did())).unwrap()
    }

    /// Hosts a space, as `holdfast carry add` does.
    pub async fn carry(&mut self, space: &Space) {
        let json = space.constitution_json().canonical();
        let space = space_file::parse(&json, None).unwrap();
        self.host().control().host_space(&space).await.unwrap();
        self.secrets.push(space.space.to_string());
        self.secrets
            .extend(space.read_key.map(|key| key.to_string()));
    }

    /// Creates a device of `account`. If `initiates`, its DID sorts before the host's, which makes
    /// it the initiator of reconciliation.
    pub fn device(&mut self, account: &Account, space: &Space, initiates: bool) -> Replica {
        let host = self.host().did().to_string();
        let device = loop {
            let device = account.new_device(&mut SystemRandomness).unwrap();
            if (device.did().to_string() < host) == initiates {
                break device;
            }
        };
        self.secrets.push(device.did().to_string());
        self.secrets.push(account.did().to_string());
        replica(space, device)
    }

    /// Registers a string that must not appear in logs or metrics.
    pub fn register_secret(&mut self, text: impl Into<String>) {
        self.secrets.push(text.into());
    }

    /// Connects a device to the host.
    pub async fn connect(&self, replica: &mut Replica) -> Connection {
        Connection::open(&self.url(), replica, Options::default())
            .await
            .unwrap()
    }

    /// The host's metrics, as text.
    pub async fn metrics(&self) -> String {
        scrape_metrics(self.host().metrics_address()).await
    }

    /// Waits until `count` spaces have been restored from the bucket.
    pub async fn until_restored(&self, count: usize) {
        let line = format!("minca_host_spaces_restored_total {count}\n");
        eventually!(self.metrics().await.contains(&line));
    }

    /// The bucket's folder.
    pub fn bucket(&self) -> std::path::PathBuf {
        self.config().bucket_folder()
    }

    /// Stops the host and asserts that it leaked no secret and logged no warning or error.
    pub async fn finish(self) {
        assert_eq!(self.finish_with_warnings().await, Vec::<String>::new());
    }

    /// Like [`Kit::finish`], but returns the warnings and errors instead of failing on them.
    pub async fn finish_with_warnings(mut self) -> Vec<String> {
        let metrics = self.metrics().await;
        self.stop().await;
        let logged = captured_logs();
        assert!(logged.lines().count() > 1, "no logs were captured");
        assert_no_secrets(&self.secrets, &logged, &metrics);
        let warnings = logged.lines().filter(|line| is_warning_or_error(line));
        warnings.map(str::to_owned).collect()
    }
}

/// A host with one space, and a connected device that is in sync with it.
pub struct ConnectedDevice {
    pub kit: Kit,
    pub space: Space,
    pub device: Replica,
    pub connection: Connection,
}

impl ConnectedDevice {
    pub async fn start(visibility: Visibility, initiates: bool) -> ConnectedDevice {
        let mut kit = Kit::start().await;
        let (account, space) = new_account_with_space(visibility);
        kit.carry(&space).await;
        let mut device = kit.device(&account, &space, initiates);
        let mut connection = kit.connect(&mut device).await;
        connection
            .sync_until_level(&mut device, WAIT)
            .await
            .unwrap();
        ConnectedDevice {
            kit,
            space,
            device,
            connection,
        }
    }

    /// Drives the connection until the host closes it, and returns the error message.
    pub async fn until_closed(&mut self) -> String {
        let driven = self
            .connection
            .drive(&mut self.device, WAIT, |_| false)
            .await;
        driven.unwrap_err().to_string()
    }
}

/// A host's metrics, as text.
pub async fn scrape_metrics(address: SocketAddr) -> String {
    let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let response = member::raw::http(address, request, WAIT).await.unwrap();
    String::from_utf8_lossy(&response.body).into_owned()
}

/// Builds a configuration from command-line flags, ignoring the environment.
pub fn config_from_flags(flags: &[&str]) -> Config {
    LoadedConfig::from_flags(flags).unwrap().config
}

/// Creates an account and a space founded by it.
pub fn new_account_with_space(visibility: Visibility) -> (Account, Space) {
    let account = Account::new(&mut SystemRandomness).unwrap();
    let space = new_space_for(&account, visibility);
    (account, space)
}

/// Creates another space founded by `account`.
pub fn new_space_for(account: &Account, visibility: Visibility) -> Space {
    let founder = account.did().to_string();
    let founded = Space::found(
        "Test",
        visibility,
        &founder,
        UnixTime::now(),
        &mut SystemRandomness,
    );
    founded.unwrap()
}

/// Creates an empty in-memory replica.
pub fn replica(space: &Space, device: Device) -> Replica {
    Replica::new(
        space.clone(),
        device,
        LocalStore::in_memory(),
        Box::new(SystemRandomness),
    )
}

/// A record body with a single `text` field.
pub fn body(text: &str) -> Value {
    Object::from([("text", text)]).into()
}

/// The sorted texts of a device's records, excluding deleted ones.
pub fn texts(replica: &Replica) -> Vec<String> {
    let mut texts: Vec<String> = replica
        .records(None)
        .into_iter()
        .filter_map(|record| match record.body {
            member::space::OpenedBody::Body(body) => {
                Some(body.as_object()?.get("text")?.as_str()?.to_owned())
            }
            _ => None,
        })
        .collect();
    texts.sort();
    texts
}

pub fn now() -> UnixTime {
    UnixTime::now()
}

/// Asserts that neither the log nor the metrics contain any of `secrets`.
pub fn assert_no_secrets(secrets: &[String], logged: &str, metrics: &str) {
    for secret in secrets {
        assert!(secret.len() > 3);
        let line = logged.lines().find(|line| line.contains(secret.as_str()));
        assert_eq!(line, None, "a log line contains a secret");
        assert!(
            !metrics.contains(secret.as_str()),
            "a metric contains a secret"
        );
    }
}

pub fn is_warning_or_error(line: &str) -> bool {
    line.contains(" WARN ") || line.contains(" ERROR ")
}

/// Everything logged in this process so far.
pub fn captured_logs() -> String {
    String::from_utf8_lossy(&log_buffer().lock().unwrap()).into_owned()
}

fn log_buffer() -> &'static Arc<Mutex<Vec<u8>>> {
    static BUFFER: OnceLock<Arc<Mutex<Vec<u8>>>> = OnceLock::new();
    BUFFER.get_or_init(Arc::default)
}

/// Captures all logs of this process. nextest runs each test in its own process.
fn capture_logs() {
    let subscriber = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(LOG_FILTER))
        .with_ansi(false)
        .with_writer(CaptureWriter)
        .finish();
    // Fails harmlessly if the test has already started another host.
    let _ = tracing::subscriber::set_global_default(subscriber);
}

struct CaptureWriter;

impl<'a> MakeWriter<'a> for CaptureWriter {
    type Writer = CaptureWriter;

    fn make_writer(&'a self) -> CaptureWriter {
        CaptureWriter
    }
}

impl Write for CaptureWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        log_buffer().lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
