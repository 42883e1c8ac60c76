//! Poolers, TLS, rotated secrets and a change of primary.

use store::Store;
use store::postgres::{PostgresOptions, migrate};
use testkit::eventually;
use testkit::postgres_server::proxy::{Cut, Proxy};
use testkit::postgres_server::{PgBouncer, Server};

use super::{CONNECTIONS, SqlSession, migrate_and_open, open_store};
use crate::conformance::model::{Model, commit, insert_batch, version};
use crate::conformance::{AN_HOUR, host_space};

fn options(url: &str) -> PostgresOptions {
    PostgresOptions::new(url, CONNECTIONS, AN_HOUR).unwrap()
}

async fn round_trip(url: &str) {
    migrate(&options(url), Some(1)).await.unwrap();
    let store = open_store(&options(url)).await;
    let (space, lease) = host_space(&store, 1).await;
    let batch = insert_batch((0..2_000).map(version).collect());
    let mut model = Model::default();
    model.apply(&batch);
    commit(&store, &lease, space, batch).await;
    model.check(&store, space).await;
}

async fn fails_with(store: &Store, cause: &str) -> bool {
    store
        .probe()
        .await
        .is_err_and(|error| error.to_string().contains(cause))
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn data_passes_over_tls_and_dropped_connections_are_closed() {
    let server = Server::with_tls();
    round_trip(&format!("{}?user=tls_user", server.url())).await;
    let closed = "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE usename = 'tls_user')";
    SqlSession::connect(&server).await.wait_until(closed).await;
}

#[tokio::test]
#[ignore = "needs Postgres and PgBouncer"]
async fn pgbouncer_works_in_session_mode_and_is_refused_in_the_others() {
    let server = Server::start();
    let refusal = async |url: &str| Store::open_postgres(&options(url)).await.err().unwrap();
    let pooler = PgBouncer::start(&server, "");
    let url = pooler.url();
    round_trip(&url).await;
    for (query, cause) in [
        ("password=wrong", "refused the login"),
        ("dbname=missing", "does not know the database"),
        ("options=-cwork_mem%3D8MB", "rejects `options`"),
    ] {
        let error = refusal(&format!("{url}?{query}")).await;
        assert!(
            error.to_string().contains(cause) && !error.is_transient(),
            "{error}"
        );
    }
    for mode in [
        "transaction",
        "statement",
        "transaction\nserver_round_robin = 1\nmin_pool_size = 2",
    ] {
        let pooler = PgBouncer::start(&server, &format!("pool_mode = {mode}"));
        let error = refusal(&pooler.url()).await;
        assert!(error.to_string().contains("use session mode"), "{error}");
        let shown = server.psql(&pooler.url(), "SHOW enable_seqscan").output();
        assert_eq!(
            shown.unwrap().stdout,
            b"on\n",
            "a setting leaked to other clients"
        );
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn new_connections_use_rotated_secrets() {
    let mut server = Server::with_tls();
    migrate_and_open(&server, 1).await;
    let directory = server.directory().to_owned();
    let trust = |name| std::fs::copy(directory.join(name), directory.join("root")).unwrap();
    trust("ca.crt");
    let url = format!(
        "{}?user=app&sslmode=verify-ca&sslrootcert={1}/root&passfile={1}/pgpass",
        server.url(),
        directory.display()
    );
    server.write_secret("pgpass", "*:*:*:app:s3cret");
    let file = server.write_secret("url", &url);
    let store = open_store(&PostgresOptions::from_file(&file, 1, AN_HOUR).unwrap()).await;
    store.probe().await.unwrap();

    for (password, file, prefix) in [
        ("second", "pgpass", "*:*:*:app:"),
        ("third", "url", &format!("{url}&password=")),
    ] {
        server.run_sql(&format!("ALTER USER app PASSWORD '{password}'"));
        server.run_sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = 'app'",
        );
        eventually!(fails_with(&store, "refused the login").await);
        server.write_secret(file, &format!("{prefix}{password}\n"));
        eventually!(store.probe().await.is_ok());
    }
    server.restart_with_certificate("other");
    eventually!(fails_with(&store, "trusted authority").await);
    trust("other.crt");
    eventually!(store.probe().await.is_ok());
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn connections_to_a_demoted_primary_are_replaced_after_one_failure() {
    let old = Server::start();
    let new = Server::start();
    for (server, name) in [(&old, "old"), (&new, "new")] {
        migrate_and_open(server, 1)
            .await
            .init_host_property("server", name)
            .await
            .unwrap();
    }
    let store = open_store(&options(&format!(
        "{},{}",
        old.url(),
        new.directory().display()
    )))
    .await;
    let all_reach = async |name| {
        let reads = (0..CONNECTIONS).map(|_| store.host_property("server"));
        for read in futures::future::join_all(reads).await {
            assert_eq!(read.unwrap().as_deref(), Some(name));
        }
    };
    all_reach("old").await;
    old.run_sql("ALTER SYSTEM SET default_transaction_read_only = on");
    old.run_sql("SELECT pg_reload_conf()");
    eventually!(fails_with(&store, "read-only").await);
    all_reach("new").await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_interrupted_probe_leaves_no_row() {
    let server = Server::start();
    migrate_and_open(&server, 1).await;
    let proxy = Proxy::start(&server);
    let store = open_store(&options(&proxy.url())).await;
    for step in [1, 2] {
        store.probe().await.unwrap();
        proxy.cut_at(step, Cut::After);
        assert!(fails_with(&store, "was lost").await);
    }
    let count = "SELECT count(*) FROM host_properties WHERE name LIKE 'probe%'";
    assert_eq!(
        server.psql(&server.url(), count).output().unwrap().stdout,
        b"0\n"
    );
}
