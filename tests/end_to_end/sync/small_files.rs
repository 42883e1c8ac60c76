//! Small files share round trips, and neither wait for a large download nor starve it.

use std::time::Duration;

use futures::future::join_all;
use minca_client::SpaceHandle;
use minca_record::files::FileRef;
use testkit::eventually;
use testkit::tcp_proxy::TcpProxy;

use super::watch::{Pair, Watch, until_synced};
use crate::support::{FREE_HOSTING, Kit};

const COUNT: usize = 150;
const SMALL: usize = 2_000;
/// The proxy counts too many round trips if a busy device takes longer than this to respond.
const LATENCY: Duration = Duration::from_millis(400);

/// Alice's space on a host behind a proxy. Bob has joined it.
struct Album {
    pair: Box<Pair>,
    proxy: TcpProxy,
    _kit: Kit,
}

impl Album {
    async fn start(bytes_per_second: u32) -> Album {
        let kit = Kit::start_with(FREE_HOSTING).await;
        let proxy = TcpProxy::start_with_bandwidth(kit.host().address(), bytes_per_second);
        let pair = Box::pin(Pair::new(&[format!("http://{}", proxy.address())])).await;
        Album {
            pair,
            proxy,
            _kit: kit,
        }
    }

    /// Uploads files of these lengths from Alice's device.
    async fn upload(&self, lengths: &[usize]) -> Vec<FileRef> {
        let space = self.pair.alice.space(self.pair.space).unwrap();
        let attach = |length: &usize| {
            let written = space.write_file("app.file", "photo", &mut &vec![7; *length][..]);
            written.unwrap().1.reference
        };
        let files = lengths.iter().map(attach).collect();
        space.until_synced().await.unwrap();
        files
    }

    fn on_bob(&self) -> SpaceHandle {
        self.pair.bob.space(self.pair.space).unwrap()
    }

    fn add_mirror(&self) {
        let mirror = self.pair.directory.path().join("mirror");
        self.pair.bob.folder().add_mirror(&mirror).unwrap();
    }

    /// Returns the round trips that `work` takes over a distant link.
    async fn round_trips(&self, work: impl Future) -> u32 {
        self.proxy.set_latency(LATENCY);
        let before = self.proxy.traffic();
        work.await;
        self.proxy.set_latency(Duration::ZERO);
        (self.proxy.traffic() - before).trips / 2
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_calls_share_round_trips_with_and_without_a_background_sync() {
    let album = Album::start(u32::MAX).await;
    let space = album.on_bob();
    for _ in 0..2 {
        let files = album.upload(&[SMALL; COUNT]).await;
        space.until_synced().await.unwrap();

        let download = async |file| space.download_file(file).await.unwrap();
        let trips = album.round_trips(join_all(files.into_iter().map(download)));
        let trips = trips.await;
        assert!(trips < 30, "{trips}");
        assert_eq!(space.absent_files().unwrap(), []);

        until_synced(&Watch::start(album.pair.bob.clone()), album.pair.space).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_gets_small_files_in_few_round_trips() {
    let album = Album::start(u32::MAX).await;
    album.upload(&[SMALL; COUNT]).await;
    album.add_mirror();
    let space = album.on_bob();

    let trips = album.round_trips(Box::pin(space.sync())).await;
    assert!(trips < 30, "{trips}");
    assert_eq!(space.absent_files().unwrap(), []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mirror_gets_a_new_small_file_during_a_large_download() {
    let album = Album::start(1_000_000).await;
    let film = album.upload(&[12_000_000]).await;
    album.add_mirror();
    let before = album.proxy.traffic();
    let _bob = Watch::start(album.pair.bob.clone());
    eventually!((album.proxy.traffic() - before).down > 500_000);

    let photo = album.upload(&[SMALL]).await[0];
    let space = album.on_bob();
    eventually!(space.missing_chunks(photo, &(0..1)).unwrap() == 0);
    assert_eq!(space.absent_files().unwrap(), film);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_joins_a_large_download_and_outlives_its_cancellation() {
    let album = Album::start(2_000_000).await;
    let files = album.upload(&[6_000_000, SMALL, 600_000]).await;
    let space = album.on_bob();
    space.until_synced().await.unwrap();
    let before = album.proxy.traffic();
    let connections = album.proxy.connections();

    let mut last = Box::pin(space.download_file(files[2]));
    let small = async {
        eventually!((album.proxy.traffic() - before).down > 100_000);
        space.download_file(files[1]).await.unwrap();
        assert!(futures::poll!(&mut last).is_pending());
    };
    tokio::select! {
        result = space.download_file(files[0]) => panic!("{result:?}"),
        () = small => {}
    }
    last.await.unwrap();

    assert_eq!(space.absent_files().unwrap(), [files[0]]);
    assert_eq!(album.proxy.connections(), connections + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_concurrent_call_fails_without_a_host() {
    let album = Album::start(u32::MAX).await;
    let files = album.upload(&[SMALL; 3]).await;
    let space = album.on_bob();
    space.until_synced().await.unwrap();
    drop(album.proxy);

    let results = join_all(files.iter().map(|file| space.download_file(*file))).await;
    assert!(results.iter().all(Result::is_err));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_files_do_not_starve_a_larger_one() {
    let album = Album::start(200_000).await;
    let larger = album.upload(&[270_000]).await[0];
    let small = album.upload(&[20_000; 80]).await;
    let space = album.on_bob();
    space.until_synced().await.unwrap();

    tokio::select! {
        biased;
        result = space.download_file(larger) => result.unwrap(),
        _ = join_all(small.iter().map(|file| space.download_file(*file))) => {}
    }
    assert!(space.absent_files().unwrap().len() > 32);
}
