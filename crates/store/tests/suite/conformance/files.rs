//! Files that versions name: wanted, put, kept, dropped, deleted.

use std::collections::BTreeMap;
use std::sync::Arc;

use engine::rows::Batch;
use minca_record::content_id::ContentId;
use minca_record::files::NamedFile;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use store::{DroppedFile, FileUpload, KeptFile, Lease, Shard, SpaceBatch, Store, StoreError};

use super::files_model::{file, names, other_size};
use super::model::{Model, commit, keeping, version};
use super::{carry, new_space, space};

const WRITER: [u8; 16] = [7; 16];

/// Keeps a version that names files.
pub(crate) fn naming(number: u64, files: &[NamedFile]) -> Batch {
    Batch {
        files: vec![names(version(number).id, files)],
        ..keeping(vec![version(number)])
    }
}

/// Drops a version's body.
pub(crate) fn dropping(number: u64) -> Batch {
    Batch {
        drop_bodies: vec![version(number).id],
        ..Batch::default()
    }
}

/// Brings a version's body back, with what it names.
fn filling(number: u64, files: &[NamedFile]) -> Batch {
    Batch {
        fill: vec![(version(number).id, b"back".to_vec())],
        files: vec![names(version(number).id, files)],
        ..Batch::default()
    }
}

/// Keeps a version whose files are withheld.
pub(crate) fn withholding(number: u64) -> Batch {
    Batch {
        withheld: vec![version(number).id],
        ..keeping(vec![version(number)])
    }
}

/// Has the files kept of a version that was withheld.
pub(crate) fn releasing(number: u64, files: &[NamedFile]) -> Batch {
    Batch {
        released: vec![names(version(number).id, files)],
        ..Batch::default()
    }
}

/// A space in a store, with the model of it.
struct Pair<'store> {
    store: &'store dyn Store,
    space: ContentId,
    lease: Lease,
    model: Model,
}

impl<'store> Pair<'store> {
    async fn carry(store: &'store dyn Store, number: u32) -> Pair<'store> {
        let (space, lease) = carry(store, number).await;
        Pair {
            store,
            space,
            lease,
            model: Model::default(),
        }
    }

    async fn commit(&mut self, batch: Batch) {
        self.model.apply(&batch);
        commit(self.store, &self.lease, self.space, batch).await;
    }

    async fn begin(&mut self, file: NamedFile, upload: Option<&str>) -> bool {
        let answer = self
            .store
            .begin_file(&self.lease, &self.space, &file, WRITER, upload);
        let upload = FileUpload {
            writer: WRITER,
            upload: upload.map(str::to_owned),
            parts: BTreeMap::new(),
        };
        let expected = self.model.files.begin(file, upload);
        assert_eq!(answer.await.unwrap(), expected);
        expected
    }

    async fn note_part(&mut self, file: NamedFile, upload: &str, index: u32, tag: &str) -> bool {
        let (store, lease, space) = (self.store, &self.lease, &self.space);
        let answer = store.note_file_part(lease, space, &file, upload, index, tag);
        let expected = self.model.files.note_part(file, upload, index, tag);
        assert_eq!(answer.await.unwrap(), expected);
        expected
    }

    async fn keep(&mut self, file: NamedFile, writer: [u8; 16]) -> bool {
        let (store, lease, space) = (self.store, &self.lease, &self.space);
        let answer = store.keep_file(lease, space, &file, writer).await.unwrap();
        assert_eq!(answer, self.model.files.keep(file, writer));
        answer
    }

    async fn lose(&mut self, file: NamedFile) {
        let lost = self.store.lose_file(&self.lease, &self.space, &file.id);
        lost.await.unwrap();
        self.model.files.lose(file.id);
    }

    async fn begin_deleting(&mut self, limit: usize) -> Vec<DroppedFile> {
        let (store, lease, space) = (self.store, &self.lease, &self.space);
        let begun = store
            .begin_deleting_files(lease, space, u64::MAX, limit)
            .await;
        let mut begun = begun.unwrap();
        begun.sort();
        let dropped = self.model.files.dropped();
        assert_eq!(begun.len(), dropped.len().min(limit));
        assert!(begun.iter().all(|file| dropped.contains(file)));
        self.model.files.begin_deleting(&begun);
        begun
    }

    async fn end_deleting(&mut self, files: &[NamedFile]) {
        let (store, lease, space) = (self.store, &self.lease, &self.space);
        let ended = store.end_deleting_files(lease, space, files).await;
        ended.unwrap();
        self.model.files.end_deleting(files);
    }

    async fn check(&self) {
        self.model.files.check(self.store, self.space).await;
    }
}

pub(crate) async fn a_file_is_kept_for_as_long_as_a_version_names_it(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    let one = file(1);
    it.commit(naming(1, &[one, file(2)])).await;
    it.commit(naming(2, &[one])).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 2);
    assert!(it.begin(one, None).await);
    assert!(it.keep(one, WRITER).await);
    assert!(it.keep(one, [8; 16]).await, "told again");
    it.check().await;
    let kept = KeptFile {
        named: one,
        writer: WRITER,
    };
    assert_eq!(
        store.kept_file(&it.space, &one.id).await.unwrap(),
        Some(kept)
    );

