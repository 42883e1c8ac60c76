//! `holdfast member file …`, as a person runs it.

use std::fs;
use std::path::{Path, PathBuf};

use crate::running::{error, lines, ok, text};
use crate::support::{Host, Manner};
use member::folder::MemberFolder;
use minca_record::json::Value;
use tempfile::TempDir;

/// Two devices of an account, in a space that a host holds, and a file to put.
struct Devices {
    temporary: TempDir,
    first: PathBuf,
    second: PathBuf,
    file: PathBuf,
    content: Vec<u8>,
}

impl Devices {
    async fn with_host(manner: Manner) -> (Devices, Host) {
        let temporary = tempfile::tempdir().unwrap();
        let path = |name: &str| temporary.path().join(name);
        let (first, second, file) = (path("first"), path("second"), path("film.mp4"));
        let content: Vec<u8> = (0..1_000_000).map(|at| (at / 251 + at) as u8).collect();
        fs::write(&file, &content).unwrap();
        ok(&first, &["init"]).await;
        ok(&first, &["found", "Our films"]).await;
        let space = MemberFolder::open(&first).unwrap().spaces().unwrap();
        let host = Host::start(space[0].space.as_handed_around(), manner).await;
        ok(&first, &["sync", "--node", &host.url()]).await;
        let card = path("card.json");
        let card = card.to_str().unwrap();
        ok(&first, &["card", card, "--with-account"]).await;
        ok(&second, &["join", card]).await;
        let devices = Devices {
            temporary,
            first,
            second,
            file,
            content,
        };
        (devices, host)
    }

    /// Puts the file, and gives the key of its record.
    async fn put(&self) -> String {
        let put = ok(
            &self.first,
            &["file", "put", self.file.to_str().unwrap(), "--json"],
        )
        .await;
        let put = lines(&put).remove(0);
        let kept_by = put.get("keptBy").and_then(Value::as_array);
        assert_eq!(kept_by.unwrap().len(), 1);
        text(&put, "key").to_owned()
    }

    async fn get(&self, folder: &Path, key: &str, more: &[&str]) -> (Vec<u8>, u64) {
        let out = self.temporary.path().join("out");
        let mut arguments = vec!["file", "get", key, out.to_str().unwrap(), "--json"];
        arguments.extend(more);
        let got = lines(&ok(folder, &arguments).await).remove(0);
        let read = fs::read(&out).unwrap();
        fs::remove_file(out).unwrap();
        let fetched = got.get("fetchedChunks").and_then(Value::whole_number);
        (read, fetched.unwrap())
    }
}

#[tokio::test]
async fn a_file_goes_over_a_host_and_a_part_of_it_is_read_without_the_rest() {
    let (devices, host) = Devices::with_host(Manner::Well).await;
    let key = devices.put().await;
    ok(&devices.second, &["sync"]).await;
    let second = &devices.second;
    let part = devices
        .get(second, &key, &["--range", "500000-500999"])
        .await;
    assert!(part == (devices.content[500_000..501_000].to_vec(), 1));
    let end = devices.get(second, &key, &["--range", "999990-"]).await;
    assert!(end == (devices.content[999_990..].to_vec(), 1));
    // The same again needs nobody.
    let again = devices
        .get(second, &key, &["--range", "500000-500999"])
        .await;
    assert_eq!(again.1, 0);
    let whole = devices.get(second, &key, &[]).await;
    assert!(whole == (devices.content.clone(), 2));

    // Who has it all doesn't ask for it.
    *host.kept.lock().await = None;
    assert!(devices.get(&devices.first, &key, &[]).await == (devices.content.clone(), 0));
    assert!(devices.get(second, &key, &[]).await == (devices.content.clone(), 0));
}

#[tokio::test]
async fn a_connection_lost_while_a_file_is_put_is_made_again() {
    let (devices, host) = Devices::with_host(Manner::DropsAfter(30)).await;
    let key = devices.put().await;
    assert!(host.kept.lock().await.is_some());
    ok(&devices.second, &["sync"]).await;
    let got = devices.get(&devices.second, &key, &[]).await;
    assert!(got == (devices.content.clone(), 4));
}

#[tokio::test]
async fn a_host_that_fetches_nothing_is_given_up_and_what_to_do_is_said() {
    let (devices, _host) = Devices::with_host(Manner::WithoutFiles).await;
    let file = devices.file.to_str().unwrap();
    let why = error(&devices.first, &["file", "put", file, "--timeout", "1"]).await;
    assert!(
        why.contains("1 of 1 hosts") && why.contains("sync --watch"),
        "{why}"
    );
    let put = ok(&devices.first, &["list"]).await;
    assert!(put.contains("film.mp4"), "{put}");
    // The record is there, and reaches who reads; its file doesn't.
    let key = text(
        &lines(&ok(&devices.first, &["list", "--json"]).await)[0],
        "key",
    )
    .to_owned();
    ok(&devices.second, &["sync"]).await;
    let out = devices.temporary.path().join("out");
    let why = error(
        &devices.second,
        &["file", "get", &key, out.to_str().unwrap()],
    )
    .await;
    assert!(why.contains("no host provided the complete file"), "{why}");
    assert!(why.contains("does not have the complete file"), "{why}");
    assert!(!out.exists());
}

#[tokio::test]
async fn what_can_not_be_put_or_got_says_why() {
    let (devices, _host) = Devices::with_host(Manner::Well).await;
    let (first, out) = (&devices.first, devices.temporary.path().join("out"));
    let out = out.to_str().unwrap();
    assert!(
        error(first, &["file", "put", "/no/such/file"])
            .await
            .contains("/no/such/file")
    );
    let key = devices.put().await;
    let film = devices.file.to_str().unwrap();
    assert!(
        error(first, &["file", "get", &key, film])
            .await
            .contains("already exists")
    );
    assert!(
        error(first, &["file", "get", "nothing", out])
            .await
            .contains("\"nothing\"")
    );
    let get = |more: &[&'static str]| [&["file", "get", &key, out], more].concat();
    assert!(
        error(first, &get(&["--range", "9-3"]))
            .await
            .contains("0-999")
    );
    assert!(
        error(first, &get(&["--range", "1000000-"]))
            .await
            .contains("1000000 bytes")
    );
    assert!(
        error(first, &get(&["--file", "x"]))
            .await
            .contains("no matching file")
    );
    let note = ok(first, &["write", "app.note", "\"no file\"", "--json"]).await;
    let note = text(&lines(&note)[0], "key").to_owned();
    assert!(
        error(first, &["file", "get", &note, out])
            .await
            .contains("no matching file")
    );
    let files = || {
        let space = fs::read_dir(first.join("spaces")).unwrap().next();
        let files = fs::read_dir(space.unwrap().unwrap().path().join("files"));
        files.unwrap().count()
    };
    assert_eq!(files(), 2, "the file and its list");
    ok(first, &["delete", &key]).await;
    assert_eq!(files(), 0);
    assert!(
        error(first, &["file", "get", &key, out])
            .await
            .contains("deleted")
    );
}
