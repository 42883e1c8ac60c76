//! The operator's search for subscriptions.

use billing::ledger::{Event, Posting};
use billing::policy::Policy;
use billing::subscription::Subscription;
use minca_hosting::billing::{MONTH_SECONDS, Money};
use minca_hosting::policy::{FreeTier, Pricing};
use minca_hosting::subscription::{State, SubscriptionId};
use store::{Store, SubscriptionChange, SubscriptionSearch};

use super::hosting_helpers::{account_of, add_pass, attach_and_lease, pass_target};
use super::space;
use super::subscriptions::id;

const NOW: u64 = 1_790_000_000;

/// All results, read in pages of two.
async fn search(
    store: &Store,
    mut search: SubscriptionSearch<'_>,
    policy: &Policy,
    now: u64,
) -> Vec<SubscriptionId> {
    let mut ids = Vec::new();
    loop {
        let page = store.search_subscriptions(&search, policy, now, 2);
        let page = page.await.unwrap();
        assert!(page.len() <= 2);
        let Some(last) = page.last() else {
            return ids;
        };
        search.after = Some(last.subscription.id);
        ids.extend(page.iter().map(|found| found.subscription.id));
    }
}

pub(crate) async fn the_state_filter_agrees_with_the_rules(store: &Store) {
    let dollar = Money::from_cents(100);
    let priced = Policy {
        pricing: Some(Pricing {
            per_gb: dollar,
            min_payment: dollar,
        }),
        ..Policy::paid()
    };
    for (number, paid_until) in (0..).zip([NOW, NOW, NOW + MONTH_SECONDS, 0, 0, 0, NOW]) {
        let subscription = Subscription {
            paid_until,
            ..Subscription::new(id(number), NOW - 9 + u64::from(number))
        };
        let change = SubscriptionChange::new(&subscription, None);
        store.write_subscription(&change).await.unwrap();
    }

    // A dollar lasts a month, and so does its grace.
    let payment = [Posting {
        key: "one".to_owned(),
        event: Event::Payment(dollar),
    }];
    for id in [id(5), id(6)] {
        let appended = store.append_to_ledger(&id, priced.terms(&id, 0), &payment, NOW);
        appended.await.unwrap();
    }

    let formerly_free = Policy {
        charges_since: NOW - 5,
        ..priced.clone()
    };
    let had_free_tier = Policy {
        free_tier_ended_at: NOW,
        ..formerly_free.clone()
    };
    let with_free_tier = Policy {
        free_tier: Some(FreeTier {
            account_bytes: 1,
            space_writers: 1,
            space_bytes: 1,
            window_days: 1,
            grace_days: 1,
            keep_days: 1,
            idle_days: None,
        }),
        ..priced.clone()
    };

    let all = store.subscriptions(None, 99).await.unwrap();
    let boundaries = [NOW - 6, NOW, NOW + MONTH_SECONDS, NOW + 2 * MONTH_SECONDS];
    for policy in [
        priced,
        formerly_free,
        had_free_tier,
        with_free_tier,
        Policy::free(None),
    ] {
        for now in boundaries.into_iter().flat_map(|time| [time, time + 1]) {
            for state in [State::Active, State::Grace, State::Lapsed] {
                let criteria = SubscriptionSearch {
                    state: Some(state),
                    ..SubscriptionSearch::default()
                };
                let expected = all.iter().filter(|row| row.state(&policy, now) == state);
                let expected: Vec<_> = expected.map(|row| row.id).collect();
                let found = search(store, criteria, &policy, now).await;
                assert_eq!(found, expected, "{state:?} at {now} with {policy:?}");
            }
        }
    }
}

pub(crate) async fn a_search_matches_id_prefixes_accounts_and_spaces(store: &Store) {
    for number in 0..4 {
        let lease = attach_and_lease(store, number, number).await;
        add_pass(store, &lease, number, &pass_target(10 + number / 3)).await;
    }
    let assert_finds = async |text: &str, state, numbers: &[u32]| {
        let criteria = SubscriptionSearch {
            text,
            state,
            after: None,
        };
        let mut expected: Vec<_> = numbers.iter().copied().map(id).collect();
        expected.sort_by_key(ToString::to_string);
        let found = search(store, criteria, &Policy::paid(), NOW).await;
        assert_eq!(found, expected, "{text}");
    };
    let account_id = id(0).to_string();
    let space_id = id(2).to_string();
    for state in [None, Some(State::Lapsed)] {
        assert_finds("", state, &[0, 1, 2, 3]).await;
        assert_finds("space:", state, &[1, 2, 3]).await;
        assert_finds(&account_id[..20], state, &[0]).await;
        assert_finds(&account_id["did:key:".len()..20], state, &[0]).await;
        assert_finds(&space_id["space:".len()..30], state, &[2]).await;
        assert_finds(&space_id, state, &[2]).await;
        assert_finds(&space(1).to_string(), state, &[1]).await;
        assert_finds(&space(10).to_string(), state, &[0, 1, 2]).await;
        for text in ["%", "\0", "did:key:é"] {
            assert_finds(text, state, &[]).await;
        }
    }
    assert_finds(&space(10).to_string(), Some(State::Active), &[]).await;
    let account = account_of(&space(3));
    let is_related = |number: &u32| {
        account_of(&space(*number)) == account || id(*number) == SubscriptionId::Account(account)
    };
    let related: Vec<u32> = (0..4).filter(is_related).collect();
    assert_finds(&account.to_string(), None, &related).await;
}
