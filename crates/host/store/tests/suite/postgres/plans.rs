//! Query plans: every statement must use an index instead of a sequential scan, whatever the table
//! statistics were when it was planned.

use std::ops::Range;
use std::time::Duration;

use billing::subscription::Subscription;
use billing::usage::{PassChange, PassState};
use minca_hosting::status::QuotaNotice;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, FileRef};
use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use rows::{Batch, RowQuery};
use sqlx::Row;
use store::postgres::{PostgresOptions, migrate};
use store::{
    AUDIT_RETENTION_SECONDS, BackedUpSpace, BackupFilter, BackupKind, BackupState, DeletionPermit,
    Lease, PassTarget, PolicyLookup, SegmentKey, SegmentReplacement, SegmentRow, SpacesToRestore,
    Store, SuspensionTarget, WriteOutcome,
};

use super::{SqlSession, migrate_and_open, open_store};
use crate::conformance::audit::{call, outcome};
use crate::conformance::files_model::version_files;
use crate::conformance::hosting_helpers::{
    account_of, add_pass, apply_pass, attach_and_lease, changed_pass, pass_target, pass_version,
    remove_pass, withhold,
};
use crate::conformance::ledger::pay;
use crate::conformance::model::{commit, did, insert_batch, stub, version, waiting_writes};
use crate::conformance::subscriptions::{at_revision, id, request, write};
use crate::conformance::wallet;
use crate::conformance::{AN_HOUR, holder, host_space, new_space, space};
use crate::conformance::{deferrals, mailbox, recipients};
use testkit::postgres_server::Server;

/// Runs every statement on spaces, using `count` versions starting at number `from`.
async fn exercise_spaces(store: &Store, space_id: ContentId, lease: &Lease, from: u64, count: u64) {
    let mut rows: Vec<_> = (from..from + count).map(version).collect();
    let stub_row = stub(from + count);
    rows.push(stub_row.clone());
    rows[1].proof = Some(b"note".to_vec());
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    let keys: Vec<_> = rows.iter().map(|row| row.key.clone()).collect();
    let dropped = rows[0].id;
    let wanted = RowQuery {
        versions: ids.clone(),
        records: keys,
        bodies: ids.clone(),
        chains: ids.clone(),
        ..RowQuery::default()
    };

    // Read first, as a host does, so that the first plans are made for empty tables.
    store.open_space(&space_id).await.unwrap();
    store.read(&space_id, &wanted).await.unwrap();
    store.versions(&space_id, &ids, 1_000).await.unwrap();

    commit(store, lease, space_id, insert_batch(rows)).await;
    let changes = Batch {
        add_bodies: vec![(stub_row.id, b"body".to_vec())],
        drop_bodies: vec![dropped],
        listed_read_keys: vec![did(1)],
        ..insert_batch(vec![version(from + count + 1)])
    };
    commit(store, lease, space_id, changes).await;

    store.host_space(lease, &new_space(1)).await.unwrap();
    store.hosted_spaces(Some(space_id), 10).await.unwrap();
    store.read_policy(&space_id).await.unwrap();
    let listed = [space_id, space(1_000_000)];
    let lookups = listed.map(|space| PolicyLookup {
        space,
        read_keys: vec![did(1)],
    });
    store.read_policies(&lookups).await.unwrap();
    store.small_load_sizes(&listed).await.unwrap();
    store.open_spaces(&listed).await.unwrap();
    store.space_summaries(&listed).await.unwrap();
    store.open_space(&space_id).await.unwrap();
    store.read(&space_id, &wanted).await.unwrap();

    let at = |timestamp| Item {
        timestamp: 1_700_000_000 + timestamp,
        id: [0; 32],
    };
    let span = |from, to| Span {
        from: Some(at(from)),
        to: Some(at(to)),
    };
    let spans = [span(from, from + count), span(from + 2, from + 5)];
    for depth in Depth::ALL {
        store
            .items(&space_id, "notes", depth, &spans)
            .await
            .unwrap();
    }
    store
        .runs(&space_id, &["notes".to_owned()], Depth::Full)
        .await
        .unwrap();
    store.versions(&space_id, &ids, 1_000).await.unwrap();

    store.spaces_to_flush(lease.shard, 10).await.unwrap();
    store.backup_lag(&[lease.shard], 10).await.unwrap();
    let backed_up = BackedUpSpace {
        space: new_space(from as u32 + 2),
        revision: 1,
        last_written_at: from,
        by_operator: true,
    };
    let restored_id = backed_up.space.space;
    store
        .schedule_restores(lease, &[backed_up], SpacesToRestore::Unknown)
        .await
        .unwrap();
    store.spaces_to_restore(lease.shard, 10).await.unwrap();
    store
        .pending_metadata_backups(lease.shard, 10)
        .await
        .unwrap();
    store
        .mark_metadata_backed_up(lease, &space_id, from)
        .await
        .unwrap();
    store.mark_restored(lease, &restored_id, &[]).await.unwrap();

    store
        .begin_scrub(&space_id, 1, None, u64::MAX)
        .await
        .unwrap();
    store.kept_space(&space_id).await.unwrap();
    store.complete_suspension(&space_id).await.unwrap();
    store.pending_suspensions().await.unwrap();
    store.next_collection(&space_id, 0).await.unwrap();
    store.run_page(&space_id, 1, None, 5).await.unwrap();
    store.version_ids(&space_id, None, 5).await.unwrap();
    store
        .finish_scrub(lease, &space_id, 1, &Default::default())
        .await
        .unwrap();

    store.flush_backlog(&space_id).await.unwrap();
    store.pending_metadata_backup(&space_id).await.unwrap();
    store.unflushed_versions(&space_id, 1_000).await.unwrap();
    store.store_writer(lease, &space_id, [7; 16]).await.unwrap();
    store
        .mark_writer_announced(lease, &space_id, [7; 16])
        .await
        .unwrap();
    let segment = SegmentRow {
        writer: [7; 16],
        counter: from + 1,
        name: format!("{from:06}-0000000000000000.seg"),
        bytes: 1,
        versions: ids,
    };
    store
        .record_segment(lease, &space_id, &segment)
        .await
        .unwrap();
    store.store_writers(&space_id).await.unwrap();
    store.segments(&space_id).await.unwrap();
    store.segment_keys(&space_id).await.unwrap();

    let replacement = SegmentReplacement {
        new: vec![SegmentRow {
            counter: from + 2,
            ..segment.clone()
        }],
        old: vec![SegmentKey {
            writer: segment.writer,
            counter: segment.counter,
            name: segment.name,
        }],
        dropped: store.dropped_bodies(&space_id).await.unwrap(),
    };
    let min_age = Duration::ZERO;
    let to_compact = store.spaces_to_compact(lease.shard, min_age, 10).await;
    assert!(to_compact.unwrap().contains(&space_id));
    store
        .replace_segments(lease, &space_id, &replacement)
        .await
        .unwrap();
    store.replaced_segments(&space_id).await.unwrap();
    store.mark_compacted(lease, &space_id).await.unwrap();

    store.init_host_property("did", "one").await.unwrap();
    store.renew_lease(lease, AN_HOUR).await.unwrap();
}

