//! Credit never overtakes a write, because a front-end forgets its oldest messages as credit
//! arrives.

use engine::{Effect, EngineConfig, Event, PeerId, PeerMessage};
use minca_record::json::Object;
use testkit::signer::Draft;

use crate::support::host_and_signer;

#[test]
fn later_messages_get_no_credit_before_a_write_is_committed() {
    // With one batch per peer, the second write waits in the inbox.
    for batches_per_peer in [1, 8] {
        let (mut host, mut signer) = host_and_signer(EngineConfig {
            batches_per_peer,
            ..EngineConfig::default()
        });
        let is_commit = |effect: &Effect| matches!(effect, Effect::Commit { .. });
        for name in ["a", "b"] {
            host.push(1, &signer.write(&Draft::first(name, "one")));
            host.event(Event::Message {
                peer: PeerId(1),
                message: PeerMessage::Live,
                bytes: 100_000,
            });
            host.receive_versions(1, &[]);
            host.push(1, &Object::from([("collection", "app.invalid")]));
            host.run_except(is_commit);
        }
        assert_eq!(host.handled_bytes, 0);
        while host.step() {
            assert!(host.handled_bytes <= host.rows.versions.len() * 100_003);
        }
        assert_eq!(host.handled_bytes, 2 * 100_003);
    }
}
