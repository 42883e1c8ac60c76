//! Safety of the folder backend: planted entries cannot reach outside the folder, and partial
//! writes are never visible after a crash.

use std::assert_matches;
use std::os::unix::fs::symlink;
use std::path::Path as FilePath;

use bucket::{FolderStore, KeyError, OpenFolderError};
use futures::TryStreamExt;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutPayload};
use serde_json::Value;

async fn open(folder: &FilePath) -> FolderStore {
    FolderStore::open(folder, "tests").await.unwrap()
}

async fn keys(store: &FolderStore) -> Vec<String> {
    let found: Vec<_> = store.list(None).try_collect().await.unwrap();
    found.iter().map(|meta| meta.location.to_string()).collect()
}

fn key(text: &str) -> Path {
    Path::parse(text).unwrap()
}

fn key_error(error: object_store::Error) -> KeyError {
    let object_store::Error::Generic { source, .. } = error else {
        panic!("expected the key to be refused, got {error}");
    };
    *source.downcast::<KeyError>().unwrap()
}

#[tokio::test]
async fn file_names_match_the_test_vectors() {
    let file = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../../tests/data/vectors/records.json"
    );
    let vectors: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let cases = vectors["fileNames"].as_array().unwrap();
    assert_eq!(cases.len(), 6);

    let mut tried = 0;
    for case in cases {
        // A vector's key is one part of a blob key: its slashes are escaped.
        let text = case["key"].as_str().unwrap();
        let name = case["name"].as_str().unwrap();
        if text.contains('/') {
            continue;
        }
        let folder = tempfile::tempdir().unwrap();
        let store = open(folder.path()).await;
        store
            .put(&key(text), PutPayload::from_static(b"x"))
            .await
            .unwrap();
        assert!(folder.path().join(name).is_file(), "{text} as {name}");
        assert_eq!(keys(&store).await, [text]);
        tried += 1;
    }
    assert_eq!(tried, 3);
}

#[tokio::test]
async fn key_parts_map_to_directories_and_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let path = key("host/subscriptions/did%3Akey%3AzDn.json");
    store
        .put(&path, PutPayload::from_static(b"x"))
        .await
        .unwrap();
    let file = folder
        .path()
        .join("host/subscriptions/did%253%41key%253%41z%44n.json");
    assert_eq!(std::fs::read(file).unwrap(), b"x");
    assert_eq!(keys(&store).await, [path.to_string()]);
}

#[tokio::test]
async fn unsafe_keys_are_rejected_by_every_operation() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store
        .put(&key("ok"), PutPayload::from_static(b"x"))
        .await
        .unwrap();

    for (text, expected) in [
        ("a\\b", KeyError::Unsafe),
        ("..\\b", KeyError::Unsafe),
        ("a\\..\\b/c", KeyError::Unsafe),
        ("a.tmp", KeyError::ReservedSuffix),
        ("a.tmp/b", KeyError::ReservedSuffix),
        ("", KeyError::Empty),
    ] {
        let path = key(text);
        let payload = || PutPayload::from_static(b"x");
        assert_eq!(
            key_error(store.put(&path, payload()).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.get(&path).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.head(&path).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.delete(&path).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.put_multipart(&path).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.copy(&path, &key("b")).await.unwrap_err()),
            expected,
            "{text}"
        );
        assert_eq!(
            key_error(store.copy(&key("ok"), &path).await.unwrap_err()),
            expected,
            "{text}"
        );

        if !text.is_empty() {
            let listed = store.list(Some(&path)).try_collect::<Vec<_>>().await;
            assert_eq!(key_error(listed.unwrap_err()), expected, "{text}");
            let listed = store.list_with_delimiter(Some(&path)).await;
            assert_eq!(key_error(listed.unwrap_err()), expected, "{text}");
        }
    }

    assert_eq!(keys(&store).await, ["ok"]);
}

