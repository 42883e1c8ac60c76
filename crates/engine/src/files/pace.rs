//! How fast files move with a peer that writes.
//!
//! What it writes comes behind the bytes of files that are on their way from it, and waits while they
//! are taken in and put in the bucket; what it is told of that goes out between files that are read
//! for it. So its files move a little at a time then: slower than this machine could, and still faster
//! than most links.

use std::collections::VecDeque;

use bytes::Bytes;
use minca_sync::message::{Asked, RequestId};

use crate::event::Millis;

/// A peer that writes is asked for a chunk so often at most: for 16 MB a second.
const BETWEEN_CHUNKS: Millis = 16;

/// … and a few messages of what it asked for are read so often: 48 MB a second.
const BETWEEN_READS: Millis = 2;

/// Who pushed two versions live within so long is taken to go on for so long. One alone may only name
/// the file that is to be fetched.
const WRITING_LASTS: Millis = 1_000;

/// Whether a peer writes.
#[derive(Debug, Default)]
struct Writing {
    last: Option<Millis>,
    until: Option<Millis>,
}

impl Writing {
    fn wrote(&mut self, now: Millis) {
        let last = self.last.replace(now);
        if last.is_some_and(|last| now < last + WRITING_LASTS) {
            self.until = Some(now + WRITING_LASTS);
        }
    }

    fn goes_on(&mut self, now: Millis) -> bool {
        self.until.take_if(|until| *until <= now);
        self.until.is_some()
    }
}

/// How fast a peer is asked for files.
#[derive(Debug, Default)]
pub(super) struct AskPace {
    writing: Writing,
    /// When it may be asked for more, if it writes.
    free_at: Millis,
    /// `want-file`s to be said then.
    held: VecDeque<(RequestId, Bytes)>,
}

impl AskPace {
    /// The peer pushed a version live.
    pub(super) fn wrote(&mut self, now: Millis) {
        self.writing.wrote(now);
    }

    /// What of this the peer is asked for at once.
    pub(super) fn share_of(&mut self, asked: Asked, now: Millis) -> Asked {
        match asked {
            Asked::Chunks(chunks) if self.writing.goes_on(now) => {
                Asked::Chunks(*chunks.start()..=*chunks.start())
            }
            asked => asked,
        }
    }

    /// Holds a `want-file` until it may be said.
    pub(super) fn hold(&mut self, id: RequestId, want: Bytes) {
        self.held.push_back((id, want));
    }

    /// A `want-file` is not to be said any more, if it wasn't yet.
    pub(super) fn forget(&mut self, id: RequestId) {
        self.held.retain(|(held, _)| *held != id);
    }

    /// None is.
    pub(super) fn forget_all(&mut self) {
        self.held.clear();
    }

    /// The next `want-file` that may be said now.
    pub(super) fn next(&mut self, now: Millis) -> Option<Bytes> {
        if self.writing.goes_on(now) && now < self.free_at {
            return None;
        }
        let (_, want) = self.held.pop_front()?;
        self.free_at = now + BETWEEN_CHUNKS;
        Some(want)
    }

    /// When one may be said that is held.
    pub(super) fn due(&self) -> Option<Millis> {
        (!self.held.is_empty()).then_some(self.free_at)
    }
}

/// How fast what a peer asked for of files is read.
#[derive(Debug, Default)]
pub(super) struct ReadPace {
    writing: Writing,
    /// When more may be read, if it writes.
    free_at: Millis,
    due: Option<Millis>,
}

impl ReadPace {
    /// The peer pushed a version live.
    pub(super) fn wrote(&mut self, now: Millis) {
        self.writing.wrote(now);
    }

    /// Whether more may be read now. Where not, it is [due](ReadPace::due) once it may.
    pub(super) fn may_read(&mut self, now: Millis) -> bool {
        let is_held = self.writing.goes_on(now) && now < self.free_at;
        self.due = is_held.then_some(self.free_at);
        if !is_held {
            self.free_at = now + BETWEEN_READS;
        }
        !is_held
    }

    /// When what waits may be read.
    pub(super) fn due(&self) -> Option<Millis> {
        self.due
    }

    /// Clears the timer once it has fired.
    pub(super) fn passed(&mut self, now: Millis) {
        self.due.take_if(|due| *due <= now);
    }
}
