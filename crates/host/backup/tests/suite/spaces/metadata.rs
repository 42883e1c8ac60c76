//! Space metadata backups converge on the store's rows, even after interruptions.

use std::assert_matches;

use backup::{SpaceMetadata, back_up_metadata};
use bucket::BucketError;
use minca_record::content_id::ContentId;
use store::NewSpace;

use super::faults::FaultTiming;
use super::fixture::{Backend, Host};

/// The public space from the protocol's test vectors.
fn public_space() -> NewSpace {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/records.json"
    );
    let vectors: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let space = &vectors["spaces"][0];
    NewSpace {
        space: ContentId::parse(space["id"].as_str().unwrap()).unwrap(),
        constitution: space["canonical"].as_str().unwrap().into(),
        read_key: None,
    }
}

async fn interrupted_metadata_backup_resumes(backend: Backend) {
    for timing in [FaultTiming::Before, FaultTiming::After] {
        for is_hosted in [true, false] {
            let mut steps = 0;
            for step in 0.. {
                let host = Host::new(backend).await;
                let new = public_space();
                let first = host.store.host_space(&host.lease, &new).await.unwrap();
                host.back_up_all_metadata().await.unwrap();

                // Stopping and restarting each increment the revision.
                host.store
                    .unhost_space(&host.lease, &new.space)
                    .await
                    .unwrap();
                if is_hosted {
                    host.store.host_space(&host.lease, &new).await.unwrap();
                }

                host.faults.fail_at(step, timing);
                let is_complete = host.back_up_all_metadata().await.is_ok();
                host.faults.fail_at(usize::MAX, timing);
                host.back_up_all_metadata().await.unwrap();

                let context = format!("step {step}, {timing:?}");
                let metadata = host.bucket.get_metadata(&new.space).await;
                if is_hosted {
                    assert_eq!(metadata.unwrap().revision, first.revision + 2, "{context}")
                } else {
                    assert_matches!(metadata, Err(BucketError::NotFound), "{context}")
                }
                let remaining = host
                    .store
                    .pending_metadata_backups(host.lease.shard, 9)
                    .await;
                assert_eq!(remaining.unwrap(), [], "{context}");

                if is_complete {
                    break;
                }
                steps = step + 1;
            }
            assert!(steps >= 2, "only {steps} steps failed");
        }
    }
}

async fn metadata_newer_than_the_database_is_not_deleted(backend: Backend) {
    let host = Host::new(backend).await;
    let new = public_space();
    let row = host.store.host_space(&host.lease, &new).await.unwrap();
    let later = SpaceMetadata {
        revision: row.revision + 9,
        ..SpaceMetadata::from(&row)
    };
    host.bucket.put_metadata(&later).await.unwrap();
    host.store
        .unhost_space(&host.lease, &new.space)
        .await
        .unwrap();
    let pending = host
        .store
        .pending_metadata_backups(host.lease.shard, 9)
        .await
        .unwrap();
    let pending = pending
        .iter()
        .find(|entry| entry.row.space == new.space)
        .unwrap();
    back_up_metadata(&host.store, &host.bucket, &host.lease, pending)
        .await
        .unwrap();
    assert_eq!(host.bucket.get_metadata(&new.space).await.unwrap(), later);
}

on_every_backend!(
    interrupted_metadata_backup_resumes,
    metadata_newer_than_the_database_is_not_deleted,
);
