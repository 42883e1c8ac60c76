//! Tests of the commands that take access away, which read every place first and upload their
//! change.

use crate::support::cli::{
    device_with_notes, json_lines, open_folder, run_err, run_ok, run_with_output, str_field,
};
use crate::support::fake_host::{Behavior, FakeHost};
use crate::support::group::TestGroup;

#[tokio::test]
async fn an_unassignment_keeps_the_writes_that_the_host_has() {
    let mut group = TestGroup::found(&["--public"]).await;
    let editor = group.add_member("editor").await;
    group.write_note(editor, "kept").await;
    group.sync(&[editor]).await;
    let unassign = ["role", "unassign", &group.account(editor), "editor"];
    group.run(0, &unassign).await;
    group.sync(&[0]).await;
    assert_eq!(group.notes(0).await, [Some("kept".to_owned())]);
}

#[tokio::test]
async fn giving_up_access_keeps_the_writes_of_the_accounts_other_device() {
    for command in [&["step-down"][..], &["role", "leave", "editor"]] {
        let mut group = TestGroup::found(&["--public"]).await;
        group.run(0, &["role", "assign", "me", "editor"]).await;
        group.add_device(0).await;
        group.write_note(1, "kept").await;
        group.sync(&[1]).await;
        group.run(0, command).await;
        group.sync(&[0]).await;
        assert_eq!(group.notes(0).await, [Some("kept".to_owned())]);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_host_that_cannot_be_read_stops_every_unforced_change() {
    for flag in ["--force", "--no-sync"] {
        let mut group = TestGroup::found(&["--public"]).await;
        let [bob, carol] = [
            group.add_member("editor").await,
            group.add_member("editor").await,
        ];
        let phone = group.add_device(0).await;
        group.run(0, &["role", "assign", "me", "editor"]).await;
        let (_, key) = group.invite(0, "editor").await;
        group.host.forget_space();
        for command in [
            &["remove", &group.account(bob)][..],
            &["role", "unassign", &group.account(carol), "editor"],
            &["key", "revoke", &group.device(phone)],
            &["invite", "close", &key],
            &["role", "leave", "editor"],
            &["step-down"],
        ] {
            let before = group.access(0).await;
            let error = group.run_err(0, command).await;
            assert!(
                error.contains("could not be read") && error.contains("--force"),
                "{error}"
            );
            assert_eq!(group.access(0).await, before);
            let output = group.run(0, &[command, &[flag]].concat()).await;
            assert!(output.contains("has not reached a host"), "{output}");
            assert_ne!(group.access(0).await, before);
        }
    }
}

#[tokio::test]
async fn a_change_reaches_the_host_without_a_further_sync() {
    for flags in [&[][..], &["--no-sync"]] {
        let mut group = TestGroup::found(&["--public"]).await;
        let bob = group.add_member("editor").await;
        let remove = ["remove", &group.account(bob)];
        let output = group.run(0, &[&remove, flags].concat()).await;
        assert!(output.contains("Confirmed by"), "{output}");
        group.sync(&[bob]).await;
        let error = group.run_err(bob, &["write", "app.note", "1"]).await;
        assert!(error.contains("not a member"), "{error}");
    }
}

#[tokio::test]
async fn a_revocation_keeps_the_confirmed_work_unless_it_skips_the_download() {
    for (flags, expected) in [(&[][..], &["by the phone"][..]), (&["--no-sync"], &[])] {
        let mut group = TestGroup::found(&["--public"]).await;
        let phone = group.add_device(0).await;
        group.write_note(phone, "by the phone").await;
        group.sync(&[phone]).await;
        let revoke = ["key", "revoke", &group.device(phone)];
        group.run(0, &[&revoke, flags].concat()).await;
        group.sync(&[0]).await;
        assert_eq!(group.texts(0).await, expected);
    }
}

#[tokio::test]
async fn a_revocation_without_a_cutoff_names_the_members_and_counts_the_records() {
    let mut group = TestGroup::found(&["--public"]).await;
    let phone = group.add_device(0).await;
    let (invite, _) = group.invite(phone, "editor").await;
    group.sync(&[phone]).await;
    let carol = group.join(&invite).await;
    group.sync(&[carol]).await;
    group.write_note(carol, "one").await;
    group.write_note(carol, "two").await;
    group.sync(&[carol]).await;

    let revoke = ["key", "revoke", &group.device(phone), "--without-cutoff"];
    let error = group.run_err(0, &revoke).await;
    assert!(error.contains(&group.account(carol)), "{error}");
    assert!(error.contains("withdraws 2 records"), "{error}");
    assert_eq!(group.texts(0).await, ["one", "two"]);
    let output = group.run(0, &[&revoke[..], &["--force"]].concat()).await;
    assert!(output.contains(&group.account(carol)), "{output}");
    assert!(group.texts(0).await.is_empty());
}

#[tokio::test]
async fn the_last_founder_and_a_device_with_unsent_writes_leave_only_by_force() {
    let mut group = TestGroup::found(&["--public"]).await;
    let bob = group.add_member("editor").await;
    let error = group.run_err(0, &["leave"]).await;
    assert!(error.contains("last founder"), "{error}");

    group.write_note(bob, "unsent").await;
    group.host.forget_space();
    let error = group.run_err(bob, &["leave"]).await;
    assert!(error.contains("deletes 1 write"), "{error}");
    assert_eq!(group.texts(bob).await, ["unsent"]);
    let output = group.run(bob, &["leave", "--force"]).await;
    assert!(output.contains("has not reached"), "{output}");
}

#[tokio::test]
async fn a_space_without_a_host_needs_its_mirror_to_close_an_invite() {
    let temp_dir = tempfile::tempdir().unwrap();
    let [folder, mirror, unplugged] =
        ["folder", "mirror", "unplugged"].map(|name| temp_dir.path().join(name));
    run_ok(&folder, &["init"]).await;
    run_ok(&folder, &["found", "Club"]).await;
    run_ok(&folder, &["mirror", "add", mirror.to_str().unwrap()]).await;
    let opened = json_lines(&run_ok(&folder, &["invite", "open", "editor", "--json"]).await);
    let close = ["invite", "close", str_field(&opened[0], "key")];

    std::fs::rename(&mirror, &unplugged).unwrap();
    let output = run_err(&folder, &close).await;
    assert!(output.contains("Connect the mirror's drive"), "{output}");
    std::fs::rename(&unplugged, &mirror).unwrap();
    assert!(run_ok(&folder, &close).await.contains("Closed the invite"));
}

#[tokio::test]
async fn a_file_is_uploaded_although_a_promotion_withdraws_its_record() {
    let mut group = TestGroup::found(&["--public"]).await;
    let bob = group.add_member("editor").await;
    let account = group.account(bob);
    group
        .run(0, &["role", "define", "author", "--grant", "/record"])
        .await;
    group.run(0, &["role", "assign", &account, "author"]).await;
    group
        .run(0, &["role", "unassign", &account, "editor"])
        .await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let output = group
        .run(bob, &["file", "put", file.path().to_str().unwrap()])
        .await;
    assert!(output.contains("Stored on"), "{output}");
}

#[tokio::test]
async fn a_demoted_member_cannot_take_the_role_back_with_its_invite() {
    let mut group = TestGroup::found(&["--public"]).await;
    let (invite, used) = group.invite(0, "editor").await;
    let (_, unused) = group.invite(0, "editor").await;
    group.sync(&[0]).await;
    let bob = group.join(&invite).await;
    group.sync(&[bob, 0]).await;
    let account = group.account(bob);
    group.run(0, &["role", "define", "reader"]).await;
    group.run(0, &["role", "assign", &account, "reader"]).await;
    let output = group
        .run(0, &["role", "unassign", &account, "editor"])
        .await;
    assert!(
        output.contains(&format!("joined with: {used}.")),
        "{output}"
    );
    assert!(
        output.contains(&format!("invite close`: {unused}.")),
        "{output}"
    );

    group.sync(&[bob]).await;
    group.run(bob, &["join", &invite]).await;
    let (output, _) = run_with_output(&group.folders[bob], &["sync"]).await;
    assert!(output.contains("the invite is closed"), "{output}");
    group.run_err(bob, &["write", "app.note", "1"]).await;
}

#[tokio::test]
async fn a_denial_by_another_key_is_not_taken_for_a_removal() {
    let (_temp_dir, folder) = crate::support::cli::device_with_notes().await;
    let [known, other] = [1, 2].map(|seed| FakeHost::with_key_seed(seed, Behavior::Normal));
    let url = format!("ws://{}/peer#{}", other.await.address, known.await.node);
    let (output, result) = run_with_output(&folder, &["sync", "--node", &url]).await;
    assert!(result.is_err());
    assert!(output.contains("Another key answers"), "{output}");
    assert!(!output.contains("removed"), "{output}");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn closing_an_invite_keeps_the_key_after_300_changes_and_says_so() {
    let (_temp_dir, folder) = device_with_notes().await;
    let client = minca_client::Client::new(open_folder(&folder));
    let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
    for _ in 0..299 {
        space.members().change_key().unwrap();
    }
    drop((space, client));

    for expected in [
        "Changed the space's key",
        "can still read the space. The key has changed 300 times",
    ] {
        let opened = run_ok(&folder, &["invite", "open", "editor", "--json"]).await;
        let key = str_field(&json_lines(&opened)[0], "key").to_owned();
        let closed = run_ok(&folder, &["invite", "close", &key]).await;
        assert!(closed.contains(expected), "{closed}");
    }
    let entries = open_folder(&folder).spaces().unwrap();
    assert_eq!(entries[0].space.space_keys().count(), 301);
}
