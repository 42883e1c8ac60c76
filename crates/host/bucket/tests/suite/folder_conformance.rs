//! [`FolderStore`] behaves like the other `object_store` implementations.

use std::collections::BTreeMap;

use bucket::FolderStore;
use futures::TryStreamExt;
use object_store::integration;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutPayload};
use proptest::prelude::*;

async fn temp_store() -> (tempfile::TempDir, FolderStore) {
    let folder = tempfile::tempdir().unwrap();
    let store = FolderStore::open(folder.path(), "tests").await.unwrap();
    (folder, store)
}

#[tokio::test]
async fn passes_the_object_store_integration_suite() {
    let (_folder, store) = temp_store().await;
    integration::put_get_delete_list(&store).await;
    integration::list_uses_directories_correctly(&store).await;
    integration::list_with_delimiter(&store).await;
    integration::list_with_offset_exclusivity(&store).await;
    integration::rename_and_copy(&store).await;
    integration::copy_if_not_exists(&store).await;
    integration::copy_rename_nonexistent_object(&store).await;
    integration::get_nonexistent_object(&store, None)
        .await
        .unwrap_err();
}

#[tokio::test]
async fn conditional_reads_and_writes_work() {
    let (_folder, store) = temp_store().await;
    integration::get_opts(&store).await;
    integration::put_opts(&store, false).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn multipart_uploads_pass_the_object_store_integration_suite() {
    let (_folder, store) = temp_store().await;
    integration::stream_get(&store).await;
    integration::multipart_out_of_order(&store).await;
    integration::multipart_race_condition(&store, true).await;
    integration::multipart(&store, &store).await;
    integration::multipart_put_part_out_of_order(&store, &store).await;
}

/// An operation to apply to both stores.
#[derive(Clone, Debug)]
enum Call {
    Put(String, Vec<u8>),
    PutNew(String, Vec<u8>),
    PutMultipart(String, Vec<Vec<u8>>),
    Get(String),
    GetRange(String, GetRange),
    Head(String),
    Delete(String),
    Copy(String, String),
    CopyIfNew(String, String),
    Rename(String, String),
    List(Option<String>),
    ListAfter(Option<String>, String),
    ListOneLevel(Option<String>),
}

/// The result of a call, without backend-specific details such as messages, times and ETags.
#[derive(Debug, PartialEq)]
enum Outcome {
    Done,
    Bytes(Vec<u8>, u64),
    Size(u64),
    Keys(BTreeMap<String, u64>, Vec<String>),
    NotFound,
    AlreadyExists,
    OtherError,
}

fn key(text: &str) -> Path {
    Path::parse(text).unwrap()
}

fn prefix(text: &Option<String>) -> Option<Path> {
    text.as_deref().map(key)
}

async fn apply(store: &dyn ObjectStore, call: &Call) -> Outcome {
    match try_apply(store, call).await {
        Ok(outcome) => outcome,
        Err(object_store::Error::NotFound { .. }) => Outcome::NotFound,
        Err(object_store::Error::AlreadyExists { .. }) => Outcome::AlreadyExists,
        Err(_) => Outcome::OtherError,
    }
}

async fn try_apply(store: &dyn ObjectStore, call: &Call) -> object_store::Result<Outcome> {
    match call {
        Call::Put(path, bytes) => {
            store
                .put(&key(path), PutPayload::from(bytes.clone()))
                .await?;
        }
        Call::PutNew(path, bytes) => {
            let payload = PutPayload::from(bytes.clone());
            store
                .put_opts(&key(path), payload, PutMode::Create.into())
                .await?;
        }
        Call::PutMultipart(path, parts) => {
            let mut upload = store.put_multipart(&key(path)).await?;
            for part in parts {
                upload.put_part(PutPayload::from(part.clone())).await?;
            }
            upload.complete().await?;
        }
        Call::Get(path) => {
            let response = store.get(&key(path)).await?;
            let size = response.meta.size;
            return Ok(Outcome::Bytes(response.bytes().await?.to_vec(), size));
        }
        Call::GetRange(path, range) => {
            let options = GetOptions::new().with_range(Some(range.clone()));
            let response = store.get_opts(&key(path), options).await?;
            let size = response.meta.size;
            return Ok(Outcome::Bytes(response.bytes().await?.to_vec(), size));
        }
        Call::Head(path) => return Ok(Outcome::Size(store.head(&key(path)).await?.size)),
        Call::Delete(path) => store.delete(&key(path)).await?,
        Call::Copy(from, to) => store.copy(&key(from), &key(to)).await?,
        Call::CopyIfNew(from, to) => store.copy_if_not_exists(&key(from), &key(to)).await?,
        Call::Rename(from, to) => store.rename(&key(from), &key(to)).await?,
        Call::List(under) => {
            let found: Vec<_> = store.list(prefix(under).as_ref()).try_collect().await?;
            let ordered: Vec<String> = found.iter().map(|meta| meta.location.to_string()).collect();
            let sizes = found
                .iter()
                .map(|meta| (meta.location.to_string(), meta.size));
            return Ok(Outcome::Keys(sizes.collect(), ordered));
        }
        Call::ListAfter(under, after) => {
            let listed = store.list_with_offset(prefix(under).as_ref(), &key(after));
            let found: Vec<_> = listed.try_collect().await?;
            let sizes = found
                .iter()
                .map(|meta| (meta.location.to_string(), meta.size));
            return Ok(Outcome::Keys(sizes.collect(), Vec::new()));
        }
        Call::ListOneLevel(under) => {
            let found = store.list_with_delimiter(prefix(under).as_ref()).await?;
            let sizes = found
                .objects
                .iter()
                .map(|meta| (meta.location.to_string(), meta.size));
            let prefixes = found.common_prefixes.iter().map(ToString::to_string);
            return Ok(Outcome::Keys(sizes.collect(), prefixes.collect()));
        }
    }
    Ok(Outcome::Done)
}

async fn assert_matches_in_memory(calls: &[Call]) {
    let (_folder, folder) = temp_store().await;
    let memory = InMemory::new();
    for call in calls {
        let in_folder = apply(&folder, call).await;
        let in_memory = apply(&memory, call).await;
        assert_eq!(in_folder, in_memory, "{call:?} in {calls:?}");
    }
}

#[tokio::test]
async fn fixed_calls_match_the_in_memory_store() {
    let own = |text: &str| text.to_owned();
    let calls = [
        Call::Get(own("a")),
        Call::Delete(own("a/b")),
        Call::List(None),
        Call::ListOneLevel(None),
        Call::Put(own("space/writer/000001-aa.seg"), b"one".to_vec()),
        Call::Put(own("space/writer/000002-bb.seg"), b"second".to_vec()),
        Call::Put(own("space/writer/empty"), Vec::new()),
        Call::Get(own("space/writer/empty")),
        Call::GetRange(own("space/writer/empty"), GetRange::Offset(0)),
        Call::GetRange(own("space/writer/empty"), GetRange::Suffix(3)),
        Call::Put(
            own("host/subscriptions/did%3Akey%3AzDn.json"),
            b"{}".to_vec(),
        ),
        Call::Put(own("Upper/CASE"), b"upper".to_vec()),
        Call::Put(own("upper/case"), b"lower".to_vec()),
        Call::Put(own("é/日本/ space "), b"words".to_vec()),
        Call::Get(own("Upper/CASE")),
        Call::List(None),
        Call::List(Some(own("space"))),
        Call::List(Some(own("spac"))),
        Call::List(Some(own("space/writer/000001-aa.seg"))),
        Call::List(Some(own("host/subscriptions"))),
        Call::ListOneLevel(None),
        Call::ListOneLevel(Some(own("space"))),
        Call::ListOneLevel(Some(own("space/writer"))),
        Call::ListAfter(None, own("space/writer/000001-aa.seg")),
        Call::ListAfter(Some(own("space")), own("space/writer/000001-aa.seg")),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Bounded(1..3)),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Bounded(1..300)),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Bounded(6..7)),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Bounded(2..2)),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Offset(4)),
        Call::GetRange(own("space/writer/000002-bb.seg"), GetRange::Suffix(2)),
        Call::PutNew(own("space/writer/000002-bb.seg"), b"other".to_vec()),
        Call::Get(own("space/writer/000002-bb.seg")),
        Call::PutMultipart(
            own("files/space/f"),
            vec![b"ab".to_vec(), Vec::new(), b"c".to_vec()],
        ),
        Call::Get(own("files/space/f")),
        Call::Copy(own("files/space/f"), own("files/space/g")),
        Call::CopyIfNew(own("files/space/f"), own("upper/case")),
        Call::Rename(own("files/space/f"), own("moved/f")),
        Call::Head(own("files/space/f")),
        Call::Head(own("space")),
        Call::Delete(own("moved/f")),
        Call::Delete(own("files/space/g")),
        Call::Delete(own("space")),
        Call::ListOneLevel(None),
        Call::List(None),
    ];
    assert_matches_in_memory(&calls).await;
}

