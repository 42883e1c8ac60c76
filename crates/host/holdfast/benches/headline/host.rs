//! A `holdfast serve` child process with default settings, and its database.

use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use admin::{CarriedView, CarryRequest};
use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_client::Space;
use minca_record::url::NodeUrl;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::postgres_server::Server;
use testkit::raw_client::http;

/// The database that a scenario runs on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    Sqlite,
    Postgres,
}

impl Backend {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Backend::Sqlite => "sqlite",
            Backend::Postgres => "postgres",
        }
    }
}

/// The binary under test.
pub(crate) fn binary() -> String {
    std::env::var("HOLDFAST").unwrap_or_else(|_| env!("CARGO_BIN_EXE_holdfast").to_owned())
}

/// A host's state: its data folder, which includes the bucket, and its Postgres server if any.
pub(crate) struct Storage {
    binary: String,
    folder: TempDir,
    variables: Vec<(&'static str, String)>,
    pub(crate) postgres: Option<Server>,
}

impl Storage {
    /// Creates storage with Holdfast's schema.
    pub(crate) fn new(backend: Backend) -> Storage {
        Storage::with_binary(binary(), backend)
    }

    /// Like [`Storage::new`], for another host binary than the one under test.
    pub(crate) fn with_binary(binary: String, backend: Backend) -> Storage {
        let storage = Storage {
            binary,
            folder: tempfile::tempdir().unwrap(),
            variables: Vec::new(),
            postgres: (backend == Backend::Postgres).then(Server::with_default_wal),
        };
        if backend == Backend::Postgres {
            storage.run("migrate");
        }
        storage
    }

    /// Sets the binary for all later commands and hosts.
    pub(crate) fn set_binary(&mut self, binary: String) {
        self.binary = binary;
    }

