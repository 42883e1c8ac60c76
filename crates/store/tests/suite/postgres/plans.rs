//! Tests that no statement has to go through a table: there is an index for each, and it is
//! the one used, whatever Postgres thought of the tables when it planned.

use std::ops::Range;
use std::time::Duration;

use engine::rows::{Batch, Wanted};
use hosting::policy::Policy;
use hosting::room::Fullness;
use hosting::subscription::Subscription;
use hosting::sweep::Overdue;
use minca_record::content_id::ContentId;
use minca_record::files::{FileId, NamedFile};
use minca_sync::item::Item;
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use sqlx::Row;
use store::postgres::{PostgresOptions, migrate};
use store::{
    AUDIT_SECONDS, AskedSpace, AuditTrail, Lease, LostSpace, Replacement, SegmentKey, SegmentRow,
    Store, Subscriptions, Suspended, Written,
};

use super::{Meddler, migrated, opened};
use crate::conformance::audit::{call, end};
use crate::conformance::files_model::names;
use crate::conformance::hosting::{ask, ask_no_more, asked, attached, noted, pass, read};
use crate::conformance::model::{commit, keeping, stub, version, waiting_writes};
use crate::conformance::subscriptions::{at_revision, id, request, write};
use crate::conformance::{AN_HOUR, Database, carry, holder, new_space, space};
use testkit::postgres_server::Server;

/// Runs every statement there is about a space, naming `count` versions from `from` on.
async fn take_every_step(store: &dyn Store, held: ContentId, lease: &Lease, from: u64, count: u64) {
    let mut rows: Vec<_> = (from..from + count).map(version).collect();
    let a_stub = stub(from + count);
    rows.push(a_stub.clone());
    rows[1].proof = Some(b"note".to_vec());
    let ids: Vec<_> = rows.iter().map(|row| row.id).collect();
    let keys: Vec<_> = rows.iter().map(|row| row.key.clone()).collect();
    let dropped = rows[0].id;
    let wanted = Wanted {
        versions: ids.clone(),
        records: keys,
        bodies: ids.clone(),
        ..Wanted::default()
    };
    // As a host does, and so that the first plans are made while there is nothing at all.
    store.open(&held).await.unwrap();
    store.read(&held, &wanted).await.unwrap();
    store.versions(&held, &ids, 1_000).await.unwrap();
    commit(store, lease, held, keeping(rows)).await;
    let changes = Batch {
        fill: vec![(a_stub.id, b"body".to_vec())],
        drop_bodies: vec![dropped],
        ..keeping(vec![version(from + count + 1)])
    };
    commit(store, lease, held, changes).await;
    store.carry(lease, &new_space(1)).await.unwrap();
    store.carried(Some(held), 10).await.unwrap();
    store.door(&held).await.unwrap();
    store.open(&held).await.unwrap();
    store.read(&held, &wanted).await.unwrap();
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
        store.items(&held, "notes", depth, &spans).await.unwrap();
    }
    store
        .runs(&held, &["notes".to_owned()], Depth::Full)
        .await
        .unwrap();
    store.versions(&held, &ids, 1_000).await.unwrap();
    store.spaces_to_segment(lease.shard, 10).await.unwrap();
    store.behind(&[lease.shard], 10).await.unwrap();
    let lost = LostSpace {
        space: new_space(from as u32 + 2),
        revision: 1,
        written: from,
        by_operator: true,
    };
    let lost_id = lost.space.space;
    store.carry_lost(lease, &[lost], false).await.unwrap();
    store.spaces_to_restore(lease.shard, 10).await.unwrap();
    store.spaces_to_list(lease.shard, 10).await.unwrap();
    store.mark_listed(lease, &held, from).await.unwrap();
    store.mark_restored(lease, &lost_id).await.unwrap();
    store.mark_proven(lease, &held, true).await.unwrap();
    store.backlog(&held).await.unwrap();
    store.unlisted(&held).await.unwrap();
    store.unsegmented(&held, 1_000).await.unwrap();
    store.store_writer(lease, &held, [7; 16]).await.unwrap();
    store
        .mark_writer_announced(lease, &held, [7; 16])
        .await
        .unwrap();
    let segment = SegmentRow {
        writer: [7; 16],
        counter: from + 1,
        name: format!("{from:06}-0000000000000000.seg"),
        bytes: 1,
        versions: ids,
    };
    store.record_segment(lease, &held, &segment).await.unwrap();
    store.store_writers(&held).await.unwrap();
    store.segments(&held).await.unwrap();
    store.segment_keys(&held).await.unwrap();
    let replacement = Replacement {
        new: vec![SegmentRow {
            counter: from + 2,
            ..segment.clone()
        }],
        old: vec![SegmentKey {
            writer: segment.writer,
            counter: segment.counter,
            name: segment.name,
        }],
        dropped: store.dropped_bodies(&held).await.unwrap(),
    };
    let no_time = Duration::ZERO;
    let waiting = store.spaces_to_compact(lease.shard, no_time, 10).await;
    assert!(waiting.unwrap().contains(&held));
    store
        .replace_segments(lease, &held, &replacement)
        .await
        .unwrap();
    store.replaced_segments(&held).await.unwrap();
    store.mark_compacted(lease, &held).await.unwrap();
    store.keep_host_fact("did", "one").await.unwrap();
    store.renew_lease(lease, AN_HOUR).await.unwrap();
}

