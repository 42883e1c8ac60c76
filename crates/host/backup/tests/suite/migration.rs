//! Converting a reference host's bucket.

use std::sync::Arc;

use backup::{HostBucket, Migration, MigrationReport};
use billing::document::{BucketSecret, document_name};
use billing::ledger::LedgerState;
use billing::policy::Policy;
use billing::subscription::Subscription;
use bucket::BucketError;
use futures::TryStreamExt;
use minca_hosting::constants::PASSES;
use minca_hosting::pass::{pass_body, pass_key};
use minca_hosting::subscription::SubscriptionId;
use minca_record::file_name::encode_file_name;
use minca_record::json::{Object, Value};
use minca_record::segment::SEGMENT_FORMAT;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde_json::json;
use store::Watermark;
use testkit::accounts::{
    DAY, NOW, Record, carry_invite, did, dummy_id, key, sealed, space, space_key,
};
use testkit::flaky_bucket::FlakyBucket;

pub const PREFIX: &str = "old/host";
const WRITER: [u8; 16] = [0xab; 16];
const NEW_DATABASE: Watermark = Watermark {
    checkpoint: 0,
    epoch: 0,
    is_recovering: false,
};

pub fn secret() -> BucketSecret {
    BucketSecret::from_host_seed(&[1; _])
}

pub fn account(name: &str) -> SubscriptionId {
    SubscriptionId::Account(did(name))
}

fn fund_key(id: &SubscriptionId) -> String {
    document_name(id).replace("subscriptions", "funds")
}

async fn put(objects: &InMemory, key: &str, content: &(impl ToString + ?Sized)) {
    let path = Path::parse(format!("{PREFIX}/{key}")).unwrap();
    let put = objects.put(&path, content.to_string().into());
    put.await.unwrap();
}

pub fn open(objects: &Arc<InMemory>) -> HostBucket {
    HostBucket::new(Arc::clone(objects) as _, PREFIX).unwrap()
}

/// A segment of the carry space with passes for the public and the private space.
pub fn passes() -> Vec<u8> {
    let carry = space("carry").id();
    let carry_key = space_key("carry", "key");
    let pass = |name| {
        let record_key = pass_key(&space(name).id());
        let body = pass_body(&space(name), None);
        let record = Record {
            space: carry,
            collection: PASSES,
            key: &record_key,
            body: Some(sealed(&carry_key, carry, PASSES, &record_key, body)),
            note: None,
        };
        Value::from(record.sign(&key("account")).version.object().clone())
    };
    let versions = Value::from(vec![pass("public"), pass("private")]);
    Object::from([("v", SEGMENT_FORMAT.into()), ("versions", versions)]).canonical()
}

/// A paying account, an account with an invalid invite and a date but no fund, and the debt of a
/// swept subscription. The private space has no data, and another space has no pass.
pub async fn reference_bucket() -> Arc<InMemory> {
    let objects = Arc::new(InMemory::new());
    for (name, invite) in [("subscription", carry_invite()), ("other", "old".into())] {
        let owner = did("account").to_string();
        let carry = space("carry").id().to_string();
        let document = json!({
            "id": account(name).to_string(), "paidUntil": NOW + DAY, "since": NOW - DAY,
            "carry": { "account": owner, "space": carry, "invite": invite },
        });
        put(&objects, &document_name(&account(name)), &document).await;
    }
    let payer = account("subscription");
    let debtor = SubscriptionId::Space(dummy_id(1));
    for (id, balance) in [(payer, 700), (debtor, -200)] {
        let fund = json!({ "balance": balance, "at": NOW - DAY });
        put(&objects, &fund_key(&id), &fund).await;
    }
    put(&objects, "host/wallet/spent/card:cs_A1", &payer).await;
    for (space, content) in [
        (space("carry").id(), passes()),
        (space("public").id(), b"x".to_vec()),
        (dummy_id(2), b"x".to_vec()),
    ] {
        let bucket = open(&objects);
        bucket
            .put_segment(&space, &WRITER, 1, content)
            .await
            .unwrap();
    }
    objects
}

