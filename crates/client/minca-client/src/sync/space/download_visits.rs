//! [`DownloadVisits`], through which concurrent downloads share one connection when the client does
//! not sync in the background.
//!
//! No task runs a visit. One of the waiting calls polls it, and the next takes over when that call
//! returns or is cancelled.

use std::collections::HashMap;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, Either, MaybeDone, maybe_done, select};
use futures::task::AtomicWaker;
use minca_record::content_id::ContentId;
use minca_record::files::{CHUNK_SIZE, FileRef};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::downloads::{Downloader, Requester};
use super::requests::Reply;
use crate::account::Spaces;
use crate::reports::Result;
use crate::sync::sessions::{PassAge, Step, Transfers, Visit};

/// The visits that download files for calls.
pub(super) struct DownloadVisits {
    /// The latest visit for each space and node URL.
    visits: Mutex<HashMap<(ContentId, String), Weak<SharedVisit>>>,
    spaces: Arc<Spaces>,
    transfers: Arc<Transfers>,
}

struct SharedVisit {
    inbox: Arc<Inbox>,
    future: tokio::sync::Mutex<MaybeDone<BoxFuture<'static, ()>>>,
    /// Wakes the call that polls `future`.
    waker: AtomicWaker,
}

/// The requests that a visit has not started. `None` once the visit is ending.
type Inbox = Mutex<Option<Vec<Request>>>;

type Request = (FileRef, Option<Range<u32>>, Reply);

impl DownloadVisits {
    pub(super) fn new(spaces: Arc<Spaces>, transfers: Arc<Transfers>) -> DownloadVisits {
        DownloadVisits {
            visits: Mutex::default(),
            spaces,
            transfers,
        }
    }

    /// Downloads a file or some of its `chunks` from the host at `url`.
    pub(super) async fn download(
        &self,
        space: ContentId,
        url: &str,
        file: FileRef,
        chunks: Option<Range<u32>>,
        mut on_progress: impl FnMut(usize),
    ) -> Result<()> {
        loop {
            let (reply, pending) = Reply::channel();
            let visit = self.join(space, url, (file, chunks.clone(), reply));
            let answer = pin!(pending.wait(&mut on_progress));
            let answer = match select(answer, pin!(visit.run())).await {
                Either::Left((answer, _)) => answer,
                Either::Right(((), answer)) => answer.await,
            };

            // The last calls wait until the connection is closed.
            if visit.inbox.lock().is_none() {
                visit.run().await;
            }
            if let Some(result) = answer {
                return result;
            }
        }
    }

    /// Adds `request` to the running visit, or to a new one.
    fn join(&self, space: ContentId, url: &str, request: Request) -> Arc<SharedVisit> {
        let key = (space, url.to_owned());
        let mut visits = self.visits.lock();
        if let Some(visit) = visits.get(&key).and_then(Weak::upgrade)
            && let Some(requests) = &mut *visit.inbox.lock()
        {
            requests.push(request);
            visit.waker.wake();
            return Arc::clone(&visit);
        }

        let inbox = Arc::new(Mutex::new(Some(vec![request])));
        let job = Job {
            space,
            url: url.to_owned(),
            inbox: Arc::clone(&inbox),
            spaces: Arc::clone(&self.spaces),
            transfers: Arc::clone(&self.transfers),
        };
        let visit = Arc::new(SharedVisit {
            inbox,
            future: tokio::sync::Mutex::new(maybe_done(job.run().boxed())),
            waker: AtomicWaker::new(),
        });
        visits.retain(|_, visit| visit.strong_count() > 0);
        visits.insert(key, Arc::downgrade(&visit));
        visit
    }
}

impl SharedVisit {
    /// Waits until no other call polls the visit, and then polls it to its end.
    async fn run(&self) {
        let mut future = self.future.lock().await;
        poll_fn(|context| {
            self.waker.register(context.waker());
            future.poll_unpin(context)
        })
        .await;
    }
}

/// The work of one visit.
struct Job {
    space: ContentId,
    url: String,
    inbox: Arc<Inbox>,
    spaces: Arc<Spaces>,
    transfers: Arc<Transfers>,
}

impl Job {
    /// If a failed visit leaves a request without a result, that request's call starts another
    /// visit.
    async fn run(self) {
        let mut downloader = Downloader::new();
        if let Err(error) = self.visit(&mut downloader).await {
            accept(self.inbox.lock().take(), &mut downloader);
            downloader.fail(error);
        }
    }

    async fn visit(&self, downloader: &mut Downloader) -> Result<()> {
        let entry = self.spaces.folder().space(self.space)?;
        let claim = self.spaces.claim(&entry).await?;
        let mut visit = Visit::new(&self.transfers, &claim, &self.url, PassAge::Established);
        let result = visit.run(|session, replica| {
            // An attempt to connect has its own timeout, and its error names the cause.
            if session.connection().is_none() {
                return Ok(Step::Wait(None));
            }

            // A stream of downloads must not keep the connection from another call, such as a sync.
            if downloader.len() == 0 || !claim.has_waiting_claim() {
                accept(self.inbox.lock().as_mut().map(std::mem::take), downloader);
            } else if downloader.oldest_long_request().is_some() {
                // That call waits for the long download anyway.
                accept(self.inbox.lock().as_mut().map(take_short), downloader);
            }
            downloader.poll(session, replica, Instant::now());
            if downloader.len() == 0 {
                self.inbox.lock().take();
                return Ok(Step::Done(()));
            }

            // The sync state machine ends a stalled fetch itself.
            session.send_changes(replica)?;
            Ok(Step::Wait(None))
        });
        let result = result.await;
        visit.close(result).await
    }
}

/// Takes the requests for at most one chunk.
fn take_short(requests: &mut Vec<Request>) -> Vec<Request> {
    let is_short = |(file, chunks, _): &mut Request| match chunks {
        Some(chunks) => chunks.len() <= 1,
        None => file.size <= CHUNK_SIZE,
    };
    requests.extract_if(.., is_short).collect()
}

fn accept(requests: Option<Vec<Request>>, downloader: &mut Downloader) {
    for (file, chunks, reply) in requests.into_iter().flatten() {
        downloader.push(file, chunks, Requester::Visit, reply);
    }
}