/// A file by a number, of any number a different one.
fn file(number: u64) -> NamedFile {
    let id = ContentId::of(&number.to_be_bytes());
    NamedFile {
        id: FileId::from_bytes(*id.digest()),
        size: 1 + number,
    }
}

/// Keeps versions that name a file each.
fn naming(versions: Range<u64>) -> Batch {
    let files = versions.clone();
    let files = files.map(|number| names(version(number).id, &[file(number)]));
    Batch {
        files: files.collect(),
        ..keeping(versions.map(version).collect())
    }
}

/// Runs every statement there is about files, for `count` versions from `from` on.
async fn take_every_step_of_files(
    store: &dyn Store,
    held: ContentId,
    lease: &Lease,
    from: u64,
    count: u64,
) {
    let (writer, upload) = ([7; 16], "upload");
    store.files_to_fetch(&held, None, 10).await.unwrap();
    commit(store, lease, held, naming(from..from + count)).await;
    for number in from..from + count {
        let file = file(number);
        let begun = store.begin_file(lease, &held, &file, writer, Some(upload));
        assert!(begun.await.unwrap());
        let noted = store.note_file_part(lease, &held, &file, upload, 0, "tag");
        assert!(noted.await.unwrap());
        assert!(store.file_upload(&held, &file).await.unwrap().is_some());
    }
    let wanted = store.files_to_fetch(&held, None, 5).await.unwrap();
    let after = wanted.files.last();
    store.files_to_fetch(&held, after, 5).await.unwrap();
    for number in from..from + count {
        let file = file(number);
        let kept = store.keep_file(lease, &held, &file, writer).await;
        assert!(kept.unwrap());
        assert!(store.kept_file(&held, &file.id).await.unwrap().is_some());
    }
    withhold_and_release(store, held, lease, from + 1_000_000, count).await;
    let kept = store.kept_files(&held, None, 5).await.unwrap();
    let after = kept.last().map(|kept| kept.named.id);
    store.kept_files(&held, after, 5).await.unwrap();
    let lost = file(from);
    store.lose_file(lease, &held, &lost.id).await.unwrap();
    let drops = Batch {
        drop_bodies: (from..from + count).map(|it| version(it).id).collect(),
        ..Batch::default()
    };
    commit(store, lease, held, drops).await;
    let waiting = store
        .spaces_with_dropped_files(lease.shard, u64::MAX, 10)
        .await;
    assert_eq!(waiting.unwrap(), [held]);
    let begun = store
        .begin_deleting_files(lease, &held, u64::MAX, 1_000)
        .await;
    let gone: Vec<_> = begun.unwrap().iter().map(|file| file.named).collect();
    assert_eq!(gone.len() as u64, count);
    let ended = store.end_deleting_files(lease, &held, &gone).await;
    ended.unwrap();
}

