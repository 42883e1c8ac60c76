//! One peer that may be asked for files: what it is asked for, how fast it answers, what it lacks.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use minca_record::files::NamedFile;
use minca_sync::message::RequestId;

use crate::event::Millis;

/// Files noted as lacking at one peer. One that lacks more is asked no more until all are
/// asked again, and then for others.
const LACKING: usize = 4_096;

/// Of these, the oldest are asked for again: files between them may have waited for their turn.
const ASKED_AGAIN: usize = 64;

/// Where a file is among those wanted: since when, and which. The store says the greatest first. By
/// size as well: who has a file hasn't it with a wrong one.
pub(super) type Place = (u64, NamedFile);

/// A peer that may be asked for files.
#[derive(Debug, Default)]
pub(super) struct Giver {
    /// What it is asked for, in the order in which it answers.
    pub(super) requests: Vec<RequestId>,
    /// When it last sent something of a file.
    pub(super) heard: Millis,
    /// When the first of its requests last came further by a whole chunk, or became the first.
    pub(super) brought: Millis,
    /// Parts that wait for room in memory, and that it is to be asked for then.
    pub(super) waiting: usize,
    /// How often all that is wanted had been gone through when it last was busy, or came.
    pub(super) busy_in: u64,
    /// What it was asked for in this round and hasn't.
    lacks: BTreeSet<Place>,
    /// Where it lacked too many to note: it isn't asked for these again before it was for all others.
    passed: Option<RangeInclusive<Place>>,
    /// It is too slow to be asked before then.
    pub(super) left_alone_until: Option<Millis>,
}

impl Giver {
    /// One that comes after all that is wanted was gone through so often.
    pub(super) fn new(walks: u64) -> Giver {
        Giver {
            busy_in: walks,
            ..Giver::default()
        }
    }

    pub(super) fn may_have(&self, file: &Place) -> bool {
        let is_passed = |passed: &RangeInclusive<Place>| passed.contains(file);
        self.left_alone_until.is_none()
            && self.lacks.len() < LACKING
            && !self.lacks.contains(file)
            && !self.passed.as_ref().is_some_and(is_passed)
    }

    /// It was asked for a file and hasn't it.
    pub(super) fn lacks(&mut self, file: Place) {
        self.lacks.insert(file);
    }

    /// All are asked for again that nobody had: of this peer from where it was last asked, or from
    /// the newest, where it was asked for all.
    pub(super) fn begin_round(&mut self) {
        let lacks = std::mem::take(&mut self.lacks);
        let passed = self.passed.take();
        if lacks.len() < LACKING {
            return;
        }
        let newest = lacks.last().max(passed.as_ref().map(RangeInclusive::end));
        let reached = lacks.iter().nth(ASKED_AGAIN);
        self.passed = reached.zip(newest).map(|(from, to)| *from..=*to);
    }

    /// Whether it may be asked for more, with at most `most` requests; or room be found for that,
    /// which waits its turn. A part that has its room never waits for those that have none.
    pub(super) fn has_turn(&self, most: usize, finds_room: bool) -> bool {
        let waiting = if finds_room { self.waiting } else { 0 };
        self.requests.len() + waiting < most
    }

    /// When it is given up, if nothing comes: all it is asked for is timed together, since what was
    /// asked for last comes after all else.
    pub(super) fn given_up_at(&self, silence: Millis, slowest: Millis) -> Option<Millis> {
        let at = (self.heard + silence).min(self.brought + slowest);
        (!self.requests.is_empty()).then_some(at)
    }
}
