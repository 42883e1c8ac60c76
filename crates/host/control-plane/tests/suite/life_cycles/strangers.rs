//! What a stranger's pass or attachment changes for an offline space: nothing that its members see.

use std::collections::BTreeSet;

use billing::subscription::Subscription;
use minca_hosting::subscription::Carry;
use minca_record::content_id::ContentId;
use serde_json::Value;
use store::{NewSpace, SubscriptionChange};
use testkit::accounts::invite;

use super::deletion::lapsed_customer;
use super::user::{User, own_space, own_space_key};
use super::world::{MB, World, day, priced};

/// Pays $40 on the page of `space`, and returns by how many cents each user's payments grew.
/// Returns the status if the page refuses.
async fn pay_for(world: &World, space: ContentId, users: &[&User]) -> Result<Vec<i64>, u16> {
    let mut before = Vec::new();
    for user in users {
        before.push(user.paid_cents(world).await);
    }
    let link = format!("/host/pay?space={space}");
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let submitted = world.request(("POST", &link), &form, "amount=40".to_owned());
    let (status, page) = submitted.await;
    let mut parts = page.split('"');
    let checkout = parts.find(|part| part.starts_with("https://checkout"));
    let payment = world.stripe.complete(checkout.ok_or(status)?);
    world.deliver(&payment.events).await;
    let mut gains = Vec::new();
    for (user, before) in users.iter().zip(before) {
        gains.push(user.paid_cents(world).await - before);
    }
    Ok(gains)
}

/// Pays the minimum, and hosts only `space`.
async fn subscribe_for(world: &mut World, user: &User, space: ContentId) {
    user.pay(world, 5).await;
    assert_eq!(user.attach(world).await, 200);
    world.set_pass(user.carry_space, space, true).await;
    world.run_jobs().await;
}

async fn stated_deletion_day(world: &World, space: ContentId) -> Option<u64> {
    let status = world.space_status(space).await;
    status["offline"]["deleteAt"].as_u64().map(day)
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_payment_for_a_space_goes_only_to_a_current_member() {
    // The other user's subscription lapses later than the founder's.
    let cases = [
        (User::new(2), None, [4_000, 0]),
        (User::new(2), Some(true), [4_000, 0]),
        (User::new(2), Some(false), [0, 4_000]),
        // Another host attaches the carry space that the founder gave to it.
        (User::with_subscription(1, 2), None, [4_000, 0]),
    ];
    for (other, is_removed, gains) in cases {
        let mut world = World::start(priced()).await;
        let founder = User::customer(&mut world, 5).await;
        world.run_until(2).await;
        subscribe_for(&mut world, &other, founder.space).await;
        if other.account.did() == founder.account.did() {
            // An account pays once for a space, so only another space makes this subscription
            // lapse.
            let space = world.found(&own_space(2));
            world.set_pass(other.carry_space, space, true).await;
            world.resize(space, MB).await;
        }
        world.run_until(70).await;
        let recorded = is_removed.map(|is_removed| (other.account.did(), is_removed));
        let mut readers = BTreeSet::new();
        if let Some(recorded) = recorded {
            readers.extend([recorded, (founder.account.did(), false)]);
        }
        let store = world.store();
        store.set_readers(&founder.space, &readers).await.unwrap();
        assert!(!world.is_hosted(founder.space).await, "{is_removed:?}");
        let paid = pay_for(&world, founder.space, &[&founder, &other]).await;
        assert_eq!(paid, Ok(gains.to_vec()), "{is_removed:?}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn strangers_displace_neither_the_founder_nor_its_date() {
    let mut world = World::start(priced()).await;
    let space = world.found(&own_space(1));
    let strangers: Vec<User> = (2..11).map(User::new).collect();
    for stranger in &strangers {
        subscribe_for(&mut world, stranger, space).await;
    }
    let founder = User::customer(&mut world, 5).await;
    world.run_until(2).await;
    subscribe_for(&mut world, &User::new(11), space).await;
    world.run_until(70).await;
    let own_day = founder.deletion_day(&world).await.unwrap();
    assert_eq!(stated_deletion_day(&world, space).await, Some(own_day));
    assert_eq!(pay_for(&world, space, &[&founder]).await, Ok(vec![4_000]));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_space_that_only_a_stranger_retains_has_a_date_but_takes_no_payment() {
    let mut world = World::start(priced()).await;
    let space = world.found(&own_space(1));
    subscribe_for(&mut world, &User::new(2), space).await;
    world.resize(space, MB).await;
    world.run_until(70).await;
    assert!(stated_deletion_day(&world, space).await.is_some());
    assert_eq!(pay_for(&world, space, &[]).await, Err(404));
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn an_ordinary_space_stays_offline_whatever_a_former_viewer_attaches() {
    let (mut world, founder) = lapsed_customer().await;
    let space = own_space(1);
    let key = own_space_key(1);
    let viewer = User {
        invite: invite(&space, Some(&key), None, &founder.account, None),
        ..User::with_subscription(1, 2)
    };
    viewer.pay(&world, 50).await;
    assert_eq!(viewer.attach(&world).await, 400);

    // A stored subscription may have such an attachment all the same.
    let stored = world.store().subscription(&viewer.id()).await.unwrap();
    let stored = stored.unwrap();
    let attached = Subscription {
        carry: Some(Carry {
            account: founder.account.did(),
            space: space.id(),
            invite: viewer.invite.as_str().into(),
        }),
        revision: stored.revision + 1,
        ..stored.clone()
    };
    let change = SubscriptionChange {
        space: Some(&NewSpace::from(&space)),
        ..SubscriptionChange::new(&attached, Some(stored.revision))
    };
    world.store().write_subscription(&change).await.unwrap();
    assert_eq!(viewer.attach(&world).await, 200);
    let id = minca_record::hex::encode(space.id().digest());
    world
        .execute(&format!(
            "INSERT INTO collections (space, collection, name, items, sum, shallow)
            SELECT space, 1, 'notes', 1, zeroblob(32), zeroblob(40) FROM spaces WHERE id = x'{id}'"
        ))
        .await;

    world.run_until(90).await;
    assert_eq!(stated_deletion_day(&world, space.id()).await, Some(91));
    let path = format!("spaces/{}", space.id());
    let view = world.admin("GET", &path, Value::Null).await;
    assert_eq!(view["state"], "not hosted");
    assert_eq!(view["is_hosted"], false);
    assert_eq!(view["delete_at"].as_u64().map(day), Some(91));
    let references = world.store().references(&space.id()).await.unwrap();
    assert_eq!(
        references.unwrap().delete_at,
        None,
        "nothing may be stripped"
    );
    let paid = pay_for(&world, space.id(), &[&founder, &viewer]).await;
    assert_eq!(paid, Ok(vec![4_000, 0]));
    let view = world.admin("GET", &path, Value::Null).await;
    // The space is no longer only a carry space. This host has no worker, which is an outage.
    let reason = "The space is hosted, but an outage may keep devices from syncing.";
    assert_eq!(view["reason"], reason);
}
