//! Decides whether the mirrors are complete, and names what they lack.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clock::UnixTime;
use minca_record::content_id::ContentId;

use crate::account::Spaces;
use crate::replica::Replica;
use crate::reports::{IncompleteMirror, Result};

/// One check of the mirrors, to which each space is added after its sync.
pub(crate) struct MirrorCheck<'a> {
    spaces: &'a Spaces,
    started_at: UnixTime,
    /// Each mirror, with the spaces of which it has a complete and current copy.
    mirrors: Vec<(PathBuf, Vec<ContentId>)>,
    incomplete: Vec<IncompleteMirror>,
    /// For each added space, whether it is closed to this device.
    closed: BTreeMap<ContentId, bool>,
}

impl<'a> MirrorCheck<'a> {
    pub(crate) fn start(spaces: &'a Spaces) -> Result<MirrorCheck<'a>> {
        let paths = spaces.folder().account_mirrors()?.into_iter();
        Ok(MirrorCheck {
            spaces,
            started_at: UnixTime::now(),
            mirrors: paths.map(|path| (path, Vec::new())).collect(),
            incomplete: Vec::new(),
            closed: BTreeMap::new(),
        })
    }

    /// Returns an empty check of the same mirrors, for one attempt to sync a space.
    pub(crate) fn branch(&self) -> MirrorCheck<'a> {
        let paths = self.mirrors.iter().map(|(path, _)| path.clone());
        MirrorCheck {
            spaces: self.spaces,
            started_at: self.started_at,
            mirrors: paths.map(|path| (path, Vec::new())).collect(),
            incomplete: Vec::new(),
            closed: BTreeMap::new(),
        }
    }

    /// Adds the findings of a [`branch`](MirrorCheck::branch).
    pub(crate) fn merge(&mut self, branch: MirrorCheck<'_>) {
        for ((_, complete), (_, added)) in self.mirrors.iter_mut().zip(branch.mirrors) {
            complete.extend(added);
        }
        self.closed.extend(branch.closed);
        for found in branch.incomplete {
            self.add_incomplete(found);
        }
    }

    /// An absent mirror is reported only once.
    fn add_incomplete(&mut self, found: IncompleteMirror) {
        let is_known_absent =
            |known: &IncompleteMirror| known.path == found.path && known.is_absent();
        if !self.incomplete.iter().any(is_known_absent) {
            self.incomplete.push(found);
        }
    }

    pub(crate) fn has_mirrors(&self) -> bool {
        !self.mirrors.is_empty()
    }

    /// Adds a replica that has just synced its mirrors. `is_current` is false if it could not reach
    /// its hosts. If it `has_lost_access`, the mirrors need not have the files that it lacks.
    pub(crate) fn add(
        &mut self,
        replica: &Replica,
        is_current: bool,
        has_lost_access: bool,
    ) -> Result<()> {
        if !self.has_mirrors() {
            return Ok(());
        }
        self.closed.insert(replica.space().id(), has_lost_access);
        let absent = replica.files().absent_files();
        for mut status in replica.mirror_statuses() {
            let Some((_, complete)) = self
                .mirrors
                .iter_mut()
                .find(|(path, _)| *path == status.path)
            else {
                continue;
            };
            for file in &absent {
                if has_lost_access {
                    status.missing_files.remove(&file.id);
                } else {
                    status.missing_files.insert(file.id);
                }
            }
            let found = IncompleteMirror::find(status, replica);
            let found = replica.store().checked(found)?.into_inner();
            match found {
                Some(found) => self.add_incomplete(found),
                None if is_current => complete.push(replica.space().id()),
                None => {}
            }
        }
        Ok(())
    }

    /// Adds the registry, and saves the time for each space that a mirror has in full. Returns what
    /// the mirrors lack.
    pub(crate) fn finish(mut self) -> Result<Vec<IncompleteMirror>> {
        if !self.has_mirrors() {
            return Ok(Vec::new());
        }
        let entries = self.spaces.user_spaces()?;
        let mut required: Vec<ContentId> = entries.iter().map(|entry| entry.space.id()).collect();
        if let Some(registry) = self.spaces.registry()? {
            required.push(registry.id());
            registry.write(|registry| {
                let is_synced = registry.sync_mirrors().is_ok();
                self.add(registry, is_synced, false)
            })?;
        }
        for (path, complete) in &self.mirrors {
            let folder = self.spaces.folder();
            folder.edit_mirror(path, |mirror| {
                mirror.record_check(&required, complete, self.started_at);
                mirror.record_closed(&self.closed);
            })?;
        }
        Ok(self.incomplete)
    }
}
