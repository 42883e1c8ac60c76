//! Decisions that another build has stored, or that are damaged.

use std::collections::BTreeSet;

use billing::policy::Policy;
use futures::TryStreamExt;
use minca_hosting::billing::Money;
use minca_record::content_id::ContentId;
use minca_record::hex;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use serde_json::{Value, json};
use store::{Decision, DecisionKey, SignUps};

use super::prices::{assert_price, set_price, skip_to};
use super::sign_ups::{assert_closed, set_closed};
use super::user::User;
use super::world::{DAY, MB, World, free_tier, priced};
use crate::attach::secret;

const MIGRATION: &str = include_str!("../../../../../../migrations/sqlite/0005_sync_version_9.sql");

const DAMAGE_PRICE: &str = "UPDATE decisions SET document = x'7b' WHERE kind = 9";

fn id_of(kind: i64, name: &str) -> ContentId {
    ContentId::of(format!("decision {kind} {name}").as_bytes())
}

/// Stores a row as another build would.
async fn put_row(world: &mut World, kind: i64, name: &str, document: &Value) {
    let id = hex::encode(id_of(kind, name).digest());
    let revision = &document["revision"];
    let bytes = hex::encode(document.to_string().as_bytes());
    let sql = format!(
        "REPLACE INTO decisions (kind, name, id, revision, document)
        VALUES ({kind}, '{name}', x'{id}', {revision}, x'{bytes}')"
    );
    world.execute(&sql).await;
}

async fn stored(world: &World, id: ContentId) -> Decision {
    world.store().decision(&id).await.unwrap().unwrap()
}

async fn put_objects(world: &World, objects: &[(Path, Vec<u8>)]) {
    for (path, bytes) in objects {
        world.objects.put(path, bytes.clone().into()).await.unwrap();
    }
}

/// Starts a host whose price of $5 is about to rise to $15, and whose sign-ups are closed. Rewrites
/// both decisions in the form from before migration 5, and runs that migration. Returns the
/// customer and the backups of the old form.
async fn upgraded_host() -> (World, User, Vec<(Path, Vec<u8>)>) {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 100).await;
    set_price(&mut world, 15).await;
    let sign_ups = json!({ "per_day": 7, "closed": true });
    world.admin("PUT", "sign-ups", sign_ups).await;
    world.back_up_all().await;

    let erasure = format!(
        r#"{{"subscriptions":[],"recipients":[],"spaces":[{{"prefix":[0,0,0,0],"digest":"{}","revision":0}}]}}"#,
        ContentId::of(b"commitments")
    );
    let commitments = world.store().commitments().await.unwrap().unwrap();
    let old_forms = [
        (
            7,
            ContentId::of(erasure.as_bytes()).to_string(),
            json!({ "erasure": erasure.parse::<Value>().unwrap() }),
            json!(commitments),
        ),
        (
            8,
            String::new(),
            json!({ "sign_up_cap": 0 }),
            json!({ "per_day": 7, "is_closed": true }),
        ),
    ];

    let mut decisions = Vec::new();
    let mut backups = Vec::new();
    for (kind, name, content, note) in old_forms {
        let id = id_of(kind, &name);
        let decision = stored(&world, id).await;
        let document = json!({
            "revision": decision.revision,
            "by": decision.by,
            "at": decision.at,
            "content": content,
            "note": note.to_string(),
        });
        put_row(&mut world, kind, &name, &document).await;
        decisions.push((id, decision));

        let folder = Path::from(format!("host/decisions/{id}"));
        let listed: Vec<_> = world
            .objects
            .list(Some(&folder))
            .try_collect()
            .await
            .unwrap();
        let [object] = listed.try_into().unwrap();
        let text = document.to_string();
        let sealed = secret().encrypt(object.location.as_ref(), text.as_bytes(), [0; 12]);
        backups.push((object.location, sealed.unwrap()));
    }
    put_objects(&world, &backups).await;

    let rewind = "ALTER TABLE watermark RENAME COLUMN recoveries TO epoch";
    world.execute(&format!("{rewind};\n{MIGRATION}")).await;
    for (id, decision) in decisions {
        assert_eq!(stored(&world, id).await, decision);
    }
    world.restart().await;
    (world, user, backups)
}

#[tokio::test]
async fn a_bucket_with_only_the_old_form_restores_the_price_and_closed_sign_ups() {
    let (mut world, user, backups) = upgraded_host().await;
    let id = DecisionKey::commitments().id();
    let before = stored(&world, id).await;

    // A scrub finds no difference between the forms.
    world.merge_all_records().await;
    for (path, bytes) in &backups {
        let object = world.objects.get(path).await.unwrap();
        assert_eq!(object.bytes().await.unwrap(), bytes);
    }

    world.restore().await;
    assert_eq!(stored(&world, id).await, before);
    assert_closed(&world, &User::new(2), true).await;
    assert_eq!(world.store().sign_ups().await.unwrap().per_day, Some(7));
    for (day, dollars) in [(1, 5), (30, 5), (31, 15)] {
        skip_to(&mut world, day).await;
        assert_price(&world, &user, dollars).await;
    }
}

