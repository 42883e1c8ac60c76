//! Spaces that leave a host and arrive at another, by `holdfast export` and `holdfast import`.

use std::path::Path;
use std::process::Output;

use engine::rows::{OpenedSpace, StoredVersion};
use futures::TryStreamExt;
use holdfast::config::Config;
use holdfast::restore;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use store::postgres::{PostgresOptions, migrate};
use store::{PostgresReader, SpaceReader, SqliteReader, Store};

use crate::files::{Adding, content};
use crate::kit::{Kit, WAIT, body, found, now, texts};
use crate::verifying::{Stopped, fill_at, sync};
use testkit::postgres_server::Server;

/// Runs the binary for a host.
async fn holdfast(kit: &Kit, command: &[&str]) -> Output {
    let config = kit.config();
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.args(command).arg("--data").arg(&config.data);
    if let Some(url) = kit.flag("--store-url") {
        program.env("HOLDFAST_STORE_URL", url);
    }
    program.output().await.unwrap()
}

/// What the binary says, which is to have worked.
async fn run(kit: &Kit, command: &[&str]) -> String {
    let output = holdfast(kit, command).await;
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}

/// All that is stored of a space and is the same wherever it is, in no order.
async fn stored(config: &Config, space: ContentId) -> (OpenedSpace, Vec<StoredVersion>) {
    let mut reader = SqliteReader::open(&config.data).await.unwrap();
    let versions = reader.all_versions(&space).await.unwrap();
    let mut versions: Vec<_> = versions.try_collect().await.unwrap();
    versions.sort_by_key(|version| version.id);
    let store = reader.into_store();
    let mut opened = store.open(&space).await.unwrap().unwrap();
    opened.sums.sort_by(|(a, _), (b, _)| a.cmp(b));
    opened.access.sort_by_key(|version| version.id);
    store.close().await;
    (opened, versions)
}

