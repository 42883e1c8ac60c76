//! Upstream's published `ledger` examples, with the tolerances that it states.

use billing::ledger::{Balance, Change, Tariff};
use minca_hosting::billing::Money;
use serde_json::Value;

use crate::ledger::{DAY, START};

const VECTORS: &str = include_str!("../../../../../../tests/data/vectors/upstream/06-08.json");

#[test]
fn ledger_examples_pass() {
    let vectors: Value = serde_json::from_str(VECTORS).unwrap();
    let cases = vectors["cases"].as_array().unwrap().iter();
    let cases: Vec<_> = cases.filter(|case| case["kind"] == "ledger").collect();
    assert_eq!(cases.len(), 5);
    cases.into_iter().for_each(run);
}

fn run(case: &Value) {
    let tariff = Tariff {
        per_gb: Money::parse_price(case["perGb"].as_str().unwrap()).unwrap(),
        free_account_bytes: 0,
    };
    let mut balance = Balance::new(case["graceDays"].as_u64().unwrap() * DAY);
    let mut now = START;
    balance.apply(Change::Rate(tariff.account_rate(1_000_000_000)), now);
    for step in case["steps"].as_array().unwrap() {
        if let Some(micros) = step["pay"].as_i64() {
            balance.apply(Change::Payment(Money::from_micros(micros)), now);
        } else if let Some(bytes) = step["billedBytes"].as_u64() {
            balance.apply(Change::Rate(tariff.account_rate(bytes)), now);
        } else if let Some(days) = step["days"].as_u64() {
            now += days * DAY;
        } else {
            for (name, expected) in step["expect"].as_object().unwrap() {
                let expected = expected.as_i64().unwrap();
                let is_close = match name.as_str() {
                    "balance" => balance.amount(now).micros().abs_diff(expected) <= 100,
                    "daily" => balance.daily_rate().micros().abs_diff(expected) <= 1,
                    "paidUntilDay" => {
                        let date = START + expected.unsigned_abs() * DAY;
                        balance.paid_until(now).abs_diff(date) <= 60
                    }
                    other => panic!("unknown expectation {other}"),
                };
                assert!(is_close, "{name} in {step}: {balance:?}");
            }
        }
    }
}
