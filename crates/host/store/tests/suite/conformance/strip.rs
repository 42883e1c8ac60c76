//! Stripping: removing the non-system collections of a space that is now hosted only as a carry
//! space.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use minca_record::content_id::ContentId;
use minca_sync::shallow::Depth;
use rows::{Batch, VersionRow};
use store::{DeletionPermit, Lease, SegmentReplacement, Store, SuspensionTarget};

use super::files::batch_with_files;
use super::files_model::file;
use super::hosting_helpers::{account_of, add_pass, attach_and_lease, pass_target, remove_pass};
use super::model::{Model, as_edit, commit, insert_batch, version};
use super::{new_space, space};

/// The number of records in `notes`: enough to need several stripping steps.
const STRIPPABLE_RECORDS: u64 = 2_500;

type Versions = BTreeMap<ContentId, VersionRow>;

/// A version in a system collection.
fn system_version(number: u64) -> VersionRow {
    VersionRow {
        collection: "sys.profile".to_owned(),
        proof: Some(b"a note".to_vec()),
        ..version(number)
    }
}

/// Sets up a carry space that holds versions of all kinds and was the target of a pass that has
/// since been removed.
pub(super) async fn strippable_carry_space(store: &Store, retain_until: u64) -> (Lease, Model) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    add_pass(store, &lease, 2, &pass_target(1)).await;
    let mut model = Model::default();
    let edited = version(3);
    let edit = VersionRow {
        seq: 1,
        genesis: Some(edited.id),
        key: edited.key.clone(),
        proof: Some(b"another note".to_vec()),
        timestamp: edited.timestamp + STRIPPABLE_RECORDS,
        ..version(STRIPPABLE_RECORDS + 1)
    };
    let mut edits = insert_batch(vec![edit]);
    edits.records[0].first = Some(edited.id);
    edits.drop_bodies = vec![edited.id];
    for batch in [
        insert_batch((0..STRIPPABLE_RECORDS).map(version).collect()),
        edits,
        insert_batch(vec![VersionRow {
            timestamp: 0,
            ..as_edit(version(STRIPPABLE_RECORDS + 3))
        }]),
        batch_with_files(STRIPPABLE_RECORDS + 2, &[file(1)]),
        insert_batch((10_000..10_003).map(system_version).collect()),
    ] {
        model.apply(&batch);
        commit(store, &lease, space(1), batch).await;
    }
    remove_pass(store, &lease, 2, 1, retain_until).await;
    (lease, model)
}

