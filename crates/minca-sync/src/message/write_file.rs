//! Serialization of file transfer messages. Each `write_*` function appends the payload of a `sync`
//! envelope to a buffer.

use minca_record::{base64url, files::FileId};

use super::{
    Part, PartSelection, RequestId,
    write::{begin_message, write_array, write_id},
};

/// Upper bound on the size of a `file` message, excluding its encoded data.
const MAX_OVERHEAD_BYTES: usize = 256;

/// Writes a `want-file`.
pub fn write_want_file(out: &mut Vec<u8>, id: RequestId, file: &FileId, selection: &PartSelection) {
    begin_file_message(out, "want-file", id, file);
    let fields = match selection {
        PartSelection::Chunks(range) => {
            format!(",\"chunks\":[{},{}]}}", range.start(), range.end())
        }
        PartSelection::List => ",\"list\":true}".to_owned(),
    };
    out.extend_from_slice(fields.as_bytes());
}

/// Writes a `file` message with at most [`MAX_FILE_BYTES`](super::MAX_FILE_BYTES) bytes, starting
/// at `offset` within `part`.
pub fn write_file_bytes(
    out: &mut Vec<u8>,
    id: RequestId,
    file: &FileId,
    part: Part,
    offset: u64,
    bytes: &[u8],
) {
    // Include the overhead, so that the buffer is not reallocated after the data is appended.
    out.reserve_exact(bytes.len().div_ceil(3) * 4 + MAX_OVERHEAD_BYTES);
    begin_file_message(out, "file", id, file);
    out.extend_from_slice(b",\"chunk\":");
    write_part(out, part);
    out.extend_from_slice(format!(",\"at\":{offset},\"bytes\":\"").as_bytes());
    base64url::append(bytes, out);
    out.extend_from_slice(b"\"}");
}

/// Writes the `file-done` that ends the reply to a `want-file`.
pub fn write_file_done(out: &mut Vec<u8>, id: RequestId, file: &FileId, missing: &[Part]) {
    begin_file_message(out, "file-done", id, file);
    out.extend_from_slice(b",\"missing\":");
    write_array(out, missing, |out, part| write_part(out, *part));
    out.push(b'}');
}

fn begin_file_message(out: &mut Vec<u8>, kind: &str, id: RequestId, file: &FileId) {
    begin_message(out, kind);
    write_id(out, id);
    out.extend_from_slice(format!(",\"hash\":\"{file}\"").as_bytes());
}

fn write_part(out: &mut Vec<u8>, part: Part) {
    let text = match part {
        Part::Chunk(index) => index.to_string(),
        Part::List => "\"list\"".to_owned(),
    };
    out.extend_from_slice(text.as_bytes());
}
