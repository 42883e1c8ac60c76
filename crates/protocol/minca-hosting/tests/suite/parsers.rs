//! Property test: the parsers never panic on arbitrary JSON.

use billing::attach::{AttachContext, attach};
use billing::document::{BucketSecret, decode as read_document, document_name, encode};
use billing::policy::Policy;
use minca_hosting::call::Call;
use minca_hosting::constants::STATUS_LABEL;
use minca_hosting::device::{ParsedDescription, peer_address};
use minca_hosting::pass::{Pass, pass_key};
use minca_hosting::request::Request;
use minca_hosting::status::{SignedStatus, StatusError};
use minca_hosting::subscription::SubscriptionId;
use minca_record::json::{Object, Value};
use proptest::prelude::*;

use testkit::accounts::{NOW, carry_invite, did, key, space, to_protocol_json, vectors};

/// Member names that the parsers look for.
const NAMES: &str = "v|space|read|readKey|closed|id|paidUntil|since|rev|renews|carry|pass|customer|\
    invoice|sealed|account|invite|label|collection|spaces|tags|others|paused|open|minca|did|peer|\
    payload|sig|at|top|founders|name";

/// Arbitrary text, optionally prefixed like a request path or an `Authorization` header.
const ARBITRARY_TEXT: &str = "(/host/subscriptions/did(:|%3A)key(:|%3A)z|Minca did=did:key:z[a-z]{0,9}, at=[0-9]{0,13}, sig=)?.{0,40}";

fn arbitrary_json() -> impl Strategy<Value = Value> {
    let valid = vectors();
    let valid = [
        to_protocol_json(&valid["passes"][2]["body"]),
        to_protocol_json(&valid["signed_statuses"]["grace"]),
        to_protocol_json(&valid["subscription_documents"]["paid and carrying"]["document"]),
        space("private").to_object_with_id().into(),
        did("account").to_string().into(),
        carry_invite().into(),
    ];
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<f64>().prop_map(Value::Number),
        (0..3u32).prop_map(Value::from),
        ".{0,8}".prop_map(Value::from),
        Just(Value::from("all")),
        Just(Value::from("host/1")),
        proptest::sample::select(valid.to_vec()),
    ];
    leaf.prop_recursive(4, 32, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::vec((NAMES, inner), 0..6)
                .prop_map(|members| members.into_iter().collect::<Object>().into()),
        ]
    })
}

/// An arbitrary or valid value with one member replaced.
fn mutated_json() -> impl Strategy<Value = Value> {
    (arbitrary_json(), NAMES, arbitrary_json()).prop_map(|(mut value, name, member)| {
        if let Some(object) = value.as_object_mut() {
            object.insert(name, member);
        }
        value
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    #[ignore = "slow"]
    fn parsers_never_panic(value in mutated_json(), text in ARBITRARY_TEXT) {
        let bytes = value.canonical();
        if let Ok(pass) = Pass::from_json(&value) {
            prop_assert_eq!(pass_key(&pass.space().id()).len(), 45);
        }
        let _ = (ParsedDescription::parse(&bytes), peer_address(&text, &text));
        let request = Request { method: "PUT", target: &text, body: &bytes };
        prop_assert!(request.verify(Some(&text), &did("subscription"), NOW).is_err());
        prop_assert!(Call::parse("PUT", &text).is_err());
        let policy = Policy::free(None);
        let context = AttachContext {
            subscriber: did("subscription"),
            subscription: None,
            policy: &policy,
            now: NOW,
billing_time: NOW,
        };
        if let Ok(attached) = attach(&bytes, context) {
            prop_assert!(attached.subscription.carry.is_some());
        }
        let host = did("host");
        let id = SubscriptionId::Account(did("subscription"));
        let _ = SignedStatus::parse(&bytes);
        let payload = String::from_utf8(bytes.clone()).unwrap();
        let signed = format!("{STATUS_LABEL}\n{payload}");
        let signature = key("host").sign(signed.as_bytes());
        let status = SignedStatus { payload, signature }.verify(&host, &id);
        prop_assert_ne!(status, Err(StatusError::Signature));
        let secret = BucketSecret::from_host_seed(&[0; 32]);
        let name = document_name(&id);
        if let Ok(subscription) = read_document(&name, &bytes, &secret) {
            let encoded = encode(&subscription, None).unwrap();
            prop_assert_eq!(read_document(&name, &encoded, &secret), Ok(subscription));
        }
    }
}
