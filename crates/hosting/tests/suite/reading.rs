//! Whatever JSON comes, reading it ends in an answer.

use hosting::attach::{Known, attach};
use hosting::call::Call;
use hosting::device::{DescribedHost, peer_address};
use hosting::document::{BucketSecret, document_name, read as read_document, write};
use hosting::names::STATUS_LABEL;
use hosting::pass::{Pass, pass_key};
use hosting::policy::Policy;
use hosting::request::Request;
use hosting::status::{SignedStatus, StatusRefusal};
use hosting::subscription::SubscriptionId;
use minca_record::json::{Object, Value};
use proptest::prelude::*;

use testkit::accounts::{NOW, carry_invite, did, key, read, space, vectors};

/// Names of members that the readers look for.
const NAMES: &str = "v|space|read|readKey|closed|id|paidUntil|since|rev|renews|carry|pass|customer|\
    invoice|sealed|account|invite|label|collection|spaces|tags|others|paused|open|minca|did|peer|\
    payload|sig|at|top|founders|name";

/// Anything, or what begins as paths and headers do.
const SOME_TEXT: &str = "(/host/subscriptions/did(:|%3A)key(:|%3A)z|Minca did=did:key:z[a-z]{0,9}, at=[0-9]{0,13}, sig=)?.{0,40}";

fn some_json() -> impl Strategy<Value = Value> {
    let good = vectors();
    let good = [
        read(&good["passes"][2]["body"]),
        read(&good["signed_statuses"]["grace"]),
        read(&good["subscription_documents"]["paid and carrying"]["document"]),
        space("private").as_handed_around().into(),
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
        proptest::sample::select(good.to_vec()),
    ];
    leaf.prop_recursive(4, 32, 6, |inner| {
        prop_oneof![
            proptest::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            proptest::collection::vec((NAMES, inner), 0..6)
                .prop_map(|members| members.into_iter().collect::<Object>().into()),
        ]
    })
}

/// A good value of the vectors with one member changed.
fn nearly_good() -> impl Strategy<Value = Value> {
    (some_json(), NAMES, some_json()).prop_map(|(mut value, name, member)| {
        if let Some(object) = value.as_object_mut() {
            object.insert(name, member);
        }
        value
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn reading_never_panics(value in nearly_good(), text in SOME_TEXT) {
        let bytes = value.canonical();
        if let Ok(pass) = Pass::read(&value) {
            prop_assert_eq!(pass_key(&pass.space().id()).len(), 45);
        }
        let _ = (DescribedHost::read(&bytes), peer_address(&text, &text));
        let request = Request { method: "PUT", target: &text, body: &bytes };
        prop_assert!(request.check(Some(&text), &did("subscription"), NOW).is_err());
        prop_assert!(Call::read("PUT", &text).is_err());
        let policy = Policy::free(None);
        let known = Known {
            subscriber: did("subscription"),
            subscription: None,
            policy: &policy,
            now: NOW,
        };
        if let Ok(attached) = attach(&bytes, known) {
            prop_assert!(attached.subscription.carry.is_some());
        }
        let (host, id) = (did("host"), SubscriptionId::Account(did("subscription")));
        let _ = SignedStatus::parse(&bytes);
        let payload = String::from_utf8(bytes.clone()).unwrap();
        let signed = format!("{STATUS_LABEL}\n{payload}");
        let signature = key("host").sign(signed.as_bytes());
        let status = SignedStatus { payload, signature }.check(&host, &id);
        prop_assert_ne!(status, Err(StatusRefusal::Signature));
        let secret = BucketSecret::of_host(&[0; 32]);
        let name = document_name(&id);
        if let Ok(subscription) = read_document(&name, &bytes, &secret) {
            let again = write(&subscription, None).unwrap();
            prop_assert_eq!(read_document(&name, &again, &secret), Ok(subscription));
        }
    }
}
