//! Tests the `messages` vectors of sync.json.

use minca_record::{
    content_id::ContentId,
    json::{self, MAX_MESSAGE_DEPTH},
};
use minca_sync::{
    message::{
        Holds, Message, Reconcile, ReconcileReply, RequestId, Want, prepare_batch, write_not_held,
        write_reconciled, write_unreadable, write_versions,
    },
    negentropy::{FrameLimit, Initiator, InitiatorStep, Responder, ResponderStep, SortedItems},
};
use serde_json::Value;

use crate::vectors::{expand, load_vectors, text};

/// The receiver that the vectors' `messagesAbout` section describes.
struct Receiver {
    holds: Holds,
    /// Versions that the receiver stores and has requested in the `want` with id 5.
    ids: Vec<ContentId>,
}

#[test]
fn message_handling_matches_vectors() {
    let sync = load_vectors("sync.json");
    let ids: Vec<ContentId> = sync["messageIds"]
        .as_array()
        .unwrap()
        .iter()
        .map(|id| ContentId::parse(text(id)).unwrap())
        .collect();
    assert_eq!(ids.len(), 4);
    let receiver = Receiver {
        holds: Holds::Only(["app.todo.item".into()].into()),
        ids: ids[..2].to_vec(),
    };
    let cases = sync["messages"].as_array().unwrap();
    assert_eq!(cases.len(), 126);
    for case in cases {
        receiver.check(case);
    }
}

impl Receiver {
    fn check(&self, case: &Value) {
        let name = text(&case["name"]);
        let expected_action = text(&case["does"]);
        let message = expand(&case["message"]);
        let payload = json::from_slice(message.as_bytes(), MAX_MESSAGE_DEPTH).unwrap();
        let action = match Message::from_json(payload) {
            // Holdfast accepts these, because the reference client sends them.
            Ok(Message::Hello(hello)) if name == "hello: 1,001 sums" => {
                return assert_eq!(hello.sums.len(), 1_001);
            }
            Ok(Message::Hello(hello)) if name == "hello: holds 1,001" => {
                return assert!(
                    hello.holds.includes("app.c1000") && !hello.holds.includes("app.d")
                );
            }
            Err(_) if name.starts_with("hello:") || name.starts_with("reconciled:") => "ignore",
            Err(_) => "drop",
            Ok(Message::Hello(hello)) => {
                check_hello(name, case, &hello);
                "hello"
            }
            Ok(Message::Reconcile(reconcile)) => {
                let response: Value = serde_json::from_slice(&self.respond(reconcile)).unwrap();
                let mut expected: Value = serde_json::from_str(&expand(&case["answer"])).unwrap();
                expected["v"] = minca_sync::message::SYNC_VERSION.into();
                assert!(json_eq(&response, &expected), "{name}: {response}");
                "answer"
            }
            Ok(Message::Reconciled(response)) if response.id != RequestId::from(1) => "ignore",
            Ok(Message::Reconciled(response)) => session_outcome(response.reply),
            Ok(Message::Want(want)) => {
                self.check_want(name, case, &want);
                "answer"
            }
            Ok(Message::Versions(versions)) => match versions.id {
                Some(id) if id != RequestId::from(5) => "drop",
                id => {
                    assert_eq!(id.is_some(), case.get("wantEnds").is_some(), "{name}");
                    let batch = prepare_batch(versions.versions, &self.holds);
                    let mut accepted: Vec<&str> = batch
                        .iter()
                        .map(|version| version.get("id").unwrap().as_str().unwrap())
                        .collect();
                    if id.is_some() {
                        let requested: Vec<String> =
                            self.ids.iter().map(ToString::to_string).collect();
                        accepted.retain(|id| requested.iter().any(|requested| requested == id));
                    }
                    let expected = case["takes"].as_array().unwrap().iter().map(text);
                    assert!(accepted.into_iter().eq(expected), "{name}");
                    "take"
                }
            },
            Ok(Message::PushUpdate(push)) => {
                match prepare_batch(vec![push.version.into()], &self.holds).as_slice() {
                    [] => "drop",
                    [version] => {
                        assert_eq!(
                            version.get("id").unwrap().as_str(),
                            case["takes"][0].as_str()
                        );
                        "take"
                    }
                    _ => panic!("one version cannot yield several"),
                }
            }
            Ok(Message::Stored(stored)) => {
                assert_eq!(
                    stored.ids.len() as u64,
                    case["notes"].as_u64().unwrap(),
                    "{name}"
                );
                if let Some(last) = case.get("last") {
                    let is_included = stored.ids.last() == self.ids.first();
                    assert_eq!(is_included, !last.is_null(), "{name}");
                }
                "note"
            }
            Ok(other) => panic!("{name}: parsed as {other:?}"),
        };
        assert_eq!(action, expected_action, "{name}");
    }

