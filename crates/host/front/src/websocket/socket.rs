//! A poll-based WebSocket over a byte stream. An idle socket holds no buffers.

use crate::inbox::Inbox;
use crate::websocket::compression::{Compressor, is_compressible};
use crate::websocket::frame::{
    Decoder, FrameError, Incoming, close_frame, compressed_frame_header, data_frame_header,
    ping_frame, pong_frame,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use minca_record::protocol::Protocol;
use minca_sync::message::in_version;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::protocol::frame::coding::Data;

/// Maximum bytes per read beyond the current frame.
const MAX_READ_AHEAD: usize = 16 << 10;
const MAX_FRAME_READ: usize = 16 << 10;
pub(crate) const MAX_READ: usize = MAX_FRAME_READ + MAX_READ_AHEAD;

/// A connection, with or without TLS.
pub(crate) type Stream = Box<dyn Io>;

pub(crate) trait Io: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Io for T {}

pub(crate) struct Socket {
    io: Stream,
    pub(crate) decoder: Decoder,
    /// The frame type of the inbox's messages.
    pub(crate) inbox_frames: Data,
    /// The version in which the inbox's sync messages are sent.
    pub(crate) protocol: Protocol,
    /// Buffered input. The bytes from `unread_offset` onward have not been decoded.
    unread: Vec<u8>,
    unread_offset: usize,
    writing: Option<OutgoingFrame>,
    /// Set if the peer accepts compressed messages.
    compressor: Option<Compressor>,
    /// The next frame to write, while it is being compressed.
    compressing: Option<BoxFuture<'static, OutgoingFrame>>,
    /// The payload of the latest unanswered ping (RFC 6455 §5.5.3).
    pong: Option<Bytes>,
    is_ping_queued: bool,
    /// The payload of the pings, which are empty while this is zero.
    ping_number: u32,
    is_ping_answered: bool,
    texts: VecDeque<Bytes>,
    close: Option<Bytes>,
    is_closing: bool,
    discarded_messages: usize,
    is_flushed: bool,
    has_lost_framing: bool,
    has_decode_error: bool,
}

/// A partially written frame.
struct OutgoingFrame {
    header: Bytes,
    payload: Bytes,
    written: usize,
    /// The uncompressed size, if the payload came from the inbox.
    message: Option<usize>,
}

impl OutgoingFrame {
    fn new(header: Bytes, payload: Bytes, message: Option<usize>) -> Self {
        Self {
            header,
            payload,
            written: 0,
            message,
        }
    }

    /// Returns this frame compressed, or unchanged if that fails.
    async fn compressed(self, kind: Data, compressor: Compressor) -> Self {
        let Some(payload) = compressor.compress(self.payload.clone()).await else {
            return self;
        };
        let header = compressed_frame_header(kind, payload.len());
        Self::new(header, payload, self.message)
    }
}

/// The result of one write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WriteProgress {
    /// Bytes written. A message's last write includes the bytes that compression saved.
    pub(crate) bytes: usize,
    /// The size of the worker's message that this write completed, if any.
    pub(crate) message: Option<usize>,
}

impl Socket {
    /// `unread` holds bytes already read from `io`.
    pub(crate) fn new(io: Stream, unread: Vec<u8>, message_limit: usize) -> Self {
        Self {
            io,
            decoder: Decoder::new(message_limit),
            inbox_frames: Data::Binary,
            protocol: Protocol::LATEST,
            unread,
            unread_offset: 0,
            writing: None,
            compressor: None,
            compressing: None,
            pong: None,
            is_ping_queued: false,
            ping_number: 0,
            is_ping_answered: true,
            texts: VecDeque::new(),
            close: None,
            is_closing: false,
            discarded_messages: 0,
            is_flushed: true,
            has_lost_framing: false,
            has_decode_error: false,
        }
    }

    /// Enables `permessage-deflate` in both directions.
    pub(crate) fn enable_compression(&mut self, compressor: Compressor) {
        self.decoder.accept_compressed();
        self.compressor = Some(compressor);
    }

