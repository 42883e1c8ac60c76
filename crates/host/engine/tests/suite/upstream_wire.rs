//! The examples that upstream publishes for parts 04, 05 and 07.

use minca_access::check_relays;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::files::{FileKey, file_refs, seal_file};
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Text, Value};
use minca_record::signature::parse_signature;
use minca_record::url::NodeUrl;
use minca_record::{base64url, hex, version};
use minca_sync::envelope::write_sync;
use minca_sync::item::Item;
use minca_sync::negentropy::{FrameLimit, Responder, SortedItems, initiate};
use minca_sync::relay::room;
use minca_sync::sum::Sum;
use testkit::signer::{Draft, VersionSigner, key, space};

use crate::support::files::run_ready;
use crate::support::host::Host;

const VECTORS: &[u8] = include_bytes!("../../../../../tests/data/vectors/upstream/04-05-07.json");

fn field<'a>(value: &'a Value, name: &str) -> &'a Value {
    value.as_object().unwrap().get(name).unwrap()
}

#[test]
fn published_examples_give_the_published_results() {
    let vectors = json::from_slice(VECTORS, MAX_MESSAGE_DEPTH).unwrap();
    let mut checked = 0;
    for case in field(&vectors, "cases").as_array().unwrap() {
        if let Some(result) = evaluate(case) {
            assert_eq!(&result, field(case, "expect"), "{case:?}");
            checked += 1;
        }
    }
    assert_eq!(checked, 14);
}

fn evaluate(case: &Value) -> Option<Value> {
    let text = |name| field(case, name).as_str().unwrap();
    let list = |name| field(case, name).as_array().unwrap();
    Some(match text("kind") {
        // Covered by the tests of the relay and the mailbox.
        "roomTopic" | "relayExchange" | "inboxTopic" => return None,
        // Only an inbox's owner derives its key, and the client has no inbox.
        "inboxSigningScalar" => return None,
        // Covered by the tests of shallow sync.
        "shallowSet" | "inShallowSet" => return None,
        "room" => room(text("space")).into(),
        "labelSignature" => {
            let key = Did::parse(text("did")).unwrap().public_key();
            let signature = parse_signature(text("sig")).unwrap();
            key.verify(text("label").as_bytes(), &signature).into()
        }
        "nodeUrl" => {
            let url = NodeUrl::parse(text("url")).unwrap();
            let pin = url.pin().unwrap().to_string();
            Object::from([("dial", url.url_for_space(text("space"))), ("pin", pin)]).into()
        }
        "relayListValid" => {
            let relays: Vec<Text> = list("relays")
                .iter()
                .map(|relay| relay.as_str().unwrap().into())
                .collect();
            check_relays(&relays).is_ok().into()
        }
        "negentropyInitiate" => first_message(list("items")),
        "negentropyValid" => {
            let message = hex::decode(text("message")).unwrap();
            Responder::new(message, FrameLimit::SYNC).is_ok().into()
        }
        "versionIdValid" => ContentId::parse(text("id")).is_ok().into(),
        "wantFileAnswered" => {
            let valid = vec![Value::from(0_u32), 63_u32.into()];
            assert!(is_answered(text("hash"), valid.into()));
            is_answered(text("hash"), field(case, "chunks").clone()).into()
        }
        "filesTaken" => accepted_files(field(case, "files")),
        "sealFile" => {
            let [key, salt] =
                ["key", "salt"].map(|name| base64url::decode_exact(text(name)).unwrap());
            let sealed = seal_file(&FileKey { key, salt }, text("text").as_bytes());
            hex::encode(&sealed.unwrap()).into()
        }
        kind => panic!("no test for {kind}"),
    })
}

fn first_message(items: &[Value]) -> Value {
    let mut sum = Sum::default();
    let items = items.iter().map(|item| {
        let item = item.as_array().unwrap();
        let timestamp = item[0].as_u64().unwrap();
        let id: [u8; 32] = hex::decode(item[1].as_str().unwrap())
            .unwrap()
            .try_into()
            .unwrap();
        sum.add(&id);
        Item { timestamp, id }
    });
    let message = initiate(&items.collect::<SortedItems>()).unwrap();
    Object::from([
        ("fingerprint", hex::encode(&sum.fingerprint())),
        ("message", hex::encode(&message)),
    ])
    .into()
}

fn is_answered(hash: &str, chunks: Value) -> bool {
    let mut host = Host::new(key(901).did(), &space(&[&key(1)], &[]));
    host.join(1, key(1).did());
    host.take_sent(1);
    let want = Object::from([
        ("v", 9_u32.into()),
        ("type", "want-file".into()),
        ("id", 1_u32.into()),
        ("hash", hash.into()),
        ("chunks", chunks),
    ]);
    host.receive(
        1,
        &write_sync(&key(1).did(), |out| out.extend(want.canonical())),
    );
    run_ready(&mut host);
    !host.take_sent(1).is_empty()
}

fn accepted_files(files: &Value) -> Value {
    let space = space(&[&key(1)], &[]);
    let written =
        VersionSigner::new(key(1), &space).write_with(&Draft::first("a", "one"), |version| {
            version.insert("files", files.clone());
        });
    let accepted = file_refs(&version::check(written.into(), space.id()).unwrap().version);
    let first = accepted[..2].iter().map(|file| {
        Object::from([
            ("hash", Value::from(file.id.to_string())),
            ("size", file.size.into()),
        ])
        .into()
    });
    let first: Vec<Value> = first.collect();
    Object::from([
        ("count", Value::from(accepted.len() as u64)),
        ("first", first.into()),
    ])
    .into()
}
