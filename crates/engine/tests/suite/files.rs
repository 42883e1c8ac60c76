//! Files fetched from whoever has them, checked and kept (05 §16.6).

mod on_their_way;
mod room;
mod turns;
mod withheld;

use std::cell::Cell;
use std::collections::VecDeque;

use crate::support::files::{named, run, stored, write};
use crate::support::host::Host;
use engine::{Count, EngineConfig, Event, FileEvent, PeerMessage};
use minca_record::files::{ChunkList, NamedFile};
use minca_record::json::Object;
use minca_sync::message::{
    Asked, FileBytes, FileDone, MAX_FILE_BYTES, Message, Part, RequestId, Want, WantFile,
};
use testkit::pen::{Draft, Pen, key, space};

/// A host, and somebody who writes to it as its peer 7.
struct Meeting {
    host: Host,
    pen: Pen,
}

impl Meeting {
    fn new(config: EngineConfig) -> Meeting {
        let founder = key(1);
        let space = space(&[&founder], &[]);
        let mut host = Host::with(key(901).did(), &space, config);
        host.join(7, founder.did());
        Meeting {
            host,
            pen: Pen::new(founder, &space),
        }
    }

    fn run(&mut self) {
        run(&mut self.host);
    }

    fn push(&mut self, name: &str, files: &[NamedFile]) -> Object {
        let version = write(&mut self.pen, &Draft::first(name, "one"), files);
        self.host.hear_versions(7, std::slice::from_ref(&version));
        self.run();
        version
    }

    /// What a peer is asked for of files.
    fn asked(&mut self, peer: u64) -> Vec<WantFile> {
        let sent = self.host.take_sent(peer).into_iter();
        sent.filter_map(|message| match message {
            PeerMessage::Sync(Message::WantFile(want)) => Some(want),
            _ => None,
        })
        .collect()
    }

    /// Answers all that a peer is asked for, by what `bytes` makes of the true bytes, until
    /// nothing more is asked.
    fn serve(&mut self, peer: u64, files: &[&[u8]], spoil: impl Fn(Part, &mut Vec<u8>)) -> usize {
        let mut served = 0;
        loop {
            let wants = self.asked(peer);
            if wants.is_empty() {
                return served;
            }
            for want in wants {
                served += 1;
                let file = files.iter().find(|stored| named(stored).id == want.file);
                let mut missing = Vec::new();
                for part in want.asked.parts() {
                    match file.and_then(|stored| bytes_of(stored, part)) {
                        Some(mut bytes) => {
                            spoil(part, &mut bytes);
                            self.send(peer, &want, part, &bytes);
                        }
                        None => missing.push(part),
                    }
                }
                self.done(peer, &want, missing);
            }
        }
    }

    /// Answers all that a peer is asked for in order, as one does whose socket takes so many
    /// milliseconds for each message, until nothing more is asked.
    fn serve_slowly(&mut self, peer: u64, file: &[u8], millis: u64) {
        let mut wants = VecDeque::from(self.asked(peer));
        while let Some(want) = wants.pop_front() {
            for part in want.asked.parts() {
                let bytes = bytes_of(file, part).expect("it has all");
                for (index, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
                    self.pass(millis);
                    self.send_piece(peer, &want, part, index, piece);
                }
            }
            self.done(peer, &want, Vec::new());
            wants.extend(self.asked(peer));
        }
    }

    /// Lets so many milliseconds go by.
    fn pass(&mut self, millis: u64) {
        self.host.now += millis;
        self.host.event(Event::Tick);
        self.run();
    }

    fn send(&mut self, peer: u64, want: &WantFile, part: Part, bytes: &[u8]) {
        for (index, piece) in bytes.chunks(MAX_FILE_BYTES).enumerate() {
            self.send_piece(peer, want, part, index, piece);
        }
    }

