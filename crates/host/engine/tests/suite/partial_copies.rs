//! A partial copy requests the gaps in writers' lines (05 §9). Those requests cause no loop, no
//! false confirmation and few duplicates.
#![allow(clippy::print_stdout, reason = "the counts show with --no-capture")]

use engine::{EngineConfig, Event, StorageGrant};
use minca_record::json::Object;
use testkit::shapes::Shape;
use testkit::signer::{Draft, VersionSigner, key, space, version_id};
use testkit::sync_client::{CopyKind, HEARTBEAT};

use crate::support::client::Client;
use crate::support::host::Host;

const WRITER: u64 = 1;
const DEVICE: u64 = 2;

/// A host that discarded one of a writer's versions and stored the next, and a new partial copy.
struct Gap {
    host: Host,
    discarded: Object,
    successor: Object,
    client: Client,
}

impl Gap {
    fn new(initiates: bool) -> Gap {
        let space = space(&[&key(WRITER), &key(DEVICE)], &[]);
        let mut host = Host::new(key(900).did(), &space);
        host.options.ceiling = Some(4 << 20);
        host.restart_expecting_discards(EngineConfig::default());
        let mut writer = VersionSigner::new(key(WRITER), &space);
        host.join(WRITER, writer.did);
        let [discarded, successor] =
            ["large", "small"].map(|name| writer.write(&Draft::first(name, "one")));
        for (version, room) in [
            (&discarded, StorageGrant::CHANGES),
            (&successor, StorageGrant::All),
        ] {
            host.room = room;
            host.push(WRITER, version);
            while host.step() {}
        }
        assert_eq!(host.acknowledged(WRITER), [version_id(&successor)]);
        let mut client = Client::connect(&mut host, DEVICE, initiates);
        client.set_copy(CopyKind::Partial, &["app.note"]);
        Gap {
            host,
            discarded,
            successor,
            client,
        }
    }

    /// Lets the partial copy push a record.
    fn write(&mut self) {
        let mut signer = VersionSigner::new(key(DEVICE), &self.host.space);
        self.client
            .write(&signer.write(&Draft::first("own", "one")));
    }
}

