//! Ingesting access changes, and their effect on later versions and on the read key.

use crate::support::host::Host;
use engine::{EngineConfig, Metric, StoreFailure, Verdict};
use minca_record::constitution::Constitution;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};
use testkit::signer::{Draft, VersionSigner, key, private_space, space, to_stub, version_id};

/// Returns a host and signers for the space's founder and for an unknown account.
fn host_and_pens() -> (Host, VersionSigner, VersionSigner) {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());
    host.take_sent(1);
    (
        host,
        VersionSigner::new(founder, &space),
        VersionSigner::new(key(2), &space),
    )
}

/// Sends versions from peer 1 in one message. Returns the number acknowledged.
fn push(host: &mut Host, versions: &[Object]) -> usize {
    host.receive_versions(1, versions);
    host.settle();
    host.acknowledged(1).len()
}

fn take_verdicts(host: &mut Host) -> Vec<Verdict> {
    let metrics = std::mem::take(&mut host.metrics);
    let verdicts = metrics.into_iter().filter_map(|metric| match metric {
        Metric::Judged(verdict) => Some(verdict),
        _ => None,
    });
    verdicts.collect()
}

fn note(text: &str) -> Draft<'_> {
    Draft::first(text, text)
}

#[test]
fn an_assignment_authorizes_versions_in_the_same_message() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let unseen = guest.write(&note("unseen"));
    assert_eq!(push(&mut host, &[unseen]), 0);
    assert_eq!(take_verdicts(&mut host), [Verdict::Refused]);
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    let seen = [version_id(&assign)];
    let allowed = guest.write_with_seen(&note("a"), &seen);
    let elsewhere = Draft {
        collection: "app.other",
        ..note("b")
    };
    let elsewhere = guest.write_with_seen(&elsewhere, &seen);
    assert_eq!(push(&mut host, &[assign, allowed, elsewhere]), 2);
    let stands = Verdict::Stands;
    assert_eq!(take_verdicts(&mut host), [stands, stands, Verdict::Refused]);
}

#[test]
fn a_version_waits_for_a_missing_access_change() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    let record = guest.write_with_seen(&note("a"), &[version_id(&assign)]);
    assert_eq!(push(&mut host, &[record]), 0);
    assert_eq!(take_verdicts(&mut host), [Verdict::Later]);
    assert_eq!(push(&mut host, &[assign]), 2);
}

#[test]
fn a_strangers_change_waits_until_the_history_names_it() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let leave = guest.remove(&guest.did.clone(), &[]);
    assert_eq!(push(&mut host, &[leave]), 0);
    assert_eq!(take_verdicts(&mut host), [Verdict::Later]);
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    assert_eq!(push(&mut host, &[assign]), 2);
    // The guest's leave had not seen its assignment, so it is stored as withdrawn.
    assert!(take_verdicts(&mut host).contains(&Verdict::Withdrawn));
}

#[test]
fn a_write_concurrent_with_a_removal_is_stored_as_withdrawn() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    let seen = [version_id(&assign)];
    let before = guest.write_with_seen(&note("before"), &seen);
    let removal = founder.remove(&guest.did, &seen);
    let unseen = guest.write_with_seen(&note("unseen"), &seen);
    let after = guest.write_with_seen(&note("after"), &[version_id(&removal)]);
    assert_eq!(push(&mut host, &[assign, before]), 2);
    assert_eq!(push(&mut host, &[removal]), 1);
    take_verdicts(&mut host);
    assert_eq!(push(&mut host, &[unseen, after]), 1);
    assert_eq!(
        take_verdicts(&mut host),
        [Verdict::Withdrawn, Verdict::Refused]
    );
}

#[test]
fn an_unauthorized_version_is_refused_without_waiting_for_its_chain() {
    let (mut host, _, mut guest) = host_and_pens();
    let first = guest.write(&note("a"));
    let second = guest.write(&Draft::after(&first, Some("b")));
    assert_eq!(push(&mut host, &[second]), 0);
    assert_eq!(take_verdicts(&mut host), [Verdict::Refused]);
    assert_eq!(host.engine.waiting_usage(), (0, 0));
}

