//! Incremental frame decoder. Checks size limits before buffering.

use super::inflate::{Inflater, TRAILER};
use super::utf8::Utf8Validator;
use super::{MAX_CONTROL_PAYLOAD, RSV1};
use bytes::Bytes;
use std::io::Cursor;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

/// Maximum frame header size in bytes.
const MAX_HEADER_LEN: usize = 14;

/// Initial buffer capacity. It grows with the bytes received, not with the announced length.
const INITIAL_CAPACITY: usize = 4 << 10;

/// The most bytes that one call of [`Decoder::feed`] inflates.
const MAX_INFLATE_STEP: usize = 16 << 10;

/// A complete message or a control frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Incoming {
    /// A text message. Empty after admission.
    Text(Bytes),
    /// A binary message.
    Binary(Bytes),
    /// A ping and its payload.
    Ping(Bytes),
    /// A pong and its payload.
    Pong(Bytes),
    /// A close and its code.
    Close(Option<u16>),
}

/// Invalid input from a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    /// A violation of RFC 6455 or 7692, including reserved bits, unmasked frames and invalid
    /// compressed data.
    #[error("invalid WebSocket frame")]
    Protocol,
    /// A text message or close reason is not valid UTF-8.
    #[error("text message is not valid UTF-8")]
    NotUtf8,
    /// A message over the limit, after inflating.
    #[error("message exceeds the size limit")]
    TooBig,
}

/// Reassembles messages from a client's frames.
#[derive(Debug)]
pub(crate) struct Decoder {
    max_message_size: usize,
    keep_text: bool,
    keep_binary: bool,
    accepts_compressed: bool,
    /// The cost of inflating since the last [`take_cost`](Self::take_cost).
    cost: usize,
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
    /// Set if the message is compressed.
    inflater: Option<Box<Inflater>>,
    /// Whether its final frame has arrived in full.
    is_complete: bool,
}

impl OpenMessage {
    /// Makes room for `needed` more bytes. The message can grow by at most `max_growth` bytes.
    fn reserve(&mut self, needed: usize, max_growth: usize) {
        let buffer = &mut self.buffer;
        if buffer.capacity() - buffer.len() >= needed {
            return;
        }

        // Doubling copies each byte about once, however small the frames are. The capacity never
        // exceeds twice the bytes that have arrived.
        let required = buffer.len() + needed;
        let largest = buffer.len().saturating_add(max_growth);
        let capacity = if largest <= INITIAL_CAPACITY.max(2 * required) {
            largest
        } else {
            required.next_power_of_two().max(INITIAL_CAPACITY)
        };
        buffer.reserve_exact(capacity - buffer.len());
    }

    fn is_inflating(&self) -> bool {
        self.inflater.as_deref().is_some_and(Inflater::has_work)
    }

    /// Runs one step of the inflater, and returns its cost.
    fn inflate(&mut self, limit: usize) -> Result<usize, FrameError> {
        // One byte beyond the limit shows that the message exceeds it.
        let max_growth = limit.saturating_add(1).saturating_sub(self.buffer.len());
        let room = self
            .buffer
            .len()
            .clamp(INITIAL_CAPACITY, MAX_INFLATE_STEP)
            .min(max_growth);
        self.reserve(room, max_growth);
        let Some(inflater) = &mut self.inflater else {
            return Ok(0);
        };
        let cost = inflater.step(&mut self.buffer, room);
        if self.buffer.len() > limit {
            return Err(FrameError::TooBig);
        }
        cost
    }
}

