//! Segments and host documents, on the folder, S3 and in-memory backends.

use std::assert_matches;
use std::sync::Arc;

use crate::backends::{Backends, in_process_and_on_garage};
use crate::support::{in_folder, on_garage, on_server};
use backup::{HostBucket, SpaceMetadata};
use bucket::{BucketError, FolderStore, ObjectBackend, ProbeStep};
use futures::StreamExt;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::segment::SegmentName;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use serde_json::{Value, json};
use testkit::s3_server::S3Server;

const WRITER: [u8; 16] = [0xab; 16];
const WRITER_TEXT: &str = "abababababababababababababababab";

struct Setup {
    _folder: tempfile::TempDir,
    _server: S3Server,
    stores: Vec<Arc<dyn ObjectBackend>>,
}

async fn setup(backends: Backends) -> Setup {
    let folder = tempfile::tempdir().unwrap();
    let server = S3Server::start().await;
    let stores = match backends {
        Backends::InProcess => vec![
            in_folder(folder.path()).await,
            on_server(&server),
            Arc::new(InMemory::new()),
        ],
        Backends::Garage => vec![on_garage()],
    };
    Setup {
        stores,
        _folder: folder,
        _server: server,
    }
}

fn vectors() -> Value {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/records.json"
    );
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

fn space() -> ContentId {
    ContentId::of(b"a space")
}

async fn object(store: &dyn ObjectStore, key: &str) -> Option<Vec<u8>> {
    match store.get(&Path::parse(key).unwrap()).await {
        Ok(found) => Some(found.bytes().await.unwrap().to_vec()),
        Err(object_store::Error::NotFound { .. }) => None,
        Err(error) => panic!("{error}"),
    }
}

async fn put(store: &dyn ObjectStore, key: &str, bytes: &str) {
    let payload = PutPayload::from(bytes.as_bytes().to_vec());
    store
        .put(&Path::parse(key).unwrap(), payload)
        .await
        .unwrap();
}

async fn segment_keys_match_the_test_vectors(backends: Backends) {
    let vectors = vectors();
    let cases = vectors["segments"].as_array().unwrap();
    assert_eq!(cases.len(), 3);
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        for case in cases {
            let text = case["text"].as_str().unwrap();
            let counter = case["counter"].as_u64().unwrap();
            let name = bucket
                .put_segment(&space(), &WRITER, counter, text.as_bytes().to_vec())
                .await
                .unwrap();
            assert_eq!(name.to_string(), case["name"].as_str().unwrap());
            let key = format!("{}/{WRITER_TEXT}/{name}", space());
            assert_eq!(object(&store, &key).await.unwrap(), text.as_bytes());
            let read = bucket.get_segment(&space(), &WRITER, &name).await.unwrap();
            assert_eq!(read, text.as_bytes());
        }
        let listed = bucket.list_segments(&space()).await.unwrap();
        let names: Vec<_> = listed
            .iter()
            .map(|segment| segment.name.to_string())
            .collect();
        let mut expected: Vec<_> = cases
            .iter()
            .map(|case| case["name"].as_str().unwrap())
            .collect();
        expected.sort_unstable();
        assert_eq!(names, expected);
        assert!(listed.iter().all(|segment| segment.writer == WRITER));
    }
}

async fn segment_with_a_hash_mismatch_is_rejected(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        let name = bucket
            .put_segment(&space(), &WRITER, 1, "{\"v\":8,\"versions\":[]}")
            .await
            .unwrap();
        put(
            &store,
            &format!("{}/{WRITER_TEXT}/{name}", space()),
            "{\"v\":8,\"versio",
        )
        .await;
        let read = bucket.get_segment(&space(), &WRITER, &name).await;
        assert_matches!(read, Err(BucketError::CorruptSegment));

        let gone = SegmentName::new(2, b"gone");
        let read = bucket.get_segment(&space(), &WRITER, &gone).await;
        assert_matches!(read, Err(BucketError::NotFound));
    }
}

