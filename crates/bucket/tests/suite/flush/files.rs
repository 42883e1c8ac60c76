//! Files of a space: store and bucket agree on them in the end, wherever something was cut short.

use std::sync::Arc;

use bucket::{
    BucketError, FileFault, FilePlace, Mend, Pace, Progress, What, adopt_files,
    delete_dropped_files, mend_files, prove_space,
};
use bytes::Bytes;
use engine::rows::{Batch, RecordRow, VersionFiles};
use minca_record::files::{ChunkList, NamedFile};
use store::{KeptFile, SpaceBatch, Store};

use super::faults::When;
use super::host::{Backend, Host, version};

const WRITER: [u8; 16] = [0x5a; 16];

/// The server in the tests' process makes names of keys that are too long for its files.
pub(crate) fn has_files(backend: Backend) -> bool {
    !matches!(backend, Backend::S3Server)
}

/// A file and where it is.
pub(crate) struct File {
    bytes: Bytes,
    list: ChunkList,
    named: NamedFile,
    place: FilePlace,
}

impl File {
    fn new(host: &Host, text: &str) -> File {
        let bytes = Bytes::from(text.repeat(100_000));
        let list = ChunkList::of_file(&bytes).unwrap();
        let named = NamedFile {
            id: list.id(),
            size: list.size(),
        };
        let place = FilePlace {
            space: host.space,
            writer: WRITER,
            file: named.id,
        };
        File {
            bytes,
            list,
            named,
            place,
        }
    }

    fn kept(&self) -> KeptFile {
        KeptFile {
            named: self.named,
            writer: WRITER,
        }
    }

    async fn put(&self, host: &Host) {
        let bytes = vec![self.bytes.clone()];
        host.bucket.put_file(&self.place, bytes).await.unwrap();
        let put = host.bucket.put_chunk_list(&self.place, &self.list);
        put.await.unwrap();
    }

    async fn keep(&self, host: &Host) {
        self.put(host).await;
        let (lease, space) = (&host.lease, &host.space);
        let kept = host.store.keep_file(lease, space, &self.named, WRITER);
        assert!(kept.await.unwrap());
    }

    /// Begins to put it in parts; gives the upload.
    async fn begin(&self, host: &Host) -> String {
        let (lease, space) = (&host.lease, &host.space);
        let upload = host.bucket.begin_file(&self.place).await.unwrap();
        let begun = host
            .store
            .begin_file(lease, space, &self.named, WRITER, Some(&upload));
        assert!(begun.await.unwrap());
        upload
    }

    async fn is_given_up(&self, host: &Host, upload: &str) -> bool {
        let bytes = vec![self.bytes.clone()];
        let put = host.bucket.put_file_part(&self.place, upload, 0, bytes);
        matches!(put.await, Err(BucketError::NoUpload))
    }
}

/// Has a version of its own name each file.
async fn name(host: &Host, files: &[&File]) {
    let keep: Vec<_> = (500..500 + files.len()).map(version).collect();
    let records = keep.iter().map(|row| RecordRow {
        key: row.key.clone(),
        current: row.id,
        first: None,
    });
    let named = keep.iter().zip(files).map(|(row, file)| VersionFiles {
        version: row.id,
        files: vec![file.named],
    });
    let batch = Batch {
        records: records.collect(),
        files: named.collect(),
        keep,
        ..Batch::default()
    };
    let batches = [SpaceBatch {
        space: host.space,
        batch: Arc::new(batch),
    }];
    for landed in host.store.commit(&host.lease, &batches).await.unwrap() {
        landed.unwrap();
    }
}

/// Marks the files' store writer as the host's own.
async fn mark(host: &Host) {
    let marked = host.bucket.put_writer_record(&host.space, &WRITER, 1);
    marked.await.unwrap();
}

/// Gives the space a file that is kept, one that is being put, and one that the store doesn't
/// know of. Gives the second and its upload.
pub(crate) async fn fill(host: &Host) -> (File, String) {
    mark(host).await;
    let [kept, begun, unknown] = ["kept", "begun", "unknown"].map(|text| File::new(host, text));
    name(host, &[&kept, &begun]).await;
    kept.keep(host).await;
    let upload = begun.begin(host).await;
    unknown.put(host).await;
    (begun, upload)
}

/// Whether nothing is left of an upload.
pub(crate) async fn is_given_up(host: &Host, (file, upload): &(File, String)) -> bool {
    file.is_given_up(host, upload).await
}

async fn files_that_nothing_names_are_deleted_wherever_it_was_cut_short(backend: Backend) {
    if !has_files(backend) {
        return;
    }
    for when in [When::Before, When::After] {
        for step in 0.. {
            let mut host = Host::new(backend).await;
            let [kept, begun, stays] = ["kept", "begun", "stays"].map(|it| File::new(&host, it));
            name(&host, &[&kept, &begun, &stays]).await;
            kept.keep(&host).await;
            stays.keep(&host).await;
            let upload = begun.begin(&host).await;
            host.drop_bodies([500, 501]).await;

            let (lease, space) = (host.lease, host.space);
            let delete = async || {
                let deleted =
                    delete_dropped_files(&host.store, &host.bucket, &lease, &space, u64::MAX);
                deleted.await
            };
            host.faults.fail_at(step, when);
            let is_done = delete().await.is_ok();
            host.faults.fail_at(usize::MAX, when);
            delete().await.unwrap();
            let at = format!("step {step}, {when:?}");
            let left = host
                .store
                .begin_deleting_files(&lease, &space, u64::MAX, 9)
                .await;
            assert_eq!(left.unwrap(), [], "{at}");
            let listed = host.bucket.list_files(&space).await.unwrap();
            let listed: Vec<FilePlace> = listed.iter().map(|file| file.place).collect();
            assert_eq!(listed, [stays.place], "{at}");
            assert!(begun.is_given_up(&host, &upload).await, "{at}");
            if is_done {
                assert!(step >= 5, "only {step} steps failed");
                break;
            }
        }
    }
}

