//! Tests of `holdfast member file`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;

use minca_record::json::Value;
use tempfile::TempDir;

use crate::support::cli::{json_lines, open_folder, run_err, run_ok, str_field};
use crate::support::fake_host::{Behavior, FakeHost};
use crate::support::folders::stores_dir;

/// Two devices of one account in a hosted space, and a file to upload.
struct Devices {
    temp_dir: TempDir,
    first: PathBuf,
    second: PathBuf,
    file: PathBuf,
    content: Vec<u8>,
}

impl Devices {
    async fn with_host(behavior: Behavior) -> (Devices, FakeHost) {
        let temp_dir = tempfile::tempdir().unwrap();
        let path = |name: &str| temp_dir.path().join(name);
        let first = path("first");
        let second = path("second");
        let file = path("film.mp4");
        let content: Vec<u8> = (0..1_000_000)
            .map(|index| (index / 251 + index) as u8)
            .collect();
        fs::write(&file, &content).unwrap();
        run_ok(&first, &["init"]).await;
        run_ok(&first, &["found", "Our films"]).await;
        let space = open_folder(&first).spaces().unwrap();
        let host = FakeHost::start(space[0].space.constitution_json(), behavior).await;
        run_ok(&first, &["sync", "--node", &host.url()]).await;
        let card = path("card.json");
        let card = card.to_str().unwrap();
        run_ok(&first, &["card", card, "--with-account"]).await;
        run_ok(&second, &["join", card]).await;
        let devices = Devices {
            temp_dir,
            first,
            second,
            file,
            content,
        };
        (devices, host)
    }

    /// Uploads the file and returns its record's key.
    async fn put(&self) -> String {
        let put = run_ok(
            &self.first,
            &["file", "put", self.file.to_str().unwrap(), "--json"],
        )
        .await;
        let put = json_lines(&put).remove(0);
        let stored_on = put.get("storedOn").and_then(Value::as_array);
        assert_eq!(stored_on.unwrap().len(), 1);
        str_field(&put, "key").to_owned()
    }

    async fn get(&self, folder: &Path, key: &str, extra_args: &[&str]) -> (Vec<u8>, u64) {
        let out = self.temp_dir.path().join("out");
        let mut arguments = vec!["file", "get", key, out.to_str().unwrap(), "--json"];
        arguments.extend(extra_args);
        let result = json_lines(&run_ok(folder, &arguments).await).remove(0);
        let read = fs::read(&out).unwrap();
        fs::remove_file(out).unwrap();
        let fetched = result.get("fetchedChunks").and_then(Value::as_u64);
        (read, fetched.unwrap())
    }
}

