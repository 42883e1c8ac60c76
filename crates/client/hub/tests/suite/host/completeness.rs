//! hub reports `Synced` only if every host has the current files and the device has every change.

use std::fs;

use clock::UnixTime;
use minca_client::Write;
use minca_record::base64url;
use serde_json::Value;
use testkit::tcp_proxy::TcpProxy;

use super::fixture::{Device, Host, failure, holdfast, noise, output, packs, text};

/// Records 40 files in one pack, and deletes 21 of them. A new device then downloads only a part of
/// the pack. Returns the first version.
fn write_mostly_deleted_pack(device: &Device) -> String {
    for number in 1..=40 {
        let name = format!("p{number}");
        device.write(&name, noise(&name, 100_000));
    }
    let first = device.sync();
    device.shell("rm p1* p2? && hub sync --confirm-deletions");
    first
}

/// Runs a sync that must fail without claiming success, and returns its errors.
#[track_caller]
fn failed_sync(device: &Device, flags: &[&str]) -> String {
    let result = device.command(&["sync"]).args(flags).output().unwrap();
    assert_eq!(result.status.code(), Some(1), "{result:?}");
    assert!(!String::from_utf8_lossy(&result.stdout).contains("Synced"));
    String::from_utf8(result.stderr).unwrap()
}

#[track_caller]
fn assert_synced(device: &Device) {
    let printed = device.shell("hub sync");
    assert!(printed.starts_with("Synced"), "{printed}");
    device.assert_settled();
}

/// The number of records of batches, which grows with each new pack.
fn batch_count(device: &Device) -> usize {
    let (_folder, replica) = device.open_replica();
    replica.store().versions_in("hub.batch").count()
}

#[test]
#[ignore = "slow"]
fn a_device_with_partial_packs_moves_the_files_and_the_history_to_another_host() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    alice.write("draft", noise("draft", 2_000_000));
    let with_draft = alice.sync();
    alice.shell("rm draft");
    let first = write_mostly_deleted_pack(&alice);
    let laptop = old.recover("laptop", &alice);
    let batches = batch_count(&laptop);

    assert_eq!(laptop.run(&["sync", "--host", &new.url()])["synced"], true);
    let left = laptop.shell(&format!("hub member host leave {} 2>&1", old.url()));
    assert!(
        left.starts_with("Only ") && left.contains("with earlier versions"),
        "{left}"
    );
    old.stop();
    assert_synced(&laptop);
    // The old host supplied the packs, and the device has kept only the chunks that it needs.
    assert_eq!(batch_count(&laptop), batches);
    assert!(packs(&laptop.home).is_empty());
    assert!(output(&mut laptop.command(&["cat", "p40"])) == noise("p40", 100_000));

    let next = new.recover("next", &alice);
    next.assert_tree(&alice.tree());
    for (path, version, size) in [("p1", &first, 100_000), ("draft", &with_draft, 2_000_000)] {
        assert!(output(&mut next.command(&["cat", path, "--at", version])) == noise(path, size));
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_folder_follows_its_host_to_a_new_address() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    write_mostly_deleted_pack(&alice);
    let old = format!("http://{}", proxy.address());
    let laptop = host.recover_through("laptop", &alice, proxy.address());
    let batches = batch_count(&laptop);
    proxy.reset();

    let refused = failure(&mut laptop.command(&["sync", "--host", &host.url()]));
    assert!(refused.contains("host move ws:"), "{refused}");
    let follow = format!("hub member host move {old} {}", host.url());
    laptop.shell(&follow);
    // Only the host has the earlier versions, but leaving one of its addresses gives nothing up.
    let left = laptop.shell(&format!("hub member host leave {old} 2>&1"));
    assert!(left.contains("Removed the address"), "{left}");
    assert_synced(&laptop);
    assert_eq!(batch_count(&laptop), batches);
    alice.shell(&follow);
    assert_synced(&alice);
}

#[test]
#[ignore = "slow"]
fn adding_a_host_stores_the_files_again_if_the_old_one_is_gone() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    write_mostly_deleted_pack(&alice);
    let laptop = old.recover("laptop", &alice);
    old.stop();

    failed_sync(&laptop, &["--host", &new.url()]);
    new.recover("next", &alice).assert_tree(&alice.tree());
    let batches = batch_count(&laptop);
    failure(&mut laptop.command(&["member", "host", "leave", &old.url()]));
    let left = laptop.shell(&format!("hub member host leave --force {} 2>&1", old.url()));
    assert!(left.contains("with earlier versions"), "{left}");
    assert_synced(&laptop);
    assert_eq!(batch_count(&laptop), batches);
}

