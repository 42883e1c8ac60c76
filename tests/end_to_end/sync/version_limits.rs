//! The largest, deepest and most unusual valid versions are stored, served, flushed and restored.

use minca_client::Write;
use minca_client::advanced::replica::Replica;
use minca_record::constitution::Visibility;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use minca_record::version::{MAX_DEPTH, MAX_VERSION_BYTES, Version};
use server::storage::recovery;
use testkit::postgres_server::Server;

use crate::support::{
    Initiator, Kit, body, delete_database, migrate_with_shards, new_account_with_space, now,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extreme_versions_round_trip_through_sqlite_and_the_bucket() {
    let mut kit = Kit::start().await;
    let (writer, versions) = upload(&mut kit).await;
    assert_served(&mut kit, &writer, &versions, Initiator::Host).await;
    kit.stop().await;

    delete_database(&kit);
    recovery::restore(&kit.config(), false).await.unwrap();
    kit.restart().await;
    kit.until_restored(1).await;
    assert_served(&mut kit, &writer, &versions, Initiator::Device).await;
    kit.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn extreme_versions_round_trip_through_postgres() {
    let server = Server::start();
    migrate_with_shards(&server, 1).await;
    let mut kit = Kit::start_with(&["--store-url", &server.url()]).await;
    let (writer, versions) = upload(&mut kit).await;
    kit.stop().await;
    kit.restart().await;
    assert_served(&mut kit, &writer, &versions, Initiator::Device).await;
    kit.finish().await;
}

async fn upload(kit: &mut Kit) -> (Replica, Vec<Version>) {
    let (account, space) = new_account_with_space(Visibility::Public);
    kit.host_space(&space).await;
    let mut writer = kit.device(&account, &space, Initiator::Host);
    let mut create = |name: &str, body| writer.create(name, body, now()).unwrap();

    let overhead = create("app.a", body("")).canonical().len();
    let largest = create("app.b", body(&"a".repeat(MAX_VERSION_BYTES - overhead)));
    assert_eq!(largest.canonical().len(), 15 << 20);
    let nested = (1..MAX_DEPTH).fold(Value::Null, |inner, _| vec![inner].into());
    let deepest = create("app.c", nested);
    assert_eq!(deepest.object().depth(), 120);

    // The name consists of hashes, so that Postgres cannot compress it to fit an index row.
    let long: String = (0..2_000u32)
        .map(|n| ContentId::of(&n.to_be_bytes()).to_string())
        .collect();
    let names = ["", "a", "a\0", "a\0b", r"a\000", r"\x", "é\n\"😀", &long];
    let firsts = names.map(|name| create(name, body("first")));
    let mut versions = vec![largest, deepest, with_lenient_members(&mut writer)];
    kit.sync(&mut writer).await;
    // A second commit has to find the collections that the first one created.
    versions.extend(firsts.map(|first| writer.edit(first.key(), body("edited"), now()).unwrap()));
    kit.sync(&mut writer).await;
    kit.host().control().flush().await.unwrap();
    (writer, versions)
}

fn with_lenient_members(writer: &mut Replica) -> Version {
    let write = Write {
        collection: "app.d".to_owned(),
        body: Some(body("lenient")),
        ..Write::default()
    };
    let log = Object::from([("n", Value::from(1u32)), ("prev", "not an id".into())]);
    let draft = writer
        .drafter()
        .draft(write, now())
        .unwrap()
        .set("tags", 7u32)
        .set("log", log);
    let version = Version::from_json(draft.sign(writer.device().key()).into()).unwrap();
    writer.insert_own(version.clone()).unwrap();
    version
}

async fn assert_served(
    kit: &mut Kit,
    writer: &Replica,
    versions: &[Version],
    initiator: Initiator,
) {
    let mut reader = kit.device(writer.device().account(), writer.space(), initiator);
    kit.sync(&mut reader).await;
    for version in versions {
        let served = reader.store().current(version.key()).unwrap();
        assert_eq!(*served, *version);
    }
}
