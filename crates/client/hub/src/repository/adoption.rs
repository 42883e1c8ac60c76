//! Adoption, which matches files of an unknown version with the folder. A clone into an existing
//! directory and the repair of a lost index both need it. Equal files then need no transfer, the
//! folder's ignore rules apply to the other files, and leftovers of deleted and moved files are set
//! aside.
//!
//! While `.hub/adoption` exists, every recording and checkout first completes the adoption. Each
//! step can be repeated.

use anyhow::{Context, Result, ensure};
use clock::UnixTime;
use hub_core::{BlobId, Frontier, Kind, Tree};
use serde::{Deserialize, Serialize};

use super::location::Location;
use super::open::Repository;
use super::set_aside::{OldFiles, label};
use crate::fs::{self, StateError};
use crate::worktree::{
    IGNORE_FILE, LocalChanges, MAX_GIT_RULES, Omissions, Privacy, Reason, Target, has_rules,
    is_at_or_below, is_ignore_file,
};

const FILE: &str = "adoption";
const FORMAT: &str = "hub/adoption/1";

/// The journal of an unfinished adoption. Each change is saved before it is made, so that the
/// command that finishes the adoption can report all of them.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Adoption {
    /// Whether a clone has yet to download the history. A partial history makes old files look new.
    awaits_history: bool,
    /// The version that the files are matched with. It is empty until matching starts.
    version: Frontier,
    /// The subdirectory of `.hub/set-aside`.
    label: String,
    /// The new name of the directory's own `.hubignore`.
    own_rules: Option<String>,
    old_files: OldFiles,
}

impl Adoption {
    /// Schedules an adoption if a new clone's directory has files. The caller must hold the lock.
    pub(crate) fn schedule_for_clone(location: &Location) -> Result<()> {
        if location.known_space().is_some() || !has_files(location)? {
            return Ok(());
        }
        let adoption = Adoption {
            awaits_history: true,
            ..Adoption::default()
        };
        adoption.save(location)
    }

    /// Schedules an adoption, unless one is pending.
    pub(super) fn schedule(location: &Location) -> Result<()> {
        if Adoption::is_pending(location) || !has_files(location)? {
            return Ok(());
        }
        Adoption::default().save(location)
    }

    pub(crate) fn is_pending(location: &Location) -> bool {
        location.state_path(FILE).exists()
    }

    pub(super) fn remove(location: &Location) -> Result<()> {
        Ok(fs::remove(&location.state_path(FILE))?)
    }

    fn load(location: &Location) -> Result<Option<Adoption>> {
        match fs::read_state(&location.state_path(FILE), FORMAT) {
            Err(StateError::Damaged { .. }) => Ok(Some(Adoption::default())),
            loaded => Ok(loaded?),
        }
    }

    fn save(&self, location: &Location) -> Result<()> {
        Ok(fs::write_state(&location.state_path(FILE), FORMAT, self)?)
    }
}

impl Repository {
    /// Returns whether recordings and checkouts must wait until a clone has downloaded the history.
    pub(crate) fn awaits_history(&self) -> Result<bool> {
        Ok(Adoption::load(self.location())?.is_some_and(|adoption| adoption.awaits_history))
    }

    /// Notes that this device has read the whole history of a host or a mirror.
    pub(crate) fn note_history_received(&self) -> Result<()> {
        if self.awaits_history()? {
            Adoption::default().save(self.location())?;
        }
        Ok(())
    }

    /// Returns whether [`adopt_files`](Self::adopt_files) would have files to match with a version
    /// of the folder.
    pub(crate) fn needs_adoption(&self) -> Result<bool> {
        Ok(Adoption::is_pending(self.location())
            || (self.index.base().is_empty() && has_files(self.location())?))
    }

    /// Adopts the files if the folder has a version and none is checked out, as after the clone of
    /// a folder that was still empty. Call this before recording.
    pub(crate) fn adopt_files(&mut self) -> Result<()> {
        self.resume_checkout()?;
        if self.index.base().is_empty() && !self.store.head().is_empty() {
            Adoption::schedule(self.location())?;
        }
        self.finish_adoption()
    }

    /// Completes the pending adoption, if there is one.
    pub(crate) fn finish_adoption(&mut self) -> Result<()> {
        let Some(mut adoption) = Adoption::load(self.location())? else {
            return Ok(());
        };
        ensure!(
            !adoption.awaits_history,
            "the clone has not received the folder's history yet: run `hub sync`, or repeat the \
             `hub clone` command. If no host or mirror has the history any more, delete .hub/{FILE} to \
             continue without it"
        );
        if !self.store.head().is_empty() {
            self.match_files(&mut adoption).context(
                "cannot match this directory's files with the folder (fix the cause, and run `hub sync`)",
            )?;
        }
        if let Some(name) = &adoption.own_rules {
            self.notices().warn(format!(
                "kept this directory's own ignore rules as {name:?}, where they still apply"
            ));
        }
        adoption.old_files.report(&self.login, &adoption.label);
        Adoption::remove(self.location())
    }

