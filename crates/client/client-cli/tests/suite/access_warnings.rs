//! Tests of the errors and warnings for access commands that are refused or have no effect.

use minca_record::json::Value;

use crate::support::cli::run_err;
use crate::support::group::TestGroup;

const UNDEFINED_ROLE: &str = "is not defined yet";

#[tokio::test]
async fn refusal_shows_the_missing_command_and_its_arguments() {
    let mut group = TestGroup::found(&["--public"]).await;
    let editor = group.add_member("editor").await;
    let own_account = group.account(editor);
    for (arguments, command) in [
        (
            &["role", "define", "a"][..],
            "/role/define with {\"role\":\"a\"}",
        ),
        (
            &["role", "assign", &own_account, "editor"],
            "/role/assign with",
        ),
        (&["relays", "--none"], "/space/relays with {}"),
    ] {
        let output = group.run_err(editor, arguments).await;
        let expected = format!("no role of this account grants {command}");
        assert!(output.contains(&expected), "{arguments:?}: {output}");
    }
}

#[tokio::test]
async fn repeated_change_prints_a_warning() {
    let mut group = TestGroup::found(&["--public"]).await;
    let editor = group.add_member("editor").await;
    let account = group.account(editor);
    let again = ["role", "assign", &account, "editor"];
    let output = group.run(0, &again).await;
    assert!(output.contains("already had the role editor"), "{output}");

    let (_, key) = group.invite(0, "editor").await;
    let close = ["invite", "close", &key];
    assert!(!group.run(0, &close).await.contains("already closed"));
    assert!(group.run(0, &close).await.contains("already closed"));

    let own = group.device(editor);
    group.write_note(editor, "signed").await;
    let revoke = ["key", "revoke", &own];
    assert!(!group.run(editor, &revoke).await.contains("already revoked"));
    assert!(group.run(editor, &revoke).await.contains("already revoked"));
}

#[tokio::test]
async fn ineffective_role_definition_prints_a_warning() {
    let group = TestGroup::found(&["--public"]).await;
    let define = ["role", "define", "a", "--grant"];
    let output = group.run(0, &[&define[..], &["/record"]].concat()).await;
    assert!(!output.contains("Peers do not enforce"), "{output}");
    let output = group
        .run(0, &[&define[..], &["/recrd/write"]].concat())
        .await;
    assert!(
        output.contains("Peers do not enforce /recrd/write"),
        "{output}"
    );
    assert!(output.contains("/record/write"), "{output}");
    let output = group
        .run(0, &["role", "define", "b", "--nest", "editr"])
        .await;
    assert!(
        output.contains(&format!("editr {UNDEFINED_ROLE}")),
        "{output}"
    );
    let output = group
        .run(0, &["role", "define", "b", "--nest", "editor"])
        .await;
    assert!(!output.contains(UNDEFINED_ROLE), "{output}");
    let output = group
        .run_err(0, &["role", "define", "b", "--nest", "b"])
        .await;
    assert!(output.contains("b cannot be nested in itself"), "{output}");
}

#[tokio::test]
async fn key_of_another_account_cannot_be_revoked() {
    let mut group = TestGroup::found(&["--public"]).await;
    let editor = group.add_member("editor").await;
    group.write_note(editor, "signed").await;
    group.sync(&[editor, 0]).await;
    let account = group.account(editor);
    let device = group.device(editor);
    for other in [&account, &device] {
        let output = group.run_err(0, &["key", "revoke", other]).await;
        assert!(output.contains("only this account's keys"), "{output}");
    }
    let unrelated_key = group.host.node.to_string();
    let output = group.run(0, &["key", "revoke", &unrelated_key]).await;
    assert!(
        output.contains("no versions signed with that key"),
        "{output}"
    );
    let access = group.access(0).await;
    let revoked = access.get("revoked").and_then(Value::as_array);
    assert_eq!(revoked.map(<[Value]>::len), Some(1));
}

