//! The review queue, usage history, quota notices and idle deadlines.

use billing::policy::Policy;
use billing::subscription::Subscription;
use billing::usage::{PassChange, PassState};
use minca_hosting::policy::FreeTier;
use minca_hosting::status::QuotaNotice;
use minca_hosting::subscription::SubscriptionId;
use store::{BackupState, DeletionPermit, Store, SubscriptionChange};

use super::hosting_helpers::{
    WITHHELD, account_of, add_pass, attach_and_lease, detach, hosted_numbers, pass_target,
    remove_pass, withhold,
};
use super::model::{commit, did, insert_batch, version};
use super::subscriptions::id;
use super::{space, space_subscriptions};

const DAY: u64 = 86_400;

fn free_tier() -> Policy {
    let tier = FreeTier {
        account_bytes: 1,
        space_writers: 1,
        space_bytes: 1,
        window_days: 1,
        grace_days: 1,
        keep_days: 1,
        idle_days: None,
    };
    Policy {
        free_tier: Some(tier),
        ..Policy::paid()
    }
}

/// Finishes the reviews that are due at `now`, and asserts that they are those of `expected`.
async fn expect_due(store: &Store, now: u64, expected: &[SubscriptionId]) {
    let mut found = Vec::new();
    let mut expected = expected.to_vec();
    for review in store.due_reviews(now, 99).await.unwrap() {
        store.finish_review(&review, None).await.unwrap();
        found.push(review.id);
    }
    found.sort_unstable();
    expected.sort_unstable();
    assert_eq!(found, expected);
}

async fn delete(store: &Store, id: &SubscriptionId) -> u64 {
    let revision = store.subscription(id).await.unwrap().unwrap().revision;
    assert!(
        store
            .delete_subscription(DeletionPermit::FOR_TESTS, id, revision, 0)
            .await
            .unwrap()
    );
    revision
}

pub(crate) async fn changes_request_reviews_of_the_affected_subscriptions(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 1).await;
    attach_and_lease(store, 3, 3).await;
    space_subscriptions::subscribe(store, 7).await;
    assert_eq!(store.backlog(9).await.unwrap().due_reviews, 4);
    let all = [id(1), id(2), id(3), SubscriptionId::Space(space(7))];
    expect_due(store, 0, &all).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    expect_due(store, 0, &all[..2]).await;
    store.request_reviews_for_space(&space(7)).await.unwrap();
    expect_due(store, 0, &all[..2]).await;
    remove_pass(store, &lease, 1, 7, 0).await;
    expect_due(store, 0, &all[..2]).await;
    store
        .merge_into_ledger(&id(3), &[], BackupState::BackedUp)
        .await
        .unwrap();
    expect_due(store, 0, &[id(3)]).await;
    // The remaining subscription may have a smaller quota.
    detach(store, 2, 0).await;
    expect_due(store, 0, &all[..2]).await;
    assert_eq!(
        store
            .deleted_revision(&store::RecordKey::subscription(&id(3)))
            .await
            .unwrap(),
        None
    );
    let revision = delete(store, &id(3)).await;
    assert_eq!(
        store
            .deleted_revision(&store::RecordKey::subscription(&id(3)))
            .await
            .unwrap(),
        Some(revision)
    );
    expect_due(store, 0, &[id(3)]).await;
}

pub(crate) async fn a_request_during_a_review_is_not_lost(store: &Store) {
    store.request_review(&id(1)).await.unwrap();
    for next_at in [None, Some(50)] {
        let review = store.due_reviews(0, 1).await.unwrap()[0];
        store.request_review(&id(1)).await.unwrap();
        store.finish_review(&review, next_at).await.unwrap();
    }
    let review = store.due_reviews(0, 1).await.unwrap()[0];
    store.finish_review(&review, Some(50)).await.unwrap();
    expect_due(store, 49, &[]).await;
    expect_due(store, 50, &[id(1)]).await;
    expect_due(store, u64::MAX, &[]).await;
}

