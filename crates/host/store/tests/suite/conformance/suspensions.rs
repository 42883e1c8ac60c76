//! Operator suspensions of accounts, spaces and addresses.

use std::net::IpAddr;

use billing::subscription::Reference;
use store::{SpaceReferences, Store, SuspensionTarget};

use super::hosting_helpers::{
    account_of, add_pass, attach_and_lease, hosted_numbers, pass_target, remove_pass,
};
use super::model::did;
use super::subscriptions::id;
use super::{host_space, new_space, space};

pub(crate) async fn a_suspended_accounts_spaces_are_unhosted_but_not_deleted(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    add_pass(store, &lease, 1, &pass_target(8)).await;
    host_space(store, 8).await;
    let account = SuspensionTarget::Account(account_of(&space(1)));
    assert!(store.set_suspended(&account, true).await.unwrap());
    assert!(!store.set_suspended(&account, true).await.unwrap());
    assert!(store.is_suspended(&account).await.unwrap());
    assert_eq!(hosted_numbers(store).await, [8]);
    // References added during the suspension have no effect either.
    add_pass(store, &lease, 1, &pass_target(9)).await;
    let other =
        (2..).find(|number| SuspensionTarget::Account(account_of(&space(*number))) == account);
    attach_and_lease(store, 2, other.unwrap()).await;
    assert_eq!(hosted_numbers(store).await, [8]);
    remove_pass(store, &lease, 1, 7, 5).await;
    assert_eq!(
        store.orphaned_spaces(lease.shard, 5, 9).await.unwrap(),
        [space(7)]
    );

    assert!(store.set_suspended(&account, false).await.unwrap());
    assert!(!store.set_suspended(&account, false).await.unwrap());
    assert_eq!(hosted_numbers(store).await, [1, other.unwrap(), 8, 9]);
}

pub(crate) async fn a_suspended_space_behaves_as_unhosted(store: &Store) {
    let (operator_space, lease) = host_space(store, 6).await;
    attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;

    // A space can be suspended before the host knows it.
    for number in [6, 7, 8] {
        let suspended = store
            .set_suspended(&SuspensionTarget::Space(space(number)), true)
            .await;
        assert!(suspended.unwrap());
    }
    store.host_space(&lease, &new_space(8)).await.unwrap();
    assert_eq!(hosted_numbers(store).await, [1]);

    // The metadata backup still includes it, in case the database is lost.
    let pending = store
        .pending_metadata_backups(lease.shard, 9)
        .await
        .unwrap();
    let backup = pending
        .iter()
        .find(|entry| entry.row.space == operator_space);
    assert!(backup.unwrap().is_referenced);

    remove_pass(store, &lease, 1, 7, 5).await;
    assert_eq!(store.orphaned_spaces(lease.shard, 9, 9).await.unwrap(), []);
    assert!(!store.begin_deleting(&lease, &operator_space).await.unwrap());
    let references = store.references(&space(8)).await.unwrap();
    let expected = SpaceReferences {
        by_operator: true,
        is_suspended: true,
        ..SpaceReferences::default()
    };
    assert_eq!(references, Some(expected));

    for number in [6, 7, 8] {
        let resumed = store
            .set_suspended(&SuspensionTarget::Space(space(number)), false)
            .await;
        assert!(resumed.unwrap());
    }
    assert_eq!(hosted_numbers(store).await, [1, 6, 8]);
    assert_eq!(
        store.orphaned_spaces(lease.shard, 9, 9).await.unwrap(),
        [space(7)]
    );

    assert_eq!(store.references(&space(9)).await.unwrap(), None);
    let references = store.references(&space(1)).await.unwrap().unwrap();
    assert_eq!(
        references.by_subscriptions,
        [(Reference::CarrySpace(id(1)), false)]
    );
}

pub(crate) async fn suspensions_are_paginated_in_order(store: &Store) {
    let address = |text: &str| SuspensionTarget::Address(text.parse::<IpAddr>().unwrap());
    let mut all: Vec<SuspensionTarget> = (0..20)
        .map(|number| SuspensionTarget::Space(space(number)))
        .collect();
    all.extend([1, 0].map(|number| SuspensionTarget::Account(did(number))));
    all.extend(["10.0.0.1", "9.255.0.1", "::1", "255.0.0.1", "2001:db8::ff"].map(address));
    for target in &all {
        assert!(!store.is_suspended(target).await.unwrap());
        store.set_suspended(target, true).await.unwrap();
        assert!(store.is_suspended(target).await.unwrap());
    }
    all.sort_unstable();
    let mut found: Vec<SuspensionTarget> = Vec::new();
    loop {
        let page = store.suspensions(found.last(), 4).await.unwrap();
        assert!(page.len() <= 4);
        if page.is_empty() {
            break;
        }
        found.extend(page.into_iter().map(|decision| match decision.content {
            store::DecisionContent::Suspension(target, _) => target,
            other => panic!("{other:?} is not a suspension"),
        }));
    }
    assert_eq!(found, all);
}

pub(crate) async fn a_flood_of_pending_accounts_is_bounded_and_displaces_itself(store: &Store) {
    let account = |number: u64| {
        let seed = minca_record::content_id::ContentId::of(&number.to_be_bytes());
        minca_record::derive::identity_key(seed.digest()).did()
    };
    store
        .add_pending_account(&account(0), "home", 0)
        .await
        .unwrap();
    for number in 1..=330 {
        let source = format!("network {}", number / 30);
        store
            .add_pending_account(&account(number), &source, number)
            .await
            .unwrap();
        if number == 29 {
            assert_eq!(store.pending_accounts(number).await.unwrap().len(), 21);
        }
    }
    let pending = store.pending_accounts(330).await.unwrap();
    assert_eq!(
        (pending.len(), pending[0], pending[199]),
        (200, (account(330), 330), (account(0), 0))
    );
    assert!(store.remove_pending_account(&account(0)).await.unwrap());
    assert_eq!(store.pending_accounts(31 * 86_400).await.unwrap(), []);
}
