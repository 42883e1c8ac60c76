//! Files are not fetched for a version that does not stand on arrival, until it does.

use engine::{Effect, EngineConfig, Event, FileEffect};
use minca_record::files::FileRef;
use minca_record::json::Object;

use super::{Fixture, intact};
use crate::support::files::{file_content, named_file, write_with_files};
use crate::support::host::Host;
use testkit::signer::{Draft, VersionSigner, key, space};

/// A guest (peer 7) wrote a version that names files. A founder removed the guest, then stepped
/// down without having seen the removal, which strikes it.
struct Scenario {
    fixture: Fixture,
    written: Object,
    removal: Object,
    stepdown: Object,
    /// The second founder.
    founder: VersionSigner,
    /// Another guest.
    other: VersionSigner,
}

impl Scenario {
    fn new(files: &[FileRef]) -> Scenario {
        let one = key(1);
        let founder = key(3);
        let guest = key(2);
        let other = key(4);
        let space = space(&[&one, &founder], &[&guest, &other]);
        let mut host = Host::new(key(901).did(), &space);
        host.join_as_source(7, guest.did());
        let mut signer = VersionSigner::new(guest.clone(), &space);
        let written = write_with_files(&mut signer, &Draft::first("a", "one"), files);
        let mut one = VersionSigner::new(one, &space);
        let removal = one.remove(&guest.did(), &[]);
        let stepdown = one.step_down(&[]);
        Scenario {
            fixture: Fixture { host, signer },
            written,
            removal,
            stepdown,
            founder: VersionSigner::new(founder, &space),
            other: VersionSigner::new(other, &space),
        }
    }

    fn receive(&mut self, versions: &[&Object]) {
        let versions: Vec<Object> = versions.iter().copied().cloned().collect();
        self.fixture.host.receive_versions(7, &versions);
        self.fixture.run();
        self.advance(1_000);
    }

    fn advance(&mut self, millis: u64) {
        self.fixture.host.now += millis;
        self.fixture.host.event(Event::Tick);
        self.fixture.run();
    }
}

#[test]
fn embargoed_files_are_fetched_once_their_version_stands() {
    let file = file_content(300_000, 11);
    for restarts in [false, true] {
        let mut scenario = Scenario::new(&[named_file(&file)]);
        let written = scenario.written.clone();
        let removal = scenario.removal.clone();
        let stepdown = scenario.stepdown.clone();
        scenario.receive(&[&removal, &written]);
        assert_eq!(scenario.fixture.host.rows.versions.len(), 2, "withdrawn");
        assert_eq!(scenario.fixture.serve(7, &[&file], intact), 0);
        if restarts {
            // Crash after the change is committed but before embargoed versions are judged again.
            let host = &mut scenario.fixture.host;
            host.receive_versions(7, &[stepdown]);
            while host.rows.versions.len() < 3 {
                assert!(host.step());
            }
            host.restart(key(901).did(), EngineConfig::default());
            host.event(Event::RescanFiles);
            host.join_as_source(7, key(2).did());
            scenario.advance(0);
        } else {
            scenario.receive(&[&stepdown]);
        }
        assert!(scenario.fixture.serve(7, &[&file], intact) > 0);
        assert!(scenario.fixture.has_file(&file));
        assert_eq!(scenario.fixture.host.files.embargoed(None, 1), []);
    }
}

#[test]
fn files_of_a_version_superseded_while_embargoed_are_never_fetched() {
    let file = file_content(300_000, 11);
    let mut scenario = Scenario::new(&[named_file(&file)]);
    let written = scenario.written.clone();
    let removal = scenario.removal.clone();
    let stepdown = scenario.stepdown.clone();
    let edit = scenario
        .fixture
        .signer
        .write(&Draft::after(&written, Some("two")));
    scenario.receive(&[&removal, &written]);
    scenario.receive(&[&edit]);
    scenario.receive(&[&stepdown]);
    assert_eq!(scenario.fixture.host.rows.versions.len(), 4);
    assert_eq!(scenario.fixture.serve(7, &[&file], intact), 0);
}

#[test]
fn embargoed_files_are_fetched_after_a_failed_release_commit() {
    let file = file_content(300_000, 11);
    let mut scenario = Scenario::new(&[named_file(&file)]);
    let written = scenario.written.clone();
    let removal = scenario.removal.clone();
    let stepdown = scenario.stepdown.clone();
    scenario.receive(&[&removal, &written]);
    scenario.fixture.host.receive_versions(7, &[stepdown]);
    scenario.fixture.run();
    scenario.fixture.host.failing_commits = 2;
    for _ in 0..4 {
        scenario.advance(1_000);
    }
    assert_eq!(scenario.fixture.host.failing_commits, 0);
    assert!(scenario.fixture.serve(7, &[&file], intact) > 0);
    assert!(scenario.fixture.has_file(&file));
}

#[test]
fn the_embargoed_scan_completes_despite_repeated_access_changes() {
    let files = [
        named_file(&file_content(300_000, 11)),
        named_file(&file_content(300_000, 12)),
    ];
    let mut scenario = Scenario::new(&files[..1]);
    let written = scenario.written.clone();
    let removal = scenario.removal.clone();
    let stepdown = scenario.stepdown.clone();
    let unassign = scenario
        .founder
        .assign(&scenario.other.did, "guest", false, &[]);
    scenario.receive(&[&removal, &unassign]);

    for number in 0..150 {
        let name = number.to_string();
        let version = write_with_files(
            &mut scenario.other,
            &Draft::first(&name, "one"),
            &files[1..],
        );
        scenario.fixture.host.receive_versions(7, &[version]);
    }
    scenario.receive(&[&written]);
    scenario.fixture.host.receive_versions(7, &[stepdown]);
    scenario.fixture.run();
    assert_eq!(scenario.fixture.host.files.embargoed(None, 200).len(), 151);

    let is_embargoed_read =
        |effect: &Effect| matches!(effect, Effect::File(FileEffect::ReadEmbargoed { .. }));
    for number in 0..4 {
        let newcomer = key(100 + number).did();
        let change = scenario.founder.assign(&newcomer, "guest", true, &[]);
        let host = &mut scenario.fixture.host;
        host.receive_versions(7, &[change]);
        host.run_except(is_embargoed_read);
        host.now += 1_000;
        host.event(Event::Tick);
        host.run_except(is_embargoed_read);
        host.step();
        host.run_except(is_embargoed_read);
    }

    assert_eq!(scenario.fixture.host.files.embargoed(None, 200).len(), 150);
}

#[test]
fn files_stay_stored_when_their_version_is_withdrawn_later() {
    let file = file_content(300_000, 11);
    let mut scenario = Scenario::new(&[named_file(&file)]);
    let written = scenario.written.clone();
    let removal = scenario.removal.clone();
    scenario.receive(&[&written]);
    scenario.fixture.serve(7, &[&file], intact);
    scenario.receive(&[&removal]);
    assert_eq!(scenario.fixture.host.rows.versions.len(), 2);
    assert!(scenario.fixture.has_file(&file));
}