#[tokio::test]
async fn edit_keeps_the_file() {
    let (devices, _host) = Devices::with_host(Behavior::Normal).await;
    let key = devices.put().await;
    let error = run_err(&devices.first, &["edit", &key, r#"{"name":"new"}"#]).await;
    assert!(error.contains("Keep the file's object"), "{error}");

    let listed = json_lines(&run_ok(&devices.first, &["list", "--json"]).await);
    let body = String::from_utf8(listed[0].get("body").unwrap().canonical()).unwrap();
    run_ok(
        &devices.first,
        &["edit", &key, &body.replace("film.mp4", "new")],
    )
    .await;
    assert!(devices.get(&devices.first, &key, &[]).await.0 == devices.content);
}

#[tokio::test]
async fn file_round_trips_and_ranges_fetch_only_their_chunks() {
    let (devices, host) = Devices::with_host(Behavior::Normal).await;
    let key = devices.put().await;
    run_ok(&devices.second, &["sync"]).await;
    let second = &devices.second;
    let part = devices
        .get(second, &key, &["--range", "500000-500999"])
        .await;
    assert!(part == (devices.content[500_000..501_000].to_vec(), 1));
    let end = devices.get(second, &key, &["--range", "999990-"]).await;
    assert!(end == (devices.content[999_990..].to_vec(), 1));
    // Repeating the read fetches nothing.
    let again = devices
        .get(second, &key, &["--range", "500000-500999"])
        .await;
    assert_eq!(again.1, 0);
    let whole = devices.get(second, &key, &[]).await;
    assert!(whole == (devices.content.clone(), 2));

    // A device with the complete file does not contact the host.
    host.forget_space();
    assert!(devices.get(&devices.first, &key, &[]).await == (devices.content.clone(), 0));
    assert!(devices.get(second, &key, &[]).await == (devices.content.clone(), 0));
}

#[tokio::test]
async fn upload_reconnects_after_a_dropped_connection() {
    let (devices, host) = Devices::with_host(Behavior::DropsAfter(30)).await;
    let key = devices.put().await;
    assert!(host.hosted().connections.load(SeqCst) > 1);
    run_ok(&devices.second, &["sync"]).await;
    let result = devices.get(&devices.second, &key, &[]).await;
    assert!(result == (devices.content.clone(), 4));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn upload_gives_up_on_a_host_that_keeps_requesting_the_same_chunks() {
    let (devices, _host) = Devices::with_host(Behavior::ForgetsFilesEvery(30)).await;
    let put = ["file", "put", devices.file.to_str().unwrap()];
    let error = run_err(&devices.first, &put).await;
    assert!(error.contains("1 of 1 hosts"), "{error}");
}

#[tokio::test]
async fn upload_times_out_with_a_hint_if_the_host_fetches_nothing() {
    let (devices, _host) = Devices::with_host(Behavior::WithoutFiles).await;
    let file = devices.file.to_str().unwrap();
    let error_text = run_err(&devices.first, &["file", "put", file, "--timeout", "1s"]).await;
    assert!(
        error_text.contains("1 of 1 hosts") && error_text.contains("member sync"),
        "{error_text}"
    );
    let put = run_ok(&devices.first, &["list"]).await;
    assert!(put.contains("film.mp4"), "{put}");
    // The record reaches other devices, but its file does not.
    let key = str_field(
        &json_lines(&run_ok(&devices.first, &["list", "--json"]).await)[0],
        "key",
    )
    .to_owned();
    run_ok(&devices.second, &["sync"]).await;
    let out = devices.temp_dir.path().join("out");
    let error_text = run_err(
        &devices.second,
        &["file", "get", &key, out.to_str().unwrap()],
    )
    .await;
    assert!(
        error_text.contains("no host provided the complete file"),
        "{error_text}"
    );
    assert!(
        error_text.contains("does not have the complete file"),
        "{error_text}"
    );
    assert!(!out.exists());
}

#[tokio::test]
async fn put_and_get_errors_explain_the_cause() {
    let (devices, _host) = Devices::with_host(Behavior::Normal).await;
    let first = &devices.first;
    let out = devices.temp_dir.path().join("out");
    let out = out.to_str().unwrap();

    assert!(
        run_err(first, &["file", "put", "/no/such/file"])
            .await
            .contains("/no/such/file")
    );

    let key = devices.put().await;
    let film = devices.file.to_str().unwrap();
    assert!(
        run_err(first, &["file", "get", &key, film])
            .await
            .contains("already exists")
    );
    assert!(
        run_err(first, &["file", "get", "nothing", out])
            .await
            .contains("\"nothing\"")
    );

    let get = |extra_args: &[&'static str]| [&["file", "get", &key, out], extra_args].concat();
    assert!(
        run_err(first, &get(&["--range", "9-3"]))
            .await
            .contains("0-999")
    );
    assert!(
        run_err(first, &get(&["--range", "1000000-"]))
            .await
            .contains("1000000 bytes")
    );
    assert!(
        run_err(first, &get(&["--file", "x"]))
            .await
            .contains("no matching file")
    );

    let note = run_ok(first, &["write", "app.note", "\"no file\"", "--json"]).await;
    let note = str_field(&json_lines(&note)[0], "key").to_owned();
    assert!(
        run_err(first, &["file", "get", &note, out])
            .await
            .contains("no matching file")
    );

    let files = || testkit::files_below(&stores_dir(first).join("spaces/files")).len();
    assert_eq!(files(), 2, "the file and its list");
    run_ok(first, &["delete", &key]).await;
    assert_eq!(files(), 0);
    assert!(
        run_err(first, &["file", "get", &key, out])
            .await
            .contains("deleted")
    );
}
