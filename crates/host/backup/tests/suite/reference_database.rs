//! Importing a reference host's `host.sqlite`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup::{
    Comparison, CopyReport, FILE_PART_BYTES, HostBucket, LedgerScope, MigrationReport,
    ReferenceDatabase, ReferenceError, Restore, RestoreError, RestoreProgress, parse_segment,
};
use billing::policy::Policy;
use billing::subscription::Subscription;
use futures::TryStreamExt;
use minca_hosting::constants::PASSES;
use minca_hosting::pass::pass_key;
use minca_hosting::subscription::SubscriptionId;
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, ChunkList};
use object_store::memory::InMemory;
use object_store::{ObjectStore, ObjectStoreExt};
use rusqlite::Connection;
use serde_json::{Value, json};
use store::{Holder, Store};
use tempfile::TempDir;
use testkit::accounts::{DAY, NOW, Record, carry_invite, did, dummy_id, key, space};
use testkit::flaky_bucket::FlakyBucket;

use crate::migration::{PREFIX, account, assert_converted, open, passes, reference_bucket, secret};

const SCHEMA: &str =
    "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 0;
    CREATE TABLE stores (id INTEGER PRIMARY KEY, path TEXT UNIQUE);
    CREATE TABLE entries (store INTEGER, key TEXT, value BLOB, PRIMARY KEY (store, key));
    CREATE TABLE versions (store INTEGER, id TEXT, body BLOB, PRIMARY KEY (store, id))";

/// A reference host's database, and the store of the host that takes it over.
struct Fixture {
    connection: Connection,
    folder: TempDir,
    store: Store,
}

impl Fixture {
    /// Has the subscriptions, balances and spaces of `reference_bucket`.
    async fn new() -> Fixture {
        let folder = tempfile::tempdir().unwrap();
        let fixture = Fixture {
            connection: Connection::open(folder.path().join("host.sqlite")).unwrap(),
            store: Store::open_sqlite(folder.path()).await.unwrap(),
            folder,
        };
        fixture.connection.execute_batch(SCHEMA).unwrap();

        for (name, invite) in [("subscription", carry_invite()), ("other", "old".into())] {
            let id = account(name).to_string();
            let owner = did("account").to_string();
            let carry = space("carry").id().to_string();
            let document = json!({
                "id": id, "paidUntil": NOW + DAY, "since": NOW - DAY,
                "carry": { "account": owner, "space": carry, "invite": invite },
            });
            let key = format!("subscription:{id}");
            fixture.put("host", &key, document.to_string());
        }
        let payer = account("subscription");
        fixture.put_fund(payer, 700, NOW - DAY);
        let debtor = SubscriptionId::Space(dummy_id(1));
        fixture.put_fund(debtor, -200, NOW - DAY);
        let spent = payer.to_string();
        fixture.put("host-wallet", "spent:card:cs_A1", spent);
        fixture.put("host-wallet", "scanned", "17");

        for pass in parse_segment(&passes()).unwrap() {
            let carry = space("carry").id();
            fixture.put_version(carry, &pass.canonical());
        }
        fixture.put_version(public(), &note("first", 0, None));
        fixture.put_version(dummy_id(2), b"{}");
        fixture
    }

    fn insert(&self, sql: &'static str, store: &str, key: &str, value: &[u8]) {
        let add_store = "INSERT OR IGNORE INTO stores (path) VALUES (?1)";
        self.connection.execute(add_store, [store]).unwrap();
        self.connection.execute(sql, (store, key, value)).unwrap();
    }

    fn put(&self, store: &str, key: &str, value: impl AsRef<[u8]>) {
        let sql = "REPLACE INTO entries SELECT id, ?2, ?3 FROM stores WHERE path = ?1";
        self.insert(sql, store, key, value.as_ref());
    }

    fn put_fund(&self, id: SubscriptionId, balance: i64, at: u64) {
        let fund = json!({ "balance": balance, "at": at }).to_string();
        self.put("host-funds", &format!("fund:{id}"), fund);
    }

    fn put_version(&self, space: ContentId, body: &[u8]) {
        let sql = "REPLACE INTO versions SELECT id, ?2, ?3 FROM stores WHERE path = ?1";
        let id = ContentId::of(body).to_string();
        self.insert(sql, &format!("spaces/{space}"), &id, body);
    }

    /// Adds a file of `size` bytes to the public space, and a version that names it.
    fn put_file(&self, size: u64) -> (ChunkList, Vec<u8>) {
        let content: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
        let list = ChunkList::from_file(&content).unwrap();
        for (index, chunk) in content.chunks(CHUNK_SIZE as usize).enumerate() {
            self.put_part(&list, &index.to_string(), chunk);
        }
        self.put_part(&list, "list", list.as_bytes());
        self.put_part(&list, "used", b"1 1");
        let version = note(&format!("file-{size}"), 0, Some(&list));
        self.put_version(public(), &version);
        (list, content)
    }