#[test]
fn a_gap_causes_at_most_three_answers_in_ten_seconds() {
    for initiates in [true, false] {
        let mut gap = Gap::new(initiates);
        let mut answers = Vec::new();
        for _ in 0..30 {
            let before = gap.client.counters().answers_received;
            gap.client.run(&mut gap.host, 10_000);
            answers.push(gap.client.counters().answers_received - before);
        }
        let case = format!("device initiates: {initiates}, {answers:?}");
        println!("{case}");
        assert!(gap.client.has(&gap.successor), "{case}");
        assert!(answers.iter().all(|count| *count <= 3), "{case}");
        assert!(gap.client.is_synced(), "{case}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_write_beside_a_gap_is_confirmed_only_if_it_was_stored() {
    for initiates in [true, false] {
        // The write follows each step of the first exchange, and the first heartbeats.
        for delay in (0..200)
            .step_by(10)
            .chain([1_000, HEARTBEAT, 2 * HEARTBEAT])
        {
            for (room, pending) in [(StorageGrant::CHANGES, 1), (StorageGrant::All, 0)] {
                let case = format!("device initiates: {initiates}, after {delay} ms, {room:?}");
                let mut gap = Gap::new(initiates);
                gap.host.room = room;
                gap.client.run(&mut gap.host, delay);
                // No host can stop an answer that is already in transit from confirming a write.
                gap.client.receive_all(&mut gap.host);
                gap.write();
                gap.client.run(&mut gap.host, 4 * HEARTBEAT);
                assert_eq!(gap.client.pending().len(), pending, "{case}");
                assert_eq!(gap.host.rows.versions.len(), 2 - pending, "{case}");
            }
        }
    }
}

#[test]
fn no_answer_about_a_gap_is_in_transit_when_a_write_is_discarded() {
    for initiates in [true, false] {
        for delay in (1_000..1_050).step_by(10) {
            let mut gap = Gap::new(initiates);
            gap.host.room = StorageGrant::CHANGES;
            gap.client.run(&mut gap.host, delay);
            gap.write();
            gap.client.run(&mut gap.host, 4 * HEARTBEAT);
            assert_eq!(
                gap.client.pending().len(),
                1,
                "device initiates: {initiates}, after {delay} ms"
            );
        }
    }
}

#[test]
fn a_gap_closes_when_the_host_has_room_again() {
    for initiates in [true, false] {
        let mut gap = Gap::new(initiates);
        gap.client.run(&mut gap.host, 2_000);
        gap.host.event(Event::RoomFreed);
        gap.host.push(WRITER, &gap.discarded);
        gap.client.run(&mut gap.host, 2_000);
        assert!(
            gap.client.has(&gap.discarded),
            "device initiates: {initiates}"
        );
        gap.client.run(&mut gap.host, 3 * HEARTBEAT);
        assert!(gap.client.is_synced(), "device initiates: {initiates}");
    }
}

#[test]
fn filling_a_gap_confirms_no_write_in_transit() {
    for initiates in [true, false] {
        let mut gap = Gap::new(initiates);
        gap.client.run(&mut gap.host, 2_000);
        gap.host.push(WRITER, &gap.discarded);
        while gap.host.step() {}
        gap.host.room = StorageGrant::CHANGES;
        gap.write();
        gap.client.run(&mut gap.host, 4 * HEARTBEAT);
        assert_eq!(
            gap.client.pending().len(),
            1,
            "device initiates: {initiates}"
        );
    }
}

#[test]
fn gaps_in_many_collections_do_not_block_the_download_of_another() {
    let collections = ["app.a", "app.b", "app.c", "app.d", "app.e", "app.f"];
    for initiates in [true, false] {
        let Gap {
            mut host,
            mut client,
            ..
        } = Gap::new(initiates);
        let mut writer = VersionSigner::new(key(WRITER), &host.space);
        for (index, collection) in collections.into_iter().enumerate() {
            let [_, successor] = [format!("lost{index}"), format!("kept{index}")].map(|name| {
                writer.write(&Draft {
                    collection,
                    ..Draft::first(&name, "one")
                })
            });
            host.push(WRITER, &successor);
            while host.step() {}
        }
        for count in [5, 6] {
            client.set_copy(CopyKind::Partial, &collections[..count]);
            client.run(&mut host, 20_000);
            assert_eq!(
                client.version_count(),
                count,
                "device initiates: {initiates}"
            );
        }
    }
}

/// Downloads a collection of 600 versions, with and without a possible ceiling.
fn check_download(shape: Shape) {
    let (space, versions) = shape.generate();
    let mut host = Host::new(key(900).did(), &space);
    host.join(WRITER, key(WRITER).did());
    for batch in versions.chunks(200) {
        host.receive_versions(WRITER, batch);
        host.settle();
    }
    let mut peer = DEVICE;
    for may_discard in [false, true] {
        if may_discard {
            host.restart_expecting_discards(EngineConfig::default());
        }
        for (initiates, known) in [(true, 0), (true, 10), (false, 0)] {
            peer += 1;
            let mut client = Client::connect(&mut host, peer, initiates);
            client.set_copy(CopyKind::Partial, &["app.c0"]);
            for version in &versions[..known] {
                client.store(version);
            }
            client.run(&mut host, 10_000);
            let counters = client.counters();
            let case =
                format!("device initiates: {initiates}, may discard: {may_discard}, {counters:?}");
            println!("{case}");
            assert_eq!(client.version_count(), 600, "{case}");
            assert!(counters.versions_received <= 630, "{case}");
            assert!(client.is_synced(), "{case}");
        }
    }
}

#[test]
fn a_partial_copy_receives_each_record_about_once() {
    check_download(Shape {
        records: 600,
        ..Shape::default()
    });
}

#[test]
#[ignore = "slow: ./test core"]
fn a_partial_copy_receives_each_edit_about_once() {
    check_download(Shape {
        records: 200,
        edits: 2,
        ..Shape::default()
    });
}
