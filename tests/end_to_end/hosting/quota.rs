//! An account exceeds its storage quota and recovers by deleting records.

use std::path::Path;
use std::time::Duration;

use holdfast::admin_client::AdminClient;
use hyper::Method;
use minca_client::Client;
use serde_json::{Value, json};
use testkit::eventually;

use crate::support::{
    FREE_HOSTING, Kit, Operator, create_link, member, open_folder, output_text, recover,
    register_secrets, restart_after_sql, run_holdfast, run_member, try_member,
};

/// The subscription's status, as signed by the host.
async fn status(device: &Path) -> Value {
    let output = member(device, &["host", "status", "--json"]).await;
    serde_json::from_str(&output).unwrap()
}

async fn set_quota(kit: &Kit, subscription: &str, bytes: u64) {
    let client = AdminClient::new(&kit.config().data);
    let path = format!("/admin/subscriptions/{subscription}/quota");
    let body = json!({ "bytes": bytes }).to_string();
    let set = client.call::<Value>(Method::PUT, &path, body.into_bytes());
    set.await.unwrap();
}

/// Writes a record with a file, and waits up to `timeout` for the host to fetch it.
async fn put(device: &Path, content: &str, timeout: &str) -> anyhow::Result<String> {
    let file = device.join("a file");
    std::fs::write(&file, content).unwrap();
    let put = ["file", "put", file.to_str().unwrap(), "--timeout", timeout];
    try_member(device, &put).await
}

async fn assert_file_refused(device: &Path, content: &str) {
    let refused = put(device, content, "2s").await.unwrap_err();
    assert!(
        format!("{refused:#}").contains("host status"),
        "{refused:#}"
    );
}

