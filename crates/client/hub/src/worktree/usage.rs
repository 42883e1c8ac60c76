//! Decides whether a file is in use: open for writing, locked, or marked by an office program. A
//! checkout leaves such a file alone, so the program's next save is concurrent with what waits.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use clock::UnixTime;

use super::Worktree;
use super::directory::Cursor;
use super::markers::{markers_of, word_documents};
use super::names::split;
use super::writers::OpenFiles;
use crate::fs::{read_cache, update_cache};

const MARKERS: &str = "markers";
const MARKERS_FORMAT: &str = "hub/markers/2";
/// The time, in seconds, for which a marker counts while no program has its document open.
const MARKER_WAIT: u64 = 60;

/// For each marker and its document: until when the document may have been open, in seconds since the
/// epoch, and whether it was closed then.
type Signs = BTreeMap<(String, String), (u64, bool)>;

/// The use of files by other programs. Their open files are listed once, when they are first needed.
/// Dropping this saves what it has seen of the marked documents.
pub(super) struct Usage<'a> {
    pub(super) worktree: &'a Worktree,
    writers: OnceCell<OpenFiles>,
    readers: OnceCell<OpenFiles>,
    /// `None` until there is a marker.
    signs: Option<Signs>,
}

impl<'a> Usage<'a> {
    pub(super) fn new(worktree: &'a Worktree) -> Self {
        Usage {
            worktree,
            writers: OnceCell::new(),
            readers: OnceCell::new(),
            signs: None,
        }
    }

    pub(super) fn is_in_use(&mut self, cursor: &mut Cursor, path: &str) -> bool {
        self.is_marked(cursor, path) || self.is_held(cursor, path)
    }

    fn is_held(&self, cursor: &mut Cursor, path: &str) -> bool {
        let writers = self.writers.get_or_init(OpenFiles::writers);
        cursor.is_locked(path)
            || cursor
                .metadata(path)
                .is_ok_and(|file| writers.contains(&file))
    }

    fn is_open(&self, cursor: &mut Cursor, path: &str) -> bool {
        let is_read = |file| self.readers.get_or_init(OpenFiles::readers).contains(&file);
        cursor.metadata(path).is_ok_and(is_read) || self.is_held(cursor, path)
    }

    /// Whether `path` has a marker, and may have been open within [`MARKER_WAIT`]. A marker that fits
    /// several documents belongs to the open ones, or else to all of them.
    pub(super) fn is_marked(&mut self, cursor: &mut Cursor, path: &str) -> bool {
        let root = self.worktree.root();
        let mut is_marked = false;
        for marker in markers_of(root, path) {
            let is_open = self.is_open(cursor, path);
            if is_open || !word_documents(root, &marker).any(|other| self.is_open(cursor, &other)) {
                is_marked |= self.observe(marker, path, is_open);
            }
        }
        is_marked
    }

    /// Notes whether `document` is open now, and returns whether its `marker` still counts.
    fn observe(&mut self, marker: String, document: &str, is_open: bool) -> bool {
        let worktree = self.worktree;
        let now = UnixTime::now().seconds();
        let modified = |path: &str| {
            let time = worktree
                .root()
                .join(path)
                .metadata()
                .map_or(0, |file| file.mtime());
            let time = u64::try_from(time).unwrap_or(0);
            if time > now + MARKER_WAIT { 0 } else { time }
        };
        let read = || read_cache(&worktree.state_path(MARKERS), MARKERS_FORMAT);
        let signs = self.signs.get_or_insert_with(read);
        let marked_at = modified(&marker);
        let (until, is_closed) = signs.entry((marker, document.to_owned())).or_default();

        // A save closes the document and writes a file beside it. Other changes of the directory
        // must not prolong the wait, so it counts only once after each sign of the program.
        if !*is_closed || marked_at > *until {
            *until = marked_at.max(modified(split(document).0)).max(*until);
        }
        *is_closed = !is_open;
        // Rounding spares most writes of the cache.
        let latest = now.next_multiple_of(5);
        *until = latest.min(if is_open { latest } else { *until });
        now <= *until + MARKER_WAIT
    }
}

impl Drop for Usage<'_> {
    fn drop(&mut self) {
        if let Some(signs) = &mut self.signs {
            signs.retain(|(marker, _), _| self.worktree.root().join(marker).exists());
            update_cache(&self.worktree.state_path(MARKERS), MARKERS_FORMAT, signs).ok();
        }
    }
}

impl Worktree {
    /// Returns the path of a marker that LibreOffice or Microsoft Office has put beside `path`.
    pub fn marker_of(&self, path: &str) -> Option<String> {
        markers_of(self.root(), path).next()
    }

    /// Returns how many of the files at `paths` are in use.
    pub fn count_in_use(&self, paths: &[&str]) -> usize {
        let mut usage = Usage::new(self);
        Cursor::new(self.root()).map_or(0, |mut cursor| {
            let is_in_use = |path: &&&str| usage.is_in_use(&mut cursor, path);
            paths.iter().filter(is_in_use).count()
        })
    }
}
