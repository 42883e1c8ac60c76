//! A host in this process, devices of one account, and an ear on everything logged.
//!
//! [`Kit::finish`] fails a test in which a log line or a metric holds any id, DID or
//! body that the test made, or in which anything was logged as a warning or an
//! error: no peer can bring a host to that.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use holdfast::config::{Config, ConfigArgs, Environment, Loaded};
use holdfast::roles::{Host, LinkKind};
use holdfast::space_file;
use member::client::{Connection, Options};
use member::clock::UnixTime;
use member::holdings::Holdings;
use member::identity::{Account, Device};
use member::randomness::SystemRandomness;
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use tempfile::{NamedTempFile, TempDir};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use testkit::eventually;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};

/// How long anything may take that takes a moment.
pub const WAIT: Duration = Duration::from_secs(20);

/// What is listened to: everything a host says, at every level. The client's own
/// WebSocket code and the bucket's server, which no host runs, say what they are sent.
/// `h2` logs many lines per frame of the link, which slows file transfers.
pub const HEARD: &str = "trace,h2=info,tungstenite=off,tokio_tungstenite=off,s3s=off,s3s_fs=off";

/// `TEST_LINK=grpc` or `channel` selects the link of every host. By default, a [`Kit`] uses gRPC and
/// a spawned process uses a channel, so that one run covers both.
pub fn link_override() -> Option<String> {
    std::env::var("TEST_LINK").ok()
}

/// A host, and what its test made.
pub struct Kit {
    folder: TempDir,
    link: LinkKind,
    flags: Vec<String>,
    host: Option<Host>,
    secrets: Vec<String>,
}

impl Kit {
    /// Starts a host in a folder of its own.
    pub async fn start() -> Kit {
        Kit::start_with(&[]).await
    }

    /// Starts a host with more flags.
    pub async fn start_with(flags: &[&str]) -> Kit {
        Kit::start_with_link(LinkKind::Grpc, flags).await
    }

