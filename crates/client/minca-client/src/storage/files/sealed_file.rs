//! The reference and key of an encrypted file, and their JSON forms in a version and its body.

use minca_record::base64url;
use minca_record::files::{FileId, FileKey, FileRef, chunk_count};
use minca_record::json::{Object, Value};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

/// Returns the size of the file that an object in a body describes, or `None` to skip that file.
type SizeLookup<'a> = &'a dyn Fn(FileId, &Object) -> Option<u64>;

/// A reference to an encrypted file, together with its key.
///
/// It can be a field of a [typed record](crate::Collection). Its serialized form contains the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct SealedFile {
    /// The id and size, which appear in the version's `files` and are enough to fetch the file.
    pub reference: FileRef,
    /// The decryption key, which appears in the version's body.
    pub key: FileKey,
}

impl SealedFile {
    /// Returns the object that lets readers of a body decrypt the file: `hash`, `size`, `key` and
    /// `salt`.
    pub fn to_body_json(&self) -> Value {
        Object::from([
            ("hash", Value::from(self.reference.id.to_string())),
            ("size", Value::from(self.reference.size)),
            ("key", base64url::encode(&self.key.key).into()),
            ("salt", base64url::encode(&self.key.salt).into()),
        ])
        .into()
    }

    /// Finds the keys for `references` at any depth in `body`.
    pub(crate) fn find_in_body(body: &Value, references: &[FileRef]) -> Vec<SealedFile> {
        let mut found = Vec::new();
        // Use the size from the version rather than the body, as peers do.
        let size_of = |id: FileId, _: &Object| {
            let reference = references.iter().find(|reference| reference.id == id)?;
            Some(reference.size)
        };
        collect_files(body, &size_of, &mut found);
        found
    }

    /// Finds every file that `body` describes, whether or not a version references it.
    pub(crate) fn all_in_body(body: &Value) -> Vec<SealedFile> {
        let mut found = Vec::new();
        collect_files(body, &|_, object| object.get("size")?.as_u64(), &mut found);
        found
    }

    fn from_json(object: &Object, size_of: SizeLookup<'_>) -> Option<SealedFile> {
        let text = |name| object.get(name).and_then(Value::as_str);
        let id = FileId::parse(text("hash")?)?;
        let key = FileKey {
            key: base64url::decode_exact(text("key")?).ok()?,
            salt: base64url::decode_exact(text("salt")?).ok()?,
        };
        let size = size_of(id, object)?;
        let reference = FileRef { id, size };
        Some(SealedFile { reference, key })
    }
}

/// The serde form of [`SealedFile::to_body_json`].
#[derive(Serialize, Deserialize)]
struct BodyFields {
    hash: String,
    size: u64,
    key: String,
    salt: String,
}

impl Serialize for SealedFile {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let fields = BodyFields {
            hash: self.reference.id.to_string(),
            size: self.reference.size,
            key: base64url::encode(&self.key.key),
            salt: base64url::encode(&self.key.salt),
        };
        fields.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SealedFile {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SealedFile, D::Error> {
        let BodyFields {
            hash,
            size,
            key,
            salt,
        } = BodyFields::deserialize(deserializer)?;
        let object = Object::from([("hash", hash), ("key", key), ("salt", salt)]);
        let valid_size = chunk_count(size).map(|_| size);
        SealedFile::from_json(&object, &|_, _| valid_size)
            .ok_or_else(|| de::Error::custom("malformed file reference"))
    }
}

impl std::fmt::Debug for SealedFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SealedFile")
            .field("reference", &self.reference)
            .finish_non_exhaustive()
    }
}

/// Returns the entry for a version's `files`.
pub fn files_entry(reference: &FileRef) -> Value {
    Object::from([
        ("hash", Value::from(reference.id.to_string())),
        ("size", Value::from(reference.size)),
    ])
    .into()
}

fn collect_files(value: &Value, size_of: SizeLookup<'_>, found: &mut Vec<SealedFile>) {
    if let Some(object) = value.as_object() {
        found.extend(SealedFile::from_json(object, size_of));
        for (_, value) in object.iter() {
            collect_files(value, size_of, found);
        }
    }
    for value in value.as_array().unwrap_or_default() {
        collect_files(value, size_of, found);
    }
}