#[test]
fn uncommitted_access_changes_authorize_nothing() {
    for persist_on_failure in [false, true] {
        let (mut host, mut founder, mut guest) = host_and_pens();
        host.failing_commits = 2;
        host.failure = StoreFailure::Unavailable;
        host.persist_on_failure = persist_on_failure;
        let assign = founder.assign(&guest.did, "guest", true, &[]);
        let record = guest.write_with_seen(&note("a"), &[version_id(&assign)]);
        assert_eq!(push(&mut host, &[assign, record]), 2);
        assert_eq!(host.rows.versions.len(), 2);
    }
    // A change that cannot be committed is dropped, along with the versions it would authorize.
    let (mut host, mut founder, mut guest) = host_and_pens();
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    let record = guest.write_with_seen(&note("a"), &[version_id(&assign)]);
    host.conflicting = Some(version_id(&assign));
    assert_eq!(push(&mut host, &[assign, record]), 0);
    assert_eq!(host.rows.versions.len(), 0);
}

#[test]
fn verdicts_are_unchanged_after_a_restart() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    let removal = founder.remove(&guest.did, &[version_id(&assign)]);
    let reassign = founder.assign(&guest.did, "guest", true, &[version_id(&removal)]);
    let changes = [assign.clone(), removal, reassign.clone()];
    assert_eq!(push(&mut host, &changes), 3);
    host.engine = host
        .rows
        .engine(key(900).did(), &host.space.clone(), EngineConfig::default());
    host.join(1, founder.did);
    host.take_sent(1);
    take_verdicts(&mut host);
    let old = guest.write_with_seen(&note("old"), &[version_id(&assign)]);
    let new = guest.write_with_seen(&note("new"), &[version_id(&reassign)]);
    assert_eq!(push(&mut host, &[old, new]), 2);
    assert_eq!(
        take_verdicts(&mut host),
        [Verdict::Withdrawn, Verdict::Stands]
    );
}

fn definition(name: &str, rules: Object) -> Object {
    Object::from([
        ("name", Value::from(name)),
        ("version", 1u32.into()),
        ("schema", Object::new().into()),
        ("rules", rules.into()),
    ])
}

#[test]
fn fixed_fields_are_checked_against_an_in_flight_or_stored_first_version() {
    for in_one_message in [true, false] {
        let (mut host, mut founder, _) = host_and_pens();
        let rules = Object::from([("fixed", Value::from(vec!["text".into()]))]);
        let define = founder.define("app.note", definition("app.note", rules), &[]);
        let seen = [version_id(&define)];
        let retained = Draft {
            retain: true,
            ..note("a")
        };
        let first = founder.write_with_seen(&retained, &seen);
        let same = founder.write_with_seen(&Draft::after(&first, Some("a")), &seen);
        let other = founder.write_with_seen(&Draft::after(&same, Some("b")), &seen);
        let delete = founder.write_with_seen(&Draft::after(&same, None), &seen);
        let not_retained = founder.write_with_seen(&note("c"), &seen);
        let versions = [define, first, same, other, delete, not_retained];
        let stored: usize = if in_one_message {
            push(&mut host, &versions)
        } else {
            versions.chunks(1).map(|one| push(&mut host, one)).sum()
        };
        assert_eq!(
            stored, 4,
            "all except the field change and the unretained version"
        );
        assert!(host.metrics.contains(&Metric::Refused("fixed")));
        assert!(host.metrics.contains(&Metric::Refused("not-retained")));
    }
}

