//! A shared space that moves to another host, and a member who loses access. The hosts are real.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use minca_client::{Client, SyncState};
use tempfile::TempDir;
use testkit::host_process::RunningHost;
use testkit::tcp_proxy::TcpProxy;

use crate::support::cli::{
    folder_flags, json_lines, open_folder, run_err, run_ok, run_with_flags, run_with_output,
    str_field,
};

/// Alice's space at the first of two hosts, in which Bob is an editor.
struct Group {
    hosts: [Option<RunningHost>; 2],
    urls: [String; 2],
    alice: PathBuf,
    bob: PathBuf,
    space: String,
    root: TempDir,
}

impl Group {
    async fn new() -> Group {
        let root = tempfile::tempdir().unwrap();
        let hosts = ["a", "b"].map(|name| RunningHost::start(&root.path().join(name), &[]));
        let urls = hosts
            .each_ref()
            .map(|host| format!("http://{}", host.address));
        let [alice, bob] = ["alice", "bob"].map(|name| root.path().join(name));
        run_ok(&alice, &["init"]).await;
        let founded = json_lines(&run_ok(&alice, &["found", "Shared", "--json"]).await);
        run_ok(&alice, &["host", "use", &urls[0]]).await;
        let group = Group {
            hosts: hosts.map(Some),
            urls,
            alice,
            bob,
            space: str_field(&founded[0], "id").to_owned(),
            root,
        };
        group.invite_bob(&["open", "editor"]).await;
        run_ok(&group.bob, &["sync"]).await;
        run_ok(&group.alice, &["sync"]).await;
        run_ok(&group.bob, &["sync"]).await;
        group
    }

    async fn invite_bob(&self, kind: &[&str]) {
        let command = [&["invite"], kind, &["--json"]].concat();
        let created = json_lines(&run_ok(&self.alice, &command).await);
        run_ok(&self.alice, &["sync"]).await;
        run_ok(&self.bob, &["join", str_field(&created[0], "invite")]).await;
    }

    /// Returns the output of Alice's `host leave`.
    async fn move_alice(&self, flags: &[&str]) -> String {
        // The command fails in part if the first host is gone.
        let _ = run_with_output(&self.alice, &["host", "use", &self.urls[1]]).await;
        let leave = [&["host", "leave", &self.urls[0]], flags].concat();
        run_ok(&self.alice, &leave).await
    }

    /// Checks that a record of `member` reaches Alice, and that no sync fails.
    async fn assert_in_sync(&self, member: &Path, text: &str) {
        let body = format!("{text:?}");
        run_ok(
            member,
            &["write", "app.note", &body, "--space", &self.space],
        )
        .await;
        run_ok(member, &["sync"]).await;
        run_ok(&self.alice, &["sync"]).await;
        assert!(run_ok(&self.alice, &["list"]).await.contains(text));
    }

    /// Recovers Bob's account on another device, and returns that device and the output.
    async fn recover_bob(&self, name: &str, source: &str) -> (PathBuf, String) {
        let printed = json_lines(&run_ok(&self.bob, &["recovery-code", "--json"]).await);
        let code = self.root.path().join("code");
        fs::write(&code, str_field(&printed[0], "recoveryCode")).unwrap();
        let folder = self.root.path().join(name);
        let mut flags = folder_flags(&folder);
        flags[2] = format!("--passphrase-file={}", code.display());
        let (output, result) = run_with_flags(&flags, &["recover", source]).await;
        assert!(result.is_ok(), "{output}{result:?}");
        (folder, output)
    }

