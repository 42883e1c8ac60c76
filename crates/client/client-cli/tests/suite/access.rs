//! Tests of the commands that change access, with a separate folder for each member.

use minca_record::json::{Object, Text, Value};

use crate::support::cli::{
    copy_folder, json_lines, open_folder, run_ok, run_with_output, str_field,
};
use crate::support::group::TestGroup;

fn readable(notes: &[&str]) -> Vec<Option<String>> {
    notes.iter().map(|note| Some((*note).to_owned())).collect()
}

fn account_roles(access: &Object, account: &str) -> Vec<String> {
    let members = access.get("members").and_then(Value::as_object).unwrap();
    let roles = members.get(account).and_then(Value::as_array);
    let roles = roles.unwrap_or_default().iter().filter_map(Value::as_str);
    roles.map(str::to_owned).collect()
}

fn is_member(access: &Object, account: &str) -> bool {
    let members = access.get("members").and_then(Value::as_object).unwrap();
    members.contains(account)
}

fn array_field<'a>(access: &'a Object, name: &str) -> &'a [Value] {
    access.get(name).and_then(Value::as_array).unwrap()
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn roles_can_be_defined_assigned_and_unassigned() {
    let mut group = TestGroup::found(&["--public"]).await;
    let grant = "/role/assign=[[\"==\",\".role\",\"editor\"]]";
    let define = ["role", "define", "host", "--title", "Host"];
    let grants = [
        "--grant",
        "/member/remove",
        "--grant",
        grant,
        "--nest",
        "editor",
    ];
    let output = group.run(0, &[&define[..], &grants].concat()).await;
    assert!(output.contains("Defined the role host") && output.contains("holdfast member sync"));
    let host = group.add_member("host").await;
    let other = group.add_member("editor").await;
    group.sync(&[host]).await;
    let host_account = group.account(host);
    let other_account = group.account(other);
    let access = group.access(host).await;
    assert_eq!(account_roles(&access, &host_account), ["host"]);
    assert_eq!(account_roles(&access, &other_account), ["editor"]);
    assert_eq!(array_field(&access, "founders").len(), 1);
    let output = group.run(host, &["access"]).await;
    for expected in [
        "founder",
        "host (this member)",
        "\"Host\"",
        "includes the permissions of editor",
        "/member/remove",
        "open",
    ] {
        assert!(output.contains(expected), "{expected}: {output}");
    }

    // The grant's policy does not allow assigning this role.
    let error = group
        .run_err(host, &["role", "assign", &other_account, "host"])
        .await;
    let expected = format!("assigning host to {other_account}: ");
    assert!(error.starts_with(&expected), "{error}");
    assert!(
        error.contains("Nothing was written") && error.contains("no role of this account grants")
    );
    let error = group
        .run_err(other, &["role", "define", "mine", "--grant", "/"])
        .await;
    assert!(error.contains("no role of this account grants"));
    group.run(host, &["role", "assign", "me", "editor"]).await;
    let error = group
        .run_err(0, &["role", "assign", &other_account, "nobody"])
        .await;
    assert!(error.contains("no such role"));

    // The founder unassigns the role, which withdraws the member's concurrent write.
    group.write_note(other, "known").await;
    group.sync(&[host, other, 0]).await;
    group
        .run(0, &["role", "unassign", &other_account, "editor"])
        .await;
    group.write_note(other, "concurrent").await;
    group.sync(&[0, other, 0]).await;
    for member in [0, other] {
        assert_eq!(group.notes(member).await, readable(&["known"]));
    }
    let error = group.run_err(other, &["write", "app.note", "1"]).await;
    assert!(error.contains("not a member"));
    group.run(host, &["role", "leave", "editor"]).await;
    group.sync(&[host, 0]).await;
    assert_eq!(
        account_roles(&group.access(0).await, &host_account),
        ["host"]
    );
}