async fn migrate(bucket: &HostBucket) -> Result<MigrationReport, BucketError> {
    let secret = secret();
    let policy = Policy::paid();
    let migration = Migration::read(bucket, &secret).await?;
    let report = migration.report();
    let write = migration.write(bucket, &secret, &policy, NEW_DATABASE, NOW);
    write.await.map(|()| report)
}

pub async fn assert_converted(objects: &Arc<InMemory>) {
    let bucket = open(objects);
    let secret = secret();
    assert!(!bucket.needs_migration().await.unwrap());
    let checkpoint = Path::from(format!("{PREFIX}/host/checkpoint/1"));
    objects.head(&checkpoint).await.unwrap();
    assert_eq!(bucket.heartbeat(&secret).await.unwrap(), Some(NOW));

    let spaces = bucket
        .list_metadata()
        .map_ok(|listed| listed.into_valid().unwrap());
    let spaces: Vec<_> = spaces.try_collect().await.unwrap();
    assert_eq!(spaces.len(), 2);
    for id in [space("carry").id(), space("public").id()] {
        assert!(spaces.iter().any(|row| row.space == id && !row.by_operator));
        let writers = bucket.marked_writers(&id).await.unwrap();
        let segments = bucket.list_segments(&id).await.unwrap();
        assert!(!segments.is_empty());
        assert!(
            segments
                .iter()
                .all(|segment| writers.contains_key(&segment.writer))
        );
    }
    let subscriptions = bucket.list_subscriptions(&secret).try_collect();
    let subscriptions: Vec<Subscription> = subscriptions.await.unwrap();
    let summary = |row: &Subscription| (row.id, row.paid_until, row.carry.is_some());
    let mut found: Vec<_> = subscriptions.iter().map(summary).collect();
    found.sort_by_key(|(_, paid_until, _)| *paid_until);
    let payer = account("subscription");
    assert_eq!(
        found,
        [(payer, 0, true), (account("other"), NOW + DAY, false)]
    );

    let folder = tempfile::tempdir().unwrap();
    let store = store::Store::open_sqlite(folder.path()).await.unwrap();
    backup::restore_records(&store, &bucket, &secret, &Policy::paid(), NOW)
        .await
        .unwrap();
    for (id, balance) in [(payer, 700), (SubscriptionId::Space(dummy_id(1)), -200)] {
        let entries = store.ledger_entries(&id).await.unwrap();
        let has_payment = entries.iter().any(|entry| entry.key == "card:cs_A1");
        assert_eq!(has_payment, id == payer);
        let state = LedgerState::fold(entries);
        assert_eq!(state.balance().amount(NOW).micros(), balance);
    }
}