    async fn add_bobs_mirror(&self) -> String {
        let mirror = self.root.path().join("mirror").display().to_string();
        run_ok(&self.bob, &["mirror", "add", &mirror]).await;
        mirror
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_guest_drops_a_dead_host_for_good() {
    let mut group = Group::new().await;
    let mirror = group.add_bobs_mirror().await;
    group.hosts[0].take().unwrap().kill();
    let output = group.move_alice(&["--force"]).await;
    assert!(
        output.contains(&group.space) && output.contains("new invite"),
        "{output}"
    );

    group.invite_bob(&["view"]).await;
    run_err(&group.bob, &["sync"]).await;
    let output = run_ok(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(!output.contains("new invite"), "{output}");
    group.assert_in_sync(&group.bob, "after the move").await;
    run_ok(&group.bob, &["verify"]).await;
    let (restored, _) = group.recover_bob("restored", &mirror).await;
    group.assert_in_sync(&restored, "after a restore").await;
    let error = run_err(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(error.contains("does not use"), "{error}");
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_dropped_address_leaves_the_other_devices_and_returns_with_a_new_invite() {
    let group = Group::new().await;
    run_ok(&group.bob, &["host", "use", &group.urls[1]]).await;
    let (laptop, _) = group.recover_bob("laptop", &group.urls[1]).await;
    let dials_first_host = async |device: &Path| {
        let lines = json_lines(&run_ok(device, &["sync", "--json"]).await);
        lines.len() == 2
    };
    assert!(dials_first_host(&laptop).await);

    let output = run_ok(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(output.contains("new invite"), "{output}");
    for device in [&laptop, &group.bob, &laptop] {
        assert!(!dials_first_host(device).await);
    }
    group.invite_bob(&["view"]).await;
    for device in [&group.bob, &laptop, &group.bob] {
        assert!(dials_first_host(device).await);
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_subscriber_stays_a_guest_until_the_space_moves() {
    let mut group = Group::new().await;
    run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
    let output = run_ok(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(output.contains("still syncs there"), "{output}");
    group.assert_in_sync(&group.bob, "as a guest").await;

    run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
    let output = group.move_alice(&[]).await;
    assert!(output.contains(&group.space), "{output}");
    group.invite_bob(&["view"]).await;
    let output = run_ok(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(!output.contains("still syncs there"), "{output}");
    group.hosts[0].take().unwrap().kill();
    group.assert_in_sync(&group.bob, "after the move").await;
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn leaving_a_dead_host_names_a_space_that_has_its_own_subscription() {
    let mut group = Group::new().await;
    run_ok(&group.alice, &["host", "keep-space", &group.urls[0]]).await;
    group.hosts[0].take().unwrap().kill();
    let output = group.move_alice(&["--force"]).await;
    assert!(
        output.contains("still syncs there") && output.contains("own monthly payment continues"),
        "{output}"
    );
    run_ok(&group.alice, &["host", "leave", &group.urls[0], "--force"]).await;
    run_ok(&group.alice, &["sync"]).await;
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_space_without_access_is_reported_and_fails_nothing_else() {
    let group = Group::new().await;
    // Bob gets the record, but can never download its file.
    let file = group.root.path().join("file").display().to_string();
    fs::write(&file, "content").unwrap();
    run_ok(&group.alice, &["file", "put", &file]).await;
    let own = json_lines(&run_ok(&group.bob, &["found", "Own", "--json"]).await);
    let own = str_field(&own[0], "id");
    run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
    let bob = open_folder(&group.bob).account().did();
    run_ok(&group.alice, &["remove", &bob.to_string()]).await;
    let mirror = group.add_bobs_mirror().await;

    let complete_at = || {
        let folder = open_folder(&group.bob);
        folder.mirror_complete_at(mirror.as_ref()).unwrap().unwrap()
    };
    for _ in 0..2 {
        let before = complete_at();
        run_ok(&group.bob, &["write", "app.note", "1", "--space", own]).await;
        for command in [&["sync"][..], &["verify", "--all"]] {
            let output = run_ok(&group.bob, command).await;
            assert!(
                output.contains(r#""Shared" is closed to this device"#),
                "{output}"
            );
        }
        assert!(complete_at() > before);
    }
    run_err(&group.bob, &["sync", "--space", &group.space]).await;
    run_err(&group.bob, &["verify", "--space", &group.space]).await;
    let (_, output) = group.recover_bob("restored", &mirror).await;
    assert!(output.contains(&group.space), "{output}");
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_reduction_waits_for_an_active_host_that_the_device_has_never_reached() {
    for (has_left, flags) in [
        (false, &["--force"][..]),
        (false, &["--no-sync"]),
        (true, &[]),
    ] {
        let mut group = Group::new().await;
        for url in &group.urls {
            run_ok(&group.bob, &["host", "use", url]).await;
        }
        run_ok(&group.bob, &["sync"]).await;
        if has_left {
            run_ok(&group.bob, &["host", "leave", &group.urls[1]]).await;
            run_ok(&group.bob, &["sync"]).await;
        }
        group.hosts[1].take().unwrap().kill();
        let (phone, _) = group.recover_bob("phone", &group.urls[0]).await;

        let command = ["role", "leave", "editor"];
        if !has_left {
            let error = run_err(&phone, &command).await;
            assert!(error.contains("could not be read"), "{error}");
        }
        let output = run_ok(&phone, &[&command, flags].concat()).await;
        assert!(output.contains("Confirmed by"), "{output}");
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_space_whose_host_is_down_fails_and_does_not_hide_the_others() {
    let mut group = Group::new().await;
    run_ok(&group.bob, &["found", "Own"]).await;
    group.add_bobs_mirror().await;
    group.hosts[0].take().unwrap().kill();
    run_err(&group.bob, &["sync"]).await;
    let listed = run_ok(&group.bob, &["mirror", "list"]).await;
    let behind: Vec<&str> = listed.lines().skip(1).collect();
    assert_eq!(behind.len(), 2, "{listed}");
    assert!(behind[0].contains(&group.space), "{listed}");
    assert!(
        behind[1].contains("all other spaces: last complete"),
        "{listed}"
    );
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_space_that_its_host_no_longer_stores_still_fails_the_sync() {
    let group = Group::new().await;
    run_ok(&group.alice, &["host", "leave", &group.urls[0]]).await;
    // The host applies the end of the subscription a moment later.
    testkit::eventually!({
        let (output, result) = run_with_output(&group.bob, &["sync"]).await;
        assert!(!output.contains("is closed to this device"), "{output}");
        result.is_err()
    });
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_removal_during_a_watch_is_lost_access_and_a_takedown_is_not() {
    for is_removal in [true, false] {
        let group = Group::new().await;
        let watch = Client::new(open_folder(&group.bob));
        let space = watch.space(watch.spaces().unwrap()[0].id()).unwrap();
        watch.start_syncing().unwrap();
        space.until_synced().await.unwrap();
        if is_removal {
            run_ok(
                &group.alice,
                &["remove", &watch.account().did().to_string()],
            )
            .await;
        } else {
            let mut takedown = Command::new(testkit::host_process::binary());
            takedown.args(["admin", "takedown", &group.space, "--reason=test", "--data"]);
            let output = takedown.arg(group.root.path().join("a")).output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
        testkit::eventually!(matches!(
            space.sync_state(),
            SyncState::Denied | SyncState::Offline
        ));
        drop((space, watch));
        let (output, result) = run_with_output(&group.bob, &["sync"]).await;
        assert_eq!(result.is_ok(), is_removal, "{output}");
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_guest_who_is_the_only_payer_gives_up_neither_the_files_nor_the_host() {
    let group = Group::new().await;
    let file = group.root.path().join("file");
    fs::write(&file, "content").unwrap();
    run_ok(&group.alice, &["file", "put", file.to_str().unwrap()]).await;
    run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
    run_ok(&group.alice, &["leave", "--force"]).await;
    let error = run_err(&group.bob, &["role", "leave", "editor"]).await;
    assert!(error.contains("last host"), "{error}");

    run_ok(&group.bob, &["host", "use", &group.urls[1]]).await;
    let error = run_err(&group.bob, &["host", "leave", &group.urls[0]]).await;
    assert!(error.contains("only copy"), "{error}");
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_removed_subscriber_leaves_the_host_without_force() {
    let group = Group::new().await;
    let file = group.root.path().join("file");
    fs::write(&file, "content").unwrap();
    run_ok(&group.alice, &["file", "put", file.to_str().unwrap()]).await;
    run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
    let bob = open_folder(&group.bob).account().did().to_string();
    run_ok(&group.alice, &["remove", &bob]).await;
    run_ok(&group.bob, &["host", "leave", &group.urls[0]]).await;
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_guest_who_subscribes_leaves_with_a_warning_while_a_founder_remains() {
    for has_founder in [true, false] {
        let group = Group::new().await;
        run_ok(&group.bob, &["host", "use", &group.urls[0]]).await;
        if has_founder {
            let output = run_ok(&group.bob, &["leave"]).await;
            assert!(output.contains("stays online only if"), "{output}");
        } else {
            run_ok(&group.alice, &["role", "assign", "me", "editor"]).await;
            run_ok(&group.alice, &["step-down"]).await;
            let error = run_err(&group.bob, &["leave"]).await;
            assert!(error.contains("last host"), "{error}");
        }
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_guest_repeats_a_move_whose_sync_failed() {
    let group = Group::new().await;
    let proxy = TcpProxy::start(group.hosts[0].as_ref().unwrap().address);
    let new = format!("ws://{}/peer", proxy.address());
    let command = ["host", "move", &group.urls[0], &new];
    proxy.reset();
    let error = run_err(&group.bob, &command).await;
    assert!(error.contains("not in sync"), "{error}");
    proxy.heal();
    assert!(run_ok(&group.bob, &command).await.contains("synced"));
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_removed_members_writes_fail_the_sync_and_are_refused_until_it_joins_again() {
    let group = Group::new().await;
    let bob = open_folder(&group.bob).account().did();
    run_ok(&group.alice, &["remove", &bob.to_string()]).await;
    run_ok(&group.bob, &["write", "app.note", r#""stranded""#]).await;
    for _ in 0..2 {
        let (output, result) = run_with_output(&group.bob, &["sync"]).await;
        assert!(
            result.is_err() && output.contains("lost acknowledge"),
            "{output}"
        );
    }
    let error = run_err(&group.bob, &["write", "app.note", "1"]).await;
    assert!(error.contains("Nothing was written"), "{error}");

    run_ok(&group.bob, &["lost", "acknowledge"]).await;
    run_ok(&group.bob, &["sync"]).await;
    assert!(run_ok(&group.bob, &["list"]).await.contains("stranded"));

    group.invite_bob(&["open", "editor"]).await;
    for member in [&group.bob, &group.alice, &group.bob] {
        run_ok(member, &["sync"]).await;
    }
    group.assert_in_sync(&group.bob, "back").await;
    let kept = run_ok(&group.bob, &["lost", "list"]).await;
    assert!(kept.contains("withdrawn"), "{kept}");
}
