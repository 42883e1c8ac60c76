//! A sans-I/O model of how the reference client downloads a space's files from its host (05 §16.6).
//!
//! Each file has at most one request in flight. Files that the user opens download concurrently,
//! and a *pass* fetches the others one at a time. The caller owns the socket and the clock.

use std::collections::BTreeSet;

use minca_record::files::{ChunkList, FileRef, chunk_count};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{MAX_CHUNKS_PER_REQUEST, Message, Part, PartSelection, WantFile};

use crate::sync_client::Millis;

/// A request ends after this long without a valid frame, or at this age.
const IDLE_TIMEOUT: Millis = 5_000;
const REQUEST_TIMEOUT: Millis = 30_000;

/// How long a silent host is not asked, and a failed file is skipped.
const BLOCK: Millis = 600_000;

/// The time between two passes while an opened file is missing.
const RETRY_DELAY: Millis = 15_000;

/// The time from new records or a welcome to a pass.
const PASS_DELAY: Millis = 2_000;

/// The size of the largest file that a pass fetches unopened.
const MAX_UNOPENED_BYTES: u64 = 5 << 20;

/// How often a client's requests have gone wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// Replies that contained no complete chunk or list.
    pub empty_replies: usize,
    /// Requests that the client gave up.
    pub timeouts: usize,
    /// The timeouts without any valid frame. Each blocks all files.
    pub blocks: usize,
}

/// One device's downloads, across its sockets. It starts without a socket.
#[derive(Debug, Default)]
pub struct FileClient {
    /// In the order in which they were named.
    files: Vec<File>,
    is_connected: bool,
    blocked_at: Option<Millis>,
    /// Whether there was a welcome since the last pass began.
    is_welcomed: bool,
    background: Schedule,
    /// Whether something changed during the background pass.
    needs_another_pass: bool,
    retry: Schedule,
    outbox: Vec<WantFile>,
    last_id: u32,
    failures: Failures,
}

#[derive(Debug)]
struct File {
    reference: FileRef,
    list: Option<ChunkList>,
    missing: BTreeSet<u32>,
    request: Option<Request>,
    opens_at: Option<Millis>,
    is_open: bool,
    /// Whether a pass fetches it even if it is not open.
    is_wanted: bool,
    failed_at: Option<Millis>,
}

#[derive(Debug)]
struct Request {
    fetch: FileFetch,
    sent_at: Millis,
    heard_at: Option<Millis>,
}

impl Request {
    fn expires_at(&self) -> Millis {
        let silent_at = self.heard_at.unwrap_or(self.sent_at) + IDLE_TIMEOUT;
        silent_at.min(self.sent_at + REQUEST_TIMEOUT)
    }
}

#[derive(Debug, Default)]
enum Schedule {
    #[default]
    Idle,
    Due(Millis),
    Running(Pass),
}

#[derive(Debug)]
struct Pass {
    files: std::ops::Range<usize>,
    /// The file being fetched, and whether it had failed recently.
    current: Option<(usize, bool)>,
    follows_welcome: bool,
}

impl FileClient {
    /// A client that has been welcomed.
    pub fn connected() -> FileClient {
        let mut client = FileClient::default();
        client.on_welcome(0);
        client
    }

    pub fn on_welcome(&mut self, now: Millis) {
        self.advance(now);
        self.is_connected = true;
        self.is_welcomed = true;
        self.blocked_at = None;
        self.on_change(now);
    }

    /// Requests keep their timers, and are not sent again.
    pub fn on_close(&mut self) {
        self.is_connected = false;
        self.outbox.clear();
    }

    /// Records new records, which name `files`.
    pub fn on_records(&mut self, files: impl IntoIterator<Item = FileRef>, now: Millis) {
        for file in files {
            self.name(file);
        }
        self.on_change(now);
    }

    /// Makes the user open a file at `at`, and wait until it has arrived.
    pub fn open(&mut self, file: FileRef, at: Millis) {
        self.name(file).opens_at = Some(at);
    }

    /// Treats a file as dropped from the device's cache, so that only opening it fetches it.
    pub fn skip(&mut self, file: FileRef) {
        self.name(file).is_wanted = false;
    }

    /// Adds a file that the device has written.
    pub fn add(&mut self, file: FileRef) {
        self.name(file).missing.clear();
    }