    /// Sets environment variables for all later commands and hosts.
    pub(crate) fn set_variables(&mut self, variables: Vec<(&'static str, String)>) {
        self.variables = variables;
    }

    /// Replaces the database with a new one, and keeps the bucket and the host key.
    pub(crate) fn replace_database(&mut self) {
        match &mut self.postgres {
            None => std::fs::remove_file(self.folder().join(store::DATABASE_FILE)).unwrap(),
            Some(server) => {
                *server = Server::with_default_wal();
                self.run("migrate");
                self.run("bucket take-over");
            }
        }
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The Postgres URL, or the folder of the SQLite database.
    pub(crate) fn location(&self) -> String {
        let folder = || self.folder().display().to_string();
        self.postgres.as_ref().map_or_else(folder, Server::url)
    }

    /// Runs a `holdfast` command to completion.
    pub(crate) fn run(&self, command: &str) {
        let output = self.command(command).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Runs a `holdfast` command until it prints a line that starts with `prefix`, and kills it.
    pub(crate) fn run_until(&self, command: &str, prefix: &str) {
        let child = self.command(command).stdout(Stdio::piped()).spawn();
        let mut process = Process(child.unwrap());
        let mut lines = BufReader::new(process.0.stdout.take().unwrap()).lines();
        let is_found = lines.any(|line| line.unwrap().starts_with(prefix));
        assert!(is_found, "`{command}` failed");
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(name.split(' '));
        command.env("HOLDFAST_DATA", self.folder());
        command.envs(self.variables.iter().cloned());
        if let Some(server) = &self.postgres {
            command.env("HOLDFAST_STORE_URL", server.url());
        }
        command
    }

    /// Runs a Postgres query that returns one number. Returns `None` on SQLite.
    pub(crate) fn query(&self, sql: &str) -> Option<f64> {
        let server = self.postgres.as_ref()?;
        Some(query(server, sql).parse().unwrap())
    }

    /// The number of rows in a table.
    pub(crate) fn count_rows(&self, table: &str) -> usize {
        let sql = format!("SELECT count(*) FROM {table}");
        let sqlite = || {
            let file = self.folder().join(store::DATABASE_FILE);
            let connection = rusqlite::Connection::open(file).unwrap();
            connection.query_row(&sql, [], |row| row.get(0)).unwrap()
        };
        self.query(&sql).unwrap_or_else(sqlite) as usize
    }

    pub(crate) fn server(&self) -> &Server {
        self.postgres
            .as_ref()
            .expect("this scenario needs Postgres")
    }

    /// Restarts Postgres, if there is one, with these `name = value` settings.
    pub(crate) fn configure(&mut self, settings: &[&str]) {
        if let Some(server) = &mut self.postgres {
            configure(server, settings);
        }
    }

    /// Restarts Postgres so that [`Storage::statements`] works.
    pub(crate) fn count_statements(&mut self) {
        count_statements(
            self.postgres
                .as_mut()
                .expect("this scenario needs Postgres"),
        );
    }

    /// The number of statements so far, including `BEGIN` and `COMMIT`.
    pub(crate) fn statements(&self) -> f64 {
        statements(self.server())
    }

    pub(crate) fn vacuum(&self) {
        query(self.server(), "VACUUM");
    }

    /// Logs the largest tables and indexes, in bytes per version.
    pub(crate) fn log_table_sizes(&self, versions: f64) {
        let sql = format!(
            "SELECT format('  %s %s', regexp_replace(relname, '_[0-9]+', ''),
                round(sum(pg_table_size(oid)) / {versions}))
            FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')
            GROUP BY regexp_replace(relname, '_[0-9]+', '') ORDER BY sum(pg_table_size(oid)) DESC LIMIT 14"
        );
        eprintln!("  {}", query(self.server(), &sql));
    }

    /// The size of the database, without its write-ahead log.
    pub(crate) fn database_bytes(&self) -> f64 {
        let sqlite = || {
            let file = self.folder().join(store::DATABASE_FILE);
            file.metadata().unwrap().len() as f64
        };
        self.query("SELECT pg_database_size(current_database())")
            .unwrap_or_else(sqlite)
    }

    /// Starts a host and waits until it is serving.
    pub(crate) fn serve(&self, flags: &[&str]) -> Host {
        let mut process = self
            .command("serve")
            .args(["--listen=127.0.0.1:0", "--metrics-listen=127.0.0.1:0"])
            .arg("--log-filter=warn")
            .args(flags)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut banner = BufReader::new(process.stdout.take().unwrap()).lines();
        let mut find = |prefix: &str| {
            let found = banner.find_map(|line| Some(line.ok()?.strip_prefix(prefix)?.to_owned()));
            found.expect("the host did not start")
        };
        let url = find("Serving on ws://");
        let metrics = find("Metrics on http://");
        let address = |url: &str| url.split('/').next().unwrap().parse().unwrap();
        Host {
            process: Process(process),
            url: NodeUrl::parse(&format!("ws://{url}")).unwrap(),
            address: address(&url),
            metrics_address: address(&metrics),
            admin: AdminClient::new(self.folder()),
        }
    }
}

/// Restarts Postgres with these `name = value` settings.
fn configure(server: &mut Server, settings: &[&str]) {
    for setting in settings {
        query(server, &format!("ALTER SYSTEM SET {setting}"));
    }
    server.stop();
    server.start_again();
}

/// Restarts Postgres so that [`statements`] works.
pub(crate) fn count_statements(server: &mut Server) {
    configure(server, &["shared_preload_libraries = pg_stat_statements"]);
    query(server, "CREATE EXTENSION pg_stat_statements");
}

/// The number of statements so far, including `BEGIN` and `COMMIT`.
pub(crate) fn statements(server: &Server) -> f64 {
    let sql = "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements";
    query(server, sql).parse().unwrap()
}

/// Runs SQL and returns the output.
pub(crate) fn query(server: &Server, sql: &str) -> String {
    let output = server.psql(&server.url(), sql).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A child process that is killed when dropped.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running host.
pub(crate) struct Host {
    process: Process,
    pub(crate) url: NodeUrl,
    pub(crate) address: SocketAddr,
    metrics_address: SocketAddr,
    admin: AdminClient,
}

impl Host {
    pub(crate) fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Shuts down gracefully, which flushes all spaces and releases the leases.
    pub(crate) fn stop(mut self) {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        assert!(self.process.0.wait().unwrap().success());
    }

    /// Starts hosting a space.
    pub(crate) async fn add(&self, space: &Space) {
        self.add_constitution(&space.constitution_json().canonical())
            .await;
    }

    /// Starts hosting the space whose constitution, with its id, is `json`.
    pub(crate) async fn add_constitution(&self, json: &[u8]) {
        let request = CarryRequest {
            space: str::from_utf8(json).unwrap().to_owned(),
            read_key: None,
        };
        let body = serde_json::to_vec(&request).unwrap();
        let added = self.admin.call(Method::POST, "/admin/spaces", body).await;
        let _: CarriedView = added.unwrap();
    }

    /// Backs up everything that is committed.
    pub(crate) async fn flush(&self) {
        self.send(Method::POST, "/admin/flush").await;
    }

    /// Calls an admin route that takes no body.
    pub(crate) async fn send(&self, method: Method, path: &str) {
        self.admin.send(method, path, Vec::new()).await.unwrap();
    }

    pub(crate) async fn metrics(&self) -> Metrics {
        let request = b"GET /metrics HTTP/1.1\r\nHost: host\r\nConnection: close\r\n\r\n";
        let response = http(self.metrics_address, request, Duration::from_secs(60)).await;
        Metrics(String::from_utf8(response.unwrap().body).unwrap())
    }
}

/// One scrape of a host's metrics.
pub(crate) struct Metrics(String);

impl Metrics {
    /// The series that start with `minca_host_` and `prefix`, which may include labels.
    fn series(&self, prefix: &str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (name, value) = line.strip_prefix("minca_host_")?.rsplit_once(' ')?;
            name.starts_with(prefix)
                .then(|| (name, value.parse().unwrap()))
        })
    }

    /// The sum of the series that start with `prefix`.
    pub(crate) fn sum(&self, prefix: &str) -> f64 {
        self.series(prefix).fold(0.0, |sum, (_, value)| sum + value)
    }

    /// The increase of [`Metrics::sum`] since an earlier scrape.
    pub(crate) fn since(&self, earlier: &Metrics, prefix: &str) -> f64 {
        self.sum(prefix) - earlier.sum(prefix)
    }

    /// Logs each series that starts with `prefix` and has increased since an earlier scrape.
    pub(crate) fn log_increases(&self, earlier: &Metrics, prefix: &str) {
        for (name, value) in self.series(prefix) {
            let increase = value - earlier.sum(name);
            if increase > 0.0 {
                eprintln!("  {name} +{increase}");
            }
        }
    }

    /// Logs the limits that were enforced since an earlier scrape, and returns how often.
    pub(crate) fn limit_hits(&self, earlier: &Metrics) -> f64 {
        let counters = ["connection_limit_hits_total", "sync_limit_hits_total"];
        let hits = counters.map(|counter| {
            self.log_increases(earlier, counter);
            self.since(earlier, counter)
        });
        hits.iter().sum()
    }
}
