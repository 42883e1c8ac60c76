//! Encoding, decoding and merging subscription documents (08 §14.2).

use billing::document::{
    BucketSecret, DocumentError, decode, document_name, encode, merge, merge_deferred,
};
use billing::subscription::{JsonText, ReferenceInvoice, Subscription, UnknownMember};
use minca_hosting::subscription::{Carry, SubscriptionId};
use proptest::prelude::*;

use testkit::accounts::{NOW, did, dummy_id};

fn secret(n: u8) -> BucketSecret {
    BucketSecret::from_host_seed(&[n; 32])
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
            space: dummy_id(1),
            invite: "invite".into(),
        }),
        pass: Some(json(r#"{"v": 1,  "b": 9007199254740993}"#)),
        invoice: Some(ReferenceInvoice {
            issued_at: NOW,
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
fn document_round_trips_with_unknown_members() {
    let subscription = full();
    let sealed = encode(&subscription, Some((&secret(1), [3; 12]))).unwrap();
    assert_eq!(
        decode(&name(), &sealed, &secret(1)),
        Ok(subscription.clone())
    );
    let text = String::from_utf8(sealed).unwrap();
    for hidden in ["carry", "invite", "pass", "plan", "latest"] {
        assert!(!text.contains(hidden), "{hidden} in {text}");
    }
    // Unknown members are preserved byte for byte.
    assert!(text.contains(r#""later":{"z":1,"a":[1.50]}"#), "{text}");

    let cleartext = encode(&subscription, None).unwrap();
    let mut decoded = decode(&name(), &cleartext, &secret(1)).unwrap();
    let latest = decoded.unknown.get_mut("latest").unwrap();
    assert!(!latest.is_sealed);
    latest.is_sealed = true;
    assert_eq!(decoded, subscription);
}

#[test]
fn a_changed_lifecycle_keeps_its_unknown_members() {
    let document = serde_json::json!({
        "id": full().id.to_string(),
        "paidUntil": NOW,
        "since": NOW,
        "lifecycle": {
            "later": {"until": u64::MAX},
            "retention": {"keptUntil": 5, "notices": [], "later": [1]},
        },
    });
    let mut subscription = decode(&name(), document.to_string().as_bytes(), &secret(1)).unwrap();
    subscription.lifecycle.resume(NOW);

    let written = encode(&subscription, None).unwrap();
    let written: serde_json::Value = serde_json::from_slice(&written).unwrap();
    assert_eq!(written["lifecycle"]["resumedAt"], NOW);
    for pointer in ["/lifecycle/later", "/lifecycle/retention/later"] {
        assert_eq!(written.pointer(pointer), document.pointer(pointer));
    }
}

#[test]
fn document_without_secrets_has_no_sealed_part() {
    let subscription = Subscription::new(full().id, NOW);
    let sealed = encode(&subscription, Some((&secret(1), [3; 12]))).unwrap();
    assert_eq!(sealed, encode(&subscription, None).unwrap());
}

#[test]
fn document_is_bound_to_its_name_and_host_secret() {
    let document = encode(&full(), Some((&secret(1), [3; 12]))).unwrap();
    let decode_error = |name: &str, secret| decode(name, &document, &secret).unwrap_err();
    assert_eq!(
        decode_error(&name(), secret(2)),
        DocumentError::Undecryptable
    );
    let another = document_name(&SubscriptionId::Space(dummy_id(1)));
    assert_eq!(
        decode_error(&another, secret(1)),
        DocumentError::NameMismatch
    );

    // The sealed part cannot be moved to another subscription's document.
    let other = SubscriptionId::Account(did("other"));
    let text = String::from_utf8(document).unwrap();
    let moved = text.replace(&full().id.to_string(), &other.to_string());
    let moved = decode(&document_name(&other), moved.as_bytes(), &secret(1));
    assert_eq!(moved, Err(DocumentError::Undecryptable));
}

#[test]
fn cleartext_secrets_are_ignored_in_a_sealed_document() {
    let document = encode(&full(), Some((&secret(1), [3; 12]))).unwrap();
    let text = String::from_utf8(document).unwrap();
    let added = text.replacen('{', r#"{"pass":{},"#, 1);
    assert_eq!(decode(&name(), added.as_bytes(), &secret(1)), Ok(full()));
}

#[test]
fn error_names_the_invalid_member() {
    let id = full().id;
    let decode_with = |members: &str| {
        let text = format!(r#"{{"id":"{id}",{members}}}"#);
        decode(&name(), text.as_bytes(), &secret(1)).map(|_| ())
    };
    assert_eq!(decode_with(r#""paidUntil":0,"since":1"#), Ok(()));
    for (members, invalid_member) in [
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
        assert_eq!(
            decode_with(members),
            Err(DocumentError::Member(invalid_member))
        );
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
        // In a linear history the higher revision wins, even after a refund or a detach.
        ((5, 20, true), (6, 10, false), true, (6, 10, false)),
        ((6, 10, false), (5, 20, true), true, (6, 10, false)),
        // Revision numbers were reused after a rollback.
        ((6, 30, false), (7, 20, true), false, (8, 30, true)),
        ((6, 30, false), (6, 20, true), false, (7, 30, true)),
        ((6, 10, true), (6, 20, false), true, (7, 20, true)),
        ((7, 10, true), (6, 20, false), false, (8, 20, true)),
        // A crash prevented the database from recording the backup. The later detach still wins.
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

#[test]
fn credits_during_a_deferral_keep_the_backups_attachment_and_quota() {
    let backup = Subscription {
        quota: Some(5),
        ..full()
    };
    let credited = Subscription {
        revision: backup.revision + 2,
        carry: None,
        quota: None,
        ..full()
    };
    let merged = merge_deferred(&credited, &backup);
    assert_eq!((&merged.carry, merged.quota), (&backup.carry, Some(5)));
    assert!(merged.revision > credited.revision);
    assert_eq!(merge_deferred(&merged, &backup), merged);
    assert_eq!(merge(&credited, &backup, false).carry, None);
}

proptest! {
    #[test]
    fn any_subscription_round_trips(
        (paid_until, since, revision) in (0..1u64 << 53, 0..1u64 << 53, 0..1u64 << 53),
        nonce: [u8; 12],
    ) {
        let subscription = Subscription {
            paid_until,
            revision,
            ..Subscription::new(SubscriptionId::Space(dummy_id(2)), since)
        };
        let name = document_name(&subscription.id);
        for encryption in [None, Some((&secret(1), nonce))] {
            let document = encode(&subscription, encryption).unwrap();
            let decoded = decode(&name, &document, &secret(1));
            prop_assert_eq!(decoded, Ok(subscription.clone()));
        }
    }
}
