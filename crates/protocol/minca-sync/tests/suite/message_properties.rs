//! Tests that sync messages round-trip, that limits are enforced, and that parsing never panics.

use std::collections::{BTreeMap, BTreeSet};

use minca_record::protocol::Protocol;
use minca_record::{
    content_id::ContentId,
    json::{self, MAX_MESSAGE_DEPTH, Object, Value},
};
use minca_sync::message::{
    Extent, Hello, Holds, MAX_HELLO_COLLECTIONS, MAX_IDS, MAX_NEGENTROPY_BYTES, MAX_STORED_IDS,
    Message, MessageError, PushUpdate, Reconcile, ReconcileReply, Reconciled, RequestId, Stored,
    Versions, Want, exceeded_limit, prepare_batch, write_hello, write_not_held, write_push_update,
    write_reconcile, write_reconciled, write_stored, write_unreadable, write_versions, write_want,
};
use minca_sync::shallow::Depth;
use proptest::prelude::*;

fn parse(payload: &[u8]) -> Result<Message, MessageError> {
    Message::from_json(json::from_slice(payload, MAX_MESSAGE_DEPTH).unwrap())
}

fn round_trip(write: impl FnOnce(&mut Vec<u8>)) -> Message {
    let mut out = b"before".to_vec();
    write(&mut out);
    assert!(out.starts_with(b"before"));
    parse(&out[6..]).unwrap()
}

fn request_id() -> impl Strategy<Value = RequestId> {
    prop_oneof![
        any::<u32>().prop_map(RequestId::from),
        any::<f64>().prop_filter_map("finite", RequestId::new),
    ]
}

fn name() -> impl Strategy<Value = Box<str>> {
    prop_oneof!["[a-z]{1,3}\\.[a-z]{1,3}", "\\PC{0,8}"].prop_map(Into::into)
}

fn ids() -> impl Strategy<Value = Vec<ContentId>> {
    prop::collection::btree_set(any::<[u8; 32]>(), 0..12)
        .prop_map(|digests| digests.into_iter().map(ContentId::from_digest).collect())
}

fn version() -> impl Strategy<Value = Object> {
    (name(), any::<u32>()).prop_map(|(collection, seq)| {
        Object::from([
            ("collection", Value::from(&*collection)),
            ("seq", Value::from(seq)),
        ])
    })
}

proptest! {
    #[test]
    fn hello_round_trips(
        holds in prop_oneof![
            Just(Holds::All),
            prop::collection::btree_set(name(), 0..8).prop_map(Holds::Only),
        ],
        sums in prop::collection::btree_map(name(), any::<[u8; 16]>(), 0..8),
        reply in any::<bool>(),
    ) {
        let message = round_trip(|out| {
            write_hello(out, &holds, sums.iter().map(|(name, sum)| (&**name, *sum)), reply);
        });
        let sums = sums.into_iter().map(|(name, sum)| (name, Some(sum))).collect();
        prop_assert_eq!(message, Message::Hello(Hello { checks_files: false, is_restoring: false, protocol: Protocol::LATEST, extent: Extent::Unstated, holds, sums, reply, depth: Depth::Full }));
    }

    #[test]
    fn reconcile_messages_round_trip(
        id in request_id(),
        collection in name(),
        message in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let reconcile = round_trip(|out| write_reconcile(out, id, &collection, Depth::Full, &message));
        let expected = Reconcile {
            id,
            collection: Some(collection),
            message: Some(message.clone()), depth: Depth::Full };
        prop_assert_eq!(reconcile, Message::Reconcile(expected));
        let response = round_trip(|out| write_reconciled(out, id, &message));
        let reply = ReconcileReply::Message(message);
        prop_assert_eq!(response, Message::Reconciled(Reconciled { id, reply }));
        let response = round_trip(|out| write_not_held(out, id));
        prop_assert_eq!(response, Message::Reconciled(Reconciled { id, reply: ReconcileReply::NotHeld }));
        let response = round_trip(|out| write_unreadable(out, id));
        let reply = ReconcileReply::Message(Vec::new());
        prop_assert_eq!(response, Message::Reconciled(Reconciled { id, reply }));
    }

    #[test]
    fn want_and_stored_round_trip(id in request_id(), ids in ids()) {
        let want = round_trip(|out| write_want(out, id, &ids));
        prop_assert_eq!(want, Message::Want(Want { id, ids: ids.clone() }));
        let stored = round_trip(|out| write_stored(out, &ids));
        prop_assert_eq!(stored, Message::Stored(Stored { ids }));
    }

    #[test]
    fn versions_round_trip(id in prop::option::of(request_id()), versions in prop::collection::vec(version(), 0..8)) {
        let stored: Vec<Vec<u8>> = versions.iter().map(Object::canonical).collect();
        let message = round_trip(|out| write_versions(out, id, stored.iter().map(Vec::as_slice)));
        let expected = Versions { id, versions: versions.iter().cloned().map(Value::from).collect() };
        prop_assert_eq!(message, Message::Versions(expected));
        for (version, stored) in versions.into_iter().zip(stored) {
            let message = round_trip(|out| write_push_update(out, &stored));
            prop_assert_eq!(message, Message::PushUpdate(PushUpdate { version }));
        }
    }

    #[test]
    fn prepare_batch_sorts_without_losing_versions(versions in prop::collection::vec(version(), 0..20)) {
        let system = |version: &Object| version.get("collection").unwrap().as_str() == Some("sys.collection");
        let input = versions.iter().cloned().map(Value::from).collect();
        let batch = prepare_batch(input, &Holds::All);
        let mut expected = versions;
        expected.sort_by_key(|version| (!system(version), version.get("seq").unwrap().as_u64()));
        prop_assert_eq!(batch, expected);
    }

    #[test]
    fn parsing_arbitrary_json_never_panics(
        kind in prop::sample::select(vec![
            "hello", "reconcile", "reconciled", "want", "versions", "push-update", "stored",
            "want-file", "file", "file-done",
        ]),
        members in prop::collection::btree_map(
            prop::sample::select(vec![
                "id", "holds", "sums", "reply", "collection", "message", "held", "ids",
                "versions", "version", "hash", "chunks", "list", "chunk", "at", "bytes", "missing",
            ]),
            json_value(),
            0..8,
        ),
    ) {
        let mut object: Object = members.into_iter().collect();
        object.insert("v", 8u32);
        object.insert("type", kind);
        let _ = Message::from_json(object.into());
    }

    #[test]
    fn request_id_equality_matches_numeric_equality(a in any::<f64>(), b in any::<f64>()) {
        prop_assert_eq!(RequestId::new(a).is_some(), a.is_finite());
        if let (Some(first), Some(second)) = (RequestId::new(a), RequestId::new(b)) {
            prop_assert_eq!(first == second, a == b);
        }
    }
}

