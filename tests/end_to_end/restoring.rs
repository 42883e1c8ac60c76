//! A host whose database is lost, and that has all of it back from its bucket.

use holdfast::ownership::Mismatch;
use holdfast::restore;
use holdfast::roles::{Host, HostError, LinkKind};
use member::identity::Account;
use member::replica::Replica;
use member::space::Space;
use minca_record::constitution::Visibility;

use crate::kit::{Kit, WAIT, body, found, now, texts};

/// Deletes the database, and nothing else.
pub fn lose_the_database(kit: &Kit) {
    let mut is_lost = false;
    for entry in std::fs::read_dir(kit.config().data).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if name.contains(".db") || name.contains(".sqlite") {
            std::fs::remove_file(&path).unwrap();
            is_lost = true;
        }
    }
    assert!(is_lost, "there was a database");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_database_comes_back_from_the_bucket_and_serves_at_once() {
    comes_back(Kit::start().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_database_comes_back_from_a_bucket_at_garage() {
    let (kit, _secret) = Kit::start_at_garage().await;
    comes_back(kit).await;
}

async fn comes_back(mut kit: Kit) {
    let (account, space) = found(Visibility::Private);
    let (_, quiet) = found(Visibility::Public);
    kit.carry(&space).await;
    kit.carry(&quiet).await;
    let mut device = kit.device(&account, &space, true);
    let mut connection = kit.connect(&mut device).await;
    let first = device
        .create("app.note", body("superseded"), now())
        .unwrap();
    for n in 0..300 {
        let text = format!("kept {n}");
        device.create("app.note", body(&text), now()).unwrap();
    }
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    // In two segments at least, the second of which follows the first.
    kit.host().control().flush().await.unwrap();
    let edit = device.edit(first.key(), body("edited"), now()).unwrap();
    connection.push(&mut device, &edit).await.unwrap();
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    connection.close(&mut device).await;
    kit.stop().await;

    lose_the_database(&kit);
    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!(
        (restored.listed, restored.lost, restored.unreadable),
        (2, 2, 0)
    );
    let again = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!((again.listed, again.lost), (2, 0));

    kit.restart().await;
    let mut other = kit.device(&account, &space, false);
    let mut connection = kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    testkit::eventually!(crate::kit::logged().contains("all spaces are restored"));
    // A device may be admitted before the restore has finished.
    let has_all = |other: &Replica| {
        other.holdings().len() == device.holdings().len() && texts(other) == texts(&device)
    };
    connection.drive(&mut other, WAIT, has_all).await.unwrap();

    // What was lost and is there again takes new versions, and none is written twice.
    let after = other.create("app.note", body("after"), now()).unwrap();
    connection.push(&mut other, &after).await.unwrap();
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    connection.close(&mut other).await;
    kit.until_restored(2).await;
    kit.host().control().flush().await.unwrap();
    let metrics = kit.metrics().await;
    assert!(
        metrics.contains("minca_host_segments_written_total 1\n"),
        "{metrics}"
    );
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_host_with_a_lost_database_refuses_to_start_until_it_is_restored() {
    let mut kit = Kit::start().await;
    for _ in 0..2 {
        kit.carry(&found(Visibility::Public).1).await;
    }
    kit.stop().await;
    lose_the_database(&kit);
    let refused = Box::pin(Host::start(&kit.config(), LinkKind::Channel)).await;
    assert!(matches!(
        refused,
        Err(HostError::Mismatch(Mismatch::EmptyDatabase))
    ));
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.args(["verify", "--data"]).arg(kit.config().data);
    let output = program.output().await.unwrap();
    let told = String::from_utf8(output.stdout).unwrap();
    assert!(
        !output.status.success() && told.contains("2 spaces missing from the database"),
        "{told}"
    );

    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!((restored.listed, restored.lost), (2, 2));
    kit.restart().await;
    kit.finish().await;
}

/// A host that holds a space with one note, and was stopped.
async fn stopped_with_a_note() -> (Kit, Account, Space) {
    let mut kit = Kit::start().await;
    let (account, space) = found(Visibility::Public);
    kit.carry(&space).await;
    let mut device = kit.device(&account, &space, true);
    device.create("app.note", body("kept"), now()).unwrap();
    let mut connection = kit.connect(&mut device).await;
    connection
        .sync_until_level(&mut device, WAIT)
        .await
        .unwrap();
    connection.close(&mut device).await;
    kit.stop().await;
    (kit, account, space)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_that_was_held_again_amid_its_deletion_is_restored() {
    let (mut kit, account, space) = stopped_with_a_note().await;
    // What a host leaves whose database is lost while it deletes the space.
    let note = kit.bucket().join("host/purge");
    std::fs::create_dir_all(&note).unwrap();
    let note = note.join(format!("{}.json", space.id()));
    std::fs::write(&note, "{}").unwrap();

    lose_the_database(&kit);
    let record = kit
        .bucket()
        .join(format!("host/carried/{}.json", space.id()));
    let whole = std::fs::read(&record).unwrap();
    std::fs::write(&record, "damaged").unwrap();
    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!((restored.unreadable, restored.deleting), (1, 0));
    std::fs::write(&record, whole).unwrap();
    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!((restored.lost, restored.deleting), (1, 0));
    assert!(!note.exists());
    kit.restart().await;
    kit.until_restored(1).await;
    let mut other = kit.device(&account, &space, false);
    let mut connection = kit.connect(&mut other).await;
    connection.sync_until_level(&mut other, WAIT).await.unwrap();
    assert_eq!(texts(&other), ["kept"]);
    connection.close(&mut other).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_that_was_under_way_when_the_database_was_lost_is_gone_on_with() {
    let (mut kit, _, space) = stopped_with_a_note().await;
    // As after the first steps of a deletion.
    let (id, host) = (space.id().to_string(), kit.bucket().join("host"));
    std::fs::create_dir_all(host.join("purge")).unwrap();
    std::fs::write(host.join(format!("purge/{id}.json")), r#"{"v":1}"#).unwrap();
    std::fs::remove_file(host.join(format!("carried/{id}.json"))).unwrap();

    lose_the_database(&kit);
    let restored = restore::run(&kit.config(), false).await.unwrap();
    assert_eq!(restored.deleting, 0, "the marker is incomplete");
    let writers = std::fs::read_dir(kit.bucket().join(&id)).unwrap();
    let writers: Vec<_> = writers
        .map(|it| it.unwrap().file_name().into_string().unwrap())
        .collect();
    let complete = serde_json::json!({ "v": 1, "writers": writers });
    std::fs::write(host.join(format!("purge/{id}.json")), complete.to_string()).unwrap();
    for _ in 0..2 {
        let restored = restore::run(&kit.config(), false).await.unwrap();
        assert_eq!((restored.listed, restored.deleting), (0, 1));
    }
    kit.restart().await;
    let segments = kit.bucket().join(&id);
    let is_there = || std::fs::read_dir(&segments).is_ok_and(|mut left| left.next().is_some());
    let marker = host.join(format!("purge/{id}.json"));
    let began = std::time::Instant::now();
    while is_there() || marker.exists() {
        assert!(began.elapsed() < WAIT, "it was not deleted");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    let warnings = kit.look_back().await;
    assert!(
        matches!(&warnings[..], [it] if it.contains("host/purge/")),
        "{warnings:?}"
    );
}
