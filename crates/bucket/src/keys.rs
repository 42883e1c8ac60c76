//! Where in the bucket everything is (05 §16.2, 08 §14.1).

use minca_record::content_id::ContentId;
use minca_record::hex;

use crate::files::FilePlace;

/// A store writer's id, 128 random bits (05 §16.2).
pub(crate) type WriterId = [u8; 16];

/// Marks of the host's own store writers, by space.
pub(crate) const WRITERS: &str = "host/writers";

const DOCUMENT: &str = ".json";

/// What the host keeps for itself is below this.
pub(crate) const HOST: &str = "host";

/// In an archive, what is in it.
pub(crate) const EXPORT: &str = "export.json";

/// In an archive, a space's constitution, beside its store writers.
pub(crate) const SPACE: &str = "space.json";

pub(crate) fn space_file(space: &ContentId) -> String {
    format!("{space}/{SPACE}")
}

pub(crate) fn space(space: &ContentId) -> String {
    space.to_string()
}

pub(crate) fn segment(space: &ContentId, writer: &WriterId, name: &str) -> String {
    format!("{space}/{}/{name}", hex::encode(writer))
}

/// Files, by space and store writer (05 §16.6).
pub(crate) const FILES: &str = "files";

/// What the name of a file's chunk list ends in.
pub(crate) const LIST: &str = ".list";

pub(crate) fn files(space: &ContentId) -> String {
    format!("{FILES}/{space}")
}

pub(crate) fn file(place: &FilePlace) -> String {
    let (space, writer) = (&place.space, hex::encode(&place.writer));
    format!("{FILES}/{space}/{writer}/{}", place.file)
}

pub(crate) fn chunk_list(place: &FilePlace) -> String {
    format!("{}{LIST}", file(place))
}

pub(crate) fn writer_record(space: &ContentId, writer: &WriterId) -> String {
    format!("{WRITERS}/{space}/{}{DOCUMENT}", hex::encode(writer))
}

/// Immutable revisions of subscription documents, in a folder per subscription.
pub(crate) const REVISIONS: &str = "host/revisions";

/// Copies of unreadable documents that had to be replaced.
pub(crate) const QUARANTINE: &str = "host/quarantine";

/// Notes that spaces are being deleted.
pub(crate) const PURGE: &str = "host/purge";

pub(crate) fn purge_record(space: &ContentId) -> String {
    format!("{PURGE}/{space}{DOCUMENT}")
}

/// Where the marks of one space's store writers are.
pub(crate) fn writer_records(space: &ContentId) -> String {
    format!("{WRITERS}/{space}")
}

/// The store writer that a mark's name stands for.
pub(crate) fn writer_of_record(name: &str) -> Option<WriterId> {
    hex::decode_exact(name.strip_suffix(DOCUMENT)?)
}

pub(crate) const CARRIED: &str = "host/carried";

pub(crate) fn carried(space: &ContentId) -> String {
    format!("{CARRIED}/{space}{DOCUMENT}")
}

/// The space that the name of a document stands for.
pub(crate) fn space_of_document(name: &str) -> Option<ContentId> {
    ContentId::parse(name.strip_suffix(DOCUMENT)?).ok()
}

pub(crate) fn checkpoint(slot: u64) -> String {
    format!("{HOST}/checkpoint/{slot}")
}

/// Where a bucket is tried out. Nothing there says anything about the host.
pub(crate) const PROBE: &str = "host/probe";

pub(crate) fn probe(nonce: &[u8]) -> String {
    format!("{PROBE}/{}", hex::encode(nonce))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use minca_record::segment::SegmentName;

    #[test]
    fn everything_is_where_the_vectors_have_it() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../tests/vectors/hosting.json"
        );
        let vectors: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let keys = &vectors["bucket_keys"];
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let id = ContentId::parse(&text(&vectors["spaces"]["private"]["id"])).unwrap();
        let writer: WriterId = hex::decode_exact(&text(&keys["writer"])).unwrap();

        for (counter, name) in [(1, "empty_segment"), (2, "second_segment")] {
            let bytes = text(&keys[name]["bytes"]);
            let name_in_bucket = SegmentName::of(counter, bytes.as_bytes()).to_string();
            let key = segment(&id, &writer, &name_in_bucket);
            assert_eq!(key, text(&keys[name]["key"]));
        }
        assert_eq!(writer_record(&id, &writer), text(&keys["writer_mark"]));
        assert_eq!(purge_record(&id), text(&keys["purge_marker"]));
        let deleted = keys["deleting_the_space_deletes"].as_array().unwrap();
        for prefix in [space(&id), writer_records(&id)] {
            assert!(deleted.contains(&Value::from(format!("{prefix}/"))));
        }
    }
}
