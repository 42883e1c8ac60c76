//! When a call continues over a new connection.

use minca_client::{Client, ClientError, DataFolder, SpaceHandle, SyncOutcome, Visibility};
use tempfile::TempDir;
use testkit::tcp_proxy::TcpProxy;

use crate::support::clients::{NOTES, note};
use crate::support::fake_host::{Behavior, FakeHost};

/// A file of eight chunks. A chunk takes 11 messages.
const FILE_BYTES: usize = 2_000_000;

struct Fixture {
    client: Client,
    space: SpaceHandle,
    host: FakeHost,
    directory: TempDir,
}

impl Fixture {
    async fn new(behavior: Behavior) -> Fixture {
        let directory = tempfile::tempdir().unwrap();
        let client = Client::open_or_create(directory.path().join("app"), None).unwrap();
        let space = client.found("Notes", Visibility::Private).unwrap();
        let description = space.description().unwrap();
        let constitution = description.constitution().to_object_with_id();
        Fixture {
            host: FakeHost::start(constitution.into(), behavior).await,
            client,
            space,
            directory,
        }
    }

    fn add_file(&self) {
        let content = vec![7; FILE_BYTES];
        let written = self.space.write_file("app.file", "film", &mut &content[..]);
        written.unwrap();
    }

    async fn sync(&self) -> Result<Vec<SyncOutcome>, ClientError> {
        let nodes = [self.host.url()];
        self.client.manual().sync(self.space.id(), &nodes).await
    }

    async fn connections(&self) -> usize {
        self.host.space.lock().await.as_ref().unwrap().connections
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_continues_an_upload_that_the_host_keeps() {
    let fixture = Fixture::new(Behavior::DropsEvery(50)).await;
    fixture.add_file();
    fixture.sync().await.unwrap();
    assert!(fixture.connections().await > 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_gives_up_on_a_host_that_takes_the_same_chunks() {
    let fixture = Fixture::new(Behavior::ForgetsFilesEvery(30)).await;
    fixture.add_file();
    fixture.sync().await.unwrap_err();
    // A connection may send a few more chunks than its predecessor before it notices the loss.
    assert!((2..=10).contains(&fixture.connections().await));
}

#[tokio::test]
async fn a_connection_without_progress_is_not_repeated() {
    let fixture = Fixture::new(Behavior::DropsEvery(1)).await;
    fixture.space.create(NOTES, note("unsent")).unwrap();
    fixture.sync().await.unwrap_err();
    assert_eq!(fixture.connections().await, 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_continues_a_download_of_records() {
    let fixture = Fixture::new(Behavior::Normal).await;
    let notes = vec![note(&"x".repeat(30_000)); 50];
    fixture.space.create_all(NOTES, &notes).unwrap();
    fixture.sync().await.unwrap();

    let root = fixture.directory.path();
    let data = DataFolder::new(&root.join("data"), &root.join("state")).unwrap();
    let account = fixture.client.account().clone();
    let other = Client::new(data.create("Me", account, None).unwrap());
    let id = fixture.space.id();
    let mut entry = fixture.client.folder().space(id).unwrap();
    let proxy = TcpProxy::start(fixture.host.address);
    entry.nodes = vec![format!("ws://{}/peer", proxy.address())];
    other.manual().add_space(entry).unwrap();

    proxy.cut_after(1_500_000);
    let outcomes = other.sync().await.unwrap();
    assert_eq!(proxy.cuts(), 1);
    assert!(outcomes[0].result.as_ref().unwrap().received >= 50);
}
