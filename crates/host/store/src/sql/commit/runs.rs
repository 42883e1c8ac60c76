//! Updates the runs of collections (ranges of consecutive items, with their sums) during a commit.
//!
//! An item belongs to the last run that starts at or before it, or else to the first run. New
//! versions nearly always belong to the last run, which the commit's lookup has read already.

use std::collections::BTreeMap;

use minca_sync::item::Item;
use minca_sync::run::{self, MAX_RUN_ITEMS, Span};
use minca_sync::shallow::{Depth, Sums};

use crate::codec::{decode_item_key, item, item_key, span_bounds, sum_columns};
use crate::error::{StoreResult, corrupt};
use crate::sql::dialect::Sql;
use crate::sql::list::{List, ListStatement};
use crate::sql::row::Row;
use crate::sql::transaction::Transaction;

/// A space number and a collection number.
pub(super) type CollectionNumber = (i64, i32);

/// A map from each item to what it adds to its collection's full and shallow sums. For a stored
/// item whose body is added or dropped, the value is the change in those sums.
pub(super) type ItemSums = BTreeMap<Item, Sums>;

/// A row of `runs`. A collection is divided into runs by its full set of items. The shallow set
/// uses the same boundaries, so one row has the sums of both sets.
#[derive(Clone, Copy)]
pub(super) struct StoredRun {
    first: Item,
    sums: Sums,
}

impl StoredRun {
    /// Decodes the columns `first`, `items`, `sum` and `shallow`, starting at `index`.
    pub(super) fn decode(row: &Row, index: usize) -> StoreResult<StoredRun> {
        Ok(StoredRun {
            first: decode_item_key(row.get(index)?)?,
            sums: row.sums(index + 1)?,
        })
    }
}

/// Selects the runs that contain the requested items. The last two columns say whether the run is
/// its collection's first, and where the next run starts.
const CONTAINING_RUNS: &str = "SELECT r.space, r.collection, r.first, r.items, r.sum, r.shallow,
        (SELECT b.first FROM runs b
         WHERE b.space = r.space AND b.collection = r.collection AND b.first < r.first
         ORDER BY b.first DESC LIMIT 1) IS NULL,
        (SELECT a.first FROM runs a
         WHERE a.space = r.space AND a.collection = r.collection AND a.first > r.first
         ORDER BY a.first LIMIT 1)
    FROM (
        SELECT /*postgres*/ DISTINCT /*end*/ requested.space, requested.collection, coalesce(
            (SELECT b.first FROM runs b
             WHERE b.space = requested.space AND b.collection = requested.collection
                 AND b.first <= requested.item
             ORDER BY b.first DESC LIMIT 1),
            (SELECT a.first FROM runs a
             WHERE a.space = requested.space AND a.collection = requested.collection
             ORDER BY a.first LIMIT 1)
        ) AS first
        FROM $rows
    ) AS selected
    INNER JOIN runs r
        ON r.space = selected.space AND r.collection = selected.collection AND r.first = selected.first";

/// Selects the items in each requested span (a range of a collection's items), and whether each
/// item is in the shallow set.
const SPAN_ITEMS: Sql = Sql::PerDatabase {
    postgres: concat!(
        "SELECT requested.position, v.timestamp, v.id, v.is_shallow FROM $rows ",
        crate::sql::dialect::postgres_span_items!()
    ),
    sqlite: "SELECT requested.position, v.timestamp, v.id, v.always_shallow OR v.body IS NOT NULL
        FROM $rows CROSS JOIN versions v INDEXED BY versions_by_item
        WHERE v.space = requested.space AND v.collection = requested.collection
            AND (v.timestamp, v.id) >= (requested.from_time, requested.from_id)
            AND (v.timestamp, v.id) < (requested.to_time, requested.to_id)",
};

const UPDATE: &str = "UPDATE runs AS r
    SET items = requested.items, sum = requested.sum, shallow = requested.shallow
    FROM $rows
    WHERE r.space = requested.space AND r.collection = requested.collection
        AND r.first = requested.first";

