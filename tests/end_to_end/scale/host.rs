//! A host whose database is grown by SQL from a few real accounts.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use minca_record::content_id::ContentId;
use sqlx::{AssertSqlSafe, Connection, PgConnection};
use tempfile::TempDir;
use testkit::postgres_server::Server;

use super::work;
use crate::support::{RunningHost, expect_success, holdfast, member};

/// The number of real accounts that are copied. One pays, and one has changed a space's key.
const TEMPLATES: usize = 4;

/// The spaces that each real account founds. It also has the space of its own account.
const FOUNDED_SPACES: usize = 4;

/// Only a failing test waits this long for a job.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A real account.
pub struct Account {
    pub folder: PathBuf,
    pub subscription: String,
    pub spaces: Vec<String>,
}

pub struct LargeHost {
    running: Option<RunningHost>,
    /// A session whose plans are not logged.
    sql: PgConnection,
    server: Server,
    folder: TempDir,
    flags: Vec<String>,
    pub admin_url: String,
    url: String,
    copies: u64,
}

impl LargeHost {
    /// Returns a stopped host, and `count` real accounts besides those that are copied.
    pub async fn create(count: usize) -> (LargeHost, Vec<Account>) {
        // Without autovacuum, the statistics are those that the test chooses.
        let settings = ["autovacuum=off", "shared_buffers=512MB", "max_wal_size=2GB"];
        let server = Server::with_settings(&[&settings[..], &work::SETTINGS].concat());
        let ports = [(); 2].map(|()| testkit::postgres_server::free_port());
        let [url, admin_url] = ports.map(|port| format!("http://127.0.0.1:{port}"));
        let flags = [
            &format!("--store-url={}", server.url()),
            &format!("--listen=127.0.0.1:{}", ports[0]),
            &format!("--admin-listen=127.0.0.1:{}", ports[1]),
            "--hosting-enabled=true",
            "--hosting-new-subscriptions-per-day=100",
            "--billing-price-per-gb=0.10",
            "--free-tier-enabled=true",
            // One billing round at each start, so that the work does not depend on the test's speed.
            "--hosting-review-interval=1h",
        ];
        let mut host = LargeHost {
            running: None,
            sql: PgConnection::connect(&server.url()).await.unwrap(),
            server,
            folder: tempfile::tempdir().unwrap(),
            flags: flags.map(str::to_owned).into(),
            admin_url,
            url,
            copies: 0,
        };
        host.run("migrate");
        host.start();

        for number in 0..TEMPLATES {
            let account = host
                .sign_up(&format!("template-{number}"), FOUNDED_SPACES)
                .await;
            if number == 0 {
                host.run(&format!(
                    "admin credit {} 5 --note=test",
                    account.subscription
                ));
            } else if number == 1 {
                member(
                    &account.folder,
                    &["key", "change", "--space", &account.spaces[0]],
                )
                .await;
                member(&account.folder, &["sync"]).await;
            }
        }
        host.execute(include_str!("copy.sql")).await;

        let mut accounts = Vec::new();
        for number in 0..count {
            accounts.push(host.sign_up(&format!("account-{number}"), 2).await);
        }
        host.until("NOT EXISTS (SELECT FROM changed_passes)").await;
        host.stop();
        host.execute(work::ENABLE).await;
        (host, accounts)
    }

    /// Creates an account that has written to `spaces` spaces.
    pub async fn sign_up(&mut self, name: &str, spaces: usize) -> Account {
        let folder = self.folder.path().join(name);
        member(&folder, &["init"]).await;
        let mut ids = Vec::new();
        for number in 0..spaces {
            let founded = member(&folder, &["found", &format!("Space {number}"), "--json"]).await;
            let founded: serde_json::Value = serde_json::from_str(&founded).unwrap();
            let id = founded["id"].as_str().unwrap();
            member(&folder, &["write", "app.note", "1", "--space", id]).await;
            ids.push(id.to_owned());
        }
        member(&folder, &["host", "use", &self.url]).await;
        member(&folder, &["sync"]).await;

        let sql = "SELECT id FROM subscriptions JOIN passes USING (carry_space) WHERE space = $1";
        let space = ContentId::parse(&ids[0]).unwrap();
        let query = sqlx::query_scalar(sql).bind(&space.digest()[..]);
        Account {
            folder,
            subscription: query.fetch_one(&mut self.sql).await.unwrap(),
            spaces: ids,
        }
    }

