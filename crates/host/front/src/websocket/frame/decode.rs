//! Incremental frame decoder. Checks size limits before buffering.

use super::MAX_CONTROL_PAYLOAD;
use super::utf8::Utf8Validator;
use bytes::Bytes;
use std::io::Cursor;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// Maximum frame header size in bytes.
const MAX_HEADER_LEN: usize = 14;

/// Initial buffer capacity. It grows with the bytes received, not with the announced length.
const INITIAL_CAPACITY: usize = 4 << 10;

/// At this size the full length is reserved, because copying larger buffers would block the thread
/// for milliseconds.
const FULL_RESERVE_THRESHOLD: usize = 1 << 20;

/// A complete message or a control frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    /// A text message. Empty after admission.
    Text(Bytes),
    /// A binary message.
    Binary(Bytes),
    /// A ping and its payload.
    Ping(Bytes),
    /// A pong.
    Pong,
    /// A close and its code.
    Close(Option<u16>),
}

/// Invalid input from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// A violation of RFC 6455, including reserved bits and unmasked frames.
    #[error("invalid WebSocket frame")]
    Protocol,
    /// A text message or close reason is not valid UTF-8.
    #[error("text message is not valid UTF-8")]
    NotUtf8,
    /// A message over the limit.
    #[error("message exceeds the size limit")]
    TooBig,
}

/// Reassembles messages from a client's frames.
#[derive(Debug)]
pub(crate) struct Decoder {
    max_message_size: usize,
    keep_text: bool,
    keep_binary: bool,
    header: [u8; MAX_HEADER_LEN],
    header_len: usize,
    frame: Option<OpenFrame>,
    message: Option<OpenMessage>,
    control: Vec<u8>,
}

