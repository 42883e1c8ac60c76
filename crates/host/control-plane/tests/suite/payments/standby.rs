//! A payment that the synchronous standby lacks is neither acknowledged nor signed for.

use std::sync::Arc;
use std::time::Duration;

use sqlx::{Connection, PgConnection};
use store::Store;
use store::postgres::{PostgresOptions, migrate};
use testkit::eventually;
use testkit::postgres_server::Server;

use super::{Host, account};

/// Makes commits wait for a standby that does not exist, or lets them all complete.
fn require_standby(server: &Server, is_required: bool) {
    let names = if is_required { "*" } else { "" };
    server.run_sql(&format!(
        "ALTER SYSTEM SET synchronous_standby_names = '{names}'"
    ));
    server.run_sql("SELECT pg_reload_conf()");
}

async fn until_a_commit_waits(server: &Server) {
    let mut session = PgConnection::connect(&server.url()).await.unwrap();
    let sql = "SELECT EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'SyncRep')";
    eventually!(
        sqlx::query_scalar::<_, bool>(sql)
            .fetch_one(&mut session)
            .await
            .unwrap()
    );
}

async fn start_process(server: &Server) -> Host {
    let options = PostgresOptions::new(&server.url(), 8, Duration::from_secs(3_600)).unwrap();
    let mut host = Host::start().await;
    host.store = Arc::new(Store::open_postgres(&options).await.unwrap());
    host.restart();
    host
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_webhook_and_a_status_wait_for_the_synchronous_standby() {
    for is_status in [false, true] {
        let mut server = Server::start();
        let options = PostgresOptions::new(&server.url(), 8, Duration::from_secs(60)).unwrap();
        migrate(&options, Some(1)).await.unwrap();
        let first = start_process(&server).await;
        first
            .deliver_all(&first.charge(account(), 500, false).events)
            .await;
        let event = &first.charge(account(), 700, false).events[0];
        // The restart applies the setting before the next commit.
        require_standby(&server, true);
        server.stop();
        server.start_again();
        let first = start_process(&server).await;
        tokio::select! {
            status = first.deliver(event) => panic!("the webhook was answered with {status}"),
            () = until_a_commit_waits(&server) => {}
        }

        // Another restart makes the payment visible, although the standby still lacks it.
        server.stop();
        server.start_again();
        let second = start_process(&server).await;
        assert_eq!(second.cents(account()).await, Some(1_200));
        let mut request = Box::pin(async {
            if is_status {
                assert_eq!(second.status(account()).await["balance"], 12_000_000);
            } else {
                assert_eq!(second.deliver(event).await, 200);
            }
        });
        tokio::select! {
            () = &mut request => panic!("the request was answered"),
            () = until_a_commit_waits(&server) => require_standby(&server, false),
        }
        request.await;
    }
}
