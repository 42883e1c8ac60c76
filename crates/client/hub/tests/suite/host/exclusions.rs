//! What a device with excluded directories downloads, and what it must never leave behind.

use serde_json::json;
use testkit::eventually;
use testkit::small_disk::SmallDisk;
use testkit::tcp_proxy::TcpProxy;

use super::fixture::{Device, Host, failure, noise, output, packs};

const FILM_BYTES: usize = 1_200_000;

fn founder(host: &Host) -> Device {
    let alice = host.init("alice");
    alice.write("notes", "first");
    alice.sync();
    alice.write("videos/film", noise("film", FILM_BYTES));
    alice.sync();
    alice
}

fn join_without_videos(host: &Host, owner: &Device) -> Device {
    let device = Device::new(host.path("small"));
    device.run(&["clone", &owner.invite(), "--exclude", "videos"]);
    device
}

#[test]
#[ignore = "slow"]
fn a_file_without_a_local_pack_is_removed_only_if_a_host_confirms_it_now() {
    let mut host = Host::start(&[]);
    let alice = founder(&host);
    let tree = alice.tree();
    alice.lose_packs();
    host.stop();
    let error = failure(&mut alice.command(&["exclude", "videos"]));
    assert!(error.contains("last copies: videos/film"), "{error}");
    alice.assert_tree(&tree);

    host.start_again();
    assert_eq!(alice.run(&["exclude", "videos"])["freedBytes"], FILM_BYTES);
    assert!(!alice.root.join(".hub/set-aside").exists());
    assert_eq!(alice.run(&["sync"])["synced"], true);
    alice.run(&["include", "videos"]);
    alice.assert_tree(&tree);

    // The host answers, but has never received this content.
    alice.write("photos/new", noise("new", 100_000));
    alice.run(&["record"]);
    alice.lose_packs();
    failure(&mut alice.command(&["exclude", "photos"]));
    alice.shell(
        "hub exclude videos; hub mv photos videos; test -s .hub/set-aside/exclude-*/photos/new",
    );
}

#[test]
#[ignore = "slow"]
fn a_new_directory_can_be_excluded_before_the_sync_that_would_download_it() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let bob = host.join("bob", &alice);
    let known = packs(&bob.home).len();
    alice.write("shows/pilot", noise("pilot", FILM_BYTES));
    alice.sync();
    bob.run(&["exclude", "shows"]);
    assert_eq!(bob.run(&["sync"])["synced"], true);
    assert_eq!(bob.run(&["status"])["excluded"], json!(["shows"]));
    assert_eq!(packs(&bob.home).len(), known);
}

#[test]
#[ignore = "slow"]
fn excluding_a_directory_by_the_name_that_another_device_gave_it_shares_no_new_file() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let bob = host.join("bob", &alice);
    alice.shell("mv videos shows; hub sync");
    bob.write("videos/private", "secret");
    let error = failure(&mut bob.command(&["exclude", "shows"]));
    assert!(error.contains(": videos/private. "), "{error}");
}

#[test]
#[ignore = "slow"]
fn including_an_inner_directory_downloads_no_existing_sibling() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    alice.shell("mkdir videos/clips; printf clip > videos/clips/1; hub sync; hub mkdir videos/long; hub mv videos/film videos/long; hub sync");
    let bob = join_without_videos(&host, &alice);
    alice.write("videos/later/film", noise("later", FILM_BYTES));
    alice.sync();

    assert_eq!(
        bob.run(&["include", "videos/clips"])["included"],
        json!(["videos/clips"])
    );
    assert_eq!(bob.run(&["sync"])["synced"], true);
    assert_eq!(bob.shell("find videos -type f"), "videos/clips/1\n");
    let sizes = packs(&bob.home)
        .into_iter()
        .map(|pack| pack.metadata().unwrap().len());
    assert!(sizes.sum::<u64>() < FILM_BYTES as u64);
}

#[test]
#[ignore = "slow"]
fn an_inner_directory_that_only_the_host_knows_can_be_included() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    alice.shell("mkdir videos/old; touch videos/old/1; hub sync");
    let [bob, carol] = ["bob", "carol"].map(|name| Device::new(host.path(name)));
    for device in [&bob, &carol] {
        device.run(&["clone", &alice.invite(), "--exclude", "videos"]);
    }
    alice.shell("mkdir -p videos/new/{a,b}; touch videos/new/{a,b}/1; hub sync");
    bob.write("draft", "unrecorded");

    let report = bob.shell("hub include videos/new/a");
    assert!(report.contains("does not have videos/new/a"), "{report}");
    alice.sync();
    assert_eq!(alice.read("draft"), None);
    bob.sync();
    let files = bob.shell("find videos -type f | sort");
    assert_eq!(files, "videos/film\nvideos/new/a/1\n");

    // The argument uses a name that another device gave the excluded directory.
    alice.shell("hub sync; mv videos shows; hub sync");
    let report = carol.run(&["include", "shows/old"]);
    assert_eq!(report["included"], json!(["shows/old"]));
    carol.sync();
    assert_eq!(carol.run(&["status"])["excluded"], json!(["shows/new"]));
}

