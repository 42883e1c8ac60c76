//! Exporting a whole space while it is being written, erased or rebuilt.

use std::assert_matches;
use std::collections::{HashMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use minca_record::content_id::ContentId;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rows::{StoredVersion, VersionRow};
use store::{DeletionPermit, ExportError, Lease, SpaceExport, Store};

use super::model::{commit, insert_batch, stored, stub, version};
use super::{host_space, new_space, space};

/// More versions than one statement reads.
const MANY: u64 = 1_100;

pub(crate) async fn export(store: &Store, space: &ContentId) -> Vec<StoredVersion> {
    let export = SpaceExport::start(store, space).await.unwrap();
    export.versions().try_collect().await.unwrap()
}

pub(crate) async fn an_export_has_the_versions_of_its_start_in_commit_order(store: &Store) {
    // Together, more versions than two statements list.
    const PART: u64 = 1_700;

    let (other, other_lease) = host_space(store, 2).await;
    let (space_id, lease) = host_space(store, 1).await;
    // Insert out of id and timestamp order, interleaved with another space.
    let mut written = Vec::new();
    for part in [2, 0, 1] {
        let rows: Vec<_> = (part * PART..(part + 1) * PART).map(version).collect();
        written.extend(rows.iter().map(stored));
        commit(store, &lease, space_id, insert_batch(rows)).await;
        let batch = insert_batch(vec![version(part)]);
        commit(store, &other_lease, other, batch).await;
    }
    let large = |number| VersionRow {
        body: Some(vec![b'x'; 5 << 20]),
        ..version(number)
    };
    let last = vec![large(4 * PART), large(5 * PART), stub(6 * PART)];
    written.extend(last.iter().map(stored));
    commit(store, &lease, space_id, insert_batch(last)).await;

    let export = SpaceExport::start(store, &space_id).await.unwrap();
    assert_eq!(export.row().constitution, new_space(1).constitution);
    assert_eq!(export.row().versions, written.len() as u64);
    let later = insert_batch(vec![version(7 * PART)]);
    commit(store, &lease, space_id, later).await;
    let read: Vec<_> = export.versions().try_collect().await.unwrap();
    assert!(read == written, "{} of {}", read.len(), written.len());
}

/// A device that keeps every version that it has committed, in order.
struct Device<'a> {
    store: &'a Store,
    lease: Lease,
    space: ContentId,
    log: Vec<VersionRow>,
    /// The position in `log` of each record's current version.
    current: HashMap<String, usize>,
}

impl Device<'_> {
    async fn new(store: &Store, number: u32) -> Device<'_> {
        let (space, lease) = host_space(store, number).await;
        Device {
            store,
            lease,
            space,
            log: Vec::new(),
            current: HashMap::new(),
        }
    }

    /// Creates or edits distinct records, each given by its collection and number.
    async fn write(&mut self, records: impl IntoIterator<Item = (&str, u64)>, is_whole: bool) {
        let start = self.log.len();
        let mut superseded = Vec::new();
        for (collection, number) in records {
            let key = format!("{collection}{number}");
            let previous = self.current.insert(key.clone(), self.log.len());
            let previous = previous.map(|position| &self.log[position]);
            superseded.extend(previous.filter(|row| row.body.is_some()).map(|row| row.id));
            let row = version(self.log.len() as u64);
            self.log.push(VersionRow {
                collection: collection.to_owned(),
                key,
                seq: previous.map_or(0, |row| row.seq + 1),
                genesis: previous.map(|row| row.genesis.unwrap_or(row.id)),
                body: row.body.clone().filter(|_| is_whole),
                ..row
            });
        }
        let mut batch = insert_batch(self.log[start..].to_vec());
        batch.drop_bodies = superseded;
        commit(self.store, &self.lease, self.space, batch).await;
    }

    /// Asserts that `exported` has the first `count` versions, and the body of each of their
    /// records, after everything that is needed to judge and to decrypt it.
    fn assert_complete(&self, count: usize, exported: &[StoredVersion]) {
        let positions = exported.iter().enumerate();
        let positions: HashMap<_, _> = positions.map(|(at, version)| (version.id, at)).collect();
        assert_eq!(positions.len(), exported.len(), "a version is repeated");
        let position = |row: &VersionRow| positions.get(&row.id).copied();
        assert!(
            self.log[..count]
                .iter()
                .map(position)
                .eq((0..count).map(Some))
        );

        let mut newest = HashMap::new();
        let mut last_note = 0;
        let mut roles = Vec::new();
        for (index, row) in self.log.iter().enumerate() {
            if row.collection == "sys.role" {
                roles.push(position(row));
            }
            let Some(at) = position(row) else { continue };
            if let Some((seq, previous)) = newest.insert(&row.key, (row.seq, at)) {
                assert!(row.seq == seq + 1 && previous < at, "{}", row.key);
            }
            if row.collection == "notes" {
                last_note = index;
                assert!(roles.iter().all(|role| role.is_some_and(|role| role < at)));
            }
        }
        for (key, (_, at)) in &newest {
            assert!(exported[*at].body.is_some(), "{key} has no body");
        }
        let boxes = self.log[..last_note].iter();
        let mut boxes = boxes.filter(|row| row.collection == "sys.box");
        assert!(boxes.all(|row| newest.contains_key(&row.key)));
    }
}

