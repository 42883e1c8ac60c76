//! What a payer types, and what the pages say about the payee and the outcome.

use std::collections::BTreeSet;

use control_plane::wording::FormatNumber;
use minca_record::content_id::ContentId;
use minca_record::file_name::encode_uri_component;
use serde_json::{Value, json};

use super::deletion::lapsed_customer;
use super::user::{User, own_space};
use super::world::{MB, World, priced};

async fn open(world: &World, link: &str) -> (u16, String) {
    let link = link.trim_start_matches("https://host.example");
    world.request(("GET", link), &[], String::new()).await
}

async fn submit(world: &World, link: &str, amount: &str) -> (u16, String) {
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let body = format!("amount={}", encode_uri_component(amount));
    world.request(("POST", link), &form, body).await
}

fn checkout_on(page: &str) -> &str {
    super::world::checkout_on(page).expect(page)
}

async fn return_from(world: &World, checkout: &str) -> String {
    open(world, &world.stripe.return_url(checkout, "success_url"))
        .await
        .1
}

/// A customer in service, and the link from a mail to the customer's payment page.
async fn customer_with_link() -> (World, User, String) {
    let mut world = World::start(priced()).await;
    let user = User::sign_up(&mut world, 1, 5, 3 * MB).await;
    let link = user.last_mail(&world).link("/host/pay").to_owned();
    (world, user, link)
}