#[tokio::test]
async fn a_reference_bucket_is_converted() {
    let objects = reference_bucket().await;
    let bucket = open(&objects);
    assert!(bucket.needs_migration().await.unwrap() && !bucket.is_empty().await.unwrap());
    let expected = MigrationReport {
        spaces: 2,
        unnamed_spaces: 1,
        detached_subscriptions: 1,
        missing_files: 0,
        funds: 2,
        total_balance: minca_hosting::billing::Money::from_micros(500),
        spent_payments: 1,
        unreadable: Vec::new(),
    };
    assert_eq!(migrate(&bucket).await.unwrap(), expected);
    assert_converted(&objects).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_conversion_that_is_killed_at_any_request_stays_pending_and_can_be_repeated() {
    let original = reference_bucket().await;
    for requests in 0.. {
        for takes_effect in [false, true] {
            let objects = Arc::new(original.fork());
            let flaky = Arc::new(FlakyBucket::without_faults(Arc::clone(&objects)));
            flaky.hang_after(requests, takes_effect);
            let doomed = HostBucket::new(Arc::clone(&flaky) as _, PREFIX).unwrap();
            tokio::select! {
                () = flaky.until_hung() => {}
                finished = migrate(&doomed) => {
                    finished.unwrap();
                    assert!(requests > 20);
                    return;
                }
            }
            let bucket = open(&objects);
            if bucket.needs_migration().await.unwrap() {
                migrate(&bucket).await.unwrap();
            }
            assert_converted(&objects).await;
        }
    }
}

#[tokio::test]
async fn unreadable_objects_are_reported_and_nothing_is_written() {
    let objects = reference_bucket().await;
    let bucket = open(&objects);
    let carry = space("carry").id();
    let writer = "ab".repeat(16);
    let segment = bucket.put_segment(&carry, &WRITER, 2, "{").await.unwrap();
    let mut damaged = vec![
        format!("{carry}/{writer}/{segment}"),
        fund_key(&account("other")),
        document_name(&account("host")),
        "host/subscriptions/space%3Anonsense.json".to_owned(),
        "host/wallet/spent/card:cs_B2".to_owned(),
    ];
    for key in &damaged {
        put(&objects, key, "{").await;
    }
    damaged.sort();
    let list = async || objects.list(None).try_collect::<Vec<_>>().await.unwrap();
    let before = list().await;
    let migration = Migration::read(&bucket, &secret()).await.unwrap();
    assert_eq!(migration.report().unreadable, damaged);
    migrate(&bucket).await.unwrap_err();
    assert_eq!(list().await, before);
}

#[tokio::test]
async fn a_bucket_with_only_a_ledger_is_neither_empty_nor_a_reference_hosts() {
    let bucket = open(&Arc::new(InMemory::new()));
    bucket.put_heartbeat(NOW, &secret(), [0; 12]).await.unwrap();
    assert!(bucket.is_empty().await.unwrap());
    let id = account("other");
    let entry = billing::migration::spent_payment("card:1", NOW);
    bucket
        .put_ledger_entry(&id, &entry, &secret())
        .await
        .unwrap();
    assert!(!bucket.is_empty().await.unwrap() && !bucket.needs_migration().await.unwrap());
}

#[tokio::test]
async fn a_reference_bucket_is_read_in_either_spelling_on_either_storage() {
    let objects = reference_bucket().await;
    let read = async |bucket: &HostBucket| {
        let billing = backup::ReferenceBilling::read(bucket).await.unwrap();
        let keys = billing.ledger_keys().map(|(id, key)| (*id, key.to_owned()));
        let keys: Vec<_> = keys.collect();
        (
            Migration::read(bucket, &secret()).await.unwrap().report(),
            keys,
        )
    };

    let expected = read(&open(&objects)).await;
    let listed: Vec<_> = objects.list(None).try_collect().await.unwrap();
    let plain: fn(&str) -> String = str::to_owned;

    for spellings in [
        &[plain][..],
        &[encode_file_name],
        &[plain, encode_file_name],
    ] {
        let remote = Arc::new(InMemory::new());
        let folder = tempfile::tempdir().unwrap();
        for object in &listed {
            let bytes = objects
                .get(&object.location)
                .await
                .unwrap()
                .bytes()
                .await
                .unwrap();
            let key = object
                .location
                .as_ref()
                .strip_prefix(&format!("{PREFIX}/"))
                .unwrap();
            for spell in spellings {
                let name = key.split('/').map(spell).collect::<Vec<_>>().join("/");
                let path = Path::parse(format!("{PREFIX}/{name}")).unwrap();
                remote.put(&path, bytes.clone().into()).await.unwrap();
                let file = folder.path().join("bucket").join(name);
                std::fs::create_dir_all(file.parent().unwrap()).unwrap();
                std::fs::write(file, &bytes).unwrap();
            }
        }

        let local = HostBucket::new(crate::support::in_folder(folder.path()).await, "").unwrap();
        for bucket in [open(&remote), local] {
            assert_eq!(read(&bucket).await, expected);
            let strays = bucket
                .find_strays(backup::StrayScope::Bucket)
                .await
                .unwrap();
            assert_eq!(strays, backup::Strays::default());
        }
    }
}
