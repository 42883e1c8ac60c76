//! Tests the `handshakes`, `helloCases` and `clientCases` vectors of network.json.

use minca_record::protocol::Protocol;
use minca_record::{did::Did, hash::sha256, hex, signing::SigningKey};
use minca_sync::{
    close::Close,
    envelope::{write_sync, write_who},
    frame::Frame,
    handshake::{
        Admitted, Challenge, ClientView, HostView, Nonce, SpaceAccess, check_welcome, hello_label,
        parse_challenge, parse_hello, prepare_proof, welcome_label, write_challenge, write_hello,
        write_welcome,
    },
    message::{self, Holds},
    request::Target,
};
use serde_json::Value;

use crate::vectors::{Message, cases, load_vectors, text};

fn did(value: &Value) -> Did {
    Did::parse(text(value)).unwrap()
}

fn nonce(value: &Value) -> Nonce {
    Nonce::parse(text(value)).unwrap()
}

fn key(network: &Value, did: &Did) -> SigningKey {
    let keys = network["keys"].as_object().unwrap();
    let key = keys
        .values()
        .find(|key| key["did"] == did.to_string())
        .unwrap();
    let scalar = hex::decode_exact::<32>(text(&key["private"])).unwrap();
    let key = SigningKey::from_scalar(&scalar).unwrap();
    assert_eq!(key.did(), *did);
    key
}

/// The read keys that signed a hello, newest first.
fn read_keys(network: &Value, hello: &str) -> Vec<SigningKey> {
    let hello: Value = serde_json::from_str(hello).unwrap();
    let earlier = hello["earlier"].as_array().into_iter().flatten();
    std::iter::once(&hello["readKey"])
        .chain(earlier.map(|entry| &entry["readKey"]))
        .filter(|key| !key.is_null())
        .map(|read_key| key(network, &did(read_key)))
        .collect()
}

#[test]
fn handshakes_match_vectors_byte_for_byte() {
    let network = load_vectors("network.json");
    for case in cases(&network, "handshakes", 3) {
        let node = did(&case["node"]);
        let client = did(&case["client"]);
        let space = text(&case["space"]);
        let target = Target::Peer {
            space: space.to_owned(),
        };
        assert_eq!(Target::parse(text(&case["request"])), target);
        let node_nonce = nonce(&case["nodeNonce"]);
        let client_nonce = nonce(&case["clientNonce"]);
        let h = hello_label(space, &client, &node, &node_nonce);
        assert_eq!(h, text(&case["H"]).as_bytes());
        assert_eq!(hex::encode(&sha256(&h)), case["Hsha256"]);
        let w = welcome_label(space, &node, &client_nonce);
        assert_eq!(w, text(&case["W"]).as_bytes());
        assert_eq!(hex::encode(&sha256(&w)), case["Wsha256"]);

        let messages = cases(&case, "messages", 6);
        let view = ClientView {
            did: &client,
            space,
            nonce: &client_nonce,
            pin: Some(&node),
        };
        let challenge = write_challenge(&node, &node_nonce, None);
        assert_eq!(challenge, messages[0]["text"]);
        let challenge = parse_challenge(Frame::Text(challenge.as_bytes()), &view).unwrap();
        assert_eq!(
            challenge,
            Challenge {
                node,
                nonce: node_nonce,
                read_key: None
            }
        );
        let read_keys = read_keys(&network, text(&messages[1]["text"]));
        let read_keys: Vec<&SigningKey> = read_keys.iter().collect();
        let session = key(&network, &client);
        let hello = write_hello(&view, &challenge, &session, &read_keys, None);
        assert_eq!(hello, messages[1]["text"]);

        // The host's current read key is the client's oldest.
        let proved_key = read_keys.last().map(|key| key.did());
        let access = proved_key.map_or(SpaceAccess::Public, |current_read_key| {
            SpaceAccess::Private { current_read_key }
        });
        let host = HostView {
            node: &node,
            nonce: &node_nonce,
            space,
            access,
        };
        let hello = parse_hello(Frame::Text(hello.as_bytes())).unwrap();
        assert_eq!(
            prepare_proof(&hello, &host).verify(),
            Ok(Admitted {
                client,
                read_key: proved_key
            })
        );
        assert_eq!(hello.nonce, client_nonce);
        let welcome = write_welcome(&node, &key(&network, &node).sign(&w));
        assert_eq!(welcome, messages[2]["text"]);
        assert_eq!(
            check_welcome(Frame::Text(welcome.as_bytes()), &view, &challenge, 0),
            Ok(())
        );

        let binary = |index: usize| Message::from_json(&messages[index]);
        let hello = |out: &mut Vec<u8>| message::write_hello(out, &Holds::All, [], false);
        assert_eq!(Frame::Binary(&write_who(&client, None)), binary(3).frame());
        assert_eq!(Frame::Binary(&write_who(&node, None)), binary(4).frame());
        let hello = message::in_version(&write_sync(&node, hello), Protocol::ALL[0]).unwrap();
        assert_eq!(Frame::Binary(&hello), binary(5).frame());
    }
}

