//! When an engine offers to park its peers, and what prevents the offer.

use engine::{EngineConfig, Event, Millis, PeerId, PeerMessage};
use minca_record::json::Object;
use minca_sync::message::{FileDone, Message};
use testkit::signer::{Draft, VersionSigner, key, space};
use testkit::sync_client::CopyKind;

use crate::support::client::Client;
use crate::support::files::{named_file, run_ready, write_with_files};
use crate::support::host::{Host, Output};
use crate::support::responder::{did_after, hello};

const PEER: u64 = 7;
const QUIET_PERIOD: Millis = 60_000;

/// An empty space with one peer. The peer initiates, so the host starts no sessions with it.
struct Fixture {
    host: Host,
    founder: VersionSigner,
}

impl Fixture {
    fn new() -> Fixture {
        let space = space(&[&key(1)], &[]);
        let mut host = Host::with_config(key(900).did(), &space, EngineConfig::default());
        host.options.quiet_period = Some(QUIET_PERIOD);
        host.restart(host.node, EngineConfig::default());
        host.join_and_record(PEER, did_after(host.node, false), None);
        let founder = VersionSigner::new(key(1), &space);
        Fixture { host, founder }
    }

    fn push(&mut self, version: &Object) {
        let stored = self.host.rows.versions.len();
        self.host.push(PEER, version);
        run_ready(&mut self.host);
        assert_eq!(self.host.rows.versions.len(), stored + 1);
    }

    /// Runs the engine's timers for `duration`, and returns whether it offered to park the peer.
    /// The peer has no files, and says so whenever it is asked for one.
    fn is_offered_within(&mut self, duration: Millis) -> bool {
        let end = self.host.now + duration;
        loop {
            run_ready(&mut self.host);
            for message in self.host.take_sent(PEER) {
                if let PeerMessage::Sync(Message::WantFile(want)) = message {
                    let done = FileDone {
                        id: want.id,
                        file: want.file,
                        missing: want.selection.parts().collect(),
                        is_slowed: false,
                    };
                    self.host.receive_sync(PEER, Message::FileDone(done));
                }
            }
            let Some(wake) = self.host.engine.next_wake().filter(|wake| *wake <= end) else {
                break;
            };
            self.host.now = self.host.now.max(wake);
            self.host.event(Event::Tick);
        }
        self.host.now = end;
        let outputs = self.host.take_outputs(PEER);
        outputs.iter().any(|output| matches!(output, Output::Park))
    }
}

#[test]
fn a_quiet_space_repeats_its_offer_and_a_write_restarts_the_period() {
    let mut fixture = Fixture::new();
    assert!(!fixture.is_offered_within(QUIET_PERIOD - 1));
    let record = fixture.founder.write(&Draft::first("a", "one"));
    fixture.push(&record);
    assert!(!fixture.is_offered_within(QUIET_PERIOD - 1));
    assert!(fixture.is_offered_within(1));
    assert!(fixture.is_offered_within(QUIET_PERIOD));
}

#[test]
fn there_is_no_offer_while_a_peer_is_slowed() {
    let mut fixture = Fixture::new();
    let peer = PeerId(PEER);
    for is_slowed in [true, false] {
        fixture.host.event(Event::Slowed { peer, is_slowed });
        assert_eq!(fixture.is_offered_within(5 * QUIET_PERIOD), !is_slowed);
    }
}

#[test]
fn there_is_no_offer_while_a_file_is_pending() {
    let mut fixture = Fixture::new();
    let files = [named_file(b"a file that no peer has")];
    let record = write_with_files(&mut fixture.founder, &Draft::first("a", "one"), &files);
    fixture.push(&record);
    // The pauses between the host's requests for the file grow far beyond the quiet period.
    assert!(!fixture.is_offered_within(30 * QUIET_PERIOD));
}

#[test]
fn there_is_no_offer_during_a_restore() {
    let mut fixture = Fixture::new();
    fixture.host.receive_sync(PEER, hello(&[], false));
    fixture.host.event(Event::RestoreStarted);
    assert!(!fixture.is_offered_within(5 * QUIET_PERIOD));
    fixture.host.event(Event::RestoreComplete);
    assert!(fixture.is_offered_within(2 * QUIET_PERIOD));
}

#[test]
fn only_hellos_that_differ_prevent_the_offer() {
    let differing = [("app.note", Some([1; 16]))];
    for (sums, is_expected) in [(&differing[..], false), (&[], true)] {
        let mut fixture = Fixture::new();
        let mut is_offered = false;
        for _ in 0..10 {
            fixture.host.receive_sync(PEER, hello(sums, false));
            is_offered |= fixture.is_offered_within(QUIET_PERIOD / 2);
        }
        assert_eq!(is_offered, is_expected);
    }
}

#[test]
fn there_is_no_offer_if_the_history_is_large() {
    for (definitions, is_expected) in [(1, true), (8, false)] {
        let mut fixture = Fixture::new();
        for number in 0..definitions {
            let body = Object::from([("padding", "x".repeat(40_000))]);
            let definition = fixture.founder.define(&format!("app.c{number}"), body, &[]);
            fixture.push(&definition);
        }
        assert_eq!(fixture.is_offered_within(5 * QUIET_PERIOD), is_expected);
    }
}

#[test]
fn a_partial_copy_with_a_gap_is_offered_parking() {
    let mut fixture = Fixture::new();
    let [_, successor] =
        ["lost", "kept"].map(|name| fixture.founder.write(&Draft::first(name, "one")));
    fixture.push(&successor);
    let host = &mut fixture.host;
    let mut client = Client::of_peer(host, PEER, did_after(host.node, false));
    client.set_copy(CopyKind::Partial, &["app.note"]);
    client.run(host, 2 * QUIET_PERIOD);
    assert!(client.has(&successor) && host.limit_hits("line_gap") > 0);
    assert!(fixture.is_offered_within(0));
}
