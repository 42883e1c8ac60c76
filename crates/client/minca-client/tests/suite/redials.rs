//! When a call continues over a new connection.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::SeqCst;

use futures::future::join_all;
use minca_client::{Client, ClientError, DataFolder, Notice, SpaceHandle, SyncOutcome, Visibility};
use tempfile::TempDir;
use testkit::tcp_proxy::TcpProxy;
use tokio::io::{AsyncReadExt, copy};
use tokio::net::{TcpListener, TcpStream};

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

    /// Returns another device of the account, which has the space with the hosts at `addresses`.
    fn other_device(&self, addresses: &[SocketAddr]) -> Client {
        let root = self.directory.path();
        let data = DataFolder::new(&root.join("data"), &root.join("state")).unwrap();
        let account = self.client.account().clone();
        let other = Client::new(data.create("Me", account, None).unwrap());

        let mut entry = self.client.folder().space(self.space.id()).unwrap();
        let urls = addresses
            .iter()
            .map(|address| format!("ws://{address}/peer"));
        entry.nodes = urls.collect();
        other.manual().add_space(entry).unwrap();
        other
    }

    fn connections(&self) -> usize {
        self.host.hosted().connections.load(SeqCst)
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_continues_an_upload_that_the_host_keeps() {
    let fixture = Fixture::new(Behavior::DropsEvery(50)).await;
    fixture.add_file();
    fixture.sync().await.unwrap();
    assert!(fixture.connections() > 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_gives_up_on_a_host_that_takes_the_same_chunks() {
    let fixture = Fixture::new(Behavior::ForgetsFilesEvery(30)).await;
    fixture.add_file();
    fixture.sync().await.unwrap_err();
    // A connection may send a few more chunks than its predecessor before it notices the loss.
    assert!((2..=10).contains(&fixture.connections()));
}

#[tokio::test]
async fn a_connection_without_progress_is_not_repeated() {
    let fixture = Fixture::new(Behavior::DropsEvery(1)).await;
    fixture.space.create(NOTES, note("unsent")).unwrap();
    fixture.sync().await.unwrap_err();
    assert_eq!(fixture.connections(), 1);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_sync_continues_a_download_of_records() {
    let fixture = Fixture::new(Behavior::Normal).await;
    let notes = vec![note(&"x".repeat(30_000)); 50];
    fixture.space.create_all(NOTES, &notes).unwrap();
    fixture.sync().await.unwrap();

    let proxy = TcpProxy::start(fixture.host.address);
    let other = fixture.other_device(&[proxy.address()]);

    proxy.cut_after(1_500_000);
    let outcomes = other.sync().await.unwrap();
    assert_eq!(proxy.cuts(), 1);
    assert!(outcomes[0].result.as_ref().unwrap().received >= 50);
}

/// Forwards one connection until `server` has sent `bytes`, and refuses all later ones.
async fn forward_once(server: SocketAddr, bytes: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (device, _) = listener.accept().await.unwrap();
        drop(listener);

        let (mut from_device, mut to_device) = device.into_split();
        let (from_host, mut to_host) = TcpStream::connect(server).await.unwrap().into_split();
        let mut from_host = from_host.take(bytes);
        tokio::select! {
            _ = copy(&mut from_device, &mut to_host) => {}
            _ = copy(&mut from_host, &mut to_device) => {}
        }
    });
    address
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_failed_redial_causes_no_warning_about_gaps() {
    let fixture = Fixture::new(Behavior::Normal).await;
    let notes = vec![note(&"x".repeat(30_000)); 50];
    fixture.space.create_all(NOTES, &notes).unwrap();
    fixture.sync().await.unwrap();
    let description = fixture.space.description().unwrap();
    let constitution = description.constitution().to_object_with_id();
    let empty_host = FakeHost::with_key_seed(201, Behavior::Normal).await;
    empty_host.host_space(constitution.into());
    let interrupted = forward_once(fixture.host.address, 1_500_000).await;
    let other = fixture.other_device(&[interrupted, empty_host.address]);

    other.sync().await.unwrap();

    let notes = other
        .space(fixture.space.id())
        .unwrap()
        .records(NOTES)
        .unwrap();
    assert!((1..50).contains(&notes.len()), "{}", notes.len());
    let notices = other.take_notices();
    let is_gap = |notice: &Notice| matches!(notice, Notice::Gaps(..));
    assert!(!notices.iter().any(is_gap), "{notices:?}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn concurrent_downloads_try_an_unreachable_host_once() {
    let fixture = Fixture::new(Behavior::Normal).await;
    let write = |number: u8| {
        let content = [number; 5000];
        let written = fixture
            .space
            .write_file("app.file", "photo", &mut &content[..]);
        written.unwrap().1.reference
    };
    let files: Vec<_> = (0..10).map(write).collect();
    fixture.sync().await.unwrap();
    let proxy = TcpProxy::start(fixture.host.address);
    let other = fixture.other_device(&[proxy.address()]);
    other.sync().await.unwrap();
    let space = other.space(fixture.space.id()).unwrap();
    proxy.reset();
    let before = proxy.connections();

    let results = join_all(files.iter().map(|file| space.download_file(*file))).await;

    for result in results {
        assert_matches!(result, Err(ClientError::FileUnavailable(_)));
    }
    assert_eq!(proxy.connections() - before, 1);
}
