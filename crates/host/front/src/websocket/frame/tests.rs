//! Property tests of the codec, and differential tests against tungstenite.

use super::{Decoder, FrameError, Incoming};
use bytes::Bytes;
use proptest::prelude::*;
use tungstenite::Message;
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};
use tungstenite::protocol::{Role, WebSocket, WebSocketConfig};

const LIMIT: usize = 2000;

/// A frame sent by a client.
#[derive(Clone, Debug)]
struct ClientFrame {
    opcode: OpCode,
    is_final: bool,
    payload: Vec<u8>,
}

/// Valid fragmented messages, interleaved with control frames.
fn valid_frames() -> impl Strategy<Value = Vec<ClientFrame>> {
    let fragments = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..300), 1..5);
    let control = prop::option::of((any::<bool>(), prop::collection::vec(any::<u8>(), 0..125)));
    let message = (fragments, control).prop_map(|(fragments, control)| {
        let last = fragments.len() - 1;
        let mut frames = Vec::new();
        for (index, payload) in fragments.into_iter().enumerate() {
            let kind = if index == 0 {
                Data::Binary
            } else {
                Data::Continue
            };
            frames.push(ClientFrame {
                opcode: OpCode::Data(kind),
                is_final: index == last,
                payload,
            });
            if index == 0
                && let Some((is_ping, payload)) = &control
            {
                let kind = if *is_ping {
                    Control::Ping
                } else {
                    Control::Pong
                };
                frames.push(ClientFrame {
                    opcode: OpCode::Control(kind),
                    is_final: true,
                    payload: payload.clone(),
                });
            }
        }
        frames
    });
    prop::collection::vec(message, 0..6).prop_map(|messages| messages.concat())
}

fn encode(frames: &[ClientFrame], mask: [u8; 4]) -> Vec<u8> {
    let mut out = Vec::new();
    for frame in frames {
        let header = FrameHeader {
            is_final: frame.is_final,
            opcode: frame.opcode,
            mask: Some(mask),
            ..FrameHeader::default()
        };
        header.format(frame.payload.len() as u64, &mut out).unwrap();
        let masked = frame.payload.iter().zip(mask.iter().cycle());
        out.extend(masked.map(|(byte, mask)| byte ^ mask));
    }
    out
}

/// Feeds `bytes` to the decoder in chunks whose sizes are given by `pieces`.
fn decode(
    decoder: &mut Decoder,
    bytes: &[u8],
    pieces: &[usize],
) -> Result<Vec<Incoming>, FrameError> {
    let mut decoded = Vec::new();
    let mut sizes = pieces.iter().copied().chain(std::iter::repeat(bytes.len()));
    let mut rest = bytes;
    while !rest.is_empty() {
        let size = sizes.next().unwrap_or(1).clamp(1, rest.len());
        let (piece, after) = rest.split_at(size);
        rest = after;
        let mut piece = piece.to_vec();
        let mut from = 0;
        while from < piece.len() {
            let mut used = 0;
            let incoming = decoder.feed(&mut piece[from..], &mut used)?;
            from += used;
            decoded.extend(incoming);
        }
    }
    Ok(decoded)
}

/// Decodes with tungstenite. Returns the messages and whether the input was valid.
fn reference_decode(bytes: &[u8]) -> (Vec<Incoming>, bool) {
    let stream = std::io::Cursor::new(Vec::new());
    let config = WebSocketConfig::default()
        .max_message_size(Some(LIMIT))
        .max_frame_size(Some(LIMIT));
    let mut socket =
        WebSocket::from_partially_read(stream, bytes.to_vec(), Role::Server, Some(config));
    let mut decoded = Vec::new();
    loop {
        decoded.push(match socket.read() {
            Ok(Message::Text(text)) => Incoming::Text(Bytes::from(text)),
            Ok(Message::Binary(bytes)) => Incoming::Binary(bytes),
            Ok(Message::Ping(payload)) => Incoming::Ping(payload),
            Ok(Message::Pong(payload)) => Incoming::Pong(payload),
            Ok(Message::Close(_) | Message::Frame(_)) => return (decoded, true),
            // Pongs are written to the input stream.
            Err(tungstenite::Error::Protocol(
                tungstenite::error::ProtocolError::ResetWithoutClosingHandshake,
            )) => return (decoded, true),
            Err(_) => return (decoded, false),
        });
    }
}

