//! Inflates one compressed message in short steps (RFC 7692 §7.2.2).
//!
//! A few bytes of input can produce megabytes, so the caller applies its limits between steps.

use super::FrameError;
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_HAS_MORE_INPUT, TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY,
    TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

/// The end of an empty stored block, which the sender removes from each message.
pub(crate) const TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];

/// The cost of one DEFLATE block, in bytes of the rate limit. An empty block takes ten bits to
/// send, but microseconds to set up.
pub(super) const BLOCK_COST: usize = 4 << 10;

pub(super) struct Inflater {
    state: DecompressorOxide,
    /// Compressed input. The bytes from `consumed` onward have not been inflated.
    input: Vec<u8>,
    consumed: usize,
    has_work: bool,
    /// Whether a final block has ended. Later input is padding (RFC 7692 §7.2.3.4).
    has_ended: bool,
}

impl Inflater {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            state: DecompressorOxide::new(),
            input: Vec::new(),
            consumed: 0,
            has_work: false,
            has_ended: false,
        })
    }

    /// Queues compressed bytes.
    pub(super) fn push(&mut self, part: &[u8]) {
        if !self.has_ended && !part.is_empty() {
            self.input.extend_from_slice(part);
            self.has_work = true;
        }
    }

    /// Whether [`step`](Self::step) can make progress without more input.
    pub(super) fn has_work(&self) -> bool {
        self.has_work
    }

    /// The memory that the inflater uses, in bytes.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>() + self.input.capacity()
    }

    /// Inflates at most one block, and appends at most `room` bytes to `output`, which must contain
    /// all earlier output. Returns the cost in bytes of the rate limit.
    pub(super) fn step(&mut self, output: &mut Vec<u8>, room: usize) -> Result<usize, FrameError> {
        let flags = TINFL_FLAG_HAS_MORE_INPUT
            | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY
            | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
        let input = &self.input[self.consumed..];
        let start = output.len();
        output.resize(start + room, 0);
        let (status, read, written) = decompress(&mut self.state, input, output, start, flags);
        output.truncate(start + written);
        self.consumed += read;
        match status {
            TINFLStatus::HasMoreOutput => Ok(written),
            TINFLStatus::BlockBoundary => Ok(written + BLOCK_COST),
            TINFLStatus::NeedsMoreInput | TINFLStatus::Done => {
                self.has_ended = status == TINFLStatus::Done;
                self.has_work = false;
                self.input.clear();
                self.consumed = 0;
                Ok(written)
            }
            _ => Err(FrameError::Protocol),
        }
    }
}

impl std::fmt::Debug for Inflater {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Inflater").finish_non_exhaustive()
    }
}