async fn listing_skips_non_segments_and_other_spaces(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        let name = "000001-10773071eecc244b.seg";
        let space_id = space();
        for key in [
            format!("{space_id}/{name}"),
            format!("{space_id}/short/{name}"),
            format!("{space_id}/{WRITER_TEXT}/deeper/{name}"),
            format!("{space_id}/{WRITER_TEXT}/1-10773071eecc244b.seg"),
            format!("{space_id}/{WRITER_TEXT}/000001-10773071eecc244b.txt"),
            format!("files/{space_id}/{WRITER_TEXT}/{name}"),
            format!("{}/{WRITER_TEXT}/{name}", ContentId::of(b"another")),
        ] {
            put(&store, &key, "{\"v\":8,\"versions\":[]}").await;
        }
        assert!(bucket.list_segments(&space_id).await.unwrap().is_empty());
    }
}

async fn writer_marker_is_stored_under_the_host_prefix(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        bucket
            .put_writer_marker(&space(), &WRITER, 1_790_000_000, None)
            .await
            .unwrap();
        let key = format!("host/writers/{}/{WRITER_TEXT}.json", space());
        let record: Value = serde_json::from_slice(&object(&store, &key).await.unwrap()).unwrap();
        assert_eq!(record, json!({ "v": 1, "at": 1_790_000_000 }));
    }
}

fn sample_metadata(number: usize, revision: u64) -> (SpaceMetadata, Value) {
    let vectors = vectors();
    let case = &vectors["spaces"][number];
    let canonical = case["canonical"].as_str().unwrap();
    let read_key = case["constitution"]["readKey"].as_str();
    let metadata = SpaceMetadata {
        space: ContentId::parse(case["id"].as_str().unwrap()).unwrap(),
        constitution: canonical.as_bytes().to_vec(),
        read_key: read_key.map(|did| Did::parse(did).unwrap()),
        revision,
        by_operator: true,
    };
    let mut constitution_json: Value = serde_json::from_str(canonical).unwrap();
    constitution_json["id"] = case["id"].clone();
    (metadata, constitution_json)
}

async fn space_metadata_round_trips(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        let (public, public_json) = sample_metadata(0, 1);
        let (private, private_json) = sample_metadata(1, 7);
        assert!(bucket.put_metadata(&public).await.unwrap());
        assert!(bucket.put_metadata(&private).await.unwrap());

        let document = document_without_checksum(&store, &public.space).await;
        assert_eq!(document, json!({ "v": 1, "space": public_json, "rev": 1 }));
        let document = document_without_checksum(&store, &private.space).await;
        let read_key = private.read_key.unwrap().to_string();
        assert_eq!(
            document,
            json!({ "v": 1, "space": private_json, "readKey": read_key, "rev": 7 })
        );

        assert_eq!(bucket.get_metadata(&private.space).await.unwrap(), private);
        let mut listed: Vec<_> = bucket
            .list_metadata()
            .map(|listed| listed.unwrap().into_valid().unwrap())
            .collect()
            .await;
        listed.sort_by_key(|metadata| metadata.revision);
        assert_eq!(listed, [public.clone(), private.clone()]);

        bucket.delete_metadata(&public.space).await.unwrap();
        bucket.delete_metadata(&public.space).await.unwrap();
        assert_matches!(
            bucket.get_metadata(&public.space).await,
            Err(BucketError::NotFound)
        );
        assert_eq!(bucket.list_metadata().count().await, 1);
    }
}

/// Reads a metadata document and strips its checksum.
async fn document_without_checksum(store: &dyn ObjectStore, space: &ContentId) -> Value {
    let key = format!("host/carried/{space}.json");
    let mut document: Value = serde_json::from_slice(&object(store, &key).await.unwrap()).unwrap();
    let sum = document.as_object_mut().unwrap().remove("sum").unwrap();
    assert_eq!(sum.as_str().unwrap().len(), 16);
    document
}

