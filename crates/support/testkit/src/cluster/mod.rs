//! A cluster of real `holdfast` processes with its own Postgres server, S3 prefix and host key.
//!
//! Use it from the main task of a multi-threaded runtime: the proxies run on the runtime's other
//! threads, and the kernel kills each process when the thread that started it ends.

pub mod intruder;
mod node;

use std::fs::File;
use std::io::Write;
use std::ops::Index;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use minca_record::base64url;
use object_store::ObjectStore;
use object_store::prefix::PrefixStore;
use tempfile::TempDir;

use crate::cgroup::Cgroup;
use crate::garage_server::{BUCKET, OWNER, REGION, fresh_prefix, garage};
use crate::poll::TIMEOUT;
use crate::port::reserve_port;
use crate::postgres_server::Server;
use crate::postgres_server::patroni::Patroni;
use crate::tcp_proxy::{TcpProxy, Upstream};
pub use node::{Node, Role, Route};

/// The seed of every test cluster's host key.
pub const HOST_SEED: [u8; 32] = [42; 32];

/// The number of shards, which is the server's default.
pub const SHARDS: u32 = 64;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const DEFAULT_FLAGS: [&str; 7] = [
    "--lease-ttl=5s",
    "--bucket-allow-http=true",
    "--hosting-enabled=true",
    "--hosting-free=true",
    // All devices of a test share one address.
    "--limits-new-sockets-per-second=10000",
    "--limits-new-sockets-burst=10000",
    "--hosting-new-subscriptions-per-day=10000",
];

/// Identifies a [`Node`]: `cluster[id]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeId(usize);

/// Dropping the cluster kills its processes. Logs are kept if the test has failed.
pub struct Cluster {
    binary: PathBuf,
    flags: Vec<String>,
    has_proxies: bool,
    nodes: Vec<Node>,
    cgroups: Vec<(NodeId, Cgroup)>,
    postgres: Postgres,
    prefix: String,
    folder: TempDir,
}

enum Postgres {
    Single(Server),
    HighlyAvailable(Patroni),
}

impl Postgres {
    fn url(&self) -> String {
        match self {
            Postgres::Single(server) => server.url(),
            Postgres::HighlyAvailable(patroni) => patroni.url(),
        }
    }
}

impl Cluster {
    /// Creates a cluster without nodes. `flags` have the form `--name=value` and apply to all
    /// nodes.
    pub fn new(binary: impl Into<PathBuf>, flags: &[&str]) -> Cluster {
        Cluster::create(
            binary.into(),
            flags,
            Postgres::Single(Server::start()),
            true,
        )
    }

    /// Like [`Cluster::new`], but without proxies and with Postgres's default WAL: for benchmarks.
    pub fn direct(binary: impl Into<PathBuf>, flags: &[&str]) -> Cluster {
        Cluster::create(
            binary.into(),
            flags,
            Postgres::Single(Server::with_default_wal()),
            false,
        )
    }

    /// Like [`Cluster::new`], on a highly available Postgres.
    pub async fn on_patroni(binary: impl Into<PathBuf>, flags: &[&str]) -> Cluster {
        let postgres = Postgres::HighlyAvailable(Patroni::start().await);
        Cluster::create(binary.into(), flags, postgres, true)
    }

