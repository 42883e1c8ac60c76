//! Parsing and formatting of amounts, and the rates that a tariff gives.

use billing::ledger::Tariff;
use minca_hosting::billing::{Money, TypedAmountError};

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

#[test]
fn a_typed_amount_means_what_the_person_meant_or_is_refused() {
    let fives = [
        "5", "5.00", "5,00", "5.", "$5", " $ 5\n", "5$", "5 USD", "US$5", "\u{a0}5",
    ];
    let others = [
        ("12,5", 1_250),
        (",50", 50),
        ("1,000.50", 100_050),
        ("1.000,50", 100_050),
        ("1\u{202f}000", 100_000),
        ("-5,00", -500),
        ("−$5", -500),
        ("$-5", -500),
    ];
    for (text, cents) in fives.map(|text| (text, 500)).into_iter().chain(others) {
        assert_eq!(
            Money::parse_typed(text),
            Ok(Money::from_cents(cents)),
            "{text:?}"
        );
    }

    for text in ["1,000", "1.000", "$12,500", "-1.000"] {
        assert_eq!(
            Money::parse_typed(text),
            Err(TypedAmountError::Ambiguous),
            "{text:?}"
        );
    }
    let malformed = [
        "", "$", ".", "5 00", "1,00,0", "1.000.50", "0,500", "5.0001", "--5", "-$-5", "€5", "5¢",
        "1e3", "100000", "５", "5,é", "$5$",
    ];
    for text in malformed {
        assert_eq!(
            Money::parse_typed(text),
            Err(TypedAmountError::Malformed),
            "{text:?}"
        );
    }
}