/// A distinct file for each number.
fn file(number: u64) -> FileRef {
    let id = ContentId::of(&number.to_be_bytes());
    FileRef {
        id: FileId::from_bytes(*id.digest()),
        size: 1 + number,
    }
}

/// A batch that inserts versions, each referencing one file.
fn batch_with_files(versions: Range<u64>) -> Batch {
    let files = versions.clone();
    let files = files.map(|number| version_files(version(number).id, &[file(number)]));
    Batch {
        files: files.collect(),
        ..insert_batch(versions.map(version).collect())
    }
}

/// Runs every statement on files, using `count` versions starting at number `from`.
async fn exercise_files(store: &Store, space_id: ContentId, lease: &Lease, from: u64, count: u64) {
    let writer = [7; 16];
    let upload = "upload";
    store.files_to_fetch(&space_id, None, 10).await.unwrap();
    commit(store, lease, space_id, batch_with_files(from..from + count)).await;

    for number in from..from + count {
        let file = file(number);
        let started = store.begin_file_upload(lease, &space_id, &file, writer, Some(upload));
        assert!(started.await.unwrap());
        let recorded = store.record_file_part(lease, &space_id, &file, upload, 0, "tag");
        assert!(recorded.await.unwrap());
        assert!(store.file_upload(&space_id, &file).await.unwrap().is_some());
    }

    let wanted = store.files_to_fetch(&space_id, None, 5).await.unwrap();
    let after = wanted.files.last();
    store.files_to_fetch(&space_id, after, 5).await.unwrap();
    let fetching = store.spaces_with_files_to_fetch(lease.shard, None, 5);
    assert!(!fetching.await.unwrap().is_empty());

    for number in from..from + count {
        let file = file(number);
        let stored = store
            .finish_file_upload(lease, &space_id, &file, writer)
            .await;
        assert!(stored.unwrap());
        assert!(
            store
                .stored_file(&space_id, &file.id)
                .await
                .unwrap()
                .is_some()
        );
    }

    embargo_and_release(store, space_id, lease, from + 1_000_000, count).await;
    let stored = store.stored_files(&space_id, None, 5).await.unwrap();
    let after = stored.last().map(|stored| stored.file_ref.id);
    store.stored_files(&space_id, after, 5).await.unwrap();

    let lost = file(from);
    store
        .mark_file_lost(lease, &space_id, &lost.id)
        .await
        .unwrap();

    let drops = Batch {
        drop_bodies: (from..from + count)
            .map(|number| version(number).id)
            .collect(),
        ..Batch::default()
    };
    commit(store, lease, space_id, drops).await;

    let spaces = store
        .spaces_with_dropped_files(lease.shard, u64::MAX, 10)
        .await;
    assert_eq!(spaces.unwrap(), [space_id]);
    let started = store
        .begin_deleting_files(DeletionPermit::FOR_TESTS, lease, &space_id, u64::MAX, 1_000)
        .await;
    let deleted: Vec<_> = started.unwrap().iter().map(|file| file.file_ref).collect();
    assert_eq!(deleted.len() as u64, count);
    let finished = store
        .finish_deleting_files(lease, &space_id, &deleted)
        .await;
    finished.unwrap();
}