/// Keys of equal depth, so that none is a prefix of another.
fn keys() -> impl Strategy<Value = String> {
    let part = prop_oneof!["[a-c]", "[A-Z ~%é-]{1,2}", "a-?", "a\\.?"];
    (part.clone(), part).prop_map(|(directory, file)| format!("{directory}/{file}"))
}

fn calls() -> impl Strategy<Value = Call> {
    let bytes = || prop::collection::vec(any::<u8>(), 0..9);
    let under = || prop::option::of("[a-c]");
    let range = prop_oneof![
        (0..9u64, 0..9u64).prop_map(|(from, length)| GetRange::Bounded(from..from + length)),
        (0..9u64).prop_map(GetRange::Offset),
        (1..9u64).prop_map(GetRange::Suffix),
    ];
    prop_oneof![
        4 => (keys(), bytes()).prop_map(|(path, bytes)| Call::Put(path, bytes)),
        1 => (keys(), bytes()).prop_map(|(path, bytes)| Call::PutNew(path, bytes)),
        1 => (keys(), prop::collection::vec(bytes(), 0..3)).prop_map(|(path, parts)| Call::PutMultipart(path, parts)),
        2 => keys().prop_map(Call::Get),
        1 => (keys(), range).prop_map(|(path, range)| Call::GetRange(path, range)),
        1 => keys().prop_map(Call::Head),
        3 => keys().prop_map(Call::Delete),
        1 => (keys(), keys()).prop_map(|(from, to)| Call::Copy(from, to)),
        1 => (keys(), keys()).prop_map(|(from, to)| Call::CopyIfNew(from, to)),
        1 => under().prop_map(Call::List),
        1 => (under(), keys()).prop_map(|(under, after)| Call::ListAfter(under, after)),
        1 => under().prop_map(Call::ListOneLevel),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn random_calls_match_the_in_memory_store(calls in prop::collection::vec(calls(), 1..24)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(assert_matches_in_memory(&calls));
    }
}
