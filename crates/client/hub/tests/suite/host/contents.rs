//! Contents travel on their own: quotas, downloads on demand, growing files and dead connections.

use std::io::Write;
use std::time::Duration;

use testkit::small_disk::SmallDisk;
use testkit::tcp_proxy::TcpProxy;
use testkit::{eventually, eventually_eq};

use super::fixture::{Device, Host, failure, noise, output, packs, text};

/// Gives the host's only subscription a quota that makes 4 MB its ceiling.
fn limit_storage(host: &Host) {
    set_quota(host, "1MB");
}

pub fn set_quota(host: &Host, quota: &str) {
    let listed = output(&mut host.command(&["admin", "subscriptions"]));
    let listed = String::from_utf8(listed).unwrap();
    let id = listed
        .split_whitespace()
        .find(|word| word.starts_with("did:"))
        .unwrap();
    output(&mut host.command(&["admin", "quota", id, quota]));
}

#[test]
#[ignore = "slow"]
fn a_file_over_the_quota_holds_back_nothing_else() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    limit_storage(&host);
    alice.write("video", noise("video", 6_000_000));
    alice.write("photo", noise("photo", 50_000));
    let error = failure(&mut alice.command(&["sync"]));
    assert!(error.contains("has not stored video (6 MB)"), "{error}");
    assert!(error.contains("the host may have a fault"), "{error}");
    assert_eq!(text(&alice.run(&["status"])["unsent"][0]["path"]), "video");
    let error = failure(&mut bob.command(&["sync"]));
    assert!(error.contains("\"video\" is not updated"), "{error}");
    assert_eq!(bob.shell("ls"), "photo\n");

    alice.shell("rm video && echo two > note && hub sync");
    bob.sync();
    bob.assert_tree(&alice.tree());
    [alice, bob].iter().for_each(Device::assert_settled);
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_reports_small_files_over_the_quota_and_syncs_those_that_remain() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let bob = host.join("bob", &alice);
    limit_storage(&host);
    for name in 0..8 {
        alice.write(&name.to_string(), noise(&name.to_string(), 800_000));
    }
    // Otherwise `watch` could defer the newest files, and report only the others.
    alice.run(&["record"]);
    let watchers = [alice.watch(), bob.watch()];
    let problem = watchers[0].wait_for("problem");
    assert!(problem.contains("and 7 more"), "{problem}");
    alice.shell("rm [1-7]");
    eventually!(bob.root.join("0").exists());
    watchers[0].wait_for("synced");
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow"]
fn an_upload_that_only_times_out_is_packed_again_on_request() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    // A guest cannot ask the host about the quota, so it sees only that the upload stalls.
    let bob = host.join("bob", &alice);
    limit_storage(&host);
    for name in 0..8 {
        bob.write(&name.to_string(), noise(&name.to_string(), 800_000));
    }
    failure(&mut bob.command(&["sync", "--timeout=5s"]));
    bob.shell("rm [1-7]");
    let before = packs(&bob.home).len();
    let error = failure(&mut bob.command(&["sync", "--timeout=5s"]));
    assert!(error.contains("`hub sync --repair`"), "{error}");
    assert_eq!(packs(&bob.home).len(), before);

    bob.run(&["sync", "--repair"]);
    alice.sync();
    alice.assert_tree(&bob.tree());
}

#[test]
#[ignore = "slow"]
fn a_pack_that_fits_is_not_replaced_because_another_one_waits_for_room() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    set_quota(&host, "100KB");
    alice.write("video", noise("video", 3_000_000));
    alice.run(&["record"]);
    for name in 0..8 {
        alice.write(&name.to_string(), noise(&name.to_string(), 200_000));
    }
    failure(&mut alice.command(&["sync"]));
    alice.shell("rm video [1-7] && hub record");
    let before = packs(&alice.home).len();

    // The host now has room for the small files, and still reports that the video waits.
    set_quota(&host, "2MB");
    assert_eq!(alice.run(&["sync"])["synced"], true);
    assert_eq!(packs(&alice.home).len(), before);
}