/// Runs every statement on versions with embargoed files.
async fn embargo_and_release(
    store: &Store,
    space_id: ContentId,
    lease: &Lease,
    from: u64,
    count: u64,
) {
    let numbers = from..from + count;
    let ids: Vec<ContentId> = numbers.clone().map(|number| version(number).id).collect();
    let embargoed = Batch {
        embargoed: ids.clone(),
        waiting: waiting_writes(from / count, count),
        ..insert_batch(numbers.clone().map(version).collect())
    };
    commit(store, lease, space_id, embargoed).await;

    let wanted = RowQuery {
        waiting: ids.clone(),
        ..RowQuery::default()
    };
    assert!(
        !store
            .read(&space_id, &wanted)
            .await
            .unwrap()
            .waiting
            .is_empty()
    );

    let page = store.embargoed_versions(&space_id, None, 5).await.unwrap();
    assert_eq!(page, ids[..5]);
    let page = store
        .embargoed_versions(&space_id, page.last(), 5)
        .await
        .unwrap();
    assert_eq!(page, ids[5..10]);

    let released = numbers.map(|number| version_files(version(number).id, &[file(number)]));
    let released = Batch {
        released: released.collect(),
        ..Batch::default()
    };
    commit(store, lease, space_id, released).await;

    let drops = Batch {
        drop_bodies: ids,
        ..Batch::default()
    };
    commit(store, lease, space_id, drops).await;
}

/// Runs every statement on subscriptions, using `count` of them starting at number `from`.
async fn exercise_subscriptions(store: &Store, from: u32, count: u32) {
    for number in from..from + count {
        let accepted = request(number.into(), number.into());
        let known = store.has_accepted(&accepted.key, 0).await;
        assert!(!known.unwrap());
        for (revision, replaces) in [(0, None), (1, Some(0))] {
            let next = at_revision(number, revision);
            let accepted = replaces.map(|_| &accepted);
            let written = write(store, &next, replaces, accepted).await;
            assert_eq!(written.unwrap(), WriteOutcome::Written);
        }
        assert!(store.subscription(&id(number)).await.unwrap().is_some());
        store.subscriptions_to_sweep(1, None, 3).await.unwrap();
        store.subscriptions_with_notice(None, 3).await.unwrap();
        store.balances(None, 3).await.unwrap();
        store.subscriptions_with_renewal(None, 3).await.unwrap();
        store
            .pending_backups(None, 3, BackupFilter::WithoutDeletions)
            .await
            .unwrap();
        store
            .mark_backed_up(
                &store::RecordKey::subscription(&id(number)),
                1,
                BackupKind::Revision,
            )
            .await
            .unwrap();
    }
}

/// Runs every statement on reminder recipients.
async fn exercise_recipients(store: &Store) {
    recipients::a_recipient_is_claimed_updated_restored_and_removed(store).await;
    store
        .restore_recipient(&recipients::recipient(2), BackupState::BackedUp)
        .await
        .unwrap();
    store.recipients(None, 3).await.unwrap();
    recipients::a_queued_mail_has_one_id_and_one_sender(store).await;
}

/// Runs every statement on mail, using `count` topics starting at number `from`.
async fn exercise_mailbox(store: &Store, from: i64, count: i64) {
    let after = store.mailbox_usage().await.unwrap().last_seq;
    for number in from..from + count {
        let topic = number.to_string();
        mailbox::put(store, &topic, "1", number).await.unwrap();
        assert_eq!(mailbox::blobs(store, &topic, 0).await, ["1"]);
    }
    let post = mailbox::mail("a", "1", 0).post;
    store.publish_mail(&post, 0).await.unwrap();
    store.mail_after(after, 3, 0).await.unwrap();
    store.purge_mail(&from.to_string(), None).await.unwrap();
    assert!(store.expire_mail(mailbox::NOW).await.unwrap());
}