/// A frame with a complete header and an incomplete payload.
#[derive(Clone, Copy, Debug)]
struct OpenFrame {
    kind: FrameKind,
    is_final: bool,
    mask: [u8; 4],
    remaining: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameKind {
    Data,
    Control(Control),
}

/// A partially received message.
#[derive(Debug)]
struct OpenMessage {
    is_text: bool,
    /// The sum of its frames' announced lengths, whether buffered or not.
    announced_len: usize,
    buffer: Vec<u8>,
    utf8: Utf8Validator,
}

impl Decoder {
    /// Accepts text and binary messages of up to `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            max_message_size: limit,
            keep_text: true,
            keep_binary: true,
            header: [0; MAX_HEADER_LEN],
            header_len: 0,
            frame: None,
            message: None,
            control: Vec::new(),
        }
    }

    /// Sets the size limit in bytes, and stops buffering text.
    pub(crate) fn set_admitted(&mut self, limit: usize) {
        self.max_message_size = limit;
        self.keep_text = false;
    }

    /// Stops buffering messages. Control frames are still decoded.
    pub(crate) fn discard(&mut self) {
        self.max_message_size = usize::MAX;
        self.keep_text = false;
        self.keep_binary = false;
        if let Some(message) = &mut self.message {
            message.buffer = Vec::new();
            message.is_text = false;
        }
    }

    /// Whether a frame or message is partially received.
    pub(crate) fn is_partial(&self) -> bool {
        self.header_len > 0 || self.frame.is_some() || self.message.is_some()
    }

    /// Bytes missing from the current frame.
    pub(crate) fn remaining_frame_bytes(&self) -> usize {
        self.frame.map_or(0, |frame| frame.remaining)
    }

    /// Memory used by an incomplete message. For a large one only received bytes count, because
    /// untouched pages are not resident.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |open| {
            if open.buffer.len() < FULL_RESERVE_THRESHOLD {
                open.buffer.capacity()
            } else {
                open.buffer.len()
            }
        })
    }

    /// Buffer capacity of an incomplete message.
    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.message
            .as_ref()
            .map_or(0, |open| open.buffer.capacity())
    }

    /// Consumes `input` up to the end of one message or control frame, unmasking in place and
    /// advancing `used`. Errors are final, except that a discarding decoder can continue after
    /// [`FrameError::TooBig`].
    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        used: &mut usize,
    ) -> Result<Option<Incoming>, FrameError> {
        loop {
            if self.frame.is_none() {
                self.read_header(&input[*used..], used)?;
            }
            let Some(frame) = &mut self.frame else {
                return Ok(None);
            };
            let len = frame.remaining.min(input.len() - *used);
            let part = &mut input[*used..*used + len];
            unmask(part, &mut frame.mask);
            frame.remaining -= len;
            *used += len;
            let open = *frame;
            self.buffer_payload(open, part)?;
            if open.remaining > 0 {
                return Ok(None);
            }
            self.frame = None;
            if let Some(incoming) = self.finish_frame(open)? {
                return Ok(Some(incoming));
            }
        }
    }

    /// Buffers header bytes, and opens the frame once the header is complete.
    fn read_header(&mut self, input: &[u8], used: &mut usize) -> Result<(), FrameError> {
        let buffered = self.header_len;
        let copied = input.len().min(MAX_HEADER_LEN - buffered);
        self.header[buffered..buffered + copied].copy_from_slice(&input[..copied]);
        self.header_len += copied;
        let mut cursor = Cursor::new(&self.header[..self.header_len]);
        let parsed = FrameHeader::parse(&mut cursor).map_err(|_| FrameError::Protocol)?;
        let Some((header, length)) = parsed else {
            *used += copied;
            return self.validate_partial_header();
        };
        *used += cursor.position() as usize - buffered;
        self.header_len = 0;
        self.open_frame(&header, length)
    }

    /// Rejects errors that are visible in a partial header.
    fn validate_partial_header(&self) -> Result<(), FrameError> {
        let reserved = self.header_len > 0 && self.header[0] & 0x70 != 0;
        let unmasked = self.header_len > 1 && self.header[1] & 0x80 == 0;
        if reserved || unmasked {
            return Err(FrameError::Protocol);
        }
        Ok(())
    }

    fn open_frame(&mut self, header: &FrameHeader, length: u64) -> Result<(), FrameError> {
        if header.rsv1 || header.rsv2 || header.rsv3 {
            return Err(FrameError::Protocol);
        }
        let mask = header.mask.ok_or(FrameError::Protocol)?;
        let remaining = usize::try_from(length).map_err(|_| FrameError::TooBig)?;
        let (kind, size_check) = match header.opcode {
            OpCode::Control(_) if !header.is_final || remaining > MAX_CONTROL_PAYLOAD => {
                return Err(FrameError::Protocol);
            }
            OpCode::Control(kind) => (FrameKind::Control(kind), Ok(())),
            OpCode::Data(kind) => (FrameKind::Data, self.start_data_frame(kind, remaining)),
        };
        self.frame = Some(OpenFrame {
            kind,
            is_final: header.is_final,
            mask,
            remaining,
        });
        size_check
    }

    /// Checks a data frame against the message size limit before buffering it.
    fn start_data_frame(&mut self, kind: Data, length: usize) -> Result<(), FrameError> {
        match (kind, &self.message) {
            (Data::Continue, Some(_)) | (Data::Text | Data::Binary, None) => {}
            _ => return Err(FrameError::Protocol),
        }
        let message = self.message.get_or_insert_with(|| OpenMessage {
            is_text: kind == Data::Text,
            announced_len: 0,
            buffer: Vec::new(),
            utf8: Utf8Validator::default(),
        });
        let allowed = self.max_message_size.saturating_sub(message.announced_len);
        message.announced_len = message.announced_len.saturating_add(length);
        if length > allowed {
            return Err(FrameError::TooBig);
        }
        Ok(())
    }

    fn buffer_payload(&mut self, frame: OpenFrame, part: &[u8]) -> Result<(), FrameError> {
        if let FrameKind::Control(_) = frame.kind {
            self.control.extend_from_slice(part);
            return Ok(());
        }
        let Some(message) = &mut self.message else {
            return Ok(());
        };
        if message.is_text && !message.utf8.feed(part) {
            return Err(FrameError::NotUtf8);
        }
        let keep = if message.is_text {
            self.keep_text
        } else {
            self.keep_binary
        };
        if !keep {
            return Ok(());
        }
        let buffer = &mut message.buffer;
        if buffer.capacity() - buffer.len() < part.len() {
            // Double the capacity, so that many small frames do not each reallocate. Stop at the
            // end of the final frame, or at the limit if more frames follow.
            let max_growth = if frame.is_final {
                part.len() + frame.remaining
            } else {
                self.max_message_size
                    .saturating_sub(buffer.len())
                    .max(part.len())
            };
            let additional = if buffer.len() + part.len() < FULL_RESERVE_THRESHOLD {
                (buffer.len() + 2 * part.len())
                    .max(INITIAL_CAPACITY)
                    .min(FULL_RESERVE_THRESHOLD - buffer.len())
            } else {
                max_growth
            };
            buffer.reserve_exact(additional.min(max_growth));
        }
        buffer.extend_from_slice(part);
        Ok(())
    }

    fn finish_frame(&mut self, frame: OpenFrame) -> Result<Option<Incoming>, FrameError> {
        if let FrameKind::Control(kind) = frame.kind {
            let payload = std::mem::take(&mut self.control);
            return control_frame(kind, payload).map(Some);
        }
        if !frame.is_final {
            return Ok(None);
        }
        let Some(message) = self.message.take() else {
            return Ok(None);
        };
        if message.is_text && !message.utf8.is_complete() {
            return Err(FrameError::NotUtf8);
        }
        let mut buffer = message.buffer;
        // A fragmented message may have excess capacity.
        buffer.shrink_to_fit();
        let bytes = Bytes::from(buffer);
        Ok(Some(if message.is_text {
            Incoming::Text(bytes)
        } else {
            Incoming::Binary(bytes)
        }))
    }
}

