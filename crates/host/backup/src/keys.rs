//! The bucket's key layout (05 §16.2, 08 §14.1).

use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hex;
use store::StoredFile;

/// A store writer's id, 128 random bits (05 §16.2).
pub type WriterId = [u8; 16];

/// The location of a file in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FileLocation {
    /// The space that the file belongs to.
    pub space: ContentId,
    /// The store writer that uploaded the file.
    pub writer: WriterId,
    /// The file's id.
    pub file: FileId,
}

impl FileLocation {
    /// The location of a stored file.
    pub fn from_stored(space: &ContentId, file: &StoredFile) -> FileLocation {
        FileLocation {
            space: *space,
            writer: file.writer,
            file: file.file_ref.id,
        }
    }
}

/// Markers of the host's own store writers, by space.
pub(crate) const WRITERS: &str = "host/writers";

/// Ledger entries, by subscription.
pub(crate) const LEDGER: &str = "host/ledger";

/// The folder of the heartbeat objects. Each is named after a time at which the host was running.
pub(crate) const HEARTBEATS: &str = "host/heartbeats";

/// The folder in which the protocol's reference implementation stores each subscription's balance.
pub(crate) const FUNDS: &str = "host/funds";

/// The folder in which the protocol's reference implementation records the payments that it has
/// credited. Each object stands for one payment, and contains a subscription id.
pub(crate) const SPENT_PAYMENTS: &str = "host/wallet/spent";

/// The key of a marker that exists while a bucket of the protocol's reference implementation is
/// being converted to Holdfast's layout.
pub(crate) const MIGRATION: &str = "host/migration";

/// Revisions of reminder recipients, in a folder per recipient.
pub(crate) const RECIPIENTS: &str = "host/recipients";

/// Revisions of the operators' decisions, in a folder per decision.
pub(crate) const DECISIONS: &str = "host/decisions";

/// Revisions of wallet records, in a folder per record.
pub(crate) const WALLET_RECORDS: &str = "host/wallet/records";

/// Revisions of audit entries, in a folder per entry.
pub(crate) const AUDIT_LOG: &str = "host/audit";

/// The folder in which the protocol's reference implementation stores requests for reminders.
pub(crate) const REFERENCE_REMINDERS: &str = "host/reminders";

pub(crate) const DOCUMENT_SUFFIX: &str = ".json";

/// The prefix of the host's private objects.
pub(crate) const HOST: &str = "host";

/// The manifest of an archive.
pub(crate) const ARCHIVE_MANIFEST: &str = "export.json";

/// The key of the document that describes the account, in an archive of that account's spaces.
pub(crate) const ARCHIVE_ACCOUNT: &str = "host/account.json";

/// The file name of a space's constitution in an archive. The file is in the space's folder.
pub(crate) const ARCHIVE_CONSTITUTION: &str = "space.json";

pub(crate) fn archive_constitution(space: &ContentId) -> String {
    format!("{space}/{ARCHIVE_CONSTITUTION}")
}

pub(crate) fn space(space: &ContentId) -> String {
    space.to_string()
}

pub(crate) fn segment(space: &ContentId, writer: &WriterId, name: &str) -> String {
    format!("{space}/{}/{name}", hex::encode(writer))
}

/// Files, by space and store writer (05 §16.6).
pub(crate) const FILES: &str = "files";

/// Appended to a file's key to form the key of its chunk list.
pub(crate) const CHUNK_LIST_SUFFIX: &str = ".list";

pub(crate) fn files(space: &ContentId) -> String {
    format!("{FILES}/{space}")
}

pub(crate) fn file(location: &FileLocation) -> String {
    let space = &location.space;
    let writer = hex::encode(&location.writer);
    format!("{FILES}/{space}/{writer}/{}", location.file)
}

pub(crate) fn chunk_list(location: &FileLocation) -> String {
    format!("{}{CHUNK_LIST_SUFFIX}", file(location))
}

pub(crate) fn writer_marker(space: &ContentId, writer: &WriterId) -> String {
    format!("{WRITERS}/{space}/{}{DOCUMENT_SUFFIX}", hex::encode(writer))
}

/// Immutable revisions of subscription documents, in a folder per subscription.
pub(crate) const REVISIONS: &str = "host/revisions";

/// Copies of unreadable documents that had to be replaced.
pub(crate) const QUARANTINE: &str = "host/quarantine";

/// The prefix of the copies of one space's unreadable metadata backups.
pub(crate) fn quarantined_metadata(space: &ContentId) -> String {
    format!("{QUARANTINE}/{space}")
}

/// Notes on the unknown writers whose objects an erasure has left, by space.
pub(crate) const LEFTOVERS: &str = "host/leftovers";

/// Markers of spaces that are being deleted.
pub(crate) const PURGE: &str = "host/purge";

pub(crate) fn purge_marker(space: &ContentId) -> String {
    format!("{PURGE}/{space}{DOCUMENT_SUFFIX}")
}

/// The prefix of one space's writer markers.
pub(crate) fn writer_markers(space: &ContentId) -> String {
    format!("{WRITERS}/{space}")
}

/// Parses the store writer id from a marker's name.
pub(crate) fn parse_writer_marker(name: &str) -> Option<WriterId> {
    hex::decode_exact(name.strip_suffix(DOCUMENT_SUFFIX)?)
}

/// The metadata backups of hosted spaces.
pub(crate) const SPACE_METADATA: &str = "host/carried";

pub(crate) fn space_metadata(space: &ContentId) -> String {
    format!("{SPACE_METADATA}/{space}{DOCUMENT_SUFFIX}")
}

/// Parses the space id from an object name of the form `<space id>.json`.
pub(crate) fn parse_space_document(name: &str) -> Option<ContentId> {
    ContentId::parse(name.strip_suffix(DOCUMENT_SUFFIX)?).ok()
}

/// Returns `key` relative to `folder`, or `None` if the key is not inside that folder.
pub(crate) fn below<'a>(key: &'a str, folder: &str) -> Option<&'a str> {
    key.strip_prefix(folder)?.strip_prefix('/')
}

/// The key of the owner record, the object that says which installation owns the bucket.
pub const OWNER_KEY: &str = "host/owner.json";

pub(crate) fn checkpoint(slot: u64) -> String {
    format!("{HOST}/checkpoint/{slot}")
}

/// The id under which the bucket's health check writes its test objects. No space can have it.
pub fn probe_space() -> ContentId {
    ContentId::of(b"probe")
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use minca_record::segment::SegmentName;

    #[test]
    fn keys_match_the_test_vectors() {
        let path = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../../tests/data/vectors/hosting.json"
        );
        let vectors: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        let keys = &vectors["bucket_keys"];
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let id = ContentId::parse(&text(&vectors["spaces"]["private"]["id"])).unwrap();
        let writer: WriterId = hex::decode_exact(&text(&keys["writer"])).unwrap();

        for (counter, name) in [(1, "empty_segment"), (2, "second_segment")] {
            let bytes = text(&keys[name]["bytes"]);
            let name_in_bucket = SegmentName::new(counter, bytes.as_bytes()).to_string();
            let key = segment(&id, &writer, &name_in_bucket);
            assert_eq!(key, text(&keys[name]["key"]));
        }
        assert_eq!(writer_marker(&id, &writer), text(&keys["writer_mark"]));
        assert_eq!(purge_marker(&id), text(&keys["purge_marker"]));
        let deleted = keys["deleting_the_space_deletes"].as_array().unwrap();
        for prefix in [space(&id), writer_markers(&id)] {
            assert!(deleted.contains(&Value::from(format!("{prefix}/"))));
        }
    }
}
