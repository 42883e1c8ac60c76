//! An account whose spaces take more than they may, and how it makes room.

use std::path::Path;

use holdfast::admin_client::AdminClient;
use hyper::Method;
use serde_json::{Value, json};
use testkit::eventually;

use crate::carried::{keep_secret, member, try_member};
use crate::kit::Kit;

/// How the account's subscription stands, as the host signs it.
async fn status(device: &Path) -> Value {
    let said = member(device, &["host", "status", "--json"]).await;
    serde_json::from_str(&said).unwrap()
}

async fn set_quota(kit: &Kit, subscription: &str, bytes: u64) {
    let client = AdminClient::new(&kit.config().data);
    let path = format!("/admin/subscriptions/{subscription}/quota");
    let body = json!({ "bytes": bytes }).to_string();
    let set = client.call::<Value>(Method::PUT, &path, body.into_bytes());
    set.await.unwrap();
}

/// Writes a record with a file, and waits so many seconds for the host to fetch it.
async fn put(device: &Path, content: &str, timeout: &str) -> anyhow::Result<String> {
    let file = device.join("a file");
    std::fs::write(&file, content).unwrap();
    let put = ["file", "put", file.to_str().unwrap(), "--timeout", timeout];
    try_member(device, &put).await
}

async fn refuses_a_file(device: &Path, content: &str) {
    let refused = put(device, content, "2").await.unwrap_err();
    assert!(
        format!("{refused:#}").contains("host status"),
        "{refused:#}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_takes_too_much_hears_of_it_and_makes_room_by_deleting() {
    let flags = ["--hosting-enabled", "true", "--hosting-free", "true"];
    let mut kit = Kit::start_with(&flags).await;
    let url = format!("http://{}", kit.host().listening());
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["found", "Notes"]).await;
    let large = format!("\"{}\"", "large ".repeat(20_000));
    let written = member(&device, &["write", "app.note", &large, "--json"]).await;
    let written: Value = serde_json::from_str(&written).unwrap();
    member(&device, &["write", "app.note", "\"small\""]).await;
    member(&device, &["host", "use", &url]).await;
    keep_secret(&mut kit, &device);

    eventually!(status(&device).await["bytes"].as_u64() > Some(120_000));
    let roomy = status(&device).await;
    let (bytes, subscription) = (&roomy["bytes"], roomy["subscription"].as_str().unwrap());
    kit.secret(subscription);
    let bytes = bytes.as_u64().unwrap();
    assert_eq!(roomy["full"], false);

    // A file that there is no room for isn't begun, and others are.
    set_quota(&kit, subscription, bytes + 50_000).await;
    refuses_a_file(&device, &"a film ".repeat(10_000)).await;
    put(&device, "a song", "20").await.unwrap();

    set_quota(&kit, subscription, bytes * 3 / 4).await;
    let full = status(&device).await;
    assert_eq!(full["full"], true);
    // What is carried is synced as ever; another space waits.
    member(&device, &["write", "app.note", "\"while it is full\""]).await;
    member(&device, &["sync"]).await;
    // Files wait too.
    refuses_a_file(&device, "a picture").await;

    set_quota(&kit, subscription, bytes / 3).await;
    let key = written["key"].as_str().unwrap();
    member(&device, &["delete", key]).await;
    member(&device, &["sync"]).await;
    member(&device, &["write", "app.note", "\"while it is frozen\""]).await;
    let refused = try_member(&device, &["sync", "--timeout", "2"]).await;
    assert!(refused.is_err(), "it isn't kept");

    // Measured anew, there is room, and what was passed over is taken in.
    set_quota(&kit, subscription, bytes / 3).await;
    let thawed = status(&device).await;
    assert_eq!(thawed["full"], false);
    member(&device, &["sync"]).await;
    put(&device, "a picture", "20").await.unwrap();
    kit.finish().await;
}
