//! Constructors for the backends that the tests run on.

use std::path::Path;
use std::sync::Arc;

use bucket::remote::{Addressing, ProviderConfig, Secret};
use bucket::{FolderStore, ObjectBackend, RemoteBucket};
use object_store::prefix::PrefixStore;

use testkit::flaky_bucket::FlakyBucket;
use testkit::garage_server::{self, Garage, fresh_prefix, garage};
use testkit::s3_server::{BUCKET, OWNER, S3Server};

/// A folder backend inside `folder`.
pub(crate) async fn in_folder(folder: &Path) -> Arc<dyn ObjectBackend> {
    let opened = FolderStore::open(folder.join("bucket"), "host").await;
    Arc::new(opened.unwrap())
}

/// A backend on `server`, with the owner's credentials.
pub(crate) fn on_server(server: &S3Server) -> Arc<dyn ObjectBackend> {
    remote(server, OWNER).open_store().unwrap()
}

/// A backend on Garage, under a unique prefix.
pub(crate) fn on_garage() -> Arc<dyn ObjectBackend> {
    fresh_store(garage())
}

fn fresh_store(server: &Garage) -> Arc<dyn ObjectBackend> {
    use garage_server::{BUCKET, OWNER, REGION};
    let all = s3_config(&server.endpoint(), BUCKET, Some(REGION), OWNER);
    let all = all.open_store().unwrap();
    // `FlakyBucket` is needed because `Arc<dyn _>` does not implement `MultipartStore`.
    Arc::new(PrefixStore::new(
        FlakyBucket::without_faults(all),
        fresh_prefix(),
    ))
}

/// The settings for Garage's bucket with the given credentials.
pub(crate) fn remote_at_garage(key: (&str, &str)) -> RemoteBucket {
    s3_config(
        &garage().endpoint(),
        garage_server::BUCKET,
        Some(garage_server::REGION),
        key,
    )
}

/// The settings for `server`'s bucket with the given credentials.
pub(crate) fn remote(server: &S3Server, key: (&str, &str)) -> RemoteBucket {
    s3_config(&server.endpoint(), BUCKET, None, key)
}

pub(crate) fn s3_config(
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
        provider: ProviderConfig::S3 {
            region: region.map(str::to_owned),
            addressing: Addressing::Path,
            key: Some((key_id.to_owned().into(), Secret::from(secret.to_owned()))),
        },
    }
}
