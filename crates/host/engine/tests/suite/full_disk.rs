//! On a full disk, a space's deletions pass the writes that wait for room.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, space, version_id};

use crate::support::host::Host;

#[test]
fn deletions_that_free_a_body_are_stored_and_the_rest_follows_when_there_is_room() {
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let space = space(&[&key(1)], &[]);
        let mut host = Host::new(key(900).did(), &space);
        let mut signer = VersionSigner::new(key(1), &space);
        host.shuffle(seed);
        for peer in [1, 2] {
            host.join(peer, signer.did);
        }
        let records: Vec<_> = (0..8)
            .map(|number| signer.write(&Draft::first(&format!("r{number}"), "one")))
            .collect();
        host.receive_versions(1, &records);
        host.settle();
        host.take_sent(1);

        let mut passing = BTreeSet::new();
        let mut messages = vec![vec![signer.write(&Draft::first("new", "waits"))]];
        for record in &records {
            let edit = signer.write(&Draft::after(record, Some("two")));
            messages.push(match rng.random_range(0..4) {
                0 => vec![edit],
                // The deletion needs the edit, which has no room.
                1 => vec![edit.clone(), signer.write(&Draft::after(&edit, None))],
                _ => {
                    let deletion = signer.write(&Draft::after(record, None));
                    passing.insert(version_id(&deletion));
                    vec![deletion]
                }
            });
        }
        messages.shuffle(&mut rng);

        host.is_disk_full = true;
        for message in &messages {
            host.receive_versions(rng.random_range(1..=2), message);
            if rng.random() {
                host.run_for(1_000);
            }
        }
        host.run_for(30_000);
        let acknowledged = |host: &mut Host| -> BTreeSet<_> {
            [1, 2]
                .into_iter()
                .flat_map(|peer| host.acknowledged(peer))
                .collect()
        };
        assert_eq!(acknowledged(&mut host), passing, "seed {seed}");
        assert_eq!(host.rows.versions.len(), records.len() + passing.len());

        host.is_disk_full = false;
        host.settle();
        let all: BTreeSet<_> = messages.iter().flatten().map(version_id).collect();
        assert_eq!(acknowledged(&mut host), &all - &passing, "seed {seed}");
        assert_eq!(host.rows.versions.len(), records.len() + all.len());
    }
}