#[test]
#[ignore = "slow"]
fn sync_status_and_watch_name_the_files_that_one_host_lacks_until_a_repair() {
    let old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    write_mostly_deleted_pack(&alice);
    let laptop = old.recover("laptop", &alice);
    // Outside the working directory, so the host gets only the records.
    laptop.member(&["host", "use", &new.url()]);
    laptop.run(&["record"]);
    assert!(
        laptop
            .shell("hub status")
            .contains("it is not known whether")
    );

    let watcher = laptop.watch();
    assert!(
        watcher
            .wait_for("problem")
            .contains("lacks 19 current files")
    );
    drop(watcher);
    let error = failed_sync(&laptop, &[]);
    for part in [&new.address().to_string(), "p40 (", "`hub sync --repair`"] {
        assert!(error.contains(part), "{error}");
    }
    let status = laptop.shell("hub record > /dev/null && hub status");
    assert!(
        status.starts_with("Partly synced") && status.contains("--repair"),
        "{status}"
    );

    laptop.run(&["sync", "--repair"]);
    assert_synced(&laptop);
    assert!(laptop.shell("hub status").starts_with("At head"));
}

#[test]
#[ignore = "slow"]
fn only_a_repair_writes_a_new_pack_and_it_never_publishes_an_unrecorded_edit() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("lost", noise("lost", 50_000));
    alice.write("gone", noise("gone", 50_000));
    alice.run(&["record"]);
    alice.lose_packs();
    let batches = batch_count(&alice);
    assert!(failed_sync(&alice, &[]).contains("lacks 2 current files"));
    // Subscribing to a known host adds none.
    failed_sync(&alice, &["--host", &host.url()]);
    assert_eq!(batch_count(&alice), batches);

    let bob = Device::new(host.path("bob"));
    let error = failure(&mut bob.command(&["clone", &alice.invite()]));
    assert!(error.contains("its content has not arrived"), "{error}");
    assert!(error.contains("the host may have a fault"), "{error}");
    failed_sync(&bob, &["--repair"]);

    // Recording is paused while an earlier version is checked out, so the edit stays unrecorded.
    let pinned = text(&alice.run(&["status"])["version"]);
    alice.shell(&format!("hub touch new && hub checkout {pinned}"));
    alice.write("gone", noise("secret", 50_000));
    assert!(failed_sync(&alice, &["--repair"]).contains("lacks 1 current file: gone"));
    let sizes = packs(&alice.home).into_iter();
    let sizes: Vec<u64> = sizes.map(|pack| pack.metadata().unwrap().len()).collect();
    assert!(!sizes.is_empty() && sizes.iter().all(|size| *size < 60_000));

    failed_sync(&bob, &[]);
    assert!(fs::read(bob.root.join("lost")).unwrap() == noise("lost", 50_000));
    bob.run(&["rm", "gone"]);
    assert_synced(&bob);
}

#[test]
#[ignore = "slow"]
fn leaving_a_host_covers_every_folder_and_needs_force_to_give_up_contents() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    write_mostly_deleted_pack(&alice);
    alice.shell("mkdir ../other && cd ../other && hub init && seq 9999 > f && hub sync");
    let laptop = old.recover("laptop", &alice);

    let error = failure(&mut laptop.command(&["member", "host", "leave", &old.url()]));
    for part in ["\"other\", with 1 current file", "f (", "--force"] {
        assert!(error.contains(part), "{error}");
    }
    assert_synced(&laptop);

    laptop.member(&["host", "use", &new.url()]);
    laptop.member(&["host", "leave", &old.url()]);
    old.stop();
    let next = new.recover("next", &alice);
    next.assert_tree(&alice.tree());
    next.shell("hub clone other ../other && seq 9999 | cmp - ../other/f");
}

#[test]
#[ignore = "slow"]
fn member_host_use_and_watch_supply_every_host() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    write_mostly_deleted_pack(&alice);
    let laptop = old.recover("laptop", &alice);
    laptop.shell(&format!("hub member host use {}", new.url()));

    let watcher = laptop.watch();
    watcher.wait_for("synced");
    laptop.write("later", noise("later", 50_000));
    watcher.wait_for("recorded");
    watcher.wait_for("synced");
    drop(watcher);
    old.stop();
    new.recover("next", &alice).assert_tree(&laptop.tree());
}