#[test]
#[ignore = "slow"]
fn an_inner_directory_can_be_included_offline() {
    let mut host = Host::start(&[]);
    let alice = founder(&host);
    alice.shell("mkdir videos/{a,b}; touch videos/{a,b}/1; hub sync; hub exclude videos");
    host.stop();
    alice.run(&["include", "videos/a"]);
    let files = alice.shell("find videos -type f | sort");
    assert_eq!(files, "videos/a/1\nvideos/film\n");
}

#[test]
#[ignore = "slow"]
fn an_exclusion_covers_a_directory_that_merges_with_it_later() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let [bob, carol] = ["bob", "carol"].map(|name| host.join(name, &alice));
    alice.write("shows/first", "first");
    carol.write("shows/second", "second");
    alice.sync();
    bob.shell("hub sync; hub exclude shows");
    carol.sync();
    bob.sync();
    // Alice has not received Carol's directory, so she deletes only her own.
    alice.shell("hub rm shows; hub sync");
    bob.sync();
    assert_eq!(alice.read("shows/second").as_deref(), Some("second"));
    assert_eq!(bob.run(&["status"])["excluded"], json!(["shows"]));
}

#[test]
#[ignore = "slow"]
fn a_prune_that_ends_an_exclusion_shares_no_file_under_its_name() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let bob = join_without_videos(&host, &alice);
    bob.write("videos/private", "secret");
    alice.shell("hub rm videos; mkdir videos; printf new > videos/new; hub sync; hub prune --yes");
    bob.shell("hub prune --yes && ! hub sync");
    alice.sync();
    assert_eq!(alice.shell("ls videos"), "new\n");
    assert_eq!(bob.shell("ls videos"), "new\nprivate\n");
}

#[tokio::test]
#[ignore = "slow"]
async fn the_selection_changes_beside_watch() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let bob = host.join("bob", &alice);
    let _watcher = bob.watch();
    bob.run(&["exclude", "videos"]);
    let known = packs(&bob.home).len();
    alice.write("videos/sequel", noise("sequel", FILM_BYTES));
    alice.shell("hub sync; printf second > notes; hub sync");
    eventually!(bob.read("notes").as_deref() == Some("second"));
    assert!(!bob.root.join("videos").exists());
    assert_eq!(packs(&bob.home).len(), known);
    bob.run(&["include", "videos"]);
    bob.assert_tree(&alice.tree());
    assert_eq!(bob.log_length(), alice.log_length());
}

#[test]
#[ignore = "slow"]
fn a_prune_a_mirror_and_a_move_cover_the_files_that_only_the_host_has() {
    let mut old = Host::start(&[]);
    let alice = founder(&old);
    let bob = join_without_videos(&old, &alice);
    let tree = alice.tree();
    alice.run(&["exclude", "videos"]);
    alice.lose_packs();
    for device in [&alice, &bob] {
        device.run(&["prune", "--yes"]);
        assert_eq!(device.run(&["sync"])["synced"], true);
        assert_eq!(device.run(&["status"])["excluded"], json!(["videos"]));
        assert!(!device.root.join("videos").exists());
    }
    assert!(
        packs(&bob.home)
            .iter()
            .all(|pack| pack.metadata().unwrap().len() < FILM_BYTES as u64)
    );

    let mut new = Host::start(&[]);
    alice.lose_packs();
    alice.shell(&format!(
        "hub sync --host {}; hub member host leave {}",
        new.url(),
        old.url()
    ));
    old.stop();
    new.join("carol", &alice).assert_tree(&tree);

    let drive = new.path("drive").display().to_string();
    alice.lose_packs();
    assert_eq!(alice.run(&["sync", "--mirror", &drive])["synced"], true);
    new.stop();
    alice.lose_packs();
    alice.run(&["include", "videos"]);
    alice.assert_tree(&tree);
}

