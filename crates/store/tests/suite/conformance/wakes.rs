//! Wakes that carry spaces hold, and what accounts were told of.

use std::collections::BTreeMap;

use engine::rows::VersionRow;
use hosting::wake::{Asks, MAX_WAKES, Tags, Wake};
use minca_record::content_id::ContentId;
use store::{AskedSpace, ChangedPass, Lease, SpaceWake, Suspended, Told};

use super::hosting::{LATER, account_of, ask, asked, attached, detach, held, key, noted, read};
use super::model::{commit, keeping, version};
use super::{Database, space};

const COLLECTION: &str = "app.chat";

/// A wake for a collection: everywhere, or in these spaces alone.
pub(crate) fn wake(collection: &str, spaces: Option<&[(u32, Option<&str>)]>) -> Wake {
    let tags = |tag: &str| vec![Box::from(tag), Box::from("\"quoted\0")];
    let named = spaces.unwrap_or_default().iter();
    let named = named.map(|(number, tag)| (space(*number), tag.map(tags)));
    Wake {
        asks: Asks {
            collection: collection.into(),
            is_of_others: true,
            since: -5,
        },
        is_everywhere: spaces.is_none(),
        spaces: named.collect::<BTreeMap<ContentId, Option<Tags>>>(),
        is_paused: false,
    }
}

/// Reads a wake at the record that `number` names in a carry space.
pub(crate) async fn heed(
    store: &dyn Database,
    lease: &Lease,
    carry_space: u32,
    number: u32,
    wake: &Wake,
) {
    let changed = noted(carry_space, number, number.into());
    let written = store.write_wake(lease, &changed, wake, LATER).await;
    written.unwrap();
}

/// The carry spaces and records of wakes for new records in a space.
async fn heard_in(store: &dyn Database, number: u32) -> Vec<(ContentId, String)> {
    let space = space(number);
    let found = store.wakes_in(&space, &[COLLECTION, "app.photo"], 1_000);
    let mut found: Vec<(ContentId, String)> = found
        .await
        .unwrap()
        .into_iter()
        .map(|wake| (wake.carry_space, wake.key))
        .collect();
    found.sort_unstable();
    found
}

pub(crate) async fn a_commit_notes_the_wakes_it_writes(store: &dyn Database) {
    let lease = attached(store, 1, 2).await;
    let write = async |collection: &str, number: u64, seq: u64| {
        let row = VersionRow {
            collection: collection.to_owned(),
            key: key(7),
            seq,
            ..version(number)
        };
        commit(store, &lease, space(2), keeping(vec![row])).await;
        store.changed_passes(lease.shard, 9).await.unwrap()
    };
    assert_eq!(write("sys.wake", 1, 0).await, [noted(2, 7, 1)]);
    let changed = noted(2, 7, 1);
    let wake = wake(COLLECTION, None);
    let written = store.write_wake(&lease, &changed, &wake, LATER);
    written.await.unwrap();
    assert_eq!(store.changed_passes(lease.shard, 9).await.unwrap(), []);
    // What was a wake and is none any more is read too, and so are all where who may write changes.
    let [changed] = &write("sys.other", 2, 1).await[..] else {
        panic!("expected a note");
    };
    assert_eq!(*changed, noted(2, 7, 2));
    read(store, &lease, changed, None).await;
    write("sys.wake", 3, 2).await;
    read(store, &lease, &noted(2, 7, 3), None).await;
    let change = VersionRow {
        collection: "sys.role".to_owned(),
        ..version(4)
    };
    commit(store, &lease, space(2), keeping(vec![change])).await;
    let changed = store.changed_passes(lease.shard, 9).await.unwrap();
    assert_eq!(changed, [noted(2, 7, 3)]);
}

pub(crate) async fn a_wake_is_heard_in_the_spaces_that_its_account_has_carried(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 2).await;
    for passed in [7, 8] {
        ask(store, &lease, 2, &asked(passed)).await;
    }
    let waits = AskedSpace {
        waits: true,
        ..asked(9)
    };
    ask(store, &lease, 2, &waits).await;
    let spaces = [7, 8, 9, 10].map(space);
    assert_eq!(store.spaces_with_wakes(&spaces).await.unwrap(), []);

    heed(store, &lease, 2, 20, &wake(COLLECTION, None)).await;
    let in_some = [(8, Some("tag")), (10, None)];
    heed(store, &lease, 2, 21, &wake("app.photo", Some(&in_some))).await;
    heed(store, &lease, 2, 22, &wake("app.other", None)).await;
    let mut with_wakes = store.spaces_with_wakes(&spaces).await.unwrap();
    with_wakes.sort_unstable();
    let mut expected = vec![space(7), space(8)];
    expected.sort_unstable();
    assert_eq!(with_wakes, expected);
    let at = |number: u32| (space(2), key(number));
    assert_eq!(heard_in(store, 7).await, [at(20)]);
    assert_eq!(heard_in(store, 8).await, [at(20), at(21)]);
    assert_eq!(heard_in(store, 9).await, [], "it waits for room");
    assert_eq!(heard_in(store, 10).await, [], "nobody has it carried");

    let found = store.wakes_in(&space(8), &["app.photo"], 9).await.unwrap();
    let expected = SpaceWake {
        carry_space: space(2),
        key: key(21),
        account: account_of(&space(2)),
        asks: wake("app.photo", None).asks,
        tags: Some(vec!["tag".into(), "\"quoted\0".into()]),
    };
    assert_eq!(found, [expected]);
    for most in [1, 2, 3] {
        let collections = [COLLECTION, "app.photo"];
        let found = store.wakes_in(&space(8), &collections, most).await;
        assert_eq!(found.unwrap().len(), most.min(2));
    }

    let account = Suspended::Account(account_of(&space(2)));
    store.suspend(&account, true).await.unwrap();
    assert_eq!(heard_in(store, 8).await, []);
    store.suspend(&account, false).await.unwrap();
    assert_eq!(heard_in(store, 8).await.len(), 2);
    detach(store, 1, LATER).await;
    assert_eq!(heard_in(store, 8).await, []);
    attached(store, 1, 2).await;
    ask(store, &lease, 2, &asked(8)).await;
    assert_eq!(heard_in(store, 8).await, [], "it went with the carry space");
}

