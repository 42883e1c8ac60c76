//! The page that a confirmed address can ask for, and who has such an address.

use std::net::IpAddr;
use std::sync::Arc;

use minca_record::content_id::ContentId;
use serde_json::{Value, json};

use super::deletion::lapsed_customer;
use super::inbox::Mail;
use super::money::monthly_customer;
use super::user::User;
use super::world::{DAY, HOUR, MB, World, priced};

const PATH: &str = "/host/subscription";

pub(super) async fn ask(world: &World, address: &str) -> (u16, String) {
    let form = [("content-type", "application/x-www-form-urlencoded")];
    let address = minca_record::file_name::encode_uri_component(address);
    world
        .request(("POST", PATH), &form, format!("email={address}"))
        .await
}

async fn links_mail(world: &World, address: &str) -> Mail {
    assert_eq!(ask(world, address).await.0, 200);
    testkit::eventually!(world.inbox.has_mail_with(address, PATH));
    world.inbox.take_mail_with(address, PATH)
}

/// Asks for the links of `address`, and returns the first.
pub(super) async fn own_page(world: &World, address: &str) -> String {
    links_mail(world, address).await.link(PATH).to_owned()
}

/// The target of the first link on `page` that contains `text`.
pub(super) fn href(page: &str, text: &str) -> Option<String> {
    let targets = page
        .split("href=\"")
        .filter_map(|rest| rest.split('"').next());
    let target = targets.skip(1).find(|target| target.contains(text))?;
    let target = target.replace("&#38;", "&").replace("&amp;", "&");
    Some(if target.starts_with('?') {
        format!("{PATH}{target}")
    } else {
        target
    })
}

pub(super) async fn post(world: &World, link: &str) -> (u16, String) {
    world.request(("POST", link), &[], String::new()).await
}

pub(super) fn with_address(user: &User, address: &str) -> User {
    User {
        address: address.to_owned(),
        ..user.clone()
    }
}

pub(super) async fn remove_address(world: &World, user: &User) -> (u16, String) {
    let path = format!("subscriptions/{}/address-removals", user.id());
    world
        .try_admin("POST", &path, json!({ "address": user.address }))
        .await
}

/// Runs the jobs until an action has reached every address.
pub(super) async fn send_all_mail(world: &mut World) {
    world.run_jobs().await;
    world.send_mail().await;
}

pub(super) async fn confirm_for_space(world: &World, space: ContentId, address: &str) {
    let body = json!({ "email": address }).to_string();
    let path = format!("/host/spaces/{space}/remind");
    assert_eq!(world.request(("POST", &path), &[], body).await.0, 200);
    let mail = world.inbox.take(address).pop().unwrap();
    assert_eq!(post(world, mail.link("/host/remind/confirm")).await.0, 200);
}

#[tokio::test]
async fn the_page_explains_the_balance_and_leads_to_a_payment() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    world.advance(6 * DAY).await;
    let payment = user.pay(&world, 20).await;
    world.deliver(&[world.stripe.refund(&payment, 300)]).await;
    world.advance(3 * DAY).await;

    assert!(world.home_page().await.contains(PATH));
    let page = world.page(&own_page(&world, &user.address).await).await;
    let (_, statement) = page.split_once("Payments and charges").unwrap();
    let cells = statement.split("<td").skip(1);
    let cells: Vec<_> = cells
        .map(|cell| cell.split(['>', '<']).nth(1).unwrap())
        .collect();
    let rows: Vec<_> = cells.chunks(4).map(|row| row[1..].join(" ")).collect();
    assert_eq!(
        rows,
        [
            "Storage until this day −$0.50 $20.50",
            "Refund −$3.00 $21.00",
            "Payment $20.00 $24.00",
            "Storage until this day −$1.00 $4.00",
            "Payment $5.00 $5.00",
        ]
    );
    assert!(
        page.contains(&user.space.to_string()) && page.contains(">1 MB<"),
        "{page}"
    );

    // The payment page shows the balance only while the first link works.
    let payment_page = href(&page, "/host/pay").unwrap();
    assert!(world.page(&payment_page).await.contains("$20.50"));
    world.advance(HOUR).await;
    let later = world.page(&payment_page).await;
    assert!(later.contains("<form") && !later.contains(">Balance<"));
}

