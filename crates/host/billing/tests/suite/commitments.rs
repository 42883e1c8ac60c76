//! The stored form of the price in force, which every later release must read.

use billing::commitments::Commitments;
use serde_json::json;

#[test]
fn stored_commitments_are_read_whole() {
    let price = json!({
        "pricing": { "per_gb": 100_000, "min_payment": 5_000_000 },
        "free_tier": {
            "account_bytes": 250_000_000,
            "space_writers": 10,
            "space_bytes": 500_000_000,
            "window_days": 30,
            "grace_days": 30,
            "keep_days": 0,
            "idle_days": null,
        },
        "grace_seconds": 2_592_000,
    });
    let rise = json!({ "price": price, "at": 1_800_000_000 });
    let mut stored = json!({
        "price": price,
        "changes": { "former": [[1_700_000_000, price]], "announced": rise, "proposed": rise },
        "is_private": false,
    });
    let commitments: Commitments = serde_json::from_value(stored.clone()).unwrap();
    stored["changes"]["limit_raised_at"] = json!(0);
    for price in [
        "/price",
        "/changes/former/0/1",
        "/changes/announced/price",
        "/changes/proposed/price",
    ] {
        stored.pointer_mut(price).unwrap()["retention_days"] = json!(0);
    }
    assert_eq!(serde_json::to_value(commitments).unwrap(), stored);
}
