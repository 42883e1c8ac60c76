//! The dumb model: all versions in a map, everything else worked out anew.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, LazyLock};

use engine::rows::{
    Batch, RecordRow, StoredVersion, VersionRow, WaitingRow, WaitingWrites, Wanted,
};
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_sync::item::Item;
use minca_sync::run::{RUN_ITEMS, Run, Span};
use minca_sync::shallow::{Depth, Sums};
use minca_sync::sum::Sum;
use store::{SpaceBatch, Store};

use super::files_model::FilesModel;

/// Parsed once, since that costs more than all else here.
static DIDS: LazyLock<[Did; 2]> = LazyLock::new(|| {
    [
        "did:key:zDnaed8DYZ8Hx21hjLc7fE9TXMkDUV65S3ys8HtLrnPC1piwd",
        "did:key:zDnaes7SHHEzJcR4LfXNL8UjSMWQ3VMFfQiv6vZzoxgkaCNqt",
    ]
    .map(|text| Did::parse(text).unwrap())
});

/// A DID by a number.
pub(crate) fn did(number: usize) -> Did {
    DIDS[number % DIDS.len()]
}

/// A whole first version of a record of its own in `notes`, by a number.
pub(crate) fn version(number: u64) -> VersionRow {
    VersionRow {
        id: ContentId::of(&number.to_be_bytes()),
        collection: "notes".to_owned(),
        timestamp: 1_700_000_000 + number,
        key: format!("key{number}"),
        seq: 0,
        genesis: None,
        root: did(number as usize),
        retain: false,
        deleted: false,
        envelope: format!("{{\"number\":{number}}}").into_bytes(),
        proof: None,
        body: Some(format!("body of {number}").into_bytes()),
    }
}

/// As [`version`], without its body.
pub(crate) fn stub(number: u64) -> VersionRow {
    VersionRow {
        body: None,
        ..version(number)
    }
}

/// Makes a version an edit, which is in the shallow set only while it has its body.
pub(crate) fn as_edit(row: VersionRow) -> VersionRow {
    VersionRow {
        seq: 1,
        genesis: Some(ContentId::of(row.key.as_bytes())),
        ..row
    }
}

/// A head of the record of one version.
pub(crate) fn head(version: &VersionRow) -> RecordRow {
    RecordRow {
        key: version.key.clone(),
        current: version.id,
        first: None,
    }
}

/// A batch that keeps versions, each the current one of its record.
pub(crate) fn keeping(versions: Vec<VersionRow>) -> Batch {
    Batch {
        records: versions.iter().map(head).collect(),
        keep: versions,
        ..Batch::default()
    }
}

/// Step `step` of a sequence that inserts `count` waiting versions, updates the metadata of the
/// previous step's, and deletes those of the step before.
pub(crate) fn waiting_writes(step: u64, count: u64) -> WaitingWrites {
    let numbers = |age| {
        step.checked_sub(age)
            .into_iter()
            .flat_map(|step| step * count..(step + 1) * count)
    };
    let row = |number: u64| WaitingRow {
        id: version(number).id,
        root: did(0),
        invite: number.is_multiple_of(2).then(|| did(1)),
        record_seq: number.checked_sub(1),
        bytes: 100,
        missing: vec![version(number + 1).id],
        refused: None,
    };
    let inserts = numbers(0).map(|number| (row(number), Some(version(number).envelope)));
    let updates = numbers(1).map(|number| {
        let refused = Some((version(number + 1).id, "no-event".into()));
        (
            WaitingRow {
                refused,
                ..row(number)
            },
            None,
        )
    });
    WaitingWrites {
        put: inserts.chain(updates).collect(),
        delete: numbers(2).map(|number| version(number).id).collect(),
    }
}

/// A version as the store gives it back.
pub(crate) fn stored(row: &VersionRow) -> StoredVersion {
    StoredVersion {
        id: row.id,
        collection: row.collection.clone(),
        key: row.key.clone(),
        envelope: row.envelope.clone(),
        proof: row.proof.clone(),
        body: row.body.clone(),
    }
}

