//! Every step of the store that writes, cut at every statement of it.
//!
//! This stands for a process that is killed between any two statements as well: Postgres
//! hears all that came before, and then that the connection is closed, whoever closed it.

use std::fmt::Debug;
use std::sync::Arc;

use engine::rows::{Batch, VersionRow};
use store::postgres::PostgresOptions;
use store::{Lease, NewSpace, SegmentRow, StoreError, TakeLease};

use super::{Meddler, batch_for, migrated, opened};
use crate::conformance::files_model::{file, names};
use crate::conformance::model::{
    Model, as_edit, commit, did, keeping, stub, version, waiting_writes,
};
use crate::conformance::{AN_HOUR, Database, carry, holder, lease_for, new_space, space};
use testkit::postgres_server::Server;
use testkit::postgres_server::proxy::{Cut, Proxy};

const WRITER: [u8; 16] = [5; 16];

/// Gives all that is stored.
const EVERYTHING: &str = "CREATE FUNCTION everything() RETURNS text LANGUAGE plpgsql AS $$
    DECLARE name text; rows text; found text := '';
    BEGIN
        FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'public' ORDER BY 1 LOOP
            EXECUTE format('SELECT string_agg(t::text, chr(10) ORDER BY t::text) FROM %I t', name)
                INTO rows;
            found := found || name || chr(10) || coalesce(rows, '') || chr(10);
        END LOOP;
        RETURN found;
    END $$";

/// Takes away all but the leases, so that the next attempt finds nothing.
const EMPTY: &str = "DO $$
    DECLARE name text;
    BEGIN
        FOR name IN SELECT table_name FROM information_schema.columns
            WHERE table_schema = 'public' AND column_name = 'space' LOOP
            EXECUTE format('DELETE FROM %I', name);
        END LOOP;
        DELETE FROM host_facts;
        DELETE FROM subscriptions;
        DELETE FROM accepted_requests;
        DELETE FROM rate_limits;
        DELETE FROM audited_calls;
        DELETE FROM carry_spaces;
        DELETE FROM changed_passes;
        DELETE FROM forgotten_subscriptions;
    END $$";

/// A store, and the way to its server that is cut.
pub(crate) struct Cuts {
    store: Arc<dyn Database>,
    proxy: Proxy,
    meddler: Meddler,
    _server: Server,
}

impl Cuts {
    pub(crate) async fn start() -> Cuts {
        let server = Server::start();
        let mut meddler = Meddler::at(&server).await;
        let store = migrated(&server, 1).await;
        meddler.run(EVERYTHING).await;
        Cuts {
            store,
            proxy: Proxy::start(&server),
            meddler,
            _server: server,
        }
    }

    async fn everything(&mut self) -> String {
        let found = sqlx::query_scalar("SELECT everything()").fetch_one(&mut self.meddler.0);
        found.await.unwrap()
    }

    /// Makes a step with its connection cut before its first statement, before its second and
    /// so on until none is left, and then after each. Each time everything is either as it was
    /// or as `check` has it, and is so once the step is made again.
    pub(crate) async fn everywhere<P>(
        &mut self,
        prepare: impl AsyncFn(&dyn Database) -> P,
        step: impl AsyncFn(&dyn Database, &P) -> Result<(), StoreError>,
        check: impl AsyncFn(&dyn Database, &P),
    ) {
        for cut in [Cut::Before, Cut::After] {
            let (landed, last) = self.at_each(cut, &prepare, &step, &check).await;
            // The last statement does all of it, and only its answer can be lost.
            let expected: &[u32] = if cut == Cut::After { &[last] } else { &[] };
            assert_eq!(landed, expected, "cut {cut:?}");
        }
    }