fn json_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::Bool),
        any::<f64>()
            .prop_filter("finite", |number| number.is_finite())
            .prop_map(Value::Number),
        any::<u32>().prop_map(Value::from),
        "[a-zA-Z0-9_-]{0,60}".prop_map(Value::from),
        prop::collection::vec(any::<u16>(), 0..4)
            .prop_map(|units| json::Text::from_utf16(&units).into()),
        any::<[u8; 32]>().prop_map(|digest| ContentId::from_digest(digest).to_string().into()),
    ];
    leaf.prop_recursive(3, 24, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::Array),
            prop::collection::btree_map("[a-z.]{0,6}", inner, 0..6)
                .prop_map(|members| Value::Object(members.into_iter().collect())),
        ]
    })
}

#[test]
fn minus_zero_is_echoed_as_zero() {
    let message = round_trip(|out| write_unreadable(out, RequestId::new(-0.0).unwrap()));
    let id = RequestId::from(0);
    let reply = ReconcileReply::Message(Vec::new());
    assert_eq!(message, Message::Reconciled(Reconciled { id, reply }));
}

#[test]
fn hello_is_limited_to_1000_collections() {
    let sums = |count: usize| -> BTreeMap<String, [u8; 16]> {
        (0..count).map(|i| (format!("app.c{i}"), [0; 16])).collect()
    };
    let hello = |count: usize| {
        let mut out = Vec::new();
        let sums = sums(count);
        write_hello(
            &mut out,
            &Holds::All,
            sums.iter().map(|(name, sum)| (&**name, *sum)),
            false,
        );
        parse(&out)
    };
    assert!(hello(MAX_HELLO_COLLECTIONS).is_ok());
    assert!(hello(5_000).is_ok());
    let holds = |count: usize| -> Holds {
        Holds::Only((0..count).map(|i| format!("app.c{i}").into()).collect())
    };
    let parsed_holds =
        |count: usize| match round_trip(|out| write_hello(out, &holds(count), [], false)) {
            Message::Hello(hello) => hello.holds,
            other => panic!("{other:?}"),
        };
    assert_eq!(parsed_holds(1000), holds(1000));
    assert_eq!(parsed_holds(5_000), holds(5_000));
}

#[test]
#[ignore = "slow: ./test core"]
fn hello_omits_long_names_that_would_exceed_the_message_limit() {
    // Each NUL takes six bytes in JSON.
    let fits = "a".repeat(9 << 20);
    let omitted = "\0".repeat(2 << 20);
    let sums = [fits.as_str(), &omitted, "sys.role"].map(|name| (name, [0; 16]));
    let Message::Hello(hello) = round_trip(|out| write_hello(out, &Holds::All, sums, false)) else {
        panic!("expected a hello");
    };
    let lengths: Vec<usize> = hello.sums.keys().map(|name| name.len()).collect();
    assert_eq!(lengths, [fits.len(), "sys.role".len()]);
}