#[test]
#[ignore = "needs root"]
fn a_file_that_does_not_fit_on_the_disk_holds_back_nothing_else_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 16);
    let alice = host.init("alice");
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    output(&mut command(&["clone", &alice.invite()]));
    for (device, name) in [(&alice, "alice"), (&bob, "bob")] {
        device.write(&format!("{name}-large"), noise(name, 9_000_000));
        device.write(&format!("{name}-small"), noise(name, 50_000));
    }
    alice.sync();
    let error = failure(&mut command(&["sync"]));
    for part in [
        "\"bob-large\" is not recorded: there is not",
        "\"alice-large\" is not updated: there is not",
    ] {
        assert!(error.contains(part), "{error}");
    }
    alice.sync();
    assert!(alice.root.join("bob-small").exists() && bob.root.join("alice-small").exists());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn transfers_follow_the_change_and_old_contents_are_downloaded_on_demand() {
    let mut host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    alice.write("deleted", noise("deleted", 8_000_000));
    alice.write("mail", noise("mail", 4_000_000));
    let first = alice.sync();
    alice.shell("rm deleted && hub sync");
    let before = proxy.traffic();
    let bob = host.join("bob", &alice);
    let cloned = proxy.traffic();
    assert!(
        (4_000_000..6_000_000).contains(&(cloned - before).bytes()),
        "{:?}",
        cloned - before
    );

    alice.shell("echo line >> mail && hub sync");
    bob.sync();
    bob.assert_tree(&alice.tree());
    assert!((proxy.traffic() - cloned).bytes() < 1_000_000);

    host.stop();
    let error = failure(&mut bob.command(&["cat", "deleted", "--at", &first]));
    assert!(error.contains("cannot download it"), "{error}");
    let error = failure(&mut bob.command(&["restore", "deleted", "--at", &first]));
    assert!(error.contains("cannot restore \"deleted\""), "{error}");
    host.start_again();
    bob.run(&["restore", "deleted", "--at", &first]);
    assert!(std::fs::read(bob.root.join("deleted")).unwrap() == noise("deleted", 8_000_000));
}

#[tokio::test]
#[ignore = "slow"]
async fn watch_waits_for_a_growing_file_and_for_the_confirmation_of_a_mass_deletion() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("touch $(seq 30) && hub sync");
    let watcher = alice.watch();
    alice.write("film.mp4.part", "ignored");
    alice.write("film", noise("start", 300_000));
    let mut film = std::fs::File::options()
        .append(true)
        .open(alice.root.join("film"))
        .unwrap();
    for step in 0..20 {
        film.write_all(&noise(&step.to_string(), 100_000)).unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    eventually_eq!(alice.run(&["status"])["changes"], serde_json::json!([]));
    // A stalled test machine can make the file look finished.
    assert!(alice.log_length() <= 5, "{}", alice.log_length());

    // No single step deletes most of the files that remain.
    alice.shell("rm $(seq 12)");
    while !watcher.wait_for("recorded").contains("deleting") {}
    alice.shell("rm $(seq 13 21)");
    assert!(watcher.wait_for("problem").contains("--confirm-deletions"));
    assert!(alice.shell("hub ls").contains("21\n"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn watch_notices_a_dead_connection_and_status_says_so() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    let bob = host.join("bob", &alice);
    let watcher = alice.watch();
    watcher.wait_for("synced");
    proxy.set_latency(Duration::from_secs(3600));
    assert!(
        watcher
            .wait_for("disconnected")
            .contains("has not answered")
    );
    assert!(alice.shell("hub status").contains("not connected"));
    proxy.set_latency(Duration::ZERO);
    bob.shell("echo 1 > f && hub sync");
    eventually!(alice.read("f").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn watch_shows_a_slow_upload_as_progress() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start_with_bandwidth(host.address(), 24_000);
    let bob = host.init_through("bob", proxy.address());
    let watcher = bob.watch();
    watcher.wait_for("synced");

    bob.write("photo", noise("photo", 500_000));
    watcher.wait_for("uploading");
    watcher.wait_for("synced");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "slow"]
async fn a_large_download_delays_neither_saves_nor_small_files_under_watch() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start_with_bandwidth(host.address(), 1_000_000);
    let bob = host.init_through("bob", proxy.address());
    let alice = host.join("alice", &bob);
    alice.write("film", noise("film", 30_000_000));
    // This file is recorded after the film, and can share a pack with it.
    alice.write("subtitles", noise("subtitles", 50_000));
    alice.sync();
    let start = proxy.traffic();
    let watcher = bob.watch();
    watcher.wait_for("downloading");
    eventually!(bob.root.join("subtitles").exists());
    assert!((proxy.traffic() - start).down < 10_000_000);
    let before = proxy.traffic();
    eventually!((proxy.traffic() - before).down > 1_000_000);

    bob.write("note", "saved");
    watcher.wait_for("recorded");
    eventually!({
        alice.sync();
        alice.read("note").is_some()
    });
    // This file has several chunks, so its download takes more than one request.
    alice.write("photo", noise("photo", 400_000));
    alice.sync();
    eventually!(bob.root.join("photo").exists());
    assert!(!bob.root.join("film").exists());

    watcher.wait_for("synced");
    bob.assert_tree(&alice.tree());
}

#[test]
#[ignore = "slow"]
fn watch_is_partly_synced_while_a_former_ignore_rule_holds_a_file_back() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell("echo .env > .hubignore; echo secret > .env");
    let bob = host.join("bob", &alice);
    let watcher = alice.watch();
    watcher.wait_for("synced");
    bob.shell("echo other > .hubignore; hub sync");
    watcher.wait_for("partly-synced");
    alice.shell("rm .env");
    watcher.wait_for("synced");
}