    fn send_piece(&mut self, peer: u64, want: &WantFile, part: Part, index: usize, piece: &[u8]) {
        let message = FileBytes {
            id: want.id,
            file: want.file,
            part,
            at: (index * MAX_FILE_BYTES) as u64,
            bytes: piece.to_vec(),
        };
        self.host.hear_sync(peer, Message::File(message));
    }

    fn done(&mut self, peer: u64, want: &WantFile, missing: Vec<Part>) {
        let done = FileDone {
            id: want.id,
            file: want.file,
            missing,
        };
        self.host.hear_sync(peer, Message::FileDone(done));
        self.run();
    }

    fn holds(&self, file: &[u8]) -> bool {
        let kept = self.host.files.kept.get(&named(file).id);
        kept.is_some_and(|kept| kept == file)
    }

    fn counted(&self, what: &'static str) -> usize {
        let counts = self.host.counts.iter();
        counts.filter(|count| **count == Count::File(what)).count()
    }
}

fn bytes_of(stored: &[u8], part: Part) -> Option<Vec<u8>> {
    match part {
        Part::List => Some(ChunkList::of_file(stored)?.as_bytes().to_vec()),
        Part::Chunk(index) => stored
            .chunks(262_144)
            .nth(index as usize)
            .map(<[u8]>::to_vec),
    }
}

fn nothing(_: Part, _: &mut Vec<u8>) {}

#[test]
fn a_file_is_asked_of_who_named_it_and_kept() {
    for size in [
        1,
        17,
        262_143,
        262_144,
        262_145,
        5 << 20,
        (5 << 20) + 1,
        11 << 20,
    ] {
        let file = stored(size, 1);
        let mut meeting = Meeting::new(EngineConfig::default());
        meeting.push("a", &[named(&file)]);
        assert!(meeting.serve(7, &[&file], nothing) > 0);
        assert!(meeting.holds(&file), "{size}");
        assert!(meeting.host.files.is_quiet());
        assert_eq!(meeting.counted("stored"), 1);
    }
}

#[test]
fn of_others_only_a_list_is_asked_while_a_known_one_brings_the_file() {
    let file = stored(30 << 20, 1);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.join(3, key(3).did());
    meeting.host.join(4, key(4).did());
    meeting.push("a", &[named(&file)]);
    let list = meeting.asked(7).remove(0);
    let bytes = bytes_of(&file, Part::List).expect("a list");
    meeting.send(7, &list, Part::List, &bytes);
    meeting.done(7, &list, Vec::new());
    assert_eq!(meeting.asked(7).len(), 2, "parts");
    let tries = meeting.asked(3);
    assert_eq!(tries.len(), 1);
    assert_eq!(tries[0].asked, Asked::List);
    assert!(meeting.asked(4).is_empty(), "one at a time");
    // It has the file too, and brings some of it from now on.
    meeting.send(3, &tries[0], Part::List, &bytes);
    meeting.done(3, &tries[0], Vec::new());
    let asked = meeting.asked(3);
    assert!(asked.iter().all(|want| want.asked != Asked::List) && asked.len() == 2);
}

#[test]
fn a_peer_that_has_it_is_found_and_one_that_lacks_it_is_asked_once() {
    let file = stored(300_000, 2);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.join(3, key(3).did());
    meeting.push("a", &[named(&file)]);
    assert_eq!(meeting.serve(7, &[], nothing), 1);
    assert!(meeting.serve(3, &[&file], nothing) > 0);
    assert!(meeting.holds(&file));
    assert_eq!(meeting.serve(7, &[], nothing), 0);
}

#[test]
fn what_nobody_has_holds_up_nothing_and_is_asked_for_again() {
    let (lost, file) = (stored(300_000, 3), stored(400_000, 4));
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&lost)]);
    meeting.push("b", &[named(&file)]);
    meeting.serve(7, &[&file], nothing);
    assert!(meeting.holds(&file));
    assert_eq!(meeting.serve(7, &[&lost], nothing), 0, "not at once");
    // A while later it is there.
    meeting.host.now += 31_000;
    meeting.host.event(Event::Tick);
    meeting.run();
    assert!(meeting.serve(7, &[&lost], nothing) > 0);
    assert!(meeting.holds(&lost));
}

