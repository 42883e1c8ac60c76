//! What the host's real callers do in each state in which the database is in doubt.

use billing::ledger::Event;
use control_plane::jobs::Sweep;
use futures::TryStreamExt;
use minca_hosting::billing::Money;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde_json::{Value, json};
use store::{BACKSTOP_PROGRESS, FailedObject, RecordKey};

use super::user::User;
use super::world::{DAY, MB, World, priced};

/// Each state, and the callers that it holds back. The views `ledger` and `details` warn instead.
const HELD_BACK: [(&str, &str); 12] = [
    ("none", ""),
    (
        "unverified",
        "books usage addresses export erasure address-removal quota allowances credit ledger details attach absence sweep",
    ),
    (
        "restoring",
        "export erasure address-removal sweep lower-rate",
    ),
    (
        "the restore is about to end",
        "export erasure address-removal",
    ),
    (
        "backstop",
        "books usage addresses export erasure address-removal ledger details sweep",
    ),
    ("another space is being restored", "sweep lower-rate"),
    ("another space is unclaimed", ""),
    ("another record is deferred", "books usage addresses"),
    (
        "the record is deferred",
        "books usage addresses export erasure quota allowances credit ledger details lower-rate stop mail",
    ),
    ("another ledger is damaged", "books usage addresses"),
    (
        "the ledger is damaged",
        "books usage addresses credit ledger details",
    ),
    (
        "the carry space is deferred",
        "export erasure quota allowances credit ledger details lower-rate stop mail",
    ),
];

const BOOKS: &str = "books.csv?from=2027-01-01&to=2028-01-01";

/// Leaves a credit of a dollar only in the bucket, truncates its object, and lets the host find that.
/// Returns the entry's record, its object's key and the intact bytes.
async fn damage_ledger(world: &World, user: &User) -> (RecordKey, Path, Vec<u8>) {
    let id = user.id();
    let mut entries = world.store().ledger_entries(&id).await.unwrap();
    let mut entry = entries.pop().unwrap();
    entry.key = "credit:lost".to_owned();
    entry.event = Event::Credit(Money::from_micros(1_000_000));
    entry.sequence += 1;

    let list = async || {
        let paths = world.objects.list(None).map_ok(|object| object.location);
        paths.try_collect::<Vec<_>>().await.unwrap()
    };
    let before = list().await;
    world.put_ledger_entry(&id, &entry).await;
    let is_entry = |path: &Path| !before.contains(path) && path.as_ref().contains("ledger");
    let path = list().await.into_iter().find(is_entry).unwrap();
    let found = world.objects.get(&path).await.unwrap();
    let intact = found.bytes().await.unwrap().to_vec();
    let truncated = intact[..20].to_vec().into();
    world.objects.put(&path, truncated).await.unwrap();

    let started = world.store().set_host_property(BACKSTOP_PROGRESS, Some(""));
    started.await.unwrap();
    while world.service.backstop_page().await.unwrap() {}
    (RecordKey::ledger_entry(&id, &entry.key), path, intact)
}

async fn enter(world: &mut World, state: &str, user: &User, other: &User) {
    let id = |space: minca_record::content_id::ContentId| minca_record::hex::encode(space.digest());
    let store = world.store().clone();
    let defer = async |user: &User| {
        let key = RecordKey::subscription(&user.id());
        let object = FailedObject {
            key: "backup".to_owned(),
            cause: "denied".to_owned(),
        };
        store.defer_record(&key, &object).await.unwrap();
    };
    let update_other = |change| {
        format!(
            "UPDATE spaces SET {change} WHERE id = x'{}'",
            id(other.space)
        )
    };
    match state {
        "none" => {}
        "unverified" => store.detector().set_unverified(),
        "restoring" => {
            store.reset_reviews().await.unwrap();
            world.execute(&update_other("restore_priority = 0")).await;
        }
        "the restore is about to end" => store.reset_reviews().await.unwrap(),
        "backstop" => {
            let started = store.set_host_property(BACKSTOP_PROGRESS, Some(""));
            started.await.unwrap();
        }
        "another space is being restored" => {
            world.execute(&update_other("restore_priority = 0")).await
        }
        "another space is unclaimed" => world.execute(&update_other("is_unclaimed = true")).await,
        "another record is deferred" => defer(other).await,
        "the record is deferred" => defer(user).await,
        "another ledger is damaged" => drop(damage_ledger(world, other).await),
        "the ledger is damaged" => drop(damage_ledger(world, user).await),
        "the carry space is deferred" => {
            let sql = format!(
                "INSERT INTO deferred_spaces (id, shard, lacks_metadata, object, cause)
                VALUES (x'{}', 0, false, 'segment', 'denied')",
                id(user.carry_space)
            );
            world.execute(&sql).await;
        }
        _ => panic!("unknown state {state}"),
    }
}

