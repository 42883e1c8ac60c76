//! Removing what a space is no longer held for, and nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use engine::rows::{Batch, Takes, VersionRow};
use minca_record::content_id::ContentId;
use minca_sync::shallow::Depth;
use store::{Lease, Replacement, Suspended};

use super::files::naming;
use super::files_model::file;
use super::hosting::{account_of, ask, ask_no_more, asked, attached};
use super::model::{Model, as_edit, commit, keeping, version};
use super::{Database, new_space, space};

/// Records of `notes`, enough for several steps.
const OTHERS: u64 = 2_500;

type Versions = BTreeMap<ContentId, VersionRow>;

/// A version of the space's own collections.
fn of_system(number: u64) -> VersionRow {
    VersionRow {
        collection: "sys.profile".to_owned(),
        proof: Some(b"a note".to_vec()),
        ..version(number)
    }
}

/// A carry space that was passed too, until somebody took the pass back, with versions of all kinds.
async fn carry_space_with_others(store: &dyn Database, kept_until: u64) -> (Lease, Model) {
    let lease = attached(store, 1, 1).await;
    attached(store, 2, 2).await;
    ask(store, &lease, 2, &asked(1)).await;
    let mut model = Model::default();
    let edited = version(3);
    let edit = VersionRow {
        seq: 1,
        genesis: Some(edited.id),
        key: edited.key.clone(),
        proof: Some(b"another note".to_vec()),
        timestamp: edited.timestamp + OTHERS,
        ..version(OTHERS + 1)
    };
    let mut edits = keeping(vec![edit]);
    edits.records[0].first = Some(edited.id);
    edits.drop_bodies = vec![edited.id];
    for batch in [
        keeping((0..OTHERS).map(version).collect()),
        edits,
        keeping(vec![VersionRow {
            timestamp: 0,
            ..as_edit(version(OTHERS + 3))
        }]),
        naming(OTHERS + 2, &[file(1)]),
        keeping((10_000..10_003).map(of_system).collect()),
    ] {
        model.apply(&batch);
        commit(store, &lease, space(1), batch).await;
    }
    ask_no_more(store, &lease, 2, 1, kept_until).await;
    (lease, model)
}

pub(crate) async fn what_a_space_is_held_for_no_more_is_removed_once_it_need_not_be_kept(
    store: &dyn Database,
) {
    let (lease, mut model) = carry_space_with_others(store, 300).await;
    let held = space(1);
    let own: u64 = (10_000..10_003)
        .map(|it| of_system(it).stored_bytes())
        .sum();
    let counted = async || {
        let terms = store.open(&held).await.unwrap().unwrap().terms;
        let Takes::System { bytes, .. } = terms.takes else {
            panic!("{terms:?}");
        };
        assert_eq!(store.bytes_taken(&held).await.unwrap(), bytes);
        bytes
    };
    assert_eq!(counted().await, own, "others take none of its room");

    let to_narrow = async |now| store.spaces_to_narrow(lease.shard, now, 9).await.unwrap();
    assert_eq!(to_narrow(299).await, []);
    assert!(store.narrow(&lease, &held, 299).await.unwrap());
    model.check(store, held).await;
    assert_eq!(to_narrow(300).await, [held]);
    // It is held, so that nothing more is deleted.
    let given_up = store.spaces_given_up(lease.shard, 300, 9).await;
    assert_eq!(given_up.unwrap(), []);
    let begun = store.begin_deleting_given_up(&lease, &held, 300).await;
    assert!(!begun.unwrap());
    assert_eq!(
        store.why_held(&held).await.unwrap().unwrap().delete_at,
        None
    );

    let mut steps = 1;
    while !store.narrow(&lease, &held, 300).await.unwrap() {
        steps += 1;
        let sums = BTreeMap::from_iter(store.open(&held).await.unwrap().unwrap().sums)["notes"];
        assert_eq!(
            sums.at(Depth::Shallow),
            sums.at(Depth::Full),
            "no remaining edit is a stub"
        );
    }
    assert!(steps > 1, "one space keeps no other waiting for long");
    let (kept, gone): (Versions, Versions) = std::mem::take(&mut model.versions)
        .into_iter()
        .partition(|(_, row)| row.collection == "sys.profile");
    let dropped = gone.iter().filter(|(_, row)| row.body.is_some());
    model.files.apply(&Batch {
        drop_bodies: dropped.map(|(id, _)| *id).collect(),
        ..Batch::default()
    });
    model.versions = kept;
    let versions = &model.versions;
    model
        .records
        .retain(|_, head| versions.contains_key(&head.current));
    model.check(store, held).await;
    assert_eq!(to_narrow(300).await, []);
    assert_eq!(counted().await, own);

    // None of it comes to be written to the bucket, and what is there is to go.
    let waiting = store.unsegmented(&held, usize::MAX).await.unwrap();
    assert_eq!(waiting.len(), 3);
    let removed = store.removed_versions(&held).await.unwrap();
    let all: BTreeSet<&ContentId> = removed.iter().collect();
    assert!(all.into_iter().eq(gone.keys()));
    let to_compact = async || {
        let waited = Duration::ZERO;
        let waiting = store.spaces_to_compact(lease.shard, waited, 9).await;
        waiting.unwrap()
    };
    assert_eq!(to_compact().await, [held]);
    let replacement = Replacement {
        dropped: removed,
        ..Replacement::default()
    };
    let replaced = store.replace_segments(&lease, &held, &replacement).await;
    replaced.unwrap();
    store.mark_compacted(&lease, &held).await.unwrap();
    assert_eq!(store.removed_versions(&held).await.unwrap(), []);
    assert_eq!(to_compact().await, []);
}

pub(crate) async fn what_is_asked_for_again_is_removed_no_further(store: &dyn Database) {
    let (lease, model) = carry_space_with_others(store, 300).await;
    let held = space(1);
    let all = model.versions.len() as u64;
    assert!(!store.narrow(&lease, &held, 300).await.unwrap());
    let stored = async || {
        let rows = store.carried(None, 9).await.unwrap();
        let row = rows.into_iter().find(|row| row.space == held);
        row.unwrap().versions
    };
    let left = stored().await;
    assert!(left < all, "{left} of {all}");
    ask(store, &lease, 2, &asked(1)).await;
    assert!(store.narrow(&lease, &held, 300).await.unwrap());
    assert_eq!(stored().await, left);

    // What was removed can come back, and is a version like any other.
    let removed = store.removed_versions(&held).await.unwrap();
    let back = (0..OTHERS).map(version);
    let back = back.filter(|row| removed.contains(&row.id)).take(5);
    commit(store, &lease, held, keeping(back.collect())).await;
    assert_eq!(stored().await, left + 5);
}

pub(crate) async fn what_a_suspended_account_or_the_operator_asked_for_is_not_removed(
    store: &dyn Database,
) {
    let (lease, _) = carry_space_with_others(store, 300).await;
    let held = space(1);
    let to_narrow = async || store.spaces_to_narrow(lease.shard, 400, 9).await.unwrap();
    assert_eq!(to_narrow().await, [held]);
    ask(store, &lease, 2, &asked(1)).await;
    let account = Suspended::Account(account_of(&space(2)));
    store.suspend(&account, true).await.unwrap();
    assert_eq!(to_narrow().await, [], "it comes back with the account");
    store.suspend(&account, false).await.unwrap();

    store.carry(&lease, &new_space(1)).await.unwrap();
    ask_no_more(store, &lease, 2, 1, 300).await;
    assert!(store.stop_carrying(&lease, &held).await.unwrap());
    assert_eq!(to_narrow().await, [], "what the operator had stored stays");
}
