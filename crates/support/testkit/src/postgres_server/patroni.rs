//! A highly available Postgres: three members under Patroni with strict synchronous replication,
//! etcd, and HAProxy, which sends new connections to the primary and leaves open ones alone.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::{LOGIN, OS_USER, chown_to_postgres, find_bin_dir, is_root, newest_debian_bin_dir};
use crate::port::{ReservedPort, reserve_port};

/// The number of members.
pub const MEMBERS: usize = 3;

const TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Patroni detaches its server, so this stops the servers when the test exits and stdin closes.
const CLEANUP_SCRIPT: &str = r#"
while read -r line; do :; done
for file in "$0"/*/postmaster.pid; do kill -QUIT "$(head -n 1 "$file")"; done 2>/dev/null
sleep 1
rm -rf "$0"/member-? "$0"/etcd
"#;

/// The running system. Its logs are kept if the test fails.
pub struct Patroni {
    bin_dir: PathBuf,
    port: ReservedPort,
    members: Vec<Member>,
    services: Vec<Child>,
    _etcd_ports: [ReservedPort; 2],
    cleanup: Child,
    folder: TempDir,
}

struct Member {
    postgres: ReservedPort,
    api: ReservedPort,
    process: Option<Child>,
}

impl Patroni {
    /// Starts everything, and waits until the primary has a synchronous standby.
    pub async fn start() -> Patroni {
        crate::services::require("patroni");
        let folder = TempDir::with_prefix("holdfast-patroni-").unwrap();
        chown_to_postgres(folder.path());
        let etcd_ports = [reserve_port(), reserve_port()];
        let [etcd, peer] = etcd_ports.each_ref().map(ReservedPort::address);
        let member = |_| Member {
            postgres: reserve_port(),
            api: reserve_port(),
            process: None,
        };

        let mut cleanup = Command::new("sh");
        cleanup.args(["-c", CLEANUP_SCRIPT]).arg(folder.path());
        let mut system = Patroni {
            // The distribution's Patroni supports the distribution's Postgres.
            bin_dir: newest_debian_bin_dir().unwrap_or_else(find_bin_dir),
            port: reserve_port(),
            members: (0..MEMBERS).map(member).collect(),
            services: Vec::new(),
            _etcd_ports: etcd_ports,
            cleanup: cleanup.stdin(Stdio::piped()).spawn().unwrap(),
            folder,
        };

        let flags = format!(
            "--data-dir=etcd --listen-client-urls=http://{etcd} --advertise-client-urls=http://{etcd} \
             --listen-peer-urls=http://{peer}"
        );
        system.services.push(system.spawn("etcd", "etcd", &flags));
        std::fs::write(system.path("haproxy.cfg"), system.haproxy_config()).unwrap();
        system
            .services
            .push(system.spawn("haproxy", "haproxy", "-db -f haproxy.cfg"));

        for index in 0..MEMBERS {
            let config = system.member_config(index, etcd).to_string();
            std::fs::write(system.path(&format!("member-{index}.yml")), config).unwrap();
            system.start_member(index);
        }

        system.until_healthy().await;
        system
    }

    fn haproxy_config(&self) -> String {
        let mut config = format!(
            "global\n maxconn 500\n nbthread 1\nlisten primary\n mode tcp\n bind {}\n timeout connect 2s\n \
             timeout client 1h\n timeout server 1h\n timeout check 2s\n option httpchk GET /primary\n \
             default-server inter 500ms fall 2 rise 1\n",
            self.address()
        );
        for (index, member) in self.members.iter().enumerate() {
            let postgres = member.postgres.address();
            let api = member.api.address().port();
            config += &format!(" server member-{index} {postgres} check port {api}\n");
        }
        config
    }

    fn member_config(&self, index: usize, etcd: SocketAddr) -> Value {
        let member = &self.members[index];
        let postgres = member.postgres.address();
        let api = member.api.address();
        json!({
            "scope": "test",
            "name": format!("member-{index}"),
            "restapi": { "listen": api, "connect_address": api },
            "etcd3": { "host": etcd },
            "watchdog": { "mode": "off" },
            "bootstrap": {
                "dcs": {
                    "ttl": 10, "loop_wait": 1, "retry_timeout": 4,
                    "synchronous_mode": true, "synchronous_mode_strict": true,
                    "maximum_lag_on_failover": 1 << 30,
                    "postgresql": {
                        "use_pg_rewind": true,
                        "parameters": { "wal_keep_size": "256MB", "max_connections": 200 },
                    },
                },
                "initdb": ["data-checksums", "no-sync", { "encoding": "UTF8" }, { "locale": "C" }],
            },
            "postgresql": {
                "listen": postgres, "connect_address": postgres,
                "data_dir": self.path(&format!("member-{index}")),
                "bin_dir": self.bin_dir,
                "pgpass": self.path(&format!("pgpass-{index}")),
                "authentication": { "superuser": { "username": LOGIN }, "replication": { "username": "replicator" } },
                "parameters": { "unix_socket_directories": "", "wal_retrieve_retry_interval": "500ms" },
                "pg_hba": ["host all all 127.0.0.1/32 trust", "host replication all 127.0.0.1/32 trust"],
                "basebackup": [{ "checkpoint": "fast" }, "no-sync"],
                "remove_data_directory_on_rewind_failure": true,
                "remove_data_directory_on_diverged_timelines": true,
            },
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn spawn(&self, name: &str, program: &str, arguments: &str) -> Child {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.path(&format!("{name}.log")));
        let log = log.unwrap();
        let mut command = Command::new("setpriv");
        if is_root() {
            command.args(["--reuid", OS_USER, "--regid", OS_USER, "--clear-groups"]);
        }
        // Debian installs HAProxy outside an ordinary user's PATH.
        let debian = Some(Path::new("/usr/sbin").join(program)).filter(|path| path.exists());
        command
            .args(["--pdeathsig", "KILL", "--"])
            .arg(debian.unwrap_or(program.into()));
        command
            .args(arguments.split_whitespace())
            .current_dir(self.folder.path());
        command
            .env("HOME", self.folder.path())
            .env("no_proxy", "*")
            .stdin(Stdio::null());
        command
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    /// HAProxy's address.
    pub fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// The connection URL of the primary, through HAProxy.
    pub fn url(&self) -> String {
        format!(
            "postgres://{LOGIN}@{}/postgres?sslmode=disable",
            self.address()
        )
    }

    /// Runs `sql` on a member, or through HAProxy. Returns its output, or `None` if it failed.
    pub fn query(&self, member: Option<usize>, sql: &str) -> Option<String> {
        let server = member.map_or(self.address(), |index| {
            self.members[index].postgres.address()
        });
        let url = format!("postgres://{LOGIN}@{server}/postgres?sslmode=disable&connect_timeout=5");
        let mut psql = Command::new(self.bin_dir.join("psql"));
        let output = psql
            .args(["-XwqAt", "-d", &url, "-c", sql])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    }

    /// Starts a member unless it is running.
    pub fn start_member(&mut self, index: usize) {
        if self.members[index].process.is_none() {
            let name = format!("member-{index}");
            self.members[index].process =
                Some(self.spawn(&name, "patroni", &format!("{name}.yml")));
        }
    }

    /// Kills a member's Patroni. Its Postgres keeps running, in whatever role it has.
    pub fn kill_patroni(&mut self, index: usize) {
        if let Some(mut process) = self.members[index].process.take() {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Ends a member's Postgres with an immediate shutdown. A running Patroni restarts it.
    pub fn crash_postgres(&self, index: usize) {
        let mut stop = super::unprivileged_command(&self.bin_dir.join("pg_ctl"));
        stop.args(["stop", "-m", "immediate", "-D"])
            .arg(self.path(&format!("member-{index}")));
        stop.output().unwrap();
    }

    /// Has the primary hand over to its synchronous standby, which becomes the new primary.
    pub async fn switch_over(&self) {
        let old = self.until_healthy().await;
        let body = json!({ "leader": format!("member-{old}") }).to_string();
        self.until("the switchover", async || {
            let is_done = self.primary().await.is_some_and(|primary| primary != old);
            if !is_done {
                self.request(old, "POST /switchover", &body).await;
            }
            is_done.then_some(())
        })
        .await;
    }

    /// The member that Patroni reports as the primary.
    pub async fn primary(&self) -> Option<usize> {
        for index in 0..MEMBERS {
            if self.request(index, "GET /primary", "").await {
                return Some(index);
            }
        }
        None
    }

    /// Waits for a primary other than `old`, and returns it.
    pub async fn until_promoted(&self, old: usize) -> usize {
        let promoted = async || self.primary().await.filter(|primary| *primary != old);
        self.until("a promotion", promoted).await
    }

    /// Waits until all members replicate and a standby may be promoted. Returns the primary.
    pub async fn until_healthy(&self) -> usize {
        let sql = "SELECT count(*), count(*) FILTER (WHERE sync_state = 'sync')
            FROM pg_stat_replication WHERE state = 'streaming' AND application_name LIKE 'member-%'";
        self.until("a healthy cluster", async || {
            let primary = self.primary().await?;
            let mut has_successor = false;
            for index in 0..MEMBERS {
                has_successor |= self.request(index, "GET /sync", "").await;
            }
            let is_replicating = self.query(None, sql)? == format!("{}|1", MEMBERS - 1);
            (has_successor && is_replicating).then_some(primary)
        })
        .await
    }

    async fn until<T>(&self, what: &str, mut find: impl AsyncFnMut() -> Option<T>) -> T {
        let started = Instant::now();
        loop {
            if let Some(found) = find().await {
                return found;
            }
            assert!(started.elapsed() < TIMEOUT, "timed out waiting for {what}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether a member's API answers 200.
    async fn request(&self, index: usize, line: &str, body: &str) -> bool {
        let response = async {
            let mut stream = TcpStream::connect(self.members[index].api.address()).await?;
            let request = format!(
                "{line} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(request.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map(|_| response)
        };
        response
            .await
            .is_ok_and(|response| response.split(' ').nth(1) == Some("200"))
    }
}

#[allow(clippy::print_stderr, reason = "explains a failed test")]
impl Drop for Patroni {
    fn drop(&mut self) {
        (0..MEMBERS).for_each(|index| self.kill_patroni(index));
        for service in &mut self.services {
            let _ = service.kill();
            let _ = service.wait();
        }
        let _ = self.cleanup.wait();
        if std::thread::panicking() {
            self.folder.disable_cleanup(true);
            eprintln!("Patroni's logs: {}", self.folder.path().display());
        }
    }
}
