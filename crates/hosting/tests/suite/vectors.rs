//! Every vector of part 08, but for those of money, which isn't here yet.

use std::collections::BTreeSet;

use hosting::description::Description;
use hosting::device::{DescribedHost, carrier_key, hosting_key, peer_address};
use hosting::document::{self, BucketSecret, document_name};
use hosting::names;
use hosting::pass::{Pass, pass_body, pass_key};
use hosting::policy::Policy;
use hosting::request::{NotSigned, Request};
use hosting::status::{SignedStatus, Status};
use hosting::subscription::{Subscription, SubscriptionId};
use minca_record::base64url;
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::derive::{SpaceKey, identity_key};
use minca_record::did::Did;
use minca_record::files::ChunkList;
use minca_record::hash::sha256;
use minca_record::hex;
use minca_record::json::Object;
use serde_json::Value;

use testkit::accounts::{
    Record, key, list, number, read, sealed_text, space, space_key, text, vectors,
};

/// A section of the vectors, or one member of it, and what runs it. Each gets the section, and all
/// of the vectors.
type Section = (&'static str, fn(&Value, &Value));

const RUN: [Section; 19] = [
    ("labels/request", |label, _| {
        assert_eq!(text(label), names::REQUEST_LABEL);
    }),
    ("labels/status", |label, _| {
        assert_eq!(text(label), names::STATUS_LABEL);
    }),
    ("labels/bucket_key", |label, _| {
        assert_eq!(text(label), names::BUCKET_SECRET);
    }),
    ("labels/sealed_subscription", |label, _| {
        assert_eq!(text(label), names::SEALED_SUBSCRIPTION);
    }),
    ("keys", keys),
    ("spaces", spaces),
    ("empty_body_sha256", |hash, _| {
        assert_eq!(text(hash), base64url::encode(&sha256(b"")));
    }),
    ("signed_requests", signed_requests),
    ("verify_requests", verify_requests),
    ("signed_statuses", signed_statuses),
    ("verify_statuses", verify_statuses),
    ("subscription_documents", subscription_documents),
    ("sealed_subscription_document", sealed_subscription_document),
    ("bucket_keys/file", file),
    ("record_keys", record_keys),
    ("passes", passes),
    ("sealed_pass", sealed_pass),
    ("lifecycle", lifecycle),
    ("peer_addresses", peer_addresses),
];

/// Payments and reminders.
const MONEY: [&str; 3] = [
    "bucket_keys/payment_marker",
    "bucket_keys/reminder",
    "bucket_keys/reminder_token",
];

/// Keys that the bucket's own crate makes, and tests.
const OF_THE_BUCKET: [&str; 6] = [
    "bucket_keys/writer",
    "bucket_keys/empty_segment",
    "bucket_keys/second_segment",
    "bucket_keys/writer_mark",
    "bucket_keys/purge_marker",
    "bucket_keys/deleting_the_space_deletes",
];

#[test]
fn every_vector_is_run_but_those_of_money() {
    let vectors = vectors();
    let mut there = BTreeSet::new();
    for (section, value) in vectors.as_object().unwrap() {
        match &**section {
            "about" => {}
            "labels" | "bucket_keys" => {
                let members = value.as_object().unwrap().keys();
                there.extend(members.map(|member| format!("{section}/{member}")));
            }
            _ => {
                there.insert(section.clone());
            }
        }
    }
    let run = RUN.iter().map(|(section, _)| *section);
    let known: BTreeSet<String> = run
        .chain(MONEY)
        .chain(OF_THE_BUCKET)
        .map(str::to_owned)
        .collect();
    assert_eq!(there, known);
    for (section, run) in RUN {
        let value = vectors.pointer(&format!("/{section}")).unwrap();
        run(value, vectors);
    }
}

fn keys(keys: &Value, _: &Value) {
    for key in keys.as_object().unwrap().values() {
        let seed = base64url::decode(text(&key["seed_base64url"])).unwrap();
        let derived = identity_key(&seed);
        assert_eq!(hex::encode(&seed), text(&key["seed"]));
        assert_eq!(hex::encode(&derived.scalar()), text(&key["private_scalar"]));
        assert_eq!(derived.did().to_string(), text(&key["did"]));
    }
}

fn spaces(spaces: &Value, _: &Value) {
    for (name, space) in spaces.as_object().unwrap() {
        let constitution = Constitution::check(read(&space["space"])).unwrap();
        assert_eq!(constitution.id().to_string(), text(&space["id"]), "{name}");
    }
    let member = |space: &str, member: &str| text(&spaces[space][member]).to_owned();
    let is_key = |key: SpaceKey, seed: Option<String>, read_key: String| {
        assert_eq!(key.read_key().did().to_string(), read_key);
        if let Some(seed) = seed {
            assert_eq!(base64url::encode(&key.read_seed()), seed);
        }
    };
    let first = space_key("private", "key");
    let later = space_key("private", "later_key");
    let carry = space_key("carry", "key");
    assert_eq!(later.key_id(), member("private", "later_key_id"));
    assert_eq!(carry.key_id(), member("carry", "key_id"));
    let seed = member("private", "read_seed");
    is_key(first, Some(seed), member("private", "read_key"));
    let seed = member("private", "later_read_seed");
    is_key(later, Some(seed), member("private", "later_read_key"));
    is_key(carry, None, member("carry", "read_key"));
}

fn request(case: &Value) -> Request<'_> {
    Request {
        method: text(&case["method"]),
        target: text(&case["path"]),
        body: text(&case["body"]).as_bytes(),
    }
}

