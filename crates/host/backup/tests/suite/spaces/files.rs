//! The store and the bucket converge on a space's files, even after interruptions.

use backup::{
    FileFault, FileLocation, InconsistencyKind, Repair, RepairSource, ScrubPosition,
    ScrubResources, ScrubThrottle, Scrubber, adopt_files, delete_dropped_files, scrub_space,
};
use bucket::BucketError;
use bytes::Bytes;
use minca_record::files::{ChunkList, FileRef};
use rows::{Batch, RecordRow, VersionFiles};
use store::{DeletionPermit, SpaceBatch, StoredFile};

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
        TestFile::with_content(host, text.repeat(100_000).into())
    }

    fn with_content(host: &Host, bytes: Bytes) -> TestFile {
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
                let deleted = delete_dropped_files(
                    DeletionPermit::FOR_TESTS,
                    &host.store,
                    &host.bucket,
                    &lease,
                    &space,
                    u64::MAX,
                );
                deleted.await
            };
            host.faults.fail_at(step, timing);
            let is_done = delete().await.is_ok();
            host.faults.fail_at(usize::MAX, timing);
            delete().await.unwrap();
            let context = format!("step {step}, {timing:?}");
            let remaining = host
                .store
                .begin_deleting_files(DeletionPermit::FOR_TESTS, &lease, &space, u64::MAX, 9)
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
    while delete_dropped_files(
        DeletionPermit::FOR_TESTS,
        &host.store,
        &host.bucket,
        lease,
        space,
        u64::MAX,
    )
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

/// Stores one file of each size, and returns the files in the order of their ids.
async fn store_files(host: &Host, sizes: &[usize]) -> Vec<TestFile> {
    put_writer_marker(host).await;
    let file = |(byte, size): (u8, &usize)| TestFile::with_content(host, vec![byte; *size].into());
    let mut files: Vec<_> = (0..).zip(sizes).map(file).collect();
    commit_references(host, &files.iter().collect::<Vec<_>>()).await;
    for file in &files {
        file.put_and_record(host).await;
    }
    files.sort_by_key(|file| file.file_ref.id);
    files
}

fn scrubber(host: &Host, slice_bytes: u64) -> Scrubber<'_> {
    let throttle = ScrubThrottle {
        slice_bytes,
        ..ScrubThrottle::unlimited()
    };
    Scrubber::new(&host.store, &host.bucket, &host.space, throttle)
}