/// Whether another device of the account finds at a host what the first one has.
async fn serves_all(kit: &mut Kit, filled: &Stopped) {
    let mut other = kit.device(&filled.account, &filled.space, true);
    sync(kit, &mut other).await;
    assert_eq!(texts(&other), texts(&filled.device));
    assert_eq!(other.holdings().len(), filled.device.holdings().len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_leaves_a_running_host_and_is_the_same_at_another() {
    for is_running in [true, false] {
        let mut filled = fill_at(Kit::start().await, Visibility::Private, 60).await;
        let id = filled.space.id();
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("space.tar");
        let file = file.to_str().unwrap();
        let export = ["export", &id.to_string(), "--to", file];
        let told = run(&filled.kit, &export).await;
        assert!(told.starts_with(&id.to_string()), "{told}");
        let again = holdfast(&filled.kit, &export).await;
        assert!(!again.status.success(), "no file is written over");

        let mut there = Kit::start().await;
        there.secret(id.to_string());
        if !is_running {
            there.stop().await;
        }
        let told = run(&there, &["import", file]).await;
        assert!(!told.contains("skipped"), "{told}");
        if !is_running {
            there.restart().await;
        }
        there.until_restored(1).await;
        serves_all(&mut there, &filled).await;
        there.host().control().flush().await.unwrap();
        filled.kit.stop().await;
        let came = stored(&there.config(), id).await;
        let left = stored(&filled.kit.config(), id).await;
        assert_eq!(came.0, left.0);
        assert_eq!(came.1, left.1);
        let door = |carried: &[store::CarriedSpace]| carried[0].read_key;
        let here = there.host().control().carried(None, 9).await.unwrap();
        filled.kit.restart().await;
        let before = filled.kit.host().control().carried(None, 9).await.unwrap();
        assert_eq!(door(&here), door(&before));
        there.finish().await;
        filled.kit.finish().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_host_has_already_is_kept_beside_what_comes() {
    let mut filled = fill_at(Kit::start().await, Visibility::Public, 10).await;
    let id = filled.space.id();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("space.tar");
    let file = file.to_str().unwrap();
    let export = ["export", &id.to_string(), "--to", file];
    run(&filled.kit, &export).await;

    // A second device wrote to another host, which the first never heard of.
    let mut there = Kit::start().await;
    there.carry(&filled.space).await;
    let mut other = there.device(&filled.account, &filled.space, true);
    other.create("app.note", body("only there"), now()).unwrap();
    let mut connection = there.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();

    run(&there, &["import", file]).await;
    there.until_restored(1).await;
    // Whoever was connected is told to dial again, and finds all of it.
    let ended = connection.drive(&mut other, WAIT, |_| false).await;
    assert!(ended.unwrap_err().to_string().contains("1013"));
    sync(&there, &mut other).await;
    let mut expected = texts(&filled.device);
    expected.push("only there".to_owned());
    expected.sort();
    assert_eq!(texts(&other), expected);
    // A second time it changes nothing.
    run(&there, &["import", file]).await;
    there.restart().await;
    sync(&there, &mut other).await;
    assert_eq!(texts(&other), expected);
    there.finish().await;
    filled.kit.restart().await;
    filled.kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn spaces_leave_a_host_on_postgres_and_unpacked_they_are_a_bucket_to_restore_from() {
    let server = Server::start();
    let url = server.url();
    let options = PostgresOptions::new(&url, 2, WAIT).unwrap();
    migrate(&options, Some(4)).await.unwrap();
    let kit = Kit::start_with(&["--store-url", &url]).await;
    let mut filled = fill_at(kit, Visibility::Private, 20).await;
    let (_, empty) = found(Visibility::Public);
    filled.kit.carry(&empty).await;

    let mut there = Kit::start().await;
    there.stop().await;
    let ids = [filled.space.id(), empty.id()].map(|id| id.to_string());
    let export = ["export", &ids[0], &ids[1], "--to", "-"];
    let output = holdfast(&filled.kit, &export).await;
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success() && told.contains(&ids[1]), "{told}");
    unpack(&output.stdout, &there.bucket());
    let restored = restore::run(&there.config(), false).await.unwrap();
    assert_eq!((restored.listed, restored.lost), (2, 2));
    there.restart().await;
    there.until_restored(2).await;
    serves_all(&mut there, &filled).await;

    let mut reader = PostgresReader::open(&options).await.unwrap();
    let held = reader.held(&filled.space.id()).await.unwrap().unwrap();
    let here = there.host().control().carried(None, 9).await.unwrap();
    let here = here
        .iter()
        .find(|it| it.space == filled.space.id())
        .unwrap();
    let brief = |row: &store::CarriedSpace| (row.read_key, row.versions, row.bytes);
    assert_eq!(brief(here), brief(&held.row));
    there.finish().await;
    filled.kit.finish().await;
}

fn unpack(bytes: &[u8], folder: &Path) {
    use std::io::Write;
    let mut program = std::process::Command::new("tar");
    program
        .arg("-xC")
        .arg(folder)
        .stdin(std::process::Stdio::piped());
    let mut running = program.spawn().unwrap();
    running.stdin.take().unwrap().write_all(bytes).unwrap();
    assert!(running.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_held_or_not_whole_is_refused_and_leaves_nothing() {
    let mut kit = Kit::start().await;
    let (_, space) = found(Visibility::Public);
    let id = space.id().to_string();
    kit.secret(id.clone());
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("space.tar");
    let path = file.to_str().unwrap();
    let export = ["export", &id, "--to", path];
    let output = holdfast(&kit, &export).await;
    assert!(!output.status.success() && !file.exists());

    kit.carry(&space).await;
    run(&kit, &export).await;
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&file, &whole[..whole.len() - 2048]).unwrap();
    let there = Kit::start().await;
    let output = holdfast(&there, &["import", path]).await;
    let told = String::from_utf8(output.stderr).unwrap();
    assert!(
        !output.status.success() && told.contains("archive is incomplete"),
        "{told}"
    );
    assert_eq!(
        there.host().control().carried(None, 9).await.unwrap().len(),
        0
    );
    there.finish().await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_are_damaged_are_told_before_the_space_is_anywhere_else() {
    let mut adding = Adding::start(&[]).await;
    adding.add(&content(300_000)).await;
    let damaged = adding.add(&content(400_000)).await;
    let id = adding.space.id().to_string();
    let writers = adding.kit.bucket().join("files").join(&id);
    let writer = std::fs::read_dir(writers).unwrap().next().unwrap();
    let file = writer.unwrap().path().join(damaged.named.id.to_string());
    let mut bytes = std::fs::read(&file).unwrap();
    bytes[300_000] ^= 1;
    std::fs::write(&file, bytes).unwrap();

    let folder = tempfile::tempdir().unwrap();
    let tar = folder.path().join("space.tar");
    let tar = tar.to_str().unwrap();
    let export = ["export", &id, "--to", tar];
    let output = holdfast(&adding.kit, &export).await;
    let told = String::from_utf8(output.stdout).unwrap();
    assert!(told.contains("1 file damaged"), "{told}");
    assert!(!output.status.success());
    // All else is in it.
    let there = Kit::start().await;
    let told = run(&there, &["import", tar]).await;
    assert!(told.contains("1 file, 1 skipped (damaged)"), "{told}");
    there.until_restored(1).await;
    there.finish().await;
    adding.kit.finish().await;
}
