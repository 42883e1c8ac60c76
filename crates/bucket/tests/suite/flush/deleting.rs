//! Deleting a space: nothing of the host's own is left, wherever it was cut short.

use bucket::Carried;
use object_store::ObjectStoreExt;
use store::{Store, StoreError};

use super::faults::When;
use super::files::{self, File};
use super::host::{Backend, Host, constitution};

/// A host that held a space for two terms, in a bucket that another client writes too.
async fn host_that_holds_no_more(backend: Backend) -> (Host, Option<(File, String)>) {
    let mut host = Host::new(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    host.take_over().await;
    host.commit(10..12).await;
    host.flush_all().await.unwrap();
    host.put_as_another_client().await;
    let mut being_put = None;
    if files::has_files(backend) {
        being_put = Some(files::fill(&host).await);
    }
    // The fixture's row has a placeholder constitution, but a purge needs a readable document.
    let mut document = Carried::from(&host.store.carried(None, 1).await.unwrap()[0]);
    document.constitution = constitution().canonical();
    host.bucket.put_carried(&document).await.unwrap();
    let (store, lease, space) = (&host.store, &host.lease, &host.space);
    assert!(
        !store.begin_deleting(lease, space).await.unwrap(),
        "it is held"
    );
    assert!(store.stop_carrying(lease, space).await.unwrap());
    assert!(store.begin_deleting(lease, space).await.unwrap());
    (host, being_put)
}

async fn is_gone(host: &Host, being_put: Option<&(File, String)>, at: &str) {
    if let Some(being_put) = being_put {
        assert!(files::is_given_up(host, being_put).await, "{at}");
    }
    let keys = host.all_keys().await;
    assert_eq!(keys.len(), 1, "the other client's alone: {keys:?}, {at}");
    let (store, shard) = (&host.store, host.lease.shard);
    assert_eq!(store.spaces_to_delete(shard, 9).await.unwrap(), [], "{at}");
    let gone = store.begin_deleting(&host.lease, &host.space).await;
    assert!(matches!(gone, Err(StoreError::NotHeld)), "{gone:?}, {at}");
    // It can be held again, and has nothing.
    host.carry_again().await.unwrap();
    let carried = store.carried(None, 9).await.unwrap();
    assert_eq!((carried.len(), carried[0].versions), (1, 0), "{at}");
}

async fn a_deletion_that_ends_at_any_step_is_finished_by_the_next(backend: Backend) {
    for when in [When::Before, When::After] {
        let mut steps = 0;
        for step in 0.. {
            let (host, being_put) = host_that_holds_no_more(backend).await;
            let early = host.carry_again().await;
            assert!(matches!(early, Err(StoreError::Deleting)), "{early:?}");
            host.faults.fail_at(step, when);
            let done = host.delete().await;
            if done.is_ok() {
                host.faults.fail_at(usize::MAX, when);
                is_gone(&host, being_put.as_ref(), "without a fault").await;
                break;
            }
            let at = format!("step {step}, {when:?}");
            let rows = host.store.spaces_to_delete(host.lease.shard, 9).await;
            if !rows.unwrap().is_empty() {
                host.delete().await.unwrap();
            }
            is_gone(&host, being_put.as_ref(), &at).await;
            steps = step;
        }
        assert!(steps > 10, "only {steps} steps failed");
    }
}

async fn a_space_that_is_held_again_since_its_deletion_was_asked_for_loses_nothing(
    backend: Backend,
) {
    let host = Host::new(backend).await;
    host.commit(0..10).await;
    host.flush_all().await.unwrap();
    let before = host.all_keys().await;
    assert!(!host.delete().await.unwrap());
    assert_eq!(host.all_keys().await, before);
}

async fn an_unreadable_index_document_blocks_the_deletion(backend: Backend) {
    let (host, _) = host_that_holds_no_more(backend).await;
    let before = host.all_keys().await;
    let key = before.iter().find(|key| key.contains("host/carried/"));
    let key = key.unwrap().as_str().into();
    host.objects.put(&key, "damaged".into()).await.unwrap();
    assert!(host.delete().await.is_err());
    assert_eq!(host.all_keys().await, before);
    host.objects.delete(&key).await.unwrap();
    assert!(host.delete().await.unwrap());
}

on_every_backend!(
    an_unreadable_index_document_blocks_the_deletion,
    a_deletion_that_ends_at_any_step_is_finished_by_the_next,
    a_space_that_is_held_again_since_its_deletion_was_asked_for_loses_nothing,
);
