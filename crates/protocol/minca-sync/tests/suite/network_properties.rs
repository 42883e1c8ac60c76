//! Tests the message formats of part 04: boundary values of limits, round trips, and that parsing
//! never panics.

use limits::{Quota, RateLimiter};
use minca_record::{
    json::{self, Object, Text, Value},
    note::sign_note,
    signing::SigningKey,
    url::{NodeUrl, RelayUrl},
};
use minca_sync::{
    close::Close,
    envelope::{Envelope, Kind, write_live, write_sync, write_who},
    frame::Frame,
    handshake::{
        Admitted, ClientView, HostView, MAX_HANDSHAKE_BYTES, Nonce, SpaceAccess, WelcomeError,
        check_welcome, parse_challenge, parse_hello, prepare_proof, welcome_label, write_challenge,
        write_hello, write_welcome,
    },
    live::{LIVE_BURST, LIVE_PER_SECOND, MAX_LIVE_UNITS, is_within_size_limit},
    request::Target,
    who::verify_who_note,
};
use proptest::prelude::*;

const PIN: &str = "did:key:zDnaefiqTFojC57yy8541Hv8Y9WTNAVkfwZRZ3ECEFtT3rtBk";

fn key(number: u8) -> SigningKey {
    SigningKey::from_scalar(&[number.max(1); 32]).unwrap()
}

fn frame(text: bool, bytes: &[u8]) -> Frame<'_> {
    if text {
        Frame::Text(bytes)
    } else {
        Frame::Binary(bytes)
    }
}

proptest! {
    #[test]
    fn parsing_arbitrary_bytes_never_panics(text in any::<bool>(), bytes in any_message()) {
        let message = frame(text, &bytes);
        let did = key(1).did();
        let nonce = Nonce([0; 16]);
        let view = ClientView { did: &did, space: "b", nonce: &nonce, pin: None };
        let _ = Envelope::parse(message);
        if let Ok(hello) = parse_hello(message) {
            for access in [SpaceAccess::NotHosted, SpaceAccess::Public, SpaceAccess::Private { current_read_key: key(2).did() }] {
                let host = HostView { node: &key(3).did(), nonce: &nonce, space: "b", access };
                let _ = prepare_proof(&hello, &host).verify();
            }
        }
        if let Ok(challenge) = parse_challenge(message, &view) {
            let _ = check_welcome(message, &view, &challenge, 0);
        }
    }

    #[test]
    fn parsing_arbitrary_urls_never_panics(text in prop_oneof![
        "\\PC{0,60}",
        "(n[a-z]{1,3}\\+)?wss?://[a-z:@\\[\\]0-9/?#%&=.]{0,30}(#did:key:zDna[a-zA-Z0-9]{0,60})?",
        "/peer\\?[space=&%+0-9a-z]{0,30}",
    ]) {
        let _ = Target::parse(&text);
        let _ = text.parse::<RelayUrl>();
        if let Ok(url) = NodeUrl::parse_user_input(&text) {
            // Every dialled URL must request exactly this space.
            let dial = url.url_for_space("bspace");
            let target = dial.split_once("://").unwrap().1;
            let query = target.split_once('?').unwrap().1;
            prop_assert_eq!(
                Target::parse(&format!("/peer?{query}")),
                Target::Peer { space: "bspace".to_owned() }
            );
        }
    }

    #[test]
    fn any_space_id_round_trips_through_the_url(space in "\\PC{1,40}") {
        let url = NodeUrl::parse_user_input("wss://node.example/peer").unwrap();
        let dial = url.url_for_space(&space);
        let target = dial.strip_prefix("wss://node.example").unwrap();
        prop_assert_eq!(Target::parse(target), Target::Peer { space });
    }

    #[test]
    #[ignore = "slow: ./test core"]
    fn valid_handshake_succeeds(
        keys in prop::collection::btree_set(1u8..200, 4..10),
        key_lag in 0usize..7,
        is_named in any::<bool>(),
        node_nonce in any::<[u8; 16]>(),
        client_nonce in any::<[u8; 16]>(),
    ) {
        let keys: Vec<SigningKey> = keys.into_iter().map(key).collect();
        let [node, session, read_keys @ ..] = keys.as_slice() else { unreachable!() };
        let read_keys: Vec<&SigningKey> = read_keys.iter().collect();
        let node_did = node.did();
        let client = session.did();
        let node_nonce = Nonce(node_nonce);
        let client_nonce = Nonce(client_nonce);
        let view = ClientView { did: &client, space: "bspace", nonce: &client_nonce, pin: Some(&node_did) };
        // The host lags by `key_lag` key changes.
        let current = read_keys.get(key_lag).map_or(key(250).did(), |key| key.did());
        let challenge = write_challenge(&node_did, &node_nonce, is_named.then_some(&current));
        let challenge = parse_challenge(Frame::Text(challenge.as_bytes()), &view).unwrap();
        let hello = write_hello(&view, &challenge, session, &read_keys, Some("\"sealed\\"));
        let hello = parse_hello(Frame::Text(hello.as_bytes())).unwrap();
        let host = HostView {
            node: &node_did,
            nonce: &node_nonce,
            space: "bspace",
            access: SpaceAccess::Private { current_read_key: current },
        };
        let expected = if (is_named || key_lag <= 4) && key_lag < read_keys.len() {
            Ok(Admitted { client, read_key: Some(current) })
        } else {
            Err(Close::NotAReader)
        };
        prop_assert_eq!(prepare_proof(&hello, &host).verify(), expected);
        for space in ["bspace", "bother"] {
            let welcome = write_welcome(&node_did, &node.sign(&welcome_label(space, &node_did, &hello.nonce)));
            let open = check_welcome(Frame::Text(welcome.as_bytes()), &view, &challenge, 0);
            prop_assert_eq!(open.is_ok(), space == "bspace");
        }
    }

    #[test]
    fn envelopes_round_trip(text in "\\PC{0,20}", number in any::<u32>()) {
        let from = key(9).did();
        let payload = Value::Array(vec![text.as_str().into(), number.into()]);
        let read = |message: &[u8]| Envelope::parse(Frame::Binary(message)).unwrap().unwrap();
        let sync = write_sync(&from, |out| payload.write_canonical(out));
        prop_assert_eq!(read(&sync), Envelope { kind: Kind::Sync, payload: payload.clone() });
        let live = write_live(&from, &payload);
        prop_assert_eq!(read(&live), Envelope { kind: Kind::Live, payload: payload.clone() });
        let who = read(&write_who(&from, Some(&payload)));
        prop_assert_eq!(who.kind, Kind::Who);
        prop_assert_eq!(who.payload.as_object().unwrap().get("note"), Some(&payload));
    }

    #[test]
    fn live_rate_limiter_never_exceeds_its_rate(waits in prop::collection::vec(0u64..400, 1..300)) {
        let mut limiter = RateLimiter::new(Quota::new(LIVE_PER_SECOND, 1_000).with_burst(LIVE_BURST));
        let mut now = 0;
        let mut accepted = 0;
        // The model is a floating-point token bucket.
        let mut model = LIVE_BURST as f64;
        for wait in waits {
            now += wait;
            model = (model + wait as f64 * LIVE_PER_SECOND as f64 / 1000.0).min(LIVE_BURST as f64);
            let expected = model >= 1.0 - 1e-9;
            prop_assert_eq!(limiter.try_acquire(now), expected);
            if expected {
                model -= 1.0;
                accepted += 1;
            }
        }
        prop_assert!(accepted <= LIVE_BURST + now * LIVE_PER_SECOND / 1000);
    }
}