    fn put_part(&self, list: &ChunkList, part: &str, bytes: &[u8]) {
        let key = format!("f/{}/{part}", list.id());
        self.put(&format!("spaces/{}", public()), &key, bytes);
    }

    /// Copies the database as a killed host leaves it, with all its content in the log.
    fn copy_folder(&self) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        for name in ["host.sqlite", "host.sqlite-wal"] {
            std::fs::copy(self.folder.path().join(name), copy.path().join(name)).unwrap();
        }
        copy
    }

    fn restore<'a>(&'a self, bucket: &'a HostBucket) -> Restore<'a> {
        Restore {
            store: &self.store,
            bucket,
            lease_ttl: Duration::from_secs(60),
            policy: Policy::paid(),
            ledgers: LedgerScope::All,
            read_secret: Box::new(|| Ok(secret())),
            clock: || NOW,
            progress: RestoreProgress::default(),
        }
    }

    async fn import(
        &self,
        folder: &Path,
        bucket: &HostBucket,
    ) -> Result<(CopyReport, Option<MigrationReport>), RestoreError> {
        let database = ReferenceDatabase::open(folder).await?;
        let restore = self.restore(bucket);
        Ok((restore.copy(&database).await?, restore.migrate().await?))
    }
}

fn public() -> ContentId {
    space("public").id()
}

/// A version in the public space. Only a worker would notice that it was changed after signing.
fn note(record_key: &str, seq: u64, file: Option<&ChunkList>) -> Vec<u8> {
    let record = Record {
        space: public(),
        collection: PASSES,
        key: &pass_key(&public()),
        body: Some("text".into()),
        note: None,
    };
    let signed = record.sign(&key("account")).version.object().canonical();
    let mut version: Value = serde_json::from_slice(&signed).unwrap();
    version["collection"] = json!("app.note");
    version["key"] = json!(record_key);
    if seq > 0 {
        version["seq"] = json!(seq);
        version["prev"] = json!(dummy_id(3).to_string());
        version["genesis"] = version["prev"].clone();
    }
    if let Some(list) = file {
        version["files"] = json!([{ "hash": list.id().to_string(), "size": list.size() }]);
    }
    version["id"] = json!(ContentId::of(version.to_string().as_bytes()).to_string());
    version.to_string().into_bytes()
}

fn contents(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect()
}

async fn assert_has_file(objects: &Arc<InMemory>, list: &ChunkList, content: &[u8]) {
    let listed = open(objects).list_files(&public()).await.unwrap();
    let mut copies = listed.iter().filter(|file| file.location.file == list.id());
    let copy = copies.next().unwrap();
    assert!(copy.has_list && copies.next().is_none());

    let writer = minca_record::hex::encode(&copy.location.writer);
    let path = format!("{PREFIX}/files/{}/{writer}/{}", public(), list.id());
    let stored = objects.get(&path.into()).await.unwrap();
    assert!(stored.bytes().await.unwrap() == content);
}

#[tokio::test]
async fn a_database_alone_is_imported_with_its_log_and_stays_unchanged() {
    let fixture = Fixture::new().await;
    let mut files = Vec::new();
    for size in [1, CHUNK_SIZE, FILE_PART_BYTES + 1] {
        files.push(fixture.put_file(size));
    }
    let (damaged, _) = fixture.put_file(CHUNK_SIZE + 1);
    fixture.put_part(&damaged, "0", b"damaged");
    // The file of a superseded version is gone, and is not missed.
    let replaced = ChunkList::from_file(b"replaced");
    for version in [
        note("edited", 0, replaced.as_ref()),
        note("edited", 1, None),
    ] {
        fixture.put_version(public(), &version);
    }
    fixture.put_version(public(), b"{");
    // More than a page.
    for number in 0..300 {
        let key = format!("spent:0x{number}");
        let payer = account("subscription").to_string();
        fixture.put("host-wallet", &key, payer);
    }

    let folder = fixture.copy_folder();
    let before = contents(folder.path());
    let objects = Arc::new(InMemory::new());
    let bucket = open(&objects);
    let (copy, migration) = fixture.import(folder.path(), &bucket).await.unwrap();
    let expected = CopyReport {
        comparison: None,
        versions: 9,
        damaged_versions: 1,
        files: 3,
        skipped_spaces: 1,
    };
    assert_eq!(copy, expected);
    let migration = migration.unwrap();
    assert_eq!(
        (migration.missing_files, migration.spent_payments),
        (1, 301)
    );

    assert_eq!(
        bucket
            .list_metadata()
            .try_collect::<Vec<_>>()
            .await
            .unwrap()
            .len(),
        2
    );
    assert_eq!(bucket.list_segments(&dummy_id(2)).await.unwrap(), []);
    for (list, content) in &files {
        assert_has_file(&objects, list, content).await;
    }
    assert!(contents(folder.path()) == before);
}