pub(crate) async fn a_resized_space_requests_reviews_once(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    attach_and_lease(store, 2, 2).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    space_subscriptions::subscribe(store, 7).await;
    let own = SubscriptionId::Space(space(7));
    expect_due(store, 0, &[id(1), id(2), own]).await;
    for (number, expected) in [(7, &[id(1), own][..]), (2, &[id(2)])] {
        commit(store, &lease, space(number), insert_batch(vec![version(1)])).await;
        expect_due(store, 0, &[]).await;
        for expected in [expected, &[]] {
            assert_eq!(store.request_reviews_for_resized(0).await.unwrap(), None);
            expect_due(store, 0, expected).await;
        }
    }
}

pub(crate) async fn a_new_policy_requests_all_reviews_and_postpones_idle_deadlines(store: &Store) {
    for (number, idle_at) in [(1, None), (2, Some(10)), (3, Some(30))] {
        attach_and_lease(store, number, number).await;
        store
            .record_usage(&id(number), 0, idle_at, None, 0)
            .await
            .unwrap();
    }
    let all = [id(1), id(2), id(3)];
    expect_due(store, 0, &all).await;
    let mut last = None;
    for _ in 0..3 {
        assert_eq!(store.reviewed_policy().await.unwrap(), None);
        last = store
            .request_all_reviews("new", Some(20), last.as_ref(), 2)
            .await
            .unwrap();
    }
    assert_eq!(last, None);
    assert_eq!(store.reviewed_policy().await.unwrap().unwrap(), "new");
    store.request_review(&id(3)).await.unwrap();
    assert_eq!(store.due_reviews(9, 1).await.unwrap()[0].id, id(3));
    expect_due(store, 9, &all).await;

    for (id, expected) in all.iter().zip([None, Some(25), Some(30)]) {
        store.postpone_idle_deadline(id, 25).await.unwrap();
        assert_eq!(store.idle_deadline(id).await.unwrap(), expected);
    }
    store
        .record_usage(&id(2), 1, Some(99), None, 0)
        .await
        .unwrap();
    assert_eq!(store.idle_deadline(&id(2)).await.unwrap(), Some(25));
    store.reset_reviews().await.unwrap();
    assert_eq!(store.reviewed_policy().await.unwrap(), None);
}

pub(crate) async fn history_has_the_last_size_of_each_day_with_a_change(store: &Store) {
    attach_and_lease(store, 1, 1).await;
    for (now, bytes) in [(DAY, 5), (2 * DAY - 1, 6), (2 * DAY, 6), (3 * DAY + 1, 0)] {
        store
            .record_usage(&id(1), bytes, None, None, now)
            .await
            .unwrap();
    }
    let history = async || store.usage_history(&id(1)).await.unwrap();
    store.prune_reviews(401 * DAY).await.unwrap();
    assert_eq!(history().await, [(DAY, 6), (3 * DAY, 0)]);
    store.prune_reviews(401 * DAY + 1).await.unwrap();
    assert_eq!(history().await, [(3 * DAY, 0)]);
    delete(store, &id(1)).await;
    store
        .record_usage(&id(1), 0, None, None, 4 * DAY)
        .await
        .unwrap();
    assert_eq!(history().await, []);
}

pub(crate) async fn a_notice_keeps_its_dates_until_it_clears(store: &Store) {
    attach_and_lease(store, 1, 1).await;
    let account = account_of(&space(1));
    let notice = |since| QuotaNotice {
        since,
        until: since + 5,
    };
    let stored = async || store.usage(&space(1)).await.unwrap().notice;
    for (since, clears_at) in [(1, 10), (2, 30), (3, 20)] {
        store
            .renew_quota_notice(&account, notice(since), clears_at)
            .await
            .unwrap();
    }
    assert_eq!(
        store.totals(&free_tier(), 9).await.unwrap().quota_notices,
        1
    );
    // Only a due review of the account itself protects its notice.
    store.prune_reviews(30).await.unwrap();
    let review = store.due_reviews(0, 1).await.unwrap()[0];
    store.finish_review(&review, Some(31)).await.unwrap();
    store.request_review(&id(2)).await.unwrap();
    store.prune_reviews(29).await.unwrap();
    assert_eq!(stored().await, Some(notice(1)));
    store.prune_reviews(30).await.unwrap();
    assert_eq!(stored().await, None);
    store
        .renew_quota_notice(&account, notice(4), 40)
        .await
        .unwrap();
    store.reset_reviews().await.unwrap();
    assert_eq!(stored().await, None);
}