/// Runs every statement on ledgers, using `count` of them starting at number `from`.
async fn exercise_ledgers(store: &Store, from: u32, count: u32) {
    for number in from..from + count {
        let id = id(number);
        let entries = pay(store, number, "card:1", 500, 1).await.unwrap();
        store
            .merge_into_ledger(&id, &entries, BackupState::BackedUp)
            .await
            .unwrap();
        for entry in entries {
            let key = store::RecordKey::ledger_entry(&id, &entry.key);
            store
                .ledger_entry(
                    &id,
                    &minca_record::content_id::ContentId::of(entry.key.as_bytes()),
                )
                .await
                .unwrap();
            store.record_ids(key.kind, Some(&key.id), 3).await.unwrap();
            let ids = [key.id.clone()];
            store.record_states(key.kind, &ids).await.unwrap();
            store
                .pending_backups(Some(&key), 3, BackupFilter::WithoutDeletions)
                .await
                .unwrap();
            store
                .mark_backed_up(&key, 0, BackupKind::Revision)
                .await
                .unwrap();
        }
    }
}

/// Runs every statement on the audit log `count` times.
async fn exercise_audit_log(store: &Store, count: u64) {
    for number in 0..count {
        // Each call prunes the previous one.
        let audited_call = call(number, number * 2 * AUDIT_RETENTION_SECONDS);
        let started = store.begin_audit_entry(&audited_call).await.unwrap();
        store
            .finish_audit_entry(started, &outcome(0, true))
            .await
            .unwrap();
        store.audit_entries(Some(started), 5).await.unwrap();
        store.audit_entries_about("a subject", 0, 5).await.unwrap();
    }
}

/// Runs every statement on reviews, using subscription and carry space number `from`.
async fn exercise_reviews(store: &Store, from: u32, passed: ContentId) {
    let id = id(from);
    let carry_space = space(from);
    let withhold = withhold(1);
    let changes = [withhold, PassChange::Release, PassChange::Resume].map(|each| (passed, each));
    store
        .change_passes(&carry_space, &changes, 0)
        .await
        .unwrap();
    let account = account_of(&carry_space);
    let notice = QuotaNotice { since: 1, until: 2 };
    store.renew_quota_notice(&account, notice, 3).await.unwrap();

    store.request_reviews_for_space(&passed).await.unwrap();
    store.request_reviews_for_resized(0).await.unwrap();
    store
        .request_all_reviews("", Some(1), None, 3)
        .await
        .unwrap();

    store.record_usage(&id, 1, Some(1), None, 1).await.unwrap();
    store.usage_history(&id).await.unwrap();
    store.idle_deadline(&id).await.unwrap();
    store.postpone_idle_deadline(&id, 2).await.unwrap();
    store.record_syncs(&[passed, carry_space], 3).await.unwrap();
    store
        .recorded_readers(&[passed, carry_space])
        .await
        .unwrap();

    store.subscriptions_of(&account).await.unwrap();
    store.subscriptions_retaining(&passed, 3).await.unwrap();
    store.space_facts(&carry_space).await.unwrap();
    store.space_conditions(&[carry_space]).await.unwrap();
    store.apply_pause(&carry_space).await.unwrap();
    store.offline_spaces(&carry_space, 1).await.unwrap();
    store.pay_offline_time(&id, &[], &[], 1).await.unwrap();
    store.reader_keys(&carry_space).await.unwrap();
    store.deleted_at(&id, 1).await.unwrap();
    store
        .set_readers(&passed, &[(account, true)].into())
        .await
        .unwrap();
    store
        .deleted_revision(&store::RecordKey::subscription(&id))
        .await
        .unwrap();

    let due = store.due_reviews(1, 3).await.unwrap();
    for next_at in [Some(9), None] {
        store.finish_review(&due[0], next_at).await.unwrap();
    }
    store.prune_reviews(3).await.unwrap();
    store.shared_space_statuses(&[passed], 0).await.unwrap();
}

