//! Encodes and parses WebSocket frames (RFC 6455 §5), including malformed ones.

/// An outgoing frame. No field is validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawFrame {
    /// Whether this is the final frame of its message.
    pub fin: bool,
    /// The three reserved bits, 0 to 7.
    pub reserved: u8,
    /// The opcode, 0 to 15.
    pub opcode: u8,
    /// The masking key. `None` sends the frame unmasked, which is invalid for a client.
    pub mask: Option<[u8; 4]>,
    /// Overrides the payload length in the header.
    pub claimed_length: Option<u64>,
    /// The unmasked payload.
    pub payload: Vec<u8>,
}

/// The continuation opcode.
pub const CONTINUATION: u8 = 0;
/// The text opcode.
pub const TEXT: u8 = 1;
/// The binary opcode.
pub const BINARY: u8 = 2;
/// The close opcode.
pub const CLOSE: u8 = 8;
/// The ping opcode.
pub const PING: u8 = 9;
/// The pong opcode.
pub const PONG: u8 = 10;

/// The default masking key. A constant is safe here, since masking only protects proxies from
/// browser scripts.
pub const DEFAULT_MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

impl RawFrame {
    /// Creates a well-formed, unfragmented message.
    pub fn new(opcode: u8, payload: impl Into<Vec<u8>>) -> RawFrame {
        RawFrame {
            fin: true,
            reserved: 0,
            opcode,
            mask: Some(DEFAULT_MASK),
            claimed_length: None,
            payload: payload.into(),
        }
    }

    /// Creates a close frame.
    pub fn close(code: u16, reason: &str) -> RawFrame {
        let mut payload = code.to_be_bytes().to_vec();
        payload.extend_from_slice(reason.as_bytes());
        RawFrame::new(CLOSE, payload)
    }

    /// Splits a message into fragments of `size` bytes (at least 1).
    pub fn fragments(opcode: u8, payload: &[u8], size: usize) -> Vec<RawFrame> {
        let mut frames: Vec<RawFrame> = payload
            .chunks(size.max(1))
            .map(|chunk| RawFrame {
                fin: false,
                ..RawFrame::new(CONTINUATION, chunk)
            })
            .collect();
        if frames.is_empty() {
            frames.push(RawFrame::new(CONTINUATION, []));
        }
        if let Some(first) = frames.first_mut() {
            first.opcode = opcode;
        }
        if let Some(last) = frames.last_mut() {
            last.fin = true;
        }
        frames
    }

    /// Returns the frame's wire encoding.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.payload.len() + 14);
        bytes.push(u8::from(self.fin) << 7 | (self.reserved & 7) << 4 | self.opcode & 15);
        let length = self.claimed_length.unwrap_or(self.payload.len() as u64);
        let masked = if self.mask.is_some() { 0x80 } else { 0 };
        match (u8::try_from(length), u16::try_from(length)) {
            (Ok(short @ ..126), _) => bytes.push(masked | short),
            (_, Ok(medium)) => {
                bytes.push(masked | 126);
                bytes.extend_from_slice(&medium.to_be_bytes());
            }
            _ => {
                bytes.push(masked | 127);
                bytes.extend_from_slice(&length.to_be_bytes());
            }
        }
        match self.mask {
            None => bytes.extend_from_slice(&self.payload),
            Some(mask) => {
                bytes.extend_from_slice(&mask);
                let masked = self.payload.iter().zip(mask.iter().cycle());
                bytes.extend(masked.map(|(byte, mask)| byte ^ mask));
            }
        }
        bytes
    }
}

/// An incoming frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedFrame {
    /// Whether this is the final frame of its message.
    pub fin: bool,
    /// The three reserved bits.
    pub reserved: u8,
    /// The opcode.
    pub opcode: u8,
    /// Whether the frame was masked, which is invalid for a server.
    pub was_masked: bool,
    /// The payload, unmasked.
    pub payload: Vec<u8>,
}

/// Parses the first frame in `bytes` and returns it with its encoded length. Returns `None` if it
/// is incomplete.
pub fn parse_frame(bytes: &[u8]) -> Option<(ReceivedFrame, usize)> {
    let (&[first, second], rest) = bytes.split_first_chunk::<2>()?;
    let was_masked = second & 0x80 != 0;
    let (length, rest) = match second & 0x7f {
        126 => {
            let (length, rest) = rest.split_first_chunk()?;
            (u64::from(u16::from_be_bytes(*length)), rest)
        }
        127 => {
            let (length, rest) = rest.split_first_chunk()?;
            (u64::from_be_bytes(*length), rest)
        }
        short => (u64::from(short), rest),
    };
    let (mask, rest) = if was_masked {
        let (mask, rest) = rest.split_first_chunk()?;
        (*mask, rest)
    } else {
        ([0; 4], rest)
    };
    let payload = rest.get(..usize::try_from(length).ok()?)?;
    let consumed = bytes.len() - rest.len() + payload.len();
    let frame = ReceivedFrame {
        fin: first & 0x80 != 0,
        reserved: first >> 4 & 7,
        opcode: first & 15,
        was_masked,
        payload: payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, mask)| byte ^ mask)
            .collect(),
    };
    Some((frame, consumed))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn encoding_matches_the_rfc_6455_examples() {
        let masked = [
            0x81, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58,
        ];
        assert_eq!(RawFrame::new(TEXT, "Hello").encode(), masked);
        let unmasked = RawFrame {
            mask: None,
            ..RawFrame::new(TEXT, "Hello")
        };
        assert_eq!(
            unmasked.encode(),
            [0x81, 0x05, 0x48, 0x65, 0x6c, 0x6c, 0x6f]
        );
        let parts: Vec<Vec<u8>> = RawFrame::fragments(TEXT, b"Hello", 3)
            .into_iter()
            .map(|frame| {
                RawFrame {
                    mask: None,
                    ..frame
                }
                .encode()
            })
            .collect();
        assert_eq!(parts, [&b"\x01\x03Hel"[..], b"\x80\x02lo"]);
    }

    proptest! {
        #[test]
        #[ignore = "slow: ./test core"]
        fn frames_round_trip(
            length in prop_oneof![0usize..130, 65_530usize..65_540, 70_000usize..70_001],
            fin: bool,
            opcode in 0u8..16,
            reserved in 0u8..8,
            mask: Option<[u8; 4]>,
        ) {
            let payload: Vec<u8> = (0..length).map(|byte| byte as u8).collect();
            let frame = RawFrame { fin, reserved, opcode, mask, claimed_length: None, payload };
            let bytes = frame.encode();
            prop_assert_eq!(parse_frame(&bytes[..bytes.len() - 1]), None);
            let (read, consumed) = parse_frame(&bytes).unwrap();
            prop_assert_eq!(consumed, bytes.len());
            prop_assert_eq!(
                (read.fin, read.reserved, read.opcode, read.was_masked, read.payload),
                (fin, reserved, opcode, mask.is_some(), frame.payload)
            );
        }
    }
}