pub(crate) async fn a_record_is_a_pass_or_a_wake_and_never_both(store: &dyn Database) {
    let lease = attached(store, 1, 2).await;
    ask(store, &lease, 2, &asked(7)).await;
    ask(store, &lease, 2, &asked(8)).await;
    assert_eq!(held(store).await, [2, 7, 8]);
    heed(store, &lease, 2, 8, &wake(COLLECTION, None)).await;
    assert_eq!(held(store).await, [2, 7]);
    assert_eq!(heard_in(store, 7).await, [(space(2), key(8))]);
    heed(store, &lease, 2, 8, &wake("app.other", None)).await;
    assert_eq!(heard_in(store, 7).await, []);
    heed(store, &lease, 2, 8, &wake(COLLECTION, Some(&[(7, None)]))).await;
    assert_eq!(heard_in(store, 7).await.len(), 1);
    ask(store, &lease, 2, &asked(8)).await;
    assert_eq!(heard_in(store, 7).await, []);
    assert_eq!(held(store).await, [2, 7, 8]);
}

pub(crate) async fn a_carry_space_has_so_many_wakes_and_no_more(store: &dyn Database) {
    let lease = attached(store, 1, 2).await;
    ask(store, &lease, 2, &asked(7)).await;
    let most = u32::try_from(MAX_WAKES).unwrap();
    for number in 100..=100 + most {
        heed(store, &lease, 2, number, &wake(COLLECTION, None)).await;
    }
    assert_eq!(heard_in(store, 7).await.len(), MAX_WAKES);
    for most in [MAX_WAKES - 1, MAX_WAKES] {
        let heard = store.wakes_in(&space(7), &[COLLECTION], most).await;
        assert_eq!(heard.unwrap().len(), most, "of all accounts together");
    }
    // One that is there may change.
    heed(store, &lease, 2, 100, &wake("app.photo", None)).await;
    assert_eq!(heard_in(store, 7).await.len(), MAX_WAKES);
    read(store, &lease, &noted(2, 100, 100), None).await;
    heed(store, &lease, 2, 100 + most, &wake(COLLECTION, None)).await;
    assert_eq!(heard_in(store, 7).await.len(), MAX_WAKES);
}

pub(crate) async fn an_account_is_told_of_a_version_once_for_as_long_as_that_is_remembered(
    store: &dyn Database,
) {
    let told = |carry: u32, version: u32, wake: u32| Told {
        carry_space: space(carry),
        version: space(version),
        key: key(wake),
    };
    let first = [told(1, 1, 1), told(1, 2, 1)];
    let remember = async |told: &[Told], now| store.remember_told(told, now, now + 10).await;
    assert_eq!(remember(&first, 100).await.unwrap(), [true, true]);
    let more = [told(1, 2, 1), told(1, 2, 2), told(2, 2, 1), told(1, 1, 1)];
    assert_eq!(
        remember(&more, 101).await.unwrap(),
        [false, true, true, false]
    );
    assert_eq!(remember(&first, 110).await.unwrap(), [false, false]);
    assert_eq!(remember(&first, 111).await.unwrap(), [true, true]);
    assert!(remember(&[], 111).await.unwrap().is_empty());

    // Of several who say so at once, one is the first.
    let same = [told(3, 1, 1), told(3, 2, 1)];
    let answers = futures::future::join_all((0..8).map(|_| remember(&same, 200))).await;
    let new = answers.into_iter().flat_map(Result::unwrap);
    assert_eq!(new.filter(|is_new| *is_new).count(), 2);
}

pub(crate) async fn a_wake_is_written_under_a_current_lease_alone(store: &dyn Database) {
    let lease = attached(store, 1, 2).await;
    store.release_lease(&lease).await.unwrap();
    let changed: ChangedPass = noted(2, 7, 1);
    let wake = wake(COLLECTION, None);
    let written = store.write_wake(&lease, &changed, &wake, LATER);
    let fenced = written.await;
    assert!(
        matches!(fenced, Err(store::StoreError::Fenced)),
        "{fenced:?}"
    );
}
