//! Runs the conformance suite against Postgres, with one server and a database per test.

use store::Store;
use store::postgres::{PostgresOptions, migrate};
use testkit::postgres_server::new_database;

use super::CONNECTIONS;
use crate::conformance::AN_HOUR;

struct Fixture {
    store: Store,
}

async fn setup() -> Fixture {
    let options = PostgresOptions::new(&new_database(), CONNECTIONS, AN_HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = Store::open_postgres(&options).await.unwrap();
    Fixture { store }
}

crate::conformance_tests!(setup, #[ignore = "needs Postgres"], #[ignore = "needs Postgres"]);