/// Runs every statement on references, using carry space number `from` with passes for the next
/// `count` spaces.
async fn exercise_hosting(store: &Store, from: u32, count: u32) {
    let lease = attach_and_lease(store, from, from).await;
    let carry_space = space(from);
    let passed = from + 1..from + 1 + count;
    for number in passed {
        let written = insert_batch(vec![pass_version(number, number.into())]);
        commit(store, &lease, carry_space, written).await;
        let changed = changed_pass(from, number, number.into());
        let is_waiting = (number - from).is_multiple_of(3);
        let target = PassTarget {
            is_waiting,
            ..pass_target(number)
        };

        let pending = store.changed_passes_in(&carry_space, 3).await.unwrap();
        assert_eq!(pending, std::slice::from_ref(&changed));
        assert_eq!(
            store
                .space_by_pass_key(&carry_space, &changed.key)
                .await
                .unwrap(),
            None
        );
        let keys = std::slice::from_ref(&changed.key);
        let versions = store.pass_versions(&carry_space, keys, None, 3).await;
        assert_eq!(versions.unwrap().len(), 1);

        apply_pass(store, &lease, &changed, Some(target)).await;
        assert_eq!(store.changed_passes(lease.shard, 3).await.unwrap(), []);
        assert!(store.references(&space(number)).await.unwrap().is_some());
    }

    exercise_stripping(store, &lease, from, count).await;
    let subscriptions = store.subscriptions_for(&carry_space).await.unwrap();
    assert_eq!(subscriptions.len(), 1);
    let usage = store.usage(&carry_space).await.unwrap();
    assert_eq!(usage.passed.len(), count as usize);
    let find_passed = |is_hosted| {
        let mut passed = usage.passed.iter();
        passed
            .find(|passed| (passed.state == PassState::Hosted) == is_hosted)
            .unwrap()
            .space
    };
    let waiting = [find_passed(false)];
    let written = store.admit_passes(&carry_space, &waiting);
    written.await.unwrap();

    exercise_reviews(store, from, find_passed(true)).await;
    exercise_payers(store, &lease, from, find_passed(true)).await;

    for target in [
        SuspensionTarget::Space(space(from + 1)),
        SuspensionTarget::Address([10, 0, 0, 1].into()),
    ] {
        for is_suspended in [true, false] {
            assert!(store.set_suspended(&target, is_suspended).await.unwrap());
            assert_eq!(store.is_suspended(&target).await.unwrap(), is_suspended);
            store.suspensions(None, 3).await.unwrap();
        }
    }

    store
        .track_quota_reached(&carry_space, true, 1)
        .await
        .unwrap();
    store.has_unclaimed_spaces().await.unwrap();
    store.restore_phases().await.unwrap();
    store
        .orphan_unclaimed_spaces(DeletionPermit::FOR_TESTS, 0, 3)
        .await
        .unwrap();
    let limit = store::RateLimit::per_day(9);
    store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap();

    for scope in [
        store::Scope::Subscription(id(from)),
        store::Scope::Space(space(u32::MAX)),
    ] {
        store.has_pending(scope).await.unwrap();
    }
    for space in [None, Some(carry_space)] {
        let changes = store.pending_changes(lease.holder, space, 3).await.unwrap();
        store.complete_changes(&[changes[0].id]).await.unwrap();
    }

    remove_pass(store, &lease, from, from + 1, 0).await;
    let existing = store.subscription(&id(from)).await.unwrap().unwrap();
    let deleted = store.delete_subscription(
        DeletionPermit::FOR_TESTS,
        &existing.id,
        existing.revision,
        0,
    );
    assert!(deleted.await.unwrap());
    for space in store.orphaned_spaces(lease.shard, 0, 1_000).await.unwrap() {
        let started = store
            .begin_deleting_orphan(DeletionPermit::FOR_TESTS, &lease, &space, 0)
            .await;
        assert!(started.unwrap());
        store.delete_rows(&lease, &space).await.unwrap();
        store.finish_deleting(&lease, &space).await.unwrap();
    }

    store
        .mark_backed_up(
            &store::RecordKey::subscription(&existing.id),
            existing.revision,
            BackupKind::Deletion,
        )
        .await
        .unwrap();
    let backups = [(Subscription::new(existing.id, 0), None)];
    store.restore_subscriptions(&backups).await.unwrap();
    for kind in store::RecordKind::ALL {
        store.record_ids(kind, None, 3).await.unwrap();
    }
}

