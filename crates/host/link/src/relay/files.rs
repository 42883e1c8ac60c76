//! A device's open `want-file` requests, which the front-end keeps alive until a worker answers.
//!
//! The reference client gives a request up after 5 s without a frame, or after 30 s. If it heard
//! nothing at all, it asks the host for no file for ten minutes. Otherwise it skips that file for
//! as long. Only a new welcome ends either wait (05 §16.6).

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use minca_record::files::FileId;
use minca_sync::message::{
    FileDone, Part, RequestId, WantFile, write_file_bytes, write_file_slowed,
};

/// The time between two empty frames for a request that no worker has.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

/// How long a request waits for a worker. Holdfast's client counts no empty frame as progress, but
/// it does count a slowed `file-done` that comes within 19 s.
const WORKER_WAIT: Duration = Duration::from_secs(15);

/// A worker sends a frame every second. After this silence, the client may have given up.
const MAX_SILENCE: Duration = Duration::from_secs(4);

/// The age at which the reference client gives any request up.
const REQUEST_LIFETIME: Duration = Duration::from_secs(30);

/// How long the request for a file's chunks may take to follow its chunk list.
const FOLLOW_UP_WAIT: Duration = Duration::from_secs(10);

/// As many as a worker accepts.
const MAX_OPEN: usize = 128;

/// What a request asks for first. A device that makes progress never repeats it.
pub type FilePosition = (FileId, Part);

/// A request that the reference client has probably given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileFailure {
    /// The request or its reply was too slow. It may be as slow the next time.
    Delayed(FilePosition),
    /// The host could not send anything in time, and may be able to later.
    Unserved(FilePosition),
}

/// A message with which the front-end answers a request itself.
pub(super) enum Answer {
    /// An empty `file` frame.
    Keepalive(WantFile),
    /// A slowed `file-done`.
    End(WantFile),
}

impl Answer {
    pub(super) fn write(&self, buffer: &mut Vec<u8>) {
        match self {
            Answer::Keepalive(want) => {
                let (file, part) = position(want);
                write_file_bytes(buffer, want.id, &file, part, 0, &[]);
            }
            Answer::End(want) => {
                let missing: Vec<Part> = want.selection.parts().collect();
                write_file_slowed(buffer, want.id, &want.file, &missing);
            }
        }
    }
}

#[derive(Debug)]
struct OpenRequest {
    want: WantFile,
    asked_at: Instant,
    /// When the front-end last sent an empty frame.
    answered_at: Option<Instant>,
    is_forwarded: bool,
}

impl OpenRequest {
    fn keepalive_at(&self) -> Option<Instant> {
        match self.answered_at {
            None => Some(self.asked_at),
            Some(_) if self.is_forwarded => None,
            Some(at) => Some(at + KEEPALIVE_INTERVAL),
        }
    }
}

/// The requests of a socket that has asked for a file within [`REQUEST_LIFETIME`].
#[derive(Debug)]
pub(super) struct FileRequests {
    /// Oldest first.
    open: VecDeque<OpenRequest>,
    latest: (FilePosition, Instant),
    /// When the worker's output was last written.
    heard_at: Instant,
    has_new_output: bool,
    /// A file whose chunk list was sent, and when its chunks should have been requested. The front-end
    /// cannot see how long a request took to arrive, but a client that has given up ignores the list.
    follow_up: Option<(FileId, Instant)>,
    failed: Option<FileFailure>,
}

impl FileRequests {
    pub(super) fn new(first: &WantFile, now: Instant) -> FileRequests {
        FileRequests {
            open: VecDeque::new(),
            latest: (position(first), now),
            heard_at: now,
            has_new_output: false,
            follow_up: None,
            failed: None,
        }
    }