proptest! {
    #[test]
    fn reassembly_matches_tungstenite(
        frames in valid_frames(),
        mask in any::<[u8; 4]>(),
        pieces in prop::collection::vec(1usize..400, 0..40),
    ) {
        // Omit pings, because tungstenite would write pongs into its own input.
        let frames: Vec<ClientFrame> = frames
            .into_iter()
            .filter(|frame| frame.opcode != OpCode::Control(Control::Ping))
            .collect();
        let bytes = encode(&frames, mask);
        let mut decoder = Decoder::new(LIMIT);
        let decoded = decode(&mut decoder, &bytes, &pieces).unwrap();
        prop_assert_eq!(reference_decode(&bytes), (decoded, true));
        prop_assert!(!decoder.is_partial());
        prop_assert_eq!(decoder.buffered_bytes(), 0);
    }

    #[test]
    fn pings_and_messages_are_decoded_in_order(
        frames in valid_frames(),
        mask in any::<[u8; 4]>(),
        pieces in prop::collection::vec(1usize..400, 0..40),
    ) {
        let mut expected = Vec::new();
        let mut message = Vec::new();
        for frame in &frames {
            match frame.opcode {
                OpCode::Control(Control::Ping) => {
                    expected.push(Incoming::Ping(frame.payload.clone().into()));
                }
                OpCode::Control(_) => expected.push(Incoming::Pong(frame.payload.clone().into())),
                OpCode::Data(_) => {
                    message.extend_from_slice(&frame.payload);
                    if frame.is_final {
                        expected.push(Incoming::Binary(std::mem::take(&mut message).into()));
                    }
                }
            }
        }
        let bytes = encode(&frames, mask);
        let decoded = decode(&mut Decoder::new(LIMIT), &bytes, &pieces).unwrap();
        prop_assert_eq!(decoded, expected);
    }

    #[test]
    #[ignore = "slow"]
    fn arbitrary_input_never_panics_or_exceeds_the_limit(
        bytes in prop::collection::vec(
            prop_oneof![Just(0x82u8), Just(0x02), Just(0x80), Just(0x00), Just(0x81), any::<u8>()],
            0..3000,
        ),
        pieces in prop::collection::vec(1usize..100, 0..40),
        admitted in any::<bool>(),
    ) {
        let mut decoder = Decoder::new(LIMIT);
        if admitted {
            decoder.set_admitted(LIMIT);
        }
        let whole = decode(&mut decoder, &bytes, &[]);
        prop_assert!(decoder.buffered_bytes() <= LIMIT);
        // The result does not depend on how the input is split.
        let mut decoder = Decoder::new(LIMIT);
        if admitted {
            decoder.set_admitted(LIMIT);
        }
        prop_assert_eq!(decode(&mut decoder, &bytes, &pieces), whole);
    }

    #[test]
    fn oversized_fragments_are_rejected_at_the_header(
        sizes in prop::collection::vec(0usize..900, 1..8),
    ) {
        let mut decoder = Decoder::new(LIMIT);
        let mut sum = 0;
        for (index, size) in sizes.into_iter().enumerate() {
            let kind = if index == 0 { Data::Binary } else { Data::Continue };
            let frame = ClientFrame { opcode: OpCode::Data(kind), is_final: false, payload: vec![0; size] };
            let bytes = encode(&[frame], [0; 4]);
            let head = bytes.len() - size;
            sum += size;
            let fed = decode(&mut decoder, &bytes[..head], &[]);
            if sum > LIMIT {
                prop_assert_eq!(fed, Err(FrameError::TooBig));
                prop_assert!(decoder.buffered_bytes() <= LIMIT);
                return Ok(());
            }
            prop_assert_eq!(fed, Ok(vec![]));
            prop_assert_eq!(decode(&mut decoder, &bytes[head..], &[]), Ok(vec![]));
        }
    }
}

#[test]
fn an_announced_length_reserves_nothing() {
    let mut decoder = Decoder::new(16 << 20);
    let mut bytes = vec![0x82, 0xff, 0, 0, 0, 0, 1, 0, 0, 0, 1, 2, 3, 4];
    bytes.push(0);
    let mut used = 0;
    assert_eq!(decoder.feed(&mut bytes, &mut used), Ok(None));
    assert!(
        decoder.buffered_bytes() <= 4096,
        "{}",
        decoder.buffered_bytes()
    );
}

#[test]
fn text_is_kept_before_admission_only() {
    let frame = ClientFrame {
        opcode: OpCode::Data(Data::Text),
        is_final: true,
        payload: b"hello".to_vec(),
    };
    let bytes = encode(&[frame], [7; 4]);
    let mut decoder = Decoder::new(LIMIT);
    let before_admission = decode(&mut decoder, &bytes, &[]);
    assert_eq!(before_admission, Ok(vec![Incoming::Text("hello".into())]));
    decoder.set_admitted(LIMIT);
    let after_admission = decode(&mut decoder, &bytes, &[]);
    assert_eq!(after_admission, Ok(vec![Incoming::Text(Bytes::new())]));
}

