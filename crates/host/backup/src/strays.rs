//! Finds the objects whose names are not part of the bucket's layout (08 §14.1).
//!
//! When the host lists the bucket, it skips objects with such names. Skipping is correct if the
//! object belongs to another program. However, a tool that copied the bucket may have renamed one
//! of the host's own objects, and a restore would then silently miss that object.

use std::sync::LazyLock;

use billing::document::SUBSCRIPTIONS_PREFIX;
use bucket::{ListedName, Obstacle, possible_keys};
use futures::TryStreamExt;
use minca_record::content_id::ContentId;
use minca_record::files::FileId;
use minca_record::hex;
use minca_record::segment::SegmentName;
use serde::Serialize;

use crate::error::BucketError;
use crate::host_bucket::{HostBucket, OwnerRecord, ReadOutcome, decode_with_checksum};
use crate::keys::{self, WriterId, below};
use crate::progress::{RestorePhase, RestoreProgress};
use crate::records::{is_revision_key, parse_document_id, parse_reference_token};

/// The number of names that a [`NameSample`] keeps.
const MAX_NAMES: usize = 20;

/// Every id and hash in a key has at least this many characters.
const MIN_ID_LENGTH: usize = 24;

/// The folders below `host/` that a restore reads by listing them.
const LISTED_FOLDERS: [&str; 12] = [
    SUBSCRIPTIONS_PREFIX,
    keys::REVISIONS,
    keys::LEDGER,
    keys::RECIPIENTS,
    keys::DECISIONS,
    keys::AUDIT_LOG,
    keys::WALLET_RECORDS,
    keys::SPACE_METADATA,
    keys::WRITERS,
    keys::PURGE,
    keys::FUNDS,
    keys::REFERENCE_REMINDERS,
];

/// The valid names directly below `host/` other than those in [`LISTED_FOLDERS`]. Some are written
/// by the protocol's reference implementation of a host. A restore parses no names inside these
/// folders, so any name inside them is accepted.
const OTHER_HOST_NAMES: [&str; 12] = [
    "owner.json",
    "account.json",
    "migration",
    "checkpoint",
    "heartbeats",
    "leftovers",
    "quarantine",
    "probe",
    "wallet",
    "lines",
    "rooms",
    "struck",
];

/// The extensions of the objects that a restore reads.
const EXTENSIONS: [&str; 4] = ["json", "deleted", "seg", "list"];

/// The suffix of temporary files and directories (05 §14.3).
const TEMP_SUFFIX: &str = ".tmp";

/// The part of the bucket to search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StrayScope {
    /// The host's records and documents, below `host/`.
    Host,
    /// The whole bucket, including the segments and files.
    Bucket,
}

/// The objects in the bucket whose names do not follow the host's naming scheme.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Strays {
    /// Objects that resemble the host's own, and entries in the host's folders that cannot be read
    /// as objects, such as symbolic links. A restore would miss their contents.
    pub misnamed: NameSample,
    /// Other programs' objects, which are harmless.
    pub unrelated: NameSample,
    /// Folders inside the bucket that contain a newer copy of the same host's bucket. `cp -r`
    /// creates such a nested copy if its target directory exists. The objects in these folders are
    /// counted in `unrelated`.
    pub newer_copies: NameSample,
}

/// A count of objects, with the names of the first few.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct NameSample {
    /// The number of objects.
    pub count: u64,
    /// The names of up to 20 of the objects, as the storage backend lists them. If the problem is
    /// not the name, the cause follows in parentheses. The names may identify tenants, so do not
    /// log them.
    pub names: Vec<String>,
}

impl NameSample {
    fn add(&mut self, name: String) {
        self.count += 1;
        if self.names.len() < MAX_NAMES {
            self.names.push(name);
        }
    }
}

impl HostBucket {
    /// Lists the part of the bucket that `scope` selects, and reports the objects whose names do
    /// not follow the host's naming scheme. Reads the contents of objects only if the listing finds
    /// a copy of a bucket nested inside this bucket.
    ///
    /// # Errors
    /// The bucket failed.
    pub async fn find_strays(&self, scope: StrayScope) -> Result<Strays, BucketError> {
        self.find_strays_with_progress(scope, &RestoreProgress::default())
            .await
    }

    /// Like [`HostBucket::find_strays`], and counts the listed objects in `progress`.
    pub async fn find_strays_with_progress(
        &self,
        scope: StrayScope,
        progress: &RestoreProgress,
    ) -> Result<Strays, BucketError> {
        progress.begin(RestorePhase::Names);
        let mut objects = self.objects().list_names(match scope {
            StrayScope::Host => keys::HOST,
            StrayScope::Bucket => "",
        });
        let mut strays = Strays::default();
        while let Some(listed) = objects.try_next().await? {
            progress.add(1);
            let ListedName {
                name,
                size,
                obstacle,
            } = listed;
            let name = match scope {
                StrayScope::Host => format!("{}/{name}", keys::HOST),
                StrayScope::Bucket => name,
            };
            match classify(&name, size, obstacle) {
                Class::Expected => {}
                Class::Misnamed => strays.misnamed.add(with_cause(name, obstacle)),
                Class::Unrelated => {
                    if let Some(prefix) = name.strip_suffix(keys::OWNER_KEY)
                        && prefix.ends_with('/')
                        && obstacle.is_none()
                        && self.is_newer_copy(prefix).await?
                    {
                        strays.newer_copies.add(prefix.to_owned());
                    }
                    strays.unrelated.add(with_cause(name, obstacle));
                }
            }
        }
        Ok(strays)
    }