fn signed_requests(cases: &Value, _: &Value) {
    let subscription = key("subscription");
    for case in list(cases) {
        let (request, at) = (request(case), number(&case["at"]));
        let hash = base64url::encode(&sha256(request.body));
        assert_eq!(hash, text(&case["body_sha256"]));
        assert_eq!(request.signed_text(at), text(&case["signed_text"]));
        let authorization = request.authorize(&subscription, at);
        assert_eq!(authorization, text(&case["authorization"]));
        let signed = request.check(Some(&authorization), &subscription.did(), at);
        let replay_key = signed.unwrap().replay_key.to_string();
        assert_eq!(replay_key, text(&case["replay_key"]));
    }
}

fn verify_requests(cases: &Value, _: &Value) {
    for case in list(cases) {
        let subscription = Did::parse(text(&case["subscription"])).unwrap();
        let authorization = text(&case["authorization"]);
        let checked = request(case).check(Some(authorization), &subscription, number(&case["now"]));
        let expected = match text(&case["expect"]) {
            "ok" => Ok(subscription),
            "stale" => Err(NotSigned::Stale),
            "malformed" => Err(NotSigned::Malformed),
            "another key" => Err(NotSigned::AnotherKey),
            "bad signature" => Err(NotSigned::BadSignature),
            other => panic!("no such answer: {other}"),
        };
        let checked = checked.map(|signed| signed.subscription);
        assert_eq!(checked, expected, "{}", case["name"]);
    }
}

fn signed_statuses(statuses: &Value, _: &Value) {
    let host = key("host");
    for (name, signed) in statuses.as_object().unwrap() {
        let read = SignedStatus::parse(signed.to_string().as_bytes()).unwrap();
        let payload: Value = serde_json::from_str(&read.payload).unwrap();
        let subscription = SubscriptionId::parse(text(&payload["subscription"])).unwrap();
        let status: Status = read.check(&host.did(), &subscription).unwrap();
        // Written and signed anew it is the same, byte for byte.
        assert_eq!(status.sign(&host), read, "{name}");
        let again: Value = serde_json::from_str(&read.to_json()).unwrap();
        assert_eq!(&again, signed, "{name}");
    }
}

fn verify_statuses(cases: &Value, _: &Value) {
    for case in list(cases) {
        let host = Did::parse(text(&case["host"])).unwrap();
        let subscription = SubscriptionId::parse(text(&case["subscription"])).unwrap();
        let signed = SignedStatus::parse(case["signed"].to_string().as_bytes()).unwrap();
        let is_good = signed.check(&host, &subscription).is_ok();
        assert_eq!(is_good, case["expect"], "{}", case["name"]);
    }
}

fn host_secret(vectors: &Value) -> BucketSecret {
    let seed = text(&vectors["keys"]["host"]["seed_base64url"]);
    BucketSecret::of_host(&base64url::decode_exact(seed).unwrap())
}

fn subscription_documents(documents: &Value, vectors: &Value) {
    let secret = host_secret(vectors);
    for (name, case) in documents.as_object().unwrap() {
        let (bytes, key) = (text(&case["bytes"]), text(&case["bucket_key"]));
        let document: Value = serde_json::from_str(bytes).unwrap();
        assert_eq!(document, case["document"], "{name}");
        let subscription = document::read(key, bytes.as_bytes(), &secret).unwrap();
        assert_eq!(subscription.id.to_string(), text(&document["id"]));
        assert_eq!(subscription.paid_until, document["paidUntil"]);
        assert_eq!(document_name(&subscription.id), key);
        let path = format!("/bucket/{}", key.replace('%', "%25"));
        assert_eq!(path, text(&case["s3_path"]));
        let written = document::write(&subscription, None).unwrap();
        assert_eq!(String::from_utf8(written).unwrap(), bytes, "{name}");
    }
}

