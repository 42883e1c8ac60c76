//! Property test: with concurrent access changes, any arrival order and a failing store, the final
//! rows and verdicts match those of in-order delivery.

use crate::support::host::Host;
use engine::{EngineConfig, Event, Metric, PeerId, StoreFailure, Verdict};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::did::Did;
use minca_record::json::{Object, Value};
use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use testkit::signer::{Draft, VersionSigner, key, private_space, to_stub, version_id};

/// A generated history of a space, in the order it was written.
struct Scenario {
    space: Constitution,
    /// The founder, three guests, and a stranger who is never assigned a role.
    signers: Vec<VersionSigner>,
    changes: Vec<ContentId>,
    records: Vec<Object>,
    versions: Vec<Object>,
}

const FOUNDER: usize = 0;
const GUESTS: std::ops::Range<usize> = 1..4;

impl Scenario {
    fn new() -> Scenario {
        let keys: Vec<_> = (1..6).map(key).collect();
        let space = private_space(&[&keys[FOUNDER]], &[&keys[1]], &key(50).did());
        Scenario {
            signers: keys
                .into_iter()
                .map(|key| VersionSigner::new(key, &space))
                .collect(),
            space,
            changes: Vec::new(),
            records: Vec::new(),
            versions: Vec::new(),
        }
    }

    /// Generates about as many access changes as records. Only the founder defines collections:
    /// with a definition that can be struck later, a refusal would depend on arrival order (03 §5.2
    /// step 9 evaluates `at(seen)`).
    fn random(rng: &mut StdRng, length: usize) -> Scenario {
        let mut scenario = Scenario::new();
        for index in 0..length {
            let version = scenario.next_version(rng, index as u64);
            scenario.versions.push(version);
        }
        scenario
    }

    /// A random `seen` list, as written by an author who knows only some of the changes.
    fn seen(&self, rng: &mut StdRng) -> Vec<ContentId> {
        let newest = self.changes.len().saturating_sub(rng.random_range(0..6));
        let mut seen = self.changes[..newest].to_vec();
        if rng.random_bool(0.5) {
            seen.shuffle(rng);
        } else {
            seen.reverse();
        }
        seen.truncate(rng.random_range(0..4));
        seen
    }

    fn next_version(&mut self, rng: &mut StdRng, index: u64) -> Object {
        let seen = self.seen(rng);
        let guest = rng.random_range(GUESTS);
        let did: Did = self.signers[guest].did;
        let founder = &mut self.signers[FOUNDER];
        let change = match rng.random_range(0..14) {
            0 | 1 => founder.assign(&did, "guest", true, &seen),
            2 => founder.assign(&did, "guest", false, &seen),
            3 => founder.remove(&did, &seen),
            4 => self.signers[guest].remove(&did, &seen),
            5 => self.signers[guest].change_key(&key(60 + index).did(), &seen),
            6 => {
                let rules = match rng.random_range(0..3) {
                    0 => Object::new(),
                    1 => Object::from([("final", true)]),
                    _ => Object::from([("fixed", Value::from(vec!["text".into()]))]),
                };
                let body = Object::from([
                    ("name", Value::from("app.note")),
                    ("version", 1u32.into()),
                    ("schema", Object::new().into()),
                    ("rules", rules.into()),
                ]);
                founder.define("app.note", body, &seen)
            }
            _ => return self.record(rng, index, &seen),
        };
        self.changes.push(version_id(&change));
        change
    }

    fn record(&mut self, rng: &mut StdRng, index: u64, seen: &[ContentId]) -> Object {
        let author = rng.random_range(0..self.signers.len());
        let prev = self.records.choose(rng).cloned();
        let prev = prev.filter(|_| rng.random_bool(0.6));
        let text = ["one", "two", "three"].choose(rng).copied();
        let name = format!("r{index}");
        let draft = match &prev {
            Some(prev) => Draft::after(prev, text.filter(|_| rng.random_bool(0.8))),
            None => Draft::first(&name, text.unwrap_or_default()),
        };
        let draft = Draft {
            retain: rng.random_bool(0.4),
            second: index,
            ..draft
        };
        let version = self.signers[author].write_with_seen(&draft, seen);
        self.records.push(version.clone());
        version
    }
}

fn node() -> Did {
    key(900).did()
}

/// Sends versions one by one from a new peer. Returns the verdicts that each one produced.
fn send_each(host: &mut Host, peer: u64, versions: &[Object]) -> Vec<Vec<Verdict>> {
    host.join(peer, key(300 + peer).did());
    let mut all_verdicts = Vec::new();
    for version in versions {
        host.metrics.clear();
        host.receive_versions(peer, std::slice::from_ref(version));
        host.settle();
        host.take_sent(peer);
        all_verdicts.push(verdicts(host));
    }
    all_verdicts
}

