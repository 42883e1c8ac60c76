//! A sans-I/O model of how the reference client downloads files. Times are in milliseconds.
//!
//! Files download concurrently, each with one request in flight for up to 64 chunks. Where the
//! reference client would abandon a request, the model panics.

use std::collections::BTreeSet;

use minca_record::files::{ChunkList, NamedFile, chunk_count};
use minca_sync::files::{FileFetch, Took};
use minca_sync::message::{Asked, MAX_CHUNKS_ASKED, Message, Part, WantFile};

const IDLE_TIMEOUT: u64 = 5_000;
const REQUEST_TIMEOUT: u64 = 30_000;
/// Delay before asking again after a reply that brought nothing.
const RETRY_DELAY: u64 = 15_000;

/// The downloads on one connection.
#[derive(Debug, Default)]
pub struct FileClient {
    downloads: Vec<Download>,
    last_id: u32,
    empty_replies: usize,
}

#[derive(Debug)]
struct Download {
    file: NamedFile,
    list: Option<ChunkList>,
    missing: BTreeSet<u32>,
    request: Option<Request>,
    not_before: u64,
}

#[derive(Debug)]
struct Request {
    fetch: FileFetch,
    sent_at: u64,
    last_frame_at: u64,
}

impl FileClient {
    /// Schedules a download to start at `at`.
    pub fn download(&mut self, file: NamedFile, at: u64) {
        self.downloads.push(Download {
            file,
            list: None,
            missing: (0..chunk_count(file.size).unwrap() as u32).collect(),
            request: None,
            not_before: at,
        });
    }

    /// Whether every chunk of `file` has arrived and been verified.
    pub fn has(&self, file: &NamedFile) -> bool {
        self.downloads
            .iter()
            .any(|it| it.file == *file && it.missing.is_empty())
    }

    /// Number of replies that brought no complete chunk or list.
    pub fn empty_replies(&self) -> usize {
        self.empty_replies
    }

    /// The requests to send now.
    pub fn poll(&mut self, now: u64) -> Vec<WantFile> {
        self.check_timeouts(now);
        let mut wants = Vec::new();
        for download in &mut self.downloads {
            let is_due = download.request.is_none() && download.not_before <= now;
            let Some(&first) = download.missing.first().filter(|_| is_due) else {
                continue;
            };
            let NamedFile { id: file, size } = download.file;
            let asked = if download.list.is_none() && chunk_count(size) != Some(1) {
                Asked::List
            } else {
                let run = (first..first + MAX_CHUNKS_ASKED)
                    .take_while(|it| download.missing.contains(it));
                Asked::Chunks(first..=run.last().unwrap())
            };
            self.last_id += 1;
            let id = self.last_id.into();
            let want = WantFile { id, file, asked };
            download.request = Some(Request {
                fetch: FileFetch::new(want.clone(), size),
                sent_at: now,
                last_frame_at: now,
            });
            wants.push(want);
        }
        wants
    }

    /// Handles a message from the host.
    pub fn receive(&mut self, message: Message, now: u64) {
        self.check_timeouts(now);
        let id = match &message {
            Message::File(frame) => frame.file,
            Message::FileDone(done) => done.file,
            _ => return,
        };
        let download = self
            .downloads
            .iter_mut()
            .find(|it| it.file.id == id)
            .unwrap();
        let request = download.request.as_mut().expect("a request in flight");
        if let Message::FileDone(done) = &message {
            let ended = request.fetch.done(done).expect("the request's id");
            assert_eq!(done.missing, ended.ask_elsewhere);
            download.request = None;
            if ended.have.is_empty() {
                download.not_before = now + RETRY_DELAY;
                self.empty_replies += 1;
            }
        } else if let Message::File(frame) = message {
            match request.fetch.take(frame, download.list.as_ref()) {
                Took::Dropped => return,
                Took::Bytes => {}
                Took::Discarded(part) => panic!("{part:?} is corrupt"),
                Took::Whole { part, pieces, .. } => match part {
                    Part::Chunk(index) => _ = download.missing.remove(&index),
                    Part::List => {
                        download.list =
                            ChunkList::read(&id, download.file.size, &pieces.concat()).ok()
                    }
                },
            }
            request.last_frame_at = now;
        }
    }

    fn check_timeouts(&self, now: u64) {
        for request in self.downloads.iter().flat_map(|it| &it.request) {
            assert!(
                now < request.last_frame_at + IDLE_TIMEOUT,
                "no frame for 5 s at {now} ms"
            );
            assert!(
                now < request.sent_at + REQUEST_TIMEOUT,
                "no end after 30 s at {now} ms"
            );
        }
    }
}
