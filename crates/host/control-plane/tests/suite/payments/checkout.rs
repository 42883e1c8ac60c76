//! The `pay` requests of accounts and spaces.

use std::assert_matches;
use std::collections::BTreeSet;
use std::time::Duration;

use billing::subscription::Subscription;
use control_plane::providers::payments::{Checkout, PaymentProvider, ProviderError};
use minca_hosting::billing::Money;
use minca_hosting::payment::{PayRequest, PaymentMethod};
use minca_hosting::policy::Pricing;
use minca_hosting::subscription::{Carry, SubscriptionId};
use minca_record::content_id::ContentId;
use serde_json::json;
use store::{NewSpace, SubscriptionChange, SuspensionTarget};
use testkit::flaky_bucket::PutFault;
use tokio::net::TcpListener;
use tokio::time::Instant;

use super::{Host, account, key, new_folder, now, provider, space, text, upstream_cases};

const NO_HEADER: (&str, &str) = ("accept", "*/*");

#[tokio::test]
async fn the_advertised_price_defaults_to_the_rate() {
    let mut host = Host::start().await;
    for (setting, advertised) in [("", "$0.30 per GB per month"), ("Cheap", "Cheap")] {
        host.settings.price = setting.to_owned();
        host.restart();
        let description = host.request("GET", "/.well-known/minca-host", NO_HEADER, String::new());
        assert_eq!(description.await.1["price"], advertised);
    }
}

#[tokio::test]
async fn upstreams_pay_examples_pass() {
    let cases = upstream_cases("accountPayCall");
    assert_eq!(cases.len(), 3);
    for case in cases {
        let mut host = Host::start().await;
        let price = |name: &str| Money::parse_price(text(&case["fund"][name])).unwrap();
        host.policy.pricing = Some(Pricing {
            per_gb: price("perGb"),
            min_payment: price("min"),
        });
        host.restart();
        let description = host.request("GET", "/.well-known/minca-host", NO_HEADER, String::new());
        let mut fund = case["fund"].clone();
        fund["manage"] = json!("https://billing.stripe.test/login");
        let described = description.await.1["fund"].take();
        fund["lines"] = described["lines"].clone();
        assert_eq!(described, fund);

        let body = case["body"].to_string();
        let path = format!("/host/subscriptions/{}/pay", account());
        let (status, _) = if case["signed"] == true {
            host.call("POST", account(), "/pay", body).await
        } else {
            host.request("POST", &path, NO_HEADER, body).await
        };
        assert_eq!(case["expect"]["status"], status);
        let cents = host.stripe.take_requests().pop().map(|request| {
            let amount = &request.params["line_items[0][price_data][unit_amount]"];
            amount.parse::<u64>().unwrap()
        });
        assert_eq!(cents, case["expect"]["cents"].as_u64());
    }
}

#[tokio::test]
async fn identical_requests_each_get_a_page_and_back_up_an_unpaid_subscription() {
    let mut host = Host::start().await;
    for id in [account(), space(1)] {
        let pages = tokio::join!(host.checkout(id, false), host.checkout(id, false));
        assert_ne!(pages.0, pages.1);
        host.checkout(id, false).await;
    }
    assert_eq!(host.count("checkouts", "created"), 6);
    host.recover(new_folder()).await;
    for id in [account(), space(1)] {
        let status = host.status(id).await;
        assert_eq!(status["state"], "lapsed");
        assert_eq!([&status["paidUntil"], &status["balance"]], [0, 0]);
    }
}

#[tokio::test]
async fn an_invalid_request_creates_nothing() {
    let host = Host::start().await;
    let paying = |amount| json!({ "amount": amount, "method": "checkout" }).to_string();
    let amounts = ["4.99", "", "-5", "5.", "5.001", "1e3", "100000", "５"];
    let others = [
        "",
        "[]",
        r#"{"amount": 10, "method": "checkout"}"#,
        r#"{"amount": "10"}"#,
        r#"{"amount": "10", "method": "request"}"#,
    ];
    let bodies = amounts.map(paying).into_iter();
    for body in bodies.chain(others.map(String::from)) {
        for id in [account(), space(1)] {
            let (status, error) = host.call("POST", id, "/pay", body.clone()).await;
            assert_eq!(status, 400, "{body}: {error}");
            assert_eq!(host.cents(id).await, None);
        }
    }
    assert_eq!(host.stripe.take_requests(), []);
    for amount in ["5", "99999.99"] {
        let (status, _) = host.call("POST", space(1), "/pay", paying(amount)).await;
        assert_eq!(status, 200);
    }
}

