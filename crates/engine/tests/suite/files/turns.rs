//! Who is asked for which files while others are busy.

use engine::{EngineConfig, Event, FileEvent, PeerId};
use minca_record::files::NamedFile;
use minca_sync::message::Part;

use super::{Meeting, bytes_of, nothing};
use crate::support::files::{named, stored, write};
use testkit::pen::{Draft, key};

impl Meeting {
    /// Has another peer than 7 push a version that names files.
    fn push_from(&mut self, peer: u64, name: &str, files: &[NamedFile]) {
        let version = write(&mut self.pen, &Draft::first(name, "one"), files);
        self.host.hear_versions(peer, &[version]);
        self.run();
    }
}

/// Names of files of which nobody sends anything.
fn films(seeds: std::ops::Range<usize>) -> Vec<NamedFile> {
    seeds.map(|at| named(&stored(700_000 + at, 1))).collect()
}

#[test]
fn films_of_a_busy_device_hold_up_nobody_elses_pictures() {
    let picture = stored(300_000, 2);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.join(3, key(3).did());
    for (at, films) in films(0..80).chunks(16).enumerate() {
        meeting.push(&format!("f{at}"), films);
    }
    assert_eq!(meeting.asked(7).len(), 2);
    meeting.push_from(3, "p", &[named(&picture)]);
    assert!(meeting.serve(3, &[&picture], nothing) > 0);
    assert!(meeting.holds(&picture));
}

#[test]
fn what_was_begun_with_devices_that_left_makes_way() {
    let picture = stored(300_000, 2);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("f", &films(0..2));
    assert_eq!(meeting.asked(7).len(), 2);
    for peer in 10..40 {
        meeting.host.join(peer, key(peer).did());
        let film = named(&stored(700_000, peer as u8));
        meeting.push_from(peer, &format!("f{peer}"), &[film]);
        assert_eq!(meeting.asked(peer).len(), 1);
    }
    // Only the one that is busy may have them from then on.
    for peer in (10..40).map(PeerId) {
        meeting.host.event(Event::PeerLeft { peer });
        meeting.run();
    }
    meeting.host.join(3, key(3).did());
    meeting.push_from(3, "p", &[named(&picture)]);
    assert!(meeting.serve(3, &[&picture], nothing) > 0);
    assert!(meeting.holds(&picture));
}

#[test]
fn all_files_of_all_devices_are_fetched_in_the_end() {
    let mut meeting = Meeting::new(EngineConfig::default());
    let mut files = Vec::new();
    for peer in [7, 3, 4] {
        if peer != 7 {
            meeting.host.join(peer, key(peer).did());
        }
        let pictures: Vec<Vec<u8>> = (0..100).map(|at| stored(300 + at, peer as u8)).collect();
        for (at, pictures) in pictures.chunks(16).enumerate() {
            let named: Vec<NamedFile> = pictures.iter().map(|file| named(file)).collect();
            meeting.push_from(peer, &format!("{peer}-{at}"), &named);
        }
        files.push((peer, pictures));
    }
    loop {
        let mut served = 0;
        for (peer, pictures) in &files {
            let pictures: Vec<&[u8]> = pictures.iter().map(Vec::as_slice).collect();
            served += meeting.serve(*peer, &pictures, nothing);
        }
        if served == 0 {
            break;
        }
    }
    assert_eq!(meeting.host.files.kept.len(), 300);
    assert!(meeting.host.files.is_quiet());
}

#[test]
fn a_part_that_one_device_after_the_other_holds_up_makes_way() {
    let film = stored(300_000, 1);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("f", &[named(&film)]);
    let mut holder = 7;
    let mut want = meeting.asked(7).remove(0);
    let list = bytes_of(&film, Part::List).expect("a list");
    meeting.send(7, &want, Part::List, &list);
    meeting.done(7, &want, Vec::new());
    want = meeting.asked(7).remove(0);
    for next in 10..80 {
        assert!(!meeting.host.files.is_quiet());
        meeting.host.join(next, key(next).did());
        meeting.pass(28_000);
        meeting.done(holder, &want, want.asked.parts().collect());
        (holder, want) = (next, meeting.asked(next).remove(0));
    }
    assert!(std::mem::take(&mut meeting.host.files.watches_room));
    meeting.host.event(Event::File(FileEvent::RoomWanted));
    assert!(meeting.host.files.is_quiet());
}

#[test]
fn a_peer_that_sends_one_chunk_per_reply_is_asked_for_the_rest() {
    let file = stored(2 << 20, 1);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&file)]);
    let mut wants = meeting.asked(7);
    while let Some(want) = wants.pop() {
        let mut parts = want.asked.parts();
        let first = parts.next().unwrap();
        meeting.send(7, &want, first, &super::bytes_of(&file, first).unwrap());
        meeting.done(7, &want, parts.collect());
        wants.extend(meeting.asked(7));
    }
    assert!(meeting.holds(&file));
}
