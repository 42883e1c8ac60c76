//! The bucket's records of the spaces held: as the store's rows, wherever writing them was cut
//! short.

use bucket::{BucketError, Carried, list_space};
use minca_record::content_id::ContentId;
use store::{NewSpace, Store};

use super::faults::When;
use super::host::{Backend, Host};

/// A space of the protocol's examples, as it is stored.
fn public_space() -> NewSpace {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../tests/vectors/records.json"
    );
    let vectors: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let space = &vectors["spaces"][0];
    NewSpace {
        space: ContentId::parse(space["id"].as_str().unwrap()).unwrap(),
        constitution: space["canonical"].as_str().unwrap().into(),
        read_key: None,
    }
}

async fn a_space_is_listed_as_it_is_after_a_cut_at_any_step(backend: Backend) {
    for when in [When::Before, When::After] {
        for is_held in [true, false] {
            let mut steps = 0;
            for step in 0.. {
                let host = Host::new(backend).await;
                let new = public_space();
                let first = host.store.carry(&host.lease, &new).await.unwrap();
                host.list_all().await.unwrap();
                // Stopping and starting is two changes.
                host.store
                    .stop_carrying(&host.lease, &new.space)
                    .await
                    .unwrap();
                if is_held {
                    host.store.carry(&host.lease, &new).await.unwrap();
                }
                host.faults.fail_at(step, when);
                let is_whole = host.list_all().await.is_ok();
                host.faults.fail_at(usize::MAX, when);
                host.list_all().await.unwrap();
                let at = format!("step {step}, {when:?}");
                let listed = host.bucket.get_carried(&new.space).await;
                match is_held {
                    true => assert_eq!(listed.unwrap().revision, first.revision + 2, "{at}"),
                    false => assert!(matches!(listed, Err(BucketError::NotFound)), "{at}"),
                }
                let left = host.store.spaces_to_list(host.lease.shard, 9).await;
                assert_eq!(left.unwrap(), [], "{at}");
                if is_whole {
                    break;
                }
                steps = step + 1;
            }
            assert!(steps >= 2, "only {steps} steps failed");
        }
    }
}

async fn a_record_later_than_the_database_stays_where_the_space_is_not_held(backend: Backend) {
    let host = Host::new(backend).await;
    let new = public_space();
    let row = host.store.carry(&host.lease, &new).await.unwrap();
    let later = Carried {
        revision: row.revision + 9,
        ..Carried::from(&row)
    };
    host.bucket.put_carried(&later).await.unwrap();
    host.store
        .stop_carrying(&host.lease, &new.space)
        .await
        .unwrap();
    let unlisted = host
        .store
        .spaces_to_list(host.lease.shard, 9)
        .await
        .unwrap();
    let unlisted = unlisted
        .iter()
        .find(|it| it.row.space == new.space)
        .unwrap();
    list_space(&host.store, &host.bucket, &host.lease, unlisted)
        .await
        .unwrap();
    assert_eq!(host.bucket.get_carried(&new.space).await.unwrap(), later);
}

on_every_backend!(
    a_space_is_listed_as_it_is_after_a_cut_at_any_step,
    a_record_later_than_the_database_stays_where_the_space_is_not_held,
);
