//! `holdfast explain` against a running host, a stopped host and the host's bucket.

use std::process::Output;

use admin::explanation::StoredSpace;
use minca_client::advanced::connection::Connection;
use minca_client::advanced::replica::Replica;
use minca_client::{Account, Space, SystemRandomness, Write, access};
use minca_record::constitution::Visibility;
use minca_record::files::ChunkList;
use minca_record::json::{MAX_MESSAGE_DEPTH, Object, Value, from_slice};
use minca_record::version::Version;
use server::storage::database::Database;
use testkit::eventually;
use testkit::postgres_server::Server;

use crate::support::{
    BINARY, Initiator, Kit, Operator, WAIT, body, migrate_with_shards, new_account_with_space, now,
    restart_after_sql, tamper, write_unchecked_note,
};

/// Sends a version, and waits until the host acknowledges it.
async fn send(kit: &Kit, connection: &mut Connection, from: &mut Replica, version: &Version) {
    let host = kit.host().did();
    connection.push(from, version).await.unwrap();
    let is_stored = |from: &Replica| {
        from.store()
            .confirmations()
            .is_stored_by(&version.id(), &host)
    };
    connection.drive(from, WAIT, is_stored).await.unwrap();
}

async fn explain(arguments: &[&str]) -> Output {
    let mut program = tokio::process::Command::new(BINARY);
    program.arg("explain").args(arguments);
    program.output().await.unwrap()
}

/// Runs `explain --json`, asserts that stderr is empty, and parses the output.
async fn explain_json(arguments: &[&str]) -> Object {
    let output = explain(&[arguments, &["--json"]].concat()).await;
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.is_empty(), "{stderr}");
    let explanation = from_slice(&output.stdout, MAX_MESSAGE_DEPTH).unwrap();
    explanation.into_object().unwrap()
}

fn text<'a>(object: &'a Object, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_host_a_stopped_host_and_the_bucket_give_the_same_explanation() {
    let mut kit = Kit::start().await;
    let (alice, space) = new_account_with_space(Visibility::Private);
    let bob = Account::new(&mut SystemRandomness).unwrap();
    kit.host_space(&space).await;
    kit.register_secret("confidential text");
    let mut first = kit.device(&alice, &space, Initiator::Device);
    let mut second = kit.device(&bob, &space, Initiator::Device);
    let mut connection = kit.connect(&mut first).await;
    let assign = access::assign(&bob.did().to_string(), "editor");
    let assigned = first.write(assign, now()).unwrap();
    connection.sync_until_level(&mut first, WAIT).await.unwrap();

    let mut joined = kit.connect(&mut second).await;
    joined.sync_until_level(&mut second, WAIT).await.unwrap();
    let note = body("confidential text");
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
    let host_args = ["--space", &*id, "--data", &*data];
    let record_args = ["--id", &*record.id().to_string()].map(str::to_owned);
    let record_args: Vec<&str> = record_args.iter().map(String::as_str).collect();

    let overview = explain_json(&host_args).await;
    assert_eq!(overview.get("keyDue"), Some(&true.into()));
    let heads = Value::from(vec![removal.id().to_string().into()]);
    assert_eq!(overview.get("heads"), Some(&heads));
    let explanation = explain_json(&[&host_args[..], &record_args].concat()).await;
    assert_eq!(text(&explanation, "verdict"), "withdrawn");
    assert_eq!(text(&explanation, "step"), "03 §5.1.4");
    let facts = explanation
        .get("record")
        .and_then(Value::as_object)
        .unwrap();
    let by = facts.get("withdrawnBy").and_then(Value::as_object).unwrap();
    assert_eq!(text(by, "id"), removal.id().to_string());

    // `explain` did not disturb the host or its lease.
    let later = write_unchecked_note(&mut first, "later");
    send(&kit, &mut connection, &mut first, &later).await;
    connection.close(&mut first).await;

    kit.stop().await;
    assert_eq!(explain_json(&host_args).await, overview);
    assert_eq!(
        explain_json(&[&host_args[..], &record_args].concat()).await,
        explanation
    );

    let constitution = kit.config().data.join("space.json");
    std::fs::write(&constitution, space.constitution_json().canonical()).unwrap();
    let bucket = kit.bucket();
    let bundle = [
        "--constitution",
        constitution.to_str().unwrap(),
        bucket.to_str().unwrap(),
    ];
    // Segments contain no information about files.
    let mut from_segments = explain_json(&bundle).await;
    assert_eq!(from_segments.get("files"), Some(&Value::Null));
    from_segments.insert("files", overview.get("files").unwrap().clone());
    assert_eq!(from_segments, overview);
    assert_eq!(
        explain_json(&[&bundle[..], &record_args].concat()).await,
        explanation
    );

    let output = explain(&[&bundle[..], &record_args].concat()).await;
    let stdout = String::from_utf8(output.stdout).unwrap();
    assert!(
        stdout.contains("withdrawn (author-reduced), by 03 §5.1.4"),
        "{stdout}"
    );
    assert!(stdout.contains(&removal.id().to_string()), "{stdout}");
    let unknown = explain(&[&host_args[..], &["--id", &id]].concat()).await;
    assert!(!unknown.status.success() && unknown.stdout.is_empty());

    kit.restart().await;
    kit.finish().await;
}

