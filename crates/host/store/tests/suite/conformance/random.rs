//! Random, concurrent and cancelled commits, checked against the reference model.

use minca_record::content_id::ContentId;
use minca_sync::run::MAX_RUN_ITEMS;
use minca_sync::shallow::Depth;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rows::{Batch, RecordRow, VersionRow};
use store::{SpaceBatch, Store};

use super::model::{Model, collection_runs, commit, did, insert_batch, version};
use super::{host_space, new_space};

const COLLECTIONS: [&str; 4] = ["notes", "tasks", "sys.role", "ü"];

/// A version with a random timestamp and fields of random length.
fn random_version(rng: &mut StdRng, number: u64, history: &[VersionRow]) -> VersionRow {
    // Most versions go to one collection, so that its runs are split.
    let collection = COLLECTIONS[rng.random_range(0..12_usize).saturating_sub(8)];
    let previous = history.get(rng.random_range(0..history.len() + 20));
    let bytes = |rng: &mut StdRng| vec![rng.random(); rng.random_range(0..300)];
    VersionRow {
        collection: collection.to_owned(),
        timestamp: rng.random_range(0..5_000),
        key: previous.map_or(format!("key{number}"), |row| row.key.clone()),
        seq: previous.map_or(0, |row| row.seq + 1),
        genesis: previous.map(|row| row.genesis.unwrap_or(row.id)),
        root: did(rng.random_range(0..2)),
        retain: rng.random_bool(0.1),
        deleted: rng.random_bool(0.05),
        envelope: bytes(rng),
        proof: rng.random_bool(0.5).then(|| vec![rng.random_range(0..20)]),
        body: rng.random_bool(0.7).then(|| bytes(rng)),
        ..version(number)
    }
}

fn random_batch(rng: &mut StdRng, model: &Model, next: &mut u64) -> Batch {
    let history: Vec<VersionRow> = model.versions.values().take(200).cloned().collect();
    let mut batch = Batch::default();
    for _ in 0..rng.random_range(0..300) {
        let row = random_version(rng, *next, &history);
        *next += 1;
        if rng.random_bool(0.8) {
            let first = rng.random_bool(0.5).then_some(row.genesis).flatten();
            batch.records.retain(|record| record.key != row.key);
            batch.records.push(RecordRow {
                key: row.key.clone(),
                current: row.id,
                first,
            });
        }
        batch.inserts.push(row);
    }
    for row in model.versions.values() {
        if row.body.is_some() && rng.random_bool(0.02) {
            batch.drop_bodies.push(row.id);
        } else if !row.is_whole() && rng.random_bool(0.05) {
            batch
                .add_bodies
                .push((row.id, vec![9; rng.random_range(0..500)]));
        }
    }
    batch
}

pub(crate) async fn random_batches_match_the_model(store: &Store) {
    for seed in 0..3 {
        let mut rng = StdRng::seed_from_u64(seed);
        let numbers = [seed as u32 * 2, seed as u32 * 2 + 1];
        let mut spaces: Vec<(ContentId, Model)> = Vec::new();
        let mut lease = None;
        for number in numbers {
            let (space_id, current) = host_space(store, number).await;
            lease = Some(current);
            spaces.push((space_id, Model::default()));
        }
        let lease = lease.unwrap();
        let mut next = seed << 32;
        for round in 0..25 {
            let mut batches = Vec::new();
            for (space, model) in &mut spaces {
                let batch = random_batch(&mut rng, model, &mut next);
                model.apply(&batch);
                batches.push(SpaceBatch::new(*space, batch));
            }
            let results = store.commit(&[lease], &batches).await.unwrap();
            for result in results {
                result.unwrap_or_else(|error| panic!("seed {seed}, round {round}: {error}"));
            }
            if round % 6 == 0 || round == 24 {
                for (space, model) in &spaces {
                    model.check(store, *space).await;
                }
            }
        }
        let runs = collection_runs(store, spaces[0].0, "notes").await;
        assert!(runs.len() > 2, "the runs were never split");
    }
}

