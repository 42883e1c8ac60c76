//! Converting the reference host's funds to ledger entries.

use billing::ledger::{Balance, Entry, Event, LedgerState, State};
use billing::migration::{ReferenceFund, spent_payment};
use billing::policy::Policy;
use minca_hosting::billing::Money;
use minca_hosting::policy::Pricing;
use minca_hosting::subscription::SubscriptionId;
use serde_json::{Value, json};
use testkit::accounts::{DAY, NOW, did};

const DOLLAR: i64 = 1_000_000;

/// The reference host stopped ten days ago.
const SETTLED_AT: u64 = NOW - 10 * DAY;

fn parse(fund: &Value) -> Option<ReferenceFund> {
    ReferenceFund::parse(fund.to_string().as_bytes())
}

/// The balance at a dollar a day for an unmeasured fund, with a spent payment and `later` entries.
fn import(fund: &Value, later: Option<Entry>) -> Balance {
    let pricing = Pricing {
        per_gb: Money::from_micros(30 * DOLLAR),
        min_payment: Money::ZERO,
    };
    let policy = Policy {
        pricing: Some(pricing),
        ..Policy::paid()
    };
    let id = SubscriptionId::Account(did("subscription"));
    let mut entries = parse(fund).unwrap().entries(&id, &policy, NOW).to_vec();
    entries.push(spent_payment("card:cs_1", NOW));
    entries.extend(later);
    *LedgerState::fold(entries).balance()
}

fn in_grace() -> Value {
    let ran = json!({ "at": SETTLED_AT - 2 * DAY, "lent": 50 * DOLLAR });
    json!({ "balance": -2 * DOLLAR, "at": SETTLED_AT, "ran": ran })
}

#[test]
fn a_balance_is_rounded_up_and_not_charged_for_the_downtime() {
    let fund = json!({
        "balance": 5_999_999.25, "at": SETTLED_AT, "bytes": 2e9, "most": 10 * DOLLAR,
        "spent": {}, "unknown": [1],
    });
    let balance = import(&fund, None);
    assert_eq!(balance.amount(NOW).micros(), 6 * DOLLAR);
    assert_eq!(balance.paid_until(NOW), NOW + 3 * DAY);
    assert_eq!(balance.lapses_at(), NOW + 8 * DAY);
    assert!(parse(&fund).unwrap().determines_paid_until());
}

#[test]
fn a_revived_fund_may_owe_only_what_its_revival_left() {
    let fund = json!({
        "balance": DOLLAR, "at": SETTLED_AT, "most": 10 * DOLLAR, "revived": 2 * DOLLAR,
    });
    assert_eq!(import(&fund, None).lapses_at(), NOW + 3 * DAY);
}

#[test]
fn grace_resumes_where_it_stopped() {
    let mut fund = in_grace();
    let balance = import(&fund, None);
    assert_eq!(balance.state(NOW), State::Grace);
    assert_eq!(balance.amount(NOW).micros(), -2 * DOLLAR);
    assert_eq!(balance.lapses_at(), NOW + 28 * DAY);
    assert!(parse(&fund).unwrap().determines_paid_until());

    fund["ran"]["lent"] = json!(5 * DOLLAR);
    assert_eq!(import(&fund, None).lapses_at(), NOW + 3 * DAY);
}

#[test]
fn an_outage_before_the_first_start_uses_no_grace() {
    let outage = Entry {
        at: NOW,
        sequence: 0,
        key: "outage".into(),
        event: Event::Outage { until: NOW + DAY },
    };
    let balance = import(&in_grace(), Some(outage));
    assert_eq!(balance.amount(NOW + DAY).micros(), -2 * DOLLAR);
    assert_eq!(balance.lapses_at(), NOW + 29 * DAY);
}

#[test]
fn a_lapsed_fund_keeps_its_debt_and_gets_no_new_grace() {
    let mut used_up = in_grace();
    let mut expired = in_grace();
    used_up["ran"]["spent"] = json!(SETTLED_AT - DAY);
    expired["ran"]["at"] = json!(SETTLED_AT - 31 * DAY);
    let never_paid = json!({ "balance": -2 * DOLLAR, "at": SETTLED_AT });
    assert!(!parse(&never_paid).unwrap().determines_paid_until());
    for fund in [used_up, expired, never_paid] {
        let balance = import(&fund, None);
        assert_eq!(balance.state(NOW), State::Lapsed, "{fund}");
        assert_eq!(balance.amount(NOW + DAY).micros(), -2 * DOLLAR, "{fund}");
    }
}

#[test]
fn invalid_funds_are_rejected() {
    for fund in [
        json!([]),
        json!({ "at": NOW }),
        json!({ "balance": "5", "at": NOW }),
        json!({ "balance": 1e300, "at": NOW }),
        json!({ "balance": 5, "at": -1 }),
        json!({ "balance": 5, "at": NOW, "bytes": -1 }),
        json!({ "balance": -5, "at": NOW, "ran": { "at": NOW } }),
    ] {
        assert_eq!(parse(&fund), None, "{fund}");
    }
}
