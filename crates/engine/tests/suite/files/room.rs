//! What files may take: of the space's room in the bucket, and of the memory there is for parts.

use engine::EngineConfig;
use engine::rows::{Takes, Terms};
use minca_record::files::NamedFile;
use minca_sync::message::Part;

use super::{Meeting, bytes_of, nothing};
use crate::support::files::{named, stored, write};
use testkit::pen::{Draft, key};

#[test]
fn over_its_room_a_space_fetches_no_more_and_versions_go_in_all_the_same() {
    let (small, large) = (stored(300_000, 12), stored(800_000, 13));
    let config = EngineConfig {
        file_bytes: Some(900_000),
        ..EngineConfig::default()
    };
    let mut meeting = Meeting::new(config);
    let first = meeting.push("a", &[named(&small)]);
    meeting.serve(7, &[&small, &large], nothing);
    meeting.push("b", &[named(&large)]);
    meeting.serve(7, &[&small, &large], nothing);
    assert_eq!(meeting.host.rows.versions.len(), 2);
    assert_eq!(meeting.host.files.kept.len(), 1);
    assert_eq!(meeting.counted("over_quota"), 1);
    // Where one goes another may come.
    let edit = meeting.pen.write(&Draft::after(&first, Some("two")));
    meeting.host.hear_versions(7, &[edit]);
    meeting.run();
    meeting.pass(10_000);
    meeting.serve(7, &[&small, &large], nothing);
    assert!(meeting.holds(&large) && !meeting.holds(&small));
}

#[test]
fn a_file_larger_than_the_room_that_is_left_is_not_begun() {
    let (small, large) = (stored(1_000, 1), stored(5_000, 2));
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.files.room = Some(5_000 + 31);
    meeting.push("a", &[named(&small), named(&large)]);
    meeting.serve(7, &[&small, &large], nothing);
    assert!(meeting.holds(&small) && !meeting.holds(&large));
    assert!(meeting.counted("over_quota") > 0);
    // It is told how much is left whenever it asks what is wanted.
    meeting.host.files.room = Some(5_000 + 32);
    meeting.pass(60_000);
    meeting.serve(7, &[&small, &large], nothing);
    assert!(meeting.holds(&large));
}

#[test]
fn a_full_space_begins_no_file_and_ends_what_was_begun() {
    let (film, picture) = (stored(11 << 20, 1), stored(1_000, 2));
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&film)]);
    let mut wants = meeting.asked(7);
    while meeting.host.files.parts_of(&named(&film)) == 0 {
        let want = wants.remove(0);
        for part in want.asked.parts() {
            let bytes = bytes_of(&film, part).expect("it has all");
            meeting.send(7, &want, part, &bytes);
        }
        meeting.done(7, &want, Vec::new());
        wants.extend(meeting.asked(7));
    }
    let full = Terms {
        takes: Takes::AllButFiles,
        ..Terms::default()
    };
    let (node, config) = (key(901).did(), EngineConfig::default());
    meeting.host.restart_on(full, node, config);
    meeting.host.files.room = Some(0);
    meeting.host.engine.fetch_wanted_files();
    meeting.host.join(7, key(1).did());
    meeting.push("b", &[named(&picture)]);
    meeting.serve(7, &[&film, &picture], nothing);
    assert!(meeting.holds(&film) && !meeting.holds(&picture));
    assert!(meeting.host.limited("quota_full") > 0);
}

#[test]
fn what_nobody_has_keeps_no_file_out() {
    let (real, other) = (stored(2 << 20, 16), stored(3 << 20, 17));
    let config = EngineConfig {
        file_bytes: Some(4 << 20),
        ..EngineConfig::default()
    };
    let mut meeting = Meeting::new(config);
    let lost = named(&stored(3 << 20, 18));
    let wrong = NamedFile {
        size: 3_500_000,
        ..named(&other)
    };
    meeting.push("b", &[lost, wrong]);
    // These are being asked for.
    meeting.push("a", &[named(&real)]);
    meeting.serve(7, &[&real, &other], nothing);
    assert!(meeting.holds(&real));
    assert_eq!(meeting.host.files.kept.len(), 1);
    assert_eq!(meeting.counted("over_quota"), 0);
}

