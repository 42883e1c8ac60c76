//! A device's list of extra mirrors, and when each was last complete.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use clock::UnixTime;
use minca_record::content_id::ContentId;
use minca_record::json::{Object, Value};

use super::FolderError;
use super::data_folder::resolve;
use super::entry::string_list;
use super::state::{read_parsed, write, writer_id_at};
use crate::replica::mirrors::{answers, check_answers, examine, unmarked};
use crate::storage::StorageError;
use crate::storage::directory::Directory;
use crate::storage::registry::parse_object;

const FILE_NAME: &str = "mirrors.json";

/// One of a device's extra mirrors.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedMirror {
    /// The mirror's directory.
    pub path: PathBuf,
    /// The latest time of which the mirror is known to have every version and file of every space.
    pub complete_at: Option<UnixTime>,
    /// The same for each space, including the account registry. A space that has never been
    /// complete has `None`.
    pub spaces: BTreeMap<ContentId, Option<UnixTime>>,
    /// The spaces of which the mirror gets no new versions, because this device has lost access.
    pub closed: BTreeSet<ContentId>,
}

impl ListedMirror {
    pub(super) fn new(path: PathBuf) -> ListedMirror {
        ListedMirror {
            path,
            complete_at: None,
            spaces: BTreeMap::new(),
            closed: BTreeSet::new(),
        }
    }

    /// Records that the mirror had the `complete` ones among the device's `spaces` at `time`.
    pub(crate) fn record_check(
        &mut self,
        spaces: &[ContentId],
        complete: &[ContentId],
        time: UnixTime,
    ) {
        let with_time = |space: &ContentId| {
            let earlier = self.spaces.get(space).copied().flatten();
            (*space, complete.contains(space).then_some(time).or(earlier))
        };
        self.spaces = spaces.iter().map(with_time).collect();
        let oldest = self.spaces.values().min().copied().flatten();
        self.complete_at = oldest.or(self.complete_at);
    }

    /// Records whether each of the `checked` spaces is closed to this device.
    pub(crate) fn record_closed(&mut self, checked: &BTreeMap<ContentId, bool>) {
        let is_closed = |space: &ContentId| {
            let found = checked.get(space).copied();
            found.unwrap_or_else(|| self.closed.contains(space))
        };
        self.closed = self.spaces.keys().copied().filter(is_closed).collect();
    }
}

/// Checks that a mirror's path is not a URL or an rclone remote, and that its file system answers
/// within 30 s. The prefix `./` allows a name with a colon.
///
/// # Errors
/// [`FolderError::SshMirror`] or [`FolderError::RemoteMirror`] if the path's first component
/// contains a colon, or [`FolderError::Storage`].
pub fn check_mirror_is_local(path: &Path) -> Result<(), FolderError> {
    let first = path.iter().next().unwrap_or_default().to_string_lossy();
    match first.split_once(':') {
        None => Ok(check_answers(path)?),
        Some(("ssh" | "sftp" | "scp", _)) => Err(FolderError::SshMirror),
        Some((login, _)) if login.contains('@') => Err(FolderError::SshMirror),
        Some(_) => Err(FolderError::RemoteMirror),
    }
}

/// Returns the path under which the list would have the mirror at `path`. Symbolic links stay
/// unresolved if the mirror does not answer.
pub(super) fn listed_path(path: &Path) -> Result<PathBuf, StorageError> {
    let mut plain = PathBuf::new();
    for component in std::path::absolute(path)
        .map_err(StorageError::at(path))?
        .components()
    {
        match component {
            Component::ParentDir => _ = plain.pop(),
            other => plain.push(other),
        }
    }
    if !answers(&plain) {
        return Ok(plain);
    }
    let path = path.to_owned();
    examine(&plain, move |_| resolve(&path)).unwrap_or(Ok(plain))
}

/// Reads the list in an account's state directory. This needs no lock, because the file is replaced
/// atomically.
pub(super) fn load(state: &Path) -> Result<Vec<ListedMirror>, StorageError> {
    let remedy = "delete it and add the mirrors again";
    let list = read_parsed(&state.join(FILE_NAME), remedy, parse_object)?.unwrap_or_default();
    let of_mirror = |field: &str, path: &str| list.get(field)?.as_object()?.get(path);
    let mut mirrors = Vec::new();
    for path in string_list(list.get("mirrors")) {
        let spaces = of_mirror("spaces", &path).and_then(Value::as_object);
        let spaces = spaces.into_iter().flat_map(Object::iter);
        let spaces = spaces.filter_map(|(space, time)| {
            Some((ContentId::parse(space.as_str()?).ok()?, parse_time(time)))
        });
        let closed = string_list(of_mirror("closed", &path)).into_iter();
        mirrors.push(ListedMirror {
            closed: closed.filter_map(|id| ContentId::parse(&id).ok()).collect(),
            complete_at: of_mirror("completeAt", &path).and_then(parse_time),
            spaces: spaces.collect(),
            path: path.into(),
        });
    }
    Ok(mirrors)
}

/// Saves the list. The paths must be valid UTF-8.
pub(super) fn save(state: &Path, mirrors: &[ListedMirror]) -> Result<(), StorageError> {
    let mut paths = Vec::new();
    let mut times = Object::default();
    let mut spaces = Object::default();
    let mut closed = Object::default();
    for mirror in mirrors {
        let path = mirror.path.to_str().unwrap_or_default();
        paths.push(path);
        times.insert(path, format_time(mirror.complete_at));
        let fields = mirror.spaces.iter();
        let fields = fields.map(|(space, time)| (space.to_string(), format_time(*time)));
        spaces.insert(path, fields.collect::<Object>());
        closed.insert(
            path,
            Value::array(mirror.closed.iter().map(ToString::to_string)),
        );
    }
    let list = Object::from([
        ("mirrors", Value::array(paths)),
        ("completeAt", times.into()),
        ("spaces", spaces.into()),
        ("closed", closed.into()),
    ]);
    write(&state.join(FILE_NAME), &list.canonical())
}

fn parse_time(time: &Value) -> Option<UnixTime> {
    time.as_str()?.parse().ok().map(UnixTime::from_milliseconds)
}

fn format_time(time: Option<UnixTime>) -> Value {
    time.map_or(Value::Null, |time| time.milliseconds().to_string().into())
}

/// Adds up the files in the mirror at `path` that the device with the state directory `state` has
/// not written under its current store writer ids. A directory that cannot be read counts as empty.
pub(super) fn foreign_bytes(state: &Path, path: &Path) -> u64 {
    let subdirectories = |directory: &Directory| directory.subdirectories().unwrap_or_default();
    if !answers(path) {
        return 0;
    }

    let root = unmarked(path);
    let mut total = 0;
    for parent in [root.join("files"), root] {
        for space in subdirectories(&parent) {
            let Ok(id) = ContentId::parse(&space) else {
                continue;
            };
            let own = writer_id_at(state, id);
            let writers = parent.join(space);
            for writer in subdirectories(&writers) {
                if Some(&writer) != own.as_ref() {
                    total += writers.join(writer).total_bytes().unwrap_or(0);
                }
            }
        }
    }
    total
}
