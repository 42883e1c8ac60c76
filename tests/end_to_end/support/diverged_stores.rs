//! Sets up a host and a device that differ by a few versions.

use std::time::Duration;

use clock::UnixTime;
use minca_client::advanced::connection::{Connection, Options};
use minca_client::advanced::replica::Replica;
use minca_record::json::{Object, Value};
use minca_record::url::NodeUrl;
use minca_record::version::Version;

const WAIT: Duration = Duration::from_secs(120);

/// Gives the host and `remote` the same `per_collection` versions in each collection. Then adds one
/// more version per collection: to the host if `host_has_extra` returns true for its index, and
/// otherwise to `remote`. `writer` is another device of the same account.
pub(crate) async fn differ_by_one(
    host: &NodeUrl,
    (writer, remote): (&mut Replica, &mut Replica),
    collections: usize,
    per_collection: usize,
    host_has_extra: impl Fn(usize) -> bool,
) {
    for number in 0..collections * per_collection {
        write(writer, number % collections);
    }
    let mut connection = Connection::open(host, writer, Options::default())
        .await
        .unwrap();
    connection.sync_until_level(writer, WAIT).await.unwrap();
    let mut other = Connection::open(host, remote, Options::default())
        .await
        .unwrap();
    other.sync_until_level(remote, WAIT).await.unwrap();
    other.close(remote).await;
    assert_eq!(remote.store().len(), collections * per_collection);
    for collection in 0..collections {
        if !host_has_extra(collection) {
            write(remote, collection);
            continue;
        }
        let version = write(writer, collection);
        connection.push(writer, &version).await.unwrap();
    }
    connection.sync_until_level(writer, WAIT).await.unwrap();
    connection.close(writer).await;
}

fn write(replica: &mut Replica, collection: usize) -> Version {
    let body: Value = Object::from([("text", "a note of a typical length")]).into();
    let collection = format!("app.far{collection:02}");
    replica.create(&collection, body, UnixTime::now()).unwrap()
}
