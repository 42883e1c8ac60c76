//! Tests of creating, selecting and unlocking accounts, and of secrets at rest.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use minca_client::error::FolderError;
use minca_client::{Account, Client, ClientError, DataFolder, MemberFolder};
use minca_record::{base64url, hex};
use serde_json::{Value, json};

use crate::support::cli::{
    device_with_notes, json_lines, open_folder, run_err, run_ok, run_with_flags, state_dir,
    str_field,
};
use crate::support::folders::{SharedFolder, plant, snapshot, write_film, write_note};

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

#[test]
fn state_directory_is_private_locked_and_outside_the_folder() {
    let shared = SharedFolder::new();
    let folder = shared.path("folder");
    let state = shared.path("creator");
    let opened = MemberFolder::open(&folder, &state, None).unwrap();
    let mode = fs::metadata(opened.state_path().unwrap())
        .unwrap()
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o700);
    assert!(matches!(
        MemberFolder::open(&folder, &state, None),
        Err(FolderError::InUse(_))
    ));
    symlink(&folder, shared.path("link")).unwrap();
    for inside in [
        "folder",
        "folder/state",
        "link/a/b",
        "missing/../folder/state",
    ] {
        let result = DataFolder::new(&folder, &shared.path(inside));
        assert!(
            matches!(result, Err(FolderError::StateInsideFolder(_))),
            "{inside}"
        );
    }
}

#[test]
fn no_secret_is_stored_in_the_clear() {
    let shared = SharedFolder::new();
    let folder = shared.open("creator");
    folder.add_mirror(&shared.path("mirror")).unwrap();
    let mut entry = shared.entry.clone();
    entry.invite_secret = Some(*b"an invite secret of 32 bytes....");
    entry.nodes = vec!["wss://private.example/peer".to_owned()];
    folder.save_space(&entry).unwrap();
    let mut replica = folder.replica(&entry).unwrap();
    write_note(&mut replica, "a private sentence");
    let (_, file) = write_film(&mut replica);
    replica
        .key_writer()
        .change_key(clock::UnixTime::now())
        .unwrap();
    replica.sync_mirrors().unwrap();

    let code = shared.account.recovery_code();
    let mut secrets = vec![
        shared.account.seed().to_vec(),
        minca_record::derive::local_key(shared.account.seed()).to_vec(),
        code.replace('-', "").into_bytes(),
        code.into_bytes(),
        folder.device().key().scalar().to_vec(),
        entry.invite_secret.unwrap().to_vec(),
        file.key.key.to_vec(),
        b"a private sentence".to_vec(),
        b"private.example".to_vec(),
        crate::support::folders::film()[1000..1032].to_vec(),
    ];
    secrets.extend(replica.space().space_keys().map(|key| key.bytes().to_vec()));
    assert_eq!(secrets.len(), 12);
    let forms = |secret: &Vec<u8>| {
        [
            secret.clone(),
            hex::encode(secret).into(),
            base64url::encode(secret).into(),
        ]
    };
    let forms: Vec<Vec<u8>> = secrets.iter().flat_map(forms).collect();
    let leaks = || {
        let mut files = snapshot(&shared.path(""));
        files.retain(|_, bytes| {
            forms
                .iter()
                .any(|form| bytes.windows(form.len()).any(|window| window == form))
        });
        files.into_keys().collect::<Vec<_>>()
    };
    // The planted copy shows that the search works.
    plant(
        &shared.path("planted"),
        base64url::encode(shared.account.seed()),
    );
    assert_eq!(leaks(), [shared.path("planted")]);
}

#[test]
fn open_or_create_keeps_one_account_and_treats_an_empty_passphrase_as_none() {
    let directory = tempfile::tempdir().unwrap();
    let open = |passphrase| Client::open_or_create(directory.path(), passphrase);
    let member = open(Some("")).unwrap();
    let did = member.folder().account().did();
    assert!(matches!(
        open(None),
        Err(ClientError::Folder(FolderError::InUse(_)))
    ));
    drop(member);
    assert_eq!(open(None).unwrap().folder().account().did(), did);
}