#[tokio::test]
async fn suspensions_the_allowlist_and_a_missing_provider_prevent_payments() {
    let mut host = Host::start().await;
    let owner = key("account").did();
    let space_id = ContentId::of(b"suspended");
    let carry_space = NewSpace {
        space: ContentId::of(b"carry"),
        constitution: b"{}".to_vec(),
        read_key: None,
    };
    let attached = Subscription {
        carry: Some(Carry {
            account: owner,
            space: carry_space.space,
            invite: "invite".into(),
        }),
        ..Subscription::new(account(), now())
    };
    let change = SubscriptionChange {
        space: Some(&carry_space),
        ..SubscriptionChange::new(&attached, None)
    };
    host.store.write_subscription(&change).await.unwrap();
    for (id, target) in [
        (account(), SuspensionTarget::Account(owner)),
        (
            SubscriptionId::Space(space_id),
            SuspensionTarget::Space(space_id),
        ),
    ] {
        for (is_suspended, status) in [(true, 403), (false, 200)] {
            let set = host.store.set_suspended(&target, is_suspended);
            set.await.unwrap();
            assert_eq!(host.pay(id, false).await.0, status);
        }
    }

    host.policy.allowlist = Some(BTreeSet::from([owner]));
    host.restart();
    assert_eq!(host.pay(space(1), false).await.0, 403);
    assert_eq!(host.pay(account(), false).await.0, 200);

    host.policy.allowlist = None;
    host.takes_payments = false;
    host.restart();
    assert_eq!(host.pay(space(1), false).await.0, 404);
    assert_eq!(host.pay(account(), false).await.0, 404);
    assert_eq!(host.deliver(&json!({})).await, 404);
}

#[tokio::test]
async fn checkouts_are_rate_limited_but_are_not_sign_ups() {
    let mut host = Host::start().await;
    host.settings.new_subscriptions_per_day = 2;
    host.restart();
    for number in 1..=30 {
        assert_eq!(host.pay(space(number), false).await.0, 200);
    }
    // The limit refills while the test runs.
    let mut accepted = 30;
    while host.pay(space(1), false).await.0 != 429 {
        accepted += 1;
        assert!(accepted < 200);
    }
    assert_eq!(host.stripe.take_requests().len(), accepted);
}

#[tokio::test]
async fn a_provider_or_bucket_failure_is_reported_and_moves_no_money() {
    let host = Host::start().await;
    for (failure, expected) in [(500, 503), (429, 503), (401, 502), (400, 502), (200, 502)] {
        host.stripe.fail_with(Some(failure));
        let (status, body) = host.pay(account(), false).await;
        assert_eq!(status, expected);
        assert!(text(&body["error"]).starts_with("the payment provider"));
    }
    assert_eq!(host.count("checkouts", "unavailable"), 2);
    assert_eq!(host.count("checkouts", "rejected"), 3);
    assert_eq!(host.cents(account()).await, Some(0));

    host.stripe.fail_with(None);
    host.objects.break_puts("", PutFault::Error);
    assert_eq!(host.pay(space(1), false).await.0, 503);
}

#[tokio::test(start_paused = true)]
async fn a_silent_provider_times_out_before_the_client_does() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stripe = provider(format!("http://{}", listener.local_addr().unwrap()));
    let checkout = Checkout {
        host: key("host").did(),
        subscription: account(),
        request: PayRequest {
            method: PaymentMethod::Checkout,
            amount: Money::from_cents(500),
            is_monthly: false,
        },
        opened_at: 0,
        product: String::new(),
        note: None,
        mail_note: None,
        offer: None,
        success_url: String::new(),
        cancel_url: String::new(),
    };
    let deadline = Instant::now() + Duration::from_secs(10);
    let result = tokio::time::timeout_at(deadline, stripe.create_checkout(&checkout)).await;
    assert_matches!(&result, Ok(Err(ProviderError::Unavailable(cause))) if cause.contains("timed out"));
}

#[tokio::test]
async fn the_answer_to_a_first_pass_states_the_cost() {
    let host = Host::start().await;
    let payment = host.stripe.complete(&host.checkout(space(1), false).await);
    host.deliver_all(&payment.events).await;
    let pass = minca_hosting::pass::pass_body(&crate::space::space("public"), None);
    let body = minca_record::json::Object::from([("pass", pass)]).canonical();
    let (status, answer) = host
        .call("PUT", space(1), "/pass", String::from_utf8(body).unwrap())
        .await;
    let payload: serde_json::Value = serde_json::from_str(text(&answer["payload"])).unwrap();
    assert_eq!((status, &payload["daily"]), (200, &json!(10_000)));
}