/// One space as it should be.
#[derive(Clone, Default)]
pub(crate) struct Model {
    pub(crate) versions: BTreeMap<ContentId, VersionRow>,
    pub(crate) records: BTreeMap<String, RecordRow>,
    pub(crate) files: FilesModel,
    pub(crate) waiting: BTreeMap<ContentId, (WaitingRow, Vec<u8>)>,
}

impl Model {
    /// What a batch that fits does.
    pub(crate) fn apply(&mut self, batch: &Batch) {
        for row in &batch.keep {
            assert!(self.versions.insert(row.id, row.clone()).is_none());
        }
        for (id, body) in &batch.fill {
            self.versions.get_mut(id).unwrap().body = Some(body.clone());
        }
        for id in &batch.drop_bodies {
            self.versions.get_mut(id).unwrap().body = None;
        }
        for record in &batch.records {
            self.records.insert(record.key.clone(), record.clone());
        }
        for (row, version) in &batch.waiting.put {
            let version = version
                .clone()
                .unwrap_or_else(|| self.waiting[&row.id].1.clone());
            self.waiting.insert(row.id, (row.clone(), version));
        }
        for id in &batch.waiting.delete {
            self.waiting.remove(id);
        }
        self.files.apply(batch);
    }

    fn bytes(&self) -> u64 {
        self.versions.values().map(VersionRow::stored_bytes).sum()
    }

    fn collections(&self) -> BTreeSet<&str> {
        self.versions
            .values()
            .map(|row| row.collection.as_str())
            .collect()
    }

    fn items(&self, collection: &str, depth: Depth) -> BTreeSet<Item> {
        let rows = self
            .versions
            .values()
            .filter(|row| row.collection == collection)
            .filter(|row| depth == Depth::Full || row.is_whole() || row.seq == 0 || row.retain);
        rows.map(VersionRow::item).collect()
    }

    /// Checks all that the store says of a space against this.
    pub(crate) async fn check(&self, store: &dyn Store, space: ContentId) {
        self.check_counters(store, space).await;
        self.check_sums(store, space).await;
        self.check_waiting(store, space).await;
        for collection in self.collections() {
            for depth in Depth::ALL {
                self.check_items(store, space, collection, depth).await;
                self.check_runs(store, space, collection, depth).await;
            }
        }
        self.check_versions(store, space).await;
        self.files.check(store, space).await;
    }

    async fn check_counters(&self, store: &dyn Store, space: ContentId) {
        let carried = store.carried(None, usize::MAX).await.unwrap();
        let row = carried.iter().find(|row| row.space == space).unwrap();
        assert_eq!(row.bytes, self.bytes());
        assert_eq!(row.versions, self.versions.len() as u64);
    }

    async fn check_waiting(&self, store: &dyn Store, space: ContentId) {
        let rows = store.open(&space).await.unwrap().unwrap().waiting;
        let wanted = Wanted {
            waiting: rows.iter().map(|row| row.id).collect(),
            ..Wanted::default()
        };
        let versions = store.read(&space, &wanted).await.unwrap().waiting;
        let found = rows
            .iter()
            .map(|row| (row.id, (row.clone(), versions[&row.id].clone())));
        assert_eq!(found.collect::<BTreeMap<_, _>>(), self.waiting);
    }

    async fn check_sums(&self, store: &dyn Store, space: ContentId) {
        let opened = store.open(&space).await.unwrap().unwrap();
        let found: BTreeMap<String, Sums> = opened.sums.iter().cloned().collect();
        assert_eq!(found.len(), opened.sums.len());
        let mut expected = BTreeMap::new();
        for collection in self.collections() {
            let [full, shallow] = Depth::ALL.map(|depth| {
                self.items(collection, depth)
                    .iter()
                    .map(|item| &item.id)
                    .collect()
            });
            expected.insert(collection.to_owned(), Sums::new(full, shallow));
        }
        assert_eq!(found, expected);
    }

