//! Storage limits: the payers' ceiling, the size of a history, and the allowance for non-members.

use engine::{EngineConfig, Event, StorageGrant};
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use testkit::signer::{Draft, VersionSigner, key, space, to_stub, version_id};

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_signer;

/// Its allowance for non-members is 64 KiB.
const CEILING: u64 = 64 << 20;

fn send(host: &mut Host, peer: u64, version: &Object) -> bool {
    host.receive_versions(peer, std::slice::from_ref(version));
    host.settle();
    host.rows.versions.contains_key(&version_id(version))
}

fn large_definition(signer: &mut VersionSigner, number: usize, seen: &[ContentId]) -> Object {
    let body = Object::from([("padding", "x".repeat(40_000))]);
    signer.define(&format!("app.c{number}"), body, seen)
}

#[test]
fn a_write_at_the_ceiling_stays_pending_until_there_is_room() {
    for initiates in [true, false] {
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        host.options.ceiling = Some(CEILING);
        host.restart_expecting_discards(EngineConfig::default());
        host.join(1, signer.did);
        let stored = signer.write(&Draft::first("stored", "one"));
        assert!(send(&mut host, 1, &stored));
        host.room = StorageGrant::CHANGES;
        let mut client = Client::connect(&mut host, 2, initiates);
        client.write_offline(&signer.write(&Draft::first("offline", "one")));
        client.run(&mut host, 1_000);
        client.write(&signer.write(&Draft::first("live", "one")));
        client.run(&mut host, 120_000);
        assert!(client.has(&stored), "reads continue");
        assert_eq!(
            (
                client.pending().len(),
                client.is_synced(),
                host.rows.versions.len()
            ),
            (2, false, 1)
        );
        assert!(
            client.counters().versions_uploaded <= 4,
            "{} were sent",
            client.counters().versions_uploaded
        );

        host.room = StorageGrant::All;
        host.event(Event::RoomFreed);
        client.run(&mut host, 60_000);
        assert_eq!(
            (
                client.pending().len(),
                client.is_synced(),
                host.rows.versions.len()
            ),
            (0, true, 3)
        );
    }
}

#[test]
fn deletes_and_small_access_changes_continue_at_the_ceiling() {
    let (mut host, mut signer) = host_and_signer(EngineConfig::default());
    let first = signer.write(&Draft::first("a", "one"));
    assert!(send(&mut host, 1, &first));
    host.room = StorageGrant::CHANGES;
    let edit = signer.write(&Draft::after(&first, Some("two")));
    assert!(
        !send(&mut host, 1, &to_stub(&edit)),
        "it would supersede the only stored body"
    );
    let delete = signer.write(&Draft::after(&edit, None));
    host.receive_versions(1, &[to_stub(&edit), delete]);
    host.settle();
    assert_eq!(host.rows.versions.len(), 3);
    assert!(send(&mut host, 1, &signer.remove(&key(2).did(), &[])));
    assert!(!send(&mut host, 1, &large_definition(&mut signer, 0, &[])));
}

#[test]
fn a_history_stops_growing_before_it_is_too_large_to_open() {
    const LIMIT: usize = 400_000;
    let (mut host, mut signer) = host_and_signer(EngineConfig {
        history_bytes: LIMIT,
        ..EngineConfig::default()
    });
    let stored =
        (0..20).filter(|number| send(&mut host, 1, &large_definition(&mut signer, *number, &[])));
    assert_eq!(stored.count(), 9);
    assert!(host.engine.resident_memory() <= LIMIT);
    assert!(send(&mut host, 1, &signer.remove(&key(2).did(), &[])));
}

#[test]
fn a_removed_member_can_store_only_a_small_unbilled_amount() {
    let owner = key(1);
    let guest = key(2);
    let space = space(&[&owner], &[&guest]);
    for are_changes in [false, true] {
        let mut host = Host::new(key(900).did(), &space);
        host.options.ceiling = Some(CEILING);
        host.join(1, owner.did());
        assert!(send(
            &mut host,
            1,
            &VersionSigner::new(owner.clone(), &space).remove(&guest.did(), &[])
        ));
        host.join(2, guest.did());
        let mut signer = VersionSigner::new(guest.clone(), &space);
        let text = "x".repeat(40_000);
        let versions = [0, 1, 2, 3].map(|number| {
            if are_changes {
                large_definition(&mut signer, number, &[])
            } else {
                signer.write(&Draft::first(&format!("r{number}"), &text))
            }
        });
        let stored = versions
            .each_ref()
            .map(|version| send(&mut host, 2, version));
        assert_eq!(
            stored,
            [true, false, false, false],
            "changes: {are_changes}"
        );
        assert_eq!(host.rows.unbilled.outsiders / 10_000, 4);
        assert!(
            send(&mut host, 1, &versions[1]),
            "a member may still send it"
        );
    }
}

#[test]
fn only_the_waiting_versions_of_members_count_toward_the_ceiling() {
    let (mut host, mut member) = host_and_signer(EngineConfig::default());
    host.options.ceiling = Some(CEILING);
    host.join(2, key(2).did());
    let missing = [ContentId::of(b"missing")];
    let text = "x".repeat(20_000);
    let mut stranger = VersionSigner::new(key(2), &host.space);
    for number in 0..10 {
        let name = format!("r{number}");
        send(
            &mut host,
            2,
            &stranger.write_with_seen(&Draft::first(&name, &text), &missing),
        );
    }
    assert!(host.rows.waiting.len() <= 3);
    assert_eq!(host.rows.unbilled.waiting, 0);
    send(
        &mut host,
        1,
        &member.write_with_seen(&Draft::first("own", &text), &missing),
    );
    assert_eq!(host.rows.unbilled.waiting / 10_000, 2);
}