#[tokio::test]
async fn escaped_dot_dot_stays_inside_the_folder() {
    let folder = tempfile::tempdir().unwrap();
    let inside = folder.path().join("inside");
    let store = open(&inside).await;
    store
        .put(&Path::from("../../b"), PutPayload::from_static(b"x"))
        .await
        .unwrap();
    assert!(inside.join("%252%45%252%45/%252%45%252%45/b").is_file());
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn planted_links_are_neither_followed_nor_listed() {
    let outside = tempfile::tempdir().unwrap();
    std::fs::write(outside.path().join("secret"), b"secret").unwrap();
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store
        .put(&key("a/real"), PutPayload::from_static(b"x"))
        .await
        .unwrap();

    symlink(outside.path(), folder.path().join("dir")).unwrap();
    symlink(outside.path().join("secret"), folder.path().join("a/file")).unwrap();
    symlink(
        outside.path().join("nothing"),
        folder.path().join("a/dangling"),
    )
    .unwrap();
    symlink(folder.path().join("a"), folder.path().join("a/loop")).unwrap();

    assert_eq!(keys(&store).await, ["a/real"]);
    let one_level = store.list_with_delimiter(None).await.unwrap();
    assert_eq!(one_level.common_prefixes, [key("a")]);
    assert!(
        store
            .list(Some(&key("dir")))
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
            .is_empty()
    );

    for text in ["dir/secret", "a/file", "a/dangling", "a/loop/real"] {
        let read = store.get(&key(text)).await;
        let head = store.head(&key(text)).await;
        assert_matches!(read, Err(object_store::Error::NotFound { .. }), "{text}");
        assert_matches!(head, Err(object_store::Error::NotFound { .. }), "{text}");
        store.delete(&key(text)).await.unwrap();
    }
    assert_eq!(
        std::fs::read(outside.path().join("secret")).unwrap(),
        b"secret"
    );
    assert_eq!(keys(&store).await, ["a/real"]);

    // A write through a linked directory fails. A write to a linked file replaces the link.
    store
        .put(&key("dir/new"), PutPayload::from_static(b"y"))
        .await
        .unwrap_err();
    store
        .put(&key("a/file"), PutPayload::from_static(b"y"))
        .await
        .unwrap();
    store
        .put(&key("a/dangling"), PutPayload::from_static(b"y"))
        .await
        .unwrap();
    assert_eq!(
        std::fs::read(outside.path().join("secret")).unwrap(),
        b"secret"
    );
    assert_eq!(std::fs::read_dir(outside.path()).unwrap().count(), 1);
    assert_eq!(keys(&store).await, ["a/dangling", "a/file", "a/real"]);
}

#[tokio::test]
async fn symlinked_staging_directory_is_rejected() {
    let outside = tempfile::tempdir().unwrap();
    std::fs::write(outside.path().join("0.tmp"), b"secret").unwrap();
    let folder = tempfile::tempdir().unwrap();
    symlink(outside.path(), folder.path().join("tests.tmp")).unwrap();
    let opened = FolderStore::open(folder.path(), "tests").await;
    assert_matches!(opened, Err(OpenFolderError::Io(_)));
    assert!(outside.path().join("0.tmp").is_file());
}

#[tokio::test]
async fn planted_fifo_does_not_block_a_reader() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    testkit::make_fifo(&folder.path().join("pipe"));
    let read = store.get(&key("pipe")).await;
    assert_matches!(read, Err(object_store::Error::NotFound { .. }));
    assert!(keys(&store).await.is_empty());
}

#[tokio::test]
async fn non_canonical_names_are_not_listed() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    for name in [
        ".DS_Store",
        "%2F",
        "%2e%2e",
        "%5C",
        "%zz",
        "a.tmp",
        "Upper",
        "a%09b",
    ] {
        std::fs::write(folder.path().join(name), b"x").unwrap();
    }
    std::fs::create_dir(folder.path().join("half.tmp")).unwrap();
    std::fs::write(folder.path().join("half.tmp/a"), b"x").unwrap();
    assert!(keys(&store).await.is_empty());
    let one_level = store.list_with_delimiter(None).await.unwrap();
    assert!(one_level.objects.is_empty() && one_level.common_prefixes.is_empty());
}

