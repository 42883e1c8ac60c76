//! [`Edit`], a change to parts of a record, and its conversion to a [`Write`] that keeps the other
//! parts.

use minca_record::files::{FileId, FileRef, file_refs};
use minca_record::json::Value;
use minca_record::rules::has_rules;
use minca_record::version::Version;

use super::{Replica, Write, WriteError, rules};
use crate::model::space::OpenedBody;
use crate::storage::files::{SealedFile, files_entry};

/// A change to a record. The parts that it does not name stay as they are: the body, links, files,
/// tags and `retain`. In a defined collection, the tags follow the definition's topics.
///
/// A [`Value`] converts to an edit that replaces only the body.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Edit {
    body: Option<Value>,
    links: Option<Vec<Value>>,
    attached: Vec<SealedFile>,
    detached: Vec<FileId>,
    retain: Option<bool>,
}

impl Edit {
    /// Creates an edit that changes nothing.
    pub fn new() -> Edit {
        Edit::default()
    }

    /// Replaces the body.
    ///
    /// A file's key is in the body ([`SealedFile::to_body_json`]). If the new body lacks the key of
    /// a file that stays attached, the edit fails with [`WriteError::FileKeyMissing`]. If it gains
    /// the key of another file, the edit attaches that file, or fails with [`WriteError::NoFile`].
    pub fn body(mut self, body: impl Into<Value>) -> Edit {
        self.body = Some(body.into());
        self
    }

    /// Replaces all links. A record has at most 32, each of the form `{"rel": ROLE, "to": KEY}`
    /// (02 §5).
    pub fn links(mut self, links: impl IntoIterator<Item = Value>) -> Edit {
        self.links = Some(links.into_iter().collect());
        self
    }

    /// Attaches a file that was added to this space. The body must contain
    /// [`SealedFile::to_body_json`], at any depth. A record has at most 16 files.
    pub fn attach(mut self, file: SealedFile) -> Edit {
        self.detached.retain(|id| *id != file.reference.id);
        self.attached.push(file);
        self
    }

    /// Detaches a file. Devices and hosts erase a file once no whole version references it.
    pub fn detach(mut self, file: FileRef) -> Edit {
        self.attached.retain(|other| other.reference.id != file.id);
        self.detached.push(file.id);
        self
    }

    /// Sets whether this version and later edits stay whole after they are superseded (02 §4.5).
    ///
    /// The default is the previous version's setting. `onePer` and `fixed` force the setting on a
    /// first version, so an edit does not inherit it from there.
    pub fn retain(mut self, retain: bool) -> Edit {
        self.retain = Some(retain);
        self
    }

    /// Applies the edit to the version that readers see at `key`. Without a key, the result creates
    /// a record, unless `onePer` derives the key of an existing one.
    pub(crate) fn into_write(
        self,
        replica: &Replica,
        collection: &str,
        key: Option<&str>,
    ) -> Result<Write, WriteError> {
        let names_links = self.links.is_some();
        let mut write = Write::new(collection, key.map(str::to_owned), self.body);
        write.links = self.links.unwrap_or_default();
        if write.key.is_none() {
            write.key = derived_key(replica, &write)?;
        }
        let key = write.key.as_deref();
        let gatekeeper = replica.gatekeeper();
        let base = key.and_then(|key| gatekeeper.visible_version(collection, key, &replica.store));
        let base = base.filter(|base| !base.deleted());
        let (old_body, old_links) = match &base {
            Some(base) => replica.space().open_with_links(base),
            None => (OpenedBody::Deleted, None),
        };

        // The ciphertext may contain links. The protocol's own records have none.
        let may_hide_links = old_body == OpenedBody::Unreadable
            || (old_body == OpenedBody::Stub && replica.space().seals(collection));
        if may_hide_links && !names_links && has_rules(collection) {
            return Err(WriteError::ContentUnavailable);
        }
        let body = match (write.body.take(), &old_body) {
            (Some(body), _) => body,
            (None, OpenedBody::Body(body)) => body.clone(),
            (None, OpenedBody::Deleted) => return Err(WriteError::NoRecord),
            (None, _) => return Err(WriteError::ContentUnavailable),
        };
        if let Some(base) = &base {
            if !names_links {
                // A stub still has its public links.
                write.links = elements(old_links.as_ref().or(base.member("links"))).to_vec();
            }
            write.tags = base.tags().map(Value::from).collect();
            write.retain = base.retain() && !is_retained_by_rule(replica, base);
        }
        write.retain = self.retain.unwrap_or(write.retain);
        let files = FileChange {
            attached: self.attached,
            detached: self.detached,
            old_body: old_body.as_value(),
            new_body: &body,
        };
        write.files = files.entries(replica, base.as_deref())?;
        write.body = Some(body);
        Ok(write)
    }
}

