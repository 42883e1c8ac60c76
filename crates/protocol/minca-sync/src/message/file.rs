//! Parsing of `want-file`, `file` and `file-done`, which transfer files in chunks (05 §16.6).

use std::ops::RangeInclusive;

use minca_record::{
    base64url,
    files::{FileId, MAX_FILE_CHUNKS},
    json::{Object, Value},
};

use super::{MessageError, RequestId, parse_request_id};

/// Maximum number of chunks in one `want-file` (05 §16.6).
pub const MAX_CHUNKS_PER_REQUEST: u32 = 64;

/// Maximum number of chunks in one reply, matching the reference node. The rest are listed as
/// `missing`, and the requester asks again.
pub const MAX_CHUNKS_PER_REPLY: u32 = 4;

/// Maximum payload of one `file` message, before base64url encoding (05 §16.6).
pub const MAX_FILE_BYTES: usize = 24_000;

/// A transferable part of a file: one chunk or the chunk list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Part {
    /// The chunk with this index.
    Chunk(u32),
    /// The chunk list.
    List,
}

/// The parts that a `want-file` requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PartSelection {
    /// A range of at most [`MAX_CHUNKS_PER_REQUEST`] chunks.
    Chunks(RangeInclusive<u32>),
    /// The chunk list.
    List,
    /// Holdfast's extension: like `List`, but the requester only asks whether the file is stored. A
    /// reply without data and without missing parts says that it is.
    Probe,
}

/// A request for parts of a file. It always gets a reply, which ends with a `file-done`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WantFile {
    /// The request id, echoed in every message of the reply.
    pub id: RequestId,
    /// The file.
    pub file: FileId,
    /// The requested parts.
    pub selection: PartSelection,
}

/// A `file` message: a slice of one part.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileBytes {
    /// The id of the `want-file` request.
    pub id: RequestId,
    /// The file.
    pub file: FileId,
    /// The part.
    pub part: Part,
    /// Byte offset of `bytes` within the part (`at` on the wire).
    pub offset: u64,
    /// At most [`MAX_FILE_BYTES`].
    pub bytes: Vec<u8>,
}

/// The last message of the reply to a `want-file`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileDone {
    /// The id of the `want-file` request.
    pub id: RequestId,
    /// The file.
    pub file: FileId,
    /// Requested parts that were not sent. Parsing skips invalid entries and keeps at most
    /// [`MAX_CHUNKS_PER_REQUEST`].
    pub missing: Vec<Part>,
    /// Holdfast's extension: the host has the missing parts, but is limiting its rate. The
    /// requester should ask again.
    pub is_slowed: bool,
}

impl PartSelection {
    /// Iterates over the selected parts.
    pub fn parts(&self) -> impl Iterator<Item = Part> + use<> {
        let (chunks, list) = match self {
            Self::Chunks(range) => (Some(range.clone()), None),
            Self::List | Self::Probe => (None, Some(Part::List)),
        };
        chunks.into_iter().flatten().map(Part::Chunk).chain(list)
    }

    /// The prefix that fits in one reply: at most [`MAX_CHUNKS_PER_REPLY`] chunks.
    pub fn capped(&self) -> Self {
        let Self::Chunks(range) = self else {
            return self.clone();
        };
        let last = range.start().saturating_add(MAX_CHUNKS_PER_REPLY - 1);
        Self::Chunks(*range.start()..=last.min(*range.end()))
    }

    /// Whether `part` is selected.
    pub fn includes(&self, part: Part) -> bool {
        match (self, part) {
            (Self::Chunks(range), Part::Chunk(index)) => range.contains(&index),
            (Self::List | Self::Probe, Part::List) => true,
            _ => false,
        }
    }

    /// If `chunks` is present, it takes precedence over `list` and must be valid.
    fn from_json(object: &Object) -> Option<Self> {
        let Some(chunks) = object.get("chunks") else {
            let list = object.get("list").and_then(Value::as_bool);
            let is_probe = object.get("probe").and_then(Value::as_bool) == Some(true);
            return (list == Some(true)).then_some(if is_probe { Self::Probe } else { Self::List });
        };
        let [from, to] = chunks.as_array()? else {
            return None;
        };
        let from = parse_chunk_index(from)?;
        let to = parse_chunk_index(to)?;
        (from <= to && to - from < MAX_CHUNKS_PER_REQUEST).then_some(Self::Chunks(from..=to))
    }
}

impl WantFile {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        Ok(Self {
            id: parse_request_id(object)?,
            file: parse_file_id(object)?,
            selection: PartSelection::from_json(object).ok_or(MessageError::InvalidChunks)?,
        })
    }
}

impl FileBytes {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let offset = object.get("at").and_then(Value::as_u64);
        Ok(Self {
            id: parse_request_id(object)?,
            file: parse_file_id(object)?,
            part: object
                .get("chunk")
                .and_then(parse_part)
                .ok_or(MessageError::InvalidChunks)?,
            offset: offset.ok_or(MessageError::InvalidOffset)?,
            bytes: parse_bytes(object).ok_or(MessageError::InvalidBytes)?,
        })
    }
}

impl FileDone {
    pub(super) fn from_json(object: &Object) -> Result<Self, MessageError> {
        let missing = object.get("missing").and_then(Value::as_array);
        Ok(Self {
            id: parse_request_id(object)?,
            file: parse_file_id(object)?,
            is_slowed: object.get("slowed").and_then(Value::as_bool) == Some(true),
            missing: missing
                .unwrap_or_default()
                .iter()
                .filter_map(parse_part)
                .take(MAX_CHUNKS_PER_REQUEST as usize)
                .collect(),
        })
    }
}

fn parse_file_id(object: &Object) -> Result<FileId, MessageError> {
    let hash = object.str_member("hash");
    hash.and_then(FileId::parse)
        .ok_or(MessageError::InvalidHash)
}

fn parse_part(value: &Value) -> Option<Part> {
    if value.as_str() == Some("list") {
        return Some(Part::List);
    }
    parse_chunk_index(value).map(Part::Chunk)
}

/// Rejects indices beyond the largest possible file.
fn parse_chunk_index(value: &Value) -> Option<u32> {
    let index = value.as_u64().filter(|index| *index < MAX_FILE_CHUNKS)?;
    u32::try_from(index).ok()
}

fn parse_bytes(object: &Object) -> Option<Vec<u8>> {
    let text = object.str_member("bytes")?;
    if text.len() > MAX_FILE_BYTES * 4 / 3 {
        return None;
    }
    base64url::decode(text).ok()
}
