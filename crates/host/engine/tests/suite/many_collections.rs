//! A simulation of spaces whose collections exceed one hello, with restores and lost connections.
//! Holdfast's client is level only when nothing is missing, and the app converges and falls quiet.

use engine::{EngineConfig, Event, Millis, PeerId, PeerMessage};
use minca_client::advanced::identity::randomness::SeededRandomness;
use minca_client::advanced::replica::Replica;
use minca_client::advanced::storage::local_store::LocalStore;
use minca_client::advanced::sync::SyncStatus;
use minca_client::{Account, Space};
use minca_record::json::{self, Object};
use minca_sync::message::{Extent, Hello, Holds, Message, write_versions};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space, text, version_id};
use testkit::sync_client::{CopyKind, HEARTBEAT};

use crate::restoring::{restore, run_replica};
use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::responder::{did_after, hello};

/// The time within which a sync must succeed once the restore has ended.
const DEADLINE: Millis = 60_000;

/// One record in each of `count` collections, whose names have about `name_bytes`.
fn records(count: usize, name_bytes: usize) -> Vec<Object> {
    let mut signer = VersionSigner::new(key(1), &space(&[&key(1)], &[]));
    let sign = |number: usize| {
        signer.write(&Draft {
            collection: &format!("app.c{number:05}{}", "x".repeat(name_bytes)),
            ..Draft::first(&format!("note{number}"), "one")
        })
    };
    (0..count).map(sign).collect()
}

fn replica_with(versions: &[Object]) -> Replica {
    let mut randomness = Box::new(SeededRandomness::new(1));
    let device = Account::from_seed([5; 16]).new_device(&mut *randomness);
    let space = Space::with_keys(space(&[&key(1)], &[]), []);
    let mut replica = Replica::new(space, device.unwrap(), LocalStore::in_memory(), randomness);

    let source = key(3).did();
    replica.on_connected(source);
    for batch in versions.chunks(200) {
        let batch: Vec<_> = batch.iter().map(Object::ordered).collect();
        let mut message = Vec::new();
        write_versions(&mut message, None, batch.iter().map(Vec::as_slice));
        let payload = json::from_slice(&message, json::MAX_MESSAGE_DEPTH).unwrap();
        replica.on_message(source, payload).unwrap();
    }
    replica.sync_mut().on_disconnected(source);
    assert_eq!(replica.store().len(), versions.len());
    replica
}

#[test]
fn small_collections_share_reads_and_commits() {
    let versions = records(300, 0);
    for device_initiates in [true, false] {
        for is_upload in [true, false] {
            let mut replica = replica_with(if is_upload { &versions } else { &[] });
            let did = replica.device().did();
            let mut host = Host::new(did_after(did, device_initiates), &space(&[&key(1)], &[]));
            if !is_upload {
                host.join(2, key(1).did());
                for batch in versions.chunks(200) {
                    host.receive_versions(2, batch);
                }
                host.settle();
                host.event(Event::PeerLeft { peer: PeerId(2) });
                host.sent.clear();
            }

            let before = host.reads + host.commits;
            host.join(1, did);
            let effects = replica.on_connected(host.node);
            run_replica(&mut host, &mut replica, effects, 3_000);
            let operations = host.reads + host.commits - before;

            let case = format!("device initiates: {device_initiates}, upload: {is_upload}");
            assert_eq!(replica.sync().status(&host.node), SyncStatus::Level);
            assert_eq!(replica.store().len(), versions.len(), "{case}");
            assert_eq!(host.rows.versions.len(), versions.len(), "{case}");
            assert!(operations <= 30, "{operations} operations, {case}");
        }
    }
}

/// Who has which versions at the start, and what goes wrong.
#[derive(Clone, Copy, Debug)]
struct Scenario {
    device_initiates: bool,
    has_subscriptions: bool,
    /// The device has the versions before this index.
    device_until: usize,
    /// The host or its bucket has the versions from this index.
    host_from: usize,
    /// The duration of a restore that starts from an empty database.
    restore_millis: Option<Millis>,
    /// When the device loses its connection, and dials again.
    redial_at: Option<Millis>,
}

impl Scenario {
    fn random(rng: &mut StdRng, count: usize) -> Scenario {
        let device_until = [0, rng.random_range(0..count), count][rng.random_range(0..3)];
        Scenario {
            device_initiates: rng.random(),
            has_subscriptions: rng.random(),
            device_until,
            host_from: [0, rng.random_range(0..=device_until), device_until]
                [rng.random_range(0..3)],
            restore_millis: rng.random_bool(0.6).then(|| rng.random_range(1..100) * 50),
            redial_at: rng.random_bool(0.3).then(|| rng.random_range(1..40) * 50),
        }
    }

