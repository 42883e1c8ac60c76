//! A client never counts a write as kept that the host discarded (05 §9).

use engine::EngineConfig;
use engine::rows::{Takes, Terms};
use minca_record::json::Object;
use minca_sync::message::Holds;
use testkit::pen::{Draft, Pen, id_of, stub_of};

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_pen;

const FULL_CARRY_SPACE: Takes = Takes::System {
    most_bytes: 0,
    bytes: 0,
};

fn record(pen: &mut Pen, collection: &str, name: &str) -> Object {
    pen.write(&Draft {
        collection,
        ..Draft::first(name, "one")
    })
}

/// A host that stored two records before its ingest was restricted.
fn restricted_host(takes: Takes, collection: &str) -> (Host, Pen, [Object; 2]) {
    let (mut host, mut pen) = host_and_pen(EngineConfig::default());
    let stored = ["a", "b"].map(|name| record(&mut pen, collection, name));
    host.hear_versions(1, &stored);
    host.settle();
    let is_carry_space = takes != Takes::Frozen;
    host.restart_on(
        Terms {
            is_carry_space,
            takes,
        },
        host.node,
        EngineConfig::default(),
    );
    (host, pen, stored)
}

#[test]
fn a_discarded_write_stays_pending_and_is_not_resent() {
    for (takes, collection) in [(Takes::Frozen, "app.note"), (FULL_CARRY_SPACE, "sys.pass")] {
        for initiates in [true, false] {
            let (mut host, mut pen, stored) = restricted_host(takes, collection);
            let mut client = Client::connect(&mut host, 2, initiates);
            client.write_offline(&record(&mut pen, collection, "offline"));
            client.run(&mut host, 1_000);
            assert!(stored.iter().all(|version| client.has(version)));
            assert!(!client.is_synced);
            client.write(&record(&mut pen, collection, "live"));
            client.run(&mut host, 120_000);
            assert_eq!((client.pending.len(), client.is_synced), (2, false));
            assert_eq!((client.versions_sent, client.versions_received), (1, 2));
            assert!(
                client.messages_received < 40,
                "{}",
                client.messages_received
            );
        }
    }
}

#[test]
fn a_carry_space_confirms_only_system_collections() {
    for initiates in [true, false] {
        let takes = Takes::System {
            most_bytes: 1 << 20,
            bytes: 0,
        };
        let (mut host, mut pen, _) = restricted_host(takes, "app.note");
        let mut client = Client::connect(&mut host, 2, initiates);
        let note = record(&mut pen, "app.note", "note");
        client.write(&note);
        client.write_offline(&record(&mut pen, "sys.pass", "pass"));
        client.run(&mut host, 120_000);
        assert_eq!(
            (client.pending, client.versions_sent),
            ([id_of(&note)].into(), 1)
        );
    }
}

#[test]
fn a_reader_of_a_frozen_space_becomes_synced() {
    for (initiates, known) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let (mut host, _, stored) = restricted_host(Takes::Frozen, "app.note");
        let mut client = Client::connect(&mut host, 2, initiates);
        client.holds = Holds::Only(["app.note".into()].into());
        stored[..known].iter().for_each(|it| client.store(it));
        client.run(&mut host, 10);
        client.want("app.note", &[id_of(&stored[1])]);
        client.run(&mut host, 1_000);
        assert!(client.is_synced && stored.iter().all(|it| client.has(it)));
    }
}

#[test]
fn serving_a_want_does_not_confirm_the_discarded_write_of_a_cache() {
    for initiates in [true, false] {
        let (mut host, mut pen, stored) = restricted_host(Takes::Frozen, "app.note");
        let mut client = Client::connect(&mut host, 2, initiates);
        client.holds = Holds::Only(["app.note".into()].into());
        client.run(&mut host, 1_000);
        client.write(&record(&mut pen, "app.note", "live"));
        client.want("app.note", &[id_of(&stored[0])]);
        client.run(&mut host, 1_000);
        assert_eq!((client.pending.len(), client.versions_received), (1, 3));
    }
}

#[test]
fn a_record_can_be_deleted_after_its_edit_was_discarded() {
    for initiates in [true, false] {
        let (mut host, mut pen, stored) = restricted_host(Takes::Frozen, "app.note");
        let mut client = Client::connect(&mut host, 2, initiates);
        let edit = pen.write(&Draft::after(&stored[0], Some("two")));
        client.write(&edit);
        client.run(&mut host, 1_000);
        client.store(&stub_of(&edit));
        client.write_offline(&pen.write(&Draft::after(&edit, None)));
        client.run(&mut host, 60_000);
        assert_eq!(host.rows.versions.len(), 4);
        assert!(client.pending.is_empty() && client.is_synced);
    }
}