#[test]
fn what_nobody_has_is_asked_for_again_though_others_come_to_be_wanted() {
    let lost = stored(300_000, 3);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("lost", &[named(&lost)]);
    meeting.serve(7, &[], nothing);
    for seed in 10..14 {
        meeting.pass(10_000);
        let file = stored(300, seed);
        meeting.push(&format!("r{seed}"), &[named(&file)]);
        meeting.serve(7, &[&lost, &file], nothing);
        assert!(meeting.holds(&file));
    }
    assert!(meeting.holds(&lost));
}

#[test]
fn a_device_that_lacks_the_newest_files_is_asked_for_the_older_ones_later() {
    let (old, new) = (stored(300, 1), stored(300, 2));
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("old", &[named(&old)]);
    let lacking: Vec<NamedFile> = (1..=4_300).map(|size| named(&stored(size, 3))).collect();
    for (at, files) in lacking.chunks(16).enumerate() {
        meeting.push(&format!("r{at}"), files);
    }
    assert!((4_096..4_300).contains(&meeting.serve(7, &[], nothing)));
    meeting.push("new", &[named(&new)]);
    meeting.pass(31_000);
    let asked = meeting.serve(7, &[&old, &new], nothing);
    assert!(asked < 600, "{asked} were asked for again");
    assert!(meeting.holds(&old) && meeting.holds(&new));
}

#[test]
fn whoever_comes_is_asked_for_what_nobody_had() {
    let file = stored(300_000, 3);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&file)]);
    meeting.serve(7, &[], nothing);
    meeting.host.join(3, key(3).did());
    meeting.host.now += 1_000;
    meeting.host.event(Event::Tick);
    meeting.run();
    assert!(meeting.serve(3, &[&file], nothing) > 0);
    assert!(meeting.holds(&file));
    assert_eq!(meeting.serve(7, &[], nothing), 0, "it said that it hasn't");
}

#[test]
fn garbage_is_thrown_away_and_the_chunk_asked_elsewhere() {
    let file = stored(11 << 20, 5);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.join(3, key(3).did());
    meeting.push("a", &[named(&file)]);
    let spoil = |part: Part, bytes: &mut Vec<u8>| {
        if part == Part::Chunk(21) {
            bytes[9] ^= 1;
        }
    };
    meeting.serve(7, &[&file], spoil);
    assert!(!meeting.holds(&file));
    assert_eq!(meeting.counted("corrupt"), 1);
    meeting.serve(3, &[&file], nothing);
    assert!(meeting.holds(&file));
}

#[test]
fn a_size_that_never_fits_takes_nothing_from_the_right_one() {
    for size in [300, 600_000, 11 << 20] {
        let file = stored(size, 6);
        let right = named(&file);
        for wrong in [1, 262_144, 600_001, 5 << 20, 1 << 31] {
            let mut meeting = Meeting::new(EngineConfig::default());
            let wrong = NamedFile {
                size: wrong,
                ..right
            };
            meeting.push("a", &[wrong]);
            meeting.serve(7, &[&file], nothing);
            assert!(meeting.host.files.kept.is_empty());
            // Who hasn't it with the wrong size is asked for the right one at once.
            meeting.push("b", &[right]);
            meeting.serve(7, &[&file], nothing);
            assert!(meeting.holds(&file), "{size}, named as {}", wrong.size);
            assert!(meeting.host.files.is_quiet());
        }
    }
}