#[tokio::test]
async fn bit_flip_never_yields_different_metadata() {
    let store: Arc<dyn ObjectBackend> = Arc::new(InMemory::new());
    let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
    let (private, _) = sample_metadata(1, 7);
    bucket.put_metadata(&private).await.unwrap();
    let key = format!("host/carried/{}.json", private.space);
    let original = object(&store, &key).await.unwrap();
    let mut rejected = 0;
    for at in 0..original.len() {
        let mut flipped = original.clone();
        flipped[at] ^= 1;
        let path = Path::parse(&key).unwrap();
        store.put(&path, flipped.into()).await.unwrap();
        match bucket.get_metadata(&private.space).await {
            // The flip hit the name of the checksum member.
            Ok(read) => assert_eq!(read, private, "at byte {at}"),
            Err(BucketError::InvalidDocument(_)) => rejected += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(
        rejected > original.len() - 10,
        "{rejected} of {}",
        original.len()
    );
}

async fn metadata_revision_never_decreases(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(store, "").unwrap();
        let (newer, _) = sample_metadata(1, 5);
        let (mut older, _) = sample_metadata(1, 4);
        older.read_key = None;
        assert!(bucket.put_metadata(&newer).await.unwrap());
        assert!(!bucket.put_metadata(&older).await.unwrap());
        assert_eq!(bucket.get_metadata(&newer.space).await.unwrap(), newer);
        assert!(bucket.put_metadata(&newer).await.unwrap());
    }
}

async fn unreadable_metadata_does_not_end_the_listing(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        let (good, space_json) = sample_metadata(0, 1);
        let (other, _) = sample_metadata(1, 1);
        let key = format!("host/carried/{}.json", good.space);
        let mut forged = space_json.clone();
        forged["name"] = json!("Another name");
        for bad in [
            "no json".to_owned(),
            "[]".to_owned(),
            json!({ "v": 2, "space": space_json, "rev": 1 }).to_string(),
            json!({ "v": 1, "rev": 1 }).to_string(),
            json!({ "v": 1, "space": forged, "rev": 1 }).to_string(),
            json!({ "v": 1, "space": sample_metadata(1, 1).1, "rev": 1 }).to_string(),
            json!({ "v": 1, "space": space_json, "readKey": "did:key:no", "rev": 1 }).to_string(),
        ] {
            put(&store, &key, &bad).await;
            bucket.put_metadata(&other).await.unwrap();
            put(&store, "host/carried/readme.json", "{}").await;
            let read = bucket.get_metadata(&good.space).await;
            assert_matches!(read, Err(BucketError::InvalidDocument(_)), "{bad}");
            let listed: Vec<_> = bucket.list_metadata().collect().await;
            assert_eq!(listed.len(), 2, "{bad}");
            let valid = listed
                .into_iter()
                .flat_map(|item| item.unwrap().into_valid());
            assert_eq!(valid.count(), 1, "{bad}");
            // The next write repairs the document.
            assert!(bucket.put_metadata(&good).await.unwrap());
            assert_eq!(bucket.get_metadata(&good.space).await.unwrap(), good);
        }
    }
}

async fn missing_revision_defaults_to_zero(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
        let (mut good, space_json) = sample_metadata(0, 0);
        let key = format!("host/carried/{}.json", good.space);
        put(
            &store,
            &key,
            &json!({ "v": 1, "space": space_json, "later": true }).to_string(),
        )
        .await;
        assert_eq!(bucket.get_metadata(&good.space).await.unwrap(), good);
        good.revision = 1;
        assert!(bucket.put_metadata(&good).await.unwrap());
    }
}

async fn bucket_is_empty_until_the_host_writes_to_it(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "mine").unwrap();
        assert!(bucket.is_empty().await.unwrap());
        put(&store, "other/thing", "x").await;
        put(
            &store,
            "mine/host/probe/0011223344556677",
            "left by a probe",
        )
        .await;
        assert!(bucket.is_empty().await.unwrap());
        bucket
            .put_writer_marker(&space(), &WRITER, 1, None)
            .await
            .unwrap();
        assert!(!bucket.is_empty().await.unwrap());
        assert!(
            HostBucket::new(store, "")
                .unwrap()
                .is_empty()
                .await
                .unwrap()
        );
    }
}