pub(crate) async fn unreferenced_collections_are_stripped_after_their_retention(store: &Store) {
    let (lease, mut model) = strippable_carry_space(store, 300).await;
    let space_id = space(1);
    let system_bytes: u64 = (10_000..10_003)
        .map(|number| system_version(number).stored_bytes())
        .sum();
    let bytes_used = async || store.bytes_used(&space_id).await.unwrap();
    assert_eq!(
        bytes_used().await,
        system_bytes,
        "only system collections count towards the quota"
    );

    let to_strip = async |now| store.spaces_to_strip(lease.shard, now, 9).await.unwrap();
    assert_eq!(to_strip(299).await, []);
    assert!(
        store
            .strip(DeletionPermit::FOR_TESTS, &lease, &space_id, 299)
            .await
            .unwrap()
    );
    model.check(store, space_id).await;
    assert_eq!(to_strip(300).await, [space_id]);
    // The space is still hosted, so it is not deleted as a whole.
    let orphaned = store.orphaned_spaces(lease.shard, 300, 9).await;
    assert_eq!(orphaned.unwrap(), []);
    let started = store
        .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &space_id, 300)
        .await;
    assert!(!started.unwrap());
    assert_eq!(
        store
            .references(&space_id)
            .await
            .unwrap()
            .unwrap()
            .delete_at,
        None
    );

    let mut steps = 1;
    while !store
        .strip(DeletionPermit::FOR_TESTS, &lease, &space_id, 300)
        .await
        .unwrap()
    {
        steps += 1;
        let sums = store
            .open_space(&space_id)
            .await
            .unwrap()
            .unwrap()
            .sums
            .into_iter()
            .collect::<BTreeMap<_, _>>()["notes"];
        assert_eq!(
            sums.at(Depth::Shallow),
            sums.at(Depth::Full),
            "no remaining edit is a stub"
        );
    }
    assert!(steps > 1, "stripping must proceed in small steps");
    let (kept, stripped): (Versions, Versions) = std::mem::take(&mut model.versions)
        .into_iter()
        .partition(|(_, row)| row.collection == "sys.profile");
    let dropped = stripped.iter().filter(|(_, row)| row.body.is_some());
    model.files.apply(&Batch {
        drop_bodies: dropped.map(|(id, _)| *id).collect(),
        ..Batch::default()
    });
    model.versions = kept;
    let versions = &model.versions;
    model
        .records
        .retain(|_, head| versions.contains_key(&head.current));
    model.check(store, space_id).await;
    assert_eq!(to_strip(300).await, []);
    assert_eq!(bytes_used().await, system_bytes);

    // Stripped versions are never flushed, and compaction removes those already in the bucket.
    let unflushed = store
        .unflushed_versions(&space_id, usize::MAX)
        .await
        .unwrap();
    assert_eq!(unflushed.len(), 3);
    let removed = store.removed_versions(&space_id).await.unwrap();
    let all: BTreeSet<&ContentId> = removed.iter().collect();
    assert!(all.into_iter().eq(stripped.keys()));
    let to_compact = async || {
        let min_age = Duration::ZERO;
        let spaces = store.spaces_to_compact(lease.shard, min_age, 9).await;
        spaces.unwrap()
    };
    assert_eq!(to_compact().await, [space_id]);
    let replacement = SegmentReplacement {
        dropped: removed,
        ..SegmentReplacement::default()
    };
    let replaced = store
        .replace_segments(&lease, &space_id, &replacement)
        .await;
    replaced.unwrap();
    store.mark_compacted(&lease, &space_id).await.unwrap();
    assert_eq!(store.removed_versions(&space_id).await.unwrap(), []);
    assert_eq!(to_compact().await, []);
}

pub(crate) async fn stripping_stops_when_the_space_is_referenced_again(store: &Store) {
    let (lease, model) = strippable_carry_space(store, 300).await;
    let space_id = space(1);
    let all = model.versions.len() as u64;
    assert!(
        !store
            .strip(DeletionPermit::FOR_TESTS, &lease, &space_id, 300)
            .await
            .unwrap()
    );
    let version_count = async || {
        let rows = store.hosted_spaces(None, 9).await.unwrap();
        let row = rows.into_iter().find(|row| row.space == space_id);
        row.unwrap().versions
    };
    let remaining = version_count().await;
    assert!(remaining < all, "{remaining} of {all}");
    add_pass(store, &lease, 2, &pass_target(1)).await;
    assert!(
        store
            .strip(DeletionPermit::FOR_TESTS, &lease, &space_id, 300)
            .await
            .unwrap()
    );
    assert_eq!(version_count().await, remaining);

    // A stripped version can be inserted again like any other.
    let removed = store.removed_versions(&space_id).await.unwrap();
    let reinserted = (0..STRIPPABLE_RECORDS).map(version);
    let reinserted = reinserted.filter(|row| removed.contains(&row.id)).take(5);
    commit(store, &lease, space_id, insert_batch(reinserted.collect())).await;
    assert_eq!(version_count().await, remaining + 5);
}

pub(crate) async fn data_referenced_by_a_suspended_account_or_the_operator_is_not_stripped(
    store: &Store,
) {
    let (lease, _) = strippable_carry_space(store, 300).await;
    let space_id = space(1);
    let to_strip = async || store.spaces_to_strip(lease.shard, 400, 9).await.unwrap();
    assert_eq!(to_strip().await, [space_id]);
    add_pass(store, &lease, 2, &pass_target(1)).await;
    let account = SuspensionTarget::Account(account_of(&space(2)));
    store.set_suspended(&account, true).await.unwrap();
    assert_eq!(to_strip().await, [], "the suspension may be lifted");
    store.set_suspended(&account, false).await.unwrap();

    store.host_space(&lease, &new_space(1)).await.unwrap();
    remove_pass(store, &lease, 2, 1, 300).await;
    assert!(store.unhost_space(&lease, &space_id).await.unwrap());
    assert_eq!(
        to_strip().await,
        [],
        "data hosted by the operator is retained"
    );
}