pub(crate) async fn runs_are_split_when_they_grow_at_the_end_front_or_middle(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let mut model = Model::default();

    let at = |number: u64, timestamp: u64| VersionRow {
        timestamp,
        ..version(number)
    };
    let run = MAX_RUN_ITEMS as u64;
    let first_run: Vec<_> = (0..run).map(|n| at(n, 1_000_000 + n)).collect();
    // The run is now full; append one more item.
    let one_more = vec![at(run, 1_000_000 + run)];
    let before_all: Vec<_> = (0..3 * run).map(|n| at(10_000 + n, 5_000 - n)).collect();
    let inside: Vec<_> = (0..2 * run)
        .map(|n| at(20_000 + n, 1_000_000 + n / 4))
        .collect();
    let one_before_all = vec![at(30_000, 0)];

    let lengths = [1, 2];
    for (index, rows) in [first_run, one_more, before_all, inside, one_before_all]
        .into_iter()
        .enumerate()
    {
        let batch = insert_batch(rows);
        model.apply(&batch);
        commit(store, &lease, space_id, batch).await;
        model.check(store, space_id).await;
        if let Some(length) = lengths.get(index) {
            assert_eq!(
                collection_runs(store, space_id, "notes").await.len(),
                *length
            );
        }
    }

    // A run is split in half.
    let (other, _) = host_space(store, 2).await;
    commit(
        store,
        &lease,
        other,
        insert_batch((0..=run).map(version).collect()),
    )
    .await;
    let halves = collection_runs(store, other, "notes").await;
    let counts: Vec<u64> = halves.iter().map(|run| run.sum.count()).collect();
    assert_eq!(counts, [run / 2, run / 2 + 1]);
}

pub(crate) async fn readers_never_see_a_partial_commit(store: &Store) {
    const ROUNDS: u64 = 60;
    const VERSIONS_PER_ROUND: u64 = 40;
    let (space_id, lease) = host_space(store, 1).await;
    let rows = |round: u64| -> Vec<VersionRow> {
        let spread = |index: u64| VersionRow {
            collection: COLLECTIONS[index as usize % 2].to_owned(),
            ..version(round * VERSIONS_PER_ROUND + index)
        };
        (0..VERSIONS_PER_ROUND).map(spread).collect()
    };

    let writer = async {
        for round in 0..ROUNDS {
            commit(store, &lease, space_id, insert_batch(rows(round))).await;
        }
    };

    let reader = async {
        let mut seen = 0;
        while seen < ROUNDS * VERSIONS_PER_ROUND {
            let opened = store.open_space(&space_id).await.unwrap().unwrap();
            let counts: Vec<u64> = opened
                .sums
                .iter()
                .map(|(_, sum)| sum.at(Depth::Full).count())
                .collect();
            let count: u64 = counts.iter().sum();
            assert!(
                count >= seen && count.is_multiple_of(VERSIONS_PER_ROUND),
                "{counts:?}"
            );
            assert!(
                counts
                    .iter()
                    .all(|collection_count| collection_count * 2 == count),
                "{counts:?}"
            );
            seen = count;

            if let Some(last) = count
                .checked_div(VERSIONS_PER_ROUND)
                .and_then(|rounds| rounds.checked_sub(1))
            {
                let ids: Vec<ContentId> = rows(last).iter().map(|row| row.id).collect();
                let returned = store.versions(&space_id, &ids, usize::MAX).await.unwrap();
                assert_eq!(returned.len() as u64, VERSIONS_PER_ROUND);
            }
        }
    };

    tokio::join!(writer, reader);
}

pub(crate) async fn a_cancelled_commit_is_atomic(store: &Store) {
    let (space_id, lease) = host_space(store, 1).await;
    let mut model = Model::default();
    let mut committed = 0;
    let mut aborted = 0;
    for round in 0..80 {
        let batch = insert_batch((0..50).map(|index| version(round * 100 + index)).collect());
        let batches = [SpaceBatch::new(space_id, batch)];
        let committing = store.commit(std::slice::from_ref(&lease), &batches);
        // Cancel the commit after a varying number of polls.
        tokio::select! {
            biased;
            () = after_polls(round % 40) => {}
            results = committing => results.unwrap().into_iter().for_each(Result::unwrap),
        }
        let first = store
            .versions(&space_id, &[version(round * 100).id], 0)
            .await
            .unwrap();
        // The cancelled commit may still be in flight; the space's next write is ordered after it.
        store.host_space(&lease, &new_space(1)).await.unwrap();
        let settled = store
            .versions(&space_id, &[version(round * 100).id], 0)
            .await
            .unwrap();
        assert!(first.len() <= settled.len());
        if settled.is_empty() {
            aborted += 1;
        } else {
            committed += 1;
            model.apply(&batches[0].batch);
        }
    }
    model.check(store, space_id).await;
    assert!(
        committed > 0 && aborted > 0,
        "{committed} committed, {aborted} aborted"
    );
}

/// Completes on poll number `count`. It never wakes the task itself.
async fn after_polls(count: u64) {
    let mut remaining = count;
    std::future::poll_fn(|_| {
        remaining = remaining.saturating_sub(1);
        if remaining == 0 {
            std::task::Poll::Ready(())
        } else {
            std::task::Poll::Pending
        }
    })
    .await;
}
