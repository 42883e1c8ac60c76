//! A request to transfer a file, and the channel through which its caller gets the progress and the
//! result.

use std::ops::Range;

use minca_record::files::FileRef;
use tokio::sync::{oneshot, watch};

use crate::reports::Result;

/// A transfer that the app has asked for.
pub(crate) enum FileRequest {
    /// Download these chunks, or the whole file.
    Download(FileRef, Option<Range<u32>>),
    /// Wait until the host with this node URL has the file.
    Upload(FileRef, String),
}

/// The end of the channel that the transfer holds.
pub(crate) struct Reply {
    chunks: watch::Sender<usize>,
    result: oneshot::Sender<Result<()>>,
}

/// The end of the channel that the caller holds. Dropping it cancels the request.
pub(crate) struct PendingTransfer {
    chunks: watch::Receiver<usize>,
    result: oneshot::Receiver<Result<()>>,
}

impl Reply {
    pub(crate) fn channel() -> (Reply, PendingTransfer) {
        let (chunks, chunks_receiver) = watch::channel(0);
        let (result, result_receiver) = oneshot::channel();
        let pending = PendingTransfer {
            chunks: chunks_receiver,
            result: result_receiver,
        };
        (Reply { chunks, result }, pending)
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.result.is_closed()
    }

    /// Reports the number of chunks that have been transferred so far.
    pub(super) fn report(&self, chunks: usize) {
        self.chunks
            .send_if_modified(|known| std::mem::replace(known, chunks) != chunks);
    }

    pub(super) fn finish(self, result: Result<()>) {
        // Sending fails only if the caller has just stopped waiting.
        let _ = self.result.send(result);
    }
}

impl PendingTransfer {
    /// Returns the number of chunks that have been transferred so far.
    pub(super) fn chunks(&self) -> usize {
        *self.chunks.borrow()
    }

    pub(super) fn has_ended(&self) -> bool {
        !self.result.is_empty()
    }

    pub(super) fn take_result(&mut self) -> Option<Result<()>> {
        self.result.try_recv().ok()
    }

    /// Returns the result, or `None` if the request was dropped without one.
    pub(crate) async fn wait(mut self, mut on_progress: impl FnMut(usize)) -> Option<Result<()>> {
        while self.chunks.changed().await.is_ok() {
            let chunks = *self.chunks.borrow_and_update();
            on_progress(chunks);
        }
        self.result.await.ok()
    }
}
