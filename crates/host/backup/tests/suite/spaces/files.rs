//! The store and the bucket converge on a space's files, even after interruptions.

use backup::{
    FileFault, FileLocation, InconsistencyKind, Repair, RepairSource, adopt_files,
    delete_dropped_files, scrub_space,
};
use bucket::BucketError;
use bytes::Bytes;
use minca_record::files::{ChunkList, FileRef};
use rows::{Batch, RecordRow, VersionFiles};
use store::{SpaceBatch, StoredFile};

use super::faults::FaultTiming;
use super::fixture::{Backend, Host, version};

const WRITER: [u8; 16] = [0x5a; 16];

/// The in-process S3 server derives file names from keys, and our file keys are too long for that.
pub(crate) fn supports_files(backend: Backend) -> bool {
    !matches!(backend, Backend::S3Server)
}

/// A file and its location.
pub(crate) struct TestFile {
    bytes: Bytes,
    list: ChunkList,
    file_ref: FileRef,
    location: FileLocation,
}

impl TestFile {
    fn new(host: &Host, text: &str) -> TestFile {
        let bytes = Bytes::from(text.repeat(100_000));
        let list = ChunkList::from_file(&bytes).unwrap();
        let file_ref = FileRef {
            id: list.id(),
            size: list.size(),
        };
        let location = FileLocation {
            space: host.space,
            writer: WRITER,
            file: file_ref.id,
        };
        TestFile {
            bytes,
            list,
            file_ref,
            location,
        }
    }

    fn to_stored(&self) -> StoredFile {
        StoredFile {
            file_ref: self.file_ref,
            writer: WRITER,
        }
    }

    async fn put(&self, host: &Host) {
        let bytes = vec![self.bytes.clone()];
        host.bucket.put_file(&self.location, bytes).await.unwrap();
        let put = host.bucket.put_chunk_list(&self.location, &self.list);
        put.await.unwrap();
    }

    async fn put_and_record(&self, host: &Host) {
        self.put(host).await;
        let lease = &host.lease;
        let space = &host.space;
        let stored = host
            .store
            .finish_file_upload(lease, space, &self.file_ref, WRITER);
        assert!(stored.await.unwrap());
    }

    /// Starts a multipart upload and returns its id.
    async fn begin_upload(&self, host: &Host) -> String {
        let lease = &host.lease;
        let space = &host.space;
        let upload = host.bucket.begin_upload(&self.location).await.unwrap();
        let begun =
            host.store
                .begin_file_upload(lease, space, &self.file_ref, WRITER, Some(&upload));
        assert!(begun.await.unwrap());
        upload
    }

    async fn is_upload_aborted(&self, host: &Host, upload: &str) -> bool {
        let bytes = vec![self.bytes.clone()];
        let put = host.bucket.upload_part(&self.location, upload, 0, bytes);
        matches!(put.await, Err(BucketError::UploadNotFound))
    }
}

/// Commits one version per file that references it.
async fn commit_references(host: &Host, files: &[&TestFile]) {
    let versions: Vec<_> = (500..500 + files.len()).map(version).collect();
    let records = versions.iter().map(|row| RecordRow {
        key: row.key.clone(),
        current: row.id,
        first: None,
    });
    let references = versions.iter().zip(files).map(|(row, file)| VersionFiles {
        version: row.id,
        files: vec![file.file_ref],
    });
    let batch = Batch {
        records: records.collect(),
        files: references.collect(),
        inserts: versions,
        ..Batch::default()
    };
    let batches = [SpaceBatch::new(host.space, batch)];
    for result in host.store.commit(&[host.lease], &batches).await.unwrap() {
        result.unwrap();
    }
}

/// Marks the files' store writer as the host's own.
async fn put_writer_marker(host: &Host) {
    let marked = host.bucket.put_writer_marker(&host.space, &WRITER, 1, None);
    marked.await.unwrap();
}

/// Adds a stored file, a file with an upload in progress, and an unrecorded file. Returns the
/// second and its upload id.
pub(crate) async fn add_sample_files(host: &Host) -> (TestFile, String) {
    put_writer_marker(host).await;
    let [stored, begun, unknown] =
        ["stored", "begun", "unknown"].map(|text| TestFile::new(host, text));
    commit_references(host, &[&stored, &begun]).await;
    stored.put_and_record(host).await;
    let upload = begun.begin_upload(host).await;
    unknown.put(host).await;
    (begun, upload)
}

/// Whether the upload no longer exists.
pub(crate) async fn is_upload_aborted(host: &Host, (file, upload): &(TestFile, String)) -> bool {
    file.is_upload_aborted(host, upload).await
}

async fn interrupted_file_gc_resumes(backend: Backend) {
    for timing in [FaultTiming::Before, FaultTiming::After] {
        for step in 0.. {
            let mut host = Host::new(backend).await;
            let [stored, begun, referenced] =
                ["stored", "begun", "referenced"].map(|text| TestFile::new(&host, text));
            commit_references(&host, &[&stored, &begun, &referenced]).await;
            stored.put_and_record(&host).await;
            referenced.put_and_record(&host).await;
            let upload = begun.begin_upload(&host).await;
            host.drop_bodies([500, 501]).await;

            let lease = host.lease;
            let space = host.space;
            let delete = async || {
                let deleted =
                    delete_dropped_files(&host.store, &host.bucket, &lease, &space, u64::MAX);
                deleted.await
            };
            host.faults.fail_at(step, timing);
            let is_done = delete().await.is_ok();
            host.faults.fail_at(usize::MAX, timing);
            delete().await.unwrap();
            let context = format!("step {step}, {timing:?}");
            let remaining = host
                .store
                .begin_deleting_files(&lease, &space, u64::MAX, 9)
                .await;
            assert_eq!(remaining.unwrap(), [], "{context}");
            let listed = host.bucket.list_files(&space).await.unwrap();
            let listed: Vec<FileLocation> = listed.iter().map(|file| file.location).collect();
            assert_eq!(listed, [referenced.location], "{context}");
            assert!(begun.is_upload_aborted(&host, &upload).await, "{context}");
            if is_done {
                assert!(step >= 5, "only {step} steps failed");
                break;
            }
        }
    }
}

