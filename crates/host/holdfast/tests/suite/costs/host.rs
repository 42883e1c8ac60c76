//! A complete host in a child process, which reports its counters to the test.
//!
//! The counters are process-wide, so the separate process keeps the devices and the other tests out
//! of them. The child runs this test binary again, with a control socket as its standard input.

use std::env;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::process::{self, Child, Command, Stdio};

use admin::space_file;
use minca_client::Space;
use minca_record::did::Did;
use minca_record::url::NodeUrl;
use server::config::LoadedConfig;
use server::roles::{Host, LinkKind};
use tempfile::TempDir;
use testkit::poll::TIMEOUT;
use testkit::raw_client::http;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::TEST_NAME;
use super::counters::{CountingRuntime, Counts, count_statements, totals_when_quiet};

/// The environment variable with the child's flags, one per line.
const FLAGS_VARIABLE: &str = "COSTS_TEST_FLAGS";
/// The environment variable with the constitution of the space that the child hosts.
const SPACE_VARIABLE: &str = "COSTS_TEST_SPACE";

type ControlSocket = BufReader<tokio::net::UnixStream>;

/// The test's handle to the child process.
pub struct MeasuredHost {
    did: Did,
    address: SocketAddr,
    metrics_address: SocketAddr,
    control: ControlSocket,
    child: Child,
    _folder: TempDir,
}

impl MeasuredHost {
    /// Starts a host on SQLite that hosts `space`.
    pub async fn start(space: &Space, flags: &[&str]) -> MeasuredHost {
        let folder = tempfile::tempdir().unwrap();
        let data = format!("--data={}", folder.path().display());
        let mut all_flags = vec![
            data.as_str(),
            "--listen=127.0.0.1:0",
            "--metrics-listen=127.0.0.1:0",
        ];
        all_flags.extend(flags);
        let constitution = String::from_utf8(space.constitution_json().canonical()).unwrap();
        let (control, child_end) = UnixStream::pair().unwrap();
        let child = Command::new(env::current_exe().unwrap())
            .args(["--ignored", "--exact", TEST_NAME, "--nocapture"])
            .env(FLAGS_VARIABLE, all_flags.join("\n"))
            .env(SPACE_VARIABLE, constitution)
            .stdin(OwnedFd::from(child_end))
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        control.set_nonblocking(true).unwrap();
        let mut control = BufReader::new(tokio::net::UnixStream::from_std(control).unwrap());
        MeasuredHost {
            did: Did::parse(&read_line(&mut control).await).unwrap(),
            address: read_line(&mut control).await.parse().unwrap(),
            metrics_address: read_line(&mut control).await.parse().unwrap(),
            control,
            child,
            _folder: folder,
        }
    }

    pub fn did(&self) -> Did {
        self.did
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn url(&self) -> NodeUrl {
        NodeUrl::parse(&format!("ws://{}/peer#{}", self.address, self.did)).unwrap()
    }

    /// Waits until the host is quiet, and returns its counts since it started.
    pub async fn totals(&mut self) -> Counts {
        self.control.write_all(&[0]).await.unwrap();
        let line = read_line(&mut self.control).await;
        Counts(serde_json::from_str(&line).unwrap())
    }

    /// Whether the host's only socket is parked and its space is closed.
    pub async fn is_parked(&self) -> bool {
        let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
        let response = http(self.metrics_address, request, TIMEOUT).await.unwrap();
        let metrics = String::from_utf8_lossy(&response.body);
        metrics.contains("\nminca_host_sockets_parked 1\n")
            && metrics.contains("\nminca_host_open_spaces 0\n")
    }
}

impl Drop for MeasuredHost {
    fn drop(&mut self) {
        // These calls fail only if the child has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn read_line(control: &mut ControlSocket) -> String {
    let mut line = String::new();
    let read = tokio::time::timeout(TIMEOUT, control.read_line(&mut line)).await;
    let length = read.expect("the host's process did not answer").unwrap();
    assert!(length > 0, "the host's process has exited");
    line.trim_end().to_owned()
}

/// In the child process, runs the host until the control socket closes, and then exits. In the
/// test's own process, does nothing.
pub fn serve_if_child_process() {
    let Ok(flags) = env::var(FLAGS_VARIABLE) else {
        return;
    };
    let flags: Vec<&str> = flags.lines().collect();
    let config = LoadedConfig::from_flags(&flags).unwrap().config;
    let constitution = env::var(SPACE_VARIABLE).unwrap();
    let space = space_file::parse(constitution.as_bytes(), None).unwrap();

    count_statements();
    let runtime = CountingRuntime::start();
    let host = runtime.block_on(Host::start(&config, LinkKind::Channel));
    let host = host.unwrap();
    let hosted = runtime.block_on(host.control().host_space(&space));
    hosted.unwrap();

    let stdin = std::io::stdin().as_fd().try_clone_to_owned().unwrap();
    let mut control = UnixStream::from(stdin);
    writeln!(control, "{}", host.did()).unwrap();
    writeln!(control, "{}", host.address()).unwrap();
    writeln!(control, "{}", host.metrics_address()).unwrap();
    let reporter = std::thread::spawn(move || {
        while control.read_exact(&mut [0]).is_ok() {
            // Formatting directly into the socket does not allocate.
            writeln!(control, "{:?}", totals_when_quiet().0).unwrap();
        }
    });
    runtime.run_until(|| reporter.is_finished());
    process::exit(0);
}