#[test]
fn of_files_begun_together_only_those_are_fetched_that_have_room_together() {
    let files = [stored(3 << 20, 16), stored(3 << 20, 17)];
    let config = EngineConfig {
        file_bytes: Some(4 << 20),
        ..EngineConfig::default()
    };
    let mut meeting = Meeting::new(config);
    let both: Vec<NamedFile> = files.iter().map(|file| named(file)).collect();
    meeting.push("a", &both);
    meeting.serve(7, &[&files[0], &files[1]], nothing);
    assert_eq!(meeting.host.files.kept.len(), 1);
    assert!(meeting.counted("over_quota") > 0);
    assert!(meeting.host.files.is_quiet());
}

#[test]
fn what_is_in_the_bucket_of_a_file_keeps_the_room_for_all_of_it() {
    let (begun, other) = (stored(6 << 20, 14), stored(2 << 20, 15));
    let config = EngineConfig {
        file_bytes: Some(7 << 20),
        ..EngineConfig::default()
    };
    let mut meeting = Meeting::new(config);
    meeting.push("a", &[named(&begun)]);
    let is_spoilt = |part| matches!(part, Part::Chunk(20..));
    meeting.serve(7, &[&begun], |part, bytes| {
        if is_spoilt(part) {
            bytes.fill(0);
        }
    });
    assert_eq!(meeting.host.files.parts_of(&named(&begun)), 1);
    meeting.push("b", &[named(&other)]);
    meeting.serve(7, &[&other], nothing);
    assert_eq!(meeting.counted("over_quota"), 1);
    assert!(!meeting.holds(&other));

    meeting.host.join(3, key(3).did());
    meeting.pass(1_000);
    meeting.serve(3, &[&begun], nothing);
    assert!(meeting.holds(&begun), "it has its room already");
}

#[test]
fn a_peer_with_many_files_takes_no_more_room_than_it_can_fill() {
    let files: Vec<Vec<u8>> = (0..30).map(|seed| stored(6 << 20, seed)).collect();
    let named: Vec<NamedFile> = files.iter().map(|file| named(file)).collect();
    let mut meeting = Meeting::new(EngineConfig::default());
    for (at, files) in named.chunks(15).enumerate() {
        meeting.push(&format!("r{at}"), files);
    }
    for list in meeting.asked(7) {
        let file = files.iter().find(|file| self::named(file).id == list.file);
        let bytes = bytes_of(file.expect("a file"), Part::List).expect("a list");
        meeting.send(7, &list, Part::List, &bytes);
        meeting.done(7, &list, Vec::new());
    }
    assert!(meeting.host.files.most_room > 0);
    assert!(meeting.host.files.most_room <= 3 * (5 << 20));
}

#[test]
fn a_space_takes_no_more_than_its_share_of_the_room() {
    let files: Vec<Vec<u8>> = (0..12).map(|seed| stored(6 << 20, seed)).collect();
    let mut meeting = Meeting::new(EngineConfig::default());
    for (peer, file) in (10..).zip(&files) {
        meeting.host.join(peer, key(peer).did());
        let draft = Draft::first("a", "one");
        let name = format!("r{peer}");
        let version = write(
            &mut meeting.pen,
            &Draft {
                name: &name,
                ..draft
            },
            &[named(file)],
        );
        meeting.host.hear_versions(peer, &[version]);
        meeting.run();
    }
    // Once it has the lists, each peer could fill two parts by itself.
    for (peer, file) in (10..).zip(&files) {
        for want in meeting.asked(peer) {
            let list = bytes_of(file, Part::List).expect("a list");
            meeting.send(peer, &want, Part::List, &list);
            meeting.done(peer, &want, Vec::new());
        }
    }
    // A file of 6 MiB has a part of 5 and one of 1.
    let room = meeting.host.files.most_room;
    assert!((4 * (6 << 20)..=8 * (5 << 20)).contains(&room), "{room}");
    let all: Vec<&[u8]> = files.iter().map(Vec::as_slice).collect();
    while !files.iter().all(|file| meeting.holds(file)) {
        let served: usize = (10..22)
            .map(|peer| meeting.serve(peer, &all, nothing))
            .sum();
        assert!(served > 0, "nobody is asked any more");
    }
    assert!(meeting.host.files.is_quiet());
}