pub(crate) async fn an_export_ends_complete_while_devices_write_faster_than_it_reads(
    store: &Store,
) {
    for seed in 0..3 {
        let mut rng = StdRng::seed_from_u64(seed.into());
        let mut device = Device::new(store, seed).await;
        let records = rng.random_range(2 * MANY..3 * MANY);
        let notes = (0..records).map(|number| ("notes", number));
        device.write(notes, true).await;
        let count = device.log.len();

        let export = SpaceExport::start(store, &device.space).await.unwrap();
        let mut versions = export.versions().try_chunks(500);
        let mut exported = Vec::new();
        for round in 0.. {
            assert!(round < 100, "the export does not end");
            device.write([("sys.role", round)], true).await;
            device.write([("sys.box", round / 2)], true).await;
            let edited = (0..700).map(|_| ("notes", rng.random_range(0..records + 100)));
            device.write(edited.collect::<HashSet<_>>(), true).await;
            match versions.next().await {
                Some(chunk) => exported.extend(chunk.unwrap()),
                None => break,
            }
        }
        assert!(exported.len() > count);
        device.assert_complete(count, &exported);
    }
}

pub(crate) async fn an_export_waits_for_the_body_of_an_edit_that_began_with_stubs(store: &Store) {
    let mut device = Device::new(store, 1).await;
    device.write([("notes", 0)], true).await;
    let export = SpaceExport::start(store, &device.space).await.unwrap();
    device.write([("notes", 0)], false).await;

    let mut versions = export.versions();
    let mut exported = vec![versions.try_next().await.unwrap().unwrap()];
    let edit = async {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        device.write([("notes", 0)], true).await;
    };
    let (rest, ()) = tokio::join!(versions.try_collect::<Vec<_>>(), edit);
    exported.extend(rest.unwrap());
    device.assert_complete(1, &exported);
}

pub(crate) async fn a_rebuild_or_an_erasure_fails_an_export(store: &Store) {
    for (number, change) in (0..).zip(["rebuild", "mark", "delete rows", "host again"]) {
        let (space_id, lease) = host_space(store, number).await;
        let batch = insert_batch((0..MANY).map(version).collect());
        commit(store, &lease, space_id, batch).await;
        store.unhost_space(&lease, &space_id).await.unwrap();
        let export = SpaceExport::start(store, &space_id).await.unwrap();
        let mut versions = export.versions();
        versions.try_next().await.unwrap();
        export.check().await.unwrap();

        if change == "rebuild" {
            store.quarantine(&lease, &space_id).await.unwrap();
            let refusal = SpaceExport::start(store, &space_id).await.err();
            assert_matches!(refusal, Some(ExportError::Restoring));
        } else {
            assert!(store.begin_deleting(&lease, &space_id).await.unwrap());
            let refusal = SpaceExport::start(store, &space_id).await.err();
            assert_matches!(refusal, Some(ExportError::NotHosted));
        }
        if matches!(change, "delete rows" | "host again") {
            store.delete_rows(&lease, &space_id).await.unwrap();
        }
        if change == "host again" {
            store.finish_deleting(&lease, &space_id).await.unwrap();
            store.host_space(&lease, &new_space(number)).await.unwrap();
            let batch = insert_batch((0..MANY).map(version).collect());
            commit(store, &lease, space_id, batch).await;
        }

        let rest = versions.try_collect::<Vec<_>>().await;
        assert_matches!(rest.err(), Some(ExportError::Changed), "{change}");
        assert_matches!(export.check().await, Err(ExportError::Changed), "{change}");
    }
}

pub(crate) async fn pruning_fails_an_export(store: &Store) {
    let (lease, _) = super::strip::strippable_carry_space(store, 300).await;
    let space_id = space(1);
    let export = SpaceExport::start(store, &space_id).await.unwrap();
    let permit = DeletionPermit::FOR_TESTS;
    store.strip(permit, &lease, &space_id, 300).await.unwrap();
    let read = export.versions().try_collect::<Vec<_>>().await;
    assert_matches!(read.err(), Some(ExportError::Changed));
}