pub(crate) async fn a_withheld_space_keeps_its_size_after_its_deletion(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    let carry_space = space(1);
    let passed = space(7);
    add_pass(store, &lease, 1, &pass_target(7)).await;
    let change = async |change| {
        store
            .change_passes(&carry_space, &[(passed, change)], 60)
            .await
            .unwrap();
        let found = store.usage(&carry_space).await.unwrap().passed[0];
        (found.state, found.bytes)
    };
    let withheld = |retained| (PassState::Withheld { retained }, 500);

    let withhold = withhold(500);
    assert_eq!(change(withhold).await, withheld(Some(WITHHELD)));
    assert_eq!(hosted_numbers(store).await, [1]);
    assert!(
        !store
            .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &passed, 99)
            .await
            .unwrap()
    );
    let backup = store.pending_metadata_backup(&passed).await.unwrap();
    assert!(
        backup.unwrap().is_referenced,
        "a restore must find the space"
    );

    assert_eq!(change(PassChange::Release).await, withheld(None));
    assert!(
        store
            .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &passed, 60)
            .await
            .unwrap()
    );
    store.delete_rows(&lease, &passed).await.unwrap();
    store.finish_deleting(&lease, &passed).await.unwrap();
    assert_eq!(change(PassChange::Release).await, withheld(None));

    assert_eq!(change(PassChange::Resume).await, (PassState::Hosted, 0));
    assert_eq!(hosted_numbers(store).await, [1, 7]);
}

pub(crate) async fn usage_reports_when_a_space_pays_for_itself(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    let until = async |id| store.usage(&id).await.unwrap().passed[0].self_funded_until;
    assert_eq!(until(space(1)).await, 0);
    space_subscriptions::subscribe(store, 7).await;
    let own = store.subscription(&SubscriptionId::Space(space(7))).await;
    let mut own = own.unwrap().unwrap();
    let revision = own.revision;
    assert!(own.extend_paid_until(4_000_000_000));
    let change = SubscriptionChange::new(&own, Some(revision));
    store.write_subscription(&change).await.unwrap();
    assert_eq!(until(space(1)).await, own.unpaid_from());
    assert_eq!(until(space_subscriptions::reference_id(7)).await, 0);
}

pub(crate) async fn totals_count_accounts_by_plan(store: &Store) {
    let own = SubscriptionId::Space(space(7));
    let [free, granted] = [0, 1].map(|number| SubscriptionId::Account(did(number)));
    for (id, paid_until) in [(free, 0), (granted, 5), (own, 0)] {
        let subscription = Subscription {
            paid_until,
            ..Subscription::new(id, 1)
        };
        let change = SubscriptionChange::new(&subscription, None);
        store.write_subscription(&change).await.unwrap();
    }
    for (now, expected) in [(5, (1, 1)), (6, (2, 0))] {
        let totals = store.totals(&free_tier(), now).await.unwrap();
        assert_eq!((totals.free_plan, totals.paid_plan), expected);
    }
}

pub(crate) async fn a_backlog_of_changes_does_not_delay_a_deadline(store: &Store) {
    store.request_review(&id(1)).await.unwrap();
    let review = store.due_reviews(0, 1).await.unwrap()[0];
    store.finish_review(&review, Some(50)).await.unwrap();
    for number in 2..12 {
        store.request_review(&id(number)).await.unwrap();
    }
    assert_eq!(store.due_reviews(50, 2).await.unwrap()[1].id, id(1));
    let of_shard = store
        .due_reviews_in(vec![review.shard], 50, 99)
        .await
        .unwrap();
    assert!(of_shard.iter().any(|due| due.id == id(1)));
    assert!(of_shard.iter().all(|due| due.shard == review.shard));
    assert_eq!(store.due_reviews_in(Vec::new(), 50, 99).await.unwrap(), []);
}