#[tokio::test]
async fn a_stale_backup_of_the_old_form_does_not_replace_a_changed_decision() {
    let (mut world, user, backups) = upgraded_host().await;
    set_price(&mut world, 2).await;
    skip_to(&mut world, 1).await;
    set_closed(&world, false).await;
    world.back_up_all().await;
    let commitments = world.store().commitments().await.unwrap();
    let open = SignUps {
        per_day: Some(7),
        is_closed: false,
    };

    for is_restored in [false, true] {
        put_objects(&world, &backups).await;
        if is_restored {
            world.restore().await;
        } else {
            world.merge_all_records().await;
        }
        assert_eq!(world.store().commitments().await.unwrap(), commitments);
        assert_eq!(world.store().sign_ups().await.unwrap(), open);
        assert_price(&world, &user, 2).await;
    }

    // A copy of the bucket may have only the stale backups.
    let folder = Path::from("host/decisions");
    let listed: Vec<_> = world
        .objects
        .list(Some(&folder))
        .try_collect()
        .await
        .unwrap();
    for object in listed {
        world.objects.delete(&object.location).await.unwrap();
    }
    put_objects(&world, &backups).await;
    world.restore_records().await;
    world.merge_all_records().await;
    assert_eq!(world.store().commitments().await.unwrap(), commitments);
    assert_eq!(world.store().sign_ups().await.unwrap(), open);
}

#[tokio::test]
async fn an_unknown_kind_survives_a_scrub_a_backup_and_a_restore() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 100).await;
    let mut documents = Vec::new();
    for (kind, name, content) in [
        (98, "", json!("holiday")),
        (99, "a", json!({ "discount": { "percent": 5 } })),
        (99, "b", json!({ "discount": { "percent": 10 } })),
    ] {
        let key = json!({ "kind": kind, "name": name });
        let document =
            json!({ "revision": 3, "by": "sam", "at": 1, "key": key, "content": content });
        put_row(&mut world, kind, name, &document).await;
        documents.push((id_of(kind, name), document));
    }

    world.merge_all_records().await;
    world.restore().await;
    world.merge_all_records().await;

    for (id, document) in documents {
        let found = stored(&world, id).await.encode().unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&found).unwrap(), document);
    }
    let kinds = world.store().unknown_decision_kinds().await.unwrap();
    assert_eq!(kinds, ["holiday", "discount"]);
    assert_price(&world, &user, 5).await;
}

#[tokio::test]
async fn a_process_that_cannot_read_the_price_takes_nothing_from_subscribers() {
    let changes: [fn(&mut Policy); 4] = [
        |policy| policy.pricing.as_mut().unwrap().per_gb = Money::from_cents(50_000_000),
        |policy| policy.free_tier.as_mut().unwrap().account_bytes = MB / 100,
        |policy| policy.free_tier = None,
        |policy| policy.allowlist = Some(BTreeSet::new()),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut world = World::start(free_tier()).await;
        let payer = User::customer(&mut world, 100).await;
        let free = User::sign_up(&mut world, 2, 0, MB / 6).await;
        world.back_up_all().await;
        let terms = world
            .store()
            .ledger_state(&payer.id())
            .await
            .unwrap()
            .terms();

        world.execute(DAMAGE_PRICE).await;
        change(&mut world.policy);
        world.restart().await;
        for _ in 0..3 {
            for user in [&payer, &free] {
                let reviewer = world.service.reviewer();
                reviewer.review_now(&user.id()).await.unwrap();
            }
            world.run_jobs().await;
            world.advance(20 * DAY).await;
        }

        let ledger = world.store().ledger_state(&payer.id()).await.unwrap();
        assert_eq!(ledger.terms(), terms, "change {number}");
        for user in [&payer, &free] {
            let found = world.store().subscription(&user.id()).await.unwrap();
            let notices = found.unwrap().lifecycle.retention.notices().count();
            let usage = world.store().usage(&user.carry_space).await.unwrap();
            assert_eq!((notices, usage.notice), (0, None), "change {number}");
            assert!(user.mails(&world).is_empty(), "change {number}");
            assert!(world.is_hosted(user.space).await, "change {number}");
        }
    }
}

#[tokio::test]
async fn payments_and_sign_ups_work_without_the_price_and_rates_follow_its_repair() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 100).await;
    world.back_up_all().await;
    world.execute(DAMAGE_PRICE).await;

    // A process that has read the price keeps it.
    world.resize(user.space, 2 * MB).await;
    world.run_jobs().await;
    let rate = async |world: &World, user: &User| {
        let ledger = world.store().ledger_state(&user.id()).await.unwrap();
        ledger.terms().monthly_rate.cents()
    };
    assert_eq!(rate(&world, &user).await, 1_000);

    set_price(&mut world, 15).await;
    user.pay(&world, 5).await;
    let newcomer = User::sign_up(&mut world, 2, 100, MB).await;
    assert!(world.is_hosted(newcomer.space).await);
    assert_eq!(user.balance_cents(&world).await, 10_500);
    assert_eq!(rate(&world, &user).await, 1_000);
    assert_eq!(rate(&world, &newcomer).await, 0);

    world.merge_all_records().await;
    skip_to(&mut world, 1).await;
    assert_eq!(rate(&world, &user).await, 1_000);
    assert_price(&world, &newcomer, 5).await;
}