/// Runs the statements that open a space and charge its payer.
async fn exercise_payers(store: &Store, lease: &Lease, from: u32, passed: ContentId) {
    let carry_space = space(from);
    let payer = &store.payers(&passed).await.unwrap()[0].subscription;
    store.load_size(&carry_space).await.unwrap().unwrap();
    store
        .small_payer_lists(&[passed, carry_space])
        .await
        .unwrap();
    store
        .carry_space_states(&[passed, carry_space])
        .await
        .unwrap();

    store.access_ids(&carry_space).await.unwrap();
    store.queue_unrecorded_passes(&carry_space).await.unwrap();
    store.spaces_waiting_since(lease.shard, 0, 3).await.unwrap();
    store
        .expire_waiting(DeletionPermit::FOR_TESTS, lease, &carry_space, 0)
        .await
        .unwrap();
    let unchanged = [changed_pass(from, from + 1, 0)];
    store
        .dequeue_passes(lease, &carry_space, &unchanged, true)
        .await
        .unwrap();

    let request = |space| store::StorageRequest {
        payer,
        space,
        limit: 1 << 30,
        paid_plan_ended_at: Some(1),
        ignores_pending_files_below: 0,
        may_slow: true,
        slack: 0,
        bytes: 1_000,
        may_overdraw: false,
    };
    let room = store.reserve_storage(request(carry_space)).await.unwrap();
    let remaining = store.reserve_storage(request(passed)).await.unwrap();
    assert!(
        remaining.bytes <= room.bytes - 1_000,
        "the first reservation counts"
    );

    store.take_over_storage(&payer.id, &passed).await.unwrap();
    let file = minca_record::files::FileRef {
        id: minca_record::files::FileId::from_bytes([1; 32]),
        size: 1,
    };
    store.uncounted_files(&passed, [file].into()).await.unwrap();
    store.limited_payers(1, None, 10).await.unwrap();
    store.stored_size(&passed).await.unwrap();
    store
        .add_usage(&[(payer.id, Default::default())])
        .await
        .unwrap();
    store.recent_usage(&payer.id).await.unwrap();
}

/// Adds and removes a pass for a carry space, and then strips its non-system collections.
async fn exercise_stripping(store: &Store, lease: &Lease, from: u32, count: u32) {
    let space_id = space(from);
    let other = from + count + 2;
    attach_and_lease(store, other, other).await;
    add_pass(store, lease, other, &pass_target(from)).await;
    let number = u64::from(from) * 1_000;
    let others = (number..number + 5).map(version);
    commit(store, lease, space_id, insert_batch(others.collect())).await;
    store.bytes_used(&space_id).await.unwrap();
    remove_pass(store, lease, other, from, 0).await;
    let found = store.spaces_to_strip(lease.shard, 0, 9).await;
    assert_eq!(found.unwrap(), [space_id]);
    store.bytes_used(&space_id).await.unwrap();
    while !store
        .strip(DeletionPermit::FOR_TESTS, lease, &space_id, 0)
        .await
        .unwrap()
    {}
    assert_eq!(store.removed_versions(&space_id).await.unwrap().len(), 5);
}