impl Decoder {
    /// Accepts text and binary messages of up to `limit` bytes.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            max_message_size: limit,
            keep_text: true,
            keep_binary: true,
            accepts_compressed: false,
            cost: 0,
            header: [0; MAX_HEADER_LEN],
            header_len: 0,
            frame: None,
            message: None,
            control: Vec::new(),
        }
    }

    /// Accepts messages that are compressed with `permessage-deflate`, each on its own.
    pub(crate) fn accept_compressed(&mut self) {
        self.accepts_compressed = true;
    }

    /// Whether [`feed`](Self::feed) has work to do without more input.
    pub(crate) fn is_inflating(&self) -> bool {
        self.message.as_ref().is_some_and(OpenMessage::is_inflating)
    }

    /// The cost of inflating since the previous call, in bytes of the rate limit.
    pub(crate) fn take_cost(&mut self) -> usize {
        std::mem::take(&mut self.cost)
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
        self.message.take_if(|message| message.is_complete);
        if let Some(message) = &mut self.message {
            message.buffer = Vec::new();
            message.inflater = None;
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

    /// The bytes reserved for an incomplete message. Unused capacity counts, because the allocator
    /// may have supplied pages that are already resident.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.message.as_ref().map_or(0, |open| {
            open.buffer.capacity() + open.inflater.as_deref().map_or(0, Inflater::memory)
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
    /// advancing `used`. It also returns after each step of inflating, and must be called again
    /// while [`is_inflating`](Self::is_inflating). Errors are final, except that a discarding
    /// decoder can continue after [`FrameError::TooBig`].
    pub(crate) fn feed(
        &mut self,
        input: &mut [u8],
        used: &mut usize,
    ) -> Result<Option<Incoming>, FrameError> {
        loop {
            if let Some(message) = &mut self.message
                && message.is_inflating()
            {
                self.cost += message.inflate(self.max_message_size)?;
                return self.finish_message();
            }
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
        let allowed = if self.accepts_compressed { RSV1 } else { 0 };
        let reserved = self.header_len > 0 && self.header[0] & 0x70 & !allowed != 0;
        let unmasked = self.header_len > 1 && self.header[1] & 0x80 == 0;
        if reserved || unmasked {
            return Err(FrameError::Protocol);
        }
        Ok(())
    }

    fn open_frame(&mut self, header: &FrameHeader, length: u64) -> Result<(), FrameError> {
        let starts_message = matches!(header.opcode, OpCode::Data(Data::Text | Data::Binary));
        let may_be_compressed = self.accepts_compressed && starts_message;
        if (header.rsv1 && !may_be_compressed) || header.rsv2 || header.rsv3 {
            return Err(FrameError::Protocol);
        }
        let mask = header.mask.ok_or(FrameError::Protocol)?;
        let remaining = usize::try_from(length).map_err(|_| FrameError::TooBig)?;
        let (kind, size_check) = match header.opcode {
            OpCode::Control(_) if !header.is_final || remaining > MAX_CONTROL_PAYLOAD => {
                return Err(FrameError::Protocol);
            }
            OpCode::Control(kind) => (FrameKind::Control(kind), Ok(())),
            OpCode::Data(kind) => (
                FrameKind::Data,
                self.start_data_frame(kind, header.rsv1, remaining),
            ),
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
    fn start_data_frame(
        &mut self,
        kind: Data,
        is_compressed: bool,
        length: usize,
    ) -> Result<(), FrameError> {
        match (kind, &self.message) {
            (Data::Continue, Some(_)) | (Data::Text | Data::Binary, None) => {}
            _ => return Err(FrameError::Protocol),
        }
        let message = self.message.get_or_insert_with(|| OpenMessage {
            // A discarding decoder neither inflates nor validates.
            is_text: kind == Data::Text && self.keep_binary,
            announced_len: 0,
            buffer: Vec::new(),
            utf8: Utf8Validator::default(),
            inflater: (is_compressed && self.keep_binary).then(Inflater::new),
            is_complete: false,
        });
        // Compression can make a message slightly larger. Its inflated size is checked later.
        let factor = if message.inflater.is_some() { 2 } else { 1 };
        let limit = self.max_message_size.saturating_mul(factor);
        let allowed = limit.saturating_sub(message.announced_len);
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
        if let Some(inflater) = &mut message.inflater {
            inflater.push(part);
            return Ok(());
        }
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
        // Stop at the end of the final frame, or at the limit if more frames follow.
        let max_growth = if frame.is_final {
            part.len() + frame.remaining
        } else {
            let remaining = self.max_message_size.saturating_sub(message.buffer.len());
            remaining.max(part.len())
        };
        message.reserve(part.len(), max_growth);
        message.buffer.extend_from_slice(part);
        Ok(())
    }

    fn finish_frame(&mut self, frame: OpenFrame) -> Result<Option<Incoming>, FrameError> {
        if let FrameKind::Control(kind) = frame.kind {
            let payload = std::mem::take(&mut self.control);
            return control_frame(kind, payload).map(Some);
        }
        if let Some(message) = &mut self.message
            && frame.is_final
        {
            message.is_complete = true;
            if let Some(inflater) = &mut message.inflater {
                inflater.push(&TRAILER);
            }
        }
        self.finish_message()
    }

    /// Returns the message if all of it has arrived and is inflated.
    fn finish_message(&mut self) -> Result<Option<Incoming>, FrameError> {
        let is_done = |message: &mut OpenMessage| message.is_complete && !message.is_inflating();
        let Some(mut message) = self.message.take_if(is_done) else {
            return Ok(None);
        };
        if message.is_text {
            // Uncompressed text was validated as it arrived.
            let is_valid = message.inflater.is_none() || message.utf8.feed(&message.buffer);
            if !is_valid || !message.utf8.is_complete() {
                return Err(FrameError::NotUtf8);
            }
            if !self.keep_text {
                message.buffer.clear();
            }
        }
        let mut buffer = message.buffer;
        // A fragmented or compressed message may have excess capacity.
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
        Control::Pong => Ok(Incoming::Pong(payload.into())),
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
    let (chunks, rest) = part.as_chunks_mut();
    for chunk in chunks {
        *chunk = (u64::from_ne_bytes(*chunk) ^ wide_mask).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(mask.iter().cycle()) {
        *byte ^= mask;
    }
    mask.rotate_left(part.len() % 4);
}