fn sealed_subscription_document(case: &Value, vectors: &Value) {
    let secret = host_secret(vectors);
    let (bytes, key) = (text(&case["bytes"]), text(&case["bucket_key"]));
    let subscription = document::read(key, bytes.as_bytes(), &secret).unwrap();
    let open = &vectors["subscription_documents"]["paid and carrying"]["bytes"];
    let mut open = document::read(key, text(open).as_bytes(), &secret).unwrap();
    // An unknown member is written back where it was found.
    open.unknown.get_mut("customer").unwrap().is_sealed = true;
    assert_eq!(subscription, open);
    let nonce = hex::decode_exact(text(&case["nonce"])).unwrap();
    let written = document::write(&subscription, Some((&secret, nonce))).unwrap();
    assert_eq!(String::from_utf8(written).unwrap(), bytes);
}

fn file(case: &Value, _: &Value) {
    let size = number(&case["size"]);
    let stored: Vec<u8> = (0..size).map(|place| (place % 251) as u8).collect();
    let chunks = ChunkList::of_file(&stored).unwrap();
    assert_eq!(chunks.id().to_string(), text(&case["id"]));
    assert_eq!(hex::encode(chunks.as_bytes()), text(&case["list"]));
    let joined: String = list(&case["chunks"]).iter().map(text).collect();
    assert_eq!(joined, text(&case["list"]));
}

fn record_keys(keys: &Value, _: &Value) {
    let member = |name: &str, member: &str| text(&keys[name][member]).to_owned();
    let id = |name: &str, of: &str| member(name, of).parse::<ContentId>().unwrap();
    assert_eq!(
        hosting_key(&member("hosting", "url")),
        member("hosting", "key")
    );
    let carrier = carrier_key(&id("carrier", "carry_space"));
    assert_eq!(carrier, member("carrier", "key"));
    for pass in ["pass_private", "pass_public"] {
        assert_eq!(pass_key(&id(pass, "space")), member(pass, "key"));
    }
    assert_eq!(text(&keys["closed"]), names::CARRY_CLOSED);
}

fn passes(cases: &Value, _: &Value) {
    for case in list(cases) {
        let pass = Pass::read(&read(&case["body"]));
        assert_eq!(pass.is_ok(), case["opens"], "{}: {pass:?}", case["name"]);
    }
    // A device writes those that open.
    let first = space_key("private", "key");
    let later = space_key("private", "later_key");
    let private = space("private");
    let written = [
        pass_body(&space("public"), None),
        pass_body(&private, Some(&first)),
        pass_body(&private, Some(&later)),
    ];
    for (case, written) in list(cases).iter().zip(written) {
        assert_eq!(read(&case["body"]), written.into(), "{}", case["name"]);
    }
}

fn sealed_pass(case: &Value, _: &Value) {
    let carry = space("carry");
    assert_eq!(carry.id().to_string(), text(&case["space"]));
    let (collection, at) = (text(&case["collection"]), text(&case["key"]));
    let body = sealed_text(
        &space_key("carry", "key"),
        carry.id(),
        collection,
        at,
        text(&case["plaintext"]).as_bytes(),
        hex::decode_exact(text(&case["nonce"])).unwrap(),
    );
    assert_eq!(body, read(&case["body"]));
    let record = Record {
        space: carry.id(),
        collection,
        key: at,
        body: Some(body),
        note: None,
    };
    let pass = crate::carry_spaces::pass_in(&record.sign(&key("account")));
    assert_eq!(pass.space().id(), space("private").id());
}

fn lifecycle(cases: &Value, _: &Value) {
    for case in list(cases) {
        let mut subscription = Subscription::new(SubscriptionId::Account(key("other").did()), 0);
        subscription.paid_until = number(&case["paidUntil"]);
        let policy = Policy {
            is_free: case["free"] == true,
            grace_seconds: number(&case["graceSeconds"]),
            ..Policy::paid()
        };
        let state = subscription.state(&policy, number(&case["now"]));
        assert_eq!(state.word(), text(&case["state"]), "{}", case["name"]);
    }
}

fn peer_addresses(cases: &Value, _: &Value) {
    for case in list(cases) {
        let description = Description {
            did: key("host").did(),
            name: "Example hosting".into(),
            is_free: false,
            price: None,
            terms: None,
        };
        // What our hosts say, with the vector's address in place of ours.
        let mut told: Object = json_of(&description.to_json());
        match case["peer"].as_str() {
            Some(peer) => told.insert("peer", peer),
            None => told.remove("peer"),
        };
        let told = DescribedHost::read(&told.canonical()).unwrap();
        let peer = told.peer.as_deref();
        let address = peer.and_then(|peer| peer_address(text(&case["url"]), peer));
        let address = address.as_ref().map(|address| address.address());
        assert_eq!(address, case["address"].as_str(), "{case}");
    }
}

fn json_of(text: &str) -> Object {
    let value = serde_json::from_str(text).unwrap();
    read(&value).into_object().unwrap()
}