/// The changes to the `runs` table that result from a group of batches for distinct spaces.
#[derive(Default)]
pub(super) struct RunWrites {
    /// The changes to existing collections, which [`RunWrites::resolve`] turns into rows to write.
    pending: BTreeMap<CollectionNumber, PendingCollection>,
    /// The items for which the run that contains them must still be read from the database.
    to_locate: Vec<(CollectionNumber, Item)>,
    inserted: Vec<(CollectionNumber, StoredRun)>,
    updated: Vec<(CollectionNumber, StoredRun)>,
    deleted: Vec<(CollectionNumber, StoredRun)>,
}

struct PendingCollection {
    items: ItemSums,
    /// The runs that contain the changed items, keyed by each run's first item. Each value has the
    /// run's sums and its span, the range of items that the run covers. The span is needed only to
    /// split a run that has grown beyond [`MAX_RUN_ITEMS`], so it may be `None` for a run that
    /// cannot grow that long in this commit.
    runs: BTreeMap<Item, (Sums, Option<Span>)>,
}

/// A run that has exceeded [`MAX_RUN_ITEMS`].
struct LongRun {
    collection: CollectionNumber,
    run: StoredRun,
    span: Span,
}

impl RunWrites {
    /// Adds the items of a new collection.
    pub(super) fn add_collection(&mut self, collection: CollectionNumber, items: &ItemSums) {
        let runs = split(items).into_iter();
        self.inserted.extend(runs.map(|run| (collection, run)));
    }

    /// Adds changes to an existing collection. `last` is the collection's last run, if the commit's
    /// lookup has read it.
    pub(super) fn add_items(
        &mut self,
        collection: CollectionNumber,
        last: Option<&StoredRun>,
        items: ItemSums,
    ) {
        let mut runs = BTreeMap::new();
        let earlier = items.keys();
        let earlier = earlier.take_while(|item| last.is_none_or(|last| **item < last.first));
        self.to_locate
            .extend(earlier.map(|item| (collection, *item)));
        if let Some(last) = last.filter(|last| items.range(last.first..).next().is_some()) {
            runs.insert(last.first, (last.sums, None));
            if last.sums.at(Depth::Full).count() + items.len() as u64 > MAX_RUN_ITEMS as u64 {
                self.to_locate.push((collection, last.first));
            }
        }
        self.pending
            .insert(collection, PendingCollection { items, runs });
    }

    /// Reads the affected runs that the commit's lookup has not read, applies the pending changes
    /// to their sums, and splits each run that has grown too long. Call this method before the
    /// commit writes to `versions`, because a split reads the run's old items from that table.
    pub(super) async fn resolve(&mut self, tx: &mut Transaction<'_>) -> StoreResult<()> {
        let mut pending = std::mem::take(&mut self.pending);
        for row in tx.fetch_rows(&locate(&self.to_locate)).await? {
            let run = StoredRun::decode(&row, 2)?;
            let next: Option<&[u8]> = row.get(7)?;
            let span = Span {
                from: (!row.get::<bool>(6)?).then_some(run.first),
                to: next.map(decode_item_key).transpose()?,
            };
            if let Some(pending) = pending.get_mut(&(row.get(0)?, row.get(1)?)) {
                pending.runs.insert(run.first, (run.sums, Some(span)));
            }
        }

        let mut long = Vec::new();
        for (&collection, PendingCollection { items, runs }) in &mut pending {
            for (item, change) in &*items {
                let start = runs.range(..=item).next_back().or(runs.first_key_value());
                let start = start.map(|(start, _)| *start);
                let run = start.and_then(|start| runs.get_mut(&start));
                let (sums, _) = run.ok_or_else(|| corrupt("a collection has no runs"))?;
                sums.merge(change);
            }

            for (&first, &(sums, span)) in &*runs {
                let run = StoredRun { first, sums };
                match span.filter(|_| sums.at(Depth::Full).count() > MAX_RUN_ITEMS as u64) {
                    Some(span) => long.push(LongRun {
                        collection,
                        run,
                        span,
                    }),
                    None => self.updated.push((collection, run)),
                }
            }
        }

        let mut contents = vec![ItemSums::new(); long.len()];
        for row in tx.fetch_rows(&span_items(&long)).await? {
            let item = item(row.get(1)?, row.get(2)?)?;
            let sums = Sums::for_version(&item.id, row.get(3)?);
            contents[row.position(long.len())?].insert(item, sums);
        }

        for (long, mut items) in long.iter().zip(contents) {
            let changes = pending.get(&long.collection).into_iter();
            let changes = changes.flat_map(|pending| &pending.items);
            for (item, change) in changes.filter(|(item, _)| long.span.contains(item)) {
                items.entry(*item).or_default().merge(change);
            }
            self.replace(long, split(&items));
        }
        Ok(())
    }