#[tokio::test]
async fn a_late_bucket_is_completed_before_or_after_its_conversion() {
    let fixture = Fixture::new().await;
    let (list, content) = fixture.put_file(10);
    let folder = fixture.copy_folder();

    for was_converted in [false, true] {
        let objects = reference_bucket().await;
        let bucket = open(&objects);
        if was_converted {
            fixture.restore(&bucket).migrate().await.unwrap();
        }
        let (copy, _) = fixture.import(folder.path(), &bucket).await.unwrap();
        assert_eq!((copy.comparison.is_some(), copy.files), (was_converted, 1));
        let (copy, migration) = fixture.import(folder.path(), &bucket).await.unwrap();
        assert_eq!(
            (copy.comparison.is_some(), copy.files, migration),
            (true, 0, None)
        );

        assert_converted(&objects).await;
        assert_has_file(&objects, &list, &content).await;
    }
}

#[tokio::test]
async fn a_converted_bucket_is_incomplete_if_the_folder_has_anything_later() {
    let fixture = Fixture::new().await;
    fixture.put_version(public(), &note("edited", 1, None));
    let bucket = open(&Arc::new(InMemory::new()));
    let import = async || {
        let folder = fixture.copy_folder();
        let (copy, _) = fixture.import(folder.path(), &bucket).await.unwrap();
        copy.comparison
    };
    assert_eq!(import().await, None);
    let mut expected = Comparison::default();
    assert_eq!(import().await, Some(expected));

    // What a compaction drops, and what a late bucket never had.
    let payer = account("subscription");
    fixture.put_version(public(), &note("edited", 0, None));
    fixture.put("host-wallet", "spent:card:cs_early", payer.to_string());
    expected.unlisted_payments = 1;
    assert_eq!(import().await, Some(expected));
    assert!(!expected.is_incomplete());

    // The private space had a pass, but no data.
    fixture.put_version(public(), &note("edited", 2, None));
    fixture.put_version(space("private").id(), &note("new", 0, None));
    expected.versions = 2;
    expected.spaces = 2;
    assert_eq!(import().await, Some(expected));
    assert!(expected.is_incomplete());

    for name in ["account", "other"] {
        let id = account(name).to_string();
        let document = json!({ "id": id, "paidUntil": NOW + 2 * DAY, "since": NOW });
        fixture.put("host", &format!("subscription:{id}"), document.to_string());
    }
    fixture.put_fund(payer, 900, NOW);
    expected.subscriptions = 2;
    expected.balances = 1;
    expected.payments = 1;
    expected.unlisted_payments = 0;
    assert_eq!(import().await, Some(expected));

    let folder = fixture.copy_folder();
    fixture
        .connection
        .execute("DELETE FROM entries", ())
        .unwrap();
    let empty = fixture.import(fixture.copy_folder().path(), &bucket).await;
    assert!(matches!(
        empty,
        Err(RestoreError::Reference(ReferenceError::NoHostData))
    ));

    // A host that has run before the import has nothing of the folder.
    let used = open(&Arc::new(InMemory::new()));
    let own = Subscription::new(SubscriptionId::Space(dummy_id(4)), NOW);
    used.put_subscription(&own, &secret()).await.unwrap();
    let (copy, _) = fixture.import(folder.path(), &used).await.unwrap();
    let found = copy.comparison.unwrap();
    assert_eq!((found.spaces, found.subscriptions), (3, 3));
}

#[tokio::test]
async fn imported_accounts_that_a_private_host_excludes_are_counted() {
    let fixture = Fixture::new().await;
    let bucket = open(&Arc::new(InMemory::new()));
    let folder = fixture.copy_folder();
    fixture.import(folder.path(), &bucket).await.unwrap();
    let mut restore = fixture.restore(&bucket);
    restore.recover(Holder([1; _])).await.unwrap();

    for (listed, expected) in [(None, 0), (Some("other"), 1), (Some("account"), 0)] {
        restore.policy.allowlist = listed.map(|name| [did(name)].into());
        assert_eq!(restore.count_unadmitted().await.unwrap(), expected);
    }
}

