//! `holdfast explain` of one space: at a running host, at a stopped one, and from what
//! the host wrote to its bucket.

use std::process::Output;

use member::access;
use member::client::Connection;
use member::identity::Account;
use member::randomness::SystemRandomness;
use member::replica::{Replica, Write};
use member::space::Space;
use minca_record::constitution::Visibility;
use minca_record::files::ChunkList;
use minca_record::json::{MESSAGE_DEPTH, Object, Value, read};
use minca_record::version::Version;

use crate::kit::{Kit, WAIT, body, found, now};
use crate::postgres::divide;
use crate::verifying::meddle;
use testkit::postgres_server::Server;

/// Sends a version, and waits until the host acknowledges it.
async fn send(kit: &Kit, connection: &mut Connection, from: &mut Replica, version: &Version) {
    let host = kit.host().did();
    connection.push(from, version).await.unwrap();
    let is_stored = |from: &Replica| from.holdings().is_stored_by(&version.id(), &host);
    connection.drive(from, WAIT, is_stored).await.unwrap();
}

async fn explain(arguments: &[&str]) -> Output {
    let mut program = tokio::process::Command::new(env!("CARGO_BIN_EXE_holdfast"));
    program.arg("explain").args(arguments);
    program.output().await.unwrap()
}

/// What the program says as JSON, which must be all it says.
async fn explained(arguments: &[&str]) -> Object {
    let output = explain(&[arguments, &["--json"]].concat()).await;
    let beside = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && beside.is_empty(), "{beside}");
    let told = read(&output.stdout, MESSAGE_DEPTH).unwrap();
    told.into_object().unwrap()
}

fn text<'a>(object: &'a Object, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_space_is_explained_alike_at_a_running_host_at_a_stopped_one_and_from_its_bucket() {
    let mut kit = Kit::start().await;
    let (alice, space) = found(Visibility::Private);
    let bob = Account::new(&mut SystemRandomness).unwrap();
    kit.carry(&space).await;
    kit.secret("what nobody is told");
    let mut first = kit.device(&alice, &space, true);
    let mut second = kit.device(&bob, &space, true);
    let mut connection = kit.connect(&mut first).await;
    let assign = access::assign(&bob.did().to_string(), "editor");
    let assigned = first.write(assign, now()).unwrap();
    connection.sync_until_level(&mut first, WAIT).await.unwrap();

    let mut joined = kit.connect(&mut second).await;
    joined.sync_until_level(&mut second, WAIT).await.unwrap();
    let note = body("what nobody is told");
    let record = second.create("app.note", note, now()).unwrap();
    joined.push(&mut second, &record).await.unwrap();
    assert_eq!(record.seen(), [assigned.id()]);
    joined.sync_until_level(&mut second, WAIT).await.unwrap();
    joined.close(&mut second).await;

    let remove = access::remove(&bob.did().to_string(), Object::new());
    let removal = first.write(remove, now()).unwrap();
    send(&kit, &mut connection, &mut first, &removal).await;

    let data = kit.config().data.to_str().unwrap().to_owned();
    let id = space.id().to_string();
    let at_host = ["--space", &*id, "--data", &*data];
    let of_record = ["--id", &*record.id().to_string()].map(str::to_owned);
    let of_record: Vec<&str> = of_record.iter().map(String::as_str).collect();

    let overview = explained(&at_host).await;
    assert_eq!(overview.get("keyDue"), Some(&true.into()));
    let heads = Value::from(vec![removal.id().to_string().into()]);
    assert_eq!(overview.get("heads"), Some(&heads));
    let told = explained(&[&at_host[..], &of_record].concat()).await;
    assert_eq!(text(&told, "verdict"), "withdrawn");
    assert_eq!(text(&told, "step"), "03 §5.1.4");
    let facts = told.get("record").and_then(Value::as_object).unwrap();
    let by = facts.get("withdrawnBy").and_then(Value::as_object).unwrap();
    assert_eq!(text(by, "id"), removal.id().to_string());

    // The host goes on, with its lease, as if nobody had looked.
    let later = first.create("app.note", body("later"), now()).unwrap();
    send(&kit, &mut connection, &mut first, &later).await;
    connection.close(&mut first).await;

    kit.stop().await;
    assert_eq!(explained(&at_host).await, overview);
    assert_eq!(explained(&[&at_host[..], &of_record].concat()).await, told);

    let constitution = kit.config().data.join("space.json");
    std::fs::write(&constitution, space.as_handed_around().canonical()).unwrap();
    let bucket = kit.bucket();
    let bundle = [
        "--constitution",
        constitution.to_str().unwrap(),
        bucket.to_str().unwrap(),
    ];
    // Segments say nothing of files.
    let mut from_segments = explained(&bundle).await;
    assert_eq!(from_segments.get("files"), Some(&Value::Null));
    from_segments.insert("files", overview.get("files").unwrap().clone());
    assert_eq!(from_segments, overview);
    assert_eq!(explained(&[&bundle[..], &of_record].concat()).await, told);

    let output = explain(&[&bundle[..], &of_record].concat()).await;
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(
        said.contains("withdrawn (access-removed), by 03 §5.1.4"),
        "{said}"
    );
    assert!(said.contains(&removal.id().to_string()), "{said}");
    let unknown = explain(&[&at_host[..], &["--id", &id]].concat()).await;
    assert!(!unknown.status.success() && unknown.stdout.is_empty());

    kit.restart().await;
    kit.finish().await;
}