    /// As [`Cuts::everywhere`], for a step of several transactions: what each of them leaves
    /// passes `check` as well.
    pub(crate) async fn between_and_within<P>(
        &mut self,
        prepare: impl AsyncFn(&dyn Database) -> P,
        step: impl AsyncFn(&dyn Database, &P) -> Result<(), StoreError>,
        check: impl AsyncFn(&dyn Database, &P),
    ) {
        for cut in [Cut::Before, Cut::After] {
            let (landed, last) = self.at_each(cut, &prepare, &step, &check).await;
            assert!(landed.len() > 1 && landed.iter().all(|cut| *cut <= last));
        }
    }

    /// Cuts the step off at each of its statements. Gives back those where something of it was
    /// there afterwards, and the last of all.
    async fn at_each<P>(
        &mut self,
        cut: Cut,
        prepare: &impl AsyncFn(&dyn Database) -> P,
        step: &impl AsyncFn(&dyn Database, &P) -> Result<(), StoreError>,
        check: &impl AsyncFn(&dyn Database, &P),
    ) -> (Vec<u32>, u32) {
        let store = Arc::clone(&self.store);
        let options = PostgresOptions::new(&self.proxy.url(), 1, AN_HOUR).unwrap();
        let cut_off = opened(&options).await;
        let mut landed = Vec::new();
        let mut statement = 1;
        loop {
            self.meddler.run(EMPTY).await;
            let prepared = prepare(&*store).await;
            // Has it make a connection, which is no part of the step.
            cut_off.host_fact("any").await.unwrap();
            let before = self.everything().await;
            self.proxy.cut_at(statement, cut);
            let answer = step(&*cut_off, &prepared).await;
            if !self.proxy.has_cut() {
                answer.unwrap();
                check(&*store, &prepared).await;
                break;
            }
            assert!(
                matches!(answer, Err(StoreError::Unavailable(_))),
                "cut {cut:?} {statement}: {answer:?}"
            );
            if self.everything().await != before {
                landed.push(statement);
                check(&*store, &prepared).await;
            }
            step(&*store, &prepared).await.unwrap();
            check(&*store, &prepared).await;
            statement += 1;
        }
        assert!(statement > 1);
        (landed, statement - 1)
    }
}

/// Two spaces, and batches for them that write all that a batch can.
struct Commit {
    lease: Lease,
    models: [Model; 2],
    batches: [Batch; 2],
}

/// `held` versions are there before, beside those that lose or gain a body.
async fn prepare_commit(store: &dyn Database, held: u64) -> Commit {
    let (mut models, mut lease) = ([Model::default(), Model::default()], None);
    for (number, model) in (0..).zip(&mut models) {
        let (space, taken) = carry(store, number).await;
        let held = (100..100 + held).map(version);
        let batch = Batch {
            files: vec![names(version(1).id, &[file(1), file(2)])],
            waiting: waiting_writes(0, 2),
            ..keeping(
                [version(1), stub(2)]
                    .map(as_edit)
                    .into_iter()
                    .chain(held)
                    .collect(),
            )
        };
        model.apply(&batch);
        commit(store, &taken, space, batch).await;
        lease = Some(taken);
    }
    let with_a_note = VersionRow {
        collection: "tasks".to_owned(),
        proof: Some(b"note".to_vec()),
        root: did(1),
        ..version(4)
    };
    let batch = Batch {
        fill: vec![(version(2).id, b"body of 2".to_vec())],
        drop_bodies: vec![version(1).id],
        read_key: Some(did(0)),
        files: vec![names(version(2).id, &[file(2), file(3)])],
        waiting: waiting_writes(1, 2),
        ..keeping(vec![version(3), with_a_note])
    };
    Commit {
        lease: lease.unwrap(),
        models,
        batches: [batch, keeping(vec![version(5)])],
    }
}

async fn cut_commits(held: u64) {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| prepare_commit(store, held).await,
        async |store, Commit { lease, batches, .. }| {
            let [one, other] = batches.clone();
            let both = [batch_for(space(0), one), batch_for(space(1), other)].concat();
            // One that landed and is told again is cut out as held already.
            store.commit(lease, &both).await.map(drop)
        },
        async |store, prepared| {
            for (number, (model, batch)) in (0..).zip(prepared.models.iter().zip(&prepared.batches))
            {
                let mut model = model.clone();
                model.apply(batch);
                model.check(store, space(number)).await;
            }
            let door = store.door(&space(0)).await.unwrap().unwrap();
            assert_eq!(door.read_key, Some(did(0)));
        },
    )
    .await;
}