    // The first to go takes only the file with it that nothing is there of.
    it.commit(dropping(1)).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 0);
    assert_eq!(it.model.files.kept(), [kept]);
    // A body that gives way to another's, which names the same.
    it.commit(Batch {
        drop_bodies: vec![version(2).id],
        ..naming(3, &[one])
    })
    .await;
    it.check().await;
    assert_eq!(it.model.files.kept(), [kept]);
    it.commit(dropping(3)).await;
    it.check().await;
    assert_eq!(it.model.files.kept(), []);

    // Named again before it is deleted, it is what it was; while it is, it comes after that.
    it.commit(filling(1, &[one])).await;
    it.check().await;
    assert_eq!(it.model.files.kept(), [kept]);
    it.commit(dropping(1)).await;
    assert_eq!(it.begin_deleting(9).await.len(), 1);
    it.commit(filling(2, &[one])).await;
    it.check().await;
    assert!(!it.begin(one, None).await);
    assert_eq!(it.begin_deleting(9).await.len(), 1, "it was not ended");
    it.end_deleting(&[one]).await;
    it.check().await;
    assert!(it.begin(one, None).await);
    it.check().await;
}

pub(crate) async fn files_are_withheld_until_they_are_released(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    for number in 1..9 {
        it.commit(withholding(number)).await;
    }
    it.check().await;
    let first = store.withheld(&it.space, None, 2).await.unwrap();
    assert_eq!(
        first,
        [version(1).id, version(2).id],
        "as they were written"
    );
    it.commit(releasing(3, &[file(1), file(2)])).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 2);
    // What isn't withheld any more is passed over, and so is what never was.
    it.commit(releasing(3, &[file(3)])).await;
    it.commit(naming(9, &[file(1)])).await;
    it.commit(releasing(9, &[file(4)])).await;
    it.commit(dropping(4)).await;
    it.commit(releasing(4, &[file(5)])).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 2);
    it.commit(dropping(3)).await;
    it.commit(filling(4, &[file(5)])).await;
    it.check().await;
}

pub(crate) async fn a_file_put_in_parts_goes_on_where_it_was(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    let one = file(1);
    assert!(!it.begin(one, Some("early")).await);
    it.commit(naming(1, &[one])).await;
    assert!(!it.note_part(one, "first", 0, "tag").await);
    assert!(it.begin(one, Some("first")).await);
    assert!(it.note_part(one, "first", 4, "tag 4").await);
    assert!(it.note_part(one, "first", 0, "tag 0").await);
    assert!(it.note_part(one, "first", 4, "tag 4 again").await);
    assert!(!it.note_part(one, "another", 1, "tag 1").await);
    it.check().await;
    it.commit(dropping(1)).await;
    assert!(!it.note_part(one, "first", 1, "tag 1").await);
    it.check().await;
    it.commit(filling(1, &[one])).await;
    it.check().await;
    assert!(it.begin(one, Some("second")).await);
    it.check().await;
    it.commit(dropping(1)).await;
    let begun = it.begin_deleting(9).await;
    assert_eq!(begun[0].upload.as_deref(), Some("second"));
    // What was on its way came after all.
    assert!(!it.keep(one, WRITER).await);
    it.end_deleting(&[one]).await;
    it.check().await;
    let begun = it.begin_deleting(9).await;
    assert_eq!(begun[0].upload, None);
    it.end_deleting(&[one]).await;
    it.check().await;
    assert!(it.model.files.dropped().is_empty());
}

pub(crate) async fn of_two_sizes_of_one_id_one_is_kept(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    let (one, wrong) = (file(1), other_size(file(1)));
    it.commit(naming(1, &[wrong])).await;
    it.commit(naming(2, &[one])).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 2);
    assert!(it.keep(one, WRITER).await);
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 0);
    // Nor does another that comes later want it.
    it.commit(naming(3, &[other_size(wrong)])).await;
    it.commit(dropping(1)).await;
    it.check().await;
    assert_eq!(it.model.files.to_fetch().len(), 0);
    it.commit(dropping(3)).await;
    it.check().await;
    assert_eq!(it.model.files.kept().len(), 1);
}