#[tokio::test]
async fn a_scrub_reads_small_files_concurrently_and_resumes_after_finished_ones() {
    let host = Host::new(Backend::Folder).await;
    let files = store_files(&host, &[100; 20]).await;
    let missing = [files[1].location, files[7].location, files[19].location];
    host.bucket.delete_files(&missing).await.unwrap();

    // A file costs two requests of 64 KiB, so the second budget allows three files at once.
    for (slice_bytes, expected_peak) in [(u64::MAX, 8), (400 << 10, 3), (1, 1)] {
        let scrub = async {
            let mut checked = 0;
            let mut found = Vec::new();
            let mut next = Some(ScrubPosition::Files(None));
            while let Some(position @ ScrubPosition::Files(after)) = next {
                let last = files[..checked].last();
                assert_eq!(after, last.map(|file| *file.file_ref.id.as_bytes()));
                let report = scrubber(&host, slice_bytes).slice(position).await;
                let report = report.unwrap().unwrap();
                checked += report.files as usize;
                found.extend(report.inconsistencies.into_iter().map(|found| found.kind));
                next = report.next;
            }
            (checked, found)
        };
        let ((checked, found), peak) = host.faults.measure_reads(scrub).await;
        let expected = [1, 7, 19].map(|index| InconsistencyKind::File {
            file: files[index].to_stored(),
            fault: FileFault::Missing,
        });
        assert_eq!((checked, found), (20, expected.to_vec()));
        assert_eq!(peak.requests, expected_peak);
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn concurrent_scrubs_share_their_reads_and_take_turns_with_large_files() {
    const LARGE: usize = 9 << 20;
    for (sizes, requests, bytes) in [(&[100; 8][..], 9..=64, 6_400), (&[LARGE], 1..=1, LARGE)] {
        let host = Host::new(Backend::Folder).await;
        store_files(&host, sizes).await;
        let resources = ScrubResources::new(1);
        let scrubs = (0..10).map(|_| {
            let scrubber = scrubber(&host, u64::MAX).sharing(&resources);
            scrubber.slice(ScrubPosition::Files(None))
        });
        let scrubs = futures::future::try_join_all(scrubs);
        let (reports, peak) = host.faults.measure_reads(scrubs).await;
        for report in reports.unwrap() {
            assert_eq!(report.unwrap().files, sizes.len() as u64);
        }
        assert!(requests.contains(&peak.requests), "{peak:?}");
        assert!((1..=bytes as u64).contains(&peak.bytes), "{peak:?}");
    }
}

/// Makes the pass of a scheduled scrub that follows its survey.
async fn scrub_changes(host: &Host) -> backup::ScrubReport {
    let Host {
        store,
        bucket,
        lease,
        space,
        ..
    } = host;
    let row = store.kept_space(space).await.unwrap().unwrap();
    let survey = backup::survey_space(store, bucket, space, &row, false);
    let survey = survey.await.unwrap();
    let listing = survey.listing(&store.space_listing(space).await.unwrap());
    let begun = store.begin_listed_scrub(lease, space, 1, "", survey.digest(), &listing);
    begun.await.unwrap();

    let scrubber = Scrubber::new(store, bucket, space, ScrubThrottle::unlimited());
    let slice = scrubber
        .after_survey(survey.checked())
        .slice(ScrubPosition::default());
    slice.await.unwrap().unwrap()
}

async fn an_incremental_scrub_reads_only_new_replaced_and_missing_files(backend: Backend) {
    let host = Host::new(backend).await;
    put_writer_marker(&host).await;
    let files: Vec<_> = (10..32)
        .map(|number| TestFile::with_content(&host, number.to_string().into()))
        .collect();
    commit_references(&host, &files.iter().collect::<Vec<_>>()).await;
    host.back_up_all_metadata().await.unwrap();
    let (old, new) = files.split_at(20);
    for file in old {
        file.put_and_record(&host).await;
    }
    assert_eq!(scrub_changes(&host).await.files, 20);
    assert_eq!(scrub_changes(&host).await.files, 0);

    new[0].put_and_record(&host).await;
    assert_eq!(scrub_changes(&host).await.files, 1);

    // One file is overwritten with the same size. Another is lost before any scrub has listed it.
    let overwrite = host.bucket.put_file(&old[3].location, vec!["xx".into()]);
    overwrite.await.unwrap();
    new[1].put_and_record(&host).await;
    let lost = [old[7].location, new[1].location];
    host.bucket.delete_files(&lost).await.unwrap();

    let report = scrub_changes(&host).await;
    assert_eq!(report.files, 3);
    let found: Vec<_> = report
        .inconsistencies
        .iter()
        .map(|found| &found.kind)
        .collect();
    for (file, fault) in [
        (&old[3], FileFault::Corrupt),
        (&old[7], FileFault::Missing),
        (&new[1], FileFault::Missing),
    ] {
        let file = file.to_stored();
        let kind = InconsistencyKind::File { file, fault };
        assert!(found.contains(&&kind), "{found:?}");
    }
}

/// Whether the space's next scrub is due, and whether it would be a full one.
async fn next_scrub(host: &Host) -> (bool, bool) {
    let store = &host.store;
    let now = store.database_clock().await.unwrap();
    let row = store.kept_space(&host.space).await.unwrap().unwrap();
    (
        now - row.schedule.scrubbed_at >= 604_800,
        row.schedule.intact_scrubs.is_none(),
    )
}

#[tokio::test]
async fn only_an_adoption_makes_a_full_scrub_due_even_if_it_is_interrupted() {
    for step in 0.. {
        let host = Host::new(Backend::Folder).await;
        let Host {
            store,
            bucket,
            lease,
            space,
            ..
        } = &host;
        put_writer_marker(&host).await;
        let [stored, adopted] = ["a", "b"].map(|text| TestFile::with_content(&host, text.into()));
        commit_references(&host, &[&stored, &adopted]).await;
        stored.put_and_record(&host).await;
        let now = store.database_clock().await.unwrap();
        store.begin_scrub(space, now, None, u64::MAX).await.unwrap();
        let end = store::ScrubEnd::default();
        assert!(store.finish_scrub(lease, space, now, &end).await.unwrap());
        let restore = async || {
            store.schedule_restore(lease, space).await?;
            adopt_files(store, bucket, lease, space).await?;
            Ok::<_, backup::BackupError>(store.mark_restored(lease, space, &[]).await?)
        };
        restore().await.unwrap();
        assert_eq!(next_scrub(&host).await, (false, false));

        adopted.put(&host).await;
        host.faults.fail_at(step, FaultTiming::After);
        let is_done = restore().await.is_ok();
        host.faults.fail_at(usize::MAX, FaultTiming::After);
        restore().await.unwrap();
        assert_eq!(next_scrub(&host).await, (true, true), "step {step}");
        if is_done {
            break;
        }
    }
}

on_every_backend!(
    with_files:
    interrupted_file_gc_resumes,
    file_faults_are_detected_and_repaired,
    files_in_the_bucket_are_adopted,
    an_incremental_scrub_reads_only_new_replaced_and_missing_files,
);
