//! Complete mirrors, a watch that carries data between hosts, and gaps in a writer's line.

use std::assert_matches;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::parse_node_url;
use minca_client::{Client, Notice, Write, access};
use tempfile::TempDir;
use testkit::host_process::RunningHost;

use crate::support::cli::{
    device_with_notes, folder_flags, json_lines, open_folder, run_err, run_ok, run_with_flags,
    run_with_output, str_field,
};
use crate::support::fake_host::{Behavior, FakeHost};
use crate::support::replicas::{apply_change, definition, forge, json};
use crate::support::subscription_host::SubscriptionHost;

/// Two devices of one account in a hosted space.
struct Devices {
    temp_dir: TempDir,
    writer: PathBuf,
    keeper: PathBuf,
    mirror: String,
    host: FakeHost,
}

impl Devices {
    async fn new(behavior: Behavior) -> Devices {
        let (temp_dir, writer) = device_with_notes().await;
        let space = Client::new(open_folder(&writer))
            .spaces()
            .unwrap()
            .remove(0);
        let host = FakeHost::start(space.constitution_json(), behavior).await;
        run_ok(&writer, &["sync", "--node", &host.url()]).await;
        let [card, mirror] =
            ["card", "mirror"].map(|name| temp_dir.path().join(name).display().to_string());
        let keeper = temp_dir.path().join("keeper");
        run_ok(&writer, &["card", &card, "--with-account"]).await;
        run_ok(&keeper, &["join", &card]).await;
        Devices {
            temp_dir,
            writer,
            keeper,
            mirror,
            host,
        }
    }

    async fn upload(&self) {
        attach(&self.writer);
        run_ok(&self.writer, &["sync"]).await;
    }

    fn mirrored_files(&self) -> usize {
        count_files(&Path::new(&self.mirror).join("files"))
    }

    /// Writes two versions, and gives the host only the second.
    fn lose_a_version(&self) {
        let client = Client::new(open_folder(&self.writer));
        let space = client.space(client.spaces().unwrap()[0].id()).unwrap();
        space.create("app.note", "lost".into()).unwrap();
        let next = space.create("app.note", "next".into()).unwrap();
        let hosted = self.host.hosted();
        hosted.space.lock().store.stage(next, false);
    }
}

/// Adds a file to each space, and returns the records' keys.
fn attach(folder: &Path) -> Vec<String> {
    let client = Client::new(open_folder(folder));
    let mut keys = Vec::new();
    for space in client.spaces().unwrap() {
        let space = client.space(space.id()).unwrap();
        space
            .write_file("app.file", "film", &mut &[7; 1000][..])
            .unwrap();
        keys.extend(
            space
                .records("app.file")
                .unwrap()
                .into_iter()
                .map(|record| record.key),
        );
    }
    keys
}

fn count_files(path: &Path) -> usize {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .map(|entry| count_files(&entry.unwrap().path()))
            .sum(),
        // A chunk list is smaller than its file.
        Err(_) => usize::from(path.metadata().unwrap().len() >= 1000),
    }
}

/// Advances the clock in steps, between which the sockets make progress.
async fn pass_seconds(seconds: u64) {
    for _ in 0..seconds / 2 {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(2)).await;
        tokio::time::resume();
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    }
}

