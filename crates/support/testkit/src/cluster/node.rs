//! One member of a test cluster: its addresses, proxies, log and current process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Child;

use minca_record::derive::identity_key;
use minca_record::url::NodeUrl;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::HOST_SEED;
use crate::port::ReservedPort;
use crate::tcp_proxy::TcpProxy;

/// The value of `--role`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    All,
    Front,
    Worker,
}

impl Role {
    pub(super) fn name(self) -> &'static str {
        match self {
            Role::All => "all",
            Role::Front => "front",
            Role::Worker => "worker",
        }
    }
}

/// A network path that can be partitioned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// From every front-end to this worker.
    Link,
    /// From this node to Postgres.
    Postgres,
    /// From this node to the bucket.
    Bucket,
}

/// A member of the cluster. Its addresses and log survive restarts.
pub struct Node {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) log: PathBuf,
    /// The public, metrics, admin and link ports.
    pub(super) ports: [ReservedPort; 4],
    /// Indexed by [`Route`]; `None` in a direct cluster.
    pub(super) proxies: Option<[TcpProxy; 3]>,
    pub(super) process: Option<Child>,
    pub(super) starts: u32,
    /// Flags that override the cluster's when this node serves.
    pub(super) flags: Vec<String>,
}

impl Node {
    /// Identifies the latest process, as in `worker-2.1`. Postgres sees it as `application_name`.
    pub fn process_name(&self) -> String {
        format!("{}.{}", self.name, self.starts)
    }

    /// The pinned URL that devices dial.
    pub fn url(&self) -> NodeUrl {
        NodeUrl::parse(&self.url_text()).unwrap()
    }

    /// [`Node::url`] as a command-line argument.
    pub fn url_text(&self) -> String {
        format!(
            "ws://{}/peer#{}",
            self.address(),
            identity_key(&HOST_SEED).did()
        )
    }

    /// The address for devices and the hosting API.
    pub fn address(&self) -> SocketAddr {
        self.ports[0].address()
    }

    pub fn metrics_address(&self) -> SocketAddr {
        self.ports[1].address()
    }

    pub fn admin_address(&self) -> SocketAddr {
        self.ports[2].address()
    }

    /// The worker's own link port, bypassing the proxy.
    pub fn link_address(&self) -> SocketAddr {
        self.ports[3].address()
    }

    pub fn proxy(&self, route: Route) -> &TcpProxy {
        &self.proxies.as_ref().expect("a cluster with proxies")[route as usize]
    }

    /// Whether the node was started and has not been stopped or killed since.
    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("a running node").id()
    }

    /// The output of all of this node's processes.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The sum of a metric over its labels, or one series if `name` includes labels. 0 if absent.
    pub async fn metric(&self, name: &str) -> f64 {
        let text = self.get("/metrics").await.expect("a metrics response");
        text.lines()
            .filter_map(|line| line.strip_prefix(name))
            .filter(|rest| rest.starts_with([' ', '{']))
            .map(|rest| rest.rsplit(' ').next().unwrap().parse::<f64>().unwrap())
            .sum()
    }

    pub async fn is_ready(&self) -> bool {
        self.get("/ready").await.is_some()
    }

    /// The response of the metrics port, if its status is 200.
    async fn get(&self, path: &str) -> Option<String> {
        let mut stream = TcpStream::connect(self.metrics_address()).await.ok()?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await.ok()?;
        response.starts_with("HTTP/1.1 200").then_some(response)
    }

    pub(super) fn signal(&self, signal: &str) {
        crate::signal::send(self.pid(), signal);
    }

    pub(super) fn assert_alive(&mut self) {
        if let Some(status) = self
            .process
            .as_mut()
            .and_then(|process| process.try_wait().unwrap())
        {
            panic!("{} exited on its own: {status}", self.name);
        }
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
