//! `.hubignore` and the default ignore rules (hub §1.6).

use std::fs;
use std::io::{self, Read};
use std::path::Path;

use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::directory::open_regular;
use super::names::{join, split};
use super::{BoxError, Error};

const FILE_NAME: &str = ".hubignore";
const DEFAULTS: [&str; 12] = [
    "*.swp",
    "*.swo",
    "*.swn",
    "*.swx",
    "*___jb_tmp___",
    "*___jb_old___",
    ".~lock.*#",
    ".goutputstream-*",
    ".DS_Store",
    "Thumbs.db",
    "desktop.ini",
    // Not in hub §1.6. The name is reserved; this keeps it out of the skipped paths in `status`.
    ".git",
];
const MAX_EMACS_LOCK: u64 = 256;

/// The source of the rule that ignores a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Default,
    User,
}

pub(super) struct IgnoreRules<'a> {
    root: &'a Path,
    patterns: Gitignore,
}

impl<'a> IgnoreRules<'a> {
    /// Fails if `.hubignore` is unreadable, since a record would otherwise publish the files that it lists.
    pub(super) fn load(root: &'a Path) -> Result<Self, Error> {
        let patterns = patterns(&root.join(FILE_NAME)).map_err(Error::IgnoreRules)?;
        Ok(Self { root, patterns })
    }

    /// The rule that ignores `path` itself. The caller checks its ancestors.
    pub(super) fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        match self.patterns.matched(path, is_directory) {
            Match::Ignore(glob) if glob.from().is_some() => Some(Rule::User),
            Match::Ignore(_) => Some(Rule::Default),
            Match::None if !is_directory && self.is_editor_file(path) => Some(Rule::Default),
            Match::None | Match::Whitelist(_) => None,
        }
    }

    /// The conditional defaults: editors use these names, but so may real files.
    fn is_editor_file(&self, path: &str) -> bool {
        let (parent, name) = split(path);
        let metadata = |path: &str| fs::symlink_metadata(self.root.join(path));
        if name == "4913" {
            return metadata(path).is_ok_and(|file| file.is_file() && file.len() == 0);
        }
        let original = name
            .strip_suffix('~')
            .or_else(|| name.strip_prefix('#')?.strip_suffix('#'));
        if original.is_some_and(|name| !name.is_empty() && metadata(&join(parent, name)).is_ok()) {
            return true;
        }
        name.starts_with(".#")
            && metadata(path).is_ok_and(|file| {
                file.is_symlink()
                    || (file.is_file()
                        && file.len() <= MAX_EMACS_LOCK
                        && read_text(&self.root.join(path))
                            .is_ok_and(|text| text.contains('@') && text.lines().count() == 1))
            })
    }
}

/// Whether `path` is missing while an editor's temporary copy of it exists.
pub(super) fn is_being_saved(root: &Path, path: &str) -> bool {
    let exists = |suffix: &str| fs::symlink_metadata(root.join([path, suffix].concat())).is_ok();
    !exists("")
        && ["~", "___jb_old___", "___jb_tmp___"]
            .into_iter()
            .any(exists)
}

fn patterns(file: &Path) -> Result<Gitignore, BoxError> {
    let text = match read_text(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound || file.is_dir() => String::new(),
        result => result?,
    };
    let mut builder = GitignoreBuilder::new(".");
    for line in DEFAULTS {
        builder.add_line(None, line)?;
    }
    for line in text.trim_start_matches('\u{feff}').lines() {
        // As in git, a malformed pattern matches nothing. An error would stop every device that syncs the file.
        builder.add_line(Some(FILE_NAME.into()), line).ok();
    }
    Ok(builder.build()?)
}

fn read_text(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    open_regular(path)?.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
