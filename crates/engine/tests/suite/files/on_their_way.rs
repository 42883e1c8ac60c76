//! What came of a file and isn't in the bucket yet: a host that is killed fetches it again.

use engine::{Effect, FileEffect};

use super::*;

const PART: usize = 20;

fn keeps_a_part(effect: &Effect) -> bool {
    matches!(effect, Effect::File(FileEffect::KeepPart { .. }))
}

impl Meeting {
    fn answer_well(&mut self, peer: u64, want: &WantFile, film: &[u8]) {
        for part in want.asked.parts() {
            let bytes = bytes_of(film, part).expect("it has all");
            self.send(peer, want, part, &bytes);
        }
        let done = FileDone {
            id: want.id,
            file: want.file,
            missing: Vec::new(),
        };
        self.host.hear_sync(peer, Message::FileDone(done));
    }

    /// Answers what a peer is asked for of a file while the bucket takes no part of it, but for wants of
    /// chunks of which `holds_back` says so. Gives how many chunks came, and what is owed.
    fn serve_while_nothing_is_put(
        &mut self,
        peer: u64,
        film: &[u8],
        holds_back: impl Fn(u32) -> bool,
    ) -> (usize, Vec<WantFile>) {
        let (mut came, mut owed) = (0, Vec::new());
        loop {
            self.host.do_all_but(keeps_a_part);
            let wants = self.asked(peer);
            if wants.is_empty() {
                return (came, owed);
            }
            for want in wants {
                let is_held = |part: Part| matches!(part, Part::Chunk(index) if holds_back(index));
                if want.asked.parts().any(is_held) {
                    owed.push(want);
                    continue;
                }
                came += want
                    .asked
                    .parts()
                    .filter(|part| *part != Part::List)
                    .count();
                self.answer_well(peer, &want, film);
            }
        }
    }
}

#[test]
fn no_more_of_a_file_comes_than_may_be_lost() {
    let film = stored(16 << 20, 1);
    for parts_per_file in [1, 3] {
        let mut meeting = Meeting::new(EngineConfig {
            parts_per_file,
            ..EngineConfig::default()
        });
        meeting.push("f", &[named(&film)]);
        let (came, _) = meeting.serve_while_nothing_is_put(7, &film, |_| false);
        assert_eq!(came, parts_per_file * PART);
        meeting.run();
        meeting.serve(7, &[&film], nothing);
        assert!(meeting.holds(&film));
    }
}

/// A device that owes the last chunks of the part that is on its way, and another that has nothing left
/// to bring.
fn held_up(film: &[u8]) -> (Meeting, Vec<WantFile>) {
    let mut meeting = Meeting::new(EngineConfig::default());
    meeting.push("f", &[named(film)]);
    meeting.host.join(8, key(8).did());
    let (one, owed) = meeting.serve_while_nothing_is_put(7, film, |index| index % 20 == 19);
    let (other, _) = meeting.serve_while_nothing_is_put(8, film, |_| false);
    assert_eq!(one + other, PART - 2);
    (meeting, owed)
}

#[test]
fn what_a_slow_device_owes_is_asked_of_another_that_has_nothing_to_do() {
    let film = stored(11 << 20, 1);
    let (mut meeting, _) = held_up(&film);
    meeting.pass(1_999);
    assert_eq!(meeting.asked(8), []);
    meeting.pass(1);
    let wants = meeting.asked(8);
    assert_eq!(wants.len(), 1);
    assert_eq!(wants[0].asked, Asked::Chunks(18..=19));
    // Nobody else is asked for it once more.
    meeting.host.join(9, key(9).did());
    meeting.pass(5_000);
    assert!(
        meeting
            .asked(9)
            .iter()
            .all(|want| want.asked == Asked::List)
    );
}

#[test]
fn a_device_that_brings_nothing_more_holds_up_no_film() {
    let film = stored(40 << 20, 1);
    let (mut meeting, _) = held_up(&film);
    // It is asked for two things at most until it answers.
    for _ in 0..3 {
        meeting.pass(2_000);
        meeting.serve(8, &[&film], nothing);
    }
    assert!(meeting.holds(&film));
}

#[test]
fn what_comes_twice_is_taken_once() {
    let film = stored(11 << 20, 1);
    for is_late in [true, false] {
        let (mut meeting, owed) = held_up(&film);
        meeting.pass(2_000);
        let mut from = [(7, owed), (8, meeting.asked(8))];
        if is_late {
            from.reverse();
        }
        for (peer, wants) in from {
            assert!(!wants.is_empty());
            for want in wants {
                meeting.answer_well(peer, &want, &film);
                meeting.run();
            }
        }
        while meeting.serve(7, &[&film], nothing) + meeting.serve(8, &[&film], nothing) > 0 {}
        assert!(meeting.holds(&film) && meeting.host.files.is_quiet());
    }
}
