//! Replays versions that the real Minca 0.4.0 wrote. `tests/minca/scenarios/capture.ts` saved them.

use engine::PeerMessage;
use minca_record::constitution::Constitution;
use minca_record::hex;
use minca_record::json::{self, MAX_MESSAGE_DEPTH, Object, Value};
use minca_sync::message::Message;
use minca_sync::shallow::Depth;
use testkit::signer::{key, version_id};

use crate::support::host::Host;
use crate::support::responder::{did_after, hello};

const SPACES: &[u8] = include_bytes!("../../../../../tests/data/vectors/minca.json");

/// The fingerprints with which the host answers a new peer's hello.
fn fingerprints(host: &mut Host, peer: u64, depth: Depth) -> Value {
    let Message::Hello(mut question) = hello(&[], false) else {
        unreachable!()
    };
    question.depth = depth;
    host.join(peer, did_after(host.node, false));
    host.settle();
    host.take_sent(peer);
    host.receive_sync(peer, Message::Hello(question));
    host.settle();

    let answer = host
        .take_sent(peer)
        .into_iter()
        .find_map(|message| match message {
            PeerMessage::Sync(Message::Hello(answer)) => Some(answer),
            _ => None,
        });
    let mut sums = Object::default();
    for (collection, fingerprint) in answer.unwrap().sums {
        sums.insert(&*collection, hex::encode(&fingerprint.unwrap()));
    }
    sums.into()
}

#[test]
fn every_version_is_stored_with_the_real_nodes_fingerprints_in_either_order() {
    let spaces = json::from_slice(SPACES, MAX_MESSAGE_DEPTH).unwrap();
    assert_eq!(spaces.as_array().unwrap().len(), 2);
    for captured in spaces.as_array().unwrap() {
        let field = |name: &str| captured.as_object().unwrap().get(name).unwrap();
        let space = Constitution::check(field("space").clone()).unwrap();
        let written: Vec<&Object> = field("versions")
            .as_array()
            .unwrap()
            .iter()
            .map(|version| version.as_object().unwrap())
            .collect();
        let reversed = written.iter().rev().copied().collect();

        for versions in [written, reversed] {
            let mut host = Host::new(key(900).did(), &space);
            for (peer, version) in (10..).zip(&versions) {
                // A key change closes the sockets that were opened before it.
                host.join(peer, key(1).did());
                host.push(peer, version);
                host.settle();
            }

            for version in &versions {
                let is_stored = host.rows.versions.contains_key(&version_id(version));
                assert!(is_stored, "{:?}", version.get("key"));
            }
            for (peer, depth, name) in
                [(1, Depth::Full, "sums"), (2, Depth::Shallow, "shallowSums")]
            {
                let actual = fingerprints(&mut host, peer, depth);
                assert_eq!(actual.canonical(), field(name).canonical(), "{name}");
            }
        }
    }
}