async fn file_faults_are_detected_and_repaired(backend: Backend) {
    let host = Host::new(backend).await;
    put_writer_marker(&host).await;
    let names = [
        "good",
        "missing",
        "corrupt",
        "without list",
        "unrecorded",
        "orphaned",
    ];
    let files = names.map(|text| TestFile::new(&host, text));
    let [good, missing, corrupt, without_list, unrecorded, orphaned] = &files;
    commit_references(&host, &[good, missing, corrupt, without_list, unrecorded]).await;
    for file in [good, missing, corrupt, without_list] {
        file.put_and_record(&host).await;
    }
    unrecorded.put(&host).await;
    orphaned.put(&host).await;
    host.bucket
        .delete_files(&[missing.location, without_list.location])
        .await
        .unwrap();
    let bytes = vec![without_list.bytes.clone()];
    host.bucket
        .put_file(&without_list.location, bytes)
        .await
        .unwrap();
    let mut flipped = corrupt.bytes.to_vec();
    flipped[300_000] ^= 1;
    let put = host
        .bucket
        .put_file(&corrupt.location, vec![flipped.into()]);
    put.await.unwrap();

    let lease = &host.lease;
    let space = &host.space;
    let scrub = async || {
        let report = scrub_space(&host.store, &host.bucket, space).await;
        let mut report = report.unwrap().unwrap();
        // The fixture's constitution and versions are placeholders.
        report.remove(|kind| {
            !matches!(
                kind,
                InconsistencyKind::File { .. } | InconsistencyKind::FileNotInStore { .. }
            )
        });
        report
    };
    let report = scrub().await;
    assert_eq!(
        (report.files, &report.orphaned_files),
        (4, &vec![orphaned.to_stored()])
    );
    let fault = |file: &TestFile, fault| InconsistencyKind::File {
        file: file.to_stored(),
        fault,
    };
    let expected = [
        (fault(missing, FileFault::Missing), RepairSource::Devices),
        (fault(corrupt, FileFault::Corrupt), RepairSource::Devices),
        (
            fault(without_list, FileFault::ChunkList),
            RepairSource::Bucket,
        ),
        (
            InconsistencyKind::FileNotInStore {
                file: unrecorded.to_stored(),
            },
            RepairSource::Bucket,
        ),
    ];
    assert_eq!(report.inconsistencies.len(), expected.len());
    for (kind, repair_source) in expected {
        let found = report
            .inconsistencies
            .iter()
            .find(|inconsistency| inconsistency.kind == kind);
        assert_eq!(
            found.map(|inconsistency| inconsistency.repair_source),
            Some(repair_source),
            "{kind:?}"
        );
    }

    let repair = Repair {
        store: &host.store,
        bucket: &host.bucket,
        lease,
        space,
        new_writer_id: WRITER,
        now: 1,
        segment_bytes: 1 << 20,
    };
    assert!(repair.apply(&report).await.unwrap().is_attempted);
    repair.drop_orphans(&report.orphaned_files).await.unwrap();
    while delete_dropped_files(&host.store, &host.bucket, lease, space, u64::MAX)
        .await
        .unwrap()
    {}
    let report = scrub().await;
    assert_eq!((report.files, report.inconsistencies.len()), (5, 2));
    assert!(!repair.apply(&report).await.unwrap().is_attempted);
    assert_eq!(report.orphaned_files, []);
    let listed = host.bucket.list_files(space).await.unwrap();
    assert!(listed.iter().all(|file| file.location != orphaned.location));
    assert!(listed.iter().any(|file| file.location == corrupt.location));
    let wanted = host.store.files_to_fetch(space, None, 9).await.unwrap();
    let mut wanted: Vec<FileRef> = wanted.files.iter().map(|file| file.file_ref).collect();
    let mut expected = vec![missing.file_ref, corrupt.file_ref];
    wanted.sort();
    expected.sort();
    assert_eq!(wanted, expected);
}

async fn files_in_the_bucket_are_adopted(backend: Backend) {
    let host = Host::new(backend).await;
    put_writer_marker(&host).await;
    let names = ["present", "wrong list", "foreign", "unreferenced"];
    let mut files = names.map(|text| TestFile::new(&host, text));
    files[2].location.writer = [0xee; 16];
    let [present, wrong_list, foreign, unreferenced] = &files;
    commit_references(&host, &[present, wrong_list, foreign]).await;
    for file in &files {
        file.put(&host).await;
    }
    let put = host
        .bucket
        .put_chunk_list(&wrong_list.location, &present.list);
    put.await.unwrap();

    let lease = &host.lease;
    let space = &host.space;
    let adopted = adopt_files(&host.store, &host.bucket, lease, space).await;
    assert_eq!(adopted.unwrap(), 1);
    let stored = host.store.stored_files(space, None, 9).await.unwrap();
    assert_eq!(stored, [present.to_stored()]);
    // The unreferenced file is kept, because a version that references it may still arrive.
    let listed = host.bucket.list_files(space).await.unwrap();
    assert!(
        listed
            .iter()
            .any(|file| file.location == unreferenced.location)
    );
}

on_every_backend!(
    with_files:
    interrupted_file_gc_resumes,
    file_faults_are_detected_and_repaired,
    files_in_the_bucket_are_adopted,
);