#[test]
fn a_final_collection_refuses_later_versions() {
    let (mut host, mut founder, _) = host_and_pens();
    let rules = Object::from([("final", true)]);
    let define = founder.define("app.note", definition("app.note", rules), &[]);
    let seen = [version_id(&define)];
    let first = founder.write_with_seen(&note("a"), &seen);
    let second = founder.write_with_seen(&Draft::after(&first, Some("b")), &seen);
    // The rule applies only to versions that saw it.
    let concurrent = founder.write(&Draft::after(&first, Some("c")));
    assert_eq!(push(&mut host, &[define, first, second, concurrent]), 3);
    assert!(host.metrics.contains(&Metric::Refused("final")));
}

#[test]
fn an_unsettled_stub_is_stored_and_judged_when_its_body_arrives() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let condition = Value::from(vec!["==".into(), ".body.text".into(), "hi".into()]);
    let grant = Object::from([
        ("iss", Value::from(founder.did.to_string())),
        ("aud", "role:guest".into()),
        ("sub", format!("space:{}", host.space.id()).into()),
        ("cmd", "/record/write".into()),
        ("pol", vec![condition].into()),
        ("nonce", "AAAA".into()),
    ]);
    let role = Object::from([
        ("name", Value::from("guest")),
        ("grants", vec![Value::from(grant)].into()),
    ]);
    let role = founder.change("sys.role", "role:guest", role, &[]);
    let assign = founder.assign(&guest.did, "guest", true, &[version_id(&role)]);
    let seen = [version_id(&assign)];
    let good = guest.write_with_seen(&Draft::first("a", "hi"), &seen);
    let bad = guest.write_with_seen(&Draft::first("b", "ho"), &seen);
    assert_eq!(push(&mut host, &[role, assign]), 2);
    take_verdicts(&mut host);
    assert_eq!(push(&mut host, &[to_stub(&good), to_stub(&bad)]), 2);
    assert_eq!(
        take_verdicts(&mut host),
        [Verdict::Unsettled, Verdict::Unsettled]
    );
    assert_eq!(push(&mut host, &[good, bad]), 1);
    assert_eq!(
        take_verdicts(&mut host),
        [Verdict::Stands, Verdict::Refused]
    );
}

#[test]
#[ignore = "slow: ./test core"]
fn a_long_replay_is_interleaved_with_peer_messages() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = Host::new(key(900).did(), &space);
    let mut signer = VersionSigner::new(founder, &space);
    let guests: Vec<_> = (0..40).map(|number| key(10 + number).did()).collect();
    let mut versions: Vec<Object> = Vec::new();
    let mut ids: Vec<ContentId> = Vec::new();
    for round in 0..30 {
        // Each change sees the whole previous round and strikes the changes it has not seen.
        let seen: Vec<ContentId> = ids.iter().rev().take(40).copied().collect();
        for guest in &guests {
            let assigned = round % 2 == 0;
            let change = signer.assign(guest, "guest", assigned, &seen);
            ids.push(version_id(&change));
            versions.push(change);
        }
    }
    host.join(1, signer.did);
    host.take_sent(1);
    for chunk in versions.chunks(200) {
        host.receive_versions(1, chunk);
    }
    host.settle();
    assert_eq!(host.acknowledged(1).len(), versions.len());
}

/// A private space with one founder and a guest who may change the read key.
fn private_host_and_pens() -> (Host, VersionSigner, VersionSigner) {
    let founder = key(1);
    let guest = key(2);
    let space = private_space(&[&founder], &[&guest], &key(50).did());
    let mut host = Host::new(key(900).did(), &space);
    host.join(1, founder.did());
    host.take_sent(1);
    (
        host,
        VersionSigner::new(founder, &space),
        VersionSigner::new(guest, &space),
    )
}

#[test]
fn a_key_change_and_its_read_key_commit_together() {
    let (mut host, mut founder, mut guest) = private_host_and_pens();
    let change = founder.change_key(&key(51).did(), &[]);
    assert_eq!(push(&mut host, std::slice::from_ref(&change)), 1);
    assert_eq!(host.commits, 1);
    assert_eq!(host.read_key, Some(key(51).did()));
    let next = guest.change_key(&key(52).did(), &[version_id(&change)]);
    let last = founder.change_key(&key(53).did(), &[version_id(&next)]);
    assert_eq!(push(&mut host, &[next, last]), 2);
    assert_eq!(host.read_key, Some(key(53).did()));
    assert_eq!(host.rows.read_key, host.read_key);
}