#[tokio::test]
async fn overly_deep_tree_does_not_break_a_listing() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let deepest = key(&["d"; 64].join("/"));
    store
        .put(&deepest, PutPayload::from_static(b"x"))
        .await
        .unwrap();
    let too_deep = key(&["e"; 65].join("/"));
    let put = store.put(&too_deep, PutPayload::from_static(b"x")).await;
    assert_eq!(key_error(put.unwrap_err()), KeyError::TooDeep);

    let mut planted = folder.path().join("e");
    // On macOS, a path has at most 1,024 bytes.
    for _ in 0..400 {
        planted.push("e");
    }
    std::fs::create_dir_all(&planted).unwrap();
    std::fs::write(planted.join("file"), b"x").unwrap();
    assert_eq!(keys(&store).await, [deepest.to_string()]);
    let one_level = store.list_with_delimiter(None).await.unwrap();
    assert_eq!(one_level.common_prefixes, [key("d")]);
}

#[tokio::test]
async fn timestamp_before_the_epoch_does_not_break_a_listing() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    store
        .put(&key("a"), PutPayload::from_static(b"x"))
        .await
        .unwrap();
    let file = std::fs::File::options()
        .write(true)
        .open(folder.path().join("a"))
        .unwrap();
    let long_ago = std::time::UNIX_EPOCH - std::time::Duration::from_secs(60 * 60 * 24 * 365 * 400);
    file.set_modified(long_ago).unwrap();
    assert_eq!(keys(&store).await, ["a"]);
}

#[tokio::test]
async fn interrupted_put_leaves_only_temporary_files() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let mut upload = store.put_multipart(&key("a/b")).await.unwrap();
    upload
        .put_part(PutPayload::from_static(b"half"))
        .await
        .unwrap();
    // Simulate a crash: no destructor runs.
    std::mem::forget(upload);

    assert!(keys(&store).await.is_empty());
    let leftovers = std::fs::read_dir(folder.path().join("tests.tmp"))
        .unwrap()
        .count();
    assert_eq!(leftovers, 1);

    // A writer must not remove another writer's temporary files.
    let other = FolderStore::open(folder.path(), "other").await.unwrap();
    assert!(keys(&other).await.is_empty());
    assert_eq!(
        std::fs::read_dir(folder.path().join("tests.tmp"))
            .unwrap()
            .count(),
        1
    );

    drop(store);
    let reopened = open(folder.path()).await;
    assert_eq!(
        std::fs::read_dir(folder.path().join("tests.tmp"))
            .unwrap()
            .count(),
        0
    );
    reopened
        .put(&key("a/b"), PutPayload::from_static(b"whole"))
        .await
        .unwrap();
    assert_eq!(keys(&reopened).await, ["a/b"]);
}

#[tokio::test]
async fn dropped_or_aborted_upload_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let mut aborted = store.put_multipart(&key("a")).await.unwrap();
    aborted
        .put_part(PutPayload::from_static(b"half"))
        .await
        .unwrap();
    aborted.abort().await.unwrap();
    aborted.complete().await.unwrap_err();

    let mut part_missing = store.put_multipart(&key("b")).await.unwrap();
    drop(part_missing.put_part(PutPayload::from_static(b"never awaited")));
    part_missing.complete().await.unwrap_err();

    assert!(keys(&store).await.is_empty());
    assert_eq!(
        std::fs::read_dir(folder.path().join("tests.tmp"))
            .unwrap()
            .count(),
        0
    );
}

#[tokio::test]
async fn delete_removes_only_emptied_directories() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    for text in ["a/b/c/one", "a/b/two"] {
        store
            .put(&key(text), PutPayload::from_static(b"x"))
            .await
            .unwrap();
    }
    store.delete(&key("a/b/c/one")).await.unwrap();
    assert!(!folder.path().join("a/b/c").exists());
    assert!(folder.path().join("a/b/two").is_file());
    store.delete(&key("a/b/two")).await.unwrap();
    assert!(!folder.path().join("a").exists());
    assert!(folder.path().is_dir());
}

#[tokio::test]
async fn concurrent_puts_and_deletes_succeed() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0..4 {
        let store = store.clone();
        tasks.spawn(async move {
            for _ in 0..40 {
                let path = key(&format!("shared/deep/{task}"));
                store
                    .put(&path, PutPayload::from_static(b"x"))
                    .await
                    .unwrap();
                store.delete(&path).await.unwrap();
            }
        });
    }
    tasks.join_all().await;
    assert!(keys(&store).await.is_empty());
}