    fn replace(&mut self, old: &LongRun, new: Vec<StoredRun>) {
        if new.iter().all(|run| run.first != old.run.first) {
            self.deleted.push((old.collection, old.run));
        }
        for run in new {
            if run.first == old.run.first {
                self.updated.push((old.collection, run))
            } else {
                self.inserted.push((old.collection, run))
            }
        }
    }

    pub(super) fn statements(&self) -> [ListStatement<'_>; 3] {
        let keys = |runs| {
            List::<(CollectionNumber, StoredRun)>::of(runs)
                .with("space", |((space, _), _)| *space)
                .with("collection", |((_, collection), _)| *collection)
                .with("first", |(_, run)| item_key(&run.first))
        };
        [
            keys(&self.deleted).delete_from("runs"),
            with_sums(keys(&self.updated), |(_, run)| &run.sums).statement(UPDATE),
            with_sums(keys(&self.inserted), |(_, run)| &run.sums).insert_into("runs"),
        ]
    }
}

/// Adds the columns `items`, `sum` and `shallow`.
pub(super) fn with_sums<R>(list: List<'_, R>, sums: fn(&R) -> &Sums) -> List<'_, R> {
    list.with("items", |row| sum_columns(sums(row)).0)
        .with("sum", |row| sum_columns(sums(row)).1)
        .with("shallow", |row| sum_columns(sums(row)).2)
}

fn locate(items: &[(CollectionNumber, Item)]) -> ListStatement<'_> {
    List::of(items)
        .with("space", |((space, _), _)| *space)
        .with("collection", |((_, collection), _)| *collection)
        .with("item", |(_, item)| item_key(item))
        .statement(CONTAINING_RUNS)
}

fn span_items(runs: &[LongRun]) -> ListStatement<'_> {
    List::of(runs)
        .with_position()
        .with("space", |run| run.collection.0)
        .with("collection", |run| run.collection.1)
        .with("from_time", |run| span_bounds(&run.span).0.0)
        .with("from_id", |run| span_bounds(&run.span).0.1)
        .with("to_time", |run| span_bounds(&run.span).1.0)
        .with("to_id", |run| span_bounds(&run.span).1.1)
        .statement(SPAN_ITEMS)
}

/// This module's queries, for the tests of query plans.
#[cfg(test)]
pub(super) fn queries() -> [ListStatement<'static>; 2] {
    [locate(&[]), span_items(&[])]
}

/// Splits items into runs.
fn split(items: &ItemSums) -> Vec<StoredRun> {
    let keys: Vec<Item> = items.keys().copied().collect();
    let mut values = items.values();
    let runs = run::split_into_runs(&keys).filter_map(|piece| {
        let mut sums = Sums::default();
        values
            .by_ref()
            .take(piece.len())
            .for_each(|item_sums| sums.merge(item_sums));
        let first = *piece.first()?;
        Some(StoredRun { first, sums })
    });
    runs.collect()
}