#[test]
fn a_key_change_is_reported_after_an_ambiguous_commit() {
    let (mut host, mut founder, _) = private_host_and_pens();
    host.failing_commits = 1;
    host.persist_on_failure = true;
    let change = founder.change_key(&key(51).did(), &[]);
    assert_eq!(push(&mut host, &[change]), 1);
    assert_eq!(host.read_key, Some(key(51).did()));
}

#[test]
fn an_uncommitted_key_change_leaves_the_read_key_unchanged() {
    let (mut host, mut founder, _) = private_host_and_pens();
    let change = founder.change_key(&key(51).did(), &[]);
    host.conflicting = Some(version_id(&change));
    assert_eq!(push(&mut host, std::slice::from_ref(&change)), 0);
    assert_eq!((host.read_key, host.rows.read_key), (None, None));
    host.conflicting = None;
    host.failing_commits = 3;
    assert_eq!(push(&mut host, &[change]), 1);
    assert_eq!(host.read_key, Some(key(51).did()));
}

#[test]
fn striking_a_key_change_restores_the_previous_read_key() {
    let (mut host, mut founder, mut guest) = private_host_and_pens();
    let change = guest.change_key(&key(51).did(), &[]);
    assert_eq!(push(&mut host, &[change]), 1);
    assert_eq!(host.read_key, Some(key(51).did()));
    // The unassignment did not see the guest's key change, so it strikes that change.
    let unassign = founder.assign(&guest.did, "guest", false, &[]);
    assert_eq!(push(&mut host, &[unassign]), 1);
    assert_eq!(host.read_key, Some(key(50).did()));
    assert_eq!(host.rows.read_key, host.read_key);
}

#[test]
fn an_unknown_read_key_is_kept_until_the_history_catches_up() {
    let (mut host, mut founder, _) = private_host_and_pens();
    // The operator supplied the key before the change arrived (08 §10.3).
    host.rows.read_key = Some(key(52).did());
    host.restart(key(900).did(), EngineConfig::default());
    host.join(1, founder.did);
    let first = founder.change_key(&key(51).did(), &[]);
    let second = founder.change_key(&key(52).did(), &[version_id(&first)]);
    let third = founder.change_key(&key(53).did(), &[version_id(&second)]);
    assert_eq!(push(&mut host, &[first]), 1);
    assert_eq!(host.rows.read_key, Some(key(52).did()));
    assert_eq!(push(&mut host, &[second]), 1);
    assert_eq!(host.rows.read_key, Some(key(52).did()));
    assert_eq!(push(&mut host, &[third]), 1);
    assert_eq!(host.rows.read_key, Some(key(53).did()));
}

#[test]
fn a_stale_read_key_is_corrected_when_a_peer_joins() {
    for failing_commits in [0, 1] {
        let (mut host, mut founder, _) = private_host_and_pens();
        let change = founder.change_key(&key(51).did(), &[]);
        assert_eq!(push(&mut host, &[change]), 1);
        // Simulates a space that was orphaned and then hosted again with its first key.
        host.rows.read_key = Some(key(50).did());
        host.read_key = None;
        host.failing_commits = failing_commits;
        host.restart(key(900).did(), EngineConfig::default());
        host.join(1, founder.did);
        host.settle();
        assert_eq!(host.read_key, Some(key(51).did()));
        assert_eq!(host.commits, 2 + failing_commits);
    }
}