#[tokio::test]
async fn multi_page_listing_is_complete_and_sorted() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    std::fs::create_dir(folder.path().join("many")).unwrap();
    let mut expected = Vec::new();
    for number in 0..2_100 {
        std::fs::write(folder.path().join(format!("many/{number}")), b"").unwrap();
        expected.push(format!("many/{number}"));
    }
    expected.sort();
    assert_eq!(keys(&store).await, expected);
}

#[tokio::test]
async fn invalid_writer_name_is_rejected() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["", "..", "a/b", "Upper", &"a".repeat(65)] {
        let opened = FolderStore::open(folder.path(), name).await;
        assert_matches!(opened, Err(OpenFolderError::WriterName), "{name}");
    }
}

/// The temporary file of the only upload in progress.
fn upload_file(folder: &FilePath) -> std::path::PathBuf {
    let mut uploads = std::fs::read_dir(folder.join("_uploads.tmp")).unwrap();
    let upload = uploads.next().unwrap().unwrap().path();
    assert!(uploads.next().is_none());
    upload
}

#[tokio::test]
async fn resumable_upload_survives_restarts_for_a_week() {
    const DAY: std::time::Duration = std::time::Duration::from_secs(24 * 3_600);
    let folder = tempfile::tempdir().unwrap();
    let path = key("a/b");
    let store = open(folder.path()).await;
    let upload = store.create_multipart(&path).await.unwrap();
    let file = upload_file(folder.path());
    let set_age_days = |days: u32| {
        let file = std::fs::File::options().write(true).open(&file).unwrap();
        let modified_at = std::time::SystemTime::now() - DAY * days;
        file.set_modified(modified_at).unwrap();
    };
    set_age_days(6);
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
    assert_eq!(store.expire_uploads(now).await.unwrap(), 0);
    let store = open(folder.path()).await;
    assert!(keys(&store).await.is_empty());
    let put = store.put_part(&path, &upload, 0, "x".into()).await;
    let tag = put.unwrap();
    set_age_days(8);
    let store = open(folder.path()).await;
    assert_eq!(store.expire_uploads(now).await.unwrap(), 1);
    assert!(!file.exists());
    let completed = store.complete_multipart(&path, &upload, vec![tag]);
    let completed = completed.await;
    assert_matches!(completed, Err(object_store::Error::NotFound { .. }));
}

#[tokio::test]
async fn incomplete_upload_is_not_published() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let path = key("a");
    let upload = store.create_multipart(&path).await.unwrap();
    let last = store.put_part(&path, &upload, 1, "last".into()).await;
    let last = last.unwrap();
    let short = vec![last.clone(), last];
    let completed = store.complete_multipart(&path, &upload, short).await;
    completed.unwrap_err();
    assert!(keys(&store).await.is_empty());
    assert!(upload_file(folder.path()).exists());
}

#[tokio::test]
async fn upload_id_cannot_escape_the_upload_directory() {
    let outside = tempfile::tempdir().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path()).await;
    let path = key("a");
    store.create_multipart(&path).await.unwrap();
    let secret = outside.path().join("secret.tmp");
    std::fs::write(&secret, b"secret").unwrap();
    let planted = "ab".repeat(16);
    let link = folder.path().join(format!("_uploads.tmp/{planted}.tmp"));
    symlink(&secret, link).unwrap();
    let traversal = format!("{}/secret", outside.path().display());
    for name in ["", "..", "../tests", traversal.as_str(), planted.as_str()] {
        let upload = name.to_owned();
        let put = store.put_part(&path, &upload, 0, "x".into()).await;
        let is_rejected = matches!(put, Err(object_store::Error::NotFound { .. }));
        assert!(is_rejected, "{name:?}");
        let completed = store.complete_multipart(&path, &upload, Vec::new());
        completed.await.unwrap_err();
    }
    assert_eq!(std::fs::read(&secret).unwrap(), b"secret");
    assert!(keys(&store).await.is_empty());
}
