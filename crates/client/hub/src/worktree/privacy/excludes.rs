//! Decides where the user's global excludes apply, and remembers which files have them.
//!
//! They apply from the top of each repository. A project that hub has brought to this device has no
//! `.git`, so outside a repository they apply from the topmost directory with a `.gitignore`.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::files::{Flaw, GIT_FILE_NAME, GLOBAL_FILE_NAME, Texts, exclude_file, read_git_file};
use super::git::{self, Answer, NO_REPOSITORY};
use super::lines::patterns_in;
use super::{Privacy, RuleName};

/// A directory from which the global excludes apply.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Top {
    /// git also reads the repository's own configuration.
    Repository,
    /// Only the user's configuration counts.
    Project,
}

impl Top {
    /// Returns `None` unless `directory` is a top. A `.gitignore` above `root` makes none.
    pub(super) fn of(root: &Path, directory: &Path) -> Option<Top> {
        let git = directory.join(".git");
        if git.exists() {
            // git refuses a `.git` file that leads to no repository.
            let head = exclude_file(directory)
                .and_then(|file| Some(file.parent()?.with_file_name("HEAD")));
            let is_valid = git.is_dir() || head.is_some_and(|head| head.exists());
            return Some(if is_valid {
                Top::Repository
            } else {
                Top::Project
            });
        }

        let has_rules = |at: &Path| {
            let file = at.join(GIT_FILE_NAME).symlink_metadata();
            at.starts_with(root) && file.is_ok_and(|file| !file.is_dir())
        };
        let mut above = directory.ancestors().skip(1);
        let is_top =
            has_rules(directory) && !above.any(|at| has_rules(at) || at.join(".git").exists());
        is_top.then_some(Top::Project)
    }
}

/// When git is asked about a repository.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ask {
    /// Only if it has never answered for it. A save otherwise runs git once for each repository.
    Once,
    Again,
}

/// The files that hub last found. An empty path stands for none.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Excludes {
    /// `None` until git has answered.
    user: Option<OsString>,
    /// The files that differ from the user's, by the name of each repository's global excludes.
    repositories: BTreeMap<String, OsString>,
}

impl Excludes {
    /// Asks git for the user's file, and returns whether it has answered.
    pub(super) fn locate_users_file(&mut self) -> bool {
        let found = locate(NO_REPOSITORY.as_ref(), self.user.as_ref());
        found.map(|file| self.user = Some(file)).is_some()
    }

    /// Reads the global excludes called `name`, which apply from `directory`. At a top, they are
    /// never empty, so that an answer without rules is remembered too.
    pub(super) fn read(
        &mut self,
        name: &str,
        directory: &Path,
        top: Option<Top>,
        ask: Ask,
    ) -> Result<String, Flaw> {
        if top != Some(Top::Repository) {
            self.repositories.remove(name);
        }
        let Some(top) = top else {
            return Ok(String::new());
        };
        let has_answered = self.locate_users_file();
        let user = self.user.as_ref();
        let user = user.filter(|file| has_answered || directory.join(file).exists());
        let user = user.ok_or(Flaw::Unlocated)?;

        if top == Top::Repository {
            let last = self.repositories.get(name);
            if has_answered
                && (last.is_none() || ask == Ask::Again)
                && let Some(own) = locate(&directory.join(".git"), last)
            {
                let own = Some(own).filter(|own| own != user).unwrap_or_default();
                self.repositories.insert(name.to_owned(), own);
            } else if last.is_none() {
                return Err(Flaw::Unlocated);
            }
        }

        // A repository's own value only adds rules.
        let [users_file, own_file] = self.files(name, directory);
        let mut text = read_git_file(users_file)?;
        let own = read_git_file(own_file)?;
        if text.is_empty() {
            return Ok(own + "\n");
        }
        text.extend(patterns_in(&own).flat_map(|line| ["\n", line]));
        Ok(text)
    }

    /// Returns the user's file and the repository's.
    fn files(&self, name: &str, directory: &Path) -> [Option<PathBuf>; 2] {
        [self.user.as_ref(), self.repositories.get(name)].map(|file| {
            let file = file.filter(|file| !file.is_empty());
            file.map(|file| directory.join(file))
        })
    }

    /// Forgets the repositories that have gone.
    pub(super) fn retain(&mut self, texts: &Texts) {
        self.repositories.retain(|name, _| texts.contains_key(name));
    }
}

/// Returns the file that git names for `git_directory`, or `None` if git fails. A service may lack
/// the shell's `XDG_CONFIG_HOME`, so the `last` file stands in for a missing default.
fn locate(git_directory: &Path, last: Option<&OsString>) -> Option<OsString> {
    match git::excludes_file(git_directory) {
        Answer::Named(file) => Some(file.into()),
        Answer::Unset => {
            let default = git::default_file().map(OsString::from);
            Some(default.or(last.cloned()).unwrap_or_default())
        }
        Answer::Failed => None,
    }
}

impl Privacy<'_> {
    /// Whether `path` is ignored by the global excludes of a repository that names its own file.
    pub(in crate::worktree) fn depends_on_repository(
        &self,
        path: &str,
        is_directory: bool,
    ) -> bool {
        let repositories = &self.excludes.repositories;
        repositories.values().any(|file| !file.is_empty())
            && self
                .verdict(path, is_directory)
                .and_then(|verdict| repositories.get(&verdict.name.file))
                .is_some_and(|file| !file.is_empty())
    }

    /// Returns the path of the file that has `rule`, as the user would look for it.
    pub(in crate::worktree) fn source(&self, rule: &RuleName) -> String {
        let has_line = |text: String| text.lines().any(|line| line == rule.line);
        self.find_file(&rule.file, |text| text.is_ok_and(has_line))
    }

    /// Returns the path by which the user knows the ignore file `name`, which has `flaw`.
    pub(super) fn flawed_file(&self, name: &str, flaw: Flaw) -> String {
        match name.strip_suffix(GLOBAL_FILE_NAME) {
            Some(top) if flaw == Flaw::Unlocated => {
                let git = format!("{top}.git");
                if self.exists(&git) {
                    git
                } else {
                    [top, GIT_FILE_NAME].concat()
                }
            }
            _ => self.find_file(name, |text| text.is_err()),
        }
    }

    /// Returns `name`, unless it stands for global excludes. The result is then the one of their
    /// files whose text `is_meant` accepts.
    fn find_file(&self, name: &str, is_meant: impl Fn(Result<String, Flaw>) -> bool) -> String {
        let Some(top) = name.strip_suffix(GLOBAL_FILE_NAME) else {
            return name.to_owned();
        };
        let files = self.excludes.files(name, &self.worktree.root().join(top));
        let file = files
            .into_iter()
            .find(|file| file.is_some() && is_meant(read_git_file(file.clone())));
        let file = file.flatten().unwrap_or("core.excludesFile".into());
        file.display().to_string()
    }
}
