//! Tests the vectors of network.json, except those for the handshake.

use limits::{Quota, RateLimiter};
use minca_record::{
    base64url,
    derive::invite_topic,
    did::Did,
    json::{self, MAX_MESSAGE_DEPTH},
    requirement::required_to_read,
    url::NodeUrl,
};
use minca_sync::{
    close::Close,
    envelope::{Envelope, Kind},
    handshake::PEER_LABEL,
    live::{LIVE_BURST, LIVE_PER_SECOND},
    peer_state::{Membership, Peer, PeerIdentity, PeerState, peer_state},
    relay::{ROOM_LABEL, mail_id, room, turn_credential, turn_username},
    request::Target,
    who::verify_who_note,
};
use serde_json::Value;

use crate::vectors::{Message, assert_sections, bytes, cases, load_vectors, text};

fn did(value: &Value) -> Did {
    Did::parse(text(value)).unwrap()
}

#[test]
fn every_section_of_the_network_vectors_is_covered() {
    let network = load_vectors("network.json");
    assert_sections(
        &network,
        vec![
            // Metadata, and the signing keys for the handshake tests.
            "format",
            "about",
            "keys",
            "spaces",
            // handshake_vectors
            "handshakes",
            "helloCases",
            "clientCases",
            // This file.
            "labels",
            "urlCases",
            "requestCases",
            "envelopeCases",
            "whoCases",
            "peerStates",
            "liveAllowance",
            "relay",
        ],
    );
    assert_eq!(network["labels"]["peer"], PEER_LABEL);
    assert_eq!(network["labels"]["room"], ROOM_LABEL);
}

#[test]
fn node_urls_match_vectors() {
    for case in cases(&load_vectors("network.json"), "urlCases", 21) {
        match (NodeUrl::parse(text(&case["url"])), case["dial"].as_str()) {
            (Err(_), None) => {}
            (Ok(url), Some(dial)) => {
                assert_eq!(url.url_for_space(text(&case["space"])), dial);
                assert_eq!(url.pin(), Some(did(&case["pin"])));
            }
            (parsed, _) => panic!("{}: {parsed:?}", case["why"]),
        }
    }
}

#[test]
fn request_targets_match_vectors() {
    for case in cases(&load_vectors("network.json"), "requestCases", 13) {
        let expect = &case["expect"];
        let expected = if let Some(space) = expect["space"].as_str() {
            Target::Peer {
                space: space.to_owned(),
            }
        } else if expect["relay"] == true {
            Target::Other
        } else {
            assert_eq!(expect["close"], Close::MissingSpace.code());
            Target::MissingSpace
        };
        assert_eq!(
            Target::parse(text(&case["target"])),
            expected,
            "{}",
            case["why"]
        );
    }
}

#[test]
fn envelopes_match_vectors() {
    for case in cases(&load_vectors("network.json"), "envelopeCases", 13) {
        let message = Message::from_json(&case["message"]);
        let expect = &case["expect"];
        match Envelope::parse(message.frame()) {
            Ok(Some(envelope)) => {
                let kind = match &envelope.kind {
                    Kind::Sync => "sync",
                    Kind::Who => "who",
                    Kind::Live => "live",
                    Kind::Other(kind) => kind.as_str().unwrap(),
                };
                assert_eq!(kind, expect["type"], "{}", case["why"]);
                let payload: Value = serde_json::from_slice(&envelope.payload.canonical()).unwrap();
                assert_eq!(payload, expect["payload"], "{}", case["why"]);
            }
            dropped => {
                assert_eq!(expect["dropped"], true, "{}", case["why"]);
                // Text messages are ignored. All other dropped messages count as malformed.
                assert_eq!(dropped.is_ok(), case["id"] == "text", "{}", case["why"]);
            }
        }
    }
}

#[test]
fn who_notes_match_vectors() {
    let mut longest = 0;
    for case in cases(&load_vectors("network.json"), "whoCases", 18) {
        let payload =
            json::from_slice(case["payload"].to_string().as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        let now = case["nowSeconds"].as_u64().unwrap();
        let verified = verify_who_note(&payload, &did(&case["session"]), now);
        let account = case["account"]
            .as_str()
            .map(|account| Did::parse(account).unwrap());
        for (space, expected) in case["letsRead"].as_object().into_iter().flatten() {
            assert_eq!(
                *expected,
                verified.as_ref().unwrap().grants(&required_to_read(space))
            );
        }
        assert_eq!(verified.map(|note| note.root()), account, "{}", case["why"]);
        if account.is_some() {
            let note = payload.as_object().unwrap().get("note").unwrap();
            longest = longest.max(note.canonical().len());
        }
    }
    assert_eq!(longest, minca_record::note::MAX_NOTE_BYTES);
}

struct VectorMembership<'a>(&'a Value);