impl From<Value> for Edit {
    fn from(body: Value) -> Edit {
        Edit::new().body(body)
    }
}

/// The parts of an edit that determine the record's files.
struct FileChange<'a> {
    attached: Vec<SealedFile>,
    detached: Vec<FileId>,
    /// `None` if the record is new or this device cannot read it.
    old_body: Option<&'a Value>,
    new_body: &'a Value,
}

impl FileChange<'_> {
    /// Returns the `files` of the version that follows `base`.
    fn entries(&self, replica: &Replica, base: Option<&Version>) -> Result<Vec<Value>, WriteError> {
        let mut files = base.map(file_refs).unwrap_or_default();
        files.retain(|file| !self.detached.contains(&file.id));
        if let Some(file) = files.iter().find(|file| !self.keeps_key(**file)) {
            return Err(WriteError::FileKeyMissing(*file));
        }
        for file in self.additions(replica)? {
            if files.iter().all(|other| other.id != file.id) {
                files.push(file);
            }
        }
        let old_entries = elements(base.and_then(|base| base.member("files")));
        let entries = files.iter().map(|file| entry_for(file, old_entries));
        Ok(entries.collect())
    }

    /// Returns whether the new body can decrypt `file` if the old one could.
    fn keeps_key(&self, file: FileRef) -> bool {
        let new_keys = SealedFile::find_in_body(self.new_body, &[file]);
        let Some(old_body) = self.old_body else {
            return !new_keys.is_empty();
        };
        let old_keys = SealedFile::find_in_body(old_body, &[file]);
        old_keys.iter().all(|key| new_keys.contains(key))
    }

    /// Returns the files that the caller attached, and those whose keys the body gained. The latter
    /// would otherwise be erased while the body still describes them.
    fn additions(&self, replica: &Replica) -> Result<Vec<FileRef>, WriteError> {
        let existing = |file: FileRef| {
            let exists = replica.store.references_file(&file.id)
                || replica.sync.files().is_complete(&file.id);
            exists.then_some(file).ok_or(WriteError::NoFile(file))
        };
        let mut additions = Vec::new();
        for file in &self.attached {
            if !SealedFile::find_in_body(self.new_body, &[file.reference]).contains(file) {
                return Err(WriteError::FileKeyMissing(file.reference));
            }
            additions.push(existing(file.reference)?);
        }
        let described = self.old_body.map(SealedFile::all_in_body);
        let described = described.unwrap_or_default();
        for file in SealedFile::all_in_body(self.new_body) {
            if !described.contains(&file) && !self.detached.contains(&file.reference.id) {
                additions.push(existing(file.reference)?);
            }
        }
        Ok(additions)
    }
}

/// Returns the entry of `files` for a file. An existing entry keeps the members that other apps
/// added.
fn entry_for(file: &FileRef, old_entries: &[Value]) -> Value {
    let hash = file.id.to_string();
    let mut old_entries = old_entries.iter().filter_map(Value::as_object);
    let old_entry = old_entries.find(|entry| {
        entry.str_member("hash") == Some(&hash) && entry.get("size") == Some(&file.size.into())
    });
    old_entry.map_or_else(|| files_entry(file), |entry| entry.clone().into())
}

/// Returns the elements of an optional JSON array.
pub(super) fn elements(list: Option<&Value>) -> &[Value] {
    list.and_then(Value::as_array).unwrap_or_default()
}

/// Returns the record key that the collection's `onePer` rule derives, if it has that rule.
pub(crate) fn derived_key(replica: &Replica, write: &Write) -> Result<Option<String>, WriteError> {
    let status = rules::current_definition(replica, &write.collection);
    let Some(definition) = status.definition() else {
        return Ok(None);
    };
    let account = replica.device.account().did();
    rules::one_per_key(replica, definition, write, &account)
}

/// Returns whether `onePer` or `fixed` required `retain` on this version.
fn is_retained_by_rule(replica: &Replica, version: &Version) -> bool {
    let gatekeeper = replica.gatekeeper();
    let status = gatekeeper.definition(version.collection(), version.seen(), &replica.store);
    let rules = status.definition().map(|definition| &definition.rules);
    version.seq() == 0
        && rules.is_some_and(|rules| rules.one_per.is_some() || rules.fixed.is_some())
}