#[tokio::test]
async fn a_remote_mirror_is_an_error_that_names_the_guide() {
    let (_temp_dir, folder) = device_with_notes().await;
    for remote in ["s3://bucket", "remote:path", ":s3:bucket"] {
        let error = run_err(&folder, &["mirror", "add", remote]).await;
        assert!(error.contains("docs/own-copy.md"), "{error}");
    }
    for command in [
        ["mirror", "add", "ssh://server/notes"],
        ["mirror", "add", "ann@server:notes"],
        ["host", "use", "ssh://server"],
    ] {
        let error = run_err(&folder, &command).await;
        assert!(error.contains("your own server with SSH"), "{error}");
    }
    assert_eq!(run_ok(&folder, &["mirror", "list"]).await, "");
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn add_sync_and_watch_download_every_file() {
    let devices = Devices::new(Behavior::Normal).await;
    let keeper = &devices.keeper;
    devices.upload().await;
    run_ok(keeper, &["mirror", "add", &devices.mirror]).await;
    assert_eq!(devices.mirrored_files(), 1);
    devices.upload().await;
    run_ok(keeper, &["sync"]).await;
    assert_eq!(devices.mirrored_files(), 2);

    let client = Client::new(open_folder(keeper));
    let complete_at = || {
        client
            .folder()
            .mirror_complete_at(devices.mirror.as_ref())
            .unwrap()
            .unwrap()
    };
    let before = complete_at();
    client.start_syncing().unwrap();
    devices.upload().await;
    pass_seconds(60).await;
    assert_eq!(devices.mirrored_files(), 3);
    assert!(complete_at() > before);
    // The watch has locked the state directory.
    assert!(
        run_ok(keeper, &["mirror", "list"])
            .await
            .contains("last complete 20")
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_unplugged_or_unwritable_mirror_fails_the_sync_and_catches_up() {
    let devices = Devices::new(Behavior::Normal).await;
    let keeper = &devices.keeper;
    let mirror = Path::new(&devices.mirror);
    run_ok(keeper, &["mirror", "add", &devices.mirror]).await;
    let complete_at = || open_folder(keeper).mirror_complete_at(mirror).unwrap();
    let before = complete_at();
    devices.upload().await;

    let unplugged = devices.temp_dir.path().join("unplugged");
    fs::rename(mirror, &unplugged).unwrap();
    let (output, result) = run_with_output(keeper, &["sync"]).await;
    assert!(
        result.is_err() && output.contains("connect its drive"),
        "{output}"
    );

    fs::rename(&unplugged, mirror).unwrap();
    fs::write(mirror.join("files"), "not a directory").unwrap();
    let (output, result) = run_with_output(keeper, &["sync"]).await;
    assert!(result.is_err() && output.contains("files: 1"), "{output}");
    assert_eq!(complete_at(), before);

    fs::remove_file(mirror.join("files")).unwrap();
    run_ok(keeper, &["sync"]).await;
    assert_eq!(devices.mirrored_files(), 1);
    assert!(complete_at() > before);
}

#[tokio::test]
#[ignore = "slow"]
async fn a_file_that_no_host_has_is_named_and_requested_rarely() {
    let devices = Devices::new(Behavior::WithoutFiles).await;
    let key = attach(&devices.writer).remove(0);
    run_err(&devices.writer, &["sync", "--timeout=1s"]).await;
    let (output, result) =
        run_with_output(&devices.keeper, &["mirror", "add", &devices.mirror]).await;
    assert!(result.is_err() && output.contains(&key), "{output}");

    let messages = || devices.host.hosted().messages_received.load(SeqCst);
    let before = messages();
    let client = Client::new(open_folder(&devices.keeper));
    client.start_syncing().unwrap();
    pass_seconds(600).await;
    // This allows for 20 hellos.
    assert!(messages() - before < 50);
    let notices = client.take_notices();
    assert_matches!(&notices[..], [Notice::MirrorIncomplete(mirror)] if mirror.files[0].1 == key);
    assert!(
        run_ok(&devices.keeper, &["mirror", "list"])
            .await
            .contains("not complete yet")
    );
}

#[tokio::test]
async fn a_gap_is_reported_once_and_fails_nothing() {
    let devices = Devices::new(Behavior::Normal).await;
    let keeper = &devices.keeper;
    devices.lose_a_version();
    assert!(run_ok(keeper, &["sync"]).await.contains("gaps: 1"));
    assert!(!run_ok(keeper, &["sync"]).await.contains("gaps"));

    devices.lose_a_version();
    let client = Client::new(open_folder(keeper));
    client.start_syncing().unwrap();
    pass_seconds(280).await;
    assert!(client.take_notices().is_empty());
    pass_seconds(160).await;
    let notices = client.take_notices();
    assert_matches!(&notices[..], [Notice::Gaps(_, gaps)] if gaps.len() == 1);
}

#[tokio::test]
async fn a_gap_that_a_mirror_fills_is_not_reported() {
    let devices = Devices::new(Behavior::Normal).await;
    for folder in [&devices.writer, &devices.keeper] {
        run_ok(folder, &["mirror", "add", &devices.mirror]).await;
    }
    devices.lose_a_version();
    assert!(!run_ok(&devices.keeper, &["sync"]).await.contains("gaps"));
}

#[tokio::test]
async fn a_refused_version_is_not_a_gap() {
    let devices = Devices::new(Behavior::Normal).await;
    {
        let client = Client::new(open_folder(&devices.writer));
        let mut replica = client
            .manual()
            .replica(client.spaces().unwrap()[0].id())
            .unwrap();
        let fields = json(r#"{"topics":["title"]}"#).into_object().unwrap();
        apply_change(
            &mut replica,
            access::define_collection(definition("app.poll", fields)),
        );
        let poll = Write::new("app.poll", None, Some(json(r#"{"title":"x"}"#)));
        forge(&mut replica, poll.clone(), |draft| draft.without("tags"));
        apply_change(&mut replica, poll);
    }
    run_ok(&devices.writer, &["sync"]).await;
    assert!(!run_ok(&devices.keeper, &["sync"]).await.contains("gaps"));
    let polls = run_ok(&devices.keeper, &["list", "app.poll", "--json"]).await;
    assert_eq!(polls.lines().count(), 1);
}

/// Recovers the account of `source` into a new folder.
async fn recover(source: &Path, name: &str, host: &str) -> PathBuf {
    let printed = json_lines(&run_ok(source, &["recovery-code", "--json"]).await);
    let code = source.with_file_name("code");
    fs::write(&code, str_field(&printed[0], "recoveryCode")).unwrap();
    let folder = source.with_file_name(name);
    let mut flags = folder_flags(&folder);
    flags[2] = format!("--passphrase-file={}", code.display());
    // The command fails in part while one of the account's hosts is down.
    let _ = run_with_flags(&flags, &["recover", host]).await;
    folder
}

#[tokio::test]
#[ignore = "slow"]
async fn an_idle_watch_carries_spaces_keys_and_files_between_hosts() {
    for reached in 0..2 {
        let hosts = [
            SubscriptionHost::start().await,
            SubscriptionHost::start().await,
        ];
        hosts[1].change_key();
        let (_temp_dir, writer) = device_with_notes().await;
        for host in &hosts {
            run_ok(&writer, &["host", "use", &host.url]).await;
        }
        run_ok(&writer, &["sync"]).await;
        let watch = Client::new(open_folder(&recover(&writer, "watch", &hosts[0].url).await));
        watch.start_syncing().unwrap();
        pass_seconds(60).await;

        let missed = &hosts[1 - reached];
        missed.state().remaining_connections = Some(0);
        run_ok(&writer, &["key", "change"]).await;
        run_ok(&writer, &["found", "New"]).await;
        attach(&writer);
        run_err(&writer, &["sync"]).await;
        missed.state().remaining_connections = None;
        pass_seconds(600).await;
        drop(watch);

        hosts[reached].state().remaining_connections = Some(0);
        let reader = Client::new(open_folder(&recover(&writer, "reader", &missed.url).await));
        let spaces = reader.spaces().unwrap();
        assert_eq!(spaces.len(), 2);
        for space in spaces {
            let space = reader.space(space.id()).unwrap();
            let record = space.records("app.file").unwrap().remove(0);
            let file = space.attached_files(&record).unwrap().remove(0);
            space.download_file(file.reference).await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "needs the holdfast binary"]
async fn a_real_host_fetches_a_file_that_the_watch_brings_from_another() {
    let (temp_dir, writer) = device_with_notes().await;
    let hosts = ["a", "b"].map(|name| RunningHost::start(&temp_dir.path().join(name), &[]));
    let urls = hosts
        .each_ref()
        .map(|host| format!("http://{}", host.address));
    for url in &urls {
        run_ok(&writer, &["host", "use", url]).await;
    }
    run_ok(&writer, &["sync"]).await;
    let watch = Client::new(open_folder(&recover(&writer, "watch", &urls[0]).await));
    let space = watch.space(watch.spaces().unwrap()[0].id()).unwrap();
    let nodes = watch.folder().space(space.id()).unwrap().nodes;
    let [first, second] = [0, 1].map(|index| parse_node_url(&nodes[index]).unwrap());
    watch.start_syncing().unwrap();
    space.until_synced().await.unwrap();

    attach(&writer);
    let client = Client::new(open_folder(&writer));
    let mut replica = client.manual().replica(space.id()).unwrap();
    let files = replica.files().complete_files();
    let timeout = Duration::from_secs(60);
    let mut connection = Connection::open(&second, &mut replica, Options::default())
        .await
        .unwrap();
    connection
        .sync_until_level(&mut replica, timeout)
        .await
        .unwrap();
    connection
        .serve_until_stored(&mut replica, &files, timeout, |_| {})
        .await
        .unwrap();
    connection.close(&mut replica).await;

    for _ in 0..600 {
        let is_carried = space.inspect(|replica| {
            replica.files().complete_files() == files
                && replica
                    .files()
                    .unconfirmed_files(&first.pin().unwrap())
                    .is_empty()
        });
        if is_carried.unwrap() {
            return;
        }
        pass_seconds(2).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the first host never confirmed the file");
}
