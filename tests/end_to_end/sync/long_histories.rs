//! A long history through a whole host: upload and download.

use std::time::Duration;

use minca_record::constitution::Visibility;
use testkit::postgres_server::Server;

use crate::support::{Initiator, Kit, body, migrate_with_shards, new_account_with_space, now};

const VERSIONS: usize = 2_000;
const TIMEOUT: Duration = Duration::from_secs(120);

async fn round_trip(mut kit: Kit) {
    for initiator in Initiator::BOTH {
        let (account, space) = new_account_with_space(Visibility::Private);
        kit.host_space(&space).await;
        let mut writer = kit.device(&account, &space, initiator);
        let first = writer.create("app.note", body("first"), now()).unwrap();
        for _ in 1..VERSIONS {
            writer.edit(first.key(), body("edited"), now()).unwrap();
        }
        let reader = kit.device(&account, &space, initiator);
        for mut device in [writer, reader] {
            let mut connection = kit.connect(&mut device).await;
            connection
                .sync_until_level(&mut device, TIMEOUT)
                .await
                .unwrap();
            connection.close(&mut device).await;
            assert_eq!(device.store().len(), VERSIONS);
        }
    }
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_with_2000_versions_syncs_on_sqlite() {
    Box::pin(round_trip(Kit::start().await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_record_with_2000_versions_syncs_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    Box::pin(round_trip(
        Kit::start_with(&["--store-url", &server.url()]).await,
    ))
    .await;
}
