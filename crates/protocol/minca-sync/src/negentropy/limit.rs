//! The size limit for outgoing Negentropy messages (05 §3.4).

/// The smallest allowed frame limit, in bytes (05 §3.4).
pub const MIN_FRAME_LIMIT: usize = 4096;

/// Output stops this many bytes below the limit (05 §3.4).
const HEADROOM: usize = 200;

/// Maximum size of an outgoing Negentropy message (05 §3.4).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameLimit(Option<usize>);

impl FrameLimit {
    /// No limit, which the specification writes as 0.
    pub const NONE: Self = Self(None);

    /// The limit for sync messages: 32,000 bytes before base64url encoding (05 §6.3).
    pub const SYNC: Self = Self(Some(32_000));

    /// Returns `None` if `bytes` is below [`MIN_FRAME_LIMIT`].
    pub fn new(bytes: usize) -> Option<Self> {
        (bytes >= MIN_FRAME_LIMIT).then_some(Self(Some(bytes)))
    }

    /// Whether output must stop once the message has `length` bytes.
    pub(super) fn is_reached(self, length: usize) -> bool {
        self.0.is_some_and(|limit| length > limit - HEADROOM)
    }

    /// Number of 32-byte ids that may be appended to a message of `length` bytes. The limit is
    /// checked before each id, so the last one may cross it. The list header does not count.
    pub(super) fn id_capacity(self, length: usize) -> usize {
        match self.0 {
            None => usize::MAX,
            Some(limit) => match (limit - HEADROOM).checked_sub(length) {
                None => 0,
                Some(remaining) => remaining / 32 + 1,
            },
        }
    }
}