    /// Sets aside the old files in each directory whose exclusion a checkout of `tree` is about to
    /// end. A clone into an old copy leaves those files alone, and the next recording would add
    /// them to the folder again.
    pub(super) fn set_old_files_aside(&self, tree: &Tree, omissions: &Omissions) -> Result<()> {
        let worktree = self.worktree();
        let ending: Vec<&str> = self
            .index
            .excluded()
            .filter(|path| !omissions.contains(path) && worktree.root().join(path).is_dir())
            .collect();
        if ending.is_empty() {
            return Ok(());
        }
        let index = self.index.without_exclusions();
        let mut found = OldFiles::find(&self.login, &index, &self.store, tree)?;
        found.retain(|path| {
            !omissions.contains(path) && ending.iter().any(|root| is_at_or_below(path, root))
        });
        let label = label("include");
        found.set_aside(worktree, &index, &label)?;
        for path in found.leftovers() {
            worktree.remove_empty_parents(&index, path);
        }
        found.report(&self.login, &label);
        // A power failure must not bring a leftover back once the index has lost the exclusion.
        Ok(worktree.flush()?)
    }

    /// Applies each `.gitignore` of `tree` whose path this directory's own file has taken.
    fn adopt_unwritten_rules(&mut self, tree: &Tree) -> Result<()> {
        let projection = tree.projection();
        let unwritten: Vec<(String, BlobId)> = self
            .index
            .unmaterialized()
            .filter(|(path, _)| is_ignore_file(path) && !has_rules(path))
            .filter_map(|(path, _)| Some((path, projection.get(path)?)))
            .filter(|(_, entry)| entry.kind == Kind::File && entry.blob != BlobId::EMPTY)
            .filter(|(_, entry)| self.store.blob_size(&entry.blob) <= Some(MAX_GIT_RULES))
            .map(|(path, entry)| (path.to_owned(), entry.blob))
            .collect();

        let mut files = Vec::new();
        for (path, blob) in unwritten {
            let mut content = Vec::new();
            self.read_blob(&blob, &mut content)?;
            files.push((path, content));
        }
        Ok(Privacy::load(self.worktree(), &self.index)?.adopt(&files)?)
    }

    fn match_files(&mut self, adoption: &mut Adoption) -> Result<()> {
        self.check_base()?;
        if adoption.version.is_empty() || !self.store.history().has_version(&adoption.version) {
            // Without those rules, the next recording would upload the files that they ignore.
            ensure!(
                self.missing_rules()?.is_empty(),
                "one of the folder's ignore files is not downloaded, and the device that changed it may have yet to upload it"
            );
            adoption.version = self.store.head().clone();
            adoption.label = label("clone");
            adoption.save(self.location())?;
        }
        let target = Target {
            version: adoption.version.clone(),
            pinned: false,
        };
        // Resuming a checkout would rename every file that differs from the folder's. The checkouts
        // of an adoption only create files, so they can start again instead.
        self.worktree().abandon_checkout(&self.index)?;
        self.apply(&target, LocalChanges::Keep)?;

        let has_own_rules = self
            .index
            .unmaterialized()
            .any(|outdated| outdated == (IGNORE_FILE, Reason::Unrecorded));
        if has_own_rules {
            // A file named `.hubignore~SUFFIX` also supplies rules, so the rules of both files
            // apply.
            let root = self.location().root();
            let name = (UnixTime::now().seconds()..=u64::MAX)
                .map(|suffix| format!("{IGNORE_FILE}~{suffix}"))
                .find(|name| root.join(name).symlink_metadata().is_err())
                .context("no name is free for this directory's own ignore rules")?;
            adoption.own_rules = Some(name.clone());
            adoption.save(self.location())?;
            fs::rename(&root.join(IGNORE_FILE), &root.join(name))?;
            self.apply(&target, LocalChanges::Keep)?;
        }

        let tree = self.base_tree()?;
        self.adopt_unwritten_rules(&tree)?;
        let found = OldFiles::find(&self.login, &self.index, &self.store, &tree)?;
        adoption.old_files.extend(&found);
        adoption.save(self.location())?;
        found.set_aside(self.worktree(), &self.index, &adoption.label)?;
        for path in adoption.old_files.leftovers() {
            self.worktree().remove_empty_parents(&self.index, path);
        }
        if adoption.old_files.leftovers().next().is_some() {
            self.apply(&target, LocalChanges::Keep)?;
        }
        // A power failure must not bring a leftover back once the journal is gone.
        Ok(self.worktree().flush()?)
    }
}

/// Returns whether the working directory contains anything besides `.hub`.
fn has_files(location: &Location) -> Result<bool> {
    Ok(location.root().read_dir()?.nth(1).is_some())
}

#[test]
fn stored_bytes_are_unchanged() {
    use crate::fs::stored_samples::assert_unchanged;
    assert_unchanged::<Adoption>(FORMAT);
}