#[tokio::test]
async fn a_commit_cut_at_any_statement_is_there_whole_or_not_at_all() {
    cut_commits(0).await;
}

/// With as many versions as make the commit cut runs in two: a few statements more.
#[tokio::test]
async fn a_commit_that_cuts_runs_cut_at_any_statement_is_there_whole_or_not_at_all() {
    if std::env::var_os("HOLDFAST_SLOW_TESTS").is_none() {
        return;
    }
    cut_commits(minca_sync::run::RUN_ITEMS as u64).await;
}

async fn is_carried(store: &dyn Database, expected: Option<&NewSpace>) {
    let carried = store.carried(None, 10).await.unwrap();
    let found = carried.into_iter().map(|row| NewSpace {
        space: row.space,
        constitution: row.constitution,
        read_key: row.read_key,
    });
    assert!(found.eq(expected.cloned()));
}

#[tokio::test]
async fn holding_a_space_and_holding_it_no_more_cut_at_any_statement_is_done_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| lease_for(store, space(1)).await,
        async |store, lease| store.carry(lease, &new_space(1)).await.map(drop),
        async |store, _| is_carried(store, Some(&new_space(1))).await,
    )
    .await;
    let changed = NewSpace {
        read_key: Some(did(1)),
        ..new_space(1)
    };
    cuts.everywhere(
        async |store| carry(store, 1).await.1,
        async |store, lease| store.carry(lease, &changed).await.map(drop),
        async |store, _| is_carried(store, Some(&changed)).await,
    )
    .await;
    cuts.everywhere(
        async |store| carry(store, 1).await.1,
        async |store, lease| store.stop_carrying(lease, &space(1)).await.map(drop),
        async |store, _| is_carried(store, None).await,
    )
    .await;
}

#[tokio::test]
async fn a_store_writer_cut_at_any_statement_is_made_and_announced_or_not() {
    let is = async |store: &dyn Database, lease: &Lease, announced| {
        let found = store.store_writer(lease, &space(1), [6; 16]).await.unwrap();
        assert_eq!((found.id, found.announced), (WRITER, announced));
    };
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| carry(store, 1).await.1,
        async |store, lease| {
            let made = store.store_writer(lease, &space(1), WRITER).await;
            made.map(drop)
        },
        async |store, lease| is(store, lease, false).await,
    )
    .await;
    cuts.everywhere(
        async |store| {
            let (held, lease) = carry(store, 1).await;
            store.store_writer(&lease, &held, WRITER).await.unwrap();
            lease
        },
        async |store, lease| store.mark_writer_announced(lease, &space(1), WRITER).await,
        async |store, lease| is(store, lease, true).await,
    )
    .await;
}

#[tokio::test]
async fn a_segment_cut_at_any_statement_is_recorded_or_not_and_all_it_lacks_waits_for_another() {
    let segment = SegmentRow {
        writer: WRITER,
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1_000,
        versions: vec![version(1).id, version(2).id],
    };
    let mut cuts = Cuts::start().await;
    cuts.between_and_within(
        async |store| {
            let (held, lease) = carry(store, 1).await;
            store.store_writer(&lease, &held, WRITER).await.unwrap();
            let versions = vec![version(1), stub(2), version(3)];
            commit(store, &lease, held, keeping(versions)).await;
            // Its segment has the stub, so it waits for another.
            let fill = Batch {
                fill: vec![(version(2).id, b"body of 2".to_vec())],
                ..Batch::default()
            };
            commit(store, &lease, held, fill).await;
            lease
        },
        async |store, lease| store.record_segment(lease, &space(1), &segment).await,
        async |store, lease| {
            let held = space(1);
            let waiting = store.unsegmented(&held, usize::MAX).await.unwrap();
            let mut waiting: Vec<_> = waiting.iter().map(|version| version.id).collect();
            // Cut after it was recorded, what it has may go into another too.
            waiting.retain(|id| *id != version(1).id);
            assert_eq!(waiting, [version(2).id, version(3).id]);
            assert_eq!(
                store.spaces_to_segment(lease.shard, 9).await.unwrap(),
                [held]
            );
            let segments = store.segments(&held).await.unwrap();
            assert_eq!(segments, std::slice::from_ref(&segment));
            let writer = store.store_writer(lease, &held, WRITER).await.unwrap();
            assert_eq!(writer.last_counter, 1);
        },
    )
    .await;
}