#[test]
fn a_failed_read_key_commit_is_retried_with_backoff() {
    let (mut host, mut founder, _) = private_host_and_pens();
    let change = founder.change_key(&key(51).did(), &[]);
    assert_eq!(push(&mut host, &[change]), 1);
    host.rows.read_key = Some(key(50).did());
    host.failing_commits = 20;
    host.failure = StoreFailure::Conflict;
    host.restart(key(900).did(), EngineConfig::default());
    host.join(1, founder.did);
    while host.step() {}
    assert_eq!(host.commits, 2, "one for the change, one that failed");
    host.settle();
    assert_eq!(host.rows.read_key, Some(key(51).did()));
}

#[test]
fn a_version_refused_under_an_uncommitted_change_is_judged_again() {
    let (mut host, mut founder, mut guest) = private_host_and_pens();
    let is_final = Object::from([("final", true)]);
    let strict = founder.define("app.note", definition("app.note", is_final), &[]);
    let strict_id = [version_id(&strict)];
    let lax = guest.define(
        "app.note",
        definition("app.note", Object::new()),
        &strict_id,
    );
    let seen = [version_id(&lax)];
    let first = founder.write_with_seen(&note("a"), &seen);
    let edit = founder.write_with_seen(&Draft::after(&first, Some("b")), &seen);
    assert_eq!(push(&mut host, &[strict, lax, first]), 3);
    take_verdicts(&mut host);
    // Unassigning the guest strikes its definition, so the strict one applies again.
    let unassign = founder.assign(&guest.did, "guest", false, &[]);
    host.conflicting = Some(version_id(&unassign));
    assert_eq!(push(&mut host, &[unassign.clone(), edit]), 1);
    assert_eq!(take_verdicts(&mut host).last(), Some(&Verdict::Stands));
    host.conflicting = None;
    let next = founder.write_with_seen(&note("c"), &seen);
    let next_edit = founder.write_with_seen(&Draft::after(&next, Some("d")), &seen);
    let handled = host.handled_bytes;
    assert_eq!(push(&mut host, &[unassign, next, next_edit]), 2);
    assert!(host.metrics.contains(&Metric::Refused("final")));
    assert_eq!(host.handled_bytes, handled + 1);
}

#[test]
fn a_failed_validation_returns_credit_and_allows_a_resend() {
    let (mut host, mut founder, _) = host_and_pens();
    let record = founder.write(&note("a"));
    let handled = host.handled_bytes;
    host.failing_validations = 1;
    assert_eq!(push(&mut host, std::slice::from_ref(&record)), 0);
    assert_eq!(host.handled_bytes, handled + 1);
    assert_eq!(push(&mut host, &[record]), 1);
}

/// A host that replays access history one step at a time.
fn slow_replay_host(space: &Constitution) -> Host {
    let config = EngineConfig {
        replay_steps: 1,
        ..EngineConfig::default()
    };
    Host::with_config(key(900).did(), space, config)
}

#[test]
fn versions_never_commit_before_the_changes_they_were_judged_by() {
    let founder = key(1);
    let guest = key(2);
    let space = private_space(&[&founder], &[&guest], &key(50).did());
    let mut founder = VersionSigner::new(founder, &space);
    let mut guest = VersionSigner::new(guest, &space);
    let struck = guest.change_key(&key(51).did(), &[]);
    let unassign = founder.assign(&guest.did, "guest", false, &[]);
    let other = founder.assign(&key(3).did(), "guest", true, &[]);
    let record = founder.write_with_seen(&note("a"), &[version_id(&unassign), version_id(&other)]);
    for replay_steps in (1..100).step_by(3) {
        for versions_per_commit in [1, 2, 1_000] {
            let config = EngineConfig {
                replay_steps,
                versions_per_commit,
                ..EngineConfig::default()
            };
            let mut host = Host::with_config(key(900).did(), &space, config);
            host.join(1, founder.did);
            host.take_sent(1);
            assert_eq!(push(&mut host, &[record.clone(), struck.clone()]), 1);
            assert_eq!(host.read_key, Some(key(51).did()));
            assert_eq!(push(&mut host, &[other.clone(), unassign.clone()]), 3);
            assert_eq!(host.read_key, Some(key(50).did()));
        }
    }
}

