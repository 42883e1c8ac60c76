//! [`Kit`]: a host that runs in the test's process.
//!
//! [`Kit::finish`] fails the test if a log line or metric contains an id, DID or body that the test
//! created. It also fails on any warning or error, because a peer must not be able to cause one.

use std::io::Write;

use admin::space_file;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness};
use minca_record::constitution::Visibility;
use minca_record::url::NodeUrl;
use server::config::Config;
use server::roles::{Host, LinkKind};
use store::HostedSpace;
use tempfile::{NamedTempFile, TempDir};
use testkit::eventually;
use testkit::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};

use super::devices::{Initiator, new_account_with_space, replica};
use super::logs::{assert_no_secrets, capture_logs, captured_logs, is_warning_or_error};
use super::requests::scrape_metrics;
use super::settings::{WAIT, config_from_flags, link_override};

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
        flags.extend(["--metrics-listen", "127.0.0.1:0"]);
        if !self.flags.iter().any(|flag| flag.starts_with("--listen=")) {
            flags.extend(["--listen", "127.0.0.1:0"]);
        }
        flags.extend(self.flags.iter().map(String::as_str));
        config_from_flags(&flags)
    }

    /// Replaces the additional flags. A running host is unaffected until it restarts.
    pub fn set_flags(&mut self, flags: Vec<String>) {
        self.flags = flags;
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
        NodeUrl::parse(&self.node_url()).unwrap()
    }

    /// Like [`Kit::url`], as a command-line argument.
    pub fn node_url(&self) -> String {
        format!("ws://{}/peer#{}", self.host().address(), self.host().did())
    }

    /// The base URL of the hosting API.
    pub fn http_url(&self) -> String {
        format!("http://{}", self.host().address())
    }

    pub async fn hosted_spaces(&self) -> Vec<HostedSpace> {
        self.host().control().hosted_spaces(None, 10).await.unwrap()
    }

    /// Hosts a space, as `holdfast carry add` does.
    pub async fn host_space(&mut self, space: &Space) {
        let json = space.constitution_json().canonical();
        let space = space_file::parse(&json, None).unwrap();
        self.host().control().host_space(&space).await.unwrap();
        self.secrets.push(space.space.to_string());
        self.secrets
            .extend(space.read_key.map(|key| key.to_string()));
    }

    /// Creates a device of `account` whose DID makes `initiator` start reconciliation.
    pub fn device(&mut self, account: &Account, space: &Space, initiator: Initiator) -> Replica {
        let host = self.host().did().to_string();
        let device = loop {
            let device = account.new_device(&mut SystemRandomness).unwrap();
            if (device.did().to_string() < host) == (initiator == Initiator::Device) {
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

    /// Connects a device, syncs it with the host, and disconnects.
    pub async fn sync(&self, device: &mut Replica) {
        let mut connection = self.connect(device).await;
        connection.sync_until_level(device, WAIT).await.unwrap();
        connection.close(device).await;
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
    pub async fn start(visibility: Visibility, initiator: Initiator) -> ConnectedDevice {
        let mut kit = Kit::start().await;
        let (account, space) = new_account_with_space(visibility);
        kit.host_space(&space).await;
        let mut device = kit.device(&account, &space, initiator);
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
