//! A sans-I/O model of how the reference client downloads files. Times are in milliseconds.
//!
//! Files download concurrently, each with one request in flight for up to 64 chunks. Where the
//! reference client would abandon a request, the model panics.

use std::collections::BTreeSet;

use minca_record::files::{ChunkList, FileRef, chunk_count};
use minca_sync::files::{FetchProgress, FileFetch};
use minca_sync::message::{MAX_CHUNKS_PER_REQUEST, Message, Part, PartSelection, WantFile};

const IDLE_TIMEOUT: u64 = 5_000;
const REQUEST_TIMEOUT: u64 = 30_000;
/// Delay before retrying after an empty reply.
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
    file: FileRef,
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
    pub fn download(&mut self, file: FileRef, at: u64) {
        self.downloads.push(Download {
            file,
            list: None,
            missing: (0..chunk_count(file.size).unwrap() as u32).collect(),
            request: None,
            not_before: at,
        });
    }

    /// Whether every chunk of `file` has arrived and been verified.
    pub fn has(&self, file: &FileRef) -> bool {
        self.downloads
            .iter()
            .any(|download| download.file == *file && download.missing.is_empty())
    }

    /// Number of replies that contained no complete chunk or list.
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
            let FileRef { id: file, size } = download.file;
            let selection = if download.list.is_none() && chunk_count(size) != Some(1) {
                PartSelection::List
            } else {
                let run = (first..first + MAX_CHUNKS_PER_REQUEST)
                    .take_while(|index| download.missing.contains(index));
                PartSelection::Chunks(first..=run.last().unwrap())
            };
            self.last_id += 1;
            let id = self.last_id.into();
            let want = WantFile {
                id,
                file,
                selection,
            };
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
            .find(|download| download.file.id == id)
            .unwrap();
        let request = download.request.as_mut().expect("a request in flight");
        if let Message::FileDone(done) = &message {
            let summary = request.fetch.finish(done).expect("the request's id");
            assert_eq!(done.missing, summary.missing);
            download.request = None;
            if summary.received.is_empty() {
                download.not_before = now + RETRY_DELAY;
                self.empty_replies += 1;
            }
        } else if let Message::File(frame) = message {
            match request.fetch.receive(frame, download.list.as_ref()) {
                FetchProgress::Dropped => return,
                FetchProgress::Partial => {}
                FetchProgress::Corrupt(part) => panic!("{part:?} is corrupt"),
                FetchProgress::Complete { part, pieces, .. } => match part {
                    Part::Chunk(index) => _ = download.missing.remove(&index),
                    Part::List => {
                        download.list =
                            ChunkList::parse(&id, download.file.size, &pieces.concat()).ok()
                    }
                },
            }
            request.last_frame_at = now;
        }
    }

    fn check_timeouts(&self, now: u64) {
        for request in self.downloads.iter().flat_map(|download| &download.request) {
            assert!(
                now < request.last_frame_at + IDLE_TIMEOUT,
                "no frame for 5 s at {now} ms"
            );
            assert!(
                now < request.sent_at + REQUEST_TIMEOUT,
                "no file-done after 30 s at {now} ms"
            );
        }
    }
}