    /// Whether every chunk of `file` has arrived and been verified.
    pub fn has(&self, file: &FileRef) -> bool {
        let mut files = self.files.iter();
        files.any(|known| known.reference == *file && known.missing.is_empty())
    }

    pub fn failures(&self) -> Failures {
        self.failures
    }

    /// Runs the timers, and returns the requests to send now.
    pub fn poll(&mut self, now: Millis) -> Vec<WantFile> {
        self.advance(now);
        std::mem::take(&mut self.outbox)
    }

    /// Handles a message from the host. Panics if a chunk is corrupt.
    pub fn receive(&mut self, message: Message, now: Millis) {
        self.advance(now);
        let (id, hash) = match &message {
            Message::File(frame) => (frame.id, frame.file),
            Message::FileDone(done) => (done.id, done.file),
            _ => return,
        };
        let is_addressee = |file: &File| {
            file.request
                .as_ref()
                .is_some_and(|request| request.fetch.is_for(id, &hash))
        };
        let Some(index) = self.files.iter().position(is_addressee) else {
            return;
        };

        let file = &mut self.files[index];
        let request = file.request.as_mut().unwrap();
        let Message::File(frame) = message else {
            request.heard_at = Some(now);
            self.failures.empty_replies += usize::from(request.fetch.summary().received.is_empty());
            return self.end_request(index, now);
        };
        match request.fetch.receive(frame, file.list.as_ref()) {
            FetchProgress::Dropped => return,
            FetchProgress::Partial => {}
            FetchProgress::Corrupt(part) => panic!("{part:?} is corrupt"),
            FetchProgress::Complete { part, pieces, .. } => match part {
                Part::Chunk(chunk) => _ = file.missing.remove(&chunk),
                Part::List => {
                    file.list = ChunkList::parse(&hash, file.reference.size, &pieces.concat()).ok()
                }
            },
        }
        request.heard_at = Some(now);
    }

    fn name(&mut self, reference: FileRef) -> &mut File {
        let known = self
            .files
            .iter()
            .position(|file| file.reference == reference);
        let index = known.unwrap_or(self.files.len());
        if known.is_none() {
            self.files.push(File {
                reference,
                list: None,
                missing: (0..chunk_count(reference.size).unwrap() as u32).collect(),
                request: None,
                opens_at: None,
                is_open: false,
                is_wanted: reference.size <= MAX_UNOPENED_BYTES,
                failed_at: None,
            });
        }
        &mut self.files[index]
    }

    fn on_change(&mut self, now: Millis) {
        match self.background {
            Schedule::Idle => self.background = Schedule::Due(now + PASS_DELAY),
            Schedule::Due(_) => {}
            Schedule::Running(_) => self.needs_another_pass = true,
        }
    }

    fn may_ask(&self, now: Millis) -> bool {
        self.is_connected && self.blocked_at.is_none_or(|at| at + BLOCK <= now)
    }

    fn advance(&mut self, now: Millis) {
        for index in 0..self.files.len() {
            let request = self.files[index].request.as_ref();
            if request.is_some_and(|request| request.expires_at() <= now) {
                self.failures.timeouts += 1;
                self.end_request(index, now);
            }
            if self.files[index]
                .opens_at
                .take_if(|at| *at <= now)
                .is_some()
            {
                self.files[index].is_open = true;
                self.fetch(index, now);
            }
        }

        let background = std::mem::take(&mut self.background);
        self.background = self.run(background, now);
        if matches!(self.background, Schedule::Idle) && std::mem::take(&mut self.needs_another_pass)
        {
            self.on_change(now);
        }

        let retry = std::mem::take(&mut self.retry);
        self.retry = self.run(retry, now);
        let is_awaited =
            |file: &File| file.is_open && file.request.is_none() && !file.missing.is_empty();
        if matches!(self.retry, Schedule::Idle) && self.files.iter().any(is_awaited) {
            self.retry = Schedule::Due(now + RETRY_DELAY);
        }
    }

