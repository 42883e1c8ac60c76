//! Tests of the commands that sync first, because their change withdraws the versions that it has not seen.

use crate::support::cli::{copy_folder, json_lines, run_err, run_ok, str_field};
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
        let phone = group.temp_dir.path().join("phone");
        copy_folder(&group.folders[0], &phone);
        group.folders.push(phone);
        group.write_note(1, "kept").await;
        group.sync(&[1]).await;
        group.run(0, command).await;
        group.sync(&[0]).await;
        assert_eq!(group.notes(0).await, [Some("kept".to_owned())]);
    }
}

#[tokio::test]
async fn a_change_without_a_sync_needs_a_flag() {
    let group = TestGroup::found(&["--public"]).await;
    group.run(0, &["role", "assign", "me", "editor"]).await;
    let (_, key) = group.invite(0, "editor").await;
    group.host.forget_space().await;
    for command in [
        &["invite", "close", &key][..],
        &["role", "leave", "editor"],
        &["step-down"],
    ] {
        let output = group.run_err(0, command).await;
        assert!(output.contains("pass --no-sync"), "{output}");
        let output = group.run(0, &[command, &["--no-sync"]].concat()).await;
        assert!(output.contains("Saved locally"), "{output}");
    }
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
    assert!(output.contains("connect its drive"), "{output}");
    std::fs::rename(&unplugged, &mirror).unwrap();
    assert!(run_ok(&folder, &close).await.contains("Closed the invite"));
}
