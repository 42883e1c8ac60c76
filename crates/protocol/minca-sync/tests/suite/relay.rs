//! The relay's messages (04 §1.4, 07 §5).

use minca_record::base64url;
use minca_record::signing::SigningKey;
use minca_sync::relay::{Item, MAX_TTL, Refusal, Request, Turn, inbox_topic, page, room_topic};
use serde_json::{Value, json};

use crate::vectors::{load_vectors, text};

const TOPIC: &str = "wXBid3pUqrPtazKRrLpWmkZp2Yo78jdDlSUx_3PweR0";

fn parse(message: Value) -> Option<Request> {
    Request::parse(message.to_string().as_bytes())
}

#[test]
fn topics_match_the_published_examples() {
    let vectors = load_vectors("upstream/04-05-07.json");
    let case = |kind| {
        let mut cases = vectors["cases"].as_array().unwrap().iter();
        cases.find(|case| case["kind"] == kind).unwrap()
    };
    let room = case("roomTopic");
    let inbox = case("inboxTopic");
    assert_eq!(room_topic(text(&room["room"])), room["expect"]);
    assert_eq!(inbox_topic(text(&inbox["sign"])), inbox["expect"]);
}

#[test]
fn a_drop_is_stored_published_refused_or_ignored() {
    let drop = |blob: Value, ttl: Value| {
        parse(json!({"type": "drop", "topic": TOPIC, "blob": blob, "ttl": ttl})).unwrap()
    };
    let topic = TOPIC.to_owned();
    let blob = "a-_0".to_owned();
    for (sent, ttl) in [
        (json!(60), 60),
        (json!(0.5), 1),
        (json!(1e300), MAX_TTL),
        (json!(-1), MAX_TTL),
        (json!("0"), MAX_TTL),
        (json!(null), MAX_TTL),
    ] {
        let topic = topic.clone();
        let blob = blob.clone();
        assert_eq!(drop(json!(blob), sent), Request::Drop { topic, blob, ttl });
    }
    for blob in [json!(""), json!("a="), json!(1), json!("a".repeat(12_001))] {
        let topic = topic.clone();
        assert_eq!(drop(blob, json!(0)), Request::InvalidDrop { topic });
    }
    assert_eq!(
        drop(json!(blob), json!(0)),
        Request::Publish { topic, blob }
    );
    for ignored in [
        json!({"type": "drop", "topic": &TOPIC[1..], "blob": "a"}),
        json!({"type": "join", "topic": TOPIC}),
        json!(["ping"]),
    ] {
        assert_eq!(parse(ignored), None);
    }
}

#[test]
fn a_page_is_limited_by_count_and_by_size() {
    let page_of = |count, length| {
        let item = Item {
            seq: Some(1),
            blob: "a".repeat(length),
        };
        let items = vec![item; count];
        let (items, more) = page(&items);
        (items.len(), more)
    };
    assert_eq!(page_of(16, 1), (16, false));
    assert_eq!(page_of(17, 1), (16, true));
    assert_eq!(page_of(5, 12_000), (4, true));
}

#[test]
fn a_purge_signs_its_topic_nonce_and_sorted_ids() {
    let key = SigningKey::from_scalar(&[1; 32]).unwrap();
    let sign = base64url::encode(key.did().point());
    let topic = inbox_topic(&sign);
    let verify = |topic: &str, signed: &str, ids: Value| {
        let label = format!("minca/inbox-purge/v1|{topic}|{signed}");
        let sig = base64url::encode(&key.sign(label.as_bytes()));
        let message =
            json!({"type": "purge", "topic": topic, "sign": sign, "sig": sig, "ids": ids});
        let Some(Request::Purge { purge, .. }) = parse(message) else {
            panic!("expected a purge");
        };
        purge.map(|purge| purge.verify(topic, "nonce"))
    };
    let [low, high] = [[0; 32], [4; 32]].map(|hash| base64url::encode(&hash));
    let signed = format!("nonce|{low},{high}");
    let ids = json!([high, low]);
    assert_eq!(
        verify(&topic, &signed, ids),
        Some(Ok(Some(vec![[4; 32], [0; 32]])))
    );
    assert_eq!(verify(&topic, "nonce|*", json!(null)), Some(Ok(None)));
    let refused = Some(Err(Refusal::NotOwner));
    assert_eq!(verify(&topic, &signed, json!(null)), refused);
    assert_eq!(verify(&topic, "stale|*", json!(null)), refused);
    assert_eq!(verify(TOPIC, "nonce|*", json!(null)), refused);
    assert_eq!(verify(&topic, "nonce|*", json!(vec!["a"; 65])), None);
}

#[test]
fn an_address_keeps_its_turn_user_name_for_two_hours() {
    let turn = Turn::new(vec!["turn:example.com".to_owned()], "secret".to_owned());
    assert_eq!(turn.offer(1, 7_200), turn.offer(1, 14_399));
    assert_ne!(turn.offer(1, 7_200), turn.offer(1, 14_400));
    assert_ne!(turn.offer(1, 7_200), turn.offer(2, 7_200));
    let offer: Value = serde_json::from_slice(&turn.offer(1, 14_399)).unwrap();
    assert_eq!(offer["payload"]["expiresAt"], 21_600_000);
    assert!(text(&offer["payload"]["servers"][0]["username"]).starts_with("21600:"));
}
