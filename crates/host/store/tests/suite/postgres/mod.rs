//! The tests on Postgres, and the fixtures of those that need their own server.

mod audit_cuts;
mod bucket_cuts;
mod cluster;
mod conformance;
mod connections;
mod cuts;
mod deferral_cuts;
mod failover;
mod failures;
mod fencing;
mod file_cuts;
mod locks;
mod mailbox_cuts;
mod plans;
mod processes;
mod recipient_cuts;
mod reference_cuts;
mod reference_races;
mod shards;
mod shared_space_limit_cuts;
mod startup;
mod subscription_cuts;
mod wallet_cuts;

use std::sync::Arc;
use std::time::Duration;

use crate::conformance::AN_HOUR;
use minca_record::content_id::ContentId;
use rows::Batch;
use sqlx::{Connection, PgConnection};
use store::postgres::{PostgresOptions, migrate};
use store::{SpaceBatch, Store};
use testkit::postgres_server::Server;

/// A test store's unreserved connections, and its total.
const UNRESERVED: u32 = 4;
const CONNECTIONS: u32 = UNRESERVED + store::postgres::RESERVED_CONNECTIONS;

/// A store with its own server, which stops on drop.
struct Fixture {
    store: Arc<Store>,
    server: Server,
}

async fn setup() -> Fixture {
    let server = Server::start();
    let store = migrate_and_open(&server, 1).await;
    Fixture { store, server }
}

fn options(server: &Server) -> PostgresOptions {
    PostgresOptions::new(&server.url(), CONNECTIONS, AN_HOUR).unwrap()
}

/// Migrates the server's database with `shards` shards, and opens a store on it.
async fn migrate_and_open(server: &Server, shards: u32) -> Arc<Store> {
    migrate(&options(server), Some(shards)).await.unwrap();
    open_store(&options(server)).await
}

async fn open_store(options: &PostgresOptions) -> Arc<Store> {
    Arc::new(Store::open_postgres(options).await.unwrap())
}

fn batch_for(space: ContentId, batch: Batch) -> [SpaceBatch; 1] {
    [SpaceBatch::new(space, batch)]
}

/// A direct database connection, for inspecting and interfering with the store under test.
struct SqlSession(PgConnection);

impl SqlSession {
    async fn connect(server: &Server) -> SqlSession {
        SqlSession(PgConnection::connect(&server.url()).await.unwrap())
    }

    async fn run(&mut self, sql: &'static str) {
        sqlx::raw_sql(sql).execute(&mut self.0).await.unwrap();
    }

    /// Blocks every commit that inserts versions, after it has passed the fence.
    async fn block_commits(&mut self) {
        self.run("BEGIN; LOCK TABLE flush_queue").await;
    }

    async fn unblock_commits(&mut self) {
        self.run("ROLLBACK").await;
    }

    /// Waits until a commit is blocked.
    async fn wait_for_blocked_commit(&mut self) {
        self.wait_until(
            "SELECT EXISTS (SELECT FROM pg_locks
                            WHERE NOT granted AND relation = 'flush_queue'::regclass)",
        )
        .await;
    }

    async fn is_true(&mut self, sql: &'static str) -> bool {
        sqlx::query_scalar(sql)
            .fetch_one(&mut self.0)
            .await
            .unwrap()
    }

    async fn wait_until(&mut self, sql: &'static str) {
        while !self.is_true(sql).await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}