async fn all_keys_are_below_the_prefix(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "hosts/one").unwrap();
        let name = bucket.put_segment(&space(), &WRITER, 1, "x").await.unwrap();
        assert!(
            object(
                &store,
                &format!("hosts/one/{}/{WRITER_TEXT}/{name}", space())
            )
            .await
            .is_some()
        );
        assert_eq!(bucket.list_segments(&space()).await.unwrap().len(), 1);
        let other = HostBucket::new(Arc::clone(&store), "hosts/two").unwrap();
        assert!(other.list_segments(&space()).await.unwrap().is_empty());
    }
    for prefix in ["a//b", "../a", "a/.", "\n"] {
        let result = HostBucket::new(Arc::new(InMemory::new()), prefix);
        assert_matches!(result, Err(BucketError::InvalidPrefix));
    }
}

async fn probe_passes_and_cleans_up(backends: Backends) {
    for store in setup(backends).await.stores {
        let bucket = HostBucket::new(Arc::clone(&store), "mine").unwrap();
        bucket.objects().probe().await.unwrap();
        bucket.objects().probe().await.unwrap();
        assert_eq!(store.list(None).count().await, 0);
    }
}

#[tokio::test]
async fn probe_error_includes_the_step_and_provider_message() {
    let folder = tempfile::tempdir().unwrap();
    let store = FolderStore::open(folder.path().join("bucket"), "host")
        .await
        .unwrap();
    // A file where the probe needs a directory.
    std::fs::write(folder.path().join("bucket/host"), b"x").unwrap();
    let bucket = HostBucket::new(Arc::new(store), "").unwrap();
    let error = bucket.objects().probe().await.unwrap_err();
    assert_eq!(error.step, ProbeStep::Put);
    assert!(error.reason.contains("folder"), "{error}");
    assert!(
        error
            .to_string()
            .starts_with("the bucket probe failed at put: "),
        "{error}"
    );
}

#[tokio::test]
async fn errors_omit_space_and_writer_ids() {
    let folder = tempfile::tempdir().unwrap();
    let store = FolderStore::open(folder.path().join("bucket"), "host")
        .await
        .unwrap();
    std::fs::write(folder.path().join("bucket").join(space().to_string()), b"x").unwrap();
    let bucket = HostBucket::new(Arc::new(store), "").unwrap();
    let error = bucket
        .put_segment(&space(), &WRITER, 1, "x")
        .await
        .unwrap_err();
    let text = format!("{error} {error:?}");
    assert!(
        !text.contains(&space().to_string()) && !text.contains(WRITER_TEXT),
        "{text}"
    );
}

#[tokio::test]
async fn an_unreadable_or_outdated_purge_marker_is_ignored() {
    let store: Arc<dyn ObjectBackend> = Arc::new(InMemory::new());
    let bucket = HostBucket::new(Arc::clone(&store), "").unwrap();
    let space = ContentId::of(b"space");
    bucket
        .put_writer_marker(&space, &WRITER, 1, None)
        .await
        .unwrap();
    for (marker, is_valid) in [
        (json!("damaged"), false),
        (json!({ "v": 2, "writers": [WRITER_TEXT] }), false),
        (json!({ "v": 1, "writers": [] }), false),
        (json!({ "v": 1, "writers": [WRITER_TEXT] }), true),
    ] {
        put(
            &store,
            &format!("host/purge/{space}.json"),
            &marker.to_string(),
        )
        .await;
        assert_eq!(
            bucket.may_resume_purge(&space).await.unwrap(),
            is_valid,
            "{marker}"
        );
    }
}

in_process_and_on_garage!(
    segment_keys_match_the_test_vectors,
    segment_with_a_hash_mismatch_is_rejected,
    listing_skips_non_segments_and_other_spaces,
    writer_marker_is_stored_under_the_host_prefix,
    space_metadata_round_trips,
    metadata_revision_never_decreases,
    unreadable_metadata_does_not_end_the_listing,
    missing_revision_defaults_to_zero,
    bucket_is_empty_until_the_host_writes_to_it,
    all_keys_are_below_the_prefix,
    probe_passes_and_cleans_up,
);
