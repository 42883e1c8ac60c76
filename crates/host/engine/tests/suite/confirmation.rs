//! A client never treats a write as stored if the host discarded it (05 §9).

use engine::{EngineConfig, StorageGrant};
use minca_record::json::Object;
use rows::{IngestMode, IngestPolicy};
use testkit::signer::{Draft, VersionSigner, to_stub, version_id};
use testkit::sync_client::CopyKind;

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_signer;

fn record(signer: &mut VersionSigner, collection: &str, name: &str) -> Object {
    signer.write(&Draft {
        collection,
        ..Draft::first(name, "one")
    })
}

/// A host that stored two records before its ingest was restricted.
fn restricted_host(room: StorageGrant, collection: &str) -> (Host, VersionSigner, [Object; 2]) {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let stored = ["a", "b"].map(|name| record(&mut signer, collection, name));
    host.receive_versions(1, &stored);
    host.settle();
    if room != StorageGrant::All {
        host.options.ceiling = Some(1 << 20);
        host.options.expects_discards = true;
    }
    host.restart_with_policy(
        IngestPolicy {
            is_carry_space: true,
            mode: IngestMode::SystemOnly,
        },
        host.node,
        EngineConfig::default(),
    );
    host.room = room;
    (host, signer, stored)
}

#[test]
fn a_discarded_write_stays_pending_and_is_not_resent() {
    let collection = "sys.pass";
    for initiates in [true, false] {
        let (mut host, mut signer, stored) = restricted_host(StorageGrant::CHANGES, collection);
        let mut client = Client::connect(&mut host, 2, initiates);
        client.write_offline(&record(&mut signer, collection, "offline"));
        client.run(&mut host, 1_000);
        assert!(stored.iter().all(|version| client.has(version)));
        assert!(!client.is_synced());
        client.write(&record(&mut signer, collection, "live"));
        client.run(&mut host, 120_000);
        assert_eq!((client.pending().len(), client.is_synced()), (2, false));
        assert_eq!(
            (
                client.counters().versions_uploaded,
                client.counters().versions_received
            ),
            (1, 2)
        );
        assert!(
            client.counters().messages_received < 40,
            "{}",
            client.counters().messages_received
        );
    }
}

#[test]
fn a_carry_space_confirms_only_system_collections() {
    for initiates in [true, false] {
        let (mut host, mut signer, _) = restricted_host(StorageGrant::All, "app.note");
        let mut client = Client::connect(&mut host, 2, initiates);
        let note = record(&mut signer, "app.note", "note");
        client.write(&note);
        client.write_offline(&record(&mut signer, "sys.pass", "pass"));
        client.run(&mut host, 120_000);
        assert_eq!(
            (client.pending(), client.counters().versions_uploaded),
            (&[version_id(&note)].into(), 1)
        );
    }
}

#[test]
fn a_reader_of_a_full_carry_space_becomes_synced() {
    for (initiates, known) in [(true, 0), (true, 1), (false, 0), (false, 1)] {
        let (mut host, _, stored) = restricted_host(StorageGrant::CHANGES, "sys.pass");
        let mut client = Client::connect(&mut host, 2, initiates);
        client.set_copy(CopyKind::Partial, &["sys.pass"]);
        stored[..known]
            .iter()
            .for_each(|version| client.store(version));
        client.run(&mut host, 10);
        client.want("sys.pass", &[version_id(&stored[1])]);
        client.run(&mut host, 1_000);
        assert!(client.is_synced() && stored.iter().all(|version| client.has(version)));
    }
}

#[test]
fn serving_a_want_does_not_confirm_the_discarded_write_of_a_cache() {
    for initiates in [true, false] {
        let (mut host, mut signer, stored) = restricted_host(StorageGrant::CHANGES, "sys.pass");
        let mut client = Client::connect(&mut host, 2, initiates);
        client.set_copy(CopyKind::Partial, &["sys.pass"]);
        client.run(&mut host, 1_000);
        client.write(&record(&mut signer, "sys.pass", "live"));
        client.want("sys.pass", &[version_id(&stored[0])]);
        client.run(&mut host, 1_000);
        assert_eq!(
            (client.pending().len(), client.counters().versions_received),
            (1, 3)
        );
    }
}

#[test]
fn a_full_carry_space_keeps_a_body_whose_successor_it_discards() {
    let (mut host, mut signer, stored) = restricted_host(StorageGrant::CHANGES, "sys.pass");
    host.join(1, signer.did);
    let edit = signer.write(&Draft::after(&stored[0], Some("two")));
    let last = signer.write(&Draft::after(&edit, Some("three")));
    host.receive_versions(1, &[to_stub(&edit), last]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 2);
}

#[test]
fn a_record_can_be_deleted_after_its_edit_was_discarded() {
    for initiates in [true, false] {
        let (mut host, mut signer, stored) = restricted_host(StorageGrant::CHANGES, "sys.pass");
        let mut client = Client::connect(&mut host, 2, initiates);
        let edit = signer.write(&Draft::after(&stored[0], Some("two")));
        client.write(&edit);
        client.run(&mut host, 1_000);
        client.store(&to_stub(&edit));
        client.write_offline(&signer.write(&Draft::after(&edit, None)));
        client.run(&mut host, 60_000);
        assert_eq!(host.rows.versions.len(), 4);
        assert!(client.pending().is_empty() && client.is_synced());
    }
}
