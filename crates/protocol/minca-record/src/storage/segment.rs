//! Writes, parses and names segments, the immutable files that store a space's versions (05 §16.2,
//! §16.3).

use crate::crypto::hash::sha256;
use crate::encoding::hex;
use crate::json::{self, Value};
use crate::version::protocol::Protocol;

/// The format of new segments. Those of every [`Protocol`] are read.
pub const SEGMENT_FORMAT: u64 = Protocol::LATEST.number;

const TRAILER: &[u8] = b"]}";
const EXTENSION: &str = ".seg";
const MIN_COUNTER_DIGITS: usize = 6;
const HASH_BYTES: usize = 8;

/// Builds a segment incrementally.
#[derive(Clone, Debug)]
pub struct SegmentWriter {
    bytes: Vec<u8>,
    count: usize,
}

impl Default for SegmentWriter {
    fn default() -> SegmentWriter {
        SegmentWriter::new()
    }
}

impl SegmentWriter {
    /// Creates an empty segment.
    pub fn new() -> SegmentWriter {
        SegmentWriter::for_protocol(Protocol::LATEST)
    }

    /// Creates an empty segment in the format of `segment`, so that the two can be compared. An
    /// unknown format gives the latest.
    pub fn in_format_of(segment: &[u8]) -> SegmentWriter {
        let mut writers = Protocol::ALL.into_iter().map(SegmentWriter::for_protocol);
        let same = writers.find(|writer| segment.starts_with(&writer.bytes));
        same.unwrap_or_default()
    }

    fn for_protocol(protocol: Protocol) -> SegmentWriter {
        SegmentWriter {
            bytes: format!(r#"{{"v":{},"versions":["#, protocol.number).into_bytes(),
            count: 0,
        }
    }

    /// Appends a version in its wire JSON.
    pub fn push(&mut self, version_json: &[u8]) {
        if self.count > 0 {
            self.bytes.push(b',');
        }
        self.bytes.extend_from_slice(version_json);
        self.count += 1;
    }

    /// The number of versions.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of the finished segment, in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len() + TRAILER.len()
    }

    /// Whether the segment has no versions.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the finished segment.
    pub fn finish(mut self) -> Vec<u8> {
        self.bytes.extend_from_slice(TRAILER);
        self.bytes
    }
}

/// Returns all of a segment's entries, unvalidated. `None` if the segment is malformed or has an
/// unknown format, which a caller must tell from an empty segment before it deletes or skips one.
pub fn parse_segment(bytes: &[u8]) -> Option<Vec<Value>> {
    let segment = json::from_slice(bytes, json::MAX_PARSE_DEPTH).ok()?;
    let mut segment = segment.into_object()?;
    Protocol::from_number(segment.get("v")?.as_u64()?)?;
    match segment.remove("versions")? {
        Value::Array(entries) => Some(entries),
        _ => None,
    }
}

/// Returns a segment's unvalidated versions: the entries that are objects with a string `id`. Input
/// that is not a segment of a supported format yields no versions (05 §16.3).
pub fn segment_versions(bytes: &[u8]) -> Vec<Value> {
    let mut versions = parse_segment(bytes).unwrap_or_default();
    versions.retain(|version| {
        let id = version.as_object().and_then(|object| object.get("id"));
        id.is_some_and(|id| id.as_text().is_some())
    });
    versions
}

/// A segment's file name: the store writer's counter and a prefix of the content hash (05 §16.3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentName {
    /// The counter, starting at 1.
    pub counter: u64,
    hash: [u8; HASH_BYTES],
}

impl SegmentName {
    /// Computes the name of a segment with content `bytes`.
    pub fn new(counter: u64, bytes: &[u8]) -> SegmentName {
        SegmentName {
            counter,
            hash: hash_prefix(bytes),
        }
    }

    /// Parses a file name. Returns `None` unless it is a canonical segment name.
    pub fn parse(name: &str) -> Option<SegmentName> {
        let (digits, hash) = name.strip_suffix(EXTENSION)?.split_once('-')?;
        let is_counter =
            digits.len() >= MIN_COUNTER_DIGITS && digits.bytes().all(|b| b.is_ascii_digit());
        if !is_counter {
            return None;
        }
        let counter = digits.parse().ok()?;
        let hash = hex::decode_exact::<HASH_BYTES>(hash)?;
        let parsed = SegmentName { counter, hash };
        // Reject non-canonical names, such as those with extra leading zeros.
        (parsed.to_string() == name).then_some(parsed)
    }

    /// Whether `bytes` match the hash in the name. Readers must ignore other content, because the
    /// segment may be only partially written (05 §16.4).
    pub fn matches(&self, bytes: &[u8]) -> bool {
        self.hash == hash_prefix(bytes)
    }
}

impl std::fmt::Display for SegmentName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:06}-{}{EXTENSION}",
            self.counter,
            hex::encode(&self.hash)
        )
    }
}

fn hash_prefix(bytes: &[u8]) -> [u8; HASH_BYTES] {
    let hash = sha256(bytes);
    std::array::from_fn(|index| hash[index])
}
