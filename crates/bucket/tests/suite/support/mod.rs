//! The buckets the tests run on.

use std::path::Path;
use std::sync::Arc;

use bucket::remote::{Access, Addressing, Secret};
use bucket::{FolderStore, Objects, RemoteBucket};
use object_store::prefix::PrefixStore;

use testkit::counted_requests::Counted;
use testkit::garage_server::{self, Garage, fresh_prefix, garage};
use testkit::s3_server::{BUCKET, OWNER, S3Server};

/// A bucket's folder in this one.
pub(crate) async fn in_folder(folder: &Path) -> Arc<dyn Objects> {
    let opened = FolderStore::open(folder.join("bucket"), "host").await;
    Arc::new(opened.unwrap())
}

/// The bucket of a server, by its owner's key.
pub(crate) fn on_server(server: &S3Server) -> Arc<dyn Objects> {
    remote(server, OWNER).open_store().unwrap()
}

/// A part of Garage's bucket that nobody else has.
pub(crate) fn on_garage() -> Arc<dyn Objects> {
    fresh_store(garage())
}

/// As [`on_garage`], for a test that covers other backends too.
pub(crate) fn on_garage_unless_skipped() -> Option<Arc<dyn Objects>> {
    garage_server::garage_unless_skipped().map(fresh_store)
}

fn fresh_store(server: &Garage) -> Arc<dyn Objects> {
    use garage_server::{BUCKET, OWNER, REGION};
    let all = at(&server.endpoint(), BUCKET, Some(REGION), OWNER);
    let all = all.open_store().unwrap();
    // Counted, since a shared store of any kind has no uploads with names.
    Arc::new(PrefixStore::new(Counted::new(all), fresh_prefix()))
}

/// How that is reached with a key.
pub(crate) fn remote_at_garage(key: (&str, &str)) -> RemoteBucket {
    at(
        &garage().endpoint(),
        garage_server::BUCKET,
        Some(garage_server::REGION),
        key,
    )
}

/// How the bucket of a server is reached with a key.
pub(crate) fn remote(server: &S3Server, key: (&str, &str)) -> RemoteBucket {
    at(&server.endpoint(), BUCKET, None, key)
}

pub(crate) fn at(
    endpoint: &str,
    bucket: &str,
    region: Option<&str>,
    (key_id, secret): (&str, &str),
) -> RemoteBucket {
    RemoteBucket {
        name: bucket.to_owned(),
        prefix: String::new(),
        endpoint: Some(endpoint.parse().unwrap()),
        certificates: None,
        allow_http: true,
        access: Access::S3 {
            region: region.map(str::to_owned),
            addressing: Addressing::Path,
            key: Some((key_id.to_owned().into(), Secret::from(secret.to_owned()))),
        },
    }
}
