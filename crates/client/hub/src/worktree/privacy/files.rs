//! Finds and reads the ignore files.
//!
//! A file is named by its path from the root, which starts with `../` for a parent's file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io};

use super::lines::{ignores_all_in, lines_below, patterns_in, retain_rules};
use super::patterns::{Patterns, ignores_directory};
use crate::worktree::files::read_regular;
use crate::worktree::names::{IGNORE_FILE, ancestors, split};

/// The name of git's ignore files.
pub(super) const GIT_FILE_NAME: &str = ".gitignore";
/// The name of a repository's own ignore file, even if git keeps that file elsewhere.
const EXCLUDE_FILE_NAME: &str = ".git/info/exclude";
/// Stands for the user's [global excludes](super::excludes), even if there is no `.git`.
pub(super) const GLOBAL_FILE_NAME: &str = ".git/global";
/// The size limit of `.hubignore`, in bytes.
pub const MAX_RULES: u64 = 64 * 1024;
/// The size limit of a `.gitignore`, in bytes.
pub const MAX_GIT_RULES: u64 = 1024 * 1024;

/// The lines of each ignore file that has any. The files of one directory sort by precedence.
pub(super) type Texts = BTreeMap<String, String>;
pub(super) type Reading = (String, Result<String, Flaw>);

/// Why an ignore file cannot be read as it was meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// It is no regular file, or the system refused to read it.
    #[error("it is not a readable, regular file")]
    Unreadable,
    /// It exceeds this number of bytes.
    #[error("it has over {0} bytes")]
    TooLarge(u64),
    /// Its patterns cannot be compiled.
    #[error("its patterns are too complex")]
    TooComplex,
    /// It has a NUL byte, as UTF-16 does.
    #[error("it has a NUL byte (save it as UTF-8)")]
    NulByte,
    /// It has carriage returns and no line feed.
    #[error("its lines end with CR (save it with LF or CRLF)")]
    CarriageReturns,
    /// git has failed, and has not answered before.
    #[error(
        "git fails to name the global excludes that go with it (try `git config core.excludesFile` there)"
    )]
    Unlocated,
    /// Its new version waits for a rename.
    #[error("its new version waits for the rename of its directory (see `hub status`)")]
    Postponed,
}

/// Returns whether the file at `path` supplies hub's own rules: `.hubignore` or a file whose name
/// has collided with it.
pub fn has_rules(path: &str) -> bool {
    // `.hubignore~` itself is an editor's backup.
    let is_collision =
        |suffix: &str| suffix.len() > 1 && suffix.starts_with('~') && !suffix.contains('/');
    let suffix = path.strip_prefix(IGNORE_FILE);
    suffix.is_some_and(|suffix| suffix.is_empty() || is_collision(suffix))
}

/// Returns whether the file at `path` supplies hub's rules or git's.
pub fn is_ignore_file(path: &str) -> bool {
    has_rules(path) || split(path).1 == GIT_FILE_NAME
}

/// Returns whether `file` is of a kind that hub never syncs.
pub fn is_local_ignore_file(file: &str) -> bool {
    file.starts_with("../") || file.ends_with(EXCLUDE_FILE_NAME) || file.ends_with(GLOBAL_FILE_NAME)
}

/// Returns the `.gitignore` of the directory from which `file` applies, if `file` stands for global
/// excludes.
pub(super) fn anchor_of(file: &str) -> Option<String> {
    Some([file.strip_suffix(GLOBAL_FILE_NAME)?, GIT_FILE_NAME].concat())
}

/// Returns the directory to which the lines of `file` are relative, once they are read.
pub(super) fn directory_of(file: &str) -> &str {
    if file.starts_with("../") {
        return "";
    }
    let top = file.strip_suffix(EXCLUDE_FILE_NAME);
    match top.or(file.strip_suffix(GLOBAL_FILE_NAME)) {
        Some(directory) => directory.trim_end_matches('/'),
        None => split(file).0,
    }
}

/// Reads git's ignore files in `directory`, strongest first, apart from the global excludes.
pub(super) fn read_git(directory: &Path) -> [(&'static str, Result<String, Flaw>); 2] {
    [
        (GIT_FILE_NAME, Some(directory.join(GIT_FILE_NAME))),
        (EXCLUDE_FILE_NAME, exclude_file(directory)),
    ]
    .map(|(name, file)| (name, read_git_file(file)))
}

/// The file may be a symlink, as it often is among dotfiles.
pub(super) fn read_git_file(file: Option<PathBuf>) -> Result<String, Flaw> {
    // `/dev/null` is a common way to turn the global excludes off.
    let file = file.filter(|file| file.metadata().is_ok_and(|found| found.len() > 0));
    let file = file.and_then(|file| file.canonicalize().ok());
    let text = file.map_or(Ok(String::new()), |file| read(&file, MAX_GIT_RULES))?;
    Ok(with_literal_braces(&text))
}

/// Finds `info/exclude` of the repository whose top is `directory`. In a submodule or a linked
/// worktree, `.git` is a file that names the real directory.
pub(super) fn exclude_file(directory: &Path) -> Option<PathBuf> {
    let read_path = |file: &Path| read(file, MAX_RULES).ok();
    let mut git = directory.join(".git");
    if git.metadata().ok()?.is_file() {
        git = directory.join(read_path(&git)?.strip_prefix("gitdir:")?.trim());
        git.push(read_path(&git.join("commondir"))?.trim());
    }
    Some(git.join("info/exclude"))
}

/// Escapes the braces in `text`, which the matcher would take for alternatives, and git does not.
pub(super) fn with_literal_braces(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    let mut is_in_class = false;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            '[' => is_in_class = true,
            ']' | '\n' => is_in_class = false,
            '{' | '}' if !is_in_class => escaped.push('\\'),
            _ => {}
        }
        escaped.push(character);
        if character == '\\' {
            escaped.extend(characters.next());
        }
    }
    escaped
}

