//! The hello example of 05 §4 and the constants of 05 §17. The examples of §2 and §3 are in
//! `negentropy_vectors.rs`.

use minca_record::files::{CHUNK_SIZE, MAX_FILE_SIZE, MAX_FILES};
use minca_record::json::{MAX_MESSAGE_DEPTH, from_slice};
use minca_record::protocol::Protocol;
use minca_sync::message::{
    Extent, Hello, Holds, MAX_CHUNKS_PER_REQUEST, MAX_FILE_BYTES, MAX_HELLO_COLLECTIONS, MAX_IDS,
    MAX_NEGENTROPY_BYTES, MAX_STORED_IDS, Message, SYNC_VERSION, write_hello,
};
use minca_sync::negentropy::{FrameLimit, MIN_FRAME_LIMIT, VERSION};
use minca_sync::shallow::Depth;
use minca_sync::sum::FINGERPRINT_BYTES;

use crate::vectors::from_hex;

#[test]
fn section_4_hello() {
    let example = r#"{"v":9,"type":"hello","holds":"all","sums":{"app.todo.item":"2e255099d6d6bee307c8e7075acc78f9","sys.role":"0fc7e595db07fda274b7780656316457"}}"#;
    let sums = [
        ("app.todo.item", "2e255099d6d6bee307c8e7075acc78f9"),
        ("sys.role", "0fc7e595db07fda274b7780656316457"),
    ]
    .map(|(name, hex)| (name, from_hex(hex).try_into().unwrap()));

    let mut written = Vec::new();
    write_hello(&mut written, &Holds::All, sums, false);
    assert_eq!(String::from_utf8(written).unwrap(), example);

    let parsed = Message::from_json(from_slice(example.as_bytes(), MAX_MESSAGE_DEPTH).unwrap());
    let hello = Hello {
        checks_files: false,
        is_restoring: false,
        protocol: Protocol::LATEST,
        extent: Extent::Unstated,
        holds: Holds::All,
        sums: sums.map(|(name, sum)| (name.into(), Some(sum))).into(),
        reply: false,
        depth: Depth::Full,
    };
    assert_eq!(parsed, Ok(Message::Hello(hello)));
}

/// The Negentropy transcripts cover the id size, split threshold, bucket count and headroom, and
/// `minca-access` covers the keeper limit.
#[test]
fn section_17_constants() {
    assert_eq!(SYNC_VERSION, 9);
    assert_eq!(VERSION, 0x61);
    assert_eq!(FINGERPRINT_BYTES, 16);
    assert_eq!(FrameLimit::new(32_000), Some(FrameLimit::SYNC));
    assert_eq!(MAX_NEGENTROPY_BYTES, 32_000);
    assert_eq!(MIN_FRAME_LIMIT, 4_096);
    assert_eq!(MAX_IDS, 200);
    assert_eq!(MAX_STORED_IDS, 2_000);
    assert_eq!(MAX_HELLO_COLLECTIONS, 1_000);
    assert_eq!(CHUNK_SIZE, 262_144);
    assert_eq!(MAX_FILES, 16);
    assert_eq!(MAX_FILE_SIZE, 2_147_483_648);
    assert_eq!(MAX_CHUNKS_PER_REQUEST, 64);
    assert_eq!(MAX_FILE_BYTES, 24_000);
}