    /// Returns `true` if the folder `prefix` holds a copy of this host's bucket with a later
    /// checkpoint than the bucket itself has. Returns `false` for another host's bucket or an older
    /// copy, because neither has anything that a restore needs.
    async fn is_newer_copy(&self, prefix: &str) -> Result<bool, BucketError> {
        let key = format!("{prefix}{}", keys::OWNER_KEY);
        let nested = self.get_confirmed(&key, decode_with_checksum::<OwnerRecord>);
        // Treat a failed read as "not a newer copy". The nested bucket may belong to another host,
        // whose objects this host may have no permission to read.
        let Ok(ReadOutcome::Valid(nested)) = nested.await else {
            return Ok(false);
        };
        if matches!(self.get_owner().await?, ReadOutcome::Valid(own) if own.host != nested.host) {
            return Ok(false);
        }
        Ok(self.latest_checkpoint(prefix).await? > self.latest_checkpoint("").await?)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Expected,
    Misnamed,
    Unrelated,
}

/// Appends the obstacle to a name, unless the name itself shows it.
fn with_cause(name: String, obstacle: Option<Obstacle>) -> String {
    match obstacle {
        None | Some(Obstacle::InvalidName) => name,
        Some(Obstacle::NotRegularFile) => format!("{name} (a symbolic link or special file)"),
        Some(Obstacle::ClosedDirectory) => format!("{name} (a folder that cannot be opened)"),
    }
}

pub fn classify(name: &str, size: u64, obstacle: Option<Obstacle>) -> Class {
    let is_file = matches!(obstacle, None | Some(Obstacle::InvalidName));
    // Some storages and tools represent a directory by an empty object.
    let is_directory = is_file && size == 0 && !file_name(name).contains('.');
    // A folder cannot read names that end in `.tmp`. Apply the same rule to object storage, which
    // may hold a copy of a folder.
    let is_readable =
        obstacle.is_none() && !name.split('/').any(|part| part.ends_with(TEMP_SUFFIX));
    if is_staged_write(name) || is_probe_object(name) || is_directory {
        Class::Expected
    } else if is_left_by_system(name) {
        Class::Unrelated
    } else if is_readable && possible_keys(name).any(|key| is_in_layout(&key)) {
        Class::Expected
    } else if (!is_readable && is_in_own_folder(name))
        || resembles_layout(&name.to_ascii_lowercase())
        || is_in_renamed_folder(name)
    {
        Class::Misnamed
    } else {
        Class::Unrelated
    }
}

/// Whether `name` is one of the host's own unfinished writes, possibly left by a crash. A folder
/// bucket stages every write as `<writer>.tmp/<number>.tmp` or `_uploads.tmp/<hex id>.tmp`, and a
/// copy of the folder may include these files.
fn is_staged_write(name: &str) -> bool {
    let Some((directory, file)) = name.split_once('/') else {
        return false;
    };
    let is_number = |stem: &str| stem.bytes().all(|byte| byte.is_ascii_hexdigit());
    directory.ends_with(TEMP_SUFFIX) && file.strip_suffix(TEMP_SUFFIX).is_some_and(is_number)
}

/// Whether `name` is a test object of the bucket's health check. Such an object remains if the host
/// stops during a check, and a copy of a running host's bucket may include one.
fn is_probe_object(name: &str) -> bool {
    static FOLDER: LazyLock<String> = LazyLock::new(|| keys::probe_space().to_string());
    let in_space = below(name, keys::FILES).unwrap_or(name);
    below(in_space, &FOLDER).is_some()
}

/// Whether `name` is, or is inside, one of the host's top-level folders: `host`, `files` or the
/// folder of a space. The folder's name may have gained `.tmp` or an escaped character at its end.
fn is_in_own_folder(name: &str) -> bool {
    let folder = name.split(['/', '\\']).next().unwrap_or(name);
    let folder = folder.strip_suffix(TEMP_SUFFIX).unwrap_or(folder);
    matches!(folder, keys::HOST | keys::FILES) || ContentId::parse(folder).is_ok()
}

/// Whether a file manager or a file system created the object `name`, such as `.DS_Store` or a
/// thumbnail in `@eaDir`. The name of such an object may include the name of one of the host's
/// objects, and must not be mistaken for a renamed object.
pub(crate) fn is_left_by_system(name: &str) -> bool {
    name.split('/').any(|part| {
        // A listing escapes the carriage return in the name of macOS's icon file.
        part.starts_with(['.', '@'])
            || matches!(part, "lost+found" | "Thumbs.db" | "desktop.ini" | r"Icon\r")
    })
}

fn is_in_layout(key: &str) -> bool {
    let is_space = |name| ContentId::parse(name).is_ok();
    let is_writer = |name| {
        let writer: Option<WriterId> = hex::decode_exact(name);
        writer.is_some()
    };
    let parts: Vec<&str> = key.split('/').collect();
    match parts[..] {
        [keys::HOST, ..] => is_host_key(key),
        [keys::FILES, space, writer, name] => {
            let id = name.strip_suffix(keys::CHUNK_LIST_SUFFIX).unwrap_or(name);
            is_space(space) && is_writer(writer) && FileId::parse(id).is_some()
        }
        [space, writer, name] => {
            is_space(space) && is_writer(writer) && SegmentName::parse(name).is_some()
        }
        // Accept an archive's constitutions and manifest too, because an unpacked archive can serve
        // as a bucket.
        [space, keys::ARCHIVE_CONSTITUTION] => is_space(space),
        [keys::ARCHIVE_MANIFEST] => true,
        _ => false,
    }
}

fn is_host_key(key: &str) -> bool {
    let Some((folder, name)) = split_listed_folder(key) else {
        let name = below(key, keys::HOST).and_then(|rest| rest.split('/').next());
        return name.is_some_and(|name| OTHER_HOST_NAMES.contains(&name));
    };
    match folder {
        SUBSCRIPTIONS_PREFIX | keys::FUNDS => parse_document_id(name).is_some(),
        keys::SPACE_METADATA | keys::PURGE => keys::parse_space_document(name).is_some(),
        keys::REFERENCE_REMINDERS => parse_reference_token(name).is_some(),
        keys::WRITERS => name.split_once('/').is_some_and(|(space, marker)| {
            ContentId::parse(space).is_ok() && keys::parse_writer_marker(marker).is_some()
        }),
        _ => is_revision_key(key),
    }
}

/// Splits `key` into the entry of [`LISTED_FOLDERS`] that contains it and the path inside that
/// folder.
fn split_listed_folder(key: &str) -> Option<(&'static str, &str)> {
    let mut folders = LISTED_FOLDERS.into_iter();
    folders.find_map(|folder| Some((folder, below(key, folder)?)))
}

/// Whether `name` is a valid object name except that its top folder was renamed or nested, as in
/// `files (1)/` or `files/files/` instead of `files/`. Copy tools create such folders when the
/// target already exists.
fn is_in_renamed_folder(name: &str) -> bool {
    let Some((first, rest)) = name.split_once('/') else {
        return false;
    };
    [keys::HOST, keys::FILES].into_iter().any(|folder| {
        let relative = match below(rest, folder) {
            Some(relative) if first == folder => relative,
            _ => rest,
        };
        let original = format!("{folder}/{relative}");
        let is_restored = folder == keys::FILES || split_listed_folder(&original).is_some();
        first.to_ascii_lowercase().contains(folder)
            && is_restored
            && possible_keys(&original).any(|key| is_in_layout(&key))
    })
}

/// Whether a lower-case object name is inside one of the host's folders and looks like a name that
/// the host writes.
fn resembles_layout(name: &str) -> bool {
    let in_space = below(name, keys::FILES).unwrap_or(name).split_once('/');
    let relative = match (split_listed_folder(name), in_space) {
        (Some((_, relative)), _) => relative,
        (None, Some((space, relative))) if resembles_hash(space) => relative,
        // One of the host's folders may have been renamed.
        (None, Some((keys::HOST, relative))) => return relative.split('/').any(resembles_id),
        _ => return false,
    };
    let file = file_name(relative);
    let has_extension = file
        .split('.')
        .skip(1)
        .any(|extension| EXTENSIONS.iter().any(|known| extension.starts_with(known)));
    // In the subfolder of one host record or store writer, the host's file names need not contain
    // an id. There, a name looks like the host's if it has a known extension, or no extension, as
    // is the case for ledger entries and stored files.
    let is_nested = relative.contains('/');
    resembles_id(file) || (is_nested && (has_extension || !file.contains('.')))
}

/// Whether a lower-case name contains a hash or starts like a subscription id, with any kind of
/// escaping.
fn resembles_id(name: &str) -> bool {
    let mut words = name.split(|character: char| !character.is_ascii_alphanumeric());
    matches!(words.next(), Some("did" | "space")) || resembles_hash(name)
}

fn resembles_hash(name: &str) -> bool {
    let is_separator = |character: char| !character.is_ascii_alphanumeric() && character != '%';
    name.split(is_separator)
        .any(|word| word.len() >= MIN_ID_LENGTH)
}

fn file_name(name: &str) -> &str {
    name.rsplit_once('/').map_or(name, |(_, file)| file)
}
