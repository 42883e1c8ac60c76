//! Short links that an account keeps in its carry space (06 §4.2).

use minca_client::advanced::replica::Replica;
use minca_hosting::constants::LINKS;
use minca_record::derive::invite_topic;
use minca_record::hash::sha256;
use minca_record::json::Object;
use minca_record::{base64url, hex};
use minca_sync::relay::mail_id;
use serde_json::json;
use server::storage::recovery;
use testkit::eventually;

use super::client::{Client, blobs};
use crate::support::{
    FREE_HOSTING, Kit, delete_database, edit_carry_space, member, now, register_secrets,
};

fn record_key(blob: &str) -> String {
    format!("link:{}", hex::encode(&sha256(blob.as_bytes())[..16]))
}

fn link_topic(blob: &str) -> String {
    base64url::encode(&invite_topic(&sha256(blob.as_bytes())[..16]))
}

/// `until` is in milliseconds.
fn write_link(carry: &mut Replica, key: &str, blob: &str, until: Option<u64>) {
    let mut body = Object::from([("space", "any"), ("blob", blob)]);
    if let Some(until) = until {
        body.insert("until", until);
    }
    let written = carry.write_if_changed(LINKS, key, Some(body.into()), now());
    written.unwrap();
}

async fn is_served(kit: &Kit, blob: &str) -> bool {
    let mut client = Client::connect(kit.host(), 1).await;
    blobs(&client.fetch(&link_topic(blob), 0).await) == [blob]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_are_served_until_deleted_and_again_after_a_restore() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let device = tempfile::tempdir().unwrap();
    let device = device.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["host", "use", &kit.http_url()]).await;
    register_secrets(&mut kit, &device);
    kit.register_secret(link_topic("kept"));
    let now_ms = now().milliseconds();
    edit_carry_space(&kit, &device, |carry| {
        for (blob, until) in [
            ("kept", Some(now_ms + 3_600_000)),
            ("deleted", None),
            ("expired", Some(now_ms - 60_000)),
        ] {
            write_link(carry, &record_key(blob), blob, until);
        }
        write_link(carry, &record_key("other"), "misfiled", None);
    })
    .await;

    // A link is served as soon as its record is acknowledged, and precedes dropped blobs.
    let mut client = Client::connect(kit.host(), 1).await;
    client.drop(&link_topic("kept"), "junk").await;
    let mail = client.fetch(&link_topic("kept"), 0).await;
    assert_eq!(blobs(&mail), ["kept", "junk"]);
    assert_eq!(
        mail["items"][0],
        json!({"seq": 0, "id": mail_id("kept"), "blob": "kept"})
    );
    drop(client);
    assert!(is_served(&kit, "deleted").await);
    assert!(!is_served(&kit, "expired").await && !is_served(&kit, "misfiled").await);

    edit_carry_space(&kit, &device, |carry| {
        let deleted = carry.write_if_changed(LINKS, &record_key("deleted"), None, now());
        assert!(deleted.unwrap().is_some());
    })
    .await;
    assert!(!is_served(&kit, "deleted").await);

    kit.stop().await;
    delete_database(&kit);
    recovery::restore(&kit.config(), false).await.unwrap();
    kit.restart().await;
    eventually!(is_served(&kit, "kept").await);
    assert!(!is_served(&kit, "deleted").await);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_end_when_the_account_leaves_the_host() {
    let kit = Kit::start_with(FREE_HOSTING).await;
    let device = tempfile::tempdir().unwrap();
    let device = device.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["host", "use", &kit.http_url()]).await;
    let write = |carry: &mut Replica| write_link(carry, &record_key("link"), "link", None);
    edit_carry_space(&kit, &device, write).await;
    assert!(is_served(&kit, "link").await);
    member(&device, &["host", "leave", &kit.http_url()]).await;
    eventually!(!is_served(&kit, "link").await);
    kit.finish().await;
}