#[test]
#[ignore = "slow"]
fn the_reported_encrypted_copy_omits_the_parts_of_a_pack_that_were_never_downloaded() {
    let host = Host::start(&[]);
    let alice = host.init("alice");
    alice.shell(
        "mkdir videos work
        for path in videos/{1..40} work/last; do head -c 200000 /dev/urandom > $path; done
        hub sync",
    );
    let bob = join_without_videos(&host, &alice);
    let size = bob.run(&["exclude", "videos"])["encryptedCopyBytes"].as_u64();
    assert!((200_000..4_000_000).contains(&size.unwrap()), "{size:?}");
}

/// Excludes `videos`, and returns the reasons why packs stay.
fn exclude_videos(device: &Device) -> Vec<String> {
    let report = device.run(&["exclude", "videos"]);
    let kept = report["keptBytes"].as_object().unwrap();
    kept.keys().cloned().collect()
}

#[test]
#[ignore = "slow"]
fn excluding_deletes_only_the_downloaded_packs_of_current_excluded_files() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    alice.write("videos/shared", noise("shared", 100_000));
    alice.write("stays", noise("stays", 100_000));
    alice.sync();
    alice.write("videos/edited", noise("edited", FILM_BYTES));
    alice.sync();
    let bob = host.join("bob", &alice);
    alice.shell("head -c 100000 /dev/urandom >> videos/edited; hub sync");
    bob.write("videos/own", noise("own", FILM_BYTES));
    bob.sync();
    alice.sync();

    let before = packs(&bob.home).len();
    assert_eq!(exclude_videos(&bob), ["otherContents", "writtenHere"]);
    let report = bob.shell("hub exclude videos");
    assert!(
        report.contains("because this working directory recorded"),
        "{report}"
    );
    assert_eq!(bob.run(&["sync"])["synced"], true);
    // The packs of `videos/film` and of the appended bytes are gone.
    assert_eq!(packs(&bob.home).len(), before - 2);

    bob.run(&["include", "videos"]);
    bob.assert_tree(&alice.tree());
    assert_eq!(packs(&bob.home).len(), before);
}

#[test]
#[ignore = "slow"]
fn excluding_deletes_a_pack_only_without_a_mirror_and_if_every_host_confirms_it_now() {
    let host = Host::start(&[]);
    let mut second = Host::start(&[]);
    let alice = host.init("alice");
    alice.write("videos/long/1", noise("long", 900_000));
    alice.write("videos/short", noise("short", 100_000));
    let bob = Device::new(host.path("bob"));
    bob.run(&["clone", &alice.invite(), "--exclude", "videos/long"]);

    // Bob has only a part of the pack, so this host answers but lacks it.
    bob.member(&["host", "use", &second.url()]);
    assert_eq!(exclude_videos(&bob), ["unconfirmed"]);

    let drive = host.path("drive").display().to_string();
    bob.run(&["sync", "--repair", "--mirror", &drive]);
    assert_eq!(exclude_videos(&bob), ["mirror"]);

    bob.shell(&format!("hub member mirror remove {drive}"));
    second.stop();
    assert_eq!(exclude_videos(&bob), ["unconfirmed"]);

    second.start_again();
    let freed = bob.run(&["exclude", "videos"])["freedBytes"].as_u64();
    assert!(freed.unwrap() > 100_000);
    assert!(packs(&bob.home).is_empty());
}

#[test]
#[ignore = "slow"]
fn excluding_keeps_the_packs_of_another_working_directory() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    let report = alice.shell(&format!(
        "hub clone {} ../other; hub -C ../other exclude videos",
        alice.space()
    ));
    assert!(report.contains("another working directory"), "{report}");
    assert_eq!(packs(&alice.home).len(), 1);
}

#[test]
#[ignore = "needs root"]
fn excluding_makes_room_for_the_rest_of_a_clone_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 16);
    let alice = host.init("alice");
    alice.shell(
        "mkdir videos; for path in videos/{1..6}; do head -c 1200000 /dev/urandom > $path; done
        hub record; head -c 3000000 /dev/urandom > book",
    );
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    let error = failure(&mut command(&["clone", &alice.invite()]));
    assert!(error.contains("not enough disk space"), "{error}");

    output(&mut command(&["exclude", "videos"]));
    output(&mut command(&["sync"]));
    assert_eq!(bob.shell("ls"), "book\n");
}