    /// The memory that the requests use, in bytes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<FileRequests>() + self.open.capacity() * size_of::<OpenRequest>()
    }

    pub(super) fn latest(&self) -> FilePosition {
        self.latest.0
    }

    pub(super) fn open_count(&self) -> usize {
        self.open.len()
    }

    pub(super) fn take_failed(&mut self) -> Option<FileFailure> {
        self.failed.take()
    }

    /// Whether there is nothing left to remember.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.latest.1 + REQUEST_LIFETIME <= now && self.open.is_empty() && self.follow_up.is_none()
    }

    pub(super) fn on_request(&mut self, want: WantFile, now: Instant) {
        self.latest = (position(&want), now);
        self.follow_up.take_if(|(file, _)| *file == want.file);
        if self.open.len() >= MAX_OPEN {
            self.failed = Some(FileFailure::Delayed(position(&want)));
            return;
        }
        self.open.push_back(OpenRequest {
            want,
            asked_at: now,
            answered_at: None,
            is_forwarded: false,
        });
    }

    pub(super) fn on_forwarded(&mut self, id: RequestId) {
        let mut waiting = self.open.iter_mut().filter(|open| !open.is_forwarded);
        if let Some(request) = waiting.find(|open| open.want.id == id) {
            request.is_forwarded = true;
        }
    }

    /// Records that some of the worker's output was written to the socket.
    pub(super) fn on_output(&mut self) {
        self.has_new_output = true;
    }

    /// Records the worker's `file-done`. Returns the file if the reply says that the host lacks it.
    pub(super) fn on_done(&mut self, done: &FileDone, now: Instant) -> Option<FileId> {
        let index = self.open.iter().position(|open| open.want.id == done.id);
        let request = self.open.remove(index?)?;
        let (file, part) = position(&request.want);
        let is_served = !done.missing.contains(&part);

        // An earlier slowed reply is a rate limit, which a redial would not lift.
        if done.is_slowed && request.asked_at + WORKER_WAIT <= now {
            self.failed = Some(if is_served {
                FileFailure::Delayed((file, part))
            } else {
                FileFailure::Unserved((file, part))
            });
        } else if is_served && part == Part::List {
            self.follow_up = Some((file, now + FOLLOW_UP_WAIT));
        }
        (!is_served && !done.is_slowed).then_some(file)
    }

    /// Takes the next answer that is due. If the socket `is_closing`, the worker's replies end, and
    /// the other requests stay open, so that the device sends no new one.
    pub(super) fn next_answer(&mut self, is_closing: bool, now: Instant) -> Option<Answer> {
        self.check_replies(now);

        let must_end = |open: &OpenRequest| {
            if is_closing {
                open.is_forwarded
            } else {
                !open.is_forwarded && open.asked_at + WORKER_WAIT <= now
            }
        };
        if let Some(index) = self.open.iter().position(must_end) {
            let want = self.open.remove(index)?.want;
            self.failed = Some(FileFailure::Unserved(position(&want)));
            return Some(Answer::End(want));
        }

        let is_due = |open: &&mut OpenRequest| open.keepalive_at().is_some_and(|at| at <= now);
        let request = self.open.iter_mut().find(is_due)?;
        request.answered_at = Some(now);
        Some(Answer::Keepalive(request.want.clone()))
    }

    /// Notes a reply that is silent, too old or ignored.
    fn check_replies(&mut self, now: Instant) {
        if let Some((file, _)) = self.follow_up.take_if(|(_, at)| *at <= now) {
            self.failed = Some(FileFailure::Delayed((file, Part::List)));
        }
        if let Some((at, request)) = self.silence_deadline()
            && at <= now
        {
            self.failed = Some(FileFailure::Delayed(position(&request.want)));
            self.heard_at = now;
        }
        if std::mem::take(&mut self.has_new_output) {
            self.heard_at = now;
        }

        let is_too_old =
            |open: &mut OpenRequest| open.is_forwarded && open.asked_at + REQUEST_LIFETIME <= now;
        while let Some(request) = self.open.pop_front_if(is_too_old) {
            self.failed = Some(FileFailure::Delayed(position(&request.want)));
        }
    }

    /// When the oldest reply will have been silent for too long.
    fn silence_deadline(&self) -> Option<(Instant, &OpenRequest)> {
        let request = self.open.front().filter(|open| open.is_forwarded)?;
        let since = request.answered_at?.max(self.heard_at);
        Some((since + MAX_SILENCE, request))
    }

    /// When [`FileRequests::next_answer`] or [`FileRequests::is_over`] is next due.
    pub(super) fn next_wake(&self, is_closing: bool) -> Option<Instant> {
        let follow_up_at = self.follow_up.map(|(_, at)| at);
        let Some(oldest) = self.open.front() else {
            return follow_up_at.or(Some(self.latest.1 + REQUEST_LIFETIME));
        };
        let keepalives = self.open.iter().filter_map(OpenRequest::keepalive_at);
        let waiting = self.open.iter().find(|open| !open.is_forwarded);
        let deadlines = [
            follow_up_at,
            waiting
                .filter(|_| !is_closing)
                .map(|open| open.asked_at + WORKER_WAIT),
            self.silence_deadline().map(|(at, _)| at),
            oldest
                .is_forwarded
                .then(|| oldest.asked_at + REQUEST_LIFETIME),
        ];
        keepalives.chain(deadlines.into_iter().flatten()).min()
    }
}

fn position(want: &WantFile) -> FilePosition {
    let part = want.selection.parts().next();
    (want.file, part.unwrap_or(Part::List))
}