fn control_frame(kind: Control, payload: Vec<u8>) -> Result<Incoming, FrameError> {
    match kind {
        Control::Ping => Ok(Incoming::Ping(payload.into())),
        Control::Pong => Ok(Incoming::Pong),
        Control::Close => parse_close_code(&payload).map(Incoming::Close),
        Control::Reserved(_) => Err(FrameError::Protocol),
    }
}

fn parse_close_code(payload: &[u8]) -> Result<Option<u16>, FrameError> {
    match payload {
        [] => Ok(None),
        [_] => Err(FrameError::Protocol),
        [high, low, reason @ ..] => {
            let code = u16::from_be_bytes([*high, *low]);
            if !CloseCode::from(code).is_allowed() {
                return Err(FrameError::Protocol);
            }
            if std::str::from_utf8(reason).is_err() {
                return Err(FrameError::NotUtf8);
            }
            Ok(Some(code))
        }
    }
}

/// Unmasks `part` and rotates the mask for the next part.
fn unmask(part: &mut [u8], mask: &mut [u8; 4]) {
    let wide_mask = u64::from_ne_bytes([
        mask[0], mask[1], mask[2], mask[3], mask[0], mask[1], mask[2], mask[3],
    ]);
    let mut chunks = part.chunks_exact_mut(8);
    for chunk in &mut chunks {
        if let Ok(bytes) = <[u8; 8]>::try_from(&*chunk) {
            chunk.copy_from_slice(&(u64::from_ne_bytes(bytes) ^ wide_mask).to_ne_bytes());
        }
    }
    for (byte, mask) in chunks.into_remainder().iter_mut().zip(mask.iter().cycle()) {
        *byte ^= mask;
    }
    mask.rotate_left(part.len() % 4);
}