    /// Returns the host, and the segments that its restore has yet to load.
    fn host<'a>(
        &self,
        node: minca_record::did::Did,
        versions: &'a [Object],
    ) -> (Host, Vec<&'a [Object]>) {
        let config = EngineConfig {
            // Smaller than two pages.
            max_backlog_bytes: 1_500_000,
            ..EngineConfig::default()
        };
        let mut host = Host::with_config(node, &space(&[&key(1)], &[]), config.clone());
        if self.has_subscriptions {
            host.restart_expecting_discards(config);
        }
        let size = (versions.len() / 4).min(200);
        let mut segments: Vec<_> = versions[self.host_from..].chunks(size).collect();
        host.event(Event::RestoreStarted);
        if self.restore_millis.is_none() {
            self.advance_restore(&mut host, &mut segments, 0);
        }
        (host, segments)
    }

    /// Loads the segments that are due after `elapsed`.
    fn advance_restore(&self, host: &mut Host, segments: &mut Vec<&[Object]>, elapsed: Millis) {
        let Some(remaining) = self.restore_millis.unwrap_or(0).checked_sub(elapsed) else {
            return;
        };
        while segments.len() as Millis * 200 > remaining {
            restore(host, segments.pop().unwrap());
        }
        if remaining == 0 {
            host.event(Event::RestoreComplete);
        }
    }
}

/// Syncs Holdfast's client until it is level, which it must not be before both sides have all
/// `versions`. Then syncs again, with nothing to do.
fn check_client(versions: &[Object], scenario: Scenario) {
    let mut replica = replica_with(&versions[..scenario.device_until]);
    let did = replica.device().did();
    let (mut host, mut segments) =
        scenario.host(did_after(did, scenario.device_initiates), versions);
    let connect = |host: &mut Host, replica: &mut Replica| {
        host.event(Event::PeerLeft { peer: PeerId(1) });
        while host.step() {}
        host.sent.clear();
        host.join(1, did);
        replica.on_connected(host.node)
    };

    let mut effects = connect(&mut host, &mut replica);
    let mut elapsed = 0;
    while replica.sync().status(&host.node) != SyncStatus::Level {
        elapsed += 50;
        assert!(
            elapsed < scenario.restore_millis.unwrap_or(0) + DEADLINE,
            "{:?} with {} versions and {} at the host, {scenario:?}",
            replica.sync().status(&host.node),
            replica.store().len(),
            host.rows.versions.len(),
        );
        scenario.advance_restore(&mut host, &mut segments, elapsed);
        if scenario.redial_at == Some(elapsed) {
            effects = connect(&mut host, &mut replica);
        }
        run_replica(&mut host, &mut replica, std::mem::take(&mut effects), 50);
    }
    assert_eq!(replica.store().len(), versions.len(), "{scenario:?}");
    assert_eq!(host.rows.versions.len(), versions.len(), "{scenario:?}");

    let effects = connect(&mut host, &mut replica);
    let runs_read = host.runs_read;
    let sent = run_replica(&mut host, &mut replica, effects, 1_000);
    let names = versions.iter().map(|version| text(version, "collection"));
    let list_bytes: usize = names.map(|name| name.len() + 40).sum();
    assert_eq!(
        replica.sync().status(&host.node),
        SyncStatus::Level,
        "{scenario:?}"
    );
    assert!(
        sent < 2 * list_bytes + 1_000,
        "sent {sent} bytes, {scenario:?}"
    );
    assert_eq!(host.runs_read, runs_read, "{scenario:?}");
}

/// Syncs the app, which has more collections than it can read in a hello, or gets that many.
fn check_app(versions: &[Object], scenario: Scenario) {
    let (mut host, mut segments) = scenario.host(key(900).did(), versions);
    let mut app = Client::connect(&mut host, 1, scenario.device_initiates);
    for version in &versions[..scenario.device_until] {
        app.write_offline(version);
    }
    app.step_millis = 50;
    for elapsed in (50..3 * HEARTBEAT).step_by(50) {
        scenario.advance_restore(&mut host, &mut segments, elapsed);
        app.step(&mut host);
        app.send_all(&mut host);
        while host.step() {}
    }
    assert_eq!(app.version_count(), versions.len(), "{scenario:?}");
    assert_eq!(host.rows.versions.len(), versions.len(), "{scenario:?}");

    let received = app.counters().messages_received;
    let reads = host.reads;
    app.step_millis = 1_000;
    app.run(&mut host, 20 * HEARTBEAT);
    assert_eq!(
        (app.counters().messages_received, host.reads),
        (received, reads),
        "{scenario:?}"
    );
}

