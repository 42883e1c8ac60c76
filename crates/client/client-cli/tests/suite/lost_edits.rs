//! Tests of what becomes of withdrawn writes, and of `holdfast member lost`.

use minca_record::json::Object;

use crate::support::cli::{
    copy_tree, device_with_notes, folder_flags, json_lines, run_err, run_ok, run_with_flags,
    str_field,
};
use crate::support::group::TestGroup;

/// A public space whose member 1 has the roles `editor` and `extra`. `extra` has no grants.
async fn group_with_editor() -> TestGroup {
    let mut group = TestGroup::found(&["--public"]).await;
    let bob = group.add_member("editor").await;
    group.run(0, &["role", "define", "extra"]).await;
    let assign = ["role", "assign", &group.account(bob), "extra"];
    group.run(0, &assign).await;
    group.sync(&[0, bob]).await;
    group
}

async fn lost_edits(group: &TestGroup, member: usize) -> Vec<Object> {
    json_lines(&group.run(member, &["lost", "list", "--json"]).await)
}

async fn unassign(group: &TestGroup, arguments: &[&str]) {
    let account = group.account(1);
    let command = [&["role", "unassign", &account], arguments].concat();
    group.run(0, &command).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_promotion_keeps_the_members_offline_work() {
    let group = group_with_editor().await;
    let edited = group.write_note(0, "old").await;
    let deleted = group.write_note(0, "deleted").await;
    group.sync(&[0, 1]).await;
    group.write_note(1, "new").await;
    group.run(1, &["edit", &edited, "\"edited\""]).await;
    group.run(1, &["delete", &deleted]).await;
    unassign(&group, &["extra"]).await;

    assert!(group.sync(&[1]).await.contains("Restored 3 records"));
    group.sync(&[0, 1]).await;
    for member in [0, 1] {
        assert_eq!(group.texts(member).await, ["edited", "new"]);
        assert_eq!(lost_edits(&group, member).await, []);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn after_a_removal_the_user_restores_or_dismisses_each_write() {
    let group = group_with_editor().await;
    let mut keys = Vec::new();
    for text in ["first", "second", "third", "fourth"] {
        keys.push(group.write_note(1, text).await);
    }
    group.run(0, &["remove", &group.account(1)]).await;
    let output = group.sync(&[1]).await;
    assert!(
        output.contains("changes to 4 records do not count"),
        "{output}"
    );
    assert!(output.contains("holdfast member lost list"), "{output}");
    let error = group.run_err(1, &["lost", "restore", "--all"]).await;
    assert!(
        error.contains("4 of 4 lost edits were not restored"),
        "{error}"
    );

    let assign = ["role", "assign", &group.account(1), "editor"];
    group.run(0, &assign).await;
    group.sync(&[0, 1, 0]).await;
    assert!(group.texts(0).await.is_empty());
    let shown = group.run(1, &["lost", "show", &keys[0]]).await;
    assert!(
        shown.contains("\"first\"") && shown.contains("(no record)"),
        "{shown}"
    );
    group.run(1, &["lost", "restore", &keys[0]]).await;
    let listed = lost_edits(&group, 1).await;
    let second = listed.iter().find(|edit| str_field(edit, "key") == keys[1]);
    let second = second.unwrap();
    assert_eq!(str_field(second, "cause"), "withdrawn");
    group
        .run(1, &["lost", "dismiss", str_field(second, "id")])
        .await;

    // A further reduction must not bring the dismissed edit back.
    group.run(0, &["role", "assign", "me", "extra"]).await;
    group.run(0, &["role", "leave", "extra"]).await;
    group.sync(&[1]).await;
    assert_eq!(lost_edits(&group, 1).await.len(), 2);
    group.run(1, &["lost", "restore", "--all"]).await;
    group.sync(&[1, 0]).await;
    assert_eq!(group.texts(0).await, ["first", "fourth", "third"]);
    assert_eq!(group.run(1, &["lost", "list"]).await, "No lost edits.\n");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn nothing_returns_after_a_change_without_a_cutoff_or_a_gap_in_the_membership() {
    for has_gap in [false, true] {
        let group = group_with_editor().await;
        group.write_note(1, "offline").await;
        if has_gap {
            unassign(&group, &["extra"]).await;
            unassign(&group, &["editor"]).await;
            let assign = ["role", "assign", &group.account(1), "editor"];
            group.run(0, &assign).await;
        } else {
            unassign(&group, &["extra", "--without-cutoff"]).await;
        }
        group.sync(&[0, 1, 0]).await;
        assert!(group.texts(0).await.is_empty());
        assert_eq!(lost_edits(&group, 1).await.len(), 1);
        let error = group.run_err(1, &["leave"]).await;
        assert!(error.contains("deletes 1 lost edit"), "{error}");
        group.run(1, &["lost", "dismiss", "--all"]).await;
        assert_eq!(lost_edits(&group, 1).await, []);
    }
}

#[tokio::test]
async fn a_device_with_a_revoked_key_restores_only_on_request() {
    let mut group = TestGroup::found(&["--public"]).await;
    let phone = group.add_device(0).await;
    group.write_note(phone, "unsent").await;
    group.run(0, &["key", "revoke", &group.device(phone)]).await;
    group.sync(&[phone, 0]).await;
    assert!(group.texts(0).await.is_empty());

    group.run(phone, &["lost", "restore", "--all"]).await;
    group.sync(&[phone, 0]).await;
    assert_eq!(group.texts(0).await, ["unsent"]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn another_accounts_content_is_offered_until_the_record_has_content_again() {
    let mut group = group_with_editor().await;
    let carol = group.add_member("editor").await;
    let key = group.write_note(carol, "by Carol").await;
    group.sync(&[carol, 1, 0]).await;
    group.run(1, &["edit", &key, "\"by Bob\""]).await;
    group.run(0, &["remove", &group.account(1)]).await;
    let output = group.sync(&[1, 0]).await;
    assert!(output.contains("keeps that content"), "{output}");
    assert_eq!(group.notes(0).await, [None]);
    let offered = lost_edits(&group, 0).await;
    assert_eq!(str_field(&offered[0], "body"), "by Carol");
    assert_eq!(str_field(&offered[0], "author"), group.account(carol));

    group.sync(&[carol, 0]).await;
    assert_eq!(group.texts(0).await, ["by Carol"]);
    assert_eq!(lost_edits(&group, 0).await, []);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn restoring_all_names_and_keeps_an_edit_that_lost_to_several_edits() {
    let group = group_with_editor().await;
    let key = group.write_note(0, "old").await;
    group.sync(&[0, 1]).await;
    group.run(1, &["edit", &key, "\"draft\""]).await;
    for text in ["\"first\"", "\"second\"", "\"final\""] {
        group.run(0, &["edit", &key, text]).await;
        group.sync(&[0]).await;
    }
    group.sync(&[1]).await;

    let output = group.run(1, &["lost", "restore", "--all"]).await;
    assert!(
        output.contains(&format!("Skipped the lost edit of {key}")),
        "{output}"
    );
    group.sync(&[1, 0]).await;
    assert_eq!(group.texts(0).await, ["final"]);
    group.run(1, &["lost", "restore", &key]).await;
    assert_eq!(group.texts(1).await, ["draft"]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn restoring_a_lost_delete_says_that_it_deletes_the_record() {
    let group = group_with_editor().await;
    let key = group.write_note(0, "old").await;
    group.sync(&[0, 1]).await;
    group.run(1, &["delete", &key]).await;
    for text in ["\"first\"", "\"second\""] {
        group.run(0, &["edit", &key, text]).await;
    }
    group.sync(&[0, 1]).await;

    let output = group.run(1, &["lost", "restore", &key]).await;
    assert!(output.contains("deletes the record"), "{output}");
    assert!(group.texts(1).await.is_empty());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn restoring_all_restores_an_edit_that_lost_to_a_single_edit() {
    let group = group_with_editor().await;
    let key = group.write_note(0, "old").await;
    group.sync(&[0, 1]).await;
    let texts = ["by Alice", "by Bob"];
    for (member, text) in texts.iter().enumerate() {
        let body = format!("\"{text}\"");
        group.run(member, &["edit", &key, &body]).await;
    }
    group.sync(&[0, 1, 0]).await;

    let loser = usize::from(lost_edits(&group, 0).await.is_empty());
    group.run(loser, &["lost", "restore", "--all"]).await;
    group.sync(&[loser, 1 - loser]).await;
    assert_eq!(group.texts(1 - loser).await, [texts[loser]]);
}

#[tokio::test]
async fn a_revoked_devices_confirmed_work_is_offered_on_another_device() {
    let mut group = TestGroup::found(&["--public"]).await;
    let edited = group.write_note(0, "old").await;
    let phone = group.add_device(0).await;
    let device_key = group.device(phone);
    group.run(phone, &["edit", &edited, "\"edited\""]).await;
    let file = group.temp_dir.path().join("photo");
    std::fs::write(&file, "photo").unwrap();
    group
        .run(phone, &["file", "put", file.to_str().unwrap()])
        .await;
    group.sync(&[phone]).await;

    let mut output = group
        .run(0, &["key", "revoke", &device_key, "--no-sync"])
        .await;
    output += &group.sync(&[0]).await;
    let report = format!("2 records by this account's device {device_key}");
    assert!(
        output.contains(&report) && output.contains("Files missing"),
        "{output}"
    );
    let listed = group.run(0, &["lost", "list"]).await;
    assert!(
        listed.contains(&device_key) && listed.contains("missing  file"),
        "{listed}"
    );
    let output = group.run(0, &["lost", "restore", "--all"]).await;
    assert_eq!(output.matches("Skipped").count(), 2, "{output}");
    assert_eq!(group.texts(0).await, ["old"]);

    group.run(0, &["lost", "restore", &edited]).await;
    assert_eq!(group.texts(0).await, ["edited"]);
    group.run(0, &["lost", "dismiss", "--all"]).await;
    group.sync(&[0]).await;
    assert_eq!(lost_edits(&group, 0).await, []);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_state_directory_that_never_syncs_restores_new_records_at_its_next_write() {
    let group = group_with_editor().await;
    let mut flags = folder_flags(&group.folders[1]);
    flags[1] += ".service";
    let printed = json_lines(&group.run(1, &["recovery-code", "--json"]).await);
    let code = group.temp_dir.path().join("code");
    std::fs::write(&code, str_field(&printed[0], "recoveryCode")).unwrap();
    flags[2] = format!("--passphrase-file={}", code.display());
    let service = async |arguments: &[&str]| {
        let (output, result) = run_with_flags(&flags, arguments).await;
        result.unwrap();
        output
    };
    let edited = group.write_note(0, "old").await;
    group.sync(&[0]).await;
    service(&["sync"]).await;
    let created = group.write_note(1, "offline").await;
    group.run(1, &["edit", &edited, "\"edited\""]).await;
    unassign(&group, &["extra"]).await;
    let output = service(&["sync"]).await;
    assert!(
        output.contains(&created) && output.contains(&group.device(1)),
        "{output}"
    );
    group.sync(&[0]).await;
    assert_eq!(group.texts(0).await, ["old"]);

    let output = group.run(1, &["write", "app.note", "\"next\""]).await;
    assert!(output.contains("Restored 1 record "), "{output}");
    group.run(1, &["edit", &created, "\"offline 2\""]).await;
    service(&["sync"]).await;
    group.sync(&[0]).await;
    assert_eq!(group.texts(0).await, ["next", "offline 2", "old"]);
    let listed = service(&["lost", "list"]).await;
    assert!(
        listed.contains(&edited) && !listed.contains(&created),
        "{listed}"
    );
}

#[tokio::test]
async fn a_replaced_write_is_listed_only_on_request_and_restored_only_by_name() {
    let mut group = TestGroup::found(&["--public"]).await;
    let phone = group.add_device(0).await;
    let key = group.write_note(0, "mine").await;
    group.sync(&[0, phone]).await;
    group.run(phone, &["edit", &key, "\"theirs\""]).await;
    assert!(!group.sync(&[phone, 0]).await.contains("lost"));

    assert_eq!(lost_edits(&group, 0).await, []);
    group.run(0, &["lost", "restore", "--all"]).await;
    assert_eq!(group.texts(0).await, ["theirs"]);
    group.run(0, &["lost", "restore", &key]).await;
    assert_eq!(group.texts(0).await, ["mine"]);

    let list = ["lost", "list", "--replaced", "--json"];
    let listed = json_lines(&group.run(0, &list).await);
    assert_eq!(str_field(&listed[0], "body"), "theirs");
    group.run(0, &["lost", "dismiss", &key]).await;
    assert_eq!(group.run(0, &list).await, "");
}

#[tokio::test]
async fn an_import_reads_a_backup_of_the_data_folder_but_not_the_folder_itself() {
    let (temp_dir, folder) = device_with_notes().await;
    let backup = temp_dir.path().join("backup");
    copy_tree(&folder, &backup);
    let listed = json_lines(&run_ok(&folder, &["list", "app.note", "--json"]).await);
    run_ok(&folder, &["delete", str_field(&listed[0], "key")]).await;

    let error = run_err(&folder, &["lost", "import", folder.to_str().unwrap()]).await;
    assert!(error.contains("own mirror or data folder"), "{error}");
    let output = run_ok(&folder, &["lost", "import", backup.to_str().unwrap()]).await;
    assert!(output.contains("Imported 1 lost edit"), "{output}");
}