    /// The items of each run, and all of them.
    async fn check_items(
        &self,
        store: &dyn Store,
        space: ContentId,
        collection: &str,
        depth: Depth,
    ) {
        let runs = runs_of(store, space, collection).await;
        let firsts: Vec<Item> = runs.iter().skip(1).map(|run| run.first).collect();
        let froms = std::iter::once(None).chain(firsts.iter().copied().map(Some));
        let tos = firsts.iter().copied().map(Some).chain([None]);
        let spans = froms.zip(tos).map(|(from, to)| Span { from, to });
        let spans: Vec<Span> = spans.chain([Span::ALL]).collect();
        let found = store
            .items(&space, collection, depth, &spans)
            .await
            .unwrap();
        assert_eq!(found.len(), spans.len());
        for (span, found) in spans.iter().zip(found) {
            let expected = self.items(collection, depth).into_iter();
            let expected: Vec<Item> = expected.filter(|item| span.contains(item)).collect();
            assert!(found == expected, "items of {collection} differ");
        }
    }

    async fn check_runs(
        &self,
        store: &dyn Store,
        space: ContentId,
        collection: &str,
        depth: Depth,
    ) {
        let runs = store
            .runs(&space, &[collection.to_owned()], depth)
            .await
            .unwrap()
            .remove(0);
        assert!(runs.windows(2).all(|pair| pair[0].first < pair[1].first));
        let mut sums = vec![Sum::EMPTY; runs.len()];
        for item in self.items(collection, depth) {
            let begun = runs.iter().filter(|run| run.first <= item).count();
            sums[begun.saturating_sub(1)].add(&item.id);
        }
        for (run, sum) in runs.iter().zip(sums) {
            assert_eq!(run.sum, sum);
            assert!(run.sum.count() >= 1 || depth == Depth::Shallow);
            assert!(run.sum.count() <= RUN_ITEMS as u64);
        }
    }

    async fn check_versions(&self, store: &dyn Store, space: ContentId) {
        let ids: Vec<ContentId> = self.versions.keys().copied().collect();
        let wanted = Wanted {
            versions: ids.clone(),
            records: self.records.keys().cloned().collect(),
            bodies: ids.clone(),
            ..Wanted::default()
        };
        let found = store.read(&space, &wanted).await.unwrap();
        let bodies = self.versions.iter();
        let bodies = bodies.filter_map(|(id, row)| Some((*id, row.body.clone()?)));
        let bodies: HashMap<_, _> = bodies.collect();
        assert!(found.bodies == bodies, "bodies differ");
        let held: HashMap<_, _> = self
            .versions
            .iter()
            .map(|(id, row)| (*id, row.held()))
            .collect();
        assert!(found.versions == held, "held versions differ");
        let records: HashMap<_, _> = self.records.clone().into_iter().collect();
        assert!(found.records == records, "records differ");

        let given = store.versions(&space, &ids, usize::MAX).await.unwrap();
        let expected: Vec<StoredVersion> = self.versions.values().map(stored).collect();
        assert!(given == expected, "stored versions differ");
    }
}

/// A collection's runs.
pub(crate) async fn runs_of(store: &dyn Store, space: ContentId, collection: &str) -> Vec<Run> {
    let collections = [collection.to_owned()];
    let mut runs = store.runs(&space, &collections, Depth::Full).await.unwrap();
    assert_eq!(runs.len(), 1);
    runs.remove(0)
}

/// Commits one batch that must land.
pub(crate) async fn commit(
    store: &dyn Store,
    lease: &store::Lease,
    space: ContentId,
    batch: Batch,
) {
    let answers = store
        .commit(
            lease,
            &[SpaceBatch {
                space,
                batch: Arc::new(batch),
            }],
        )
        .await
        .unwrap();
    assert_eq!(answers.len(), 1);
    answers[0].as_ref().unwrap();
}
