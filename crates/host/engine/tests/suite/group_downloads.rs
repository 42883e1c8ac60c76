//! A group's device downloads each record once, however long the access history is.

use engine::EngineConfig;
use minca_record::content_id::ContentId;
use minca_record::json::Object;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, version_id};
use testkit::sync_client::CopyKind;

use crate::support::client::Client;
use crate::support::host::Host;
use crate::support::host_and_signer;

/// Signs access changes in three collections, of which some are concurrent, with records between
/// them.
fn history(signer: &mut VersionSigner, changes: u8, random: &mut StdRng) -> Vec<Object> {
    let mut versions = Vec::new();
    let mut seen: Vec<ContentId> = Vec::new();
    let mut concurrent = Vec::new();
    for number in 0..changes {
        let other = key(10 + u64::from(number)).did();
        let change = match random.random_range(0..3) {
            0 => signer.open_invite(&[number; 32], "guest", &seen),
            1 => signer.revoke(&other, &seen),
            _ => signer.assign(&other, "guest", true, &seen),
        };
        concurrent.push(version_id(&change));
        versions.push(change);
        if random.random_bool(0.8) {
            seen = std::mem::take(&mut concurrent);
        }
        let name = format!("note{number}");
        versions.push(signer.write_with_seen(&Draft::first(&name, "one"), &seen));
    }
    versions
}

fn upload(host: &mut Host, versions: &[Object]) {
    for batch in versions.chunks(20) {
        host.receive_versions(1, batch);
        host.settle();
    }
    assert_eq!(host.rows.versions.len(), versions.len());
}

#[test]
fn a_new_or_returning_app_gets_each_version_once() {
    for seed in 0..12 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        let versions = history(&mut signer, random.random_range(8..20), &mut random);
        upload(&mut host, &versions);

        let mut app = Client::connect(&mut host, 2, seed % 2 == 0);
        app.set_copy(CopyKind::ALL[seed as usize % 3], &["app.note"]);
        let known = if seed < 6 {
            0
        } else {
            random.random_range(1..8)
        };
        versions[..known]
            .iter()
            .for_each(|version| app.store(version));
        app.run(&mut host, 3_000);

        assert_eq!(app.version_count(), versions.len(), "seed {seed}");
        assert_eq!(app.counters().duplicates, 0, "seed {seed}");
        assert!(app.is_synced(), "seed {seed}");
    }
}

#[test]
#[ignore = "slow: ./test core"]
fn a_history_of_several_reads_takes_as_many_round_trips_as_a_short_one() {
    for initiates in [false, true] {
        let round_trips = [3, 250].map(|changes| {
            let (mut host, mut signer) = host_and_signer(EngineConfig::default());
            let versions = history(&mut signer, changes, &mut StdRng::seed_from_u64(1));
            upload(&mut host, &versions);
            let mut app = Client::connect(&mut host, 2, initiates);
            let count = (1..20).find(|_| {
                app.round_trip(&mut host, 100);
                app.version_count() == versions.len()
            });
            assert_eq!(app.counters().duplicates, 0);
            count.unwrap()
        });
        assert!(round_trips[1] <= round_trips[0] + 1, "{round_trips:?}");
    }
}

#[test]
fn a_change_that_the_app_never_accepts_delays_no_other_record() {
    for initiates in [false, true] {
        let (mut host, mut signer) = host_and_signer(EngineConfig::default());
        let change = signer.assign(&key(10).did(), "guest", true, &[]);
        let record = signer.write(&Draft::first("note", "one"));
        upload(&mut host, &[change.clone(), record.clone()]);

        let mut app = Client::connect(&mut host, 2, initiates);
        app.refuse(&change);
        app.run(&mut host, 2_000);
        assert!(app.has(&record) && !app.has(&change));
        let before = app.counters().messages_received;
        app.run(&mut host, 20_000);
        assert_eq!(app.counters().messages_received, before);
    }
}
