//! How fast a device that writes is asked for its files.

use std::collections::VecDeque;

use engine::EngineConfig;
use minca_record::json::Object;
use minca_sync::message::{Asked, WantFile};

use super::{Meeting, bytes_of, nothing};
use crate::support::files::{named, stored};
use testkit::pen::Draft;

impl Meeting {
    /// Has the device write a note: a live push.
    fn note(&mut self, name: &str) {
        let note = self.pen.write(&Draft::first(name, "a note"));
        self.host.push(7, &note);
        self.run();
    }

    /// Answers one request with all it asks for.
    fn answer(&mut self, want: &WantFile, file: &[u8]) {
        for part in want.asked.parts() {
            let bytes = bytes_of(file, part).expect("it has all");
            self.send(7, want, part, &bytes);
        }
        self.done(7, want, Vec::new());
    }

    /// How many chunks each request is for that the device gets now.
    fn chunks_asked(&mut self) -> Vec<usize> {
        let asked = self.asked(7).into_iter();
        asked.map(|want| want.asked.parts().count()).collect()
    }
}

/// Somebody who is asked for the chunks of a film; with the version that names it, and the first
/// requests.
fn with_film(film: &[u8]) -> (Meeting, Object, Vec<WantFile>) {
    let mut meeting = Meeting::new(EngineConfig::default());
    let version = meeting.push("film", &[named(film)]);
    let list = meeting.asked(7).remove(0);
    assert_eq!(list.asked, Asked::List);
    meeting.answer(&list, film);
    let asked = meeting.asked(7);
    (meeting, version, asked)
}

#[test]
fn a_device_that_writes_is_asked_for_a_chunk_every_16_milliseconds() {
    let film = stored(30 << 20, 1);
    let (mut meeting, _, asked) = with_film(&film);
    meeting.note("a");
    meeting.note("b");
    meeting.pass(16);
    meeting.answer(&asked[0], &film);
    assert_eq!(meeting.chunks_asked(), [1]);
    meeting.answer(&asked[1], &film);
    for _ in 0..3 {
        assert_eq!(meeting.host.engine.next_wake(), Some(meeting.host.now + 16));
        meeting.pass(15);
        assert!(meeting.asked(7).is_empty());
        meeting.pass(1);
        let asked = meeting.asked(7);
        assert_eq!(asked.len(), 1);
        assert_eq!(asked[0].asked.parts().count(), 1);
        meeting.answer(&asked[0], &film);
    }
}

#[test]
fn a_device_that_writes_now_and_then_is_asked_as_fast_as_ever() {
    let film = stored(30 << 20, 1);
    let asked_after = |writes: &dyn Fn(&mut Meeting)| {
        let (mut meeting, _, asked) = with_film(&film);
        writes(&mut meeting);
        for want in &asked {
            meeting.answer(want, &film);
        }
        meeting.chunks_asked()
    };
    let once_a_second = |meeting: &mut Meeting| {
        meeting.note("a");
        meeting.pass(1_000);
        meeting.note("b");
    };
    let a_second_ago = |meeting: &mut Meeting| {
        meeting.note("a");
        meeting.note("b");
        meeting.pass(1_000);
    };
    assert_eq!(asked_after(&once_a_second), [2, 2]);
    assert_eq!(asked_after(&a_second_ago), [2, 2]);
}

#[test]
fn a_file_of_a_device_that_writes_is_whole_in_the_end() {
    let film = stored(11 << 20, 1);
    let (mut meeting, _, asked) = with_film(&film);
    for want in &asked {
        meeting.answer(want, &film);
    }
    meeting.note("a");
    meeting.note("b");
    let mut slow = 0;
    while !meeting.holds(&film) {
        slow += meeting.serve(7, &[&film], nothing);
        meeting.pass(16);
    }
    // Two requests for four chunks were on their way, and four chunks were here.
    assert_eq!(slow, 2 + 11 * 4 - 8);
}

#[test]
fn a_device_that_writes_is_not_asked_for_what_nobody_names_any_more() {
    let film = stored(30 << 20, 1);
    let (mut meeting, version, asked) = with_film(&film);
    let mut wants = VecDeque::from(asked);
    meeting.note("a");
    let later = meeting.pen.write(&Draft::after(&version, Some("no film")));
    meeting.host.push(7, &later);
    meeting.run();
    // That turns out once there is a part to be kept, of 20 chunks.
    let mut chunks = 0;
    while let Some(want) = wants.pop_front() {
        chunks += want.asked.parts().count();
        meeting.answer(&want, &film);
        if wants.is_empty() {
            meeting.pass(16);
        }
        wants.extend(meeting.asked(7));
    }
    assert_eq!(chunks, 20);
}