/// Hosts a space with a record that references a file which no device has.
async fn space_with_missing_file(kit: &mut Kit) -> (Space, Version) {
    let (alice, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut device = kit.device(&alice, &space, Initiator::Device);
    let mut connection = kit.connect(&mut device).await;
    let missing = ChunkList::from_file(b"nobody has it").unwrap();
    let mut entry = Object::new();
    entry.insert("hash", missing.id().to_string());
    entry.insert("size", missing.size());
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

fn files_section(overview: &Object) -> &Object {
    overview.get("files").and_then(Value::as_object).unwrap()
}

/// The reason why each pending file has not been fetched.
fn pending_reasons(files: &Object) -> Vec<&str> {
    let pending = files.get("pending").and_then(Value::as_array).unwrap();
    let pending = pending.iter().map(|file| file.as_object().unwrap());
    pending.map(|file| text(file, "reason")).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_files_are_explained_on_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let url = server.url();
    let mut kit = Kit::start_with(&["--store-url", &url]).await;
    kit.register_secret(url.clone());
    let (space, version) = space_with_missing_file(&mut kit).await;
    let id = space.id().to_string();
    let version = version.id().to_string();
    let host_args = ["--space", &id, "--store-url", &url];
    assert_eq!(
        pending_reasons(files_section(&explain_json(&host_args).await)),
        ["not-received"]
    );
    let explanation = explain_json(&[&host_args[..], &["--id", &version]].concat()).await;
    assert_eq!(text(&explanation, "id"), version);
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pending_file_is_explained_by_the_ingest_mode_of_its_space() {
    let mut kit = Kit::start().await;
    let (space, version) = space_with_missing_file(&mut kit).await;
    kit.stop().await;

    let folder = kit.config().data;
    let id = space.id().to_string();
    let data = folder.to_str().unwrap();
    // The stored ingest modes: everything, and only `sys.*`.
    let all = [(0, "not-received"), (1, "carry-space-only")];
    for (takes, expected) in all {
        tamper(&folder, &format!("UPDATE spaces SET ingest_mode = {takes}")).await;
        let explanation = explain_json(&["--space", &id, "--data", data]).await;
        assert_eq!(pending_reasons(files_section(&explanation)), [expected]);
    }
    // A file is not wanted if its version does not stand.
    let embargo =
        "INSERT INTO withheld_versions SELECT space, no FROM versions ORDER BY no DESC LIMIT 1";
    tamper(&folder, embargo).await;
    let explanation = explain_json(&["--space", &id, "--data", data]).await;
    let embargoed = files_section(&explanation)
        .get("withheld")
        .and_then(Value::as_array);
    assert_eq!(
        embargoed,
        Some(&[Value::from(version.id().to_string())][..])
    );
    tamper(&folder, "DELETE FROM withheld_versions").await;
    tamper(&folder, "UPDATE spaces SET ingest_mode = 0").await;
    kit.restart().await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stalled_space_shows_in_the_metrics_and_names_its_missing_dependency() {
    let mut kit = Kit::start().await;
    let (alice, space) = new_account_with_space(Visibility::Private);
    kit.host_space(&space).await;
    let mut device = kit.device(&alice, &space, Initiator::Device);
    let mut connection = kit.connect(&mut device).await;
    let bob = Account::new(&mut SystemRandomness)
        .unwrap()
        .did()
        .to_string();
    let change = device.write(access::assign(&bob, "editor"), now()).unwrap();
    let record = device.create("app.note", body("blocked"), now()).unwrap();
    connection.push(&mut device, &record).await.unwrap();

    let data = kit.config().data.to_str().unwrap().to_owned();
    let host_args = ["--space", &space.id().to_string(), "--data", &data];
    let line = format!("{}  missing", change.id());
    let gauge = |count| format!("minca_host_stalled_spaces{{dependency=\"missing\"}} {count}");
    eventually!(String::from_utf8_lossy(&explain(&host_args).await.stdout).contains(&line));
    connection.close(&mut device).await;
    // The stall is reported from the database, although no device has the space open.
    restart_after_sql(&mut kit, "UPDATE waiting SET since = since - 60").await;
    eventually!(kit.metrics().await.contains(&gauge(1)));
    let operator = Operator::new(&kit);
    let id = space.id().to_string();
    let stalled = operator.run(&["stalled"]).await.unwrap();
    assert!(
        stalled.starts_with(&format!("{id}  1 version waiting")),
        "{stalled}"
    );
    let state = operator.run(&["space", &id]).await.unwrap();
    assert!(
        state.contains("  stalled\n") && state.contains(&change.id().to_string()),
        "{state}"
    );

    let mut connection = kit.connect(&mut device).await;
    connection
        .sync_until_level(&mut device, crate::support::WAIT)
        .await
        .unwrap();
    eventually!(explain_json(&host_args).await.get("waitingVersions") == Some(&0u32.into()));
    assert_eq!(operator.run(&["stalled"]).await.unwrap(), "");
    let data = async || operator.run_json(&["space", &id]).await[0]["data"].take();
    eventually!(data().await["connected_at"].is_u64());
    assert!(data().await["written_at"].is_u64());
    connection.close(&mut device).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_access_history_is_named_as_the_limit() {
    let mut kit = Kit::start().await;
    let (alice, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut device = kit.device(&alice, &space, Initiator::Device);
    device.create("app.note", body("note"), now()).unwrap();
    kit.sync(&mut device).await;
    kit.stop().await;

    let config = kit.config();
    let database = Database::open_unlocked(&config).await.unwrap();
    let mut stored = StoredSpace {
        store: database.store(),
        policy: None,
        limits: config.space_limits(),
        space: space.id(),
    };
    assert_eq!(stored.exceeded_limit(0).await.unwrap(), None);
    stored.limits.history = 100;
    let warning = stored.exceeded_limit(0).await.unwrap().unwrap();
    assert!(warning.contains("access history"), "{warning}");
}