#[tokio::test]
async fn a_wrong_file_is_refused_with_the_cause_and_nothing_is_written() {
    let fixture = Fixture::new().await;
    let objects = reference_bucket().await;
    let list = async || objects.list(None).try_collect::<Vec<_>>().await.unwrap();
    let before = list().await;
    let refusal = async |fixture: &Fixture, folder: &Path| match fixture
        .import(folder, &open(&objects))
        .await
    {
        Err(RestoreError::Reference(error)) => error,
        other => panic!("{other:?}"),
    };

    let folder = fixture.copy_folder();
    let file = folder.path().join("host.sqlite");
    std::fs::remove_file(folder.path().join("host.sqlite-wal")).unwrap();
    let error = refusal(&fixture, folder.path()).await;
    assert!(matches!(error, ReferenceError::NoHostData), "{error}");
    std::fs::write(&file, "text ".repeat(100)).unwrap();
    let error = refusal(&fixture, folder.path()).await;
    assert!(matches!(error, ReferenceError::NotADatabase), "{error}");
    std::fs::remove_file(&file).unwrap();
    let error = refusal(&fixture, folder.path()).await;
    let path = file.to_str().unwrap();
    assert!(error.to_string().contains(path), "{error}");

    let payer = account("subscription");
    fixture.put_fund(payer, 1, NOW - DAY - 1);
    let error = refusal(&fixture, fixture.copy_folder().path()).await;
    assert!(matches!(error, ReferenceError::Outdated), "{error}");
    let key = format!("fund:{payer}");
    fixture.put("host-funds", &key, "{");
    let error = refusal(&fixture, fixture.copy_folder().path()).await;
    assert!(error.to_string().contains(&key), "{error}");

    // Closing moves the log's content into the file.
    fixture.connection.close().unwrap();
    let whole = std::fs::read(fixture.folder.path().join("host.sqlite")).unwrap();
    std::fs::write(&file, &whole).unwrap();
    ReferenceDatabase::open(folder.path()).await.unwrap();
    assert_eq!(contents(folder.path()).len(), 1);
    std::fs::write(&file, &whole[..whole.len() / 2]).unwrap();
    let error = ReferenceDatabase::open(folder.path()).await.unwrap_err();
    assert!(matches!(error, ReferenceError::Damaged(_)), "{error}");

    assert_eq!(list().await, before);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_import_that_is_killed_at_any_request_is_never_served_and_can_be_repeated() {
    let fixture = Fixture::new().await;
    let (list, content) = fixture.put_file(10);
    let folder = fixture.copy_folder();
    let mut partial_copies = 0;
    for requests in 0.. {
        let objects = Arc::new(InMemory::new());
        let flaky = Arc::new(FlakyBucket::without_faults(Arc::clone(&objects)));
        flaky.hang_after(requests, true);
        let doomed = HostBucket::new(Arc::clone(&flaky) as _, PREFIX).unwrap();
        tokio::select! {
            () = flaky.until_hung() => {}
            finished = fixture.import(folder.path(), &doomed) => {
                finished.unwrap();
                assert!(partial_copies > 5);
                return;
            }
        }

        // A restore without the folder converts everything or nothing.
        let without_folder = Arc::new(objects.fork());
        let bucket = open(&without_folder);
        match fixture.restore(&bucket).migrate().await {
            Err(RestoreError::PartialCopy) => partial_copies += 1,
            Ok(_) if bucket.is_empty().await.unwrap() => {}
            converted => {
                converted.unwrap();
                assert_has_file(&without_folder, &list, &content).await;
            }
        }

        fixture
            .import(folder.path(), &open(&objects))
            .await
            .unwrap();
        assert_converted(&objects).await;
        assert_has_file(&objects, &list, &content).await;
    }
}

#[test]
fn only_a_corrupt_file_is_called_damaged() {
    let connection = Connection::open_in_memory().unwrap();
    let fails = |sql| connection.execute_batch(sql).unwrap_err();
    let failure = |code| rusqlite::Error::SqliteFailure(rusqlite::ffi::Error::new(code), None);
    let full = "PRAGMA temp.max_page_count = 2; CREATE TEMP TABLE t AS SELECT zeroblob(99999)";
    for (error, cause) in [
        (fails(full), "the temporary folder is full"),
        (fails("SELECT body FROM sqlite_schema"), "unknown layout"),
        (failure(rusqlite::ffi::SQLITE_IOERR_READ), "check the disk"),
        (failure(rusqlite::ffi::SQLITE_NOMEM), "memory limit"),
        (failure(rusqlite::ffi::SQLITE_CORRUPT), "is damaged"),
    ] {
        let message = ReferenceError::from(error).to_string();
        assert!(message.contains(cause), "{message}");
    }
}