/// Tries every caller, and returns those that refused or did nothing.
async fn held_back(world: &mut World, user: &User) -> String {
    let mut held = Vec::new();
    let of_user = |resource| format!("subscriptions/{}/{resource}", user.id());
    let address = json!({ "address": "unknown@mail.example" });
    for (caller, method, path, body, success) in [
        ("books", "GET", BOOKS.to_owned(), Value::Null, 200),
        ("usage", "GET", "usage.csv".to_owned(), Value::Null, 200),
        (
            "addresses",
            "POST",
            "reminder-addresses.csv".to_owned(),
            Value::Null,
            200,
        ),
        (
            "stale-books",
            "GET",
            format!("{BOOKS}&allow_stale=true"),
            Value::Null,
            200,
        ),
        (
            "stale-usage",
            "GET",
            "usage.csv?allow_stale=true".to_owned(),
            Value::Null,
            200,
        ),
        ("list", "GET", "subscriptions".to_owned(), Value::Null, 200),
        ("export", "POST", of_user("export"), Value::Null, 200),
        ("erasure", "GET", of_user("erasure"), Value::Null, 200),
        (
            "address-removal",
            "POST",
            of_user("address-removals"),
            address,
            404,
        ),
        (
            "quota",
            "PUT",
            of_user("quota"),
            json!({ "bytes": 99 * MB }),
            200,
        ),
        (
            "allowances",
            "DELETE",
            of_user("allowances"),
            Value::Null,
            200,
        ),
        (
            "credit",
            "POST",
            of_user("credits"),
            json!({ "amount": "-0.01", "key": "correction" }),
            200,
        ),
    ] {
        let (status, text) = world.try_admin(method, &path, body).await;
        assert!(
            status == success || status == 503,
            "{caller}: {status} {text}"
        );
        held.extend((status == 503).then_some(caller));
    }

    let details = format!("subscriptions/{}", user.id());
    for (view, path) in [("ledger", of_user("ledger")), ("details", details)] {
        let shown = world.admin("GET", &path, Value::Null).await.to_string();
        held.extend(shown.contains("changes may be missing").then_some(view));
    }

    let status = user.call(world, "GET", "", Value::Null).await.0;
    held.extend((status != 200).then_some("status"));
    held.extend((user.attach(world).await != 200).then_some("attach"));
    let status = User::new(9).call(world, "GET", "", Value::Null).await.0;
    held.extend((status != 200).then_some("absence"));

    // The sweep and the billing round end a restore that is complete, so they come last.
    let report = Sweep::new(&world.service).run().await.unwrap();
    held.extend((!report.ran).then_some("sweep"));

    let rate = async |world: &World| {
        let ledger = world.store().ledger_state(&user.id()).await.unwrap();
        ledger.terms().monthly_rate
    };
    let before = rate(world).await;
    world.resize(user.space, MB).await;
    world.advance(2 * DAY).await;
    world.review().await;
    held.extend((rate(world).await == before).then_some("lower-rate"));

    user.mails(world);
    world.advance(60 * DAY).await;
    world.review().await;
    world.send_mail().await;
    let subscription = world.store().subscription(&user.id()).await.unwrap();
    let is_stopped = subscription.unwrap().lifecycle.stopped.is_some();
    held.extend((!is_stopped).then_some("stop"));
    held.extend(user.mails(world).is_empty().then_some("mail"));
    held.join(" ")
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn each_state_holds_back_the_callers_that_it_could_mislead() {
    let mut actual = Vec::new();
    for (state, _) in HELD_BACK {
        let mut world = World::start(priced()).await;
        let user = User::sign_up(&mut world, 1, 5, 2 * MB).await;
        let other = User::sign_up(&mut world, 2, 50, MB).await;
        enter(&mut world, state, &user, &other).await;
        actual.push((state, held_back(&mut world, &user).await));
    }
    let expected = HELD_BACK.map(|(state, callers)| (state, callers.to_owned()));
    assert_eq!(actual, expected);
}

#[tokio::test]
async fn a_damaged_ledger_entry_blocks_the_books_until_its_object_is_replaced_or_deleted() {
    for has_copy in [true, false] {
        let mut world = World::start(priced()).await;
        let user = User::sign_up(&mut world, 1, 5, MB).await;
        let balance = user.balance_cents(&world).await;
        let (key, path, intact) = damage_ledger(&world, &user).await;

        world.service.merge_deferred(&key).await.unwrap_err();
        assert_eq!(world.try_admin("GET", BOOKS, Value::Null).await.0, 503);
        let objects = world.store().deferred_objects(9).await.unwrap();
        let keys: Vec<_> = objects.into_iter().map(|object| object.key).collect();
        assert_eq!(keys, [path.to_string()]);

        if has_copy {
            world.objects.put(&path, intact.into()).await.unwrap();
        } else {
            world.objects.delete(&path).await.unwrap();
        }
        world.service.merge_deferred(&key).await.unwrap();
        assert_eq!(world.try_admin("GET", BOOKS, Value::Null).await.0, 200);
        let restored = user.balance_cents(&world).await - balance;
        assert_eq!(restored, if has_copy { 100 } else { 0 });
    }
}
