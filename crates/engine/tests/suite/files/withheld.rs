//! Files of versions that don't stand when they come.

use engine::{Effect, EngineConfig, Event, FileEffect};
use minca_record::files::NamedFile;
use minca_record::json::Object;

use super::{Meeting, nothing};
use crate::support::files::{named, stored, write};
use crate::support::host::Host;
use testkit::pen::{Draft, Pen, key, space};

/// A guest who is peer 7 and wrote of files, and a founder who removed the guest and stepped down
/// without having seen that, which strikes the removal.
struct Withdrawing {
    meeting: Meeting,
    written: Object,
    removal: Object,
    struck: Object,
    /// Of another founder.
    founder: Pen,
    /// Another guest.
    other: Pen,
}

impl Withdrawing {
    fn new(files: &[NamedFile]) -> Withdrawing {
        let (one, founder, guest, other) = (key(1), key(3), key(2), key(4));
        let space = space(&[&one, &founder], &[&guest, &other]);
        let mut host = Host::new(key(901).did(), &space);
        host.join(7, guest.did());
        let mut pen = Pen::new(guest.clone(), &space);
        let written = write(&mut pen, &Draft::first("a", "one"), files);
        let mut one = Pen::new(one, &space);
        let (removal, struck) = (one.remove(&guest.did(), &[]), one.step_down(&[]));
        Withdrawing {
            meeting: Meeting { host, pen },
            written,
            removal,
            struck,
            founder: Pen::new(founder, &space),
            other: Pen::new(other, &space),
        }
    }

    fn hear(&mut self, versions: &[&Object]) {
        let versions: Vec<Object> = versions.iter().copied().cloned().collect();
        self.meeting.host.hear_versions(7, &versions);
        self.meeting.run();
        self.pass(1_000);
    }

    /// Lets so many milliseconds go by.
    fn pass(&mut self, time: u64) {
        self.meeting.host.now += time;
        self.meeting.host.event(Event::Tick);
        self.meeting.run();
    }
}

#[test]
fn files_of_what_does_not_stand_are_fetched_once_it_does() {
    let file = stored(300_000, 11);
    for starts_again in [false, true] {
        let mut it = Withdrawing::new(&[named(&file)]);
        let (written, removal, struck) =
            (it.written.clone(), it.removal.clone(), it.struck.clone());
        it.hear(&[&removal, &written]);
        assert_eq!(it.meeting.host.rows.versions.len(), 2, "withdrawn");
        assert_eq!(it.meeting.serve(7, &[&file], nothing), 0);
        if starts_again {
            // It went down with the change committed and nothing judged by it.
            let host = &mut it.meeting.host;
            host.hear_versions(7, &[struck]);
            while host.rows.versions.len() < 3 {
                assert!(host.step());
            }
            host.restart(key(901).did(), EngineConfig::default());
            host.engine.fetch_wanted_files();
            host.join(7, key(2).did());
            it.pass(0);
        } else {
            it.hear(&[&struck]);
        }
        assert!(it.meeting.serve(7, &[&file], nothing) > 0);
        assert!(it.meeting.holds(&file));
        assert_eq!(it.meeting.host.files.withheld(None, 1), []);
    }
}

#[test]
fn what_is_superseded_while_it_does_not_stand_has_no_files_fetched_later() {
    let file = stored(300_000, 11);
    let mut it = Withdrawing::new(&[named(&file)]);
    let (written, removal, struck) = (it.written.clone(), it.removal.clone(), it.struck.clone());
    let edit = it.meeting.pen.write(&Draft::after(&written, Some("two")));
    it.hear(&[&removal, &written]);
    it.hear(&[&edit]);
    it.hear(&[&struck]);
    assert_eq!(it.meeting.host.rows.versions.len(), 4);
    assert_eq!(it.meeting.serve(7, &[&file], nothing), 0);
}

#[test]
fn files_are_fetched_though_the_commit_that_names_them_fails_at_first() {
    let file = stored(300_000, 11);
    let mut it = Withdrawing::new(&[named(&file)]);
    let (written, removal, struck) = (it.written.clone(), it.removal.clone(), it.struck.clone());
    it.hear(&[&removal, &written]);
    it.meeting.host.hear_versions(7, &[struck]);
    it.meeting.run();
    it.meeting.host.failing_commits = 2;
    for _ in 0..4 {
        it.pass(1_000);
    }
    assert_eq!(it.meeting.host.failing_commits, 0);
    assert!(it.meeting.serve(7, &[&file], nothing) > 0);
    assert!(it.meeting.holds(&file));
}

#[test]
fn all_that_was_withheld_is_judged_again_however_often_access_changes() {
    let files = [named(&stored(300_000, 11)), named(&stored(300_000, 12))];
    let mut it = Withdrawing::new(&files[..1]);
    let (written, removal, struck) = (it.written.clone(), it.removal.clone(), it.struck.clone());
    let for_good = it.founder.assign(&it.other.did, "guest", false, &[]);
    it.hear(&[&removal, &for_good]);
    for number in 0..150 {
        let name = number.to_string();
        let version = write(&mut it.other, &Draft::first(&name, "one"), &files[1..]);
        it.meeting.host.hear_versions(7, &[version]);
    }
    it.hear(&[&written]);
    it.meeting.host.hear_versions(7, &[struck]);
    it.meeting.run();
    assert_eq!(it.meeting.host.files.withheld(None, 200).len(), 151);
    let reads_them = |effect: &Effect| matches!(effect, Effect::File(FileEffect::Withheld { .. }));
    for number in 0..4 {
        let newcomer = key(100 + number).did();
        let change = it.founder.assign(&newcomer, "guest", true, &[]);
        let host = &mut it.meeting.host;
        host.hear_versions(7, &[change]);
        host.do_all_but(reads_them);
        host.now += 1_000;
        host.event(Event::Tick);
        host.do_all_but(reads_them);
        host.step();
        host.do_all_but(reads_them);
    }
    assert_eq!(it.meeting.host.files.withheld(None, 200).len(), 150);
}

#[test]
fn files_of_what_is_withdrawn_later_are_kept() {
    let file = stored(300_000, 11);
    let mut it = Withdrawing::new(&[named(&file)]);
    let (written, removal) = (it.written.clone(), it.removal.clone());
    it.hear(&[&written]);
    it.meeting.serve(7, &[&file], nothing);
    it.hear(&[&removal]);
    assert_eq!(it.meeting.host.rows.versions.len(), 2);
    assert!(it.meeting.holds(&file));
}