#[test]
fn a_silent_peer_is_given_up_and_a_slow_one_too() {
    for trickles in [false, true] {
        let file = stored(700_000, 7);
        let mut meeting = Meeting::new(EngineConfig::default());
        meeting.host.join(3, key(3).did());
        meeting.push("a", &[named(&file)]);
        let want = meeting.asked(7).remove(0);
        let list = bytes_of(&file, Part::List).expect("a list");
        for at in 0.. {
            if meeting.counted("timeout") > 0 {
                break;
            }
            assert!(at < 30, "{trickles}");
            if trickles && at < list.len() - 1 {
                let bytes = vec![list[at]];
                let message = FileBytes {
                    id: want.id,
                    file: want.file,
                    part: Part::List,
                    at: at as u64,
                    bytes,
                };
                meeting.host.hear_sync(7, Message::File(message));
            }
            meeting.host.now += 2_100;
            meeting.host.event(Event::Tick);
        }
        meeting.run();
        assert!(meeting.serve(3, &[&file], nothing) > 0);
        assert_eq!(meeting.host.files.kept.len(), 1);
    }
}

#[test]
fn who_is_held_up_here_is_asked_again_soon() {
    for is_held_up in [false, true] {
        let file = stored(700_000, 7);
        let mut meeting = Meeting::new(EngineConfig {
            wants_per_minute: 1,
            ..EngineConfig::default()
        });
        meeting.push("a", &[named(&file)]);
        assert_eq!(meeting.asked(7).len(), 1);
        for id in 0..=u32::from(is_held_up) {
            let want = Want {
                id: RequestId::from(id),
                ids: Vec::new(),
            };
            meeting.host.hear_sync(7, Message::Want(want));
        }
        meeting.pass(30_000);
        assert_eq!(meeting.counted("timeout"), 1);
        let mut waited = 0;
        while meeting.asked(7).is_empty() {
            assert!(waited < 600, "never");
            meeting.pass(10_000);
            waited += 10;
        }
        assert_eq!(waited < 100, is_held_up, "{waited} s");
    }
}

#[test]
fn a_slow_uplink_gets_its_file_through_as_long_as_it_sends() {
    let file = stored(6 << 20, 7);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&file)]);
    // 5 kB a second.
    meeting.serve_slowly(7, &file, MAX_FILE_BYTES as u64 / 5);
    assert_eq!(meeting.counted("timeout"), 0);
    assert!(meeting.holds(&file));
}

#[test]
fn who_brings_other_things_than_what_is_due_is_given_up() {
    let (film, file) = (stored(700_000, 7), stored(1, 8));
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&film)]);
    let _list = meeting.asked(7);
    for at in 0..6 {
        assert_eq!(meeting.counted("timeout"), 0, "{at}");
        let file = stored(1 + at, 8);
        meeting.push(&format!("b{at}"), &[named(&file)]);
        assert_eq!(meeting.serve(7, &[&file], nothing), 1);
        meeting.pass(10_000);
    }
    assert_eq!(meeting.counted("timeout"), 1);
    assert!(!meeting.holds(&film) && meeting.holds(&file));
}

#[test]
fn what_came_of_a_part_is_kept_until_others_need_the_room() {
    for is_needed in [false, true] {
        let file = stored(4 << 20, 7);
        let mut meeting = Meeting::new(EngineConfig::default());
        meeting.push("a", &[named(&file)]);
        // It brings the list and two chunks, and falls silent.
        for _ in 0..2 {
            let want = meeting.asked(7).remove(0);
            for part in want.asked.parts() {
                let bytes = bytes_of(&file, part).expect("it has all");
                meeting.send(7, &want, part, &bytes);
            }
            meeting.done(7, &want, Vec::new());
        }
        meeting.pass(30_000);
        assert_eq!(meeting.counted("timeout"), 1);
        assert!(!meeting.host.files.is_quiet());
        if is_needed {
            assert!(std::mem::take(&mut meeting.host.files.watches_room));
            meeting.host.event(Event::File(FileEvent::RoomWanted));
            assert!(meeting.host.files.is_quiet(), "it gave the room back");
        }
        meeting.asked(7);
        meeting.pass(300_000);
        let chunks = Cell::new(0);
        meeting.serve(7, &[&file], |part, _| {
            chunks.set(chunks.get() + usize::from(part != Part::List));
        });
        assert_eq!(chunks.get(), if is_needed { 16 } else { 14 });
        assert!(meeting.holds(&file));
    }
}

