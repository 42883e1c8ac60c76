//! Whom the operator shuts out.

use std::net::IpAddr;

use hosting::reasons::Reason;
use store::{Suspended, WhyHeld};

use super::hosting::{account_of, ask, ask_no_more, asked, attached, held};
use super::model::did;
use super::subscriptions::id;
use super::{Database, carry, new_space, space};

pub(crate) async fn whoever_is_suspended_has_nothing_held_and_nothing_deleted(
    store: &dyn Database,
) {
    let lease = attached(store, 1, 1).await;
    ask(store, &lease, 1, &asked(7)).await;
    ask(store, &lease, 1, &asked(8)).await;
    carry(store, 8).await;
    let account = Suspended::Account(account_of(&space(1)));
    assert!(store.suspend(&account, true).await.unwrap());
    assert!(!store.suspend(&account, true).await.unwrap());
    assert!(store.is_suspended(&account).await.unwrap());
    assert_eq!(held(store).await, [8]);
    // What they ask for meanwhile counts for nothing either.
    ask(store, &lease, 1, &asked(9)).await;
    let other = (2..).find(|it| Suspended::Account(account_of(&space(*it))) == account);
    attached(store, 2, other.unwrap()).await;
    assert_eq!(held(store).await, [8]);
    ask_no_more(store, &lease, 1, 7, 5).await;
    assert_eq!(
        store.spaces_given_up(lease.shard, 5, 9).await.unwrap(),
        [space(7)]
    );

    assert!(store.suspend(&account, false).await.unwrap());
    assert!(!store.suspend(&account, false).await.unwrap());
    assert_eq!(held(store).await, [1, other.unwrap(), 8, 9]);
}

pub(crate) async fn a_suspended_space_is_as_if_it_were_not_held(store: &dyn Database) {
    let (operators, lease) = carry(store, 6).await;
    attached(store, 1, 1).await;
    ask(store, &lease, 1, &asked(7)).await;
    // One that the host never heard of stays out too.
    for number in [6, 7, 8] {
        let suspended = store.suspend(&Suspended::Space(space(number)), true).await;
        assert!(suspended.unwrap());
    }
    store.carry(&lease, &new_space(8)).await.unwrap();
    assert_eq!(held(store).await, [1]);
    // A host that loses its database is to know of it all the same.
    let unlisted = store.spaces_to_list(lease.shard, 9).await.unwrap();
    let own = unlisted.iter().find(|it| it.row.space == operators);
    assert!(own.unwrap().is_held);
    ask_no_more(store, &lease, 1, 7, 5).await;
    assert_eq!(store.spaces_given_up(lease.shard, 9, 9).await.unwrap(), []);
    assert!(!store.begin_deleting(&lease, &operators).await.unwrap());
    let why = store.why_held(&space(8)).await.unwrap();
    let expected = WhyHeld {
        by_operator: true,
        is_suspended: true,
        ..WhyHeld::default()
    };
    assert_eq!(why, Some(expected));
    for number in [6, 7, 8] {
        let resumed = store.suspend(&Suspended::Space(space(number)), false).await;
        assert!(resumed.unwrap());
    }
    assert_eq!(held(store).await, [1, 6, 8]);
    assert_eq!(
        store.spaces_given_up(lease.shard, 9, 9).await.unwrap(),
        [space(7)]
    );
    assert_eq!(store.why_held(&space(9)).await.unwrap(), None);
    let why = store.why_held(&space(1)).await.unwrap().unwrap();
    assert_eq!(why.asked, [(Reason::CarrySpace(id(1)), false)]);
}

pub(crate) async fn everybody_suspended_comes_in_order_by_pages(store: &dyn Database) {
    let address = |text: &str| Suspended::Address(text.parse::<IpAddr>().unwrap());
    let mut all: Vec<Suspended> = (0..20).map(|it| Suspended::Space(space(it))).collect();
    all.extend([1, 0].map(|number| Suspended::Account(did(number))));
    all.extend(["10.0.0.1", "9.255.0.1", "::1", "255.0.0.1", "2001:db8::ff"].map(address));
    for whom in &all {
        assert!(!store.is_suspended(whom).await.unwrap());
        store.suspend(whom, true).await.unwrap();
        assert!(store.is_suspended(whom).await.unwrap());
    }
    all.sort_unstable();
    let mut found: Vec<Suspended> = Vec::new();
    loop {
        let page = store.suspended(found.last(), 4).await.unwrap();
        assert!(page.len() <= 4);
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    assert_eq!(found, all);
}