    /// Decodes the next buffered message or control frame, or runs one step of inflating.
    pub(crate) fn next_incoming(&mut self) -> Result<Option<Incoming>, FrameError> {
        if self.is_drained() {
            return Ok(None);
        }
        let mut used = 0;
        let result = self
            .decoder
            .feed(&mut self.unread[self.unread_offset..], &mut used);
        self.unread_offset += used;
        if self.unread_offset == self.unread.len() {
            self.clear_input();
        }
        // An oversized message can be skipped. Any other error loses the frame boundary.
        self.has_lost_framing |= matches!(result, Err(FrameError::Protocol | FrameError::NotUtf8));
        self.has_decode_error |= result.is_err();
        result
    }

    fn clear_input(&mut self) {
        self.unread = Vec::new();
        self.unread_offset = 0;
    }

    /// Returns the number of bytes read, 0 at EOF. All earlier input must have been decoded.
    pub(crate) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let frame_bytes = self.decoder.remaining_frame_bytes().min(MAX_FRAME_READ);
        // On the stack, because most polls find no input and most messages are small.
        let mut buffer = [MaybeUninit::uninit(); MAX_READ];
        let mut buffer = ReadBuf::uninit(&mut buffer[..frame_bytes + MAX_READ_AHEAD]);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut buffer))?;
        self.unread = buffer.filled().to_vec();
        Poll::Ready(Ok(self.unread.len()))
    }

    /// Discards input and returns whether it contained a close frame. EOF is an error. The decoder
    /// must be discarding.
    pub(crate) fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        while !self.has_lost_framing {
            match self.next_incoming() {
                Ok(Some(Incoming::Close(_))) => return Poll::Ready(Ok(true)),
                Ok(Some(Incoming::Binary(_))) => self.discarded_messages += 1,
                Ok(Some(_)) | Err(_) => {}
                Ok(None) => break,
            }
        }
        self.clear_input();
        match ready!(self.poll_read(cx))? {
            0 => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
            _ => Poll::Ready(Ok(false)),
        }
    }

    /// The number of messages that [`Socket::poll_discard`] has skipped.
    pub(crate) fn discarded_messages(&self) -> usize {
        self.discarded_messages
    }

    /// Whether the decoder has rejected any input.
    pub(crate) fn has_decode_error(&self) -> bool {
        self.has_decode_error
    }

    /// The bytes reserved for an incomplete message and for input that is not decoded yet.
    pub(crate) fn input_bytes(&self) -> usize {
        self.decoder.buffered_bytes() + self.unread.capacity()
    }

    /// Whether all buffered input is decoded.
    pub(crate) fn is_drained(&self) -> bool {
        self.unread.is_empty() && !self.decoder.is_inflating()
    }

    /// Ready after a write. Pending if the stream is full or there is no output.
    pub(crate) fn poll_send(
        &mut self,
        cx: &mut Context<'_>,
        inbox: &Inbox,
    ) -> Poll<io::Result<WriteProgress>> {
        if self.writing.is_none() && self.compressing.is_none() {
            self.start_next_frame(inbox);
        }
        if let Some(compressing) = &mut self.compressing
            && let Poll::Ready(frame) = compressing.as_mut().poll(cx)
        {
            (self.writing, self.compressing) = (Some(frame), None);
        }

        let Some(frame) = &mut self.writing else {
            if !self.is_flushed {
                ready!(Pin::new(&mut self.io).poll_flush(cx))?;
                self.is_flushed = true;
            }
            return Poll::Pending;
        };

        let header_written = frame.written.min(frame.header.len());
        let parts = [
            IoSlice::new(&frame.header[header_written..]),
            IoSlice::new(&frame.payload[frame.written - header_written..]),
        ];
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(cx, &parts))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }

        self.is_flushed = false;
        frame.written += written;
        if frame.written < frame.header.len() + frame.payload.len() {
            return Poll::Ready(Ok(WriteProgress {
                bytes: written,
                message: None,
            }));
        }

        let message = frame.message;
        let saved = message.map_or(0, |size| size.saturating_sub(frame.payload.len()));
        self.writing = None;
        Poll::Ready(Ok(WriteProgress {
            bytes: written + saved,
            message,
        }))
    }

    fn start_next_frame(&mut self, inbox: &Inbox) {
        match (self.next_frame(inbox), &self.compressor) {
            (Some(frame), Some(compressor))
                if frame.message.is_some() && is_compressible(&frame.payload) =>
            {
                let compressing = frame.compressed(self.inbox_frames, compressor.clone());
                self.compressing = Some(Box::pin(compressing));
            }
            (frame, _) => self.writing = frame,
        }
    }

    /// Pongs and pings precede queued messages, and a close frame follows them.
    fn next_frame(&mut self, inbox: &Inbox) -> Option<OutgoingFrame> {
        if self.has_sent_close() {
            self.discard_output();
            inbox.discard_outgoing();
            return None;
        }

        let control_frame = |header| OutgoingFrame::new(header, Bytes::new(), None);
        if let Some(payload) = self.pong.take() {
            return Some(control_frame(pong_frame(&payload)));
        }
        if std::mem::take(&mut self.is_ping_queued) {
            let number = self.ping_number.to_be_bytes();
            let payload = if self.ping_number == 0 {
                &[][..]
            } else {
                &number
            };
            return Some(control_frame(ping_frame(payload)));
        }
        if let Some(payload) = self.texts.pop_front() {
            let header = data_frame_header(Data::Text, payload.len());
            return Some(OutgoingFrame::new(header, payload, None));
        }

        if let Some(payload) = inbox.next_outgoing() {
            // Other sockets may share the message, so it is never changed in place.
            let payload = in_version(&payload, self.protocol).map_or(payload, Bytes::from);
            let kind = self.inbox_frames;
            let size = payload.len();
            let header = data_frame_header(kind, size);
            return Some(OutgoingFrame::new(header, payload, Some(size)));
        }
        self.close.take().map(control_frame)
    }

    /// Whether there is unwritten output, excluding the inbox.
    pub(crate) fn has_output(&self) -> bool {
        self.writing.is_some()
            || self.compressing.is_some()
            || self.pong.is_some()
            || self.is_ping_queued
            || !self.texts.is_empty()
            || self.close.is_some()
            || !self.is_flushed
    }

    pub(crate) fn queue_text(&mut self, text: String) {
        self.texts.push_back(text.into());
    }

    pub(crate) fn queue_ping(&mut self) {
        self.is_ping_queued = true;
    }

    /// Queues a ping whose pong can be told from those of earlier pings.
    pub(crate) fn queue_numbered_ping(&mut self) {
        self.ping_number = self.ping_number.checked_add(1).unwrap_or(1);
        self.is_ping_answered = false;
        self.queue_ping();
    }

    pub(crate) fn record_pong(&mut self, payload: &[u8]) {
        self.is_ping_answered |= payload == self.ping_number.to_be_bytes();
    }

    /// Whether the peer has answered the latest numbered ping.
    pub(crate) fn is_ping_answered(&self) -> bool {
        self.is_ping_answered
    }

    pub(crate) fn queue_pong(&mut self, payload: Bytes) {
        self.pong = Some(payload);
    }

    /// Queues the close frame.
    pub(crate) fn queue_close(&mut self, code: Option<(u16, &str)>) {
        self.close = Some(close_frame(code));
        self.is_closing = true;
    }

    /// Whether the close frame is queued or sent.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing
    }

    /// Whether the close frame has left the queue. No frame follows it.
    pub(crate) fn has_sent_close(&self) -> bool {
        self.is_closing && self.close.is_none()
    }

    /// Discards queued output, except a frame that is being compressed or written.
    pub(crate) fn discard_output(&mut self) {
        self.pong = None;
        self.is_ping_queued = false;
        self.texts = VecDeque::new();
    }

    /// Shuts down the write half.
    pub(crate) fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
