//! Garage, an S3 server that people run: one for each program of tests, in a folder of its
//! own, gone with the program however that ends.

use std::fs::File;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::services;

/// The one bucket there is.
pub const BUCKET: &str = "backup";
/// Who may do everything there: key id and secret, formed as Garage has them.
pub const OWNER: (&str, &str) = (
    "GK0123456789abcdef01234567",
    "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef",
);
/// As its own settings call it. Requests are signed for it.
pub const REGION: &str = "garage";

const STARTS_WITHIN: Duration = Duration::from_secs(60);
/// Another program may take a port that was free a moment ago.
const TRIES: usize = 5;

/// There once its bucket is.
const READY: &str = "ready";

/// Runs the server until whoever started it is gone and with it the pipe that is read here,
/// then takes its folder away. Makes it a cluster of one, with the owner and the bucket.
const KEEPER: &str = r#"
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
) <&- >"$0/making" 2>&1 &
while read -r line; do :; done
kill -KILL $server $! && wait
rm -rf "$0"
"#;

/// A running server.
pub struct Garage {
    address: SocketAddr,
    /// Holds the pipe.
    keeper: Child,
}

/// The server of this program of tests, started when it is first asked for.
///
/// # Panics
/// Where there is no Garage to start.
pub fn garage() -> &'static Garage {
    services::assert_declared("garage");
    SERVER.get_or_init(Garage::start)
}

/// The server, unless `./test` runs without Garage: for tests that cover other backends too.
pub fn garage_unless_skipped() -> Option<&'static Garage> {
    (!services::is_skipped("garage")).then(|| SERVER.get_or_init(Garage::start))
}

static SERVER: OnceLock<Garage> = OnceLock::new();

/// A prefix that no other test of this program has.
pub fn fresh_prefix() -> String {
    static GIVEN: AtomicUsize = AtomicUsize::new(0);
    format!("test-{}", GIVEN.fetch_add(1, Ordering::Relaxed))
}

impl Garage {
    fn start() -> Garage {
        let found = Command::new("garage").arg("--version").output();
        assert!(
            found.is_ok_and(|it| it.status.success()),
            "`garage` is not on PATH: install it (see CONTRIBUTING.md), or run `./test`, which skips it"
        );
        let mut said = String::new();
        for _ in 0..TRIES {
            match Garage::try_start() {
                Ok(garage) => return garage,
                Err(log) => said = log,
            }
        }
        panic!("Garage did not start: {said}");
    }

    /// Starts one, or gives its log.
    fn try_start() -> Result<Garage, String> {
        // The keeper takes it away.
        let folder = TempDir::with_prefix("holdfast-garage-").unwrap().keep();
        let [address, between_nodes] = free_addresses();
        write_settings(&folder, address, between_nodes);
        let keeper = Command::new("sh")
            .args(["-c", KEEPER])
            .arg(&folder)
            .args([OWNER.0, OWNER.1, BUCKET])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let garage = Garage { address, keeper };
        let begun = Instant::now();
        while begun.elapsed() < STARTS_WITHIN {
            if folder.join(READY).exists() {
                return Ok(garage);
            }
            let log = std::fs::read_to_string(folder.join("log")).unwrap_or_default();
            if log.contains("Error") || log.contains("panicked") {
                return Err(log);
            }
            pause();
        }
        let made = std::fs::read_to_string(folder.join("making"));
        Err(made.unwrap_or_default())
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        drop(self.keeper.stdin.take());
        let _ = self.keeper.wait();
    }
}

/// Two that nobody listens on.
fn free_addresses() -> [SocketAddr; 2] {
    let listeners = [0; 2].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
    listeners.map(|listener| listener.local_addr().unwrap())
}

fn write_settings(folder: &Path, address: SocketAddr, between_nodes: SocketAddr) {
    let secret = OWNER.1;
    let folder_text = folder.to_str().unwrap();
    let settings = format!(
        r#"
metadata_dir = "{folder_text}/meta"
data_dir = "{folder_text}/data"
db_engine = "lmdb"
replication_factor = 1
rpc_bind_addr = "{between_nodes}"
rpc_public_addr = "{between_nodes}"
rpc_secret = "{secret}"

[s3_api]
api_bind_addr = "{address}"
s3_region = "{REGION}"
"#
    );
    let mut file = File::create(folder.join("garage.toml")).unwrap();
    file.write_all(settings.as_bytes()).unwrap();
}

#[allow(
    clippy::disallowed_methods,
    reason = "the test waits, and nothing else runs"
)]
fn pause() {
    std::thread::sleep(Duration::from_millis(10));
}