fn verdicts(host: &Host) -> Vec<Verdict> {
    let verdicts = host.metrics.iter().filter_map(|metric| match metric {
        Metric::Judged(verdict) => Some(*verdict),
        _ => None,
    });
    verdicts.collect()
}

/// The stored state: versions and their bodies, record heads and the read key.
fn snapshot(host: &Host) -> impl PartialEq + std::fmt::Debug + use<> {
    let versions = host.rows.versions.values();
    let versions: Vec<_> = versions.map(|row| (row.id, row.body.clone())).collect();
    let read_key = host.rows.read_key.or(host.rows.first_read_key);
    (versions, host.rows.records.clone(), read_key)
}

/// The scenario's versions plus stubs of some that `reference` stored. Refused versions get no
/// stub: a stub passes rules that read the body, so it could be stored (03 §5.2 step 11).
fn with_stubs(scenario: &Scenario, reference: &Host, rng: &mut StdRng) -> Vec<Object> {
    let mut versions = scenario.versions.clone();
    for record in &scenario.records {
        let is_stored = reference.rows.versions.contains_key(&version_id(record));
        let may_be_stub = record.contains("body") && !record.contains("retain");
        if is_stored && may_be_stub && rng.random_bool(0.3) {
            versions.push(to_stub(record));
        }
    }
    versions
}

/// Delivers versions in random order and batches, with random disconnects and host restarts.
fn deliver_randomly(
    host: &mut Host,
    config: &EngineConfig,
    mut versions: Vec<Object>,
    rng: &mut StdRng,
) {
    versions.shuffle(rng);
    let mut peer = 1;
    host.join(peer, key(200 + peer).did());
    while !versions.is_empty() {
        let count = rng.random_range(1..8).min(versions.len());
        let batch: Vec<Object> = versions.drain(..count).collect();
        host.receive_versions(peer, &batch);
        for _ in 0..rng.random_range(0..12) {
            if !host.step()
                && let Some(wake) = host.engine.next_wake()
            {
                host.now = host.now.max(wake);
                host.event(Event::Tick);
            }
        }
        match rng.random_range(0..12) {
            0 => host.restart(node(), config.clone()),
            1 | 2 => host.event(Event::PeerLeft { peer: PeerId(peer) }),
            _ => continue,
        }
        peer += 1;
        host.join(peer, key(200 + peer % 3).did());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 120, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn rows_and_verdicts_are_independent_of_order_and_failures(
        seed in any::<u64>(),
        length in 1usize..40,
        replay_steps in prop_oneof![1u64..200, Just(200_000)],
        versions_per_commit in 1usize..9,
        fail_one_in in prop_oneof![Just(None), (2u32..8).prop_map(Some)],
        persist_on_failure in any::<bool>(),
        is_transient in any::<bool>(),
    ) {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut scenario = Scenario::random(&mut rng, length);
        let mut reference = Host::new(node(), &scenario.space);
        send_each(&mut reference, 1, &scenario.versions);

        let config = EngineConfig {
            replay_steps,
            versions_per_commit,
            first_bodies_per_read: 2,
            ..EngineConfig::default()
        };
        let mut host = Host::with_config(node(), &scenario.space, config.clone());
        host.shuffle(seed);
        host.fail_one_in = fail_one_in;
        host.persist_on_failure = persist_on_failure;
        host.failure = if is_transient { StoreFailure::Unavailable } else { StoreFailure::Conflict };
        let versions = with_stubs(&scenario, &reference, &mut rng);
        deliver_randomly(&mut host, &config, versions, &mut rng);
        host.fail_one_in = None;
        host.settle();
        // Resend everything to a healthy store, as a later sync would, to recover versions that
        // were dropped or lost in a restart.
        send_each(&mut host, 1_000, &scenario.versions);
        prop_assert_eq!(snapshot(&host), snapshot(&reference));
        let handled = host.handled_by_peer.get(&PeerId(1_000)).copied();
        prop_assert_eq!(handled, Some(scenario.versions.len()), "credit is returned for every message");
        if let Some(read_key) = host.read_key {
            prop_assert_eq!(Some(read_key), host.rows.read_key);
        }

        // New versions get the same verdicts from this host, from one reopened on its store, and
        // from the in-order reference.
        let probes: Vec<Object> = (0..12)
            .map(|n| {
                let seen = scenario.seen(&mut rng);
                scenario.record(&mut rng, 1_000 + n, &seen)
            })
            .collect();
        let mut reopened = Host::new(node(), &scenario.space);
        reopened.rows = host.rows.clone();
        reopened.restart(node(), EngineConfig::default());
        let expected = send_each(&mut host, 1_001, &probes);
        prop_assert_eq!(&expected, &send_each(&mut reopened, 1_001, &probes));
        prop_assert_eq!(&expected, &send_each(&mut reference, 1_001, &probes));
    }
}
