//! Tests of `src/wording/prices.rs`.

use billing::policy::Policy;
use control_plane::internals::{GB, PriceList};
use minca_hosting::billing::Money;
use minca_hosting::policy::{FreeTier, Pricing};

const FIVE_DOLLARS: Money = Money::from_cents(500);

fn priced() -> Policy {
    let pricing = Pricing {
        per_gb: Money::from_cents(150),
        min_payment: FIVE_DOLLARS,
    };
    Policy {
        pricing: Some(pricing),
        ..Policy::paid()
    }
}

#[test]
fn the_examples_fit_into_the_quota() {
    let examples = |quota| {
        let policy = Policy { quota, ..priced() };
        let prices = PriceList::for_accounts(&policy).unwrap();
        prices.examples(FIVE_DOLLARS)
    };
    assert_eq!(
        examples(Some(20 * GB)),
        [
            "With 1 GB stored, a balance of $5 lasts about 3 months.",
            "With 10 GB stored, a balance of $5 lasts about 10 days."
        ]
    );
    assert_eq!(
        examples(Some(GB / 100)),
        ["With 10 MB stored, a balance of $5 lasts 10 years or more."]
    );
}

#[test]
fn only_accounts_get_the_free_allowance_and_only_spaces_have_a_minimum_size() {
    let tier = FreeTier {
        account_bytes: 5 * GB,
        space_writers: 10,
        space_bytes: GB,
        window_days: 30,
        grace_days: 30,
        keep_days: 30,
        idle_days: None,
    };
    let policy = Policy {
        free_tier: Some(tier),
        quota: Some(GB / 2),
        ..priced()
    };
    let prices = PriceList::for_accounts(&policy).unwrap();
    let account = prices.paragraph(FIVE_DOLLARS);
    assert!(
        account.ends_with(
            "stores 5 GB for free. With 10 GB stored, a balance of $5 lasts about 20 days."
        ),
        "{account}"
    );
    let prices = PriceList::for_spaces(&policy).unwrap();
    let space = prices.paragraph(FIVE_DOLLARS);
    assert!(
        space.ends_with("at least 1 GB. With 500 MB stored, a balance of $5 lasts about 3 months."),
        "{space}"
    );
}
