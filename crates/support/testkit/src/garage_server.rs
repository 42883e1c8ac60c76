//! Runs Garage, a production S3 server. Each test process starts one instance in a temporary
//! directory, which is cleaned up even if the process is killed.

use std::fs::File;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use object_store::ObjectStoreExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use tempfile::TempDir;

use crate::signer;

use crate::services;

/// The name of the only bucket.
pub const BUCKET: &str = "backup";
/// Key id and secret with full access, in Garage's format.
pub const OWNER: (&str, &str) = (
    "GK0123456789abcdef01234567",
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
);
/// The region configured in Garage, which request signatures must use.
pub const REGION: &str = "garage";

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Startup is retried, because another process may take a port after it was found free.
const START_ATTEMPTS: usize = 5;

/// A marker file that is created once the bucket exists.
const READY_FILE: &str = "ready";

/// Starts a single-node cluster with the owner's key and the bucket. When the test process exits
/// and stdin closes, the script kills the server and removes its directory.
const SUPERVISOR_SCRIPT: &str = r#"
export GARAGE_CONFIG_FILE="$0/garage.toml"
garage server <&- >"$0/log" 2>&1 &
server=$!
(
  until garage status; do sleep 0.05; done
  set -e
  node=$(garage node id -q)
  garage layout assign -z test -c 10G "${node%%@*}"
  garage layout apply --version 1
  garage key import --yes "$1" "$2"
  garage bucket create "$3"
  garage bucket allow --read --write --owner "$3" --key "$1"
  touch "$0/ready"
) <&- >"$0/setup.log" 2>&1 &
while read -r line; do :; done
kill -KILL $server $! && wait
rm -rf "$0"
"#;

/// A running server.
pub struct Garage {
    address: SocketAddr,
    /// Runs [`SUPERVISOR_SCRIPT`] until its stdin is closed.
    supervisor: Child,
}

/// Returns this process's server, starting it on first use.
///
/// # Panics
/// Panics if Garage is not installed or fails to start.
pub fn garage() -> &'static Garage {
    services::require("garage");
    SERVER.get_or_init(Garage::start)
}

static SERVER: OnceLock<Garage> = OnceLock::new();

/// Returns a key prefix that is unique within this process.
pub fn fresh_prefix() -> String {
    static NEXT_ID: AtomicUsize = AtomicUsize::new(0);
    format!("test-{}", NEXT_ID.fetch_add(1, Ordering::Relaxed))
}

impl Garage {
    fn start() -> Garage {
        let found = Command::new("garage").arg("--version").output();
        assert!(
            found.is_ok_and(|output| output.status.success()),
            "`garage` is not on PATH: run `./test --install`, and run this test with `./test --only`"
        );
        let mut last_log = String::new();
        for _ in 0..START_ATTEMPTS {
            match Garage::try_start() {
                Ok(garage) => return garage,
                Err(log) => last_log = log,
            }
        }
        panic!("Garage did not start: {last_log}");
    }

    /// Starts a server, or returns its log on failure.
    fn try_start() -> Result<Garage, String> {
        // The supervisor removes the directory.
        let folder = TempDir::with_prefix("holdfast-garage-").unwrap().keep();
        let [address, rpc_address] = free_addresses();
        write_config(&folder, address, rpc_address);
        let supervisor = Command::new("sh")
            .args(["-c", SUPERVISOR_SCRIPT])
            .arg(&folder)
            .args([OWNER.0, OWNER.1, BUCKET])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let garage = Garage {
            address,
            supervisor,
        };
        let started = Instant::now();
        while started.elapsed() < START_TIMEOUT {
            if folder.join(READY_FILE).exists() {
                return Ok(garage);
            }
            let log = std::fs::read_to_string(folder.join("log")).unwrap_or_default();
            if log.contains("Error") || log.contains("panicked") {
                return Err(log);
            }
            crate::poll::sleep_briefly();
        }
        let setup_log = std::fs::read_to_string(folder.join("setup.log"));
        Err(setup_log.unwrap_or_default())
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// A client for the whole bucket, with the owner's key.
    pub fn client(&self) -> AmazonS3 {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let builder = AmazonS3Builder::new()
            .with_endpoint(self.endpoint())
            .with_allow_http(true)
            .with_region(REGION)
            .with_bucket_name(BUCKET)
            .with_access_key_id(OWNER.0)
            .with_secret_access_key(OWNER.1);
        builder.build().unwrap()
    }

    /// Adds the metadata backups of `count` empty spaces to the host's bucket under `prefix`.
    pub async fn add_spaces(&self, prefix: &str, count: usize) {
        let client = self.client();
        let side = count.isqrt() + 1;
        let keys: Vec<_> = (0..2 * side as u64).map(signer::key).collect();
        let put = async |number: usize| {
            let founders = [&keys[number % side], &keys[side + number / side]];
            let constitution = signer::space(&founders, &[]);
            let id = constitution.id();
            let json = String::from_utf8(constitution.canonical()).unwrap();
            let members = &json[1..];
            let document = format!(r#"{{"v":1,"rev":1,"space":{{"id":"{id}",{members}}}"#);

            let key = format!("{prefix}/host/carried/{id}.json");
            client.put(&key.into(), document.into()).await.unwrap();
        };
        stream::iter(0..count).for_each_concurrent(16, put).await;
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        drop(self.supervisor.stdin.take());
        let _ = self.supervisor.wait();
    }
}

/// Two distinct loopback addresses that are currently free.
fn free_addresses() -> [SocketAddr; 2] {
    let listeners = [0; 2].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}

fn write_config(folder: &Path, address: SocketAddr, rpc_address: SocketAddr) {
    let secret = OWNER.1;
    let folder_text = folder.to_str().unwrap();
    let settings = format!(
        r#"
metadata_dir = "{folder_text}/meta"
data_dir = "{folder_text}/data"
db_engine = "lmdb"
replication_factor = 1
rpc_bind_addr = "{rpc_address}"
rpc_public_addr = "{rpc_address}"
rpc_secret = "{secret}"

[s3_api]
api_bind_addr = "{address}"
s3_region = "{REGION}"
"#
    );
    let mut file = File::create(folder.join("garage.toml")).unwrap();
    file.write_all(settings.as_bytes()).unwrap();
}