#[test]
fn host_admission_matches_vectors() {
    for case in cases(&load_vectors("network.json"), "helloCases", 70) {
        let host = &case["host"];
        let access = match (host["holds"].as_bool().unwrap(), text(&host["visibility"])) {
            (false, _) => SpaceAccess::NotHosted,
            (true, "public") => SpaceAccess::Public,
            (true, visibility) => {
                assert_eq!(visibility, "private");
                SpaceAccess::Private {
                    current_read_key: did(&host["currentReadKey"]),
                }
            }
        };
        let node = did(&host["node"]);
        let nonce = nonce(&host["nonce"]);
        let view = HostView {
            node: &node,
            nonce: &nonce,
            space: text(&host["space"]),
            access,
        };
        let result = parse_hello(Message::from_json(&case["message"]).frame())
            .and_then(|hello| prepare_proof(&hello, &view).verify());
        let expect = &case["expect"];
        match result {
            Ok(admitted) => {
                assert_eq!(expect["welcome"], true, "{}", case["id"]);
                let proved_key = expect["admittedOn"]
                    .as_str()
                    .map(|proved_key| Did::parse(proved_key).unwrap());
                assert_eq!(admitted.read_key, proved_key, "{}", case["id"]);
            }
            Err(close) => assert_eq!(expect["close"], close.code(), "{}", case["id"]),
        }
    }
}

#[test]
fn client_checks_match_vectors() {
    for case in cases(&load_vectors("network.json"), "clientCases", 22) {
        let client = &case["client"];
        let own = did(&client["did"]);
        let nonce = nonce(&client["nonce"]);
        let pin = client["pin"].as_str().map(|pin| Did::parse(pin).unwrap());
        let space = text(&client["space"]);
        let view = ClientView {
            did: &own,
            space,
            nonce: &nonce,
            pin: pin.as_ref(),
        };
        let expect = &case["expect"];
        let challenge = parse_challenge(Message::from_json(&case["challenge"]).frame(), &view);
        let outcome = match (challenge, case.get("welcome")) {
            (Ok(challenge), Some(welcome)) => {
                check_welcome(Message::from_json(welcome).frame(), &view, &challenge, 0)
                    .map_err(|_| Close::ProtocolError)
            }
            // This vector predates account pins. A pin mismatch is now detected in the welcome, not
            // in the challenge (04 §5.2).
            (Ok(_), None) if case["id"] == "pin" => continue,
            (Ok(_), None) => {
                let sends_hello = expect.get("hello").or(expect.get("sendsHello"));
                assert_eq!(sends_hello, Some(&Value::Bool(true)), "{case}");
                continue;
            }
            (Err(close), _) => Err(close),
        };
        match outcome {
            Ok(()) => assert_eq!(expect["open"], true, "{}", case["id"]),
            Err(close) => assert_eq!(expect["close"], close.code(), "{}", case["id"]),
        }
    }
}

#[test]
fn rejection_costs_the_same_for_hosted_and_unhosted_spaces() {
    let network = load_vectors("network.json");
    let mut compared = 0;
    for case in cases(&network, "helloCases", 70) {
        let Ok(hello) = parse_hello(Message::from_json(&case["message"]).frame()) else {
            continue;
        };
        let host = &case["host"];
        let node = did(&host["node"]);
        let nonce = nonce(&host["nonce"]);
        let evaluate = |access| {
            let view = HostView {
                node: &node,
                nonce: &nonce,
                space: text(&host["space"]),
                access,
            };
            let proof = prepare_proof(&hello, &view);
            (proof.checks().len(), proof.verify())
        };
        let (cost, outcome) = evaluate(SpaceAccess::NotHosted);
        assert_eq!(outcome, Err(Close::NotAReader));
        // Private spaces whose read keys the client does not have.
        for name in ["carol's account", "another node"] {
            let current_read_key = did(&network["keys"][name]["did"]);
            let access = SpaceAccess::Private { current_read_key };
            assert_eq!(
                evaluate(access),
                (cost, Err(Close::NotAReader)),
                "{}",
                case["id"]
            );
        }
        assert!(cost == 0 || cost == 2);
        compared += 1;
    }
    assert!(compared > 40);
}