#[tokio::test]
async fn the_page_states_the_typed_amount_and_keeps_it_after_an_error_or_a_cancellation() {
    let (world, _, link) = customer_with_link().await;
    for (typed, cents, stated) in [("5,00", 500, "$5.00"), (" $12,5 ", 1_250, "$12.50")] {
        let (_, page) = submit(&world, &link, typed).await;
        assert!(
            page.contains(&format!("{stated} <small>once, to Example")),
            "{page}"
        );
        assert_eq!(world.stripe.cents(checkout_on(&page)), cents);
        assert!(
            !page.contains("<input"),
            "a typed amount would not be the one paid"
        );
    }

    let (_, page) = submit(&world, &link, "25").await;
    let cancel_url = world.stripe.return_url(checkout_on(&page), "cancel_url");
    let (_, page) = open(&world, &cancel_url).await;
    assert!(
        page.contains(r#"value="25""#) && !page.contains("<dt>Balance"),
        "{page}"
    );

    // Only the subscriber's own browser gets the balance back, and only on that link.
    let cookie = world.cookie.take();
    let cookie = [("cookie", cookie.split(';').next().unwrap())];
    let back = &cancel_url[cancel_url.find("/host/pay").unwrap()..];
    for (link, has_balance) in [(back, true), (back.split('&').next().unwrap(), false)] {
        let (_, page) = world.request(("GET", link), &cookie, String::new()).await;
        assert_eq!(page.contains("<dt>Balance"), has_balance, "{page}");
    }

    world.stripe.fail_with(Some(500));
    for (typed, status, cause) in [("1,000", 400, "thousands"), ("25", 503, "unavailable")] {
        let reply = submit(&world, &link, typed).await;
        assert_eq!(reply.0, status);
        assert!(reply.1.contains(cause) && reply.1.contains(&format!(r#"value="{typed}""#)));
    }
}

#[tokio::test]
async fn an_address_may_have_a_name_or_an_international_domain() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let remind = async |email: &str| {
        user.call(&world, "POST", "/remind", json!({ "email": email }))
            .await
            .0
    };
    for (typed, address) in [
        ("Ada L. <Ada@example.org>", "ada@example.org"),
        ("\"Müller, Jo\" <jo@example.org>\n", "jo@example.org"),
        ("ada@Bücher.example", "ada@xn--bcher-kva.example"),
    ] {
        assert_eq!(remind(typed).await, 200, "{typed}");
        assert_eq!(world.inbox.take(address).len(), 1, "{typed}");
    }
    for typed in [
        "a@a.example, b@b.example",
        "a@a.example\r\nBcc: b@b.example",
        "A <a@a.example> b@b.example",
        "ada",
    ] {
        assert_eq!(remind(typed).await, 400, "{typed}");
    }
}

#[tokio::test]
async fn the_return_page_credits_a_payment_once_and_shows_nothing_of_the_account() {
    let (world, user, link) = customer_with_link().await;
    let (_, page) = submit(&world, &link, "20").await;
    let checkout = checkout_on(&page);
    assert!(return_from(&world, checkout).await.contains("Not paid"));

    let debit = world.stripe.start_debit(checkout);
    assert!(return_from(&world, checkout).await.contains("on its way"));
    assert_eq!(user.paid_cents(&world).await, 500);

    let settled = world.stripe.settle(&debit);
    world.stripe.fail_with(Some(500));
    assert!(
        return_from(&world, checkout)
            .await
            .contains("do not pay again")
    );
    world.stripe.fail_with(None);

    for _ in 0..2 {
        let page = return_from(&world, checkout).await;
        assert!(page.contains("Your payment of $20.00 to Example"), "{page}");
        assert!(page.contains("/host/pay?t=") && !page.contains("v=") && !page.contains("did:"));
        assert_eq!(user.paid_cents(&world).await, 2_500);
    }
    world.deliver(&settled.events).await;
    assert_eq!(user.paid_cents(&world).await, 2_500);
}

#[tokio::test]
async fn the_return_page_follows_the_first_invoice_of_a_monthly_payment() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let failing = user.checkout(&world, 7, true).await.unwrap();
    let debit = world.stripe.start_debit(&failing);
    assert!(return_from(&world, &failing).await.contains("on its way"));
    world.stripe.fail_first_debit(&debit);
    assert!(return_from(&world, &failing).await.contains("Not paid"));

    let paid = user.checkout(&world, 7, true).await.unwrap();
    world.stripe.complete(&paid);
    assert!(
        return_from(&world, &paid)
            .await
            .contains("repeats every month")
    );
    assert_eq!(user.status(&world).await["renews"], true);
    assert_eq!(user.paid_cents(&world).await, 1_200);
}

#[tokio::test]
async fn a_private_host_warns_before_a_first_payment_and_shows_it_to_the_operator() {
    let mut policy = priced();
    policy.allowlist = Some(BTreeSet::new());
    let world = World::start(policy).await;
    let user = User::new(1);
    let checkout = user.checkout(&world, 20, false).await.unwrap();
    let request = world.stripe.take_requests().pop().unwrap();
    assert!(request.params["custom_text[submit][message]"].starts_with("This host is private"));

    world.stripe.complete(&checkout);
    assert!(
        return_from(&world, &checkout)
            .await
            .contains("does not admit you")
    );
    for applicant in [&user, &User::new(2)] {
        assert_eq!(applicant.attach(&world).await, 403);
    }
    let accounts = world.admin("GET", "accounts", Value::Null).await;
    for account in accounts.as_array().unwrap() {
        let has_paid = account["account"] == user.account.did().to_string();
        assert_eq!(account["paid"].as_i64(), has_paid.then_some(20_000_000));
    }
    assert_eq!(accounts.as_array().unwrap().len(), 2);
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn only_a_mails_token_tells_a_suspension_from_a_paid_or_unknown_space() {
    for is_paid in [true, false] {
        let (mut world, user) = lapsed_customer().await;
        let link = user.last_mail(&world).link("/host/pay").to_owned();
        let by_space = format!("/host/pay/?space={}", user.space);
        let unknown = open(
            &world,
            &format!("/host/pay?space={}", ContentId::of(b"unknown")),
        )
        .await;
        assert!(unknown.0 == 200 && unknown.1.contains("the link in a reminder email"));
        if is_paid {
            user.pay(&world, 20).await;
            assert_eq!(open(&world, &by_space).await, unknown);
        }

        let target = format!("suspensions/{}", user.account.did());
        world.admin("PUT", &target, Value::Null).await;
        world.run_jobs().await;
        assert_eq!(open(&world, &by_space).await, unknown);
        assert!(open(&world, &link).await.1.contains("is suspended"));
        let (shareable, _) = link.split_once('&').unwrap();
        for (_, page) in [
            open(&world, shareable).await,
            submit(&world, shareable, "50").await,
        ] {
            assert!(!page.contains("suspend"), "{page}");
        }
    }
}

#[tokio::test]
#[ignore = "slow: ./test core"]
async fn a_space_with_its_own_balance_is_named_as_the_payee() {
    let mut world = World::start(priced()).await;
    let space = own_space(1);
    let path = format!("/host/spaces/{}", space.id());
    let body = json!({ "amount": "5", "method": "checkout" }).to_string();
    let (_, opened) = world
        .request(("POST", &format!("{path}/pay")), &[], body)
        .await;
    world
        .deliver(&world.stripe.complete(checkout_on(&opened)).events)
        .await;
    let pass = minca_hosting::pass::pass_body(&space, None);
    let body = minca_record::json::Object::from([("pass", pass)]).canonical();
    let hosted = world
        .request(
            ("PUT", &format!("{path}/pass")),
            &[],
            String::from_utf8(body).unwrap(),
        )
        .await;
    assert_eq!(hosted.0, 200, "{}", hosted.1);
    world.run_until(3).await;

    let (_, page) = open(&world, &format!("/host/pay?space={}", space.id())).await;
    let named = format!(
        "shared space {}…, which has its own balance",
        &space.id().to_string()[..8]
    );
    assert!(
        page.contains(&named) && !page.contains("another member"),
        "{page}"
    );
}

#[tokio::test]
async fn the_date_of_one_space_is_shown_as_such_and_only_to_the_subscriber() {
    let (mut world, user, link) = customer_with_link().await;
    user.pay(&world, 2_000).await;
    world.set_pass(user.carry_space, user.space, false).await;
    world.run_jobs().await;
    let date = user.view(&world).await["delete_at"]
        .as_u64()
        .unwrap()
        .long_date();
    let space = &user.space.to_string()[..8];

    let (_, page) = open(&world, &link).await;
    let notice = page.lines().find(|line| line.contains(&date)).expect(&page);
    assert!(
        notice.contains("Hosting of a space") && notice.contains(space),
        "{notice}"
    );
    let (_, page) = open(&world, link.split_once('&').unwrap().0).await;
    assert!(
        page.contains("<form") && !page.contains(&date) && !page.contains(space),
        "{page}"
    );
}

#[tokio::test]
async fn a_mistyped_unsubscribe_link_is_refused_and_an_older_one_works() {
    let (mut world, user, _) = customer_with_link().await;
    user.leave(&world).await;
    world.run_jobs().await;
    let link = user.last_mail(&world).link("/host/remind/stop").to_owned();
    let post = async |link: &str| world.request(("POST", link), &[], String::new()).await;
    let (path, token) = link.split_once('=').unwrap();
    let wrong = if token.starts_with('A') { 'B' } else { 'A' };
    for mistyped in [&token[1..], &token[1..24]] {
        let (status, page) = post(&format!("{path}={wrong}{mistyped}")).await;
        assert!(status == 404 && page.contains("not valid"), "{page}");
    }
    assert_eq!(user.status(&world).await["reminders"], true);

    for link in [&format!("{path}={}", &token[..24]), &link] {
        assert!(post(link).await.1.contains("Reminders are off"));
        assert_eq!(user.status(&world).await["reminders"], false);
    }
}

#[tokio::test]
async fn made_up_returns_from_one_address_cost_a_bounded_number_of_reads() {
    let mut world = World::start(priced()).await;
    world.client = Some([192, 0, 2, 1].into());
    world.stripe.take_reads();
    for number in 0..120 {
        let (_, page) = open(&world, &format!("/host/paid?checkout=cs_{number}")).await;
        assert!(page.contains("cannot check this payment"), "{page}");
    }
    assert_eq!(world.stripe.take_reads(), 100);
}