/// The same about versions whose files are withheld.
async fn withhold_and_release(
    store: &dyn Store,
    held: ContentId,
    lease: &Lease,
    from: u64,
    count: u64,
) {
    let numbers = from..from + count;
    let ids: Vec<ContentId> = numbers.clone().map(|it| version(it).id).collect();
    let withheld = Batch {
        withheld: ids.clone(),
        waiting: waiting_writes(from / count, count),
        ..keeping(numbers.clone().map(version).collect())
    };
    commit(store, lease, held, withheld).await;
    let wanted = Wanted {
        waiting: ids.clone(),
        ..Wanted::default()
    };
    assert!(!store.read(&held, &wanted).await.unwrap().waiting.is_empty());
    let page = store.withheld(&held, None, 5).await.unwrap();
    assert_eq!(page, ids[..5]);
    let page = store.withheld(&held, page.last(), 5).await.unwrap();
    assert_eq!(page, ids[5..10]);
    let released = numbers.map(|it| names(version(it).id, &[file(it)]));
    let released = Batch {
        released: released.collect(),
        ..Batch::default()
    };
    commit(store, lease, held, released).await;
    let drops = Batch {
        drop_bodies: ids,
        ..Batch::default()
    };
    commit(store, lease, held, drops).await;
}

/// Runs every statement there is about subscriptions, for `count` from number `from` on.
async fn take_every_step_of_subscriptions(store: &dyn Subscriptions, from: u32, count: u32) {
    let policy = Policy::paid();
    let times = Overdue::at(&policy, policy.grace_seconds + 1).unwrap();
    let times = Overdue {
        made_before: u64::MAX,
        ..times
    };
    for number in from..from + count {
        let asked = request(number.into(), number.into());
        let known = store.has_accepted(&asked.key, 0).await;
        assert!(!known.unwrap());
        for (revision, replaces) in [(0, None), (1, Some(0))] {
            let next = at_revision(number, revision);
            let asked = replaces.map(|_| &asked);
            let written = write(store, &next, replaces, asked).await;
            assert_eq!(written.unwrap(), Written::Now);
        }
        assert!(store.subscription(&id(number)).await.unwrap().is_some());
        let page = store.overdue_subscriptions(&times, None, 3).await.unwrap();
        let page = store.overdue_subscriptions(&times, page.last(), 3).await;
        page.unwrap();
        store.subscriptions_to_document(None, 3).await.unwrap();
        store.mark_documented(&id(number), 1).await.unwrap();
    }
}

/// Runs every statement there is about the operator's calls, `count` times.
async fn take_every_step_of_the_audit(store: &dyn AuditTrail, count: u64) {
    for number in 0..count {
        // Each has one forgotten.
        let asked = call(number, number * 2 * AUDIT_SECONDS);
        let begun = store.begin_call(&asked).await.unwrap();
        store.end_call(begun, &end(0, true)).await.unwrap();
        store.audited_calls(Some(begun), 5).await.unwrap();
    }
}

