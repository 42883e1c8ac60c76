//! Subscriptions as the bucket keeps them (08 §14.2).

use hosting::document::{BucketSecret, NoSubscription, document_name, merge, read, write};
use hosting::subscription::{
    Carry, Invoice, JsonText, Subscription, SubscriptionId, UnknownMember,
};
use proptest::prelude::*;

use testkit::accounts::{NOW, did, some_id};

fn secret(n: u8) -> BucketSecret {
    BucketSecret::of_host(&[n; 32])
}

fn json(text: &str) -> JsonText {
    JsonText::parse(text).unwrap()
}

fn full() -> Subscription {
    let unknown = |json, is_sealed| UnknownMember { json, is_sealed };
    Subscription {
        paid_until: NOW,
        revision: 7,
        carry: Some(Carry {
            account: did("account"),
            space: some_id(1),
            invite: "invite".into(),
        }),
        pass: Some(json(r#"{"v": 1,  "b": 9007199254740993}"#)),
        invoice: Some(Invoice {
            at: NOW,
            json: json(&format!(r#"{{"plan":"a","at":{NOW}}}"#)),
        }),
        unknown: [
            (
                "later".into(),
                unknown(json(r#"{"z":1,"a":[1.50]}"#), false),
            ),
            ("latest".into(), unknown(json("18446744073709551615"), true)),
        ]
        .into(),
        ..Subscription::new(SubscriptionId::Account(did("subscription")), NOW - 1)
    }
}

fn name() -> String {
    document_name(&full().id)
}

#[test]
fn a_document_reads_as_it_was_written_and_keeps_what_it_doesnt_know() {
    let subscription = full();
    let sealed = write(&subscription, Some((&secret(1), [3; 12]))).unwrap();
    assert_eq!(read(&name(), &sealed, &secret(1)), Ok(subscription.clone()));
    let text = String::from_utf8(sealed).unwrap();
    for hidden in ["carry", "invite", "pass", "plan", "latest"] {
        assert!(!text.contains(hidden), "{hidden} in {text}");
    }
    // Not to the last digit alone, but to the last space.
    assert!(text.contains(r#""later":{"z":1,"a":[1.50]}"#), "{text}");

    let open = write(&subscription, None).unwrap();
    let mut read = read(&name(), &open, &secret(1)).unwrap();
    let latest = read.unknown.get_mut("latest").unwrap();
    assert!(!latest.is_sealed);
    latest.is_sealed = true;
    assert_eq!(read, subscription);
}

#[test]
fn a_subscription_with_nothing_to_hide_has_nothing_sealed() {
    let subscription = Subscription::new(full().id, NOW);
    let sealed = write(&subscription, Some((&secret(1), [3; 12]))).unwrap();
    assert_eq!(sealed, write(&subscription, None).unwrap());
}

#[test]
fn a_document_counts_under_its_own_name_and_its_hosts_secret_alone() {
    let document = write(&full(), Some((&secret(1), [3; 12]))).unwrap();
    let refused = |name: &str, secret| read(name, &document, &secret).unwrap_err();
    assert_eq!(refused(&name(), secret(2)), NoSubscription::Sealed);
    let another = document_name(&SubscriptionId::Space(some_id(1)));
    assert_eq!(refused(&another, secret(1)), NoSubscription::Name);

    // What was sealed for one subscription opens in no other's document.
    let other = SubscriptionId::Account(did("other"));
    let text = String::from_utf8(document).unwrap();
    let moved = text.replace(&full().id.to_string(), &other.to_string());
    let moved = read(&document_name(&other), moved.as_bytes(), &secret(1));
    assert_eq!(moved, Err(NoSubscription::Sealed));
}

#[test]
fn what_is_in_the_clear_beside_what_is_sealed_doesnt_count() {
    let document = write(&full(), Some((&secret(1), [3; 12]))).unwrap();
    let text = String::from_utf8(document).unwrap();
    let added = text.replacen('{', r#"{"pass":{},"#, 1);
    assert_eq!(read(&name(), added.as_bytes(), &secret(1)), Ok(full()));
}

#[test]
fn a_member_that_isnt_what_it_should_be_is_named() {
    let id = full().id;
    let with = |members: &str| {
        let text = format!(r#"{{"id":"{id}",{members}}}"#);
        read(&name(), text.as_bytes(), &secret(1)).map(|_| ())
    };
    assert_eq!(with(r#""paidUntil":0,"since":1"#), Ok(()));
    for (members, at_fault) in [
        (r#""since":1"#, "paidUntil"),
        (r#""paidUntil":-1,"since":1"#, "paidUntil"),
        (r#""paidUntil":0"#, "since"),
        (r#""paidUntil":0,"since":1,"rev":"2""#, "rev"),
        (r#""paidUntil":0,"since":1,"carry":{}"#, "carry"),
        (
            r#""paidUntil":0,"since":1,"invoice":{"plan":"a"}"#,
            "invoice",
        ),
    ] {
        assert_eq!(with(members), Err(NoSubscription::Member(at_fault)));
    }
}

#[test]
fn merging_a_backup_keeps_paid_time_and_is_idempotent() {
    let make = |(revision, paid_until, is_attached)| Subscription {
        revision,
        paid_until,
        carry: full().carry.filter(|_| is_attached),
        pass: None,
        ..full()
    };
    for (row, backup, is_linear, expected) in [
        // A descendant wins outright, even with a refund or a detach.
        ((5, 20, true), (6, 10, false), true, (6, 10, false)),
        ((6, 10, false), (5, 20, true), true, (6, 10, false)),
        // Revision numbers were reused after a rollback.
        ((6, 30, false), (7, 20, true), false, (8, 30, true)),
        ((6, 30, false), (6, 20, true), false, (7, 30, true)),
        ((6, 10, true), (6, 20, false), true, (7, 20, true)),
        ((7, 10, true), (6, 20, false), false, (8, 20, true)),
        // A backup that a crash left unrecorded does not undo a detach.
        ((7, 20, false), (6, 20, true), false, (7, 20, false)),
    ] {
        let merged = merge(&make(row), &make(backup), is_linear);
        assert_eq!(merged, make(expected));
        assert_eq!(merge(&merged, &make(backup), is_linear), merged);
    }
    let recreated = Subscription::new(full().id, NOW);
    let merged = merge(&recreated, &full(), false);
    assert_eq!((merged.paid_until, merged.carry), (NOW, full().carry));
}

proptest! {
    #[test]
    fn whatever_is_kept_comes_back(
        (paid_until, since, revision) in (0..1u64 << 53, 0..1u64 << 53, 0..1u64 << 53),
        nonce: [u8; 12],
    ) {
        let subscription = Subscription {
            paid_until,
            revision,
            ..Subscription::new(SubscriptionId::Space(some_id(2)), since)
        };
        let name = document_name(&subscription.id);
        for secret_with in [None, Some((&secret(1), nonce))] {
            let document = write(&subscription, secret_with).unwrap();
            let read = read(&name, &document, &secret(1));
            prop_assert_eq!(read, Ok(subscription.clone()));
        }
    }
}