#[test]
fn hello_preserves_unusual_collection_names() {
    let long = "é".repeat(10_000);
    let names = ["", "a\0b", &long];
    let holds = Holds::Only(names.into_iter().map(Box::from).collect());
    let sums = names.map(|name| (name, [0; 16]));
    let Message::Hello(hello) = round_trip(|out| write_hello(out, &holds, sums, false)) else {
        panic!("expected a hello");
    };
    let parsed: Vec<&str> = hello.sums.keys().map(|name| &**name).collect();
    assert_eq!(parsed, names);
    assert_eq!(hello.holds, holds);
}

#[test]
fn negentropy_message_is_limited_to_32000_bytes() {
    let id = RequestId::from(1);
    let message = |length: usize| match round_trip(|out| {
        write_reconcile(out, id, "app.a", Depth::Full, &vec![0; length])
    }) {
        Message::Reconcile(reconcile) => reconcile.message.map(|message| message.len()),
        other => panic!("{other:?}"),
    };
    assert_eq!(message(MAX_NEGENTROPY_BYTES), Some(32_000));
    assert_eq!(message(32_001), None);
    let response = |length: usize| round_trip(|out| write_reconciled(out, id, &vec![0; length]));
    let reply = ReconcileReply::Message(vec![0; 32_000]);
    assert_eq!(
        response(32_000),
        Message::Reconciled(Reconciled { id, reply })
    );
    let reply = ReconcileReply::Unreadable;
    assert_eq!(
        response(32_001),
        Message::Reconciled(Reconciled { id, reply })
    );
}

#[test]
fn lists_are_truncated_at_their_limits() {
    let ids = |count: usize| -> Vec<ContentId> {
        (0..count)
            .map(|i| ContentId::of(&i.to_be_bytes()))
            .collect()
    };
    let wanted =
        |count: usize| match round_trip(|out| write_want(out, RequestId::from(1), &ids(count))) {
            Message::Want(want) => want.ids,
            other => panic!("{other:?}"),
        };
    assert_eq!(wanted(MAX_IDS), ids(200));
    assert_eq!(wanted(201), ids(200));
    let stored = |count: usize| match round_trip(|out| write_stored(out, &ids(count))) {
        Message::Stored(stored) => stored.ids,
        other => panic!("{other:?}"),
    };
    assert_eq!(stored(MAX_STORED_IDS), ids(2000));
    assert_eq!(stored(2001), ids(2000));
    let versions = |id: Option<RequestId>, count: usize| match round_trip(|out| {
        write_versions(out, id, std::iter::repeat_n(&b"{}"[..], count))
    }) {
        Message::Versions(versions) => versions.versions.len(),
        other => panic!("{other:?}"),
    };
    assert_eq!(versions(None, 200), 200);
    assert_eq!(versions(None, 201), 200);
    assert_eq!(versions(Some(RequestId::from(1)), 201), 201);
}

#[test]
fn exceeded_limit_reports_only_messages_above_the_limit() {
    let payload = |kind: &str, list: &str, count: usize| {
        let entries: Vec<Value> = (0..count).map(|n| n.to_string().into()).collect();
        let list = (list, Value::from(entries));
        Value::from(Object::from([("type", kind.into()), list]))
    };
    for (kind, list, max, limit) in [
        ("want", "ids", 200, "want_ids"),
        ("versions", "versions", 200, "versions"),
        ("stored", "ids", 2_000, "stored_ids"),
    ] {
        assert_eq!(exceeded_limit(&payload(kind, list, max)), None);
        assert_eq!(exceeded_limit(&payload(kind, list, max + 1)), Some(limit));
    }
}

#[test]
fn want_deduplicates_ids() {
    let id = ContentId::of(b"a");
    let message = round_trip(|out| write_want(out, RequestId::from(1), [&id, &id]));
    let expected = Want {
        id: RequestId::from(1),
        ids: vec![id],
    };
    assert_eq!(message, Message::Want(expected));
}

#[test]
fn system_collections_are_always_held() {
    let none = Holds::Only(BTreeSet::new());
    assert!(none.includes("sys.role"));
    assert!(!none.includes("sys"));
    assert!(!none.includes("system.a"));
    assert!(Holds::All.includes("app.a"));
}

#[test]
fn collection_name_with_a_lone_surrogate_parses_as_none() {
    let message =
        parse(br#"{"v":8,"type":"reconcile","id":1,"collection":"a\ud800","message":"YQ"}"#);
    let expected = Reconcile {
        id: RequestId::from(1),
        collection: None,
        message: Some(vec![0x61]),
        depth: Depth::Full,
    };
    assert_eq!(message, Ok(Message::Reconcile(expected)));
}