#[tokio::test]
async fn a_link_lasts_an_hour_and_dies_with_its_address() {
    let (mut world, user) = lapsed_customer().await;
    let reminder = user.last_mail(&world);
    let status =
        async |world: &World, link: &str| world.request(("GET", link), &[], String::new()).await.0;

    // No token of a reminder opens the page.
    assert!(!reminder.text.contains(PATH));
    for token in reminder.own_link().unwrap().split(['=', '&']) {
        assert_eq!(status(&world, &format!("{PATH}?t={token}")).await, 404);
    }

    let link = own_page(&world, &user.address).await;
    assert_eq!(status(&world, &link[..link.len() - 2]).await, 404);
    world.advance(HOUR - 1).await;
    assert_eq!(status(&world, &link).await, 200);
    world.advance(1).await;
    assert_eq!(status(&world, &link).await, 404);

    let link = own_page(&world, &user.address).await;
    assert_eq!(remove_address(&world, &user).await.0, 200);
    assert_eq!(remove_address(&world, &user).await.0, 404);
    let audit = world.admin("GET", "audit", Value::Null).await;
    assert_eq!(audit[1]["operation"], "remove-address");
    assert!(audit[1]["error"].is_null() && !audit.to_string().contains(&user.address));
    world.restore().await;
    assert_eq!(status(&world, &link).await, 404);
}

#[tokio::test]
async fn the_form_answers_alike_for_any_address_and_has_its_own_limits() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    let idle = Arc::strong_count(&world.service);
    let (status, page) = ask(&world, "<b>ann").await;
    assert!(
        status == 400 && page.contains("this has no @") && !page.contains("<b>"),
        "{page}"
    );

    let unknown = ask(&world, "nobody@mail.example").await;
    assert_eq!(
        ask(&world, &format!(" Ann <{}>", user.address.to_uppercase())).await,
        unknown
    );
    testkit::eventually!(world.inbox.has_mail_with(&user.address, PATH));
    user.mails(&world);

    // Twenty requests from one client send five mails, and leave the limits of confirmations alone.
    world.client = Some(IpAddr::from([192, 0, 2, 1]));
    for _ in 0..5 {
        links_mail(&world, &user.address).await;
    }
    for _ in 5..20 {
        assert_eq!(ask(&world, &user.address).await, unknown);
    }
    assert_eq!(ask(&world, "nobody@mail.example").await.0, 429);
    with_address(&user, "second@mail.example")
        .confirm_address(&world)
        .await;
    // Each request that still runs has a handle on the service.
    testkit::eventually!(Arc::strong_count(&world.service) <= idle);
    assert!(user.mails(&world).is_empty() && world.inbox.take("nobody@mail.example").is_empty());

    world.client = None;
    world.inbox.set_down(true);
    assert_eq!(ask(&world, &user.address).await, unknown);
}

#[tokio::test]
async fn a_mail_has_ten_links_with_the_accounts_first() {
    let mut world = World::start(priced()).await;
    let user = User::customer(&mut world, 5).await;
    for number in 0..10_u8 {
        confirm_for_space(&world, ContentId::of(&[number]), &user.address).await;
    }
    with_address(&User::new(2), &user.address)
        .confirm_address(&world)
        .await;

    let mail = links_mail(&world, &user.address).await;
    let links: Vec<_> = mail
        .text
        .split("\n\n")
        .filter(|text| text.contains(PATH))
        .collect();
    let is_account: Vec<_> = links
        .iter()
        .map(|text| text.starts_with("The account"))
        .collect();
    assert_eq!(is_account, [&[true; 2][..], &[false; 8]].concat());
    assert!(
        mail.text.contains("leaves out 2 further subscriptions"),
        "{mail:?}"
    );
    for text in links {
        let page = world.page(&text[text.find(PATH).unwrap()..]).await;
        assert!(page.contains(text.split(':').next().unwrap()), "{page}");
    }
}

