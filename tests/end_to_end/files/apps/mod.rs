//! The reference client gets all its files despite slow links, restarts and outages.

mod site;
mod versions;

use std::time::Duration;

use minca_client::advanced::connection::{Connection, Options};
use minca_record::constitution::Visibility;
use minca_record::files::FileRef;
use tokio::time::{Instant, sleep, sleep_until};

use self::site::{Layout, Phone, Site, assert_all_arrive, until, until_downloading};
use crate::support::{WAIT, content, new_account_with_space, new_device, now, write_file_record};

/// Defines a module that runs a scenario on both layouts.
macro_rules! on_both_layouts {
    ($($scenario:ident),* $(,)?) => {$(
        mod $scenario {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn on_one_process() {
                Box::pin(super::$scenario(super::Layout::OneProcess)).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn on_a_cluster() {
                Box::pin(super::$scenario(super::Layout::Cluster)).await;
            }
        }
    )*};
}

on_both_layouts!(
    a_file_opens_during_an_upload,
    downloads_survive_a_restart_of_everything,
    downloads_survive_a_link_that_stops,
    pictures_arrive_during_the_first_download,
);

/// Starts phones whose background pass will take about 20 s.
async fn start_downloads(site: &mut Site, count: usize) -> (Vec<Phone>, Vec<FileRef>) {
    let files = site.seed(&[600_000; 12], 0).await;
    let phones = site.phones(count, 4_000);
    until_downloading(&phones, &files).await;
    (phones, files)
}

async fn a_file_opens_during_an_upload(layout: Layout) {
    let mut site = Site::start(layout).await;
    let pictures = site.seed(&[100_000; 3], 0).await;
    let phones = site.phones(2, 1_000);
    let mut photos = Vec::new();
    for phone in &phones {
        let mut device = phone.app.device();
        pictures.iter().for_each(|file| device.files.skip(*file));
    }
    for phone in &phones {
        until("the phone has the records", async || {
            phone.app.device().records.version_count() >= pictures.len()
        })
        .await;
    }
    for phone in &phones {
        photos.extend(site.write_files(&phone.app, &[2_000_000, 2_000_000, 30_000, 30_000]));
    }
    for phone in &phones {
        let mut device = phone.app.device();
        photos.iter().for_each(|file| device.files.skip(*file));
    }

    for picture in &pictures {
        sleep(Duration::from_secs(4)).await;
        for phone in &phones {
            phone.app.device().open(*picture);
        }
    }
    assert_all_arrive(&phones, &pictures).await;
    site.until_stored().await;
}

/// The host is back after 5 s.
async fn downloads_survive_a_restart_of_everything(layout: Layout) {
    let mut site = Site::start(layout).await;
    let (phones, files) = start_downloads(&mut site, 10).await;
    let mut nodes = [&site.fronts[..], &site.workers].concat();
    nodes.dedup();
    let back_at = Instant::now() + Duration::from_secs(5);
    site.cluster.stop_all(&nodes).await;
    sleep_until(back_at).await;
    site.cluster.start_all(&nodes).await;
    assert_all_arrive(&phones, &files).await;
}

async fn downloads_survive_a_link_that_stops(layout: Layout) {
    let mut site = Site::start(layout).await;
    let (phones, files) = start_downloads(&mut site, 4).await;
    phones.iter().for_each(|phone| phone.link.blackhole());
    sleep(Duration::from_secs(20)).await;
    phones.iter().for_each(|phone| phone.link.heal());
    assert_all_arrive(&phones, &files).await;
}

async fn pictures_arrive_during_the_first_download(layout: Layout) {
    let mut site = Site::start(layout).await;
    let pictures = site.seed(&[100_000; 6], 1_000).await;
    let phones = site.phones(2, 1_000);
    // The background pass must fetch the others.
    for picture in &pictures[..3] {
        sleep(Duration::from_secs(4)).await;
        for phone in &phones {
            phone.app.device().open(*picture);
        }
    }
    assert_all_arrive(&phones, &pictures).await;
}

/// The first photo arrives within a request's lifetime, and the others take several.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn photos_reach_a_phone_that_asks_while_another_uploads_them() {
    let mut site = Site::start(Layout::OneProcess).await;
    let readers = site.phones(2, 20_000);
    let writer = site.phones(1, 1_000).remove(0);
    let photos = site.write_files(&writer.app, &[500_000, 30_000, 4_000_000]);
    assert_all_arrive(&readers, &photos).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn photos_reach_a_phone_that_asks_while_they_are_queued() {
    let mut site = Site::start(Layout::OneProcess).await;
    let readers = site.phones(2, 20_000);
    let writer = site.phones(1, 1_000).remove(0);
    let photos = site.write_files(&writer.app, &[800_000; 6]);
    assert_all_arrive(&readers, &photos).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_photo_arrives_although_the_link_stopped_before_the_first_request() {
    let mut site = Site::start(Layout::OneProcess).await;
    let photos = site.seed(&[400_000], 0).await;
    let phones = site.phones(2, 4_000);
    for phone in &phones {
        phone.app.device().files.skip(photos[0]);
    }
    until("the phones have the records", async || {
        let has_records = |phone: &Phone| phone.app.device().records.is_synced();
        phones.iter().all(has_records)
    })
    .await;

    for phone in &phones {
        phone.link.blackhole();
        phone.app.device().open(photos[0]);
    }
    until("the phones have given up", async || {
        let is_blocked = |phone: &Phone| phone.app.device().files.failures().blocks > 0;
        phones.iter().all(is_blocked)
    })
    .await;
    phones.iter().for_each(|phone| phone.link.heal());
    assert_all_arrive(&phones, &photos).await;
}

/// Each phone's connection is reset while its next request, or the first frame of the reply, is on
/// its way.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_survive_a_change_of_network() {
    let mut site = Site::start(Layout::OneProcess).await;
    let files = site.seed(&[2_000; 100], 0).await;
    let phones = site.phones(6, 4_000);
    until_downloading(&phones, &files).await;
    phones.iter().for_each(|phone| phone.link.cut());
    assert_all_arrive(&phones, &files).await;
    for phone in &phones {
        let welcomes = phone.app.device().welcomes;
        assert!(welcomes <= 3, "{welcomes} welcomes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_survive_the_death_of_their_worker() {
    let mut site = Site::start(Layout::Cluster).await;
    let (phones, files) = start_downloads(&mut site, 16).await;
    let owner = site.owner().await;
    site.cluster.kill(owner);
    assert_all_arrive(&phones, &files).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_survive_a_worker_that_hangs_briefly() {
    let mut site = Site::start(Layout::Cluster).await;
    let (phones, files) = start_downloads(&mut site, 4).await;
    let owner = site.owner().await;
    site.cluster.pause(owner);
    sleep(Duration::from_secs(7)).await;
    site.cluster.resume(owner);
    assert_all_arrive(&phones, &files).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downloads_survive_a_rolling_restart_of_the_front_ends() {
    let mut site = Site::start(Layout::Cluster).await;
    let (phones, files) = start_downloads(&mut site, 16).await;
    for front in site.fronts.clone() {
        site.cluster.stop(front).await;
        site.cluster.start(front).await;
        sleep(Duration::from_secs(4)).await;
    }
    assert_all_arrive(&phones, &files).await;
}

/// The link needs over 30 s for a chunk, so the client gives up on every attempt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_that_is_too_slow_for_a_file_does_not_redial_in_a_loop() {
    let mut site = Site::start(Layout::OneProcess).await;
    site.seed(&[250_000], 0).await;
    let phones = site.phones(2, 64);
    sleep(Duration::from_secs(170)).await;
    for phone in &phones {
        let device = phone.app.device();
        assert!(device.files.failures().timeouts > 0);
        assert!(device.welcomes <= 2, "{} welcomes", device.welcomes);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_clients_get_their_files_after_a_minute_without_workers() {
    let mut site = Site::start(Layout::Cluster).await;
    let files = site.seed(&[600_000; 12], 0).await;
    let (account, space) = new_account_with_space(Visibility::Private);
    site.host(space.constitution()).await;
    let url = site.cluster[site.fronts[0]].url();
    let mut writer = new_device(&account, &space);
    let (version, file) =
        write_file_record(&mut writer, "app.file", "a", &mut &content(9)[..], now());
    let opened = Connection::open(&url, &mut writer, Options::default()).await;
    let mut connection = opened.unwrap();
    connection.push(&mut writer, &version).await.unwrap();
    let stored = [file.reference];
    let served = connection.serve_until_stored(&mut writer, &stored, WAIT, |_| {});
    served.await.unwrap();
    let mut reader = new_device(&account, &space);
    let opened = Connection::open(&url, &mut reader, Options::default()).await;
    let mut connection = opened.unwrap();
    let synced = connection.sync_until_level(&mut reader, WAIT).await;
    synced.unwrap();

    // The first phones are in the middle of a reply. The others keep their sockets, and start their
    // passes during the outage.
    let mut phones = site.phones(2, 4_000);
    until_downloading(&phones, &files).await;
    phones.extend(site.phones(2, 4_000));
    until("the phones have the records", async || {
        let has_records = |phone: &Phone| phone.app.device().records.is_synced();
        phones.iter().all(has_records)
    })
    .await;
    let workers = site.workers.clone();
    site.cluster.stop_all(&workers).await;

    let outage = async {
        sleep(Duration::from_secs(60)).await;
        site.cluster.start_all(&workers).await;
    };
    let patience = Duration::from_secs(30);
    let fetch = connection.fetch_file(&mut reader, file.reference, None, patience, |_| {});
    let ((), fetched) = tokio::join!(Box::pin(outage), Box::pin(fetch));
    fetched.unwrap();
    assert_all_arrive(&phones, &files).await;
}