    /// Copies accounts until there are `count` copies.
    pub async fn grow_to(&mut self, count: u64) {
        let did = |number| testkit::signer::key(number).did().to_string();
        let dids: Vec<_> = (self.copies..count).map(did).collect();
        let copy = sqlx::query("SELECT fixture.add_accounts($1, $2)");
        let copy = copy.bind(self.copies as i64 + 1).bind(dids);
        copy.execute(&mut self.sql).await.unwrap();
        self.copies = count;
    }

    /// Vacuums and analyzes the partitions but not their parents, as autovacuum does.
    pub async fn analyze(&mut self) {
        let sql = "SELECT string_agg(relname, ', ') FROM pg_class
            WHERE relkind = 'r' AND relnamespace = 'public'::regnamespace";
        let tables = sqlx::query_scalar(sql).fetch_one(&mut self.sql);
        let tables: String = tables.await.unwrap();
        self.execute(&format!("VACUUM (ANALYZE) {tables}")).await;
    }

    /// Removes the statistics, which `pg_upgrade` does not carry over before Postgres 18.
    pub async fn forget_statistics(&mut self) {
        let sql = "DELETE FROM pg_statistic WHERE starelid IN (
                SELECT oid FROM pg_class WHERE relnamespace = 'public'::regnamespace);
            UPDATE pg_class SET reltuples = -1, relpages = 0, relallvisible = 0
            WHERE relnamespace = 'public'::regnamespace AND relkind IN ('r', 'i')";
        self.execute(sql).await;
    }

    pub async fn execute(&mut self, sql: &str) {
        let sql = sqlx::raw_sql(AssertSqlSafe(sql.to_owned()));
        sql.execute(&mut self.sql).await.unwrap();
    }

    pub async fn select_number(&mut self, sql: &str) -> i64 {
        let query = sqlx::query_scalar(AssertSqlSafe(sql.to_owned()));
        query.fetch_one(&mut self.sql).await.unwrap()
    }

    /// Waits until an SQL condition holds.
    pub async fn until(&mut self, condition: &str) {
        let started = Instant::now();
        while self
            .select_number(&format!("SELECT ({condition})::integer::bigint"))
            .await
            == 0
        {
            self.pause(started, condition).await;
        }
    }

    /// Waits until a job has finished a run without an error.
    pub async fn until_job_has_run(&self, job: &str) {
        let started = Instant::now();
        let series = format!("minca_host_job_runs_total{{name=\"{job}\",result=\"ok\"}} ");
        let has_run = |line: &str| line.strip_prefix(&series).is_some_and(|runs| runs != "0");
        while !self.metrics().await.lines().any(has_run) {
            self.pause(started, job).await;
        }
    }

    async fn pause(&self, started: Instant, awaited: &str) {
        let log = || std::fs::read_to_string(self.data().join(crate::support::LOG)).unwrap();
        assert!(
            started.elapsed() < TIMEOUT,
            "timed out: {awaited}\n{}",
            log()
        );
        tokio::time::sleep(Duration::from_millis(250)).await;
    }

    pub async fn metrics(&self) -> String {
        let address = self.running.as_ref().unwrap().metrics_address;
        let response = reqwest::get(format!("http://{address}/metrics")).await;
        response.unwrap().text().await.unwrap()
    }

    pub fn start(&mut self) {
        let flags: Vec<_> = self.flags.iter().map(String::as_str).collect();
        self.running = Some(RunningHost::start(&self.data(), &flags));
    }

    pub fn stop(&mut self) {
        self.running.take().unwrap().stop();
    }

    /// Runs a command that must succeed, and returns its output.
    pub fn run(&self, command: &str) -> String {
        expect_success(holdfast(&self.data(), command).args(&self.flags))
    }

    pub fn postgres_log(&self) -> String {
        self.server.log()
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }
}
