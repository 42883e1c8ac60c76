//! Tests of `src/commands/admin/render.rs`.

use admin::SubscriptionDetails;
use holdfast::internals::Render;
use serde_json::json;

#[test]
fn a_subscription_shows_each_problem_and_warning_once() {
    let details = json!({
        "subscription": {
            "id": "id", "state": "active", "paid_until": 0, "created_at": 0,
            "has_custom_quota": false, "renews": false,
            "payment_state": "active", "monthly_payments": [],
            "notices": [{
                "cause": "lapsed", "ends_at": 0, "delete_at": 0, "text": "Hosting ends.",
                "kept_by_others": false, "spaces": [],
            }],
        },
        "diagnosis": {"spaces": [], "findings": [
            {"severity": "blocking", "text": "The host has an outage."},
            {"severity": "warning", "text": "A worker has a fault."},
            {"severity": "warning", "text": "Hosting ends."},
        ]},
    });
    let details: SubscriptionDetails = serde_json::from_value(details).unwrap();
    let text = details.render();
    for line in [
        "Problem:      The host has an outage.",
        "Warning:      A worker has a fault.",
        "Hosting ends.",
    ] {
        assert_eq!(text.matches(line).count(), 1, "{text}");
    }
}
