//! Hosting an account's spaces with `holdfast member host use`.

use control_plane::jobs::SweepReport;
use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_client::advanced::hosts::HostClient;
use minca_client::advanced::hosts::account_spaces;
use minca_client::advanced::hosts::close_carry_space;
use minca_client::advanced::hosts::list_hosts;
use minca_hosting::constants::PASSES;
use minca_record::json::Object;
use server::roles::LinkKind;
use server::storage::recovery;

use crate::support::{
    FREE_HOSTING, Kit, delete_database, edit_carry_space, member, now, open_folder,
    register_secrets, sweep, try_member,
};

async fn sync_two_devices(link: LinkKind) {
    let mut kit = Kit::start_with_link(link, &[]).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let [first, second, card] = ["first", "second", "card"].map(|name| temporary.path().join(name));
    let card = card.to_str().unwrap();

    member(&first, &["init"]).await;
    let founded = member(&first, &["found", "Notes", "--json"]).await;
    let founded: serde_json::Value = serde_json::from_str(&founded).unwrap();
    let notes = founded["id"].as_str().unwrap();
    member(&first, &["write", "app.note", "\"from the first\""]).await;
    member(&first, &["card", card, "--with-account"]).await;
    member(&first, &["host", "use", &url]).await;

    member(&second, &["join", card]).await;
    member(&second, &["host", "use", &url]).await;
    assert!(member(&second, &["list"]).await.contains("from the first"));
    member(&second, &["write", "app.note", "\"from the second\""]).await;
    // A space that only the second device knows is hosted too.
    member(&second, &["found", "Films"]).await;
    member(&second, &["host", "use", &url]).await;

    member(&first, &["sync"]).await;
    let listed = member(&first, &["list", "--space", notes]).await;
    assert!(listed.contains("from the second"), "{listed}");
    assert!(member(&first, &["spaces"]).await.contains("Films"));
    let status = member(&first, &["host", "status"]).await;
    assert!(status.contains("spaces   3"), "{status}");
    for folder in [&first, &second] {
        register_secrets(&mut kit, folder);
    }

    member(&first, &["host", "leave", &url]).await;
    let refused = try_member(&second, &["sync", "--space", notes]).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("1 of 1 syncs"), "{refused}");
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_never_online_together_sync_over_a_channel_link() {
    sync_two_devices(LinkKind::Channel).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn devices_never_online_together_sync_over_a_grpc_link() {
    sync_two_devices(LinkKind::Grpc).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscriptions_and_their_spaces_are_restored_from_the_key_and_bucket() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let [first, second, card] = ["first", "second", "card"].map(|name| temporary.path().join(name));
    let card = card.to_str().unwrap();
    member(&first, &["init"]).await;
    member(&first, &["found", "Notes"]).await;
    member(&first, &["write", "app.note", "\"kept\""]).await;
    member(&first, &["card", card, "--with-account"]).await;
    member(&first, &["host", "use", &url]).await;
    let film = temporary.path().join("film");
    std::fs::write(&film, vec![7; 300_000]).unwrap();
    let put = ["file", "put", film.to_str().unwrap(), "--json"];
    let put: serde_json::Value = serde_json::from_str(&member(&first, &put).await).unwrap();
    register_secrets(&mut kit, &first);
    kit.stop().await;

    delete_database(&kit);
    let restored = recovery::restore(&kit.config(), false).await.unwrap();
    // The registry, the carry space and the notes.
    assert_eq!((restored.listed, restored.scheduled), (3, 3));
    assert_eq!(
        (restored.subscriptions, restored.restored_subscriptions),
        (1, 1)
    );
    assert_eq!(restored.unreadable, 0);
    kit.restart().await;

    // All references are rebuilt before the sweep may orphan a space.
    let report = sweep(&kit).await;
    let nothing = SweepReport {
        ran: true,
        ..SweepReport::default()
    };
    assert_eq!(report, nothing);
    let folder = open_folder(&first);
    let registry = account_spaces::registry(folder.account()).unwrap().id();
    let registry = folder.replica(&folder.space(registry).unwrap()).unwrap();
    let [used] = &list_hosts(&registry)[..] else {
        panic!("expected one host");
    };
    let client = HostClient::new(&kit.http_url());
    let response = client
        .subscription(used.host, used.subscription_key())
        .status()
        .await;
    let status = response.unwrap().status;
    assert!(status.is_carrying);
    assert_eq!(status.spaces, 2);

    kit.until_restored(3).await;
    let node = kit.node_url();
    member(&second, &["join", card]).await;
    member(&second, &["sync", "--node", &node]).await;
    assert!(member(&second, &["list"]).await.contains("kept"));
    let key = put["key"].as_str().unwrap();
    let out = temporary.path().join("out");
    member(&second, &["file", "get", key, out.to_str().unwrap()]).await;
    assert_eq!(std::fs::read(&out).unwrap(), std::fs::read(&film).unwrap());
    register_secrets(&mut kit, &second);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_a_host_with_paid_time_left_requires_a_flag() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["found", "Notes"]).await;
    member(&device, &["host", "use", &url]).await;
    register_secrets(&mut kit, &device);
    let status = member(&device, &["host", "status", "--json"]).await;
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    let subscription = status["subscription"].as_str().unwrap();
    kit.register_secret(subscription);
    let client = AdminClient::new(&kit.config().data);
    let path = format!("/admin/subscriptions/{subscription}/paid-until");
    let paid = br#"{"paid_until":4102444800}"#.to_vec();
    let paid = client.call::<serde_json::Value>(Method::PUT, &path, paid);
    paid.await.unwrap();

    let refused = try_member(&device, &["host", "leave", &url]).await;
    let refused = refused.unwrap_err().to_string();
    assert!(refused.contains("paid until 2100-01-01"), "{refused}");
    let status = member(&device, &["host", "status"]).await;
    assert!(status.contains("spaces   2"), "{status}");
    member(&device, &["host", "leave", &url, "--give-up-paid-time"]).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spaces_with_unreadable_passes_survive_a_restore() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["found", "Notes"]).await;
    member(&device, &["host", "use", &url]).await;
    edit_carry_space(&kit, &device, |carry| {
        for pass in carry.records(Some(PASSES)) {
            let future = Object::from([("v", 3u32)]);
            carry
                .write_if_changed(PASSES, &pass.key, Some(future.into()), now())
                .unwrap();
        }
    })
    .await;

    kit.stop().await;
    delete_database(&kit);
    recovery::restore(&kit.config(), false).await.unwrap();
    kit.restart().await;
    assert!(sweep(&kit).await.ran);
    // The registry, the carry space and the notes.
    assert_eq!(kit.hosted_spaces().await.len(), 3);
    register_secrets(&mut kit, &device);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_carry_space_is_replaced_by_the_next_generation() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    let use_host = async |generation| {
        member(&device, &["host", "use", &url]).await;
        let folder = open_folder(&device);
        let carry = account_spaces::carry_space(folder.account(), &kit.host().did(), generation)
            .unwrap()
            .id();
        let hosted = kit.hosted_spaces().await;
        assert!(hosted.iter().any(|row| row.space == carry), "{generation}");
    };
    use_host(0).await;
    // Close the carry space without updating the registry, as another device might.
    edit_carry_space(&kit, &device, |carry| {
        close_carry_space(carry, now()).unwrap();
    })
    .await;
    use_host(1).await;
    member(&device, &["host", "leave", &url]).await;
    use_host(2).await;
    register_secrets(&mut kit, &device);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_reads_a_folder_bucket_as_a_mirror() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let temporary = tempfile::tempdir().unwrap();
    let path = |name: &str| temporary.path().join(name);
    let [card, film, copy] = ["card", "film", "copy"].map(|name| path(name).display().to_string());
    let first = path("first");
    let second = path("second");
    std::fs::write(&film, vec![7; 300_000]).unwrap();
    member(&first, &["init"]).await;
    member(&first, &["found", "Notes"]).await;
    member(&first, &["card", &card]).await;
    member(&first, &["host", "use", &kit.http_url()]).await;
    let put = member(&first, &["file", "put", &film, "--json"]).await;
    let put: serde_json::Value = serde_json::from_str(&put).unwrap();
    kit.stop().await;

    member(&second, &["join", &card]).await;
    member(&second, &["mirror", "add", kit.bucket().to_str().unwrap()]).await;
    member(
        &second,
        &["file", "get", put["key"].as_str().unwrap(), &copy],
    )
    .await;
    assert_eq!(std::fs::read(&copy).unwrap(), std::fs::read(&film).unwrap());
    kit.restart().await;
    kit.finish().await;
}
