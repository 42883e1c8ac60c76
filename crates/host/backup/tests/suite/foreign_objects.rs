//! Objects that other programs leave in a bucket are ignored by every listing. Entries that may
//! hide the host's own data are reported as misnamed.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use backup::{FileLocation, HostBucket, StrayScope, Strays};
use billing::document::BucketSecret;
use bucket::FolderStore;
use futures::StreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hex;
use minca_record::segment::SegmentName;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::HttpClient;
use testkit::garage_server::{BUCKET, OWNER, REGION, garage};

use crate::support::{in_folder, remote_at_garage};

const WRITER: [u8; 16] = [0xab; 16];

fn space() -> ContentId {
    ContentId::of(b"a space")
}

/// Each suffix appended to every folder below `prefix`, plus near misses of the host's keys.
fn foreign_keys(suffixes: &[&str]) -> Vec<String> {
    let space = space();
    let writer = hex::encode(&WRITER);
    let mut keys = vec![
        format!("prefix-2/host/carried/{space}.json"),
        format!("prefix/nested/host/carried/{space}.json"),
        format!("prefix/host/carried/old/{space}.json"),
        format!("prefix/host/purge/old/{space}.json"),
        format!("prefix/host/writers/{space}/old/{writer}.json"),
        "prefix/host/subscriptions/notes.json".to_owned(),
    ];
    for folder in [
        "",
        "/host",
        "/host/carried",
        "/host/funds",
        "/host/ledger",
        "/host/purge",
        "/host/probe",
        "/host/revisions",
        "/host/subscriptions",
        &format!("/host/writers/{space}"),
        &format!("/{space}/{writer}"),
        &format!("/files/{space}/{writer}"),
    ] {
        keys.extend(
            suffixes
                .iter()
                .map(|suffix| format!("prefix{folder}{suffix}")),
        );
    }
    keys
}

async fn assert_lists_only_host_data(bucket: &HostBucket) {
    let space = space();
    bucket.objects().probe().await.unwrap();
    assert!(bucket.is_empty().await.unwrap());
    assert_eq!(bucket.hosted_space_ids().count().await, 0);
    let secret = BucketSecret::from_host_seed(&[1; _]);
    assert_eq!(bucket.list_subscriptions(&secret).count().await, 0);
    let progress = backup::RestoreProgress::default();
    let times = bucket.latest_marker_times(&progress).await.unwrap();
    assert_eq!(times, backup::MarkerTimes::default());
    assert!(bucket.marked_writers(&space).await.unwrap().is_empty());
    assert!(bucket.list_files(&space).await.unwrap().is_empty());

    bucket
        .put_writer_marker(&space, &WRITER, 1, None)
        .await
        .unwrap();
    let name = bucket.put_segment(&space, &WRITER, 1, "x").await.unwrap();
    assert!(!bucket.is_empty().await.unwrap());
    let listed = bucket.list_segments(&space).await.unwrap();
    assert_eq!(
        listed
            .iter()
            .map(|segment| &segment.name)
            .collect::<Vec<_>>(),
        [&name]
    );
}

/// Bypasses `object_store`'s paths, which cannot express these keys. `key` is percent-encoded.
async fn raw_request(client: &HttpClient, method: &str, key: &str) {
    let credential = AwsCredential {
        key_id: OWNER.0.to_owned(),
        secret_key: OWNER.1.to_owned(),
        token: None,
    };
    let url = format!("{}/{BUCKET}/{key}", garage().endpoint());
    let request = hyper::Request::builder().method(method).uri(url);
    let mut request = request.body(Vec::new().into()).unwrap();
    AwsAuthorizer::new(&credential, "s3", REGION)
        .try_authorize(&mut request, None)
        .unwrap();
    let response = client.execute(request).await.unwrap();
    assert_eq!(response.status(), 200, "{method} {key}");
}

#[tokio::test]
#[ignore = "needs Garage"]
async fn markers_and_unparsable_keys_on_garage_are_ignored_and_kept() {
    let client = outbound::client_builder(&[]).unwrap().no_proxy().build();
    let client = HttpClient::new(client.unwrap());
    let mut keys = foreign_keys(&[
        "/",
        "_%24folder%24",
        "/.DS_Store",
        "//x",
        "/Icon%0D",
        "/a%01",
    ]);
    let space = space();
    let writer = hex::encode(&WRITER);
    let segment = SegmentName::new(2, b"");
    keys.push(format!("prefix/host/purge/{space}.json/"));
    keys.push(format!("prefix/{space}/{writer}/{segment}/"));
    for key in &keys {
        raw_request(&client, "PUT", key).await;
    }
    let mut remote = remote_at_garage(OWNER);
    remote.prefix = "prefix".to_owned();
    assert_lists_only_host_data(&remote.open().unwrap().into()).await;
    for key in &keys {
        raw_request(&client, "HEAD", key).await;
    }
}

