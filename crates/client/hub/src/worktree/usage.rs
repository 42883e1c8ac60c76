//! Decides whether a file is in use: open for writing, locked, or marked by an office program. A
//! checkout leaves such a file alone, so the program's next save is concurrent with what waits.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use clock::UnixTime;

use super::Worktree;
use super::directory::Cursor;
use super::names::{join, split};
use super::writers::OpenFiles;
use crate::fs::{read_cache, update_cache};

const MARKERS_FORMAT: &str = "hub/markers/1";
/// The time, in seconds, for which a marker counts while no program has its document open.
const MARKER_WAIT: u64 = 60;

/// The use of files by other programs. The writers are listed once, when they are first needed.
pub(super) struct Usage<'a> {
    pub(super) worktree: &'a Worktree,
    writers: OnceCell<OpenFiles>,
}

impl<'a> Usage<'a> {
    pub(super) fn new(worktree: &'a Worktree) -> Self {
        let writers = OnceCell::new();
        Usage { worktree, writers }
    }

    pub(super) fn is_in_use(&self, cursor: &mut Cursor, path: &str) -> bool {
        self.is_marked(cursor, path) || self.is_held(cursor, path)
    }

    fn is_held(&self, cursor: &mut Cursor, path: &str) -> bool {
        let writers = self.writers.get_or_init(OpenFiles::writers);
        cursor.is_locked(path)
            || cursor
                .metadata(path)
                .is_ok_and(|file| writers.contains(&file))
    }

    /// Whether `path` has a marker, and may have been open within [`MARKER_WAIT`].
    pub(super) fn is_marked(&self, cursor: &mut Cursor, path: &str) -> bool {
        let root = self.worktree.root();
        let Some(marker) = self.worktree.marker_of(path) else {
            return false;
        };
        let now = UnixTime::now().seconds();
        let modified = |path: &str| {
            let time = root.join(path).metadata().map_or(0, |file| file.mtime());
            let time = u64::try_from(time).unwrap_or(0);
            if time > now + MARKER_WAIT { 0 } else { time }
        };
        // For each marker: until when its document may have been open, and whether it was closed then.
        let file = self.worktree.state_path("markers");
        let mut known: BTreeMap<String, (u64, bool)> = read_cache(&file, MARKERS_FORMAT);
        known.retain(|marker, _| root.join(marker).exists());
        let marked_at = modified(&marker);
        let (until, is_closed) = known.entry(marker).or_default();

        // A save closes the document and writes a file beside it. Other changes of the directory
        // must not prolong the wait, so it counts only once after each sign of the program.
        if !*is_closed || marked_at > *until {
            *until = marked_at.max(modified(split(path).0)).max(*until);
        }
        let is_read = cursor
            .metadata(path)
            .is_ok_and(|at| OpenFiles::readers().contains(&at));
        *is_closed = !is_read && !self.is_held(cursor, path);
        // Rounding spares most writes of the cache.
        let latest = now.next_multiple_of(5);
        *until = latest.min(if *is_closed { *until } else { latest });
        let is_marked = now <= *until + MARKER_WAIT;
        update_cache(&file, MARKERS_FORMAT, &known).ok();
        is_marked
    }
}

impl Worktree {
    /// Returns the path of the marker that LibreOffice or Microsoft Office has put beside `path`.
    pub fn marker_of(&self, path: &str) -> Option<String> {
        let (parent, name) = split(path);
        // Word leaves out up to two characters of the name.
        let ends = name.char_indices().take(3).map(|(at, _)| &name[at..]);
        let names = [format!(".~lock.{name}#")].into_iter();
        let names = names.chain(ends.map(|end| format!("~${end}")));
        let mut markers = names.map(|name| join(parent, &name));
        markers.find(|marker| marker != path && self.root().join(marker).is_file())
    }

    /// Returns how many of the files at `paths` are in use.
    pub fn count_in_use(&self, paths: &[&str]) -> usize {
        let usage = Usage::new(self);
        Cursor::new(self.root()).map_or(0, |mut cursor| {
            let is_in_use = |path: &&&str| usage.is_in_use(&mut cursor, path);
            paths.iter().filter(is_in_use).count()
        })
    }
}