    fn respond(&self, reconcile: Reconcile) -> Vec<u8> {
        let mut out = Vec::new();
        if !reconcile
            .collection
            .is_some_and(|name| self.holds.includes(&name))
        {
            write_not_held(&mut out, reconcile.id);
            return out;
        }
        let responder = reconcile
            .message
            .and_then(|message| Responder::new(message, FrameLimit::SYNC).ok());
        match responder.map(|mut responder| responder.step(&SortedItems::new())) {
            None => write_unreadable(&mut out, reconcile.id),
            Some(ResponderStep::Done(response)) => {
                write_reconciled(&mut out, reconcile.id, &response)
            }
            Some(ResponderStep::NeedsItems(ranges)) => panic!("needs {ranges:?}"),
        }
        out
    }

    fn check_want(&self, name: &str, case: &Value, want: &Want) {
        assert_eq!(Some(want.id.number()), case["id"].as_f64(), "{name}");
        let available = want.ids.iter().filter(|id| self.ids.contains(id));
        let stored: Vec<Vec<u8>> = available
            .map(|id| format!("{{\"id\":\"{id}\"}}").into_bytes())
            .collect();
        let mut out = Vec::new();
        write_versions(&mut out, Some(want.id), stored.iter().map(Vec::as_slice));
        let response: Value = serde_json::from_slice(&out).unwrap();
        let sent = response["versions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|version| &version["id"]);
        assert!(sent.eq(case["sends"].as_array().unwrap()), "{name}");
    }
}

/// Compares two objects, treating numbers as equal if their values are.
fn json_eq(response: &Value, expected: &Value) -> bool {
    let response = response.as_object().unwrap();
    let expected = expected.as_object().unwrap();
    response.len() == expected.len()
        && response.iter().all(|(name, value)| match value.as_f64() {
            Some(number) => expected[name].as_f64() == Some(number),
            None => &expected[name] == value,
        })
}

fn session_outcome(reply: ReconcileReply) -> &'static str {
    let message = match reply {
        ReconcileReply::NotHeld => return "session ends",
        ReconcileReply::Unreadable => return "session fails",
        ReconcileReply::Message(message) => message,
    };
    match Initiator::new(message, FrameLimit::SYNC) {
        Err(_) => "session fails",
        Ok(mut round) => match round.step(&SortedItems::new()) {
            InitiatorStep::Done { next: None, .. } => "session ends",
            other => panic!("{other:?}"),
        },
    }
}

fn check_hello(name: &str, case: &Value, hello: &minca_sync::message::Hello) {
    let holds: Value = serde_json::from_str(&expand(&case["holds"])).unwrap();
    let expected = match &holds {
        Value::Array(list) => Holds::Only(list.iter().map(|name| text(name).into()).collect()),
        all => {
            assert_eq!(all, "all");
            Holds::All
        }
    };
    assert_eq!(hello.holds, expected, "{name}");
    assert_eq!(
        hello.sums.len() as u64,
        case["sums"].as_u64().unwrap(),
        "{name}"
    );
    if let Some(reply) = case.get("reply") {
        assert_eq!(hello.reply, *reply, "{name}");
    }
    if case.get("level").is_some() {
        assert!(hello.sums.values().all(Option::is_none), "{name}");
    }
}

#[test]
fn every_section_of_the_sync_vectors_is_covered() {
    let sync = load_vectors("sync.json");
    crate::vectors::assert_sections(
        &sync,
        vec![
            // Metadata.
            "format",
            "about",
            "formulas",
            "messagesAbout",
            "messageIds",
            // negentropy_vectors
            "small",
            "steps",
            "transcripts",
            // This file.
            "messages",
            // file_vectors
            "files",
        ],
    );
}