/// Runs every statement there is about who asks for what: one carry space, number `from`, with passes
/// for `count` spaces after it.
async fn take_every_step_of_hosting(store: &dyn Database, from: u32, count: u32) {
    let lease = attached(store, from, from).await;
    let carry_space = space(from);
    let passed = from + 1..from + 1 + count;
    for number in passed {
        let written = keeping(vec![pass(number, number.into())]);
        commit(store, &lease, carry_space, written).await;
        let note = noted(from, number, number.into());
        let waits = (number - from).is_multiple_of(3);
        let asked = AskedSpace {
            waits,
            ..asked(number)
        };
        let pending = store.changed_passes_of(&carry_space, 3).await.unwrap();
        assert_eq!(pending, std::slice::from_ref(&note));
        assert_eq!(
            store
                .space_by_pass_key(&carry_space, &note.key)
                .await
                .unwrap(),
            None
        );
        read(store, &lease, &note, Some(asked)).await;
        assert_eq!(store.changed_passes(lease.shard, 3).await.unwrap(), []);
        assert!(store.why_held(&space(number)).await.unwrap().is_some());
    }
    narrow(store, &lease, from, count).await;
    let of = store.subscriptions_of(&carry_space).await.unwrap();
    assert_eq!(of.len(), 1);
    let taken = store.room_taken(&carry_space).await.unwrap();
    assert_eq!(taken.passed.len(), count as usize);
    let place = |is_carried| {
        let mut passed = taken.passed.iter();
        passed.find(|it| it.is_carried == is_carried).unwrap().space
    };
    let (frozen, waiting) = ([place(true)], [place(false)]);
    assert_eq!(store.with_room(&place(true)).await.unwrap().len(), 1);
    let written = store.write_room(&carry_space, &waiting, &frozen, Fullness::FarOver);
    written.await.unwrap();
    for quota in [None, Some(1)] {
        let page = store.carry_spaces_to_measure(quota, None, 3).await;
        page.unwrap();
    }
    for whom in [
        Suspended::Space(space(from + 1)),
        Suspended::Address([10, 0, 0, 1].into()),
    ] {
        for is_suspended in [true, false] {
            assert!(store.suspend(&whom, is_suspended).await.unwrap());
            assert_eq!(store.is_suspended(&whom).await.unwrap(), is_suspended);
            store.suspended(None, 3).await.unwrap();
        }
    }
    store.track_full(&carry_space, true, 1).await.unwrap();
    store.has_unexplained().await.unwrap();
    store.knows_all_reasons().await.unwrap();
    store.give_up_unexplained(0, 3).await.unwrap();
    let limit = store::RateLimit::per_day(9);
    store.charge_rate_limit(&[1; 32], limit, 0).await.unwrap();
    let control = store.control();
    for scope in [
        store::Scope::Subscription(id(from)),
        store::Scope::Space(space(u32::MAX)),
    ] {
        control.has_pending(scope).await.unwrap();
    }
    for space in [None, Some(carry_space)] {
        let changes = control
            .pending_changes(lease.holder, space, 3)
            .await
            .unwrap();
        control.complete_changes(&[changes[0].id]).await.unwrap();
    }
    ask_no_more(store, &lease, from, from + 1, 0).await;
    let there = store.subscription(&id(from)).await.unwrap().unwrap();
    let forgotten = store.forget_subscription(&there.id, there.revision, 0);
    assert!(forgotten.await.unwrap());
    for space in store.spaces_given_up(lease.shard, 0, 1_000).await.unwrap() {
        let begun = store.begin_deleting_given_up(&lease, &space, 0).await;
        assert!(begun.unwrap());
        while !store.delete_some(&lease, &space).await.unwrap() {}
        store.end_deleting(&lease, &space).await.unwrap();
    }
    assert!(!store.documents_to_delete(3).await.unwrap().is_empty());
    store
        .mark_document_deleted(&there.id, there.revision)
        .await
        .unwrap();
    let documented = [(Subscription::new(there.id, 0), None)];
    store.restore_subscriptions(&documented).await.unwrap();
}

/// Has a carry space passed by another, and then no more, and removes what is in it beside its own.
async fn narrow(store: &dyn Database, lease: &Lease, from: u32, count: u32) {
    let (held, other) = (space(from), from + count + 2);
    attached(store, other, other).await;
    ask(store, lease, other, &asked(from)).await;
    let number = u64::from(from) * 1_000;
    let others = (number..number + 5).map(version);
    commit(store, lease, held, keeping(others.collect())).await;
    store.bytes_taken(&held).await.unwrap();
    ask_no_more(store, lease, other, from, 0).await;
    let found = store.spaces_to_narrow(lease.shard, 0, 9).await;
    assert_eq!(found.unwrap(), [held]);
    store.bytes_taken(&held).await.unwrap();
    while !store.narrow(lease, &held, 0).await.unwrap() {}
    assert_eq!(store.removed_versions(&held).await.unwrap().len(), 5);
}

/// Counts reach the views at the latest when the connections end.
async fn let_counts_arrive(store: &dyn Store, meddler: &mut Meddler) {
    store.close().await;
    meddler
        .wait_until(
            "SELECT NOT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'holdfast')",
        )
        .await;
}

#[tokio::test]
async fn every_table_of_entries_is_searched_by_an_index() {
    let server = Server::start();
    let store = migrated(&server, 1).await;
    let mut meddler = Meddler::at(&server).await;
    let (held, lease) = carry(&*store, 1).await;
    take_every_step(&*store, held, &lease, 0, 1_500).await;
    take_every_step_of_files(&*store, held, &lease, 5_000, 20).await;
    take_every_step_of_subscriptions(&*store, 0, 20).await;
    take_every_step_of_the_audit(&*store, 20).await;
    take_every_step_of_hosting(&*store, 6_000, 20).await;
    store.stop_carrying(&lease, &held).await.unwrap();
    store.release_lease(&lease).await.unwrap();
    store
        .take_lease(lease.shard, holder(2), AN_HOUR)
        .await
        .unwrap();
    let_counts_arrive(&*store, &mut meddler).await;
    let searched = sqlx::query(
        "SELECT relname::text, seq_scan, idx_scan FROM pg_stat_user_tables
         WHERE relname NOT IN ('deployment', 'watermark', '_sqlx_migrations',
             'schema_compatibility', 'workers',
             'bucket_pause', 'flush_requests')",
    )
    .fetch_all(&mut meddler.0)
    .await
    .unwrap();
    assert_eq!(searched.len(), 33);
    for row in searched {
        let table: String = row.get(0);
        let (gone_through, by_index): (i64, i64) = (row.get(1), row.get(2));
        // Making an index goes through the table once.
        assert!(
            gone_through <= indexes_of(&table),
            "{table} is gone through {gone_through} times"
        );
        assert!(by_index > 0, "{table} was not searched at all");
    }
}