#[tokio::test]
async fn a_space_whose_last_segment_was_cut_off_stops_waiting_for_another() {
    let segment = SegmentRow {
        writer: WRITER,
        counter: 1,
        name: "000001-0011223344556677.seg".to_owned(),
        bytes: 1_000,
        versions: vec![version(1).id],
    };
    let mut cuts = Cuts::start().await;
    cuts.between_and_within(
        async |store| {
            let (held, lease) = carry(store, 1).await;
            store.store_writer(&lease, &held, WRITER).await.unwrap();
            commit(store, &lease, held, keeping(vec![version(1)])).await;
            lease
        },
        async |store, lease| store.record_segment(lease, &space(1), &segment).await,
        async |store, lease| {
            let waiting = store.unsegmented(&space(1), usize::MAX).await.unwrap();
            store.none_to_segment(lease, &space(1)).await.unwrap();
            let listed = store.spaces_to_segment(lease.shard, 9).await.unwrap();
            assert_eq!(listed.is_empty(), waiting.is_empty());
        },
    )
    .await;
}

/// Takes a lease that nobody has, for an hour.
async fn take(store: &dyn Database, number: u8) -> Result<Lease, StoreError> {
    let shard = store.shard_of(&space(1));
    match store.take_lease(shard, holder(number), AN_HOUR).await? {
        TakeLease::Taken(lease) => Ok(lease),
        other => panic!("expected a lease, got {other:?}"),
    }
}

fn is_equal<T: PartialEq + Debug>(found: T, expected: T) {
    assert_eq!(found, expected);
}

#[tokio::test]
async fn a_lease_cut_at_any_statement_is_taken_prolonged_and_given_back_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |store| {
            let before = take(store, 1).await.unwrap();
            store.release_lease(&before).await.unwrap();
            before.term
        },
        async |store, _| take(store, 1).await.map(drop),
        // Whoever has it is given it again under its term.
        async |store, before| is_equal(take(store, 1).await.unwrap().term, before + 1),
    )
    .await;
    cuts.everywhere(
        async |store| take(store, 1).await.unwrap(),
        async |store, lease| store.renew_lease(lease, 3 * AN_HOUR).await,
        async |store, lease| {
            let asked = store.take_lease(lease.shard, holder(2), AN_HOUR).await;
            let Ok(TakeLease::HeldByOther { runs_out_in }) = asked else {
                panic!("expected another's, got {asked:?}");
            };
            assert!(runs_out_in > 2 * AN_HOUR);
        },
    )
    .await;
    cuts.everywhere(
        async |store| take(store, 1).await.unwrap(),
        async |store, lease| match store.release_lease(lease).await {
            // Given back already.
            Err(StoreError::Fenced) => Ok(()),
            other => other,
        },
        async |store, _| {
            let others = take(store, 2).await.unwrap();
            store.release_lease(&others).await.unwrap();
        },
    )
    .await;
}

#[tokio::test]
async fn a_fact_about_the_host_cut_at_any_statement_is_kept_or_not() {
    let mut cuts = Cuts::start().await;
    cuts.everywhere(
        async |_| (),
        async |store, ()| store.keep_host_fact("name", "value").await.map(drop),
        async |store, ()| {
            let kept = store.host_fact("name").await.unwrap();
            assert_eq!(kept.as_deref(), Some("value"));
        },
    )
    .await;
}