#[tokio::test]
async fn invalid_arguments_are_rejected_with_a_reason() {
    let group = TestGroup::found(&["--public"]).await;
    for (arguments, expected) in [
        (
            &["role", "define", "a", "--grant", "record"][..],
            "/record/write",
        ),
        (&["role", "define", "a", "--grant", "/record=x"], "policy"),
        (
            &["role", "define", "a", "--grant", "/record=[[\"near\"]]"],
            "policy",
        ),
        (&["role", "define", "No Name"], "invalid role name"),
        (&["role", "assign", "bob", "editor"], "did:key"),
        (&["remove", "me"], "holdfast member leave"),
        (&["leave"], "no other members"),
        (&["succeed", "b123"], "full space id"),
        (&["relays", "http://relay.example"], "invalid relay URL"),
        (&["keepers", "attic"], "did:key"),
        (&["key", "change"], "public"),
        (&["invite", "open", "nobody"], "no such role"),
        (
            &["invite", "close", "did:key:zDn"],
            "holdfast member access",
        ),
    ] {
        let output = group.run_err(0, arguments).await;
        assert!(output.contains(expected), "{arguments:?}: {output}");
    }
    assert!(group.access(0).await.get("roles").is_some());
    assert_eq!(array_field(&group.access(0).await, "heads").len(), 0);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn invite_admits_members_until_it_is_closed() {
    let mut group = TestGroup::found(&[]).await;
    let (invite, key) = group.invite(0, "editor").await;
    // The join waits until the invite has synced.
    let early = group.join(&invite).await;
    let output = group.sync(&[early]).await;
    assert!(output.contains("invite has not synced"));
    let output = group.run_err(early, &["write", "app.note", "1"]).await;
    assert!(output.contains("not a member"));
    group.sync(&[0]).await;
    assert!(group.sync(&[early]).await.contains("Joined as editor"));
    assert!(!group.sync(&[early]).await.contains("Joined"));
    let card = open_folder(&group.folders[early])
        .spaces()
        .unwrap()
        .remove(0);
    assert_eq!(card.invite_secret, None);
    // The host came from the invite, so this member must not pass it on.
    assert_eq!(
        (card.nodes.len(), card.invited_nodes),
        (0, vec![group.host.url()])
    );
    group.write_note(early, "joined").await;
    group.sync(&[early, 0]).await;
    assert_eq!(group.notes(0).await, readable(&["joined"]));

    // Join from a file that contains an invite link.
    let file = group.temp_dir.path().join("invite.txt");
    std::fs::write(&file, format!("https://app.example/#invite={invite}\n")).unwrap();
    let by_link = group.join(file.to_str().unwrap()).await;
    assert!(group.sync(&[by_link]).await.contains("Joined as editor"));

    let output = group
        .run(0, &["invite", "close", &invite, "--keep-key"])
        .await;
    assert!(output.contains(&key));
    let late = group.join(&invite).await;
    let (output, result) = run_with_output(&group.folders[late], &["sync"]).await;
    assert!(result.is_err());
    assert!(
        output.contains("Could not join") && output.contains("closed"),
        "{output}"
    );
    let invites = group.access(late).await;
    let invites = invites.get("invites").and_then(Value::as_object).unwrap();
    let opened = invites.get(&key).and_then(Value::as_object).unwrap();
    assert_eq!(opened.get("open"), Some(&Value::from(false)));

    // A view-only invite grants no write access and cannot be closed.
    let view_invite = json_lines(&group.run(0, &["invite", "view", "--json"]).await).remove(0);
    let view_invite = str_field(&view_invite, "invite").to_owned();
    let viewer = group.join(&view_invite).await;
    group.sync(&[viewer]).await;
    assert_eq!(group.notes(viewer).await, readable(&["joined"]));
    let output = group.run_err(viewer, &["write", "app.note", "1"]).await;
    assert!(output.contains("not a member"));
    let output = group.run_err(0, &["invite", "close", &view_invite]).await;
    assert!(output.contains("cannot be closed"));
    let output = group.run_err(viewer, &["join", "not an invite"]).await;
    assert!(output.contains("Expected an invite or a link"));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn removal_keeps_covered_records_and_key_change_locks_the_member_out() {
    let mut group = TestGroup::found(&[]).await;
    let removed = group.add_member("editor").await;
    let remaining = group.add_member("editor").await;
    group.write_note(removed, "covered").await;
    group.sync(&[removed, remaining, 0]).await;
    let account = group.account(removed);
    let output = group.run(0, &["remove", &account]).await;
    assert!(output.contains("encrypted with a new key"), "{output}");
    assert!(output.contains("  boxes    2 "), "{output}");
    assert!(!output.contains("former member"), "{output}");
    assert!(!output.contains("without the new key"), "{output}");
    group.write_note(removed, "concurrent").await;
    group.write_note(0, "new").await;
    // The host no longer admits the removed member with the old key.
    group.sync(&[0]).await;
    assert!(
        group
            .run_err(removed, &["sync"])
            .await
            .contains("1 of 1 syncs failed. A host's support finds this account as did:key:")
    );
    assert!(!group.notes(removed).await.contains(&Some("new".to_owned())));
    // The reference host also locks out a member that was offline. An invite then provides the key.
    let view = json_lines(&group.run(0, &["invite", "view", "--json"]).await).remove(0);
    let output = group
        .run(remaining, &["join", str_field(&view, "invite")])
        .await;
    assert!(
        output.contains("Already have") && output.contains("keys: 2"),
        "{output}"
    );
    group.sync(&[remaining]).await;
    assert_eq!(group.notes(remaining).await, readable(&["covered", "new"]));
    group.write_note(remaining, "under the new key").await;
    group.sync(&[remaining, 0]).await;
    let all = readable(&["covered", "new", "under the new key"]);
    assert_eq!(group.notes(0).await, all);
    let access = group.access(remaining).await;
    assert!(!is_member(&access, &account));
    assert_eq!(access.get("keyDue"), Some(&Value::from(false)));
    assert_eq!(
        (
            array_field(&access, "keys").len(),
            array_field(&access, "localKeys").len()
        ),
        (2, 2)
    );

    // A new member receives only the new key, which unlocks the earlier one.
    let late = group.add_member("editor").await;
    assert_eq!(group.notes(late).await, all);
    // Another device of the account joins with a card.
    let card = group.temp_dir.path().join("card.json");
    let card = card.to_str().unwrap();
    group
        .run(remaining, &["card", card, "--with-account"])
        .await;
    let second = group.temp_dir.path().join("second");
    run_ok(&second, &["join", card, "--node", &group.host.url()]).await;
    run_ok(&second, &["sync"]).await;
    assert!(
        run_ok(&second, &["list"])
            .await
            .contains("under the new key")
    );
}

#[tokio::test]
async fn sync_writes_a_key_box_for_a_reader_without_one() {
    let mut group = TestGroup::found(&[]).await;
    let (invite, _) = group.invite(0, "editor").await;
    group.sync(&[0]).await;
    let member = group.join(&invite).await;
    assert!(group.sync(&[member]).await.contains("Joined"));
    // The founder changes the key before learning of the new member.
    let output = group.run(0, &["key", "change"]).await;
    assert!(!output.contains("without the new key"), "{output}");
    group.write_note(0, "new").await;
    let output = group.run(0, &["key", "share"]).await;
    assert!(output.contains("has the current key"));
    // The founder's next sync discovers the member and shares the key.
    let synced = json_lines(&group.run(0, &["sync", "--json"]).await).remove(0);
    assert_eq!(synced.get("written"), Some(&Value::from(1_u32)));
    assert_eq!(array_field(&synced, "messages"), []);
    let output = group.run(0, &["key", "share"]).await;
    assert!(output.contains("has the current key"));
    assert_eq!(array_field(&group.access(0).await, "keys").len(), 2);
    // The host no longer admits the member's old key, so check the box in the founder's folder.
    let folder = open_folder(&group.folders[0]);
    let entry = folder.spaces().unwrap().remove(0);
    let replica = folder.replica(&entry).unwrap();
    assert!(replica.keys().readers_without_box().is_empty());
    assert_eq!(replica.keys().readers().len(), 2);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn revoking_a_lost_device_withdraws_its_later_writes() {
    let mut group = TestGroup::found(&["--public"]).await;
    let member = group.add_member("editor").await;
    let card = group.temp_dir.path().join("card.json");
    let card = card.to_str().unwrap();
    group.run(member, &["card", card, "--with-account"]).await;
    let lost = group.temp_dir.path().join("lost");
    run_ok(&lost, &["join", card, "--node", &group.host.url()]).await;
    run_ok(&lost, &["sync"]).await;
    run_ok(&lost, &["write", "app.note", "\"known\""]).await;
    run_ok(&lost, &["sync"]).await;
    group.sync(&[member]).await;
    let key = open_folder(&lost).device().did().to_string();
    run_ok(&lost, &["write", "app.note", "\"by the thief\""]).await;
    run_ok(&lost, &["sync"]).await;
    group
        .run(member, &["key", "revoke", &key, "--no-sync"])
        .await;
    group.sync(&[member, 0]).await;
    for member in [0, member] {
        assert_eq!(group.notes(member).await, readable(&["known"]));
    }
    let access = group.access(0).await;
    let revoked = array_field(&access, "revoked")[0].as_object().unwrap();
    assert_eq!(str_field(revoked, "key"), key);
    assert!(group.run(0, &["access"]).await.contains("Revoked keys"));

    // Revoking the current device's key rotates it.
    let own = group.device(member);
    let output = group.run(member, &["key", "revoke", &own]).await;
    assert!(output.contains("now uses a new one"));
    assert_ne!(group.device(member), own);
    group.write_note(member, "under a fresh key").await;
    group.sync(&[member, 0]).await;
    assert_eq!(
        group.notes(0).await,
        readable(&["known", "under a fresh key"])
    );
    // Without a cutoff, everything that the key signed is withdrawn.
    group
        .run(
            member,
            &["key", "revoke", &key, "--without-cutoff", "--force"],
        )
        .await;
    group.sync(&[member, 0]).await;
    assert_eq!(group.notes(0).await, readable(&["under a fresh key"]));
}

#[tokio::test]
async fn sync_proves_a_fork_and_rescues_both_branches() {
    let mut group = TestGroup::found(&["--public"]).await;
    let member = group.add_member("editor").await;
    group.write_note(member, "whole").await;
    // A copy of the folder writes at the same line position.
    let copy = group.temp_dir.path().join("copy");
    copy_folder(&group.folders[member], &copy);
    // Undo the detection of the copy, which a snapshot would escape.
    let [original, copied] = [&group.folders[member], &copy]
        .map(|folder| open_folder(folder).state_path().unwrap().to_owned());
    std::fs::copy(original.join("device.key"), copied.join("device.key")).unwrap();
    std::fs::remove_dir_all(copied.join("writers")).unwrap();
    group.write_note(member, "one").await;
    run_ok(&copy, &["write", "app.note", "\"other\""]).await;
    group.sync(&[member]).await;
    let output = run_ok(&copy, &["sync"]).await;
    assert!(output.contains("app.note from position 1"), "{output}");
    group.sync(&[0]).await;
    assert_eq!(group.notes(0).await, readable(&["one", "other", "whole"]));
    assert_eq!(array_field(&group.access(0).await, "forks").len(), 1);
    assert!(group.run(0, &["access"]).await.contains("Forked lines"));
    group.sync(&[0, member]).await;
    assert_eq!(
        group.notes(member).await,
        readable(&["one", "other", "whole"])
    );
    group.write_note(member, "under a fresh key").await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn founder_steps_down_and_a_steward_declares_a_successor() {
    let mut group = TestGroup::found(&["--public"]).await;
    let define_steward = ["role", "define", "steward", "--grant", "/"];
    group.run(0, &define_steward).await;
    let steward = group.add_member("steward").await;
    group.run(0, &["role", "assign", "me", "editor"]).await;
    group.run(0, &["step-down"]).await;
    assert!(group.run(0, &["step-down"]).await.contains("Confirmed by"));
    assert!(
        group
            .run_err(steward, &["step-down"])
            .await
            .contains("founder")
    );
    group.sync(&[0, steward]).await;
    let first = group.account(0);
    let access = group.access(steward).await;
    assert_eq!(array_field(&access, "founders").len(), 0);
    assert_eq!(account_roles(&access, &first), ["editor"]);

    let relays = ["wss://relay.example", "nostr+wss://other.example"];
    group
        .run(steward, &[&["relays"], &relays[..]].concat())
        .await;
    let keeper = format!("{}=attic", group.host.node);
    group
        .run(steward, &["keepers", &keeper, "--copies", "2"])
        .await;
    let access = group.access(steward).await;
    let listed: Vec<&str> = array_field(&access, "relays")
        .iter()
        .filter_map(Value::as_str)
        .collect();
    assert_eq!(listed, relays);
    assert_eq!(access.get("copies"), Some(&Value::from(2_u32)));
    let output = group.run(steward, &["access"]).await;
    assert!(output.contains("Keepers (copies: 2)") && output.contains("attic"));
    group.run(steward, &["relays", "--none"]).await;
    assert_eq!(array_field(&group.access(steward).await, "relays").len(), 0);

    let old = str_field(&group.access(steward).await, "space").to_owned();
    let founded = group
        .run(
            steward,
            &[
                "found",
                "Successor",
                "--public",
                "--succeeds",
                &old,
                "--json",
            ],
        )
        .await;
    let founded = &json_lines(&founded)[0];
    assert_eq!(str_field(founded, "succeeds"), old);
    let successor = str_field(founded, "id").to_owned();
    let in_old = ["--space", &old];
    group
        .run(steward, &[&["succeed", &successor], &in_old[..]].concat())
        .await;
    let access = group
        .run(steward, &[&["access", "--json"], &in_old[..]].concat())
        .await;
    let access = &json_lines(&access)[0];
    let successors = access.get("successors").and_then(Value::as_object).unwrap();
    let by = successors
        .get(&successor)
        .and_then(Value::as_array)
        .unwrap();
    assert_eq!(by, [Value::from(group.account(steward))]);
    let statuses = access.get("successorStatus").and_then(Value::as_object);
    assert_eq!(str_field(statuses.unwrap(), &successor), "verified");

    // The former founder could now be removed, but leaves voluntarily.
    group.run(0, &["leave"]).await;
    group.run(steward, &[&["sync"], &in_old[..]].concat()).await;
    let access = group
        .run(steward, &[&["access", "--json"], &in_old[..]].concat())
        .await;
    assert!(!is_member(&json_lines(&access)[0], &first));
    let remove_args = [&["remove", &first], &in_old[..]].concat();
    assert!(
        group
            .run(steward, &remove_args)
            .await
            .contains("Confirmed by")
    );
}

#[tokio::test]
async fn invite_nodes_are_limited_to_keepers_once_keepers_are_set() {
    let mut group = TestGroup::found(&["--public"]).await;
    let member = group.add_member("editor").await;
    let elsewhere = minca_client::Account::from_seed([77; 16]).did();
    group.run(0, &["keepers", &elsewhere.to_string()]).await;
    group.sync(&[0, member]).await;
    let output = group.run_err(member, &["sync"]).await;
    assert!(output.contains("has no host"), "{output}");
    let folder = open_folder(&group.folders[member]);
    let entry = folder.spaces().unwrap().remove(0);
    let replica = folder.replica(&entry).unwrap();
    let state = replica.gatekeeper().history().current();
    assert_eq!(state.keepers[0].did, Text::from(elsewhere.to_string()));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_collection_is_defined_and_written_by_its_rules() {
    let mut group = TestGroup::found(&[]).await;
    let member = group.add_member("editor").await;
    let definition = r#"{"name":"app.vote","version":1,"schema":{"type":"object"},"rules":{"onePer":["@author"],"final":true}}"#;
    group.run(0, &["define", definition]).await;
    group.sync(&[0, member]).await;
    for member in [0, member] {
        group
            .run(member, &["write", "app.vote", "{\"for\":\"lunch\"}"])
            .await;
        let error = group
            .run_err(member, &["write", "app.vote", "{\"for\":\"tea\"}"])
            .await;
        assert!(error.contains("final"), "{error}");
    }
    group.sync(&[member, 0]).await;
    let votes = group.run(0, &["list", "app.vote", "--json"]).await;
    assert_eq!(json_lines(&votes).len(), 2);
    let error = group.run_err(0, &["define", "{\"name\":\"sys.x\"}"]).await;
    assert!(error.contains("`name` must be"), "{error}");
    group.run(0, &["delete", "collection:app.vote"]).await;
    group
        .run(0, &["write", "app.vote", "{\"for\":\"tea\"}"])
        .await;
}

#[tokio::test]
async fn successor_is_checked_against_its_constitution_if_the_folder_has_it() {
    let mut group = TestGroup::found(&["--public"]).await;
    let member = group.add_member("editor").await;
    let old = str_field(&group.access(0).await, "space").to_owned();
    let mut unrelated = Vec::new();
    for founder in [0, member] {
        let founded = group.run(founder, &["found", "Other", "--json"]).await;
        unrelated.push(str_field(&json_lines(&founded)[0], "id").to_owned());
    }
    let succeed = |index: usize| ["succeed", &*unrelated[index], "--space", &*old];
    let error = group.run_err(0, &succeed(0)).await;
    assert!(error.contains(&format!("--succeeds {old}")), "{error}");
    group.run(0, &succeed(1)).await;
    for (member, status) in [(0, "unknown"), (member, "not a successor")] {
        group.run(member, &["sync", "--space", &old]).await;
        let output = group.run(member, &["access", "--space", &old]).await;
        let expected = format!("{}  {status}, named by", unrelated[1]);
        assert!(output.contains(&expected), "{output}");
    }
}

#[tokio::test]
async fn access_shows_profile_names_escaped() {
    let mut group = TestGroup::found(&[]).await;
    let member = group.add_member("editor").await;
    assert!(
        group
            .run_err(member, &["profile", " "])
            .await
            .contains("empty")
    );
    let name = "Bo\n\u{1b}[2J";
    group.run(member, &["profile", name]).await;
    group.sync(&[member, 0]).await;
    let account = group.account(member);
    let output = group.run(0, &["access"]).await;
    let expected = format!("{account}  editor  \"Bo\\n\\u{{1b}}[2J\"\n");
    assert!(output.contains(&expected), "{output}");
    let access = group.access(0).await;
    let names = access.get("names").and_then(Value::as_object).unwrap();
    assert_eq!(str_field(names, &account), name);
}

#[tokio::test]
async fn list_reports_a_write_as_confirmed_once_enough_keepers_have_it() {
    let group = TestGroup::found(&["--public"]).await;
    let confirmed = async || {
        let listed = group.run(0, &["list", "--json"]).await;
        json_lines(&listed)[0].get("confirmed") == Some(&true.into())
    };
    group.write_note(0, "note").await;
    assert!(!confirmed().await);
    group.sync(&[0]).await;
    assert!(confirmed().await);
    let host = group.host.node.to_string();
    let offline = group.account(0);
    group.run(0, &["keepers", &host, &offline]).await;
    group.sync(&[0]).await;
    assert!(!confirmed().await);
}
