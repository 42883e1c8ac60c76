//! A device's list of extra mirrors, and when each was last complete.

use std::path::{Path, PathBuf};

use clock::UnixTime;
use minca_record::json::{Object, Value};

use super::FolderError;
use super::entry::string_list;
use super::state::{read_parsed, write};
use crate::storage::StorageError;
use crate::storage::registry::parse_object;

const FILE_NAME: &str = "mirrors.json";

/// One of a device's extra mirrors.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedMirror {
    /// The mirror's directory.
    pub path: PathBuf,
    /// The start of the last sync after which the mirror had every version and file of every space.
    pub complete_at: Option<UnixTime>,
}

/// Checks that a mirror's path is not a URL or an rclone remote. The prefix `./` allows a name with a colon.
///
/// # Errors
/// [`FolderError::RemoteMirror`] if the path's first component contains a colon.
pub fn check_mirror_is_local(path: &Path) -> Result<(), FolderError> {
    let first = path.iter().next().unwrap_or_default();
    if first.as_encoded_bytes().contains(&b':') {
        return Err(FolderError::RemoteMirror);
    }
    Ok(())
}

/// Reads the list in an account's state directory. This needs no lock, because the file is replaced atomically.
pub(super) fn load(state: &Path) -> Result<Vec<ListedMirror>, StorageError> {
    let remedy = "delete it and add the mirrors again";
    let list = read_parsed(&state.join(FILE_NAME), remedy, parse_object)?.unwrap_or_default();
    let times = list.get("completeAt").and_then(Value::as_object);
    let mut mirrors = Vec::new();
    for path in string_list(list.get("mirrors")) {
        let time = times.and_then(|times| times.str_member(&path)?.parse().ok());
        mirrors.push(ListedMirror {
            path: path.into(),
            complete_at: time.map(UnixTime::from_milliseconds),
        });
    }
    Ok(mirrors)
}

/// Saves the list. The paths must be valid UTF-8.
pub(super) fn save(state: &Path, mirrors: &[ListedMirror]) -> Result<(), StorageError> {
    let mut times = Object::default();
    for mirror in mirrors {
        if let (Some(path), Some(time)) = (mirror.path.to_str(), mirror.complete_at) {
            times.insert(path, time.milliseconds().to_string());
        }
    }
    let paths = Value::array(mirrors.iter().filter_map(|mirror| mirror.path.to_str()));
    let list = Object::from([("mirrors", paths), ("completeAt", times.into())]);
    write(&state.join(FILE_NAME), &list.canonical())
}