impl VectorMembership<'_> {
    fn list_contains(&self, list: &str, account: &Did) -> bool {
        let list = self.0[list].as_array().unwrap();
        list.contains(&Value::from(account.to_string()))
    }
}

impl Membership for VectorMembership<'_> {
    fn current_read_key(&mut self) -> Did {
        did(&self.0["currentReadKey"])
    }

    fn key_due(&mut self) -> bool {
        self.0["keyDue"].as_bool().unwrap()
    }

    fn is_reader(&mut self, account: &Did) -> bool {
        self.list_contains("readers", account)
    }

    fn is_former_member(&mut self, account: &Did) -> bool {
        self.list_contains("formerMembers", account)
    }
}

fn parse_peer(peer: &Value) -> Peer {
    let who = match (peer["whoArrived"].as_bool().unwrap(), &peer["whoAccount"]) {
        (false, _) => None,
        (true, Value::Null) => Some(PeerIdentity::Anonymous),
        (true, account) => Some(PeerIdentity::Account(did(account))),
    };
    Peer {
        session: did(&peer["session"]),
        read_key: did(&peer["admittedOn"]),
        admitted_at_ms: peer["admittedAtMs"].as_u64().unwrap(),
        who,
    }
}

#[test]
fn peer_states_match_vectors() {
    for case in cases(&load_vectors("network.json"), "peerStates", 15) {
        let state = match peer_state(
            &mut VectorMembership(&case["space"]),
            &parse_peer(&case["peer"]),
            case["nowMs"].as_u64().unwrap(),
        ) {
            PeerState::Open => "open",
            PeerState::Held => "held",
            PeerState::Silent => "silent",
            PeerState::Gone => "gone",
        };
        assert_eq!(state, case["expect"], "{}", case["why"]);
    }
}

#[test]
fn live_rate_limiter_matches_vectors() {
    let network = load_vectors("network.json");
    let vector = &network["liveAllowance"];
    assert_eq!(vector["burst"], LIVE_BURST);
    assert_eq!(vector["perSecond"], LIVE_PER_SECOND);
    let mut limiter = RateLimiter::new(Quota::new(LIVE_PER_SECOND, 1_000).with_burst(LIVE_BURST));
    for step in cases(vector, "arrivals", 4) {
        let now = step["atMs"].as_u64().unwrap();
        let messages = step["messages"].as_u64().unwrap();
        let accepted = (0..messages).filter(|_| limiter.try_acquire(now)).count();
        assert_eq!(accepted as u64, step["taken"].as_u64().unwrap(), "at {now}");
    }
}

#[test]
fn relay_names_match_vectors() {
    let network = load_vectors("network.json");
    let relay = &network["relay"];
    assert_sections(relay, vec!["rooms", "turn", "mailbox"]);
    for case in cases(relay, "rooms", 3) {
        assert_eq!(room(text(&case["space"])), case["room"]);
    }
    let turn = &relay["turn"];
    let username = turn_username(1_790_000_000, &[0, 1, 2, 3, 4, 5, 6, 7, 8]);
    assert_eq!(username, turn["username"]);
    let secret = text(&turn["secret"]).as_bytes();
    assert_eq!(turn_credential(secret, &username), turn["credential"]);
    let mailbox = &relay["mailbox"];
    assert_sections(mailbox, vec!["blob", "id", "inviteTopicOfPinF0toFF"]);
    assert_eq!(mail_id(text(&mailbox["blob"])), mailbox["id"]);
    assert_eq!(
        base64url::decode(text(&mailbox["id"])).unwrap(),
        bytes(&mailbox["id"])
    );
    let pin: Vec<u8> = (0xf0..=0xff).collect();
    assert_eq!(
        base64url::encode(&invite_topic(&pin)),
        mailbox["inviteTopicOfPinF0toFF"]
    );
}
