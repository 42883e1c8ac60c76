//! Accounts, passphrases and mirrors in a data folder.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use minca_client::Account;
use serde_json::{Value, json};

use crate::support::cli::{
    device_with_notes, json_lines, open_folder, run_err, run_ok, run_with_flags, state_dir,
    str_field,
};
use crate::support::folders::{film, snapshot, stores_dir};

/// Runs a command on `folder` with another state directory and a secret.
async fn run_as(
    folder: &Path,
    state: &str,
    secret: &str,
    arguments: &[&str],
) -> Result<String, String> {
    let secret_file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&secret_file, format!("{secret}\n")).unwrap();
    let flags = [
        format!("--folder={}", folder.display()),
        format!("--state={}", folder.with_file_name(state).display()),
        format!("--passphrase-file={}", secret_file.path().display()),
    ];
    let (output, result) = run_with_flags(&flags, arguments).await;
    result
        .map(|()| output)
        .map_err(|error| format!("{error:#}"))
}

#[tokio::test]
async fn account_without_a_passphrase_needs_the_recovery_code_on_a_new_device() {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("folder");
    let output = run_ok(&folder, &["init"]).await;
    let shown = json_lines(&run_ok(&folder, &["recovery-code", "--json"]).await).remove(0);
    let code = str_field(&shown, "recoveryCode");
    assert!(
        output.contains(code) && output.contains("keep it secret"),
        "{output}"
    );
    assert!(output.contains("no passphrase"), "{output}");
    run_ok(&folder, &["found", "Notes"]).await;
    run_ok(&folder, &["write", "app.note", "\"kept\""]).await;
    let lost_device = open_folder(&folder).device().did();

    fs::remove_dir_all(state_dir(&folder)).unwrap();
    let error = run_err(&folder, &["list"]).await;
    assert!(
        error.contains("recovery code is required") && error.contains("HOLDFAST_PASSPHRASE"),
        "{error}"
    );
    let other_code = Account::from_seed([1; 16]).recovery_code();
    let error = run_as(&folder, "folder.state", &other_code, &["list"])
        .await
        .unwrap_err();
    assert!(
        error.contains("wrong passphrase or recovery code"),
        "{error}"
    );
    let listed = run_as(&folder, "folder.state", &code.to_lowercase(), &["list"]).await;
    assert!(listed.unwrap().contains("kept"));
    // The device has added its own wrap.
    run_ok(&folder, &["write", "app.note", "\"new\""]).await;
    assert_ne!(open_folder(&folder).device().did(), lost_device);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn passphrase_is_set_changed_and_removed() {
    let temp_dir = tempfile::tempdir().unwrap();
    let folder = temp_dir.path().join("folder");
    let created = run_as(&folder, "a", "first", &["init", "--json"])
        .await
        .unwrap();
    let code = str_field(&json_lines(&created)[0], "recoveryCode").to_owned();
    run_as(&folder, "b", "first", &["spaces"]).await.unwrap();

    let before = snapshot(temp_dir.path());
    for (secret, expected) in [("wrong", "wrong passphrase"), ("", "the account is locked")] {
        let error = run_as(&folder, "c", secret, &["found", "Notes"])
            .await
            .unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    assert!(snapshot(temp_dir.path()) == before);

    let new = temp_dir.path().join("new");
    let change = ["passphrase", "--new-passphrase-file", new.to_str().unwrap()];
    fs::write(&new, "").unwrap();
    run_as(&folder, "a", &code, &change).await.unwrap();
    run_as(&folder, "a", "", &["spaces"]).await.unwrap();
    run_as(&folder, "b", "first", &["spaces"])
        .await
        .unwrap_err();

    // Setting a passphrase also disables the other devices' wraps.
    fs::write(&new, "second\n").unwrap();
    run_as(&folder, "b", &code, &change).await.unwrap();
    for state in ["a", "b"] {
        run_as(&folder, state, "", &["spaces"]).await.unwrap_err();
    }
    run_as(&folder, "a", "second", &["spaces"]).await.unwrap();
}

#[tokio::test]
async fn account_is_selected_by_id_name_or_did() {
    let (temp_dir, folder) = device_with_notes().await;
    let list_path = folder.join("accounts.json");
    let read_list = || serde_json::from_slice::<Value>(&fs::read(&list_path).unwrap()).unwrap();
    let mut list = read_list();
    list["future"] = json!(1);
    list["accounts"][0]["lastUsedAt"] = json!("2026-09-26T12:00:00.000Z");
    fs::write(&list_path, list.to_string()).unwrap();

    run_ok(&folder, &["init", "--account", "Work"]).await;
    assert!(
        run_err(&folder, &["init", "--account", "Work"])
            .await
            .contains("already has")
    );
    let rewritten = read_list();
    let row = &list["accounts"][0];
    assert_eq!(
        (&rewritten["future"], &rewritten["accounts"][0]),
        (&json!(1), row)
    );
    for arguments in [&["spaces"][..], &["spaces", "--account", "Nobody"]] {
        let error = run_err(&folder, arguments).await;
        assert!(
            error.contains("--account") && error.contains("\"Work\""),
            "{error}"
        );
    }
    for field in ["id", "name", "did"] {
        let listed = run_ok(
            &folder,
            &["list", "--account", row[field].as_str().unwrap()],
        )
        .await;
        assert!(listed.contains("from the first"));
    }
    assert!(
        run_ok(&folder, &["spaces", "--account", "Work"])
            .await
            .contains("no spaces")
    );

    // A card of a third account is added only on request.
    let other = temp_dir.path().join("other");
    let card = temp_dir.path().join("card");
    let card = card.to_str().unwrap();
    run_ok(&other, &["init"]).await;
    run_ok(&other, &["found", "Third"]).await;
    run_ok(&other, &["card", card, "--with-account"]).await;
    assert!(
        run_err(&folder, &["join", card])
            .await
            .contains("different account")
    );
    run_ok(&folder, &["join", card, "--account", "Third"]).await;
    assert_eq!(read_list()["accounts"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn remedy_for_each_damaged_file_works() {
    let (temp_dir, folder) = device_with_notes().await;
    let code = open_folder(&folder).account().recovery_code();
    for name in ["accounts.json", "account.json", "device.key"] {
        let mut paths = snapshot(temp_dir.path()).into_keys();
        let path = paths.find(|path| path.ends_with(name)).unwrap();
        fs::write(&path, "{\"torn\n").unwrap();
        let before = snapshot(&folder);
        let error = run_err(&folder, &["list"]).await;
        assert!(
            error.contains(&format!("{name} is damaged")) && error.contains("delete it"),
            "{error}"
        );
        assert!(snapshot(&folder) == before);
        assert_eq!(fs::read(&path).unwrap(), b"{\"torn\n");
        fs::remove_file(&path).unwrap();
        let listed = run_as(&folder, "first.state", &code, &["list"])
            .await
            .unwrap();
        if name == "account.json" {
            // The file may only be late, so replacing it takes an explicit command.
            assert!(!path.exists());
            let arguments = ["passphrase", "--new-passphrase-file", "/dev/null"];
            let replaced = run_as(&folder, "first.state", &code, &arguments).await;
            replaced.unwrap();
        }
        assert!(listed.contains("from the first") && path.exists(), "{name}");
    }
}

#[tokio::test]
async fn writes_and_removals_do_not_follow_links() {
    let (temp_dir, folder) = device_with_notes().await;
    let id = open_folder(&folder).spaces().unwrap()[0].space.id();
    let space = stores_dir(&folder).join(format!("spaces/{id}"));
    let outside = temp_dir.path().join("outside");
    fs::rename(&space, &outside).unwrap();
    symlink(&outside, &space).unwrap();
    let before = snapshot(&outside);
    let error = run_err(&folder, &["write", "app.note", "\"delayed\""]).await;
    assert!(
        error.contains("saved on this device") && error.contains("is a link"),
        "{error}"
    );
    assert!(run_ok(&folder, &["list"]).await.contains("delayed"));

    fs::remove_file(&space).unwrap();
    run_ok(&folder, &["list"]).await;
    assert_eq!(snapshot(&space).len(), 1);
    symlink(&outside, space.join("link")).unwrap();
    open_folder(&folder).remove_space(id).unwrap();
    assert!(snapshot(&outside) == before && snapshot(&space).is_empty());
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn two_folders_sync_through_a_mirror() {
    let (temp_dir, first) = device_with_notes().await;
    let path = |name: &str| temp_dir.path().join(name).display().to_string();
    let [mirror, card, original, copy] = ["mirror", "card", "film", "copy"].map(path);
    let second = temp_dir.path().join("second");
    fs::write(&original, film()).unwrap();
    run_ok(&first, &["card", &card, "--with-account"]).await;
    run_ok(&second, &["join", &card]).await;
    for folder in [&first, &first, &second] {
        run_ok(folder, &["mirror", "add", &mirror]).await;
    }
    assert_eq!(run_ok(&first, &["mirror", "list"]).await.lines().count(), 1);
    assert!(run_ok(&second, &["list"]).await.contains("from the first"));
    let put = json_lines(&run_ok(&second, &["file", "put", &original, "--json"]).await);
    run_ok(&first, &["file", "get", str_field(&put[0], "key"), &copy]).await;
    assert_eq!(fs::read(&copy).unwrap(), film());

    run_ok(&first, &["mirror", "remove", &mirror]).await;
    run_ok(&first, &["write", "app.note", "\"not mirrored\""]).await;
    assert!(!run_ok(&second, &["list"]).await.contains("not mirrored"));
    assert!(
        run_err(&first, &["mirror", "remove", &mirror])
            .await
            .contains("not a mirror")
    );
    let inside = path("first/mirror");
    assert!(
        run_err(&first, &["mirror", "add", &inside])
            .await
            .contains("outside the data folder")
    );
}
