//! When a ticket is withdrawn and issued, and how the next engine continues from it.

use std::assert_matches;

use bytes::Bytes;
use engine::{Effect, EngineConfig, Event, PeerMessage, StorageGrant, Ticket};
use minca_record::did::Did;
use minca_record::json::Object;
use minca_sync::envelope::write_who;
use minca_sync::message::{Message, PartSelection, Reconcile, Want, WantFile};
use minca_sync::negentropy::{SortedItems, initiate};
use minca_sync::peer_state::WHO_TIMEOUT_MS;
use minca_sync::run::Span;
use minca_sync::shallow::Depth;
use testkit::signer::{Draft, VersionSigner, key, note, private_space, version_id};

use crate::support::files::{file_content, run_ready};
use crate::support::host::{Host, Output};
use crate::support::responder::did_after;

const FOUNDER: u64 = 1;
const PEER: u64 = 7;

/// A private space with one record, and with accounts 2 and 3 as members.
struct Fixture {
    host: Host,
    founder: VersionSigner,
    record: Object,
    /// The session key of [`PEER`], which initiates.
    session: Did,
}

impl Fixture {
    fn new() -> Fixture {
        let space = private_space(&[&key(FOUNDER)], &[&key(2), &key(3)], &key(50).did());
        let mut host = Host::new(key(900).did(), &space);
        let mut founder = VersionSigner::new(key(FOUNDER), &space);
        let record = founder.write(&Draft::first("a", "one"));
        host.join(FOUNDER, founder.did);
        host.push(FOUNDER, &record);
        run_ready(&mut host);
        Fixture {
            session: did_after(host.node, false),
            host,
            founder,
            record,
        }
    }

    /// Connects [`PEER`] as a device of account 2, and returns its ticket.
    fn connect(&mut self) -> Bytes {
        self.host.join_and_record(PEER, self.session, None);
        self.send_who();
        self.final_ticket()
    }

    fn send_who(&mut self) {
        let note = note(&key(2), &self.session, "/");
        self.host
            .receive(PEER, &write_who(&self.session, Some(&note)));
    }

    /// Finishes the engine's work, and returns the ticket that ends [`PEER`]'s outputs.
    fn final_ticket(&mut self) -> Bytes {
        run_ready(&mut self.host);
        match self.host.take_outputs(PEER).pop() {
            Some(Output::Ticket(ticket)) => ticket,
            other => panic!("the last output is {other:?}"),
        }
    }

    /// Replaces the engine with a new one, to which only the founder is connected.
    fn restart(&mut self) {
        self.host.restart(self.host.node, EngineConfig::default());
        self.host.join(FOUNDER, self.founder.did);
        run_ready(&mut self.host);
    }

    fn reattach(&mut self, ticket: &[u8]) {
        let ticket = Ticket::decode(ticket).unwrap();
        self.host.join_and_record(PEER, self.session, Some(ticket));
    }

    fn want(&self) -> Message {
        Message::Want(Want {
            id: 1.into(),
            ids: vec![version_id(&self.record)],
        })
    }

    /// Sends a request, and asserts the order: withdrawal, credit and answer, new ticket.
    fn check_exchange(&mut self, request: Message, is_answer: impl Fn(&Message) -> bool) {
        self.host.receive_sync(PEER, request);
        run_ready(&mut self.host);
        let outputs = self.host.take_outputs(PEER);
        let [Output::Withdrawal, between @ .., Output::Ticket(_)] = &outputs[..] else {
            panic!("{outputs:?}");
        };
        assert!(!between.iter().any(is_ticket), "{outputs:?}");
        assert!(between.iter().any(is_credit), "{outputs:?}");
        assert!(messages(between).any(is_answer), "{outputs:?}");
    }
}

fn is_ticket(output: &Output) -> bool {
    matches!(output, Output::Ticket(_))
}

fn is_credit(output: &Output) -> bool {
    matches!(output, Output::Credit)
}

fn messages(outputs: &[Output]) -> impl Iterator<Item = &Message> {
    outputs.iter().filter_map(|output| match output {
        Output::Message(PeerMessage::Sync(message)) => Some(message),
        _ => None,
    })
}

#[test]
fn a_who_withdraws_the_ticket_until_its_note_is_checked() {
    let mut fixture = Fixture::new();
    let session = fixture.session;
    fixture.host.join_and_record(PEER, session, None);
    let anonymous = fixture.final_ticket();

    fixture.send_who();
    let outputs = fixture.host.take_outputs(PEER);
    assert_matches!(outputs[..], [Output::Withdrawal, Output::Credit]);
    assert_ne!(fixture.final_ticket(), anonymous);
}