#[test]
fn a_part_that_could_not_be_put_is_fetched_again() {
    let file = stored(11 << 20, 8);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.host.files.failing = 2;
    meeting.push("a", &[named(&file)]);
    for _ in 0..10 {
        meeting.serve(7, &[&file], nothing);
        meeting.host.now += 1_000_000;
        meeting.host.event(Event::Tick);
        meeting.run();
    }
    assert!(meeting.holds(&file));
    assert!(meeting.host.files.is_quiet());
}

#[test]
fn a_restart_asks_only_for_parts_that_are_not_in_the_bucket() {
    let file = stored(16 << 20, 9);
    let founder = key(1);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&file)]);
    let list = meeting.asked(7).remove(0);
    let bytes = bytes_of(&file, Part::List).expect("a list");
    meeting.send(7, &list, Part::List, &bytes);
    meeting.done(7, &list, Vec::new());
    // One of its parts comes, and some of another.
    let mut wants = meeting.asked(7);
    while meeting.host.files.parts_of(&named(&file)) == 0 {
        assert!(wants.len() <= 2, "little is on its way at a time");
        let want = wants.remove(0);
        let parts: Vec<Part> = want.asked.parts().collect();
        assert!(parts.len() <= 2);
        for part in parts {
            let bytes = bytes_of(&file, part).expect("a chunk");
            meeting.send(7, &want, part, &bytes);
        }
        meeting.done(7, &want, Vec::new());
        wants.extend(meeting.asked(7));
    }
    assert_eq!(meeting.host.files.parts_of(&named(&file)), 1);
    meeting
        .host
        .restart(key(901).did(), EngineConfig::default());
    meeting.host.engine.fetch_wanted_files();
    meeting.host.join(7, founder.did());
    meeting.run();
    let mut chunks = 0;
    loop {
        let wants = meeting.asked(7);
        if wants.is_empty() {
            break;
        }
        for want in wants {
            assert_ne!(want.asked, Asked::List, "the bucket has it");
            for part in want.asked.parts() {
                chunks += 1;
                let bytes = bytes_of(&file, part).expect("a chunk");
                meeting.send(7, &want, part, &bytes);
            }
            meeting.done(7, &want, Vec::new());
        }
    }
    assert_eq!(chunks, 64 - 20);
    assert!(meeting.holds(&file));
}

#[test]
fn a_file_nobody_names_any_more_is_dropped_on_its_way() {
    let file = stored(11 << 20, 10);
    let mut meeting = Meeting::new(EngineConfig::default());
    let first = meeting.push("a", &[named(&file)]);
    let edit = meeting.pen.write(&Draft::after(&first, Some("two")));
    meeting.host.hear_versions(7, &[edit]);
    meeting.run();
    meeting.serve(7, &[&file], nothing);
    assert!(meeting.host.files.kept.is_empty());
    assert!(meeting.host.files.is_quiet());
    assert!(meeting.serve(7, &[&file], nothing) == 0);
}

#[test]
fn a_file_that_turns_out_to_be_damaged_is_fetched_again_within_the_hour() {
    let file = stored(300_000, 1);
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("a", &[named(&file)]);
    meeting.serve(7, &[&file], nothing);
    assert!(meeting.holds(&file));
    // Whoever proves the space finds out; nobody tells the engine.
    meeting.host.files.kept.clear();
    assert_eq!(meeting.serve(7, &[&file], nothing), 0);
    meeting.host.now += 3_600_000;
    meeting.host.event(Event::Tick);
    meeting.run();
    meeting.serve(7, &[&file], nothing);
    assert!(meeting.holds(&file));
}
