//! What the store holds while it waits, and what it says about the locks that it waits for.

use std::time::Duration;

use futures::TryStreamExt;
use sqlx::{Connection, PgConnection};
use store::postgres::PostgresOptions;
use store::{SpaceExport, Store};

use super::{CONNECTIONS, Fixture, open_store, setup};
use crate::conformance::host_space;
use crate::conformance::model::{commit, insert_batch, version};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_paused_export_holds_no_snapshot_and_no_lock() {
    let Fixture { store, server } = setup().await;
    let (space, lease) = host_space(&store, 1).await;
    let batch = insert_batch((0..3_000).map(version).collect());
    commit(&store, &lease, space, batch).await;

    let export = SpaceExport::start(&store, &space).await.unwrap();
    let mut versions = export.versions();
    versions.try_next().await.unwrap();
    let mut observer = PgConnection::connect(&server.url()).await.unwrap();
    let busy = "SELECT count(*) FROM pg_stat_activity
        WHERE application_name = 'holdfast' AND (state <> 'idle' OR backend_xmin IS NOT NULL)";
    let busy = sqlx::query_scalar::<_, i64>(busy).fetch_one(&mut observer);
    assert_eq!(busy.await.unwrap(), 0);
    assert_eq!(versions.try_collect::<Vec<_>>().await.unwrap().len(), 2_999);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_wait_for_a_lock_ends_with_the_name_of_its_holder() {
    let Fixture { server, .. } = setup().await;
    let options = PostgresOptions::new(&server.url(), CONNECTIONS, Duration::from_secs(3)).unwrap();
    let store = open_store(&options).await;
    let mut sessions = Vec::new();
    let mut hold = async |name: &str, sql: &'static str| {
        let url = format!("{}&application_name={name}", server.url());
        let mut session = PgConnection::connect(&url).await.unwrap();
        sqlx::raw_sql(sql).execute(&mut session).await.unwrap();
        sessions.push(session);
    };
    hold("reader", "BEGIN; SELECT FROM spaces").await;

    hold("editor", "BEGIN; LOCK host_properties").await;
    let error = store.host_property("name").await.unwrap_err().to_string();
    assert!(
        error.contains("(editor)") && !error.contains("(reader)"),
        "{error}"
    );

    hold("upgrade", "BEGIN; LOCK _sqlx_migrations").await;
    let error = Store::open_postgres(&options).await.err().unwrap();
    assert!(error.to_string().contains("(upgrade)"), "{error}");
}