async fn what_is_wrong_with_files_is_found_and_mended(backend: Backend) {
    if !has_files(backend) {
        return;
    }
    let host = Host::new(backend).await;
    mark(&host).await;
    let names = [
        "good",
        "gone",
        "damaged",
        "listless",
        "known to nobody",
        "left over",
    ];
    let files = names.map(|text| File::new(&host, text));
    let [good, gone, damaged, listless, not_known, left_over] = &files;
    name(&host, &[good, gone, damaged, listless, not_known]).await;
    for file in [good, gone, damaged, listless] {
        file.keep(&host).await;
    }
    not_known.put(&host).await;
    left_over.put(&host).await;
    host.bucket
        .delete_files(&[gone.place, listless.place])
        .await
        .unwrap();
    let bytes = vec![listless.bytes.clone()];
    host.bucket.put_file(&listless.place, bytes).await.unwrap();
    let mut flipped = damaged.bytes.to_vec();
    flipped[300_000] ^= 1;
    let put = host.bucket.put_file(&damaged.place, vec![flipped.into()]);
    put.await.unwrap();

    let (lease, space) = (&host.lease, &host.space);
    let prove = async || {
        let progress = Progress::default();
        let proof = prove_space(&host.store, &host.bucket, space, Pace::full(), &progress).await;
        let mut proof = proof.unwrap().unwrap();
        // The space has no constitution that is one.
        proof.differences.retain(|it| it.what != What::Constitution);
        proof
    };
    let proof = prove().await;
    assert_eq!(
        (proof.files, &proof.left_over_files),
        (4, &vec![left_over.kept()])
    );
    let fault = |file: &File, fault| What::File {
        file: file.kept(),
        fault,
    };
    let expected = [
        (fault(gone, FileFault::Gone), Mend::ByDevices),
        (fault(damaged, FileFault::Damaged), Mend::ByDevices),
        (fault(listless, FileFault::List), Mend::FromBucket),
        (
            What::FileNotInStore {
                file: not_known.kept(),
            },
            Mend::FromBucket,
        ),
    ];
    assert_eq!(proof.differences.len(), expected.len());
    for (what, mend) in expected {
        let found = proof.differences.iter().find(|it| it.what == what);
        assert_eq!(found.map(|it| it.mend), Some(mend), "{what:?}");
    }

    let mended = mend_files(&host.store, &host.bucket, lease, space, &proof).await;
    assert_eq!(mended.unwrap(), 4);
    while delete_dropped_files(&host.store, &host.bucket, lease, space, u64::MAX)
        .await
        .unwrap()
    {}
    let proof = prove().await;
    assert_eq!((proof.files, proof.differences), (3, Vec::new()));
    assert_eq!(proof.left_over_files, []);
    let listed = host.bucket.list_files(space).await.unwrap();
    assert!(listed.iter().all(|file| file.place != left_over.place));
    let wanted = host.store.files_to_fetch(space, None, 9).await.unwrap();
    let mut wanted: Vec<NamedFile> = wanted.files.iter().map(|file| file.named).collect();
    let mut expected = vec![gone.named, damaged.named];
    wanted.sort();
    expected.sort();
    assert_eq!(wanted, expected);
}

async fn a_space_finds_its_files_in_the_bucket_again(backend: Backend) {
    if !has_files(backend) {
        return;
    }
    let host = Host::new(backend).await;
    mark(&host).await;
    let names = [
        "there",
        "with another list",
        "another client's",
        "not named",
    ];
    let mut files = names.map(|text| File::new(&host, text));
    files[2].place.writer = [0xee; 16];
    let [there, other_list, others, not_named] = &files;
    name(&host, &[there, other_list, others]).await;
    for file in &files {
        file.put(&host).await;
    }
    let put = host.bucket.put_chunk_list(&other_list.place, &there.list);
    put.await.unwrap();

    let (lease, space) = (&host.lease, &host.space);
    let adopted = adopt_files(&host.store, &host.bucket, lease, space, 1).await;
    assert_eq!(adopted.unwrap(), 1);
    let kept = host.store.kept_files(space, None, 9).await.unwrap();
    assert_eq!(kept, [there.kept()]);
    // It stays where it is: a version that names it may come yet.
    let listed = host.bucket.list_files(space).await.unwrap();
    assert!(listed.iter().any(|file| file.place == not_named.place));
}

on_every_backend!(
    files_that_nothing_names_are_deleted_wherever_it_was_cut_short,
    what_is_wrong_with_files_is_found_and_mended,
    a_space_finds_its_files_in_the_bucket_again,
);