#[tokio::test]
async fn a_confirmed_cancellation_is_audited_and_mailed_to_every_address() {
    for is_stripe_down in [false, true] {
        let (mut world, user, checkout) = monthly_customer().await;
        let second = with_address(&user, "second@mail.example");
        second.confirm_address(&world).await;
        send_all_mail(&mut world).await;
        user.mails(&world);

        let link = own_page(&world, &second.address).await;
        let cancel = href(&world.page(&link).await, "cancel=").unwrap();
        assert!(
            world
                .page(&cancel)
                .await
                .contains("Cancel this monthly payment?")
        );
        assert!(world.stripe.is_renewing(&checkout));

        world.stripe.fail_with(is_stripe_down.then_some(503));
        let (_, page) = post(&world, &cancel).await;
        assert_eq!(
            page.contains("may still be collected"),
            is_stripe_down,
            "{page}"
        );
        assert_eq!(
            page.contains("There is no monthly payment"),
            !is_stripe_down,
            "{page}"
        );
        post(&world, &cancel).await;
        if is_stripe_down {
            send_all_mail(&mut world).await;
            assert!(user.mails(&world).is_empty());
            world.stripe.fail_with(None);
        }

        world.advance(HOUR / 2).await;
        send_all_mail(&mut world).await;
        assert!(!world.stripe.is_renewing(&checkout));
        for each in [&user, &second] {
            let [mail] = each.mails(&world).try_into().unwrap();
            assert_eq!(mail.subject, "Your monthly payment to Example is cancelled");
            assert!(
                mail.text
                    .contains("that we had sent to second@mail.example."),
                "{mail:?}"
            );
        }
        let audit = world.admin("GET", "audit", Value::Null).await;
        let [entry] = &audit.as_array().unwrap()[..] else {
            panic!("{audit}");
        };
        assert_eq!(
            [&entry["actor"], &entry["operation"]],
            ["the subscriber", "cancel-payment"]
        );

        // The old page does not cancel a new payment.
        let new = user.pay_monthly(&world, 5).await;
        post(&world, &cancel).await;
        world.run_jobs().await;
        assert!(world.stripe.is_renewing(&new));
    }
}

#[tokio::test]
async fn a_link_cancels_neither_a_spaces_payment_nor_another_accounts() {
    let (mut world, user, own) = monthly_customer().await;
    let body = json!({ "amount": "5", "method": "checkout", "monthly": true }).to_string();
    let path = format!("/host/spaces/{}/pay", user.space);
    let (_, body) = world.request(("POST", &path), &[], body).await;
    let body: Value = serde_json::from_str(&body).unwrap();
    let shared = body["checkout"].as_str().unwrap();
    world.deliver(&world.stripe.complete(shared).events).await;
    confirm_for_space(&world, user.space, "member@mail.example").await;
    let other = User::sign_up(&mut world, 2, 5, MB).await;

    let space_link = own_page(&world, "member@mail.example").await;
    let page = world.page(&space_link).await;
    assert!(
        !page.contains("$5 a month") && href(&page, "cancel=").is_none(),
        "{page}"
    );
    let other_link = own_page(&world, &other.address).await;
    for checkout in [&own, shared] {
        let id = checkout.rsplit('/').next().unwrap().replace("cs_", "sub_");
        assert_eq!(
            post(&world, &format!("{space_link}&cancel={id}")).await.0,
            403
        );
        assert_eq!(
            post(&world, &format!("{other_link}&cancel={id}")).await.0,
            200
        );
        world.run_jobs().await;
        assert!(world.stripe.is_renewing(checkout));
    }
}

#[tokio::test]
async fn an_accounts_new_address_is_announced_once_to_its_others() {
    let mut world = World::start(priced()).await;
    let first = User::customer(&mut world, 50).await;
    let [second, third] =
        ["b", "c"].map(|name| with_address(&first, &format!("{name}@mail.example")));
    let told = |world: &World, user: &User, of: &User| {
        let mails = user.mails(world);
        assert!(
            mails.iter().all(|mail| mail.text.contains(&of.address)),
            "{mails:?}"
        );
        mails.len()
    };

    world.inbox.set_bouncing(&first.address, true);
    second.confirm_address(&world).await;
    send_all_mail(&mut world).await;
    world.inbox.set_bouncing(&first.address, false);
    world.advance(DAY).await;
    world.restore().await;
    assert_eq!(
        [&first, &second].map(|user| told(&world, user, &second)),
        [1, 0]
    );

    for user in [&third, &second] {
        user.confirm_address(&world).await;
    }
    send_all_mail(&mut world).await;
    world.run_until(3).await;
    assert_eq!(
        [&first, &second, &third].map(|user| told(&world, user, &third)),
        [1, 1, 0]
    );

    // An address that is removed at once.
    let brief = with_address(&first, "d@mail.example");
    brief.confirm_address(&world).await;
    assert_eq!(remove_address(&world, &brief).await.0, 200);
    send_all_mail(&mut world).await;
    for user in [&first, &second, &third] {
        let mail = user.last_mail(&world);
        assert!(mail.text.contains("has since been removed"), "{mail:?}");
    }

    // The members of a space are strangers to each other.
    for user in [&first, &second] {
        confirm_for_space(&world, first.space, &user.address).await;
    }
    send_all_mail(&mut world).await;
    assert!(first.mails(&world).is_empty());
}