#[test]
fn a_reconcile_withdraws_the_ticket_until_it_is_answered() {
    let mut fixture = Fixture::new();
    fixture.connect();
    let items = fixture.host.rows.items("app.note", Depth::Full, &Span::ALL);
    let items: SortedItems = items.into_iter().collect();
    // The engine must read its items for the first request, and answers the second at once.
    for id in [1, 2] {
        let request = Message::Reconcile(Reconcile {
            id: id.into(),
            collection: Some("app.note".into()),
            message: Some(initiate(&items).unwrap()),
            depth: Depth::Full,
        });
        fixture.check_exchange(request, |answer| matches!(answer, Message::Reconciled(_)));
    }
}

#[test]
fn a_want_withdraws_the_ticket_until_it_is_answered() {
    let mut fixture = Fixture::new();
    fixture.connect();
    let request = fixture.want();
    fixture.check_exchange(request, |answer| matches!(answer, Message::Versions(_)));
}

#[test]
fn a_want_file_withdraws_the_ticket_until_it_is_answered() {
    let mut fixture = Fixture::new();
    fixture.connect();
    let file = fixture.host.files.insert(&file_content(1_000, 1));
    let request = Message::WantFile(WantFile {
        id: 1.into(),
        file: file.id,
        selection: PartSelection::Chunks(0..=0),
    });
    fixture.check_exchange(request, |answer| matches!(answer, Message::FileDone(_)));
}

#[test]
fn no_ticket_is_issued_while_a_discarded_write_is_remembered() {
    let mut fixture = Fixture::new();
    fixture.host.options.expects_discards = true;
    fixture.restart();
    fixture.connect();
    fixture.host.room = StorageGrant::CHANGES;
    let write = fixture.founder.write(&Draft::first("b", "two"));
    fixture.host.push(PEER, &write);
    run_ready(&mut fixture.host);
    let outputs = fixture.host.take_outputs(PEER);
    assert_matches!(outputs[..], [Output::Withdrawal, Output::Credit]);

    fixture.host.receive_sync(PEER, fixture.want());
    run_ready(&mut fixture.host);
    fixture.host.now += 600_000;
    fixture.host.event(Event::Tick);
    run_ready(&mut fixture.host);
    assert!(!fixture.host.take_outputs(PEER).iter().any(is_ticket));

    fixture.host.room = StorageGrant::All;
    fixture.host.event(Event::RoomFreed);
    fixture.final_ticket();
}

#[test]
fn a_request_that_follows_a_reattachment_waits_for_the_access_check() {
    let mut fixture = Fixture::new();
    let ticket = fixture.connect();
    fixture.restart();
    // The check waits for this change to be committed.
    let change = fixture.founder.assign(&key(4).did(), "guest", true, &[]);
    fixture.host.push(FOUNDER, &change);
    fixture
        .host
        .run_except(|effect| matches!(effect, Effect::Commit { .. }));

    fixture.reattach(&ticket);
    fixture.host.receive_sync(PEER, fixture.want());
    run_ready(&mut fixture.host);
    let outputs = fixture.host.take_outputs(PEER);
    let is_answer = |message: &Message| matches!(message, Message::Versions(_));
    assert!(messages(&outputs).any(is_answer), "{outputs:?}");
}

#[test]
fn a_reader_whose_who_timed_out_is_served_after_a_reattachment() {
    let mut fixture = Fixture::new();
    // While a key change is due, a peer is held until its `who` arrives or times out.
    let removal = fixture.founder.remove(&key(3).did(), &[]);
    fixture.host.push(FOUNDER, &removal);
    run_ready(&mut fixture.host);
    let session = fixture.session;
    fixture.host.join_and_record(PEER, session, None);
    fixture.host.now += WHO_TIMEOUT_MS;
    fixture.host.event(Event::Tick);
    let ticket = fixture.final_ticket();

    fixture.restart();
    fixture.reattach(&ticket);
    run_ready(&mut fixture.host);
    let outputs = fixture.host.take_outputs(PEER);
    let is_hello = |message: &Message| matches!(message, Message::Hello(_));
    assert!(messages(&outputs).any(is_hello), "{outputs:?}");
}
