//! Apps of every supported sync version use one host, and one space.

use minca_record::protocol::Protocol;

use super::site::{Layout, Phone, Site, assert_all_arrive, until};

/// The first phone of each pair writes a photo, which must reach both.
async fn exchange_photos(site: &mut Site, pairs: &[(Protocol, Vec<Phone>)]) {
    for (protocol, phones) in pairs {
        site.speak(*protocol);
        let photos = site.write_files(&phones[0].app, &[300_000]);
        assert_all_arrive(phones, &photos).await;
    }
}

fn assert_never_disconnected(pairs: &[(Protocol, Vec<Phone>)]) {
    for phone in pairs.iter().flat_map(|(_, phones)| phones) {
        assert_eq!(phone.app.device().welcomes, 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apps_of_all_versions_share_a_space_through_parking_and_a_handover() {
    let mut site = Site::start_with(Layout::Cluster, &["--space-idle-timeout=1s"]).await;
    let pairs = Protocol::ALL.map(|protocol| {
        site.speak(protocol);
        (protocol, site.phones(2, 20_000))
    });
    until("every app is level, and parked", async || {
        let is_level = |phone: &Phone| phone.app.device().records.matched_at().is_some();
        pairs.iter().flat_map(|(_, phones)| phones).all(is_level)
            && site.metric(&site.fronts, "minca_host_sockets_parked").await == 2 * pairs.len()
    })
    .await;

    exchange_photos(&mut site, &pairs).await;
    assert_never_disconnected(&pairs);

    let owner = site.owner().await;
    site.cluster.stop(owner).await;
    site.workers.retain(|worker| *worker != owner);
    exchange_photos(&mut site, &pairs).await;

    for (protocol, phones) in &pairs {
        site.speak(*protocol);
        let newcomers = site.phones(2, 20_000);
        until(
            "new devices have the records of their version",
            async || {
                let has_both = |phone: &Phone| phone.app.device().records.version_count() == 2;
                newcomers.iter().chain(phones).all(has_both)
            },
        )
        .await;
    }
}

/// The front-end answers the hellos of a parked socket itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parked_app_of_the_oldest_version_gets_answers_and_sends_its_file() {
    let mut site = Site::start_with(Layout::OneProcess, &["--space-idle-timeout=1s"]).await;
    site.speak(Protocol::ALL[0]);
    let photos = site.seed(&[300_000], 0).await;
    let pairs = [(Protocol::ALL[0], site.phones(2, 20_000))];
    let phones = &pairs[0].1;
    assert_all_arrive(phones, &photos).await;
    let is_parked = async || site.metric(&site.fronts, "minca_host_sockets_parked").await == 2;
    until("the apps are parked", is_parked).await;

    let before = phones[0].app.device().records.matched_at();
    until("a heartbeat is answered", async || {
        phones[0].app.device().records.matched_at() > before
    })
    .await;
    assert!(is_parked().await);
    exchange_photos(&mut site, &pairs).await;
    assert_never_disconnected(&pairs);
}