/// How many indexes the migrations make.
fn indexes_of(table: &str) -> i64 {
    match table {
        "versions" => 3,
        // One migration goes through what is there, to check it and to fill a column,
        // one to find files, and one to check it again.
        "spaces" => 14 + 4,
        "subscriptions" => 5,
        // One finds those of which parts are there.
        "files" => 4 + 1,
        // One checks a new column.
        "carry_spaces" => 4 + 1,
        "passes" => 3,
        "outbox" => 4,
        // One copies the write counts.
        "leases" => 1 + 1,
        "accepted_requests" | "audited_calls" | "changed_passes" | "suspended" => 2,
        "collections" | "accounts" | "notes" | "store_writers" | "replaced_segments" => 2,
        _ => 1,
    }
}

#[tokio::test]
async fn what_was_planned_for_empty_tables_reads_no_more_once_they_are_full() {
    const NAMED: u64 = 10;
    const STORED: u64 = 5_000;
    // What waits for a segment is read by pages of 1,000, for each of which some versions of Postgres
    // look up the space's row.
    const MOST_READ: i64 = 1_000 + 50 * NAMED as i64;
    let server = Server::with(&["autovacuum=off"]);
    // One connection keeps what it planned first.
    let options = PostgresOptions::new(&server.url(), 1, AN_HOUR).unwrap();
    migrate(&options, Some(1)).await.unwrap();
    let store = opened(&options).await;
    let mut meddler = Meddler::at(&server).await;
    let (held, lease) = carry(&*store, 1).await;
    for other in 2..200 {
        store.carry(&lease, &new_space(other)).await.unwrap();
    }
    for round in 0..2 {
        take_every_step(&*store, held, &lease, round * 100, NAMED).await;
        take_every_step_of_files(&*store, held, &lease, 500 + round * 100, NAMED).await;
    }
    take_every_step_of_subscriptions(&*store, 0, 2_000).await;
    take_every_step_of_hosting(&*store, 5_000, NAMED as u32).await;
    // Others ask for much, and one carry space for 200 spaces.
    let lease_of_many = attached(&*store, 6_000, 6_000).await;
    for passed in 6_001..6_201 {
        ask(&*store, &lease_of_many, 6_000, &asked(passed)).await;
    }
    commit(&*store, &lease, held, naming(1_000..1_000 + STORED)).await;
    // What was counted so far arrives within a second of the next statement at the latest.
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    store.host_fact("did").await.unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    meddler.run("SELECT pg_stat_reset()").await;
    take_every_step(&*store, held, &lease, 10_000, NAMED).await;
    take_every_step_of_files(&*store, held, &lease, 11_000, NAMED).await;
    take_every_step_of_subscriptions(&*store, 3_000, NAMED as u32).await;
    take_every_step_of_hosting(&*store, 5_500, NAMED as u32).await;
    for passed in 6_100..6_100 + NAMED as u32 {
        ask(&*store, &lease_of_many, 6_000, &asked(passed)).await;
    }
    let_counts_arrive(&*store, &mut meddler).await;
    let read: Vec<(String, i64)> = sqlx::query_as(
        "SELECT indexrelname::text, idx_tup_read FROM pg_stat_user_indexes WHERE idx_scan > 0",
    )
    .fetch_all(&mut meddler.0)
    .await
    .unwrap();
    assert!(read.len() > 10);
    let too_much: Vec<_> = read.iter().filter(|(_, it)| *it > MOST_READ).collect();
    assert!(too_much.is_empty(), "read too many entries: {too_much:?}");
}