/// Returns the text of an ignore file, which is empty if the file is missing.
fn read(file: &Path, limit: u64) -> Result<String, Flaw> {
    let is_present = || file.symlink_metadata().is_ok_and(|found| !found.is_dir());
    let bytes = read_regular(file, limit).or_else(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => Err(Flaw::TooLarge(limit)),
        kind if kind != io::ErrorKind::NotFound && is_present() => Err(Flaw::Unreadable),
        _ => Ok(Vec::new()),
    })?;
    if bytes.contains(&0) {
        Err(Flaw::NulByte)
    } else if bytes.contains(&b'\r') && !bytes.contains(&b'\n') {
        Err(Flaw::CarriageReturns)
    } else {
        Ok(text_of(&bytes))
    }
}

pub(super) fn text_of(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.trim_start_matches('\u{feff}').to_owned()
}

/// Reads `.hubignore`, followed by the files named `.hubignore~SUFFIX` without their negations.
/// Such a file appears when two synced files are both named `.hubignore`, and one of them gets a
/// suffix. Returns the name of `.hubignore`, or of the file that has a flaw.
pub(super) fn read_own(root: &Path) -> Reading {
    let children = fs::read_dir(root).into_iter().flatten().flatten();
    let names = children.filter_map(|child| child.file_name().into_string().ok());
    let names = names.filter(|name| has_rules(name));
    let mut text = String::new();
    for name in BTreeSet::from_iter(names.chain([IGNORE_FILE.to_owned()])) {
        match read(&root.join(&name), MAX_RULES) {
            Ok(own) if name == IGNORE_FILE => text = own,
            Ok(other) => text.extend(patterns_in(&other).flat_map(|line| ["\n", line])),
            Err(flaw) => return (name, Err(flaw)),
        }
    }
    (IGNORE_FILE.to_owned(), Ok(without_leading_dots(&text)))
}

/// Replaces `./name` by `/name` in each line of `text`. In git, such a line matches nothing.
pub(super) fn without_leading_dots(text: &str) -> String {
    let lines = text.split_inclusive('\n').flat_map(|line| {
        let (sign, pattern) = line.split_at(usize::from(line.starts_with('!')));
        let is_dotted = pattern.starts_with("./");
        [sign, &pattern[usize::from(is_dotted)..]]
    });
    lines.collect()
}

/// Reads git's ignore files above `root`, up to the top of its repository, and makes their lines
/// relative to `root`. If they ignore `root` itself, the user has chosen to sync it all the same,
/// so the lines that would ignore all of it are dropped. `read_global` reads the global excludes
/// with a given name, which apply from a given directory.
pub(super) fn read_parents(
    root: &Path,
    folds_case: bool,
    mut read_global: impl FnMut(&str, &Path) -> Result<String, Flaw>,
) -> Vec<Reading> {
    let top = root.ancestors().position(|at| at.join(".git").exists());
    let parents = root.ancestors().enumerate().take(top.unwrap_or(0) + 1);

    let mut files = Vec::new();
    // For `root` and each directory above it, whether the nearest file that matches it ignores it.
    let mut is_ignored = BTreeMap::new();
    for (height, parent) in parents.skip(1) {
        let below = root.strip_prefix(parent).unwrap_or(root).to_string_lossy();
        let path = |name| "../".repeat(height) + name;
        let global = (
            GLOBAL_FILE_NAME,
            read_global(&path(GLOBAL_FILE_NAME), parent),
        );
        for (name, text) in read_git(parent).into_iter().chain([global]) {
            let text = text.and_then(|text| {
                let patterns = Patterns::compile(&text, folds_case).ok_or(Flaw::TooComplex)?;
                for (level, directory) in ancestors(&below).enumerate() {
                    let matched = patterns.matched(directory, true);
                    if !matched.is_none() {
                        is_ignored.entry(level).or_insert(matched.is_ignore());
                    }
                }
                Ok(text)
            });
            files.push((path(name), below.clone(), text));
        }
    }

    let is_root_ignored = is_ignored.into_values().any(|is_ignored| is_ignored);
    let files = files.into_iter().map(|(file, below, text)| {
        let covers_root = |pattern: &str| {
            ignores_all_in(pattern, &below, folds_case)
                || ancestors(&below).any(|at| ignores_directory(pattern, at, folds_case))
        };
        let stays = |pattern: &str| !(is_root_ignored && covers_root(pattern));
        let relative = |text: String| {
            let lines = lines_below(&retain_rules(&text, stays), "", &below, folds_case);
            if lines.is_empty() && !text.is_empty() {
                "\n".to_owned()
            } else {
                lines
            }
        };
        (file, text.map(relative))
    });
    files.collect()
}
