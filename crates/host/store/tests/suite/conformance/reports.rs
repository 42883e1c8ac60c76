//! Reports on spaces, payers and the retention clock, whose wide rows other crates read.

use billing::allowances::{LimitHits, RecentUsage};
use rows::{Batch, UnbilledBytes};
use store::{KeepReason, SpaceCondition, SpaceFacts, StorageRequest, Store, SuspensionTarget};

use super::files::batch_with_files;
use super::files_model::file;
use super::hosting_helpers::{add_pass, attach_and_lease, pass_target, withhold};
use super::model::{commit, waiting_writes};
use super::subscriptions::id;
use super::{host_space, new_space, space};

pub(crate) async fn a_spaces_facts_report_its_pending_work(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let batch = Batch {
        waiting: waiting_writes(0, 2),
        unbilled: Some(UnbilledBytes {
            waiting: 200,
            outsiders: 0,
        }),
        ..batch_with_files(9, &[file(1)])
    };
    commit(store, &lease, space_id, batch).await;

    let status = store.space_status(&space_id).await.unwrap().unwrap();
    assert_eq!((status.row.versions, status.needs_restore), (1, false));
    assert!(!store.lacks_rows(&space_id).await.unwrap());

    let facts = store.space_facts(&space_id).await.unwrap().unwrap();
    let expected = SpaceFacts {
        versions: 1,
        bytes: status.row.bytes,
        written_at: facts.written_at,
        waiting_versions: 2,
        is_stalled: true,
        is_backup_pending: true,
        lacks_files: true,
        ..SpaceFacts::default()
    };
    assert_eq!(facts, expected);

    let condition = SpaceCondition {
        space: space_id,
        is_hosted: true,
        is_suspended: false,
        facts,
    };
    let conditions = store.space_conditions(&[space_id]).await.unwrap();
    assert_eq!(conditions, [condition]);

    let stalled = store.stalled_spaces(9).await.unwrap();
    assert_eq!((stalled[0].space, stalled[0].versions), (space_id, 2));

    let state = store.space_recovery_states(None, 9).await.unwrap()[0];
    assert_eq!(state.space, space_id);
    assert!(state.is_hosted && state.by_operator && !state.needs_restore);
}

pub(crate) async fn an_erasure_plan_says_why_it_keeps_each_space(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    for passed in [7, 8, 9] {
        add_pass(store, &lease, 1, &pass_target(passed)).await;
    }
    attach_and_lease(store, 2, 2).await;
    add_pass(store, &lease, 2, &pass_target(7)).await;
    store.host_space(&lease, &new_space(8)).await.unwrap();
    let suspended = SuspensionTarget::Space(space(9));
    store.set_suspended(&suspended, true).await.unwrap();

    let plan = store.plan_erasure(&[id(1)]).await.unwrap();
    for (number, expected) in [
        (1, None),
        (7, Some(KeepReason::OtherSubscriber)),
        (8, Some(KeepReason::AddedByOperator)),
        (9, Some(KeepReason::Suspended)),
    ] {
        let planned = plan.spaces.iter().find(|row| row.space == space(number));
        assert_eq!(planned.unwrap().kept_because, expected, "space {number}");
    }
}

pub(crate) async fn a_withheld_space_is_listed_as_offline(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    let changes = [(space(7), withhold(500))];
    store.change_passes(&space(1), &changes, 60).await.unwrap();

    let later = store.database_clock().await.unwrap() + 3_600;
    let offline = store.offline_spaces(&space(1), later).await.unwrap();
    assert_eq!(offline.len(), 1);
    assert_eq!(offline[0].space, space(7));
    assert!(!offline[0].is_paused && !offline[0].is_new);
}

pub(crate) async fn files_to_fetch_count_toward_their_payers_ceiling(store: &Store) {
    let lease = attach_and_lease(store, 1, 1).await;
    add_pass(store, &lease, 1, &pass_target(7)).await;
    commit(store, &lease, space(7), batch_with_files(1, &[file(1)])).await;
    let stored = store.stored_size(&space(7)).await.unwrap();

    let request = StorageRequest {
        payer: &store.subscription(&id(1)).await.unwrap().unwrap(),
        space: space(7),
        limit: 1 << 30,
        paid_plan_ended_at: None,
        ignores_pending_files_below: 0,
        may_slow: true,
        slack: 0,
        bytes: 0,
        may_overdraw: false,
    };
    let room = store.reserve_storage(request).await.unwrap();
    assert_eq!(room.pending_files, file(1).size);
    assert_eq!(room.bytes, (1 << 30) - stored - file(1).size);

    let files = [file(1), file(2)].into();
    let uncounted = store.uncounted_files(&space(7), files).await.unwrap();
    assert_eq!(uncounted, [file(2)].into());
}

pub(crate) async fn each_amount_of_a_payers_usage_round_trips(store: &Store) {
    let store = store.clone().with_clock(|| 1_700_000_000);
    let added = RecentUsage {
        traffic: [[1, 2, 3, 4], [5, 6, 7, 8]],
        cpu: 9,
        paid_basis: 10,
        backlog_ms: 11,
        hits: LimitHits {
            slowed_at: 12,
            refused_at: 13,
        },
        ..RecentUsage::default()
    };
    store.add_usage(&[(id(1), added)]).await.unwrap();

    let found = store.recent_usage(&id(1)).await.unwrap();
    let hour = 1_700_000_000 / 3_600;
    assert_eq!(found, RecentUsage { hour, ..added });
    let limited = store.limited_payers(1, None, 9).await.unwrap();
    assert_eq!(limited, [(id(1), added.hits)]);
}

pub(crate) async fn a_stale_state_of_the_retention_clock_is_refused(store: &Store) {
    let (first, _) = store.read_clock().await.unwrap();
    assert!(store.swap_clock(&first).await.unwrap());

    let (second, _) = store.read_clock().await.unwrap();
    assert!(!store.swap_clock(&first).await.unwrap());
    assert!(store.swap_clock(&second).await.unwrap());
}
