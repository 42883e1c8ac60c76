//! Listing ledgers and reading their stored state.

use billing::ledger::{Entry, Event, LedgerState};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use store::{BackupState, RecordKey, RecordKind, Store};

use super::space;

pub(crate) async fn ledgers_without_a_subscription_are_listed_with_their_state(store: &Store) {
    let mut ids = [1, 2, 3].map(|number| SubscriptionId::Space(space(number)));
    ids.sort_by_key(ToString::to_string);
    let entries = vec![Entry {
        at: 1_790_000_000,
        sequence: 1,
        key: "card:1".into(),
        event: Event::Payment(Money::from_cents(500)),
    }];
    for id in &ids {
        assert_eq!(
            store.ledger_state(id).await.unwrap(),
            LedgerState::default()
        );
        store
            .merge_into_ledger(id, &entries, BackupState::BackedUp)
            .await
            .unwrap();
    }
    let keys = ids.map(|id| RecordKey::ledger_entry(&id, "card:1").id);
    let page = async |after| {
        store
            .record_ids(RecordKind::LedgerEntry, after, 2)
            .await
            .unwrap()
    };
    assert_eq!(page(None).await, keys[..2]);
    assert_eq!(page(Some(&keys[1])).await, keys[2..]);
    let state = store.ledger_state(&ids[0]).await.unwrap();
    assert_eq!(state, LedgerState::fold(entries));

    super::ledger::pay(store, 1, "card:2", 100, 1_790_000_000)
        .await
        .unwrap();
    let mut listed = store.balances(None, 2).await.unwrap();
    let rest = store.balances(Some(listed[1].subscription), 9).await;
    listed.extend(rest.unwrap());
    assert_eq!(listed.len(), 4);
    let left_over: Vec<_> = listed
        .iter()
        .filter_map(|each| Some((each.subscription, each.left_over?)))
        .collect();
    assert_eq!(left_over, ids.map(|id| (id, state)));
}