    /// Starts a pass that is due, and continues it until it waits for a request.
    fn run(&mut self, schedule: Schedule, now: Millis) -> Schedule {
        let mut pass = match schedule {
            Schedule::Running(pass) => pass,
            Schedule::Due(at) if at <= now => Pass {
                files: 0..self.files.len(),
                current: None,
                follows_welcome: std::mem::take(&mut self.is_welcomed),
            },
            waiting => return waiting,
        };

        loop {
            if let Some((index, had_failed)) = pass.current {
                let file = &mut self.files[index];
                if file.request.is_some() {
                    return Schedule::Running(pass);
                }
                if !had_failed && !file.missing.is_empty() {
                    file.failed_at = Some(now);
                }
                pass.current = None;
            }

            let Some(index) = pass.files.next() else {
                return Schedule::Idle;
            };
            let file = &self.files[index];
            let had_failed = file.failed_at.is_some_and(|at| now < at + BLOCK);
            if file.is_open || (file.is_wanted && (!had_failed || pass.follows_welcome)) {
                self.fetch(index, now);
                pass.current = Some((index, had_failed));
            }
        }
    }

    fn fetch(&mut self, index: usize, now: Millis) {
        if self.files[index].request.is_none() && self.may_ask(now) {
            self.ask(index, now);
        }
    }

    /// A request that has brought something is followed by the next, even while the client is
    /// blocked or has no socket.
    fn end_request(&mut self, index: usize, now: Millis) {
        let request = self.files[index].request.take().unwrap();
        if request.heard_at.is_none() {
            self.blocked_at = Some(now);
            self.failures.blocks += 1;
        }
        if !request.fetch.summary().received.is_empty() {
            self.ask(index, now);
        }
    }

    fn ask(&mut self, index: usize, now: Millis) {
        let file = &mut self.files[index];
        let Some(&first) = file.missing.first() else {
            return;
        };
        let FileRef { id, size } = file.reference;
        let selection = if file.list.is_none() && chunk_count(size) != Some(1) {
            PartSelection::List
        } else {
            let run = (first..first + MAX_CHUNKS_PER_REQUEST)
                .take_while(|chunk| file.missing.contains(chunk));
            PartSelection::Chunks(first..=run.last().unwrap())
        };

        self.last_id += 1;
        let want = WantFile {
            id: self.last_id.into(),
            file: id,
            selection,
        };
        file.request = Some(Request {
            fetch: FileFetch::new(want.clone(), size),
            sent_at: now,
            heard_at: None,
        });
        if self.is_connected {
            self.outbox.push(want);
        }
    }
}

#[cfg(test)]
mod tests {
    use minca_record::files::FileId;
    use minca_sync::message::FileBytes;

    use super::*;

    fn file(seed: u8) -> FileRef {
        FileRef {
            id: FileId::from_bytes([seed; 32]),
            size: 1_000,
        }
    }

    /// The times of the requests in `period`, which get no answer.
    fn requests(client: &mut FileClient, period: std::ops::Range<Millis>) -> Vec<Millis> {
        let times = period.step_by(1_000);
        times.filter(|now| !client.poll(*now).is_empty()).collect()
    }

    #[test]
    fn a_request_from_before_a_welcome_blocks_even_an_opened_file_for_ten_minutes() {
        let mut client = FileClient::connected();
        client.on_records([file(1)], 0);
        assert_eq!(requests(&mut client, 0..3_000), [2_000]);
        client.on_close();
        client.on_welcome(3_000);
        client.open(file(2), 10_000);
        assert_eq!(requests(&mut client, 3_000..611_000), [610_000]);
        assert_eq!(client.failures().blocks, 1);
    }

    #[test]
    fn a_file_that_got_an_empty_frame_is_skipped_until_a_welcome() {
        let mut client = FileClient::connected();
        client.on_records([file(1)], 0);
        let want = client.poll(2_000).remove(0);
        let frame = FileBytes {
            id: want.id,
            file: want.file,
            part: Part::Chunk(0),
            offset: 0,
            bytes: Vec::new(),
        };
        client.receive(Message::File(frame), 2_000);
        assert!(requests(&mut client, 3_000..30_000).is_empty());
        client.on_records([], 30_000);
        assert!(requests(&mut client, 30_000..60_000).is_empty());
        client.on_welcome(60_000);
        assert_eq!(requests(&mut client, 60_000..63_000), [62_000]);
        assert_eq!(client.failures().blocks, 0);
    }
}
