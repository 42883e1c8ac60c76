//! The names of the markers that office programs put beside an open document.

use std::fs;
use std::path::Path;

use super::names::{join, split};

/// The start of the markers of Microsoft Office.
pub(super) const WORD_PREFIX: &str = "~$";

/// Returns what can follow [`WORD_PREFIX`] in the marker of the document `name`. Word leaves out up
/// to two characters, so a marker can fit several documents.
fn word_endings(name: &str) -> impl Iterator<Item = &str> {
    let endings = name.char_indices().take(3).map(|(at, _)| &name[at..]);
    endings.take_while(|ending| !name.starts_with(WORD_PREFIX) && !ending.starts_with('.'))
}

/// Returns the paths that Microsoft Office can give to the marker of `document`.
pub(super) fn word_markers(document: &str) -> impl Iterator<Item = String> {
    let (parent, name) = split(document);
    word_endings(name).map(move |ending| join(parent, &[WORD_PREFIX, ending].concat()))
}

/// Returns the files beside `document` that can be its marker.
pub(super) fn markers_of(root: &Path, document: &str) -> impl Iterator<Item = String> {
    let (parent, name) = split(document);
    let libreoffice = join(parent, &format!(".~lock.{name}#"));
    let markers = [libreoffice].into_iter().chain(word_markers(document));
    markers.filter(|marker| root.join(marker).is_file())
}

/// Returns the files beside `marker` to which it can belong, if it has the name of one of Word's.
pub(super) fn word_documents(root: &Path, marker: &str) -> impl Iterator<Item = String> {
    let (parent, name) = split(marker);
    let ending = name.strip_prefix(WORD_PREFIX);
    let children = ending.and_then(|_| fs::read_dir(root.join(parent)).ok());
    let children = children.into_iter().flatten().flatten();
    let names = children.filter_map(|child| child.file_name().into_string().ok());
    names
        .filter(move |name| word_endings(name).any(|own| Some(own) == ending))
        .map(move |name| join(parent, &name))
        .filter(|path| root.join(path).is_file())
}
