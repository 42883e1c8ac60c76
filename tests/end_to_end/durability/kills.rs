//! Everything that a host acknowledged survives SIGKILL.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness};
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::CHUNK_SIZE;
use minca_record::url::NodeUrl;

use crate::support::{
    RunningHost, WAIT, add_space, body, content, holdfast, kill_count, new_account_with_space,
    new_device, now, write_file_record,
};

fn serve(folder: &Path) -> RunningHost {
    RunningHost::start(folder, &["--bucket-flush-interval", "1s"])
}

/// Pushes records, kills the host once `should_kill` returns true, and returns the acknowledged
/// ids.
async fn write_until_killed(
    url: &NodeUrl,
    device: &mut Replica,
    should_kill: impl Fn(&Replica, Did) -> bool,
    host: RunningHost,
) -> Vec<ContentId> {
    let mut connection = Connection::open(url, device, Options::default())
        .await
        .unwrap();
    let node = connection.node();
    let mut written = Vec::new();
    let mut host = Some(host);
    for n in 0..100_000 {
        let version = device
            .create("app.note", body(&format!("{n}")), now())
            .unwrap();
        written.push(version.id());
        let pushed = connection.push(device, &version).await;
        let driven = connection
            .drive(device, Duration::from_millis(1), |_| false)
            .await;
        let is_due = should_kill(device, node);
        if is_due && let Some(host) = host.take() {
            host.kill();
        }
        let is_disconnected = matches!(driven, Err(error) if !matches!(error, minca_client::advanced::connection::ConnectionError::TimedOut { .. }));
        if is_disconnected || pushed.is_err() {
            break;
        }
    }
    written.retain(|id| device.store().confirmations().is_stored_by(id, &node));
    written
}

/// Syncs a new, empty device from the host.
async fn sync_new_device(url: &NodeUrl, account: &Account, space: &Space) -> Replica {
    let mut device = new_device(account, space);
    let mut connection = Connection::open(url, &mut device, Options::default())
        .await
        .unwrap();
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    connection.close(&mut device).await;
    device
}

async fn kill_repeatedly(should_kill: impl Fn(usize, &Replica, Did) -> bool) {
    let folder = tempfile::tempdir().unwrap();
    let (account, space) = new_account_with_space(Visibility::Private);
    add_space(holdfast(folder.path(), "carry add"), &space);
    let mut acknowledged: Vec<ContentId> = Vec::new();
    for kill in 0..kill_count() {
        let host = serve(folder.path());
        let url = host.url.clone();
        let mut device = new_device(&account, &space);
        let started = std::time::Instant::now();
        let stored = write_until_killed(
            &url,
            &mut device,
            |device, node| should_kill(kill, device, node) || started.elapsed() > WAIT,
            host,
        )
        .await;
        acknowledged.extend(stored);

        // Checking after every fourth kill is enough, because the check is cumulative.
        if kill % 4 == 3 || kill + 1 == kill_count() {
            let host = serve(folder.path());
            let fresh = sync_new_device(&host.url, &account, &space).await;
            for id in &acknowledged {
                assert!(
                    fresh.store().contains(id),
                    "acknowledged and lost after {} kills",
                    kill + 1
                );
            }
            host.kill();
        }
    }
    assert!(
        acknowledged.len() >= kill_count(),
        "too few versions were acknowledged before the kills"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_versions_survive_kills_at_random_points() {
    let random: Vec<u8> = (0..kill_count())
        .map(|_| {
            minca_client::advanced::identity::randomness::random_bytes::<1>(&mut SystemRandomness)
                .unwrap()[0]
        })
        .collect();
    kill_repeatedly(|kill, device, _| device.store().len() > 2 + usize::from(random[kill]) / 2)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_versions_survive_kills_right_after_the_acknowledgement() {
    kill_repeatedly(|kill, device, node| {
        let own = device.device().did();
        device.store().len() - device.store().confirmations().unconfirmed().len() > kill % 7
            && node != own
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_during_an_upload_refetches_only_the_parts_in_flight() {
    const MEBIBYTE: usize = 1 << 20;
    /// Four parts of 5 MiB.
    const CHUNKS_IN_FLIGHT: usize = 4 * 20;

    let folder = tempfile::tempdir().unwrap();
    let (account, space) = new_account_with_space(Visibility::Private);
    add_space(holdfast(folder.path(), "carry add"), &space);
    let mut device = new_device(&account, &space);
    let film = content(100 * MEBIBYTE);
    let (_, film) = write_file_record(&mut device, "app.file", "a film", &mut &film[..], now());
    let chunks = film.reference.size.div_ceil(CHUNK_SIZE) as usize;

    let mut served = 0;
    let mut is_stored = false;
    let mut killed = 0;
    while !is_stored {
        let mut host = Some(serve(folder.path()));
        let url = host.as_ref().unwrap().url.clone();
        let options = Options::default();
        let mut connection = Connection::open(&url, &mut device, options).await.unwrap();
        let node = connection.node();

        // Varies the position of the kill within a part.
        let kill_after = 101 + 7 * killed;
        let mut served_here = 0;
        let watch = |device: &Replica| {
            let chunks_served = device.sync().chunks_served(&node, &film.reference.id);
            served_here = chunks_served.max(served_here);
            if chunks_served >= kill_after
                && let Some(host) = host.take()
            {
                host.kill();
                killed += 1;
            }
        };

        let stored = connection.serve_until_stored(
            &mut device,
            std::slice::from_ref(&film.reference),
            WAIT,
            watch,
        );
        is_stored = stored.await.is_ok();
        served += served_here;

        if let Some(host) = host.take() {
            host.kill();
        }
    }

    assert!(killed > 2);
    let refetched = served - chunks;
    assert!(
        refetched <= CHUNKS_IN_FLIGHT * killed,
        "{refetched} chunks after {killed} kills"
    );
}

#[test]
fn a_missing_host_key_is_not_regenerated_when_data_exists() {
    let folder = tempfile::tempdir().unwrap();
    let (_, space) = new_account_with_space(Visibility::Public);
    add_space(holdfast(folder.path(), "carry add"), &space);
    serve(folder.path()).kill();
    std::fs::remove_file(folder.path().join("host.key")).unwrap();
    let again = holdfast(folder.path(), "serve")
        .args(["--listen", "127.0.0.1:0"])
        .stdout(Stdio::null())
        .status()
        .unwrap();
    assert!(!again.success());
    assert!(!folder.path().join("host.key").exists());
}
