//! Tests of the basic commands against a fake host.

use minca_record::json::{Object, Value};

use crate::support::cli::{device_with_notes, json_lines, open_folder, run_err, run_ok, str_field};
use crate::support::fake_host::{Behavior, FakeHost};

#[tokio::test]
async fn space_syncs_between_two_folders_through_a_host() {
    let temp_dir = tempfile::tempdir().unwrap();
    let first = temp_dir.path().join("first");
    let second = temp_dir.path().join("second");
    run_ok(&first, &["init"]).await;
    run_ok(&first, &["found", "Our notes"]).await;
    let mut keys = Vec::new();
    for body in ["{\"text\":\"one\"}", "{\"text\":\"two\"}", "\"three\""] {
        let output = run_ok(&first, &["write", "app.note", body, "--json"]).await;
        keys.push(str_field(&json_lines(&output)[0], "key").to_owned());
    }
    let suffix = &keys[1][keys[1].len() - 6..];
    run_ok(&first, &["edit", suffix, "{\"text\":\"two again\"}"]).await;
    run_ok(&first, &["delete", &keys[2]]).await;

    let space = open_folder(&first).spaces().unwrap().remove(0).space;
    let host = FakeHost::start(space.constitution_json(), Behavior::Normal).await;
    let unpinned = format!("ws://{}/peer", host.address);
    let synced = run_ok(&first, &["sync", "--node", &unpinned, "--json"]).await;
    let synced = &json_lines(&synced)[0];
    assert_eq!(str_field(synced, "node"), host.node.to_string());
    assert_eq!(synced.get("unconfirmed"), Some(&Value::from(0u32)));
    // The node's DID was pinned on first use.
    let nodes = open_folder(&first).spaces().unwrap().remove(0).nodes;
    assert_eq!(nodes, [host.url()]);

    let card = temp_dir.path().join("card.json");
    let card = card.to_str().unwrap();
    run_ok(&first, &["card", card, "--with-account"]).await;
    run_ok(&second, &["join", card]).await;
    run_ok(&second, &["sync"]).await;
    let listed = run_ok(&second, &["list", "--json"]).await;
    let bodies: Vec<Option<Value>> = json_lines(&listed)
        .into_iter()
        .map(|mut record| record.remove("body"))
        .collect();
    assert_eq!(bodies.len(), 2);
    assert!(bodies.contains(&Some(Object::from([("text", "two again")]).into())));
    assert_eq!(run_ok(&first, &["list", "--json"]).await.lines().count(), 2);
    assert_eq!(
        str_field(
            &json_lines(&run_ok(&second, &["spaces", "--json"]).await)[0],
            "name"
        ),
        "Our notes"
    );

    // The second device belongs to the same account and can write.
    run_ok(&second, &["edit", &keys[0], "\"from the second\""]).await;
    run_ok(&second, &["sync"]).await;
    run_ok(&first, &["sync"]).await;
    assert!(run_ok(&first, &["list"]).await.contains("from the second"));
}

#[tokio::test]
async fn errors_explain_the_cause_and_the_remedy() {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("member");
    assert!(
        run_err(&folder, &["list"])
            .await
            .contains("holdfast member init")
    );

    run_ok(&folder, &["init"]).await;
    assert!(
        run_err(&folder, &["init"])
            .await
            .contains("already has an account")
    );

    let no_space = run_err(&folder, &["list"]).await;
    assert!(no_space.contains("no spaces yet"));
    assert!(no_space.contains("holdfast member found"));
    assert!(no_space.contains("holdfast member join"));

    run_ok(&folder, &["found", "One"]).await;
    assert!(run_err(&folder, &["sync"]).await.contains("--node"));
    assert!(
        run_err(&folder, &["sync", "--node", "http://x"])
            .await
            .contains("wss://")
    );
    assert!(
        run_err(&folder, &["write", "app.note", "not json"])
            .await
            .contains("JSON")
    );
    assert!(
        run_err(&folder, &["edit", "nothing", "1"])
            .await
            .contains("\"nothing\"")
    );

    run_ok(&folder, &["found", "Two", "--public"]).await;
    assert!(run_err(&folder, &["list"]).await.contains("--space"));
    let spaces = json_lines(&run_ok(&folder, &["spaces", "--json"]).await);
    let id = str_field(&spaces[1], "id");
    run_ok(&folder, &["write", "app.note", "1", "--space", &id[..10]]).await;
    assert!(
        run_ok(&folder, &["space", "--space", id])
            .await
            .contains(id)
    );
}

#[tokio::test]
async fn exported_constitution_contains_no_key() {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("member");
    run_ok(&folder, &["init"]).await;
    let founded = run_ok(&folder, &["found", "Secret", "--json"]).await;
    let space = run_ok(&folder, &["space"]).await;
    assert_eq!(founded, space);
    let key = open_folder(&folder).spaces().unwrap().remove(0);
    let key = minca_record::base64url::encode(key.space.current_key().unwrap().bytes());
    assert!(!space.contains(&key) && !space.contains("spaceKey"));
}

#[tokio::test]
async fn list_prints_a_body_as_it_was_written() {
    const BODY: &str = r#"{"title":"a","fields":[{"start":1,"end":2}]}"#;
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("folder");
    run_ok(&folder, &["init"]).await;
    run_ok(&folder, &["found", "Events", "--public"]).await;
    run_ok(&folder, &["write", "app.event", BODY]).await;
    for command in [&["list"][..], &["list", "--json"]] {
        let output = run_ok(&folder, command).await;
        assert!(output.contains(BODY), "{output}");
    }
}

#[tokio::test]
async fn git_ignores_the_account_and_the_device() {
    let (temp_dir, _) = crate::support::cli::device_with_notes().await;
    let git = |arguments: &[&str]| {
        let mut command = std::process::Command::new("git");
        let output = command.current_dir(&temp_dir).args(arguments).output();
        let output = output.unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    git(&["init"]);
    git(&["add", "."]);
    let added = git(&["ls-files"]);
    let has_secrets = added.contains("first/accounts/") || added.contains("first.state/");
    assert!(!has_secrets, "{added}");
}

#[tokio::test]
async fn a_card_with_the_account_names_the_gitignore_that_it_changes() {
    let (temp_dir, folder) = device_with_notes().await;
    let card = temp_dir.path().join("card.json");
    let rules = temp_dir.path().join(".gitignore");
    for is_new_rule in [true, false] {
        let output = run_ok(&folder, &["card", "--with-account", card.to_str().unwrap()]).await;
        assert_eq!(
            output.contains(rules.to_str().unwrap()),
            is_new_rule,
            "{output}"
        );
        assert_eq!(std::fs::read_to_string(&rules).unwrap(), "/card.json\n");
        std::fs::remove_file(&card).unwrap();
    }
}
