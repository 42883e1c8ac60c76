//! What a user sees and keeps as months pass: notices, deletion, the return and idle accounts.

use std::process::Stdio;

use serde_json::Value;
use testkit::eventually;

use super::machine::{Machine, days_from_now, has_deleted};
use crate::support::{create_link, scrape_metrics};

const FREE_TIER: &[&str] = &[
    "--billing-price-per-gb=5000",
    "--free-tier-enabled=true",
    "--free-tier-idle-days=180",
];

fn json(machine: &Machine, device: &str, line: &[&str]) -> Value {
    let output = machine.member_command(device, line).arg("--json").output();
    serde_json::from_slice(&output.unwrap().stdout).unwrap()
}

/// Subscribes a new account with one space, and returns that space's id.
fn sign_up(machine: &Machine, device: &str) -> String {
    machine.member(device, &["init"]).unwrap();
    let space = json(machine, device, &["found", "Notes"])["id"].take();
    machine
        .member(device, &["host", "use", &machine.url()])
        .unwrap();
    space.as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_lapsed_user_is_told_the_date_and_uploads_the_files_again_after_the_deletion() {
    let machine = Machine::new(&[]);
    let host = machine.serve(0);
    let url = machine.url();
    let id = machine.subscribe().await;
    let [film, card, copy] =
        ["film", "card", "copy"].map(|name| machine.path(name).display().to_string());
    std::fs::write(&film, vec![7; 300_000]).unwrap();
    let key = json(&machine, "device", &["file", "put", &film])["key"].take();
    machine
        .member("device", &["card", &card, "--with-account"])
        .unwrap();
    machine.member("device", &["sync"]).unwrap();
    machine.member("second", &["join", &card]).unwrap();
    machine.member("second", &["host", "use", &url]).unwrap();

    // Paid for 90 days, with 30 days of grace.
    let host = machine.run_until(host, 100).await;
    eventually!(json(&machine, "device", &["host", "status"])["deleteAt"].is_u64());
    let date = json(&machine, "device", &["host", "status"])["deleteAt"]
        .as_u64()
        .unwrap();
    assert!((days_from_now(149)..=days_from_now(151)).contains(&date.cast_signed()));
    let kept = format!("is kept until {}", units::format_date(date));
    let printed = machine.member("device", &["sync"]).unwrap();
    assert!(
        printed.contains(&kept) && printed.contains("host pay"),
        "{printed}"
    );

    // The date follows the end of service, which a stopped host has delayed.
    let host = machine.run_until(host, 122).await;
    eventually!(machine.member("device", &["sync"]).is_err());
    let error = machine.member("device", &["sync"]).unwrap_err();
    assert!(
        error.contains("not paid for") && error.contains("is kept until"),
        "{error}"
    );
    // The payment page for a space may pay another member's subscription.
    assert!(
        error.contains("host pay") && !error.contains("/host/pay"),
        "{error}"
    );
    assert!(json(&machine, "device", &["host", "status"])["deleteAt"].as_u64() >= Some(date));
    assert!(
        ["leave", "left", "removed"]
            .iter()
            .all(|word| !error.contains(word)),
        "{error}"
    );
    let host = machine.run_until(host, 151).await;
    assert_eq!(machine.sweep().await, 1);

    // The date is day 153, which has ended in every time zone at noon on day 154.
    let host = machine.run_until(host, 155).await;
    // Billing time stands still until the host has recorded its downtime.
    eventually!(machine.sweep().await == 0);
    let host = machine.run_until(host, 156).await;
    eventually!(has_deleted(&host, "space", 3).await);

    machine.pay(&id, 400).await;
    let printed = machine.member("second", &["host", "use", &url]).unwrap();
    assert!(printed.contains("has 1 of the files"), "{printed}");
    machine.member("device", &["host", "use", &url]).unwrap();
    machine.member("device", &["sync"]).unwrap();
    let printed = machine.member("second", &["sync"]).unwrap();
    assert!(!printed.contains("of the files"), "{printed}");
    machine
        .member("second", &["file", "get", key.as_str().unwrap(), &copy])
        .unwrap();
    assert_eq!(std::fs::read(copy).unwrap(), std::fs::read(film).unwrap());
}

#[tokio::test]
async fn a_guests_sync_and_one_open_socket_each_keep_a_free_account() {
    let machine = Machine::new(FREE_TIER);
    let host = machine.serve(0);
    let [_, visited, watched] = ["idle", "visited", "watched"].map(|name| sign_up(&machine, name));
    // These devices have no account at the host, so they sign no hosting request.
    for name in ["visited", "watched"] {
        let card = machine.path("card").display().to_string();
        let guest = format!("{name}-guest");
        machine.member(name, &["card", &card]).unwrap();
        machine.member(&guest, &["join", &card]).unwrap();
        machine.member(&guest, &["sync"]).unwrap();
        std::fs::remove_file(card).unwrap();
    }
    let mut watch = machine.member_command("watched-guest", &["sync", "--watch"]);
    watch.stdout(Stdio::piped());
    let mut watch = tokio::process::Command::from(watch)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let sockets = async || scrape_metrics(host.metrics_address).await;
    eventually!(
        sockets()
            .await
            .contains(r#"minca_host_sockets{state="open"} 1"#)
    );

    machine.set_clock(100);
    machine.member("visited-guest", &["sync"]).unwrap();
    let postponed = format!(
        "SELECT count(*) FROM subscriptions WHERE idle_at > {}",
        days_from_now(279)
    );
    eventually!(machine.query(&postponed).await == 2);
    watch.kill().await.unwrap();

    let host = machine.run_until(host, 160).await;
    eventually!(
        machine
            .query("SELECT count(*) FROM subscriptions WHERE kept_until > 0")
            .await
            == 1
    );
    let host = machine.run_until(host, 213).await;
    eventually!(machine.sweep().await == 2);
    let host = machine.run_until(host, 214).await;
    eventually!(has_deleted(&host, "space", 3).await);
    for (device, space) in [("visited-guest", visited), ("watched-guest", watched)] {
        machine
            .member(device, &["sync", "--space", &space])
            .unwrap();
    }
}

#[tokio::test]
async fn a_parked_socket_keeps_a_free_account_active_on_later_days() {
    let machine = Machine::new(&[
        "--billing-price-per-gb=5000",
        "--free-tier-enabled=true",
        "--free-tier-idle-days=180",
        "--space-idle-timeout=1s",
    ]);
    let host = machine.serve(0);
    sign_up(&machine, "owner");
    // The guest has no account at the host, so it signs no hosting request.
    let card = machine.path("card").display().to_string();
    machine.member("owner", &["card", &card]).unwrap();
    machine.member("guest", &["join", &card]).unwrap();
    machine.member("guest", &["sync"]).unwrap();
    let mut watch = machine.member_command("guest", &["sync", "--watch"]);
    watch.stdout(Stdio::piped());
    let mut watch = tokio::process::Command::from(watch)
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let metrics = async || scrape_metrics(host.metrics_address).await;
    eventually!(metrics().await.contains("\nminca_host_sockets_parked 1\n"));
    eventually!(metrics().await.contains("\nminca_host_open_spaces 0\n"));
    let opens = async || {
        let series = r#"minca_host_space_opens_total{result="ok"}"#;
        let text = metrics().await;
        let line = text.lines().find(|line| line.starts_with(series));
        line.unwrap().to_owned()
    };
    let opens_before = opens().await;

    machine.set_clock(100);
    let postponed = format!(
        "SELECT count(*) FROM subscriptions WHERE idle_at > {}",
        days_from_now(279)
    );
    eventually!(machine.query(&postponed).await == 1);
    assert_eq!(opens().await, opens_before);
    watch.kill().await.unwrap();
}

#[tokio::test]
async fn a_removed_member_stops_paying_and_so_does_a_viewer_until_it_has_the_new_key() {
    let machine = Machine::new(FREE_TIER);
    let _host = machine.serve(0);
    let space = sign_up(&machine, "ada");
    let join = async |name: &str, invite: &[&str]| {
        sign_up(&machine, name);
        let link = create_link(&machine.path("ada"), invite).await;
        let joined = json(&machine, name, &["join", &link]);
        machine.member(name, &["sync"]).unwrap();
        joined["account"].as_str().unwrap().to_owned()
    };
    let bob = join("bob", &["open", "editor"]).await;
    join("viewer", &["view"]).await;
    let spaces = |device| json(&machine, device, &["host", "status"])["spaces"].take();
    assert_eq!((spaces("bob"), spaces("viewer")), (3.into(), 3.into()));

    for line in [&["sync"][..], &["remove", &bob], &["sync"]] {
        machine.member("ada", line).unwrap();
    }
    eventually!(spaces("bob") == 2);
    eventually!(spaces("viewer") == 2);
    assert_eq!(spaces("ada"), 2);
    let link = create_link(&machine.path("ada"), &["view"]).await;
    for line in [&["join", &link][..], &["sync"]] {
        machine.member("viewer", line).unwrap();
    }
    eventually!(spaces("viewer") == 3);
    // The notice follows the end of the service.
    let sync = || machine.member("bob", &["sync", "--space", &space]);
    eventually!(sync().unwrap_err().contains("was removed"));
    let error = sync().unwrap_err();
    assert!(!error.contains("leave"), "{error}");
}

#[tokio::test]
async fn an_account_over_its_quota_leaves_and_returns_to_its_subscription_and_all_its_spaces() {
    let machine = Machine::new(&[
        "--billing-price-per-gb=5000",
        "--free-tier-enabled=true",
        "--free-tier-account-size=100KB",
    ]);
    let _host = machine.serve(0);
    let url = machine.url();
    let large = sign_up(&machine, "device");
    for name in ["One", "Two", "Three"] {
        machine.member("device", &["found", name]).unwrap();
    }
    machine.member("device", &["sync"]).unwrap();
    let film = machine.path("film").display().to_string();
    std::fs::write(&film, vec![7; 300_000]).unwrap();
    for line in [&["file", "put", &film, "--space", &large][..], &["sync"]] {
        machine.member("device", line).unwrap();
    }
    let status = || json(&machine, "device", &["host", "status"]);
    let before = status();

    machine.member("device", &["host", "leave", &url]).unwrap();
    machine.member("device", &["host", "use", &url]).unwrap();
    machine.member("device", &["sync"]).unwrap();
    assert_eq!(status()["spaces"], before["spaces"]);
    assert_eq!(machine.query("SELECT count(*) FROM subscriptions").await, 1);
}
