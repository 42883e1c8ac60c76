//! What a subscriber must know is in the places that the reference app shows: the checkout, the
//! errors of payments and bots, and a date without a year.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::user::User;
use super::world::{DAY, MB, World, free_tier, now, priced};
use crate::settings;

fn last_note(world: &World) -> String {
    let request = world.stripe.take_requests().pop().unwrap();
    request.params["custom_text[submit][message]"].clone()
}

async fn note_for(world: &World, user: &User) -> String {
    user.checkout(world, 5, false).await.unwrap();
    last_note(world)
}

#[tokio::test]
async fn a_private_hosts_checkout_and_pages_say_how_to_ask_for_admission() {
    let mut policy = priced();
    policy.allowlist = Some(BTreeSet::new());
    let world = World::start(policy).await;
    let checkout = User::new(1).checkout(&world, 5, false).await.unwrap();
    let note = last_note(&world);
    world.stripe.complete(&checkout);
    for text in [
        note,
        world.home_page().await,
        world.return_page(&checkout).await,
    ] {
        assert!(text.contains("Copy ID"), "{text}");
    }
}

#[tokio::test]
async fn at_a_sign_up_limit_the_checkout_says_when_signing_up_is_free_again() {
    let mut world = World::start(free_tier()).await;
    world.client = Some([192, 0, 2, 1].into());
    let late = User::new(1_000);
    let mut number = 0;
    while !note_for(&world, &late).await.contains("sign up free in") {
        assert_eq!(User::new(number).attach(&world).await, 200);
        number += 1;
    }
    assert_eq!(number, u64::from(settings().new_subscriptions_per_day));
    assert_eq!(late.attach(&world).await, 429);
    assert!(!note_for(&world, &User::new(0)).await.contains("sign up"));

    world.client = Some([192, 0, 2, 2].into());
    world
        .admin("PUT", "sign-ups", json!({ "per_day": 1 }))
        .await;
    assert!(!note_for(&world, &late).await.contains("sign up"));
    assert_eq!(User::new(number).attach(&world).await, 200);
    assert!(note_for(&world, &late).await.contains("free in 24 hours"));
    world
        .admin("PUT", "sign-ups", json!({ "per_day": 0 }))
        .await;
    assert!(note_for(&world, &late).await.contains("not accepting"));
}

#[tokio::test]
async fn every_checkout_links_the_terms_and_nobody_pays_for_a_bot_unwarned() {
    let world = World::start(priced()).await;
    let user = User::new(1);
    let link = format!("[terms of service]({})", settings().terms);
    let note = note_for(&world, &user).await;
    assert!(note.contains(&link) && !note.contains("bots"), "{note}");

    let path = format!("/host/spaces/{}/pay", user.space);
    let body = json!({ "amount": "5", "method": "checkout" }).to_string();
    assert_eq!(world.request(("POST", &path), &[], body).await.0, 200);
    let note = last_note(&world);
    assert!(note.contains(&link) && note.contains("no bots"), "{note}");

    let body = json!({ "name": "Club Bot", "invite": "" }).to_string();
    let (status, text) = world.request(("POST", "/host/bots"), &[], body).await;
    assert!(status == 404 && text.contains("runs no bots"), "{text}");
    let description = world.page("/.well-known/minca-host").await;
    let description: Value = serde_json::from_str(&description).unwrap();
    assert_eq!(description["fund"]["lines"][0]["for"], "bots");
}

#[tokio::test]
async fn an_accounts_estimate_is_within_a_year_and_seldom_moves() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, MB / 100).await;
    let runs_out = user.view(&world).await["paid_until"].clone();
    let mut dates = BTreeSet::new();
    for _ in 0..12 {
        let status = user.status(&world).await;
        let paid_until = status["paidUntil"].as_u64().unwrap();
        assert!((270..=300).contains(&((paid_until - now()) / DAY)));
        assert_eq!(status["lastsUntil"], runs_out);
        dates.insert(paid_until);
        world.advance(5 * DAY).await;
    }
    assert!(dates.len() <= 3);
}