#[test]
fn slow_judging_is_split_across_events() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = slow_replay_host(&space);
    host.join(1, founder.did());
    host.take_sent(1);
    let mut founder = VersionSigner::new(founder, &space);
    let notes: Vec<Object> = (0..100)
        .map(|n| founder.write(&note(&format!("n{n}"))))
        .collect();
    assert_eq!(push(&mut host, &notes), 100);
    assert!(host.max_judged < 5, "{} in one event", host.max_judged);
    assert!(host.reads < 5, "rows must not be read twice");
}

#[test]
fn a_failed_commit_replays_only_its_own_batch() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let mut host = slow_replay_host(&space);
    host.join(1, founder.did());
    host.take_sent(1);
    let mut founder = VersionSigner::new(founder, &space);
    let mut seen = Vec::new();
    let changes: Vec<Object> = (0..30)
        .map(|n| {
            let change = founder.assign(&key(100 + n).did(), "guest", true, &seen);
            seen = vec![version_id(&change)];
            change
        })
        .collect();
    assert_eq!(push(&mut host, &changes), 30);
    assert!(host.resumes > 20, "replayed in {} slices", host.resumes);
    host.resumes = 0;
    host.failing_commits = 3;
    let record = founder.write_with_seen(&note("a"), &seen);
    assert_eq!(push(&mut host, &[record]), 1);
    assert!(host.resumes < 10, "resumed {} times", host.resumes);
}

#[test]
fn first_version_bodies_are_read_in_bounded_batches() {
    let founder = key(1);
    let space = space(&[&founder], &[]);
    let config = EngineConfig {
        first_bodies_per_read: 3,
        ..EngineConfig::default()
    };
    let mut host = Host::with_config(key(900).did(), &space, config);
    host.join(1, founder.did());
    host.take_sent(1);
    let mut founder = VersionSigner::new(founder, &space);
    let rules = Object::from([("fixed", Value::from(vec!["text".into()]))]);
    let define = founder.define("app.note", definition("app.note", rules), &[]);
    let seen = [version_id(&define)];
    let names: Vec<String> = (0..10).map(|n| format!("r{n}")).collect();
    let retained = |name| Draft {
        retain: true,
        ..Draft::first(name, "a")
    };
    let firsts: Vec<Object> = names
        .iter()
        .map(|name| founder.write_with_seen(&retained(name), &seen))
        .collect();
    assert_eq!(push(&mut host, &[define]), 1);
    assert_eq!(push(&mut host, &firsts), 10);
    let edits: Vec<Object> = firsts
        .iter()
        .flat_map(|first| {
            let same = founder.write_with_seen(&Draft::after(first, Some("a")), &seen);
            let other = founder.write_with_seen(&Draft::after(&same, Some("b")), &seen);
            [same, other]
        })
        .collect();
    assert_eq!(push(&mut host, &edits), 10);
    assert_eq!(host.max_bodies_read, 3);
}

#[test]
fn a_strangers_waiting_change_is_judged_again_only_once_it_is_named() {
    let (mut host, mut founder, mut guest) = host_and_pens();
    let mut stranger = VersionSigner::new(key(3), &host.space.clone());
    let leave = guest.remove(&guest.did.clone(), &[]);
    let stranger_leave = stranger.remove(&stranger.did.clone(), &[]);
    assert_eq!(push(&mut host, &[leave, stranger_leave]), 0);
    take_verdicts(&mut host);
    let other = founder.assign(&key(4).did(), "guest", true, &[]);
    assert_eq!(push(&mut host, &[other]), 1);
    assert_eq!(take_verdicts(&mut host), [Verdict::Stands]);
    let assign = founder.assign(&guest.did, "guest", true, &[]);
    assert_eq!(push(&mut host, &[assign]), 2);
    assert_eq!(
        take_verdicts(&mut host),
        [Verdict::Stands, Verdict::Withdrawn]
    );
    assert_eq!(host.engine.waiting_usage().0, 1);
}
