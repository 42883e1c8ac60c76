//! Parsing and formatting of amounts, and the rates that a tariff gives.

use minca_hosting::billing::{Money, Tariff};

#[test]
fn amounts_round_trip() {
    for (text, micros) in [
        ("0", 0),
        ("5", 5_000_000),
        ("0.10", 100_000),
        ("0.038", 38_000),
        ("99999.9999", 99_999_999_900),
    ] {
        assert_eq!(Money::parse_price(text), Ok(Money::from_micros(micros)));
        assert_eq!(Money::from_micros(micros).to_string(), text);
    }
    assert_eq!(Money::from_micros(-1).to_string(), "-0.000001");
}

#[test]
fn malformed_amounts_are_rejected() {
    for text in [
        "", ".", "5.", ".5", "-5", "+5", "5.+1", " 5", "5\n", "1e3", "1,50", "1.2.3", "100000",
        "0.00001", "٥",
    ] {
        assert!(Money::parse_price(text).is_err(), "{text:?}");
        assert!(Money::parse_payment(text).is_err(), "{text:?}");
    }
    assert_eq!(Money::parse_payment("12.5").unwrap().micros(), 12_500_000);
    let error = Money::parse_payment("12.505").unwrap_err();
    assert!(error.to_string().contains("at most 2 decimals"));
}

#[test]
fn accounts_pay_above_the_free_bytes_and_spaces_for_at_least_a_gb() {
    let tariff = Tariff {
        per_gb: Money::from_micros(100_000),
        free_account_bytes: 250_000_000,
    };
    assert_eq!(tariff.account_rate(1_000).micros(), 0);
    assert_eq!(tariff.account_rate(750_000_000).micros(), 50_000);
    assert_eq!(tariff.space_rate(1_000).micros(), 100_000);
    assert_eq!(tariff.space_rate(2_500_000_000).micros(), 250_000);
}
