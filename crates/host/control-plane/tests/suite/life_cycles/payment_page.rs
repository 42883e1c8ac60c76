//! What the payment page, the mails and the checkout page say that a payment buys, and to whom.

use control_plane::wording::FormatNumber;

use super::deletion::lapsed_customer;
use super::user::User;
use super::world::{DAY, MB, World, free_tier, priced};

const PRICE: &str = "Storage costs $5000 per GB for 30 days";
const EXAMPLE: &str = "With 1 GB stored, a balance of $5 lasts less than a day.";

async fn open(world: &World, link: &str) -> String {
    let (status, page) = world.request(("GET", link), &[], String::new()).await;
    assert_eq!(status, 200, "{page}");
    assert!(page.contains(PRICE), "{page}");
    assert!(page.contains("mailto:help@host.example"), "{page}");
    page
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(text);
    rest.split_once(end).expect(text).0
}

fn shows_details(page: &str) -> bool {
    page.contains("<dt>Balance") || page.contains("1 MB") || page.contains("the balance lasts")
}

/// Pays the amount that the page suggests, and checks that the page predicted the new date.
async fn assert_estimate_holds(world: &mut World, user: &User) {
    let page = open(world, user.last_mail(world).link("/host/pay")).await;
    let dollars: u64 = between(&page, r#"value=""#, "\"").parse().unwrap();
    let estimate = between(&page, &format!("<li>If you pay ${dollars},"), "</li>");
    user.pay(world, dollars).await;
    world.run_jobs().await;
    assert!(world.is_hosted(user.space).await);
    let status = user.status(world).await;
    let paid_until = status.get("lastsUntil").unwrap_or(&status["paidUntil"]);
    let paid_until = paid_until.as_u64().unwrap();
    let date = paid_until.long_date();
    assert!(
        estimate.ends_with(&format!("until {date}.")),
        "expected {date}: {estimate}"
    );
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_estimate_holds_with_a_balance_with_a_debt_and_after_a_lapse() {
    for day in [20, 40, 70] {
        let mut world = World::start(priced()).await;
        let user = User::customer(&mut world, 5).await;
        world.run_until(day).await;
        assert_estimate_holds(&mut world, &user).await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_estimate_holds_for_an_account_that_left() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    user.leave(&world).await;
    world.run_until(20).await;
    assert_estimate_holds(&mut world, &user).await;
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_estimate_holds_on_the_free_tier_before_and_after_a_space_is_withheld() {
    for (day, is_hosted) in [(1, true), (40, false)] {
        let mut world = World::start(free_tier()).await;
        let user = User::sign_up(&mut world, 1, 0, MB / 4).await;
        world.run_until(day).await;
        assert_eq!(world.is_hosted(user.space).await, is_hosted);
        assert_estimate_holds(&mut world, &user).await;
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_link_for_another_payer_shows_the_same_page_for_accounts_of_different_sizes() {
    let mut world = World::start(priced()).await;
    let small = User::sign_up(&mut world, 1, 5, MB).await;
    let large = User::sign_up(&mut world, 2, 5, MB + MB / 10).await;
    world.run_until(20).await;
    let mut pages = Vec::new();
    for (user, size) in [(&small, "<dd>1 MB"), (&large, "<dd>1.1 MB")] {
        let own = open(&world, user.last_mail(&world).link("/host/pay")).await;
        assert!(own.contains(size), "{own}");
        let token = between(&own, "/host/pay?t=", "\"");
        pages.push(open(&world, &format!("/host/pay?t={token}")).await);
    }
    assert_eq!(pages[0], pages[1]);
    assert!(pages[0].contains(EXAMPLE), "{}", pages[0]);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn neither_a_space_id_nor_another_accounts_mail_shows_the_details() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, MB).await;
    let stranger = User::sign_up(&mut world, 2, 5, MB).await;
    world.run_until(61).await;
    let mail = user.last_mail(&world);
    assert!(shows_details(&open(&world, mail.link("/host/pay")).await));
    let (shareable, _) = mail.link("/host/pay").split_once('&').unwrap();
    let other_mail = stranger.last_mail(&world);
    let (_, other_viewer) = other_mail.link("/host/pay").split_once('&').unwrap();
    let by_space = format!("/host/pay?space={}", user.space);
    for link in [
        format!("{shareable}&{other_viewer}"),
        format!("{shareable}&v=forged"),
        format!("{by_space}&{other_viewer}"),
        by_space,
    ] {
        let page = open(&world, &link).await;
        assert!(!shows_details(&page) && page.contains(EXAMPLE), "{page}");
        let form = [("content-type", "application/x-www-form-urlencoded")];
        let submitted = world.request(("POST", &link), &form, "amount=20".to_owned());
        let (status, page) = submitted.await;
        assert!(status == 200 && !shows_details(&page), "{page}");
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_mails_link_hides_the_details_after_thirty_days_or_once_the_address_is_removed() {
    for is_removed in [false, true] {
        let mut world = World::start(priced()).await;
        let user = User::customer(&mut world, 5).await;
        world.run_until(20).await;
        let mail = user.last_mail(&world);
        assert!(shows_details(&open(&world, mail.link("/host/pay")).await));
        if is_removed {
            let question = world.page(mail.link("/host/remind/stop")).await;
            assert!(question.contains(&user.address), "{question}");
            let target = ("POST", mail.link("/host/remind/stop"));
            assert_eq!(world.request(target, &[], String::new()).await.0, 200);
        } else {
            world.advance(30 * DAY).await;
        }
        assert!(!shows_details(&open(&world, mail.link("/host/pay")).await));
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn the_mail_the_checkout_page_and_the_error_page_name_the_price_or_the_contact() {
    let (world, user) = lapsed_customer().await;
    let mail = user.last_mail(&world);
    assert!(
        mail.text.contains(PRICE) && mail.text.contains(EXAMPLE),
        "{mail:?}"
    );
    world.stripe.take_requests();
    user.checkout(&world, 20, false).await.unwrap();
    let request = world.stripe.take_requests().pop().unwrap();
    let note = &request.params["custom_text[submit][message]"];
    for text in [PRICE, "a balance of $20 lasts", "help@host.example"] {
        assert!(note.contains(text), "{note}");
    }
    let by_id = format!("/host/pay?t={}", user.id());
    let (status, page) = world.request(("GET", &by_id), &[], String::new()).await;
    assert!(
        status == 404 && page.contains("mailto:help@host.example"),
        "{page}"
    );
}

#[tokio::test]
async fn the_page_omits_larger_amounts_that_reach_the_same_date() {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, 1000).await;
    user.leave(&world).await;
    world.run_until(1).await;
    let page = open(&world, user.last_mail(&world).link("/host/pay")).await;
    assert_eq!(page.matches("10 years or more").count(), 1, "{page}");
}
