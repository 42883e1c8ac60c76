//! Addresses, the amounts of invoices, and the answer to a `pay` call for a wallet.

use billing::wallet::{AmountPool, Invoice, Payee, candidate_amounts};
use minca_hosting::billing::Money;
use minca_hosting::subscription::SubscriptionId;
use minca_hosting::wallet::{Address, AddressError, Receiver};
use minca_record::content_id::ContentId;
use proptest::prelude::*;
use serde_json::Value;

const UPSTREAM: &str = include_str!("../../../../../tests/data/vectors/upstream/06-08.json");

#[test]
fn an_address_with_both_letter_cases_needs_its_checksum() {
    // An example from EIP-55.
    let text = "0x5aAeb6053F3E94C9b9A09f33669435E7Ef1BeAed";
    let address: Address = text.to_lowercase().parse().unwrap();
    assert_eq!(address.to_string(), text);
    assert_eq!(text.parse(), Ok(address));
    assert_eq!(
        text.replace("6053", "6035").parse::<Address>(),
        Err(AddressError::Checksum)
    );
    for malformed in [&text[2..], &text[..41], "0xé", ""] {
        assert_eq!(malformed.parse::<Address>(), Err(AddressError::Format));
    }
}

#[test]
fn an_invoice_gives_the_answer_in_the_specification() {
    let vectors: Value = serde_json::from_str(UPSTREAM).unwrap();
    let mut cases = vectors["cases"].as_array().unwrap().iter();
    let expected = &cases.find(|case| case["kind"] == "payAnswer").unwrap()["answer"];
    let address = |name: &str| {
        expected["request"]["evm"][name]
            .as_str()
            .unwrap()
            .parse()
            .unwrap()
    };
    let invoice = Invoice {
        receiver: Receiver {
            chain_id: 8453,
            token: address("token"),
            address: address("to"),
        },
        payee: Payee {
            subscription: SubscriptionId::Space(ContentId::of(b"a space")),
            offer: None,
        },
        requested: Money::from_cents(3_600),
        amount: Money::from_micros(36_004_217),
        created_at: 1_791_027_701 - Invoice::OPEN_SECONDS,
    };
    let answer: Value = serde_json::from_str(&invoice.to_request("Base").to_response()).unwrap();
    assert_eq!(answer, *expected);
}

#[test]
fn three_last_digits_are_reserved_for_subscribers() {
    let last_digits = |pool| {
        let amounts = candidate_amounts(Money::ZERO, pool, &(0..100).collect::<Vec<u32>>());
        let mut digits: Vec<i64> = amounts.iter().map(|amount| amount.micros() % 10).collect();
        digits.sort_unstable();
        digits.dedup();
        digits
    };
    assert_eq!(last_digits(AmountPool::Public), [1, 2, 3, 4, 5, 6]);
    assert_eq!(
        last_digits(AmountPool::Subscribers),
        [1, 2, 3, 4, 5, 6, 7, 8, 9]
    );
}

proptest! {
    #[test]
    fn an_amount_exceeds_the_request_by_little(random in prop::collection::vec(any::<u32>(), 64)) {
        let requested = Money::from_cents(1_000);
        let amounts = candidate_amounts(requested, AmountPool::Subscribers, &random);
        prop_assert_eq!(amounts[0].cents(), 1_000);
        for amount in amounts {
            prop_assert!(requested < amount && amount < Money::from_cents(1_100));
        }
    }
}