/// Runs the guide's steps under "Free the room of excluded directories".
#[test]
#[ignore = "slow"]
fn deleting_the_encrypted_copy_frees_the_room_and_loses_nothing() {
    let host = Host::start(&[]);
    let alice = founder(&host);
    alice.shell("seq 9 > list; hub commit -m private");
    let bob = host.join("bob", &alice);
    let report = alice.shell("hub exclude videos");
    assert!(report.contains("encrypted copy"), "{report}");
    assert!(!report.contains("history"), "{report}");

    let space = alice.space();
    let data = alice.data_folder().display().to_string();
    alice.shell(&format!(
        "hub sync && hub member verify --all &&
            rm -r {data}/accounts/*/stores/spaces/files/{space}"
    ));
    assert_eq!(alice.run(&["sync"])["synced"], true);
    assert!(packs(&alice.home).is_empty());

    bob.shell("sed -i 1s/1/first/ list; hub sync");
    alice.shell("sed -i 9s/9/last/ list; hub sync; hub include videos");
    bob.sync();
    alice.assert_tree(&bob.tree());
    assert_eq!(alice.shell("sed -n '1p;9p' list"), "first\nlast\n");
    alice.shell("hub cat list --at private | cmp - <(seq 9)");
}

#[test]
#[ignore = "needs root"]
fn excluding_frees_a_nearly_full_disk_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 16);
    let alice = founder(&host);
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    output(&mut command(&["clone", &alice.invite()]));
    bob.write("videos/unrecorded", noise("unrecorded", FILM_BYTES));
    bob.write("reserve", vec![0; 200_000]);
    disk.fill();
    bob.shell("rm reserve");

    let report = String::from_utf8(output(&mut command(&["exclude", "videos"]))).unwrap();
    assert!(report.contains("videos/unrecorded"), "{report}");
    assert_eq!(bob.shell("ls videos"), "unrecorded\n");
}

#[test]
#[ignore = "needs root"]
fn excluding_keeps_an_edit_that_a_full_disk_cannot_record_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 16);
    let alice = founder(&host);
    // These files make the index larger than the reserve.
    alice.shell("mkdir many; touch many/{1..1000}; printf first > videos/list; hub sync");
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let run = |arguments: &[&str]| output(&mut disk.in_namespace(&inside.command(arguments)));
    run(&["clone", &alice.invite()]);
    bob.write("videos/list", "edited");
    bob.write("reserve", vec![0; 32_000]);
    disk.fill();
    bob.shell("rm reserve");

    run(&["exclude", "videos"]);
    assert_eq!(bob.shell("ls videos"), "list\n");
    disk.free();
    run(&["sync"]);
    alice.sync();
    assert_eq!(alice.read("videos/list").as_deref(), Some("edited"));
    assert!(!bob.root.join("videos").exists());
}

#[test]
#[ignore = "needs root"]
fn a_mirror_does_not_fill_a_small_disk_with_excluded_files_as_root() {
    let host = Host::start(&[]);
    let disk = SmallDisk::mount(host.path("disk"), 8);
    let alice = founder(&host);
    alice.write("videos/long", noise("long", 9_000_000));
    alice.sync();
    let inside = Device::new(disk.folder().to_owned());
    let bob = Device::new(disk.outside_path());
    let command = |arguments: &[&str]| disk.in_namespace(&inside.command(arguments));
    output(&mut command(&[
        "clone",
        &alice.invite(),
        "--exclude",
        "videos",
    ]));

    let drive = host.path("drive").display().to_string();
    let error = failure(&mut command(&["sync", "--mirror", &drive]));
    assert!(error.contains("no room to copy the excluded"), "{error}");
    bob.write("notes", "second");
    failure(&mut command(&["sync"]));
    alice.sync();
    assert_eq!(alice.read("notes").as_deref(), Some("second"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "transfers 400 MB"]
async fn a_clone_without_nine_tenths_of_the_files_takes_at_most_a_fifth() {
    let host = Host::start(&[]);
    let proxy = TcpProxy::start(host.address());
    let alice = host.init_through("alice", proxy.address());
    alice.shell(
        "mkdir photos videos; for n in $(seq 200); do
            if ((n % 10)); then directory=videos; else directory=photos; fi
            head -c 1000000 /dev/urandom > $directory/$n
        done; hub sync",
    );
    let invite = alice.invite();
    let measure = |name: &str, flags: &[&str]| {
        let device = Device::new(host.path(name));
        let before = proxy.traffic().bytes();
        device.run(&[&["clone", &invite], flags].concat());
        let files = testkit::files_below(&device.home).into_iter();
        let stored: u64 = files.map(|file| file.metadata().unwrap().len()).sum();
        [proxy.traffic().bytes() - before, stored]
    };
    let full = measure("full", &[]);
    let small = measure("small", &["--exclude", "videos"]);
    println!("bytes transferred and stored: {small:?} of {full:?}");
    assert!(full[0] >= 200_000_000);
    assert!(small[0] * 5 <= full[0] && small[1] * 5 <= full[1]);
}
