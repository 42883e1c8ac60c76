//! A TCP stream that counts its output, and keeps it within the connection's share.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Buffers, KernelBuffers};

/// A connection whose buffers are counted until it is dropped.
pub(crate) struct MeteredStream {
    buffers: Arc<Buffers>,
    all: Arc<KernelBuffers>,
}

impl MeteredStream {
    pub(super) fn new(buffers: Arc<Buffers>, all: Arc<KernelBuffers>) -> MeteredStream {
        MeteredStream { buffers, all }
    }

    /// Weak, so that the connection closes when the stream is dropped.
    pub(crate) fn buffers(&self) -> Weak<Buffers> {
        Arc::downgrade(&self.buffers)
    }
}

impl Drop for MeteredStream {
    fn drop(&mut self) {
        self.all.remove(&self.buffers);
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.buffers.tcp()).poll_read(cx, buffer)
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let room = ready!(self.buffers.poll_room(cx));
        let length: usize = slices.iter().map(|slice| slice.len()).sum();
        let mut tcp = self.buffers.tcp();
        let stream = Pin::new(&mut *tcp);
        let written = match slices.iter().find(|slice| !slice.is_empty()) {
            Some(first) if length > room => stream.poll_write(cx, &first[..room.min(first.len())]),
            _ => stream.poll_write_vectored(cx, slices),
        };
        if let Poll::Ready(Ok(bytes)) = written {
            self.buffers.count_written(bytes);
        }
        written
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.buffers.tcp()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.buffers.tcp()).poll_shutdown(cx)
    }
}