fn any_message() -> impl Strategy<Value = Vec<u8>> {
    let member = prop::sample::select(vec![
        r#""type":"hello""#.to_owned(),
        r#""type":"welcome""#.to_owned(),
        r#""type":"challenge""#.to_owned(),
        r#""type":7"#.to_owned(),
        format!(r#""did":"{PIN}""#),
        r#""did":"did:key:z""#.to_owned(),
        r#""did":"\ud800""#.to_owned(),
        r#""nonce":"sLGys7S1tre4ubq7vL2-vw""#.to_owned(),
        r#""nonce":null"#.to_owned(),
        format!(r#""sig":"{}""#, "A".repeat(86)),
        format!(r#""sig":"{}""#, "_".repeat(86)),
        format!(r#""read":"{}""#, "A".repeat(86)),
        r#""readKey":"\udfff""#.to_owned(),
        r#""earlier":[1,{},{"readKey":"x"},[]]"#.to_owned(),
        r#""payload":[[[{}]]]"#.to_owned(),
    ]);
    prop_oneof![
        prop::collection::vec(any::<u8>(), 0..60),
        prop::collection::vec(member, 0..8).prop_map(|members| format!(
            "{{{}}}",
            members.join(",")
        )
        .into_bytes()),
    ]
}

#[test]
fn handshake_message_is_limited_to_65536_bytes() {
    let node = key(1).did();
    let own = key(2).did();
    let nonce = Nonce([0; 16]);
    let view = ClientView {
        did: &own,
        space: "b",
        nonce: &nonce,
        pin: None,
    };
    let challenge = write_challenge(&node, &nonce, None);
    let padded = |bytes: usize| challenge.clone() + &" ".repeat(bytes - challenge.len());
    let read = |text: &str| parse_challenge(Frame::Text(text.as_bytes()), &view);
    assert!(read(&padded(MAX_HANDSHAKE_BYTES)).is_ok());
    assert_eq!(read(&padded(65_537)), Err(Close::ProtocolError));
}

#[test]
fn live_message_is_limited_to_65536_code_units() {
    // The enclosing quotes count too.
    let at_limit = Value::from("x".repeat(MAX_LIVE_UNITS - 2));
    assert!(is_within_size_limit(&at_limit));
    assert!(!is_within_size_limit(&Value::from(
        "x".repeat(MAX_LIVE_UNITS - 1)
    )));
    // Each emoji is two UTF-16 code units but four bytes.
    assert!(is_within_size_limit(&Value::from(
        "😀".repeat(MAX_LIVE_UNITS / 2 - 1)
    )));
    assert!(!is_within_size_limit(&Value::from(
        "😀".repeat(MAX_LIVE_UNITS / 2)
    )));
    // A lone surrogate is escaped as six characters.
    let lone = |count: usize| Value::from(Text::from_utf16(&vec![0xd800; count]));
    assert!(is_within_size_limit(&lone((MAX_LIVE_UNITS - 2) / 6)));
    assert!(!is_within_size_limit(&lone((MAX_LIVE_UNITS - 2) / 6 + 1)));
}

#[test]
fn message_nested_deeper_than_128_is_malformed() {
    let message = |depth: usize| {
        // The envelope is one level.
        let nested = "[".repeat(depth - 1) + &"]".repeat(depth - 1);
        format!(r#"{{"type":"live","payload":{nested}}}"#)
    };
    let read = |depth| Envelope::parse(Frame::Binary(message(depth).as_bytes()));
    assert!(read(128).is_ok());
    assert!(read(129).is_err());
}

#[test]
fn close_codes_and_reasons_match_the_specification() {
    let cases = [
        (Close::MissingSpace, 4000, "missing ?space="),
        (Close::ExpectedHello, 4002, "expected a hello frame"),
        (Close::ProtocolError, 4002, "protocol error"),
        (Close::NotAReader, 4003, "not a reader of this space"),
        (Close::NoHello, 4008, "no hello"),
        (Close::Replaced, 4009, "replaced by a newer connection"),
        (Close::ShuttingDown, 1001, "node shutting down"),
        (Close::Malformed, 1008, "malformed"),
        (Close::TooBig, 1009, "message too big"),
        (Close::CouldNotOpen, 1011, "could not open space"),
        (Close::InternalError, 1011, "internal error"),
        (Close::TryAgainLater, 1013, "try again later"),
        (Close::Normal, 1000, ""),
        (Close::Framing, 1002, ""),
        (Close::NotUtf8, 1007, ""),
    ];
    for (close, code, reason) in cases {
        assert_eq!((close.code(), close.reason()), (code, reason));
    }
}

#[test]
fn who_without_a_note_is_anonymous() {
    let session = key(1).did();
    for payload in [Value::Null, Value::from("x"), Value::Array(Vec::new())] {
        assert!(verify_who_note(&payload, &session, 0).is_none());
    }
}

#[test]
fn only_an_unrestricted_note_from_the_pinned_account_satisfies_an_account_pin() {
    let account = key(1);
    let node = key(2);
    let client = key(3).did();
    let pin = account.did();
    let nonce = Nonce([1; 16]);
    let view = ClientView {
        did: &client,
        space: "bspace",
        nonce: &nonce,
        pin: Some(&pin),
    };
    let challenge = write_challenge(&node.did(), &nonce, None);
    let challenge = parse_challenge(Frame::Text(challenge.as_bytes()), &view).unwrap();
    let check = |note: Value| {
        let signature = node.sign(&welcome_label("bspace", &node.did(), &nonce));
        let welcome = write_welcome(&node.did(), &signature);
        let mut welcome = json::from_slice(welcome.as_bytes(), 8).unwrap();
        welcome.as_object_mut().unwrap().insert("note", note);
        check_welcome(Frame::Text(&welcome.canonical()), &view, &challenge, 50_000)
    };
    let note = |issuer: &SigningKey, name: &str, value: Value| {
        let mut payload = Object::from([
            ("iss", Value::from(issuer.did().to_string())),
            ("aud", node.did().to_string().into()),
            ("sub", issuer.did().to_string().into()),
            ("cmd", "/".into()),
            ("pol", Value::Array(Vec::new())),
            ("nonce", "AAECAwQFBgcICQoL".into()),
            ("nbf", 0u32.into()),
            ("exp", 100_000u32.into()),
        ]);
        payload.insert(name, value);
        sign_note(payload, issuer)
    };
    assert_eq!(check(note(&account, "cmd", "/".into())), Ok(()));
    let policy = json::from_slice(br#"[["==",".space","bspace"]]"#, 8).unwrap();
    for rejected in [
        Value::Null,
        note(&key(4), "cmd", "/".into()),
        note(&account, "cmd", "/record".into()),
        note(&account, "pol", policy),
        note(&account, "sub", "space:bspace".into()),
        note(&account, "aud", client.to_string().into()),
        note(&account, "exp", 100u32.into()),
    ] {
        assert_eq!(check(rejected), Err(WelcomeError::PinMismatch));
    }
}

#[test]
fn did_is_limited_to_250_characters_after_its_prefix() {
    let hello = |characters: usize| {
        let did = format!("did:key:z{}", "D".repeat(characters));
        let nonce = Nonce([0; 16]);
        let hello = format!(r#"{{"type":"hello","did":"{did}","nonce":"{nonce}"}}"#);
        parse_hello(Frame::Text(hello.as_bytes())).map(|hello| hello.did.len())
    };
    assert_eq!(hello(0), Err(Close::ExpectedHello));
    assert_eq!(hello(1), Ok(10));
    assert_eq!(hello(250), Ok(259));
    assert_eq!(hello(251), Err(Close::ExpectedHello));
}
