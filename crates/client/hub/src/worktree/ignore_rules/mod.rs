//! `.hubignore` and the default ignore rules (hub §1.6).

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use hub_core::BlobId;
use ignore::Match;
use ignore::gitignore::{Gitignore, GitignoreBuilder};

use super::Index;
use super::directory::open_regular;
use super::names::{ancestors, join, split};

/// The name of the file, in the root, that has the ignore rules.
pub const FILE_NAME: &str = ".hubignore";
const DEFAULTS: [&str; 14] = [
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
    // Browsers use these suffixes for downloads in progress. The list in hub §1.6 does not include them.
    "*.part",
    "*.crdownload",
    // Not in hub §1.6. `.git` is a reserved name and never synced. Ignoring it keeps `hub status` from
    // listing it as skipped.
    ".git",
];
const MAX_EMACS_LOCK: u64 = 256;
/// The size limit of `.hubignore`, in bytes.
pub(super) const MAX_RULES: u64 = 64 * 1024;
/// The maximum age of an editor's temporary copy that counts as a save in progress. An older copy is
/// treated as a leftover.
const MAX_SAVE_SECONDS: u64 = 2;

/// The source of the rule that ignores a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    Default,
    User,
    /// No rule matches the path any more, but it stays ignored. See [`Index::withheld`].
    Former,
}

pub(super) struct IgnoreRules<'a> {
    root: &'a Path,
    /// `None` if `.hubignore` is unreadable, too large or too complex.
    patterns: Option<Gitignore>,
    withheld: &'a [String],
}

impl<'a> IgnoreRules<'a> {
    pub(super) fn load(root: &'a Path, index: &'a Index) -> Self {
        let file = root.join(FILE_NAME);
        let bytes = match read(&file, MAX_RULES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound || file.is_dir() => {
                Some(Vec::new())
            }
            result => result.ok(),
        };
        // Detect a local edit of `.hubignore`. An empty file does not count as edited, because an editor
        // may have truncated it in the middle of a save.
        let edited = bytes.as_ref().is_some_and(|bytes| {
            !bytes.is_empty() && index.blob_at(FILE_NAME) != Some(BlobId::of(bytes))
        });
        let text = bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        Self {
            root,
            patterns: text.and_then(|text| patterns(&(text + &colliding_rules(root)))),
            withheld: if edited { &[] } else { &index.withheld },
        }
    }

    /// Returns whether `.hubignore` could be read and compiled. If not, every path except `.hubignore` is
    /// ignored. The scan continues in that case, because changes can be recorded only after a successful
    /// scan, and the user must be able to record a corrected `.hubignore`.
    pub(super) fn are_usable(&self) -> bool {
        self.patterns.is_some()
    }

    /// Returns the kind of rule that ignores `path`, or `None` if no rule does. The caller must check
    /// separately whether a parent directory is ignored.
    pub(super) fn rule(&self, path: &str, is_directory: bool) -> Option<Rule> {
        let Some(patterns) = &self.patterns else {
            return (path != FILE_NAME).then_some(Rule::User);
        };
        match patterns.matched(path, is_directory) {
            Match::Ignore(glob) if glob.from().is_some() => Some(Rule::User),
            _ if self.is_withheld(path) => Some(Rule::Former),
            Match::Ignore(_) => Some(Rule::Default),
            Match::None if !is_directory && self.is_editor_file(path) => Some(Rule::Default),
            Match::None | Match::Whitelist(_) => None,
        }
    }

    /// Whether `.hubignore` has ignored `path` at any time since the user last edited that file on this
    /// device. Such a path stays ignored even if no rule matches it now.
    pub(super) fn is_withheld(&self, path: &str) -> bool {
        self.withheld
            .binary_search_by(|withheld| withheld.as_str().cmp(path))
            .is_ok()
    }

    /// Whether a rule ignores `path` or one of its ancestors.
    pub(super) fn ignores(&self, path: &str, is_directory: bool) -> bool {
        ancestors(path).any(|at| self.rule(at, at != path || is_directory).is_some())
    }

    /// Returns whether `path` is an editor's temporary file. The name alone does not decide this, because a
    /// user's own file may have such a name. Depending on the name, this function also checks the file's
    /// size or content, or that the original file being edited exists.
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
                    || read(&self.root.join(path), MAX_EMACS_LOCK).is_ok_and(|bytes| {
                        bytes.contains(&b'@')
                            && String::from_utf8_lossy(&bytes).lines().count() == 1
                    })
            })
    }
}

/// Whether an editor seems to be saving `path`: the file is missing, and a temporary copy of it has just
/// been created or changed.
pub(super) fn is_being_saved(root: &Path, path: &str) -> bool {
    let metadata = |suffix: &str| fs::symlink_metadata(root.join([path, suffix].concat()));
    let now = UNIX_EPOCH.elapsed().map_or(0, |time| time.as_secs() as i64);
    metadata("").is_err()
        && ["~", "___jb_old___", "___jb_tmp___"]
            .into_iter()
            .flat_map(metadata)
            .any(|copy| copy.ctime().abs_diff(now) <= MAX_SAVE_SECONDS)
}

/// Returns the rules in the files named `.hubignore~SUFFIX`, except negated rules (`!`). Such a file
/// appears when two synced files are both named `.hubignore`, and one of them gets a suffix.
fn colliding_rules(root: &Path) -> String {
    let prefix = format!("{FILE_NAME}~");
    let names = fs::read_dir(root)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.file_name());
    let mut rules = String::new();
    // Skip `.hubignore~` itself, which is an editor's backup.
    for name in names.filter(|name| {
        name.len() > prefix.len() && name.as_encoded_bytes().starts_with(prefix.as_bytes())
    }) {
        let bytes = read(&root.join(name), MAX_RULES).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        rules.extend(
            text.lines()
                .filter(|line| !line.starts_with('!'))
                .flat_map(|line| ["\n", line]),
        );
    }
    rules
}

fn patterns(text: &str) -> Option<Gitignore> {
    let mut builder = GitignoreBuilder::new(".");
    for line in DEFAULTS {
        builder.add_line(None, line).ok()?;
    }
    for line in text.trim_start_matches('\u{feff}').lines() {
        // As in git, a malformed pattern matches nothing.
        builder.add_line(Some(FILE_NAME.into()), line).ok();
    }
    builder.build().ok()
}

/// Reads a regular file of at most `limit` bytes.
fn read(path: &Path, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if open_regular(path)?
        .take(limit + 1)
        .read_to_end(&mut bytes)? as u64
        > limit
    {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(bytes)
}