    fn create(binary: PathBuf, flags: &[&str], postgres: Postgres, has_proxies: bool) -> Cluster {
        let folder = TempDir::with_prefix("holdfast-cluster-").unwrap();
        let key = folder.path().join("host.key");
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&key);
        writeln!(file.unwrap(), "{}", base64url::encode(&HOST_SEED)).unwrap();
        let prefix = fresh_prefix();
        let mut all_flags = vec![
            format!("--host-key={}", key.display()),
            format!("--data={}", folder.path().join("data").display()),
            format!("--store-url={}", postgres.url()),
            format!("--bucket-url=s3://{BUCKET}/{prefix}"),
            format!("--bucket-endpoint={}", garage().endpoint()),
            format!("--bucket-region={REGION}"),
            format!("--bucket-key-id={}", OWNER.0),
            format!("--bucket-secret={}", OWNER.1),
        ];
        all_flags.extend(
            DEFAULT_FLAGS
                .iter()
                .chain(flags)
                .map(|flag| (*flag).to_owned()),
        );
        let cluster = Cluster {
            binary,
            flags: all_flags,
            has_proxies,
            nodes: Vec::new(),
            cgroups: Vec::new(),
            postgres,
            prefix,
            folder,
        };
        cluster.migrate();
        cluster
    }

    fn migrate(&self) {
        let output = self.base_command("migrate").output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Replaces the database with an empty, migrated one. No node may be running.
    pub fn erase_database(&self) {
        assert!(!self.nodes.iter().any(Node::is_running));
        self.run_sql(
            "SET client_min_messages = error; DROP SCHEMA public CASCADE; CREATE SCHEMA public",
        );
        self.migrate();
    }

    /// The only Postgres server.
    pub fn postgres(&mut self) -> &mut Server {
        let Postgres::Single(server) = &mut self.postgres else {
            panic!("this cluster is on Patroni")
        };
        server
    }

    /// The system that [`Cluster::on_patroni`] started.
    pub fn patroni(&mut self) -> &mut Patroni {
        let Postgres::HighlyAvailable(patroni) = &mut self.postgres else {
            panic!("this cluster is not on Patroni")
        };
        patroni
    }

    /// The URL of the primary, which no proxy of a node affects.
    pub fn database_url(&self) -> String {
        self.postgres.url()
    }

    /// Copies the database to a new one on the same server, and returns the copy's URL.
    pub fn copy_database(&self, name: &str) -> String {
        self.run_sql(&format!("CREATE DATABASE {name}"));
        let url = self
            .database_url()
            .replace("/postgres?", &format!("/{name}?"));
        crate::postgres_server::copy_database(&self.database_url(), &url);
        url
    }

    /// Runs `sql` on the primary as the superuser.
    pub fn run_sql(&self, sql: &str) {
        match &self.postgres {
            Postgres::Single(server) => server.run_sql(sql),
            Postgres::HighlyAvailable(patroni) => drop(patroni.query(None, sql).expect(sql)),
        }
    }

    /// Direct access to the cluster's objects.
    pub fn bucket(&self) -> Box<dyn ObjectStore> {
        Box::new(PrefixStore::new(garage().client(), self.prefix.as_str()))
    }

    /// Replaces the flags that override the cluster's from a node's next start on.
    pub fn set_flags(&mut self, id: NodeId, flags: &[&str]) {
        self.nodes[id.0].flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
    }

    /// Starts a new node and waits until it is ready.
    pub async fn add(&mut self, role: Role) -> NodeId {
        let id = self.define(role);
        self.start(id).await;
        id
    }

    /// Adds a node without starting it.
    pub fn define(&mut self, role: Role) -> NodeId {
        let id = NodeId(self.nodes.len());
        let name = format!("{}-{}", role.name(), id.0);
        let mut node = Node {
            log: self.folder.path().join(format!("{name}.log")),
            name,
            role,
            ports: std::array::from_fn(|_| reserve_port()),
            proxies: None,
            process: None,
            starts: 0,
            flags: Vec::new(),
        };
        let upstreams = [
            Upstream::Tcp(node.link_address()),
            match &self.postgres {
                Postgres::Single(server) => {
                    Upstream::Unix(server.directory().join(".s.PGSQL.5432"))
                }
                Postgres::HighlyAvailable(patroni) => Upstream::Tcp(patroni.address()),
            },
            Upstream::Tcp(garage().address()),
        ];
        node.proxies = self
            .has_proxies
            .then(|| upstreams.map(TcpProxy::start_local));
        self.nodes.push(node);
        id
    }

    /// Selects the binary for later starts and commands. Running nodes keep theirs.
    pub fn set_binary(&mut self, binary: impl Into<PathBuf>) {
        self.binary = binary.into();
    }

    /// Gives a node that has not started a memory limit. Needs root.
    pub fn limit_memory(&mut self, id: NodeId, bytes: u64) {
        self.cgroups.push((id, Cgroup::with_limit(bytes)));
    }

    /// Starts a stopped node and waits until it is ready.
    pub async fn start(&mut self, id: NodeId) {
        self.start_all(&[id]).await;
    }

    /// Starts stopped nodes concurrently and waits until all are ready.
    pub async fn start_all(&mut self, ids: &[NodeId]) {
        for &id in ids {
            self.spawn(id);
        }
        let started = Instant::now();
        for &id in ids {
            while !self[id].is_ready().await {
                self.nodes[id.0].assert_alive();
                assert!(
                    started.elapsed() < TIMEOUT,
                    "{} is not ready",
                    self[id].name
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Starts a stopped node without waiting for it.
    pub fn spawn(&mut self, id: NodeId) {
        self.nodes[id.0].starts += 1;
        let node = &self[id];
        assert!(!node.is_running(), "{} is already running", node.name);

        let mut command = self.command(id, "serve").into_std();
        command.args(["--role", node.role.name()]);
        command.env("PGAPPNAME", node.process_name());

        let mut advertised = node.link_address();
        if let Some([link, postgres, bucket]) = &node.proxies {
            advertised = link.address();
            command.arg(format!("--bucket-endpoint=http://{}", bucket.address()));
            command.env(
                "HOLDFAST_STORE_URL",
                format!(
                    "postgres://holdfast@{}/postgres?sslmode=disable",
                    postgres.address()
                ),
            );
        }
        command.args(&node.flags);
        if node.role != Role::Front {
            command.arg(format!("--link-listen={}", node.link_address()));
            command.arg(format!("--link-advertise={advertised}"));
        }

        if let Some((_, cgroup)) = self.cgroups.iter().find(|(limited, _)| *limited == id) {
            let mut shell = Command::new("sh");
            shell
                .args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#])
                .arg(cgroup.path());
            shell
                .arg(command.get_program())
                .args(command.get_args())
                .stdin(Stdio::null());
            shell.envs(
                command
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            );
            command = shell;
        }

        let log = File::options()
            .create(true)
            .append(true)
            .open(&node.log)
            .unwrap();
        command.stdout(log.try_clone().unwrap()).stderr(log);
        self.nodes[id.0].process = Some(command.spawn().unwrap());
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub async fn stop(&mut self, id: NodeId) {
        self.stop_all(&[id]).await;
    }

    /// Sends SIGTERM to several nodes at once and waits for their successful exits.
    pub async fn stop_all(&mut self, ids: &[NodeId]) {
        for id in ids {
            self.nodes[id.0].assert_alive();
            self.nodes[id.0].signal("-TERM");
        }
        for id in ids {
            let status = self.until_exited(*id).await;
            assert!(status.success(), "{} stopped with {status}", self[*id].name);
        }
    }

    /// Waits until a running node's process has exited.
    pub async fn until_exited(&mut self, id: NodeId) -> ExitStatus {
        let process = self.nodes[id.0].process.as_mut().unwrap();
        crate::eventually!(process.try_wait().unwrap().is_some());
        self.nodes[id.0].process.take().unwrap().wait().unwrap()
    }

    /// Sends SIGKILL, if the node is running.
    pub fn kill(&mut self, id: NodeId) {
        self.nodes[id.0].assert_alive();
        self.nodes[id.0].kill();
    }

    /// Sends SIGSTOP.
    pub fn pause(&self, id: NodeId) {
        self[id].signal("-STOP");
    }

    /// Sends SIGCONT.
    pub fn resume(&self, id: NodeId) {
        self[id].signal("-CONT");
    }

    /// Waits until the running workers own all shards in even shares. None may be paused.
    pub async fn until_balanced(&self) {
        let started = Instant::now();
        loop {
            let mut counts = Vec::new();
            for node in &self.nodes {
                if node.is_running() && node.role != Role::Front {
                    counts.push(node.metric("minca_host_shards_owned").await as u32);
                }
            }
            let share = SHARDS / counts.len() as u32;
            let is_even = counts
                .iter()
                .all(|count| (share..=share + 1).contains(count));
            if counts.iter().sum::<u32>() == SHARDS && is_even {
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "shards per worker: {counts:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// A command that runs the binary with space-separated `arguments` and a node's settings. It
    /// bypasses the proxies.
    pub fn command(&self, id: NodeId, arguments: &str) -> tokio::process::Command {
        let node = &self[id];
        let mut command = self.base_command(arguments);
        command
            .env("HOLDFAST_DATA", self.folder.path().join(&node.name))
            .env("HOLDFAST_LISTEN", node.address().to_string())
            .env(
                "HOLDFAST_METRICS_LISTEN",
                node.metrics_address().to_string(),
            )
            .env("HOLDFAST_ADMIN_LISTEN", node.admin_address().to_string());
        command.into()
    }

    /// Runs [`Cluster::command`], asserts that it succeeds, and returns its standard output.
    pub async fn run(&self, id: NodeId, arguments: &str) -> String {
        let output = self.command(id, arguments).output().await.unwrap();
        assert!(output.status.success(), "holdfast {arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn base_command(&self, arguments: &str) -> Command {
        let mut command = Command::new("setpriv");
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(&self.binary);
        command
            .args(arguments.split_whitespace())
            .stdin(Stdio::null());
        // Pass the flags as environment variables, so that they can be overridden and commands can
        // ignore the ones that do not apply.
        for flag in &self.flags {
            let (name, value) = flag
                .trim_start_matches('-')
                .split_once('=')
                .expect("--name=value");
            command.env(
                format!("HOLDFAST_{}", name.to_uppercase().replace('-', "_")),
                value,
            );
        }
        command
    }

    /// Asserts that no process has exited on its own, panicked or reported a database rollback.
    pub fn assert_healthy(&mut self) {
        for node in &mut self.nodes {
            node.assert_alive();
            for line in node.log().lines() {
                let is_fatal = line.contains("panicked") || line.contains("rollback detected");
                assert!(!is_fatal, "{}: {line}", node.name);
            }
        }
    }
}

impl Index<NodeId> for Cluster {
    type Output = Node;

    fn index(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }
}

#[allow(clippy::print_stderr, reason = "explains a failed test")]
impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes.iter_mut().for_each(Node::kill);
        if !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            let log = node.log();
            for line in log.lines().skip(log.lines().count().saturating_sub(10)) {
                eprintln!("{}: {line}", node.name);
            }
        }
        if let Postgres::Single(server) = &self.postgres {
            let _ = std::fs::write(self.folder.path().join("postgres.log"), server.log());
        }
        self.folder.disable_cleanup(true);
        eprintln!("full logs: {}", self.folder.path().display());
    }
}