#[tokio::test]
async fn access_lists_the_keys_an_account_signs_with() {
    let mut group = TestGroup::found(&["--public"]).await;
    group.write_note(0, "signed").await;
    let first = group.device(0);
    group.run(0, &["key", "revoke", &first]).await;
    let output = group.run(0, &["access"]).await;
    assert!(output.contains(&format!("  {first}\n")), "{output}");
    assert!(output.contains(&format!("  {}  (this device)\n", group.device(0))));
    let editor = group.add_member("editor").await;
    assert!(
        !group
            .run(editor, &["access"])
            .await
            .contains("(this device)\n  ")
    );
    let devices = group.access(0).await;
    let devices = devices.get("devices").and_then(Value::as_array);
    assert_eq!(devices.map(<[Value]>::len), Some(2));
}

#[tokio::test]
async fn role_named_founder_is_distinguished_from_a_founder() {
    let mut group = TestGroup::found(&["--public"]).await;
    group.run(0, &["role", "define", "founder"]).await;
    let other = group.add_member("founder").await;
    let output = group.run(0, &["access"]).await;
    let other = format!("{}  founder (role name only)", group.account(other));
    assert!(output.contains(&other), "{output}");
    let own = format!("{}  founder (this member)", group.account(0));
    assert!(output.contains(&own), "{output}");
}

#[tokio::test]
async fn last_founder_is_warned_when_stepping_down() {
    let mut group = TestGroup::found(&["--public"]).await;
    group.add_member("editor").await;
    let output = group.run(0, &["step-down"]).await;
    assert!(output.contains("no founders left"), "{output}");
}

#[tokio::test]
async fn member_that_cannot_change_the_key_is_told_who_must() {
    let mut group = TestGroup::found(&[]).await;
    let define = ["role", "define", "mod", "--grant", "/role/unassign"];
    group.run(0, &define).await;
    let editor = group.add_member("editor").await;
    let moderator = group.add_member("mod").await;
    let unassign = ["role", "unassign", &group.account(editor), "editor"];
    let output = group.run(moderator, &unassign).await;
    assert!(output.contains("cannot change it"), "{output}");
    assert!(
        output.contains(&format!(": {}.", group.account(0))),
        "{output}"
    );
    group.sync(&[moderator]).await;
    let output = group.sync(&[0]).await;
    assert!(output.contains("Changed the space's key"), "{output}");
    assert!(!output.contains("former member"), "{output}");
}

#[tokio::test]
async fn errors_identify_an_invalid_invite_file_or_relay() {
    let group = TestGroup::found(&["--public"]).await;
    let empty_folder = group.temp_dir.path().join("nobody");
    let output = run_err(&empty_folder, &["join", "card.jsn"]).await;
    assert!(output.contains("an existing file"), "{output}");
    assert!(!empty_folder.exists());
    assert!(output.contains("`invite=`"), "{output}");
    let output = group.run_err(0, &["invite", "close", "nonsense"]).await;
    assert!(output.contains("did:key:zDn"), "{output}");
    let relays = ["relays", "wss://relay.example", "relay.example"];
    let output = group.run_err(0, &relays).await;
    assert!(output.contains("the relay \"relay.example\""), "{output}");
    let own = group.access(0).await;
    let own = own.get("space").and_then(Value::as_str).unwrap_or_default();
    let output = group.run_err(0, &["succeed", own]).await;
    assert!(output.contains("its own successor"), "{output}");
}

#[tokio::test]
async fn removal_closes_the_members_invite_and_warns_about_others() {
    let mut group = TestGroup::found(&["--public"]).await;
    let (invite, used) = group.invite(0, "editor").await;
    let (_, other) = group.invite(0, "editor").await;
    group.sync(&[0]).await;
    let member = group.join(&invite).await;
    group.sync(&[member, 0]).await;
    let output = group.run(0, &["remove", &group.account(member)]).await;
    assert!(output.contains("Closed the invite"), "{output}");
    let (closed, open) = output.split_once("can join again").unwrap();
    assert!(closed.contains(&used), "{output}");
    assert!(open.contains(&other) && !open.contains(&used), "{output}");
    let output = group.run(0, &["invite", "close", &used]).await;
    assert!(output.contains("already closed"), "{output}");
}

#[tokio::test]
async fn revoke_that_strikes_a_key_change_changes_the_key() {
    let group = TestGroup::found(&[]).await;
    group.run(0, &["key", "change"]).await;
    let revoke = [
        "key",
        "revoke",
        &group.device(0),
        "--without-cutoff",
        "--force",
    ];
    let output = group.run(0, &revoke).await;
    assert!(output.contains("encrypted with a new key"), "{output}");
}