fn check_seeds(versions: &[Object], seeds: u64, check: fn(&[Object], Scenario)) {
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed + versions.len() as u64);
        check(versions, Scenario::random(&mut rng, versions.len()));
    }
}

/// A download during a restore, and an upload to an empty host, in either order of the DIDs.
fn check_both_directions(versions: &[Object], check: fn(&[Object], Scenario)) {
    for (device_initiates, is_upload) in
        [(true, true), (true, false), (false, true), (false, false)]
    {
        let split = if is_upload { versions.len() } else { 0 };
        let scenario = Scenario {
            device_initiates,
            has_subscriptions: true,
            device_until: split,
            host_from: split,
            restore_millis: (!is_upload).then_some(3_000),
            redial_at: None,
        };
        check(versions, scenario);
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn the_client_is_level_only_when_complete_with_hellos_of_several_pages() {
    check_seeds(&records(24, 100_000), 12, check_client);
}

#[test]
#[ignore = "slow: ./test core"]
fn the_client_is_level_only_when_complete_with_1100_collections() {
    check_seeds(&records(1_100, 0), 6, check_client);
}

#[test]
#[ignore = "slow"]
fn the_client_syncs_1100_collections_with_long_names() {
    check_both_directions(&records(1_100, 8_600), check_client);
}

#[test]
#[ignore = "slow"]
fn the_client_syncs_5000_collections() {
    check_both_directions(&records(5_000, 0), check_client);
}

#[test]
#[ignore = "slow: ./test core"]
fn the_app_converges_and_falls_quiet_with_1001_collections() {
    check_seeds(&records(1_001, 0), 6, check_app);
}

#[test]
#[ignore = "slow"]
fn the_app_syncs_5000_collections() {
    check_both_directions(&records(5_000, 0), check_app);
}

/// Connects a peer that sends `hello`, or none. Returns the hellos that it gets within 11 s.
fn greeting(host: &mut Host, peer: u64, hello: Option<Hello>) -> Vec<Hello> {
    host.join(peer, did_after(host.node, false));
    if let Some(hello) = hello {
        host.receive_sync(peer, Message::Hello(hello));
    }
    host.now += 11_000;
    host.event(Event::Tick);
    let as_hello = |message| match message {
        PeerMessage::Sync(Message::Hello(hello)) if !hello.reply => Some(hello),
        _ => None,
    };
    host.take_sent(peer)
        .into_iter()
        .filter_map(as_hello)
        .collect()
}

#[test]
#[ignore = "slow: ./test core"]
fn each_kind_of_peer_gets_a_list_that_it_can_read() {
    let versions = records(1_200, 0);
    let mut host = Host::new(key(900).did(), &space(&[&key(1)], &[]));
    versions
        .chunks(200)
        .for_each(|segment| restore(&mut host, segment));
    let Message::Hello(app) = hello(&[], false) else {
        unreachable!()
    };
    let client = Hello {
        checks_files: true,
        extent: Extent::WHOLE,
        ..app.clone()
    };
    let partial_client = Hello {
        holds: Holds::Only(["app.c00007".into()].into()),
        ..client.clone()
    };

    // This ticket was issued before the peer's first hello.
    let ticket = br#"{"checksFiles":false,"lastRequest":0,"shallow":false,"who":"anonymous"}"#;
    host.event(Event::PeerJoined {
        peer: PeerId(9),
        did: did_after(host.node, false),
        read_key: None,
        address: 9,
        ticket: engine::Ticket::decode(ticket).map(Box::new),
    });
    let opening = Hello {
        extent: Extent::Excerpt,
        ..client.clone()
    };
    host.receive_sync(9, Message::Hello(opening));
    std::assert_matches!(
        &host.take_sent(9)[..],
        [PeerMessage::Sync(Message::Hello(hello))] if hello.sums.len() == 1_200
    );

    let cases = [
        (None, &[(1_000, Extent::Excerpt)][..]),
        (Some(app), &[]),
        (Some(client), &[(1_200, Extent::WHOLE)]),
        (Some(partial_client), &[(1, Extent::WHOLE)]),
    ];
    for (peer, (hello, expected)) in (1..).zip(cases) {
        let hellos = greeting(&mut host, peer, hello);
        let lists: Vec<_> = hellos
            .iter()
            .map(|hello| (hello.sums.len(), hello.extent))
            .collect();
        assert_eq!(lists, expected, "peer {peer}");
    }

    for (peer, initiates) in [(10, true), (11, false)] {
        let mut app = Client::connect(&mut host, peer, initiates);
        app.set_copy(CopyKind::Partial, &["app.c01100"]);
        app.run(&mut host, 10_000);
        assert!(app.is_synced() && app.has_id(&version_id(&versions[1_100])));
    }
}