#[test]
fn a_discarding_decoder_skips_an_oversized_message_and_finds_the_close() {
    let big = ClientFrame {
        opcode: OpCode::Data(Data::Binary),
        is_final: true,
        payload: vec![0; LIMIT + 1],
    };
    let close = ClientFrame {
        opcode: OpCode::Control(Control::Close),
        is_final: true,
        payload: vec![3, 232],
    };
    let mut bytes = encode(&[big, close], [9; 4]);
    let mut decoder = Decoder::new(LIMIT);
    let mut used = 0;
    assert_eq!(decoder.feed(&mut bytes, &mut used), Err(FrameError::TooBig));
    decoder.discard();
    let rest = bytes.split_off(used);
    let found = decode(&mut decoder, &rest, &[100]);
    assert_eq!(
        found,
        Ok(vec![
            Incoming::Binary(Bytes::new()),
            Incoming::Close(Some(1000))
        ])
    );
    assert_eq!(decoder.buffered_bytes(), 0);
}

#[test]
fn tungstenite_decodes_our_frames() {
    let mut bytes = Vec::new();
    for size in [0, 125, 126, 65_535, 65_536] {
        bytes.extend_from_slice(&super::data_frame_header(Data::Binary, size));
        bytes.extend(vec![1; size]);
    }
    bytes.extend_from_slice(&super::pong_frame(b"payload"));
    bytes.extend_from_slice(&super::close_frame(Some((4003, "reason"))));
    let stream = std::io::Cursor::new(Vec::new());
    let mut socket = WebSocket::from_partially_read(stream, bytes, Role::Client, None);
    for size in [0, 125, 126, 65_535, 65_536] {
        assert_eq!(socket.read().unwrap(), Message::binary(vec![1; size]));
    }
    assert_eq!(socket.read().unwrap(), Message::Pong("payload".into()));
    let Message::Close(Some(close)) = socket.read().unwrap() else {
        panic!("expected a close");
    };
    assert_eq!(
        (u16::from(close.code), close.reason.as_str()),
        (4003, "reason")
    );
}

#[test]
fn a_large_buffer_doubles_and_all_of_its_capacity_counts() {
    const MESSAGE_SIZE: u32 = 16 << 20;
    // Not aligned with any buffer capacity.
    const CHUNK_SIZE: u32 = 33_000;
    let mut decoder = Decoder::new(MESSAGE_SIZE as usize);
    let mut header = vec![0x82, 0xff, 0, 0, 0, 0];
    header.extend_from_slice(&MESSAGE_SIZE.to_be_bytes());
    header.extend_from_slice(&[0; 4]);
    assert!(decode(&mut decoder, &header, &[]).unwrap().is_empty());
    let mut capacities = std::collections::BTreeSet::new();
    let mut received = 0;
    for _ in 1..MESSAGE_SIZE / CHUNK_SIZE {
        let decoded = decode(&mut decoder, &vec![0; CHUNK_SIZE as usize], &[]);
        assert!(decoded.unwrap().is_empty());
        capacities.insert(decoder.capacity());
        assert_eq!(decoder.buffered_bytes(), decoder.capacity());
        received += CHUNK_SIZE as usize;
        assert!(decoder.buffered_bytes() <= (2 * received).max(4 << 10));
    }
    let large_capacities: Vec<usize> = capacities
        .into_iter()
        .filter(|capacity| *capacity > 1 << 20)
        .collect();
    assert_eq!(large_capacities, [2 << 20, 4 << 20, 8 << 20, 16 << 20]);
}

#[test]
fn many_small_frames_cause_few_reallocations() {
    let mut decoder = Decoder::new(1 << 20);
    let mut buffer_sizes = std::collections::BTreeSet::new();
    for number in 0..100_000_u32 {
        let opcode = if number == 0 { 0x02 } else { 0x00 };
        let mut frame = [opcode, 0x81, 0, 0, 0, 0, 7];
        let mut used = 0;
        assert!(decoder.feed(&mut frame, &mut used).unwrap().is_none());
        buffer_sizes.insert(decoder.buffered_bytes());
    }
    assert!(buffer_sizes.len() < 20, "{} sizes", buffer_sizes.len());
    let largest = buffer_sizes.last().copied().unwrap();
    assert!((100_000..=200_000).contains(&largest), "{largest}");
}