#[test]
#[ignore = "slow"]
fn a_change_of_an_unknown_format_fails_the_sync_until_its_author_is_removed() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let [bob, mallory] = ["bob", "mallory"].map(|name| host.join(name, &alice));
    {
        let (_folder, mut replica) = mallory.open_replica();
        let write = Write {
            retain: true,
            ..Write::new("hub.batch", None, Some(base64url::encode(&[2, 0]).into()))
        };
        replica.write(write, UnixTime::now()).unwrap();
    }
    failed_sync(&mallory, &[]);

    alice.write("own", "own");
    for device in [&alice, &bob] {
        let error = failed_sync(device, &[]);
        assert!(
            error.contains("upgrade hub") && error.contains(&mallory.account()),
            "{error}"
        );
    }
    assert_eq!(bob.read("own").unwrap(), "own");
    assert!(bob.shell("hub status").contains("an upgrade of hub"));
    let carol = Device::new(host.path("carol"));
    assert!(failure(&mut carol.command(&["clone", &alice.invite()])).contains("upgrade hub"));
    let watcher = bob.spawn_watch();
    assert!(watcher.wait_for("problem").contains("upgrade hub"));
    watcher.wait_for("partly-synced");

    alice.remove(&mallory);
    assert_synced(&alice);
    watcher.wait_for("synced");
}

#[test]
#[ignore = "slow"]
fn the_plain_client_does_not_leave_a_host_that_has_the_only_copy_of_a_file() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    let laptop = host.recover("laptop", &alice);
    // The laptop has not heard of this space.
    let founded = serde_json::from_slice::<Value>(&alice.member(&["found", "Films", "--json"]));
    let films = text(&founded.unwrap()["id"]);
    alice.shell(&format!(
        "seq 9999 > ../film && hub member sync && hub member file put ../film --space {films}"
    ));
    let leave = ["member", "host", "leave", &host.url()];
    let mut plain = laptop.isolate(holdfast());
    for command in [plain.args(leave), &mut laptop.command(&leave)] {
        let result = command.output().unwrap();
        let printed = String::from_utf8_lossy(&result.stdout);
        assert!(
            printed.contains("1 of the files in \"Films\""),
            "{result:?}"
        );
        assert_eq!(result.status.code(), Some(1));
    }
    assert_synced(&laptop);

    let mut forced = laptop.isolate(holdfast());
    let printed = String::from_utf8(output(forced.args(leave).arg("--force"))).unwrap();
    assert!(printed.contains("1 of the files"), "{printed}");
    assert!(laptop.shell("hub sync").starts_with("Only on this device"));
}

#[test]
#[ignore = "slow"]
fn watch_notices_that_its_other_host_has_received_the_files() {
    let old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    write_mostly_deleted_pack(&alice);
    let laptop = old.recover("laptop", &alice);
    laptop.member(&["host", "use", &new.url()]);
    let watcher = laptop.watch();
    watcher.wait_for("partly-synced");
    alice.sync();
    watcher.wait_for("synced");
}

#[test]
#[ignore = "slow"]
fn a_removed_subscriber_leaves_the_host_without_force() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("draft", noise("draft", 200_000));
    alice.shell("hub sync; rm draft; hub sync");
    let bob = host.join("bob", &alice);
    bob.run(&["sync", "--host", &host.url()]);
    alice.shell(&format!("hub member remove {}; hub sync", bob.account()));
    bob.member(&["host", "leave", &host.url()]);
}

#[test]
#[ignore = "slow"]
fn a_guest_who_subscribes_moves_the_history_to_another_host() {
    let mut old = Host::start(&[]);
    let new = Host::start(&[]);
    let alice = old.init("alice");
    alice.write("draft", noise("draft", 2_000_000));
    let with_draft = alice.sync();
    alice.shell("rm draft");
    alice.sync();
    let bob = old.join("bob", &alice);
    for host in [&old, &new] {
        bob.run(&["sync", "--host", &host.url()]);
    }
    bob.member(&["host", "leave", &old.url()]);
    old.stop();
    let draft = output(&mut bob.command(&["cat", "draft", "--at", &with_draft]));
    assert!(draft == noise("draft", 2_000_000));
}