#[tokio::test]
async fn foreign_files_in_a_folder_are_ignored_and_kept() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path().join("bucket");
    let mut keys = foreign_keys(&["/.keep", "/.DS_Store", "/lost+found/1", "/.snapshot/x"]);
    keys.push("_uploads.tmp/.keep".to_owned());
    for path in keys.iter().map(|key| root.join(key)) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = std::fs::File::create(path).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    let bucket = HostBucket::new(in_folder(folder.path()).await, "prefix").unwrap();
    assert_lists_only_host_data(&bucket).await;
    for key in keys {
        assert!(root.join(&key).exists(), "{key}");
    }
}

fn write_file(path: &Path) {
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, "x").unwrap();
}

/// A bucket in `folder` with one ledger entry. Also returns the bucket's root and the entry's file
/// name.
async fn with_ledger_entry(folder: &Path) -> (HostBucket, PathBuf, String) {
    let root = folder.join("bucket");
    let objects = FolderStore::open(&root, "tests").await.unwrap();
    let bucket = HostBucket::new(Arc::new(objects), "").unwrap();
    let space = space();
    let entry = format!("host/ledger/space%253%41{space}/{space}");
    write_file(&root.join(&entry));
    let strays = bucket.find_strays(StrayScope::Bucket).await.unwrap();
    assert_eq!(strays, Strays::default());
    (bucket, root, entry)
}

#[tokio::test]
async fn a_link_in_place_of_any_folder_or_file_is_reported_and_not_followed() {
    let folder = tempfile::tempdir().unwrap();
    let (bucket, root, entry) = with_ledger_entry(folder.path()).await;
    let outside = folder.path().join("outside");
    for linked in Path::new(&entry).ancestors().take(4) {
        let link = root.join(linked);
        std::fs::rename(&link, &outside).unwrap();
        symlink(&outside, &link).unwrap();

        let strays = bucket.find_strays(StrayScope::Bucket).await.unwrap();
        let expected = format!("{} (a symbolic link or special file)", linked.display());
        assert_eq!(strays.misnamed.names, [expected]);
        let listed = bucket.objects().list_parsed("host", |_, _| Some(()));
        assert_eq!(listed.count().await, 0);

        std::fs::remove_file(&link).unwrap();
        std::fs::rename(&outside, &link).unwrap();
    }
}

#[tokio::test]
async fn a_folder_or_file_with_a_name_that_no_key_has_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    let (bucket, root, entry) = with_ledger_entry(folder.path()).await;
    let suffixes: [(&[u8], &str); _] = [
        (b".tmp", ".tmp"),
        (b"\r", r"\r"),
        // APFS refuses a name that is not UTF-8.
        #[cfg(target_os = "linux")]
        (b"\xff", r"\xff"),
        (b"\\", r"\"),
    ];
    for original in Path::new(&entry).ancestors().take(4) {
        for (suffix, escaped) in suffixes {
            let mut renamed = root.join(original).into_os_string();
            renamed.push(OsStr::from_bytes(suffix));
            std::fs::rename(root.join(original), &renamed).unwrap();

            let strays = bucket.find_strays(StrayScope::Bucket).await.unwrap();
            let (before, after) = entry.split_at(original.as_os_str().len());
            assert_eq!(strays.misnamed.names, [format!("{before}{escaped}{after}")]);
            let listed = bucket.objects().list_parsed("host", |_, _| Some(()));
            assert_eq!(listed.count().await, 0);

            std::fs::rename(&renamed, root.join(original)).unwrap();
        }
    }
}

#[tokio::test]
async fn unfinished_writes_and_links_outside_the_layout_are_not_misnamed() {
    let folder = tempfile::tempdir().unwrap();
    let (bucket, root, entry) = with_ledger_entry(folder.path()).await;
    let location = FileLocation {
        space: space(),
        writer: WRITER,
        file: FileId::parse(&"cd".repeat(32)).unwrap(),
    };
    bucket.begin_upload(&location).await.unwrap();
    write_file(&root.join("crashed.tmp/17.tmp"));
    let strays = bucket.find_strays(StrayScope::Bucket).await.unwrap();
    assert_eq!(strays, Strays::default());

    symlink(folder.path(), root.join("latest")).unwrap();
    write_file(&root.join(entry).with_file_name("Icon\r"));
    let strays = bucket.find_strays(StrayScope::Bucket).await.unwrap();
    assert_eq!(strays.misnamed.count, 0);
    assert_eq!(strays.unrelated.count, 2);
}
