//! Postgres loses commits under a running `holdfast serve`.

use admin::CarriedView;
use holdfast::admin_client::AdminClient;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_record::constitution::Visibility;
use tempfile::TempDir;
use testkit::postgres_server::Server;
use testkit::{eventually, eventually_eq};

use super::ROLLBACKS;
use crate::support::{
    LOG, RunningHost, WAIT, add_space, body, expect_success, holdfast, migrate_with_shards,
    new_account_with_space, new_device, now, scrape_metrics,
};

struct Deployment {
    host: RunningHost,
    server: Server,
    folder: TempDir,
}

impl Deployment {
    async fn start(flags: &[&str]) -> Deployment {
        let server = Server::start();
        migrate_with_shards(&server, 4).await;
        let folder = tempfile::tempdir().unwrap();
        let host = RunningHost::start(
            folder.path(),
            &[&["--store-url", &server.url()], flags].concat(),
        );
        Deployment {
            host,
            server,
            folder,
        }
    }

    /// Hosts a new space and returns a device in it.
    async fn add_space(&self) -> Replica {
        let (account, space) = new_account_with_space(Visibility::Private);
        add_space(holdfast(self.folder.path(), "carry add"), &space);
        let document = format!("bucket/host/carried/{}.json", space.id());
        eventually!(self.folder.path().join(&document).exists());
        new_device(&account, &space)
    }

    /// Waits until the host has written this many segments.
    async fn until_flushed(&self, count: usize) {
        let line = format!("minca_host_segments_written_total {count}\n");
        eventually!(
            scrape_metrics(self.host.metrics_address)
                .await
                .contains(&line)
        );
    }

    async fn sync(&self, device: &mut Replica) -> Option<Connection> {
        let opened = Connection::open(&self.host.url, device, Options::default());
        let mut connection = opened.await.ok()?;
        connection.sync_until_level(device, WAIT).await.ok()?;
        Some(connection)
    }

    async fn write(&self, device: &mut Replica) -> Connection {
        device.create("app.note", body("text"), now()).unwrap();
        self.sync(device).await.unwrap()
    }

    /// Syncs as soon as the host allows it, slowly enough for its handshake rate limit.
    async fn resync(&self, device: &mut Replica) {
        eventually!(
            self.sync(device).await.is_some() || {
                tokio::time::sleep(std::time::Duration::from_millis(300)).await;
                false
            }
        );
    }

    /// The number of versions in the database.
    async fn versions(&self) -> Option<u64> {
        let client = AdminClient::new(self.folder.path());
        let spaces = client.get::<Vec<CarriedView>>("/admin/spaces");
        Some(spaces.await.ok()?.iter().map(|space| space.versions).sum())
    }

    async fn assert_rollbacks(&self, count: u32) {
        let metrics = scrape_metrics(self.host.metrics_address).await;
        assert!(metrics.contains(&format!("{ROLLBACKS} {count}\n")));
        let log = std::fs::read_to_string(self.folder.path().join(LOG)).unwrap();
        assert_eq!(log.contains("rollback detected"), count > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_resends_versions_lost_in_a_failover_or_snapshot_revert() {
    let mut deployment = Deployment::start(&[]).await;
    let mut device = deployment.add_space().await;
    deployment.write(&mut device).await;
    deployment.server.base_backup();
    deployment.write(&mut device).await;

    // A crash loses nothing.
    deployment.server.crash();
    deployment.server.start_again();
    deployment.resync(&mut device).await;
    deployment.assert_rollbacks(0).await;

    expect_success(&mut holdfast(deployment.folder.path(), "bucket pause"));
    for (count, roll_back) in (1..).zip([Server::revert_to_snapshot, Server::fail_over]) {
        roll_back(&mut deployment.server);
        // The first sync that succeeds must have uploaded the lost version.
        deployment.resync(&mut device).await;
        assert_eq!(deployment.versions().await, Some(2));
        deployment.assert_rollbacks(count).await;
        let metrics = scrape_metrics(deployment.host.metrics_address).await;
        assert!(metrics.contains("\nminca_host_maintenance_paused 1"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_device_is_disconnected_when_a_dump_is_restored_in_place() {
    let deployment = Deployment::start(&[]).await;
    let mut device = deployment.add_space().await;
    deployment.server.dump();
    let mut idle = deployment.write(&mut device).await;
    deployment.server.restore_dump();
    let closed = idle.drive(&mut device, WAIT, |_| false).await.unwrap_err();
    assert!(closed.to_string().contains("1001"), "{closed}");
    deployment.resync(&mut device).await;
    assert_eq!(deployment.versions().await, Some(1));
    deployment.assert_rollbacks(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backed_up_versions_and_spaces_are_recovered_without_a_device() {
    let mut deployment = Deployment::start(&["--bucket-flush-interval=1s"]).await;
    let mut first = deployment.add_space().await;
    deployment.server.base_backup();
    deployment.write(&mut first).await;
    let mut second = deployment.add_space().await;
    deployment.write(&mut second).await;
    deployment.until_flushed(2).await;

    deployment.server.fail_over();
    eventually_eq!(deployment.versions().await, Some(2));
    deployment.assert_rollbacks(1).await;

    // Repeat with the host killed as well. The backup still contains the host's leases.
    deployment.host.kill();
    deployment.server.revert_to_snapshot();
    let flags = ["--store-url", &deployment.server.url()];
    deployment.host = RunningHost::start(deployment.folder.path(), &flags);
    eventually_eq!(deployment.versions().await, Some(2));
    deployment.assert_rollbacks(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_process_survives_a_database_outage_and_takes_over() {
    let mut deployment = Deployment::start(&["--lease-ttl=5s"]).await;
    let active = deployment.folder.path();
    let folder = tempfile::tempdir().unwrap();
    std::fs::copy(active.join("host.key"), folder.path().join("host.key")).unwrap();
    let url = format!("--store-url={}", deployment.server.url());
    let bucket = format!("--bucket-folder={}", active.join("bucket").display());
    let mut device = deployment.add_space().await;
    let second = RunningHost::start(folder.path(), &[&url, &bucket, "--lease-ttl=5s"]);
    deployment.server.crash();
    deployment.host.kill();
    deployment.host = second;
    deployment.server.start_again();
    device.create("app.note", body("text"), now()).unwrap();
    deployment.resync(&mut device).await;
    deployment.assert_rollbacks(0).await;
}
