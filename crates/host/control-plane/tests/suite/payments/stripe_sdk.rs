//! Checks the host's requests and the Stripe stand-in against Stripe's Python SDK.

use std::time::UNIX_EPOCH;

use serde_json::json;
use testkit::stripe_server::{SECRET_KEY, WEBHOOK_SECRET, signature};
use tokio::process::Command;

use super::{Host, account, key};

#[tokio::test]
#[ignore = "needs Stripe's SDK"]
async fn the_sdk_sends_the_same_requests_and_accepts_the_responses_and_webhooks() {
    testkit::services::require("stripe");
    let host = Host::start().await;
    let stripe = &host.stripe;
    let once = stripe.complete_delayed(&host.checkout(account(), false).await);
    let checkout = host.checkout(account(), true).await;
    let monthly = stripe.complete(&checkout);
    let refund = stripe.refund(&once, 300);
    let dispute = stripe.dispute(&monthly);
    let mut events = vec![refund, dispute];
    host.deliver_all(&events).await;
    let host_requests = stripe.take_requests();

    events.extend([&events[0], &events[1]].map(|event| stripe.reinstate(event)));
    events.extend(once.events.into_iter().chain(monthly.events));
    events.extend(stripe.fail_delayed(&stripe.create_session(500, false, ("a", "b"))));
    events.push(stripe.fail_finalization(&checkout));
    events.push(stripe.lose_tax_location(&checkout));
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let bodies = events.iter().map(|event| format!("{event:#}"));
    let webhooks = bodies.map(|body| [signature(&body, WEBHOOK_SECRET, now), body]);
    let opened = &host_requests[1].params["subscription_data[metadata][minca_opened]"];
    let input = json!({
        "opened": opened,
        "url": stripe.url(), "key": SECRET_KEY, "secret": WEBHOOK_SECRET,
        "host": key("host").did().to_string(), "subscription": account().to_string(),
        "once": once.intent, "monthly": monthly.intent, "webhooks": webhooks.collect::<Vec<_>>(),
    });
    let script = ["-c", include_str!("stripe_sdk.py"), &input.to_string()];
    let output = Command::new("python3").args(script).output().await.unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
    assert_eq!(stripe.take_requests(), host_requests);
}