pub(crate) async fn a_file_that_is_lost_is_fetched_again_once_it_is_deleted(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    it.commit(naming(1, &[file(1)])).await;
    it.lose(file(1)).await;
    it.check().await;
    assert!(it.keep(file(1), WRITER).await);
    it.lose(file(1)).await;
    it.check().await;
    assert!(!it.begin(file(1), None).await);
    assert_eq!(it.begin_deleting(9).await.len(), 1);
    it.end_deleting(&[file(1)]).await;
    it.check().await;
    assert!(it.begin(file(1), None).await);
    // One that nothing names was found in the bucket.
    assert!(!it.keep(file(2), WRITER).await);
    it.check().await;
    assert_eq!(it.begin_deleting(9).await[0].named, file(2));
}

pub(crate) async fn the_file_wanted_last_comes_first(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    // The greatest id first, so that the order is none of ids.
    it.commit(naming(1, &[file(9)])).await;
    // Times are in seconds: one comes last for as long as it is of the same.
    for round in 2.. {
        it.commit(naming(round, &[file(1)])).await;
        it.check().await;
        let found = store.files_to_fetch(&it.space, None, 9).await.unwrap();
        if found.files[0].named == file(1) {
            break;
        }
        it.commit(dropping(round)).await;
    }
}

pub(crate) async fn the_space_whose_files_wait_longest_to_be_deleted_comes_first(
    store: &dyn Store,
) {
    let shard = store.shard_of(&space(1));
    let other = (2..).find(|it| store.shard_of(&space(*it)) == shard);
    let mut first = Pair::carry(store, 1).await;
    let mut second = Pair::carry(store, other.unwrap()).await;
    for it in [&mut first, &mut second] {
        it.commit(naming(1, &[file(1)])).await;
        assert!(it.keep(file(1), WRITER).await);
    }
    second.commit(dropping(1)).await;
    loop {
        first.commit(dropping(1)).await;
        let order = store
            .spaces_with_dropped_files(shard, u64::MAX, 9)
            .await
            .unwrap();
        assert_eq!(order.len(), 2);
        if order[0] == second.space {
            break;
        }
        // Of the same second still.
        first.commit(filling(1, &[file(1)])).await;
    }
    let one = store
        .spaces_with_dropped_files(shard, u64::MAX, 1)
        .await
        .unwrap();
    assert_eq!(one, [second.space]);
}

pub(crate) async fn files_go_with_their_space(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    for round in 0..2 {
        it.commit(naming(1, &[file(1), file(2), file(3)])).await;
        it.commit(naming(2, &[file(4)])).await;
        assert!(it.begin(file(1), Some("upload")).await);
        assert!(it.note_part(file(1), "upload", 0, "tag").await);
        for kept in [file(2), file(4)] {
            assert!(it.keep(kept, WRITER).await);
        }
        it.commit(dropping(2)).await;
        it.check().await;
        if round == 0 {
            store.set_aside(&it.lease, &it.space).await.unwrap();
            it.model = Model::default();
            it.check().await;
        }
    }
    let (lease, held) = (it.lease, it.space);
    assert!(store.stop_carrying(&lease, &held).await.unwrap());
    let dropped = store
        .spaces_with_dropped_files(lease.shard, u64::MAX, 9)
        .await;
    assert_eq!(dropped.unwrap(), []);
    assert_eq!(store.kept_file(&held, &file(2).id).await.unwrap(), None);
    assert!(store.begin_deleting(&lease, &held).await.unwrap());
    // First what is dropped, then all else that the bucket has something of; named or not.
    let mut deleted = Vec::new();
    loop {
        let begun = store
            .begin_deleting_files(&lease, &held, u64::MAX, 1)
            .await
            .unwrap();
        let Some(file) = begun.first() else {
            break;
        };
        deleted.push((file.named, file.upload.clone()));
        let gone = [file.named];
        let ended = store.end_deleting_files(&lease, &held, &gone).await;
        ended.unwrap();
        assert!(deleted.len() <= 3, "{deleted:?}");
    }
    deleted.sort();
    let upload = Some("upload".to_owned());
    let mut expected = [(file(1), upload), (file(2), None), (file(4), None)];
    expected.sort();
    assert_eq!(deleted, expected);
    while !store.delete_some(&lease, &held).await.unwrap() {}
    store.end_deleting(&lease, &held).await.unwrap();
    store.carry(&lease, &new_space(1)).await.unwrap();
    it.model = Model::default();
    it.check().await;
}