/// Closes the store, because statistics are only guaranteed to reach the views once their
/// connection ends.
async fn flush_statistics(store: &Store, session: &mut SqlSession) {
    store.close().await;
    session
        .wait_until(
            "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'holdfast')",
        )
        .await;
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn every_data_table_is_accessed_by_index() {
    let server = Server::start();
    let store = migrate_and_open(&server, 1).await;
    let mut session = SqlSession::connect(&server).await;
    let (space_id, lease) = host_space(&store, 1).await;

    exercise_spaces(&store, space_id, &lease, 0, 1_500).await;
    exercise_files(&store, space_id, &lease, 5_000, 20).await;
    exercise_subscriptions(&store, 0, 20).await;
    exercise_recipients(&store).await;
    exercise_ledgers(&store, 100, 20).await;
    exercise_audit_log(&store, 20).await;
    exercise_mailbox(&store, 0, 20).await;
    exercise_hosting(&store, 6_000, 20).await;
    wallet::an_amount_has_one_invoice_until_that_is_deleted(&store).await;
    wallet::transfers_change_by_revision_and_are_listed_by_amount(&store).await;
    deferrals::a_deferred_record_is_listed_until_it_is_merged(&store).await;
    crate::conformance::scrub::a_ledger_keeps_its_latest_listing(&store).await;
    store.space_listing(&space_id).await.unwrap();
    store.remains_after(1).await.unwrap();
    store.unhost_space(&lease, &space_id).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store
        .acquire_lease(lease.shard, holder(2), AN_HOUR)
        .await
        .unwrap();

    flush_statistics(&store, &mut session).await;
    let searched = sqlx::query(
        "SELECT regexp_replace(relname, '_[0-9]+$', ''), max(seq_scan), sum(idx_scan)::bigint
         FROM pg_stat_user_tables
         WHERE relname NOT IN ('deployment', 'watermark', '_sqlx_migrations',
             'schema_compatibility', 'workers', 'processes', 'worker_usage',
             'bucket_pause', 'flush_requests', 'console_sessions', 'pending_accounts',
             'bucket_listings')
         GROUP BY 1",
    )
    .fetch_all(&mut session.0)
    .await
    .unwrap();

    assert_eq!(searched.len(), 55);
    let counts = searched
        .iter()
        .map(|row| (row.get(0), row.get(1), row.get(2)));
    let is_wrong = |(table, seq_scans, index_scans): &(String, i64, i64)| {
        *seq_scans > migration_scans(table) || *index_scans == 0
    };
    let wrong: Vec<_> = counts.filter(is_wrong).collect();
    assert_eq!(wrong, [], "(table, sequential scans, index scans)");
}

/// The number of sequential scans that the migrations cause: one per index.
fn migration_scans(table: &str) -> i64 {
    match table {
        // Migration 5 also reads it once.
        "segments" => 2,
        "spaces" => 17,
        "subscriptions" => 7,
        "mail" | "wallet_records" => 5,
        "files" | "outbox" | "recipients" => 4,
        "versions" | "passes" | "hosted_links" | "decisions" | "ledger_entries" => 3,
        "carry_spaces" | "reviews" | "usage_history" | "quota_notices" | "space_users" => 2,
        "audit_log" => 3,
        "accepted_requests" | "changed_passes" => 2,
        "payer_usage" | "waiting" | "deferred_spaces" | "queued_mails" => 2,
        "collections" | "accounts" | "notes" | "store_writers" => 2,
        _ => 1,
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn plans_made_for_empty_tables_stay_efficient_when_they_fill() {
    const TOUCHED: u64 = 10;
    const STORED: u64 = 5_000;
    // Unflushed versions are read in pages of 1,000, and some Postgres versions look up the space's
    // row for each of them.
    const MAX_TUPLES_READ: i64 = 1_000 + 50 * TOUCHED as i64;
    let server = Server::with_settings(&["autovacuum=off"]);
    // A single connection, so that its first plans stay cached.
    let options = PostgresOptions::new(&server.url(), 1, AN_HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = open_store(&options).await;
    let mut session = SqlSession::connect(&server).await;
    let (space_id, lease) = host_space(&store, 1).await;
    for other in 2..200 {
        store.host_space(&lease, &new_space(other)).await.unwrap();
    }

    for round in 0..2 {
        exercise_spaces(&store, space_id, &lease, round * 100, TOUCHED).await;
        exercise_files(&store, space_id, &lease, 500 + round * 100, TOUCHED).await;
    }

    exercise_subscriptions(&store, 0, 2_000).await;
    exercise_ledgers(&store, 7_000, 200).await;
    exercise_mailbox(&store, 1_000, 200).await;
    exercise_hosting(&store, 5_000, TOUCHED as u32).await;

    // Add background data: one carry space with passes for 200 spaces.
    let lease_of_many = attach_and_lease(&store, 6_000, 6_000).await;
    for passed in 6_001..6_201 {
        add_pass(&store, &lease_of_many, 6_000, &pass_target(passed)).await;
    }
    commit(
        &store,
        &lease,
        space_id,
        batch_with_files(1_000..1_000 + STORED),
    )
    .await;
    let numbers = 100_000..102_000;
    let rarely_used_tables = Batch {
        embargoed: numbers.clone().map(|number| version(number).id).collect(),
        waiting: waiting_writes(50, 2_000),
        ..insert_batch(numbers.map(version).collect())
    };
    let (other, _) = host_space(&store, 2).await;
    commit(&store, &lease, other, rarely_used_tables).await;

    // Pending statistics are flushed by the first statement that runs at least a second later.
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    store.host_property("did").await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    session.run("SELECT pg_stat_reset()").await;

    exercise_spaces(&store, space_id, &lease, 10_000, TOUCHED).await;
    exercise_files(&store, space_id, &lease, 11_000, TOUCHED).await;
    exercise_subscriptions(&store, 3_000, TOUCHED as u32).await;
    exercise_ledgers(&store, 8_000, TOUCHED as u32).await;
    exercise_mailbox(&store, 2_000, TOUCHED as i64).await;
    exercise_hosting(&store, 5_500, TOUCHED as u32).await;
    for passed in 6_100..6_100 + TOUCHED as u32 {
        add_pass(&store, &lease_of_many, 6_000, &pass_target(passed)).await;
    }

    flush_statistics(&store, &mut session).await;
    let read: Vec<(String, i64)> = sqlx::query_as(
        "SELECT indexrelname::text, idx_tup_read FROM pg_stat_user_indexes WHERE idx_scan > 0",
    )
    .fetch_all(&mut session.0)
    .await
    .unwrap();
    assert!(read.len() > 10);

    let limit = |index: &str| match index {
        // The search for resized spaces reads a whole page of them, by design.
        "spaces_pkey" => MAX_TUPLES_READ + 1_000,
        _ => MAX_TUPLES_READ,
    };
    let excessive: Vec<_> = read
        .iter()
        .filter(|(index, tuples)| *tuples > limit(index))
        .collect();
    assert!(excessive.is_empty(), "read too many entries: {excessive:?}");
}

/// Runs every statement of a recovery on one page of `count` spaces, starting at number `from`.
async fn exercise_recovery(store: &Store, leases: &[Lease], from: u32, count: u32) {
    let backup = |number| BackedUpSpace {
        space: new_space(number),
        revision: u64::from(count),
        last_written_at: 0,
        by_operator: true,
    };
    let backups: Vec<_> = (from..from + count).map(backup).collect();
    let ids: Vec<_> = backups.iter().map(|backup| backup.space.space).collect();
    let limit = ids.len();

    let first = store.invalidate_spaces(leases, None, limit).await.unwrap();
    let second = store.invalidate_spaces(leases, Some(first), limit);
    second.await.unwrap();
    store.unknown_spaces(&ids).await.unwrap();
    store.tombstones(&ids).await.unwrap();
    let selection = SpacesToRestore::UnknownAndKept;
    let scheduled = store.schedule_restores_in_shards(leases, &backups, selection);
    assert_eq!(scheduled.await.unwrap(), u64::from(count));
    store.update_stale_spaces(leases, &backups).await.unwrap();
    let states = store.space_recovery_states(Some(ids[0]), limit);
    states.await.unwrap();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn a_page_of_a_recovery_reads_only_its_own_rows() {
    const PAGE: u32 = 10;
    const STORED: u32 = 3_000;
    let server = Server::with_settings(&["autovacuum=off"]);
    // A single connection, so that the plans that it made for empty tables stay cached.
    let options = PostgresOptions::new(&server.url(), 1, AN_HOUR).unwrap();
    migrate(&options, Some(4)).await.unwrap();
    let store = open_store(&options).await;
    let mut session = SqlSession::connect(&server).await;
    let shards = [0, 1, 2, 3].map(store::Shard);
    let leases = store.acquire_leases(holder(1), &shards, AN_HOUR).await;
    let leases = leases.unwrap();
    exercise_recovery(&store, &leases, 0, PAGE).await;
    exercise_recovery(&store, &leases, PAGE, STORED).await;
    let fill = "UPDATE spaces SET restore_priority = NULL, is_hosted = false;
        INSERT INTO flush_queue (space, version, since, in_bucket)
            SELECT space, 1, now(), true FROM spaces;
        INSERT INTO replaced_segments (space, counter, writer, name)
            SELECT space, 1, substring(id FOR 16), '' FROM spaces";
    session.run(fill).await;
    // Pending statistics are flushed by the first statement that runs at least a second later.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    store.host_property("did").await.unwrap();
    session.run("SELECT 1").await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    session.run("SELECT pg_stat_reset()").await;

    exercise_recovery(&store, &leases, 1_000, PAGE).await;
    flush_statistics(&store, &mut session).await;
    let read: Vec<(String, i64)> = sqlx::query_as(
        "SELECT indexrelname::text, idx_tup_read FROM pg_stat_user_indexes
         UNION ALL SELECT relname::text, seq_tup_read FROM pg_stat_user_tables",
    )
    .fetch_all(&mut session.0)
    .await
    .unwrap();
    let most = read.iter().max_by_key(|(_, tuples)| *tuples).unwrap();
    assert!((1..i64::from(50 * PAGE)).contains(&most.1), "{most:?}");

    // The invalidation covered two pages, and the merge cleared the flags of one more.
    let counts = "SELECT (SELECT count(*) FROM replaced_segments) = 2990
        AND (SELECT count(*) FROM flush_queue WHERE in_bucket) = 2980";
    assert!(session.is_true(counts).await);
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn an_export_reads_each_row_a_few_times_with_plans_made_for_empty_tables() {
    const STORED: u64 = 5_000;
    let server = Server::with_settings(&["autovacuum=off"]);
    let options = PostgresOptions::new(&server.url(), 1, AN_HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = open_store(&options).await;
    let mut session = SqlSession::connect(&server).await;

    for (number, count) in [(1, 1), (2, STORED)] {
        let (space, lease) = host_space(&store, number).await;
        let rows: Vec<_> = (0..count).map(version).collect();
        commit(&store, &lease, space, insert_batch(rows.clone())).await;
        let export = store::SpaceExport::start(&store, &space).await.unwrap();
        let edit = |(row, number): (&rows::VersionRow, u64)| rows::VersionRow {
            key: row.key.clone(),
            ..version(number)
        };
        let mut edits = insert_batch(rows.iter().zip(count..).map(edit).collect());
        edits.drop_bodies = rows.iter().map(|row| row.id).collect();
        commit(&store, &lease, space, edits).await;
        let exported = futures::StreamExt::count(export.versions()).await;
        assert_eq!(exported as u64, 2 * count);
    }

    flush_statistics(&store, &mut session).await;
    let read = sqlx::query_scalar("SELECT sum(idx_tup_read)::bigint FROM pg_stat_user_indexes");
    let read: i64 = read.fetch_one(&mut session.0).await.unwrap();
    assert!(read < 50 * STORED as i64, "{read} index entries");
}
