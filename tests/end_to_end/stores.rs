//! A host and a device whose stores differ by little.

use std::time::Duration;

use member::client::{Connection, Options};
use member::clock::UnixTime;
use member::replica::Replica;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_record::version::Version;

/// How long anything may take.
const WAIT: Duration = Duration::from_secs(120);

/// Has a host and `away` hold `each` versions in every one of so many collections, and after
/// that one more in each: the host has it where `at_host` says so, elsewhere `away` does.
/// `writer` is a device of the same account.
pub(crate) async fn differ_by_one(
    host: &NodeUrl,
    (writer, away): (&mut Replica, &mut Replica),
    collections: usize,
    each: usize,
    at_host: impl Fn(usize) -> bool,
) {
    for number in 0..collections * each {
        write(writer, number % collections);
    }
    let mut connection = Connection::open(host, writer, Options::default())
        .await
        .unwrap();
    connection.sync_until_level(writer, WAIT).await.unwrap();
    let mut other = Connection::open(host, away, Options::default())
        .await
        .unwrap();
    other.sync_until_level(away, WAIT).await.unwrap();
    other.close(away).await;
    assert_eq!(away.holdings().len(), collections * each);
    for collection in 0..collections {
        if !at_host(collection) {
            write(away, collection);
            continue;
        }
        let version = write(writer, collection);
        connection.push(writer, &version).await.unwrap();
    }
    connection.sync_until_level(writer, WAIT).await.unwrap();
    connection.close(writer).await;
}

fn write(replica: &mut Replica, collection: usize) -> Version {
    let body: Value = Object::from([("text", "as long as a note often is")]).into();
    let collection = format!("app.far{collection:02}");
    replica.create(&collection, body, UnixTime::now()).unwrap()
}