pub(crate) async fn a_space_never_held_has_no_files(store: &dyn Store) {
    let (_, lease) = carry(store, 1).await;
    let unknown = (2..).find(|it| store.shard_of(&space(*it)) == lease.shard);
    let unknown = space(unknown.unwrap());
    let wanted = store.files_to_fetch(&unknown, None, 9).await.unwrap();
    assert_eq!(wanted, Default::default());
    assert_eq!(store.kept_files(&unknown, None, 9).await.unwrap(), []);
    assert_eq!(store.file_upload(&unknown, &file(1)).await.unwrap(), None);
    let kept = store.keep_file(&lease, &unknown, &file(1), WRITER).await;
    assert!(matches!(kept, Err(StoreError::NotHeld)), "{kept:?}");
}

/// A batch that changes who names what: few files, so that all sorts of things meet.
fn any_batch(random: &mut StdRng, model: &Model, next: &mut u64) -> Batch {
    let any_files = |random: &mut StdRng| {
        let files = (1..5).filter(|_| random.random_bool(0.3));
        let files: Vec<u8> = files.collect();
        let size = |number| match random.random_bool(0.2) {
            true => other_size(file(number)),
            false => file(number),
        };
        files.into_iter().map(size).collect::<Vec<_>>()
    };
    let mut batch = Batch::default();
    for row in model.versions.values() {
        if row.body.is_some() && random.random_bool(0.3) {
            batch.drop_bodies.push(row.id);
        } else if row.body.is_none() && random.random_bool(0.1) {
            batch.fill.push((row.id, b"back".to_vec()));
            match random.random_bool(0.3) {
                true => batch.withheld.push(row.id),
                false => batch.files.push(names(row.id, &any_files(random))),
            }
        } else if random.random_bool(0.2) {
            batch.released.push(names(row.id, &any_files(random)));
        }
    }
    for _ in 0..random.random_range(0..3) {
        let row = version(*next);
        *next += 1;
        match random.random_bool(0.3) {
            true => batch.withheld.push(row.id),
            false => batch.files.push(names(row.id, &any_files(random))),
        }
        batch.keep.push(row);
    }
    batch
}

pub(crate) async fn whatever_happens_to_files_gives_what_the_model_gives(store: &dyn Store) {
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        let of_others = waiting(store).await;
        let mut it = Pair::carry(store, seed as u32).await;
        let mut next = 0;
        for round in 0..150 {
            let any = file(random.random_range(1..5));
            let upload = ["a", "b"].choose(&mut random).copied();
            match random.random_range(0..10) {
                0..3 => {
                    // Batches of one commit see each other.
                    let mut batches = Vec::new();
                    for _ in 0..random.random_range(1..3) {
                        let batch = any_batch(&mut random, &it.model, &mut next);
                        it.model.apply(&batch);
                        batches.push(SpaceBatch {
                            space: it.space,
                            batch: Arc::new(batch),
                        });
                    }
                    let answers = store.commit(&it.lease, &batches).await.unwrap();
                    answers.into_iter().for_each(Result::unwrap);
                }
                3 => drop(it.begin(any, upload.filter(|_| round % 3 > 0)).await),
                4..6 => {
                    let index = random.random_range(0..3);
                    it.note_part(any, upload.unwrap(), index, "tag").await;
                }
                6 => drop(it.keep(any, [round; 16]).await),
                7 => it.lose(any).await,
                8 => drop(it.begin_deleting(random.random_range(1..4)).await),
                _ => {
                    it.end_deleting(&[any, file(1)][..random.random_range(1..3)])
                        .await
                }
            }
            it.check().await;
            let expected = of_others + it.model.files.to_fetch().len() as u64;
            assert_eq!(waiting(store).await, expected);
        }
    }
}

/// How many files wait in all spaces.
async fn waiting(store: &dyn Store) -> u64 {
    let all: Vec<Shard> = (0..store.shards()).map(Shard).collect();
    store.behind(&all, 100).await.unwrap().files_to_fetch
}

pub(crate) async fn a_dropped_file_waits_for_its_cutoff(store: &dyn Store) {
    let mut it = Pair::carry(store, 1).await;
    it.commit(naming(1, &[file(1)])).await;
    assert!(it.keep(file(1), WRITER).await);
    it.commit(dropping(1)).await;
    let cutoff = 1_000;
    for due in [0, 1] {
        let spaces = store.spaces_with_dropped_files(it.lease.shard, cutoff, 9);
        assert_eq!(spaces.await.unwrap().len(), due);
        let files = store.begin_deleting_files(&it.lease, &it.space, cutoff, 9);
        assert_eq!(files.await.unwrap().len(), due);
        // As if the clock had been ahead and was corrected.
        store.clamp_timestamps(1_000).await.unwrap();
    }
}