    /// Starts a host with a specific link.
    pub async fn start_with_link(link: LinkKind, flags: &[&str]) -> Kit {
        listen();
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

    /// Starts a host that has its bucket at Garage; the file holds the secret it needs at each
    /// start.
    pub async fn start_at_garage() -> (Kit, NamedTempFile) {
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
        kit.secret(OWNER.1);
        (kit, secret)
    }

    pub fn config(&self) -> Config {
        let mut flags: Vec<&str> = vec!["--data", self.folder.path().to_str().unwrap()];
        flags.extend(["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"]);
        flags.extend(self.flags.iter().map(String::as_str));
        config_of(&flags)
    }

    /// What a flag says that the host was started with.
    pub fn flag(&self, name: &str) -> Option<&str> {
        let at = self.flags.iter().position(|flag| flag == name)?;
        self.flags.get(at + 1).map(String::as_str)
    }

    pub fn host(&self) -> &Host {
        self.host.as_ref().unwrap()
    }

    /// Stops the host, if it runs, and starts it on the same folder.
    pub async fn restart(&mut self) {
        self.stop().await;
        // Boxed, so that tests which start several stay small.
        let started = Box::pin(Host::start(&self.config(), self.link)).await;
        self.host = Some(started.unwrap());
    }

    /// Stops the host in order.
    pub async fn stop(&mut self) {
        if let Some(host) = self.host.take() {
            assert!(host.stop().await, "the bucket did not get everything");
        }
    }

    /// The URL devices dial, pinned.
    pub fn url(&self) -> NodeUrl {
        let host = self.host();
        NodeUrl::parse(&format!("ws://{}/peer#{}", host.listening(), host.did())).unwrap()
    }

    /// Has the host hold a space.
    pub async fn carry(&mut self, space: &Space) {
        let json = space.as_handed_around().canonical();
        let space = space_file::read(&json, None).unwrap();
        self.host().control().carry(&space).await.unwrap();
        self.secrets.push(space.space.to_string());
        self.secrets
            .extend(space.read_key.map(|key| key.to_string()));
    }

    /// A device of an account in a space, whose DID sorts before the host's or after it.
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

    /// Something no log line may hold.
    pub fn secret(&mut self, text: impl Into<String>) {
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
        metrics_at(self.host().metrics_listening()).await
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

    /// Stops the host and looks at everything that was said.
    pub async fn finish(self) {
        assert_eq!(self.look_back().await, Vec::<String>::new());
    }

    /// As [`Kit::finish`], for a host that had reason to warn; gives the lines in which it did.
    pub async fn look_back(mut self) -> Vec<String> {
        let metrics = self.metrics().await;
        self.stop().await;
        let logged = logged();
        assert!(logged.lines().count() > 1, "nothing was logged to look at");
        hold_none(&self.secrets, &logged, &metrics);
        let loud = logged.lines().filter(|line| is_loud(line));
        loud.map(str::to_owned).collect()
    }
}

/// A host that holds a space, and a device there that is level with it.
pub struct Connected {
    pub kit: Kit,
    pub space: Space,
    pub device: Replica,
    pub connection: Connection,
}

impl Connected {
    pub async fn start(visibility: Visibility, initiates: bool) -> Connected {
        let mut kit = Kit::start().await;
        let (account, space) = found(visibility);
        kit.carry(&space).await;
        let mut device = kit.device(&account, &space, initiates);
        let mut connection = kit.connect(&mut device).await;
        connection
            .sync_until_level(&mut device, WAIT)
            .await
            .unwrap();
        Connected {
            kit,
            space,
            device,
            connection,
        }
    }

    /// Drives the device until the host ends the connection, and says how.
    pub async fn how_it_ends(&mut self) -> String {
        let driven = self
            .connection
            .drive(&mut self.device, WAIT, |_| false)
            .await;
        driven.unwrap_err().to_string()
    }
}

/// A host's metrics, as text.
pub async fn metrics_at(address: SocketAddr) -> String {
    let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
    let answer = member::raw::http(address, request, WAIT).await.unwrap();
    String::from_utf8_lossy(&answer.body).into_owned()
}

/// A configuration by flags.
pub fn config_of(flags: &[&str]) -> Config {
    #[derive(clap::Parser)]
    struct Flags {
        #[command(flatten)]
        _config: ConfigArgs,
    }
    let command = <Flags as clap::CommandFactory>::command();
    let matches = command.no_binary_name(true).get_matches_from(flags);
    Loaded::load(&matches, &Environment::default())
        .unwrap()
        .config
}

/// An account and a space it founded.
pub fn found(visibility: Visibility) -> (Account, Space) {
    let account = Account::new(&mut SystemRandomness).unwrap();
    let space = found_by(&account, visibility);
    (account, space)
}

/// One more space of an account.
pub fn found_by(account: &Account, visibility: Visibility) -> Space {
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

/// A device in a space, holding nothing yet and keeping it in memory.
pub fn replica(space: &Space, device: Device) -> Replica {
    Replica::new(
        space.clone(),
        device,
        Holdings::in_memory(),
        Box::new(SystemRandomness),
    )
}

/// A body of one text.
pub fn body(text: &str) -> Value {
    Object::from([("text", text)]).into()
}

/// The texts of a device's records, sorted; those of deleted ones left out.
pub fn texts(replica: &Replica) -> Vec<String> {
    let mut texts: Vec<String> = replica
        .records(None)
        .into_iter()
        .filter_map(|record| match record.body {
            member::space::Opened::Body(body) => {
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

/// Fails where a log or metrics hold any of these.
pub fn hold_none(secrets: &[String], logged: &str, metrics: &str) {
    for secret in secrets {
        assert!(secret.len() > 3);
        let line = logged.lines().find(|line| line.contains(secret.as_str()));
        assert_eq!(line, None, "a log line holds what it must not");
        assert!(
            !metrics.contains(secret.as_str()),
            "a metric holds what it must not"
        );
    }
}

/// Whether a line of a log is a warning or an error.
pub fn is_loud(line: &str) -> bool {
    line.contains(" WARN ") || line.contains(" ERROR ")
}

/// All that was logged.
pub fn logged() -> String {
    String::from_utf8_lossy(&lines().lock().unwrap()).into_owned()
}

fn lines() -> &'static Arc<Mutex<Vec<u8>>> {
    static LINES: OnceLock<Arc<Mutex<Vec<u8>>>> = OnceLock::new();
    LINES.get_or_init(Arc::default)
}

/// Hears all that is logged in this process. Each test runs in one of its own.
fn listen() {
    let heard = tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(HEARD))
        .with_ansi(false)
        .with_writer(Ear)
        .finish();
    // A second host of the same test is heard already.
    let _ = tracing::subscriber::set_global_default(heard);
}

struct Ear;

impl<'a> MakeWriter<'a> for Ear {
    type Writer = Ear;

    fn make_writer(&'a self) -> Ear {
        Ear
    }
}

impl Write for Ear {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        lines().lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