/// Syncs while the host refuses a file. That error is reported only once the records are in sync.
async fn sync_records_only(device: &Path) {
    let mut out = Vec::new();
    let synced = run_member(device, &["sync", "--timeout", "3s"], &mut out).await;
    let out = String::from_utf8(out).unwrap();
    assert!(synced.is_err(), "{out}");
    assert!(out.contains("did not fetch all files"), "{out}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_over_quota_is_reported_full_and_recovers_by_deleting() {
    let mut kit = Kit::start_with(FREE_HOSTING).await;
    let url = kit.http_url();
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    member(&device, &["found", "Notes"]).await;
    let large = format!("\"{}\"", "large ".repeat(20_000));
    let written = member(&device, &["write", "app.note", &large, "--json"]).await;
    let written: Value = serde_json::from_str(&written).unwrap();
    member(&device, &["write", "app.note", "\"small\""]).await;
    member(&device, &["host", "use", &url]).await;
    register_secrets(&mut kit, &device);

    eventually!(status(&device).await["bytes"].as_u64() > Some(120_000));
    let initial = status(&device).await;
    let bytes = &initial["bytes"];
    let subscription = initial["subscription"].as_str().unwrap();
    kit.register_secret(subscription);
    let bytes = bytes.as_u64().unwrap();
    assert_eq!(initial["full"], false);

    // A file that exceeds the remaining quota is not fetched, but a smaller one is.
    set_quota(&kit, subscription, bytes + 50_000).await;
    assert_file_refused(&device, &"a film ".repeat(10_000)).await;
    put(&device, "a song", "20s").await.unwrap();

    set_quota(&kit, subscription, bytes * 3 / 4).await;
    let full = status(&device).await;
    assert_eq!(full["full"], true);
    // Hosted spaces still sync records. A new space would have to wait.
    member(&device, &["write", "app.note", "\"while it is full\""]).await;
    sync_records_only(&device).await;
    // Files have to wait too.
    assert_file_refused(&device, "a picture").await;

    set_quota(&kit, subscription, bytes / 3).await;
    let key = written["key"].as_str().unwrap();
    member(&device, &["delete", key]).await;
    // The delete arrives, but the sync fails: the film still does not fit, and the host asks peers
    // to redial when the space's quota state changes.
    let sync = ["sync", "--timeout", "3s"];
    try_member(&device, &sync).await.unwrap_err();

    // Usage is measured again and is now below the quota, so files are accepted.
    set_quota(&kit, subscription, bytes / 3).await;
    let recovered = status(&device).await;
    assert_eq!(recovered["full"], false);
    put(&device, "a picture", "20s").await.unwrap();
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_at_its_ceiling_is_told_and_syncs_once_there_is_room() {
    let mut kit = Kit::start_with(&[FREE_HOSTING, &["--space-idle-timeout=1s"]].concat()).await;
    let temporary = tempfile::tempdir().unwrap();
    let device = temporary.path().join("device");
    member(&device, &["init"]).await;
    let founded: Value =
        serde_json::from_str(&member(&device, &["found", "Notes", "--json"]).await).unwrap();
    member(&device, &["host", "use", &kit.http_url()]).await;
    register_secrets(&mut kit, &device);
    let subscription = status(&device).await["subscription"].take();
    let subscription = subscription.as_str().unwrap();
    kit.register_secret(subscription);
    set_quota(&kit, subscription, 1_000_000).await;
    // An open space would rely on its previous plan for up to a minute.
    eventually!(kit.metrics().await.contains("minca_host_open_spaces 0\n"));
    let note = format!("\"{}\"", "x".repeat(600_000));
    for _ in 0..4 {
        member(&device, &["write", "app.note", &note]).await;
        member(&device, &["sync"]).await;
    }
    member(&device, &["write", "app.note", &note]).await;
    try_member(&device, &["sync", "--timeout", "3s"])
        .await
        .unwrap_err();
    assert_eq!(status(&device).await["ceiling"], 4_000_000);
    assert!(
        member(&device, &["host", "status"])
            .await
            .contains("Delete data, or get more storage")
    );
    let explain = ["explain", "--space", founded["id"].as_str().unwrap()];
    let explained = output_text(&run_holdfast(&kit.config().data, &explain).await);
    assert!(explained.contains("at or near a limit"), "{explained}");

    set_quota(&kit, subscription, 2_000_000).await;
    member(&device, &["sync", "--timeout", "60s"]).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_who_has_filled_the_ceiling_and_keeps_writing_can_be_removed() {
    let mut kit = Kit::start_with(&[FREE_HOSTING, &["--space-idle-timeout=1s"]].concat()).await;
    let temporary = tempfile::tempdir().unwrap();
    let [owner, hostile] = ["owner", "hostile"].map(|name| temporary.path().join(name));
    member(&owner, &["init"]).await;
    member(&owner, &["found", "Notes"]).await;
    member(&owner, &["host", "use", &kit.http_url()]).await;
    member(
        &hostile,
        &["join", &create_link(&owner, &["open", "editor"]).await],
    )
    .await;
    member(&hostile, &["sync"]).await;
    register_secrets(&mut kit, &owner);
    let subscription = status(&owner).await["subscription"].take();
    set_quota(&kit, subscription.as_str().unwrap(), 1_000_000).await;
    eventually!(kit.metrics().await.contains("minca_host_open_spaces 0\n"));

    let client = Client::new(open_folder(&hostile));
    let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
    client.set_timeout(Duration::from_secs(3));
    // Smaller and smaller records take the remaining room.
    for (length, count) in [(400_000, 10), (10_000, 60), (1, 40)] {
        for _ in 0..count {
            space.create("app.note", "x".repeat(length).into()).unwrap();
        }
        space.until_synced().await.ok();
    }
    assert!(!space.unconfirmed_writes().unwrap().is_empty());
    client.start_syncing().unwrap();
    let flood = async {
        loop {
            // The library refuses writes once it has learned of the removal.
            let _ = space.create("app.note", "more".into());
            tokio::task::yield_now().await;
        }
    };
    let account = client.account().did().to_string();
    let remove = ["remove", &account, "--force"];
    let output = tokio::select! {
        output = member(&owner, &remove) => output,
        () = flood => unreachable!(),
    };
    assert!(output.contains("Confirmed by"), "{output}");
    drop((space, client));
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slowed_account_still_downloads_and_everyone_can_see_why() {
    // The account remembers the host's address across the restart.
    let port = testkit::port::reserve_port();
    let listen = format!("--listen={}", port.address());
    let mut kit = Kit::start_with(&[FREE_HOSTING, &[&listen]].concat()).await;
    let temporary = tempfile::tempdir().unwrap();
    let [device, second] = ["device", "second"].map(|name| temporary.path().join(name));
    let account: Value = serde_json::from_str(&member(&device, &["init", "--json"]).await).unwrap();
    member(&device, &["found", "Notes"]).await;
    member(&device, &["host", "use", &kit.http_url()]).await;
    register_secrets(&mut kit, &device);
    let subscription = status(&device).await["subscription"].take();
    let subscription = subscription.as_str().unwrap();
    kit.register_secret(subscription);
    set_quota(&kit, subscription, 10_000_000).await;
    let content = "a film ".repeat(20_000);
    put(&device, &content, "20s").await.unwrap();
    // The backlog leaves room for small messages, and for a chunk only after some seconds.
    let use_up = "UPDATE payer_usage SET hour = unixepoch() / 3600, personal_egress = 1000000000, \
        shared_egress = 1000000000, backlog_until = (unixepoch() + 120 * 60) * 1000";
    restart_after_sql(&mut kit, use_up).await;

    recover(
        &second,
        &kit.http_url(),
        account["recoveryCode"].as_str().unwrap(),
    )
    .await
    .unwrap();
    let records = member(&second, &["list", "--json"]).await;
    let copy = temporary.path().join("copy");
    let key = records
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap())
        .next()
        .unwrap();
    let get = [
        "file",
        "get",
        key["key"].as_str().unwrap(),
        copy.to_str().unwrap(),
    ];
    member(&second, &get).await;
    assert_eq!(std::fs::read_to_string(&copy).unwrap(), content);

    let warning = "The allowance for downloads in personal spaces is used up";
    assert!(member(&second, &["host", "status"]).await.contains(warning));
    let operator = Operator::new(&kit);
    eventually!(operator.run(&["limited"]).await.unwrap().contains(warning));
    let shown = operator.run(&["subscription", subscription]).await.unwrap();
    assert!(
        shown.contains("downloads in personal spaces: 1 GB of 160 MB"),
        "{shown}"
    );
    // The command's settings may differ from the host's.
    let space = open_folder(&second).spaces().unwrap()[0]
        .space
        .id()
        .to_string();
    let explain = ["explain", "--space", &space, "--hosting-enabled=false"];
    let explained = run_holdfast(&kit.config().data, &explain).await;
    let stderr = String::from_utf8_lossy(&explained.stderr);
    assert!(stderr.contains("holdfast admin limited"), "{stderr}");
    let raised = operator
        .run_json(&["allowances", subscription, "1GB"])
        .await;
    assert_eq!(raised[0]["subscription"]["quota"], 10_000_000);
    assert_eq!(operator.run(&["limited"]).await.unwrap(), "");
    kit.finish().await;
}