/// Has a host hold a space with a record that names a file which nobody has.
async fn with_a_file_nobody_has(kit: &mut Kit) -> (Space, Version) {
    let (alice, space) = found(Visibility::Public);
    kit.carry(&space).await;
    let mut device = kit.device(&alice, &space, true);
    let mut connection = kit.connect(&mut device).await;
    let nowhere = ChunkList::of_file(b"nobody has it").unwrap();
    let mut entry = Object::new();
    entry.insert("hash", nowhere.id().to_string());
    entry.insert("size", nowhere.size());
    let write = Write {
        collection: "app.file".to_owned(),
        body: Some(body("a file")),
        files: vec![entry.into()],
        ..Write::default()
    };
    let version = device.write(write, now()).unwrap();
    send(kit, &mut connection, &mut device, &version).await;
    connection.close(&mut device).await;
    (space, version)
}

fn files_of(overview: &Object) -> &Object {
    overview.get("files").and_then(Value::as_object).unwrap()
}

/// Why each file waits.
fn why(files: &Object) -> Vec<&str> {
    let waiting = files.get("waiting").and_then(Value::as_array).unwrap();
    let waiting = waiting.iter().map(|file| file.as_object().unwrap());
    waiting.map(|file| text(file, "reason")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_that_wait_are_explained_at_a_host_on_postgres() {
    let server = Server::start();
    divide(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    kit.secret(url.clone());
    let (space, version) = with_a_file_nobody_has(&mut kit).await;
    let (id, version) = (space.id().to_string(), version.id().to_string());
    let at_host = ["--space", &id, "--store-url", &url];
    assert_eq!(why(files_of(&explained(&at_host).await)), ["not-received"]);
    let told = explained(&[&at_host[..], &["--id", &version]].concat()).await;
    assert_eq!(text(&told, "id"), version);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_file_says_whether_it_waits_for_a_device_or_for_its_space() {
    let mut kit = Kit::start().await;
    let (space, version) = with_a_file_nobody_has(&mut kit).await;
    kit.stop().await;

    let folder = kit.config().data;
    let (id, data) = (space.id().to_string(), folder.to_str().unwrap());
    // As the store has whether a space takes in everything, `sys.*` alone, is frozen, or gets no files.
    let all = [
        (0, "not-received"),
        (1, "carry-space-only"),
        (2, "frozen"),
        (3, "quota-reached"),
    ];
    for (takes, expected) in all {
        meddle(&folder, &format!("UPDATE spaces SET takes = {takes}")).await;
        let told = explained(&["--space", &id, "--data", data]).await;
        assert_eq!(why(files_of(&told)), [expected]);
    }
    // One whose version doesn't stand isn't wanted.
    let withhold = "INSERT INTO withheld SELECT space, no FROM versions ORDER BY no DESC LIMIT 1";
    meddle(&folder, withhold).await;
    let told = explained(&["--space", &id, "--data", data]).await;
    let withheld = files_of(&told).get("withheld").and_then(Value::as_array);
    assert_eq!(withheld, Some(&[Value::from(version.id().to_string())][..]));
    meddle(&folder, "DELETE FROM withheld").await;
    meddle(&folder, "UPDATE spaces SET takes = 0").await;
    kit.restart().await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_space_shows_in_the_metrics_and_names_its_missing_dependency() {
    let mut kit = Kit::start().await;
    let (alice, space) = found(Visibility::Private);
    kit.carry(&space).await;
    let mut device = kit.device(&alice, &space, true);
    let mut connection = kit.connect(&mut device).await;
    let bob = Account::new(&mut SystemRandomness)
        .unwrap()
        .did()
        .to_string();
    let change = device.write(access::assign(&bob, "editor"), now()).unwrap();
    let record = device.create("app.note", body("blocked"), now()).unwrap();
    connection.push(&mut device, &record).await.unwrap();

    let data = kit.config().data.to_str().unwrap().to_owned();
    let at_host = ["--space", &space.id().to_string(), "--data", &data];
    let line = format!("{}  missing", change.id());
    let gauge = |count| format!("minca_host_stalled_spaces{{dependency=\"missing\"}} {count}");
    testkit::eventually!(String::from_utf8_lossy(&explain(&at_host).await.stdout).contains(&line));
    testkit::eventually!(kit.metrics().await.contains(&gauge(1)));

    send(&kit, &mut connection, &mut device, &change).await;
    testkit::eventually!(explained(&at_host).await.get("waitingVersions") == Some(&0u32.into()));
    testkit::eventually!(kit.metrics().await.contains(&gauge(0)));
    connection.close(&mut device).await;
    kit.finish().await;
}
